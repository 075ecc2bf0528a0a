// Three members with --auto-join, peer TLS and auth lose their disks one after another under a
// write load. The cluster must heal without a command, keep every acknowledged write, and end with
// equal HashKVs. Then two disks are lost together, and the members must wait for an operator.
// @nightly because simulation/auto-join.test.ts checks the protocol on every commit.

import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { ClusterCertificates } from "../../support/cluster-certificates.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { CertificateAuthority } from "../../support/net/authority.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { until } from "../../support/until.ts";

const CALL = { timeoutMs: 5000 };
const POLL = { next: () => sleep(200) };

const directory = temporaryDirectory("auto-join");
const cluster = await ProcessCluster.start(directory, [OUR_ETCD, OUR_ETCD, OUR_ETCD], {
  tls: new ClusterCertificates(directory, new CertificateAuthority(directory)),
  // With a short log, the replacements catch up from a snapshot.
  flags: ["--auto-join", "--snapshot-count=200", "--snapshot-catchup-entries=50"],
});
const clients = cluster.members.map((member) => member.connect());
const acknowledged: string[] = [];
let isLoadStopped = false;

/** Grants the root role to "client", the client certificate's common name, and enables auth. */
async function enableAuth(): Promise<void> {
  const { auth } = clients[0]!;
  for (const name of ["root", "client"]) {
    await auth.userAdd({ name, options: { noPassword: true } });
    await auth.userGrantRole({ user: name, role: "root" });
  }
  await auth.authEnable({});
}

async function writeThrough(at: number): Promise<void> {
  for (let count = 0; !isLoadStopped; count++) {
    const key = `load/${at}/${count}`;
    await clients[at]!.kv.put({ key: bytes(key), value: Buffer.alloc(500, key) }, CALL).then(
      () => acknowledged.push(key),
      // A write fails while its member is being replaced.
      () => {},
    );
    await sleep(20);
  }
}

async function wipe(member: ClusterMember): Promise<void> {
  await member.stop("SIGKILL");
  rmSync(member.config.dataDir, { recursive: true });
  member.start();
}

/** Waits until every member lists three started voters, and returns their IDs by name. */
async function untilHealed(): Promise<Map<string, bigint>> {
  let ids = new Map<string, bigint>();
  for (const client of clients) {
    await until(async () => {
      const list = await client.cluster.memberList({ linearizable: true }, CALL).catch(() => {});
      const voters = list?.members.filter(({ name, isLearner }) => name !== "" && !isLearner) ?? [];
      ids = new Map(voters.map(({ name, id }) => [name, id]));
      return voters.length === 3 && list?.members.length === 3;
    }, POLL);
  }
  return ids;
}

async function checkData(): Promise<void> {
  await clients[0]!.kv.put({ key: bytes("barrier") });
  for (const { kv } of clients) {
    const { kvs } = await kv.range({
      key: bytes("load/"),
      rangeEnd: bytes("load0"),
      keysOnly: true,
    });
    const keys = new Set(kvs.map(({ key }) => Buffer.from(key).toString()));
    assert.deepEqual(
      acknowledged.filter((key) => !keys.has(key)),
      [],
    );
  }
  await cluster.assertEqual();
}

async function wipeEachInTurn(): Promise<void> {
  const load = Promise.all(clients.map((_, at) => writeThrough(at)));
  for (const member of cluster.members) {
    const writeCount = acknowledged.length;
    await until(() => acknowledged.length > writeCount + 500, POLL);
    const oldId = (await untilHealed()).get(member.config.name);
    await wipe(member);
    assert.notEqual((await untilHealed()).get(member.config.name), oldId);
  }
  isLoadStopped = true;
  await load;
}

async function wipeMajority(): Promise<void> {
  const [first, second, survivor] = cluster.members as [
    ClusterMember,
    ClusterMember,
    ClusterMember,
  ];
  await Promise.all([first.stop("SIGKILL"), second.stop("SIGKILL")]);
  for (const member of [first, second]) {
    await wipe(member);
    await until(() => member.log.includes("the cluster has no quorum"), POLL);
  }
  assert.equal((await first.probe("/livez")).status, 200);
  const readiness = await first.probe("/readyz");
  assert.equal(readiness.status, 503);
  assert.match(readiness.body, /waiting to join a cluster: m3 has not admitted this member/);
  await survivor.stop("SIGTERM");
  survivor.start(["--force-new-cluster"]);
  await untilHealed();
}

test("members that lose their disks are replaced, unless they were the majority", async (context) => {
  context.after(async () => {
    isLoadStopped = true;
    for (const client of clients) client.close();
    await cluster.close();
  });
  await enableAuth();
  await wipeEachInTurn();
  await checkData();
  await wipeMajority();
  await checkData();
});
