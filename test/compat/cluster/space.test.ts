// One member is down while the others exhaust the quota and recover. It then replays the alarm and
// its deactivation from the log, and must accept writes like the others.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import { AlarmAction, AlarmType } from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { stockBinaries } from "../../../tools/stock.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { atIntervals, until } from "../../support/until.ts";

const HEALTHY_WITHIN_MS = 60_000;
const QUOTA_FLAG = `--quota-backend-bytes=${8 * 1024 * 1024}`;
const VALUE = new Uint8Array(512 * 1024);
const MAX_PUTS = 100;
const NO_SPACE = "etcdserver: mvcc: database space exceeded";

const root = temporaryDirectory("space");

const flagsOf = ({ config }: ClusterMember): string[] =>
  config.program === OUR_ETCD ? [QUOTA_FLAG, "--auto-maintenance=off"] : [QUOTA_FLAG];

async function fill({ kv }: Client): Promise<void> {
  for (let put = 0; put < MAX_PUTS; put++) {
    try {
      await kv.put({ key: bytes("filled"), value: VALUE });
    } catch (error) {
      assert.equal((error as Error).message, NO_SPACE);
      return;
    }
  }
  assert.fail("the quota was never reached");
}

async function disarm({ maintenance }: Client): Promise<void> {
  const { alarms } = await maintenance.alarm({ action: AlarmAction.GET });
  for (const { memberID, alarm } of alarms) {
    await maintenance.alarm({ action: AlarmAction.DEACTIVATE, memberID, alarm });
  }
}

/** Disarms the alarms and reports whether the member then accepts a put. */
async function isWritable(client: Client): Promise<boolean> {
  await disarm(client);
  try {
    await client.kv.put({ key: bytes("after"), value: bytes("1") });
    return true;
  } catch (error) {
    assert.equal((error as Error).message, NO_SPACE);
    return false;
  }
}

async function isHealthy({ endpoint }: ClusterMember): Promise<boolean> {
  return (await fetch(`http://${endpoint}/health`)).ok;
}

for (const [name, third] of [
  ["Quorate", OUR_ETCD],
  ["etcd", stockBinaries("3.7")["etcd"]!],
] as const) {
  test(`a member recovers from an alarm that came and went while it was down (${name})`, async () => {
    const directory = mkdtempSync(join(root, "cluster-"));
    const cluster = await ProcessCluster.create(directory, [OUR_ETCD, OUR_ETCD, third]);
    const clients = cluster.members.map(({ endpoint }) => new Client({ endpoints: [endpoint] }));
    try {
      for (const member of cluster.members) member.start(flagsOf(member));
      await cluster.untilHealthy(HEALTHY_WITHIN_MS);
      const [first, second, absent] = cluster.members as [
        ClusterMember,
        ClusterMember,
        ClusterMember,
      ];
      await absent.stop();
      // The stopped member may have been the leader, so allow time for an election.
      for (const member of [first, second]) await member.untilHealthy(HEALTHY_WITHIN_MS);
      await fill(clients[0]!);
      const listed = await clients[1]!.maintenance.alarm({ action: AlarmAction.GET });
      assert.equal(listed.alarms[0]!.alarm, AlarmType.NOSPACE);
      assert.equal(await isHealthy(second), false);

      const { header } = await clients[0]!.kv.range({ key: bytes("filled"), countOnly: true });
      await clients[0]!.kv.compact({ revision: header!.revision });
      for (const client of clients.slice(0, 2)) await client.maintenance.defragment();
      await disarm(clients[0]!);
      assert.equal(await isHealthy(first), true);

      absent.start(flagsOf(absent));
      await absent.untilHealthy(HEALTHY_WITHIN_MS);
      const { kvs } = await clients[2]!.kv.range({ key: bytes("filled") });
      assert.equal(kvs[0]!.value.length, VALUE.length);
      // The restarted member's file has not been defragmented, so that member might have raised its
      // own alarm while catching up, or might do so on the next put.
      const { alarms } = await clients[2]!.maintenance.alarm({ action: AlarmAction.GET });
      assert.ok(alarms.every(({ memberID }) => memberID === absent.config.id));
      await clients[2]!.maintenance.defragment();
      const isRecovered = async (): Promise<boolean> =>
        (await isWritable(clients[2]!)) &&
        (await Promise.all(cluster.members.map(isHealthy))).every(Boolean);
      await until(isRecovered, { ...atIntervals, what: "a writable, healthy cluster" });
    } finally {
      for (const client of clients) client.close();
      await cluster.close();
    }
  });
}

test("a throttle that is set during the alarm reaches an etcd member too", async () => {
  const programs = [OUR_ETCD, OUR_ETCD, stockBinaries("3.7")["etcd"]!];
  const cluster = await ProcessCluster.create(mkdtempSync(join(root, "cluster-")), programs);
  const clients = cluster.members.map(({ endpoint }) => new Client({ endpoints: [endpoint] }));
  try {
    for (const member of cluster.members) member.start(flagsOf(member));
    await cluster.untilHealthy(HEALTHY_WITHIN_MS);
    await fill(clients[0]!);
    const endpoints = `--endpoints=${cluster.members[0]!.endpoint}`;
    const throttle = ["throttle", "add", "address=10.0.0.9", "--rate=1"];
    await promisify(execFile)(programPath("etcdctl"), [endpoints, ...throttle]);

    const settings = { key: bytes("quorate.io/"), rangeEnd: bytes("quorate.io0") };
    const responses = await Promise.all(clients.map(({ kv }) => kv.range(settings)));
    assert.equal(responses[0]!.kvs.length, 1);
    for (const { kvs } of responses) assert.deepEqual(kvs, responses[0]!.kvs);
    for (const { kv } of clients) {
      await assert.rejects(kv.put({ key: bytes("filled"), value: VALUE }), { message: NO_SPACE });
    }
  } finally {
    for (const client of clients) client.close();
    await cluster.close();
  }
});
