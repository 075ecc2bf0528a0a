// The space guarantee at full size: three members with default flags, under a real API server. It
// fills 85% of the quota with ConfigMaps, and then rewrites 30% of the quota. No write may fail,
// and the files must then fit the quota. Needs Go, openssl and 15 GB of disk space.
//
//   npm run test:e2e -- space-kubernetes

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { sumMetric } from "../../bench/harness/cluster-servers.ts";
import { ControlPlane, kubernetesBinaries } from "../../bench/harness/control-plane.ts";
import { DEFAULT_QUOTA_BYTES } from "../../src/state/accounting/quota.ts";
import { SimRandom } from "../simulation/sim-random.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { consecutivePorts } from "../support/ports.ts";
import { ProcessCluster } from "../support/process-cluster.ts";
import { SEED } from "../support/seed.ts";
import { until } from "../support/until.ts";

/** A large Helm release. */
const VALUE_BYTES = 200_000;
const OBJECTS = Math.floor((0.85 * DEFAULT_QUOTA_BYTES) / VALUE_BYTES);
const REWRITES = Math.floor((0.3 * DEFAULT_QUOTA_BYTES) / VALUE_BYTES);
const WRITERS = 4;
const PATH = "/api/v1/namespaces/default/configmaps";
const START_TIMEOUT_MS = 120_000;
const REST_TIMEOUT_MS = 3600_000;

const folder = mkdtempSync(join(tmpdir(), "quorate-space-"));
const cluster = await ProcessCluster.create(folder, [OUR_ETCD, OUR_ETCD, OUR_ETCD]);
const endpoints = cluster.endpoints.map((endpoint) => `http://${endpoint}`);
const plane = new ControlPlane({
  binaries: kubernetesBinaries(),
  etcd: endpoints.join(),
  port: await consecutivePorts(3),
  directory: join(folder, "kubernetes"),
});

let version = 0;
const configMap = (id: number): object => ({
  metadata: { name: `s${id}` },
  data: { release: `${version++}`.padEnd(VALUE_BYTES, "x") },
});

async function largestFileInQuotas(): Promise<number> {
  const sizes = endpoints.map(async (url) =>
    sumMetric(await (await fetch(`${url}/metrics`)).text(), "etcd_mvcc_db_total_size_in_bytes"),
  );
  return Math.max(...(await Promise.all(sizes))) / DEFAULT_QUOTA_BYTES;
}

async function writeAll(count: number, write: (at: number) => Promise<unknown>): Promise<void> {
  let next = 0;
  const writers = Array.from({ length: WRITERS }, async () => {
    while (next < count) await write(next++);
  });
  await Promise.all(writers);
  console.log(`✔ ${count} writes; the file has ${(await largestFileInQuotas()).toFixed(2)} quotas`);
}

try {
  console.log(`The logs are in ${folder}, which is kept if the test fails.`);
  for (const member of cluster.members) member.start();
  await cluster.untilHealthy(START_TIMEOUT_MS);
  // With its cache, the API server took 18 GB of memory for this much data.
  await plane.startApiServer(["--watch-cache-sizes=configmaps#0"]);
  await writeAll(OBJECTS, (id) => plane.call("POST", PATH, configMap(id)));
  const random = new SimRandom(SEED);
  await writeAll(REWRITES, () => {
    const id = random.below(OBJECTS);
    return plane.call("PUT", `${PATH}/s${id}`, configMap(id));
  });
  const { metadata } = JSON.parse(await plane.call("GET", `${PATH}?limit=1`));
  assert.equal(metadata.remainingItemCount, OBJECTS - 1);
  const polling = { next: () => sleep(5000), waitMs: REST_TIMEOUT_MS };
  await until(async () => (await largestFileInQuotas()) <= 1, polling);
  console.log("✔ the files fit the quota");
} finally {
  await plane.stop();
  await cluster.close();
}
rmSync(folder, { recursive: true });
