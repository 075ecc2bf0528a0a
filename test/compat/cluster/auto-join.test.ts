// Member replacement in a cluster that includes stock etcd: by --auto-join with a shared secret
// while etcd is the leader, and then by `etcdctl member replace`.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { Client } from "../../../src/client/rpc/client.ts";
import { stockBinaries } from "../../../tools/stock.ts";
import { BARE_ENVIRONMENT, OUR_ETCD } from "../../support/member-process.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { programPath } from "../../support/programs.ts";
import { atIntervals, until } from "../../support/until.ts";

const TIMEOUT_MS = 60_000;

test("members are replaced in a cluster with etcd", { timeout: 300_000 }, async (context) => {
  const directory = mkdtempSync(join(tmpdir(), "quorate-auto-join-"));
  const cluster = await ProcessCluster.create(directory, [
    stockBinaries("3.7")["etcd"]!,
    OUR_ETCD,
    OUR_ETCD,
  ]);
  const [stock, m2, m3] = cluster.members as [ClusterMember, ClusterMember, ClusterMember];
  const client = new Client({ endpoints: [m2.endpoint] });
  context.after(async () => {
    client.close();
    await cluster.close();
    rmSync(directory, { recursive: true });
  });
  const etcdctl = (...args: string[]) =>
    promisify(execFile)(programPath("etcdctl"), [`--endpoints=${cluster.endpoints}`, ...args], {
      env: BARE_ENVIRONMENT,
    });
  const isReplaced = async ({ config }: ClusterMember): Promise<boolean> => {
    const { members } = await client.cluster.memberList({ linearizable: false });
    const member = members.find(({ name }) => name === config.name);
    return member?.isLearner === false && member.id !== config.id;
  };
  const wipe = async (member: ClusterMember): Promise<void> => {
    await member.stop();
    rmSync(member.config.dataDir, { recursive: true });
  };

  for (const member of cluster.members) member.start();
  await cluster.untilHealthy(TIMEOUT_MS);
  await etcdctl("put", "key", "value");
  writeFileSync(join(directory, "secret"), "0123456789abcdef\n");
  const flags = ["--auto-join", `--auto-join-secret-file=${join(directory, "secret")}`];
  await m2.stop("SIGTERM");
  m2.start(flags);
  await cluster.untilHealthy(TIMEOUT_MS);
  await etcdctl("move-leader", stock.config.id.toString(16));
  await wipe(m3);
  m3.start(flags);
  await until(() => isReplaced(m3), atIntervals);

  await wipe(stock);
  await m2.untilHealthy(TIMEOUT_MS);
  const replacement = etcdctl("member", "replace", "m1", "--yes");
  await Promise.race([replacement, once(replacement.child.stdout!, "data")]);
  stock.start(["--initial-cluster-state=existing"]);
  assert.match((await replacement).stderr, /is now a voting member/);
  await until(() => isReplaced(stock), atIntervals);
  await cluster.untilHealthy(TIMEOUT_MS);
  assert.equal((await etcdctl("get", "key")).stdout, "key\nvalue\n");
});
