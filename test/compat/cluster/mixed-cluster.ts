// Helpers for clusters that mix Quorate with etcd.

import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import { Client } from "../../../src/client/rpc/client.ts";
import { type EtcdRelease, etcdBinary } from "../../../tools/stock.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { runMixedLoad } from "../../support/mixed-load.ts";
import { ProcessCluster } from "../../support/process-cluster.ts";

export type Flavor = "ours" | EtcdRelease;

/** An early, a middle and the newest release of etcd 3.5. */
export const ETCD_35: readonly EtcdRelease[] = ["3.5.1", "3.5.16", "3.5"];

/** Short logs, so that a member needs a snapshot even after a short absence. */
export const SHORT_LOG: readonly string[] = [
  "--snapshot-count=100",
  "--snapshot-catchup-entries=10",
];

/** Like `SHORT_LOG`, but etcd 3.5 always keeps 5,000 entries for its followers. */
export function shortLogFor(flavors: readonly Flavor[]): readonly string[] {
  return flavors.some((flavor) => flavor.startsWith("3.5")) ? SHORT_LOG.slice(0, 1) : SHORT_LOG;
}

export function programOf(flavor: Flavor): string {
  return flavor === "ours" ? OUR_ETCD : etcdBinary(flavor);
}

/** Sends requests of all kinds through the running voters. */
export async function load(
  cluster: ProcessCluster,
  seed: number,
  operations: number,
): Promise<void> {
  const client = new Client({ endpoints: cluster.runningVoters.map(({ endpoint }) => endpoint) });
  await runMixedLoad(client, seed, operations).finally(() => client.close());
}

/**
 * Runs `work` with a cluster in a new directory under `root`, then closes the cluster. Any
 * `--peer-…` flag enables peer TLS.
 */
export async function withCluster(
  root: string,
  flavors: readonly Flavor[],
  flags: readonly string[],
  work: (cluster: ProcessCluster) => Promise<void>,
): Promise<void> {
  const cluster = await ProcessCluster.start(
    mkdtempSync(join(root, "c-")),
    flavors.map(programOf),
    {
      flags,
      hasPeerTlsFlags: flags.some((flag) => flag.startsWith("--peer-")),
      peerLinks: "direct",
      hasDefaultTimeouts: true,
    },
  );
  await work(cluster).finally(() => cluster.close());
}
