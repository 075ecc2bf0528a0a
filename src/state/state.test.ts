import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState, bytes } from "../../test/model/applied-state.ts";
import { AuthFixture } from "../../test/model/auth-fixture.ts";
import { MemoryStore } from "../../test/model/memory-store.ts";
import { stateOptions } from "../../test/model/model-checker.ts";
import { GeneratorJob } from "../base/job.ts";
import { AuthKey, Bucket, MetaKey, revisionBytes } from "../storage/schema.ts";
import {
  AlarmAction,
  type AlarmMember,
  AlarmType,
} from "../wire/generated/messages/rpc-maintenance.ts";
import { encodeTxnRequest } from "../wire/generated/messages/rpc-txn.ts";
import { Quota, txnCostBytes } from "./accounting/quota.ts";
import { State } from "./state.ts";

test("a new directory has auth revision 1, and authentication stays enabled after a restart", () => {
  const store = new MemoryStore();
  State.open(stateOptions(store));
  assert.deepEqual(store.get(Bucket.auth, AuthKey.revision), Uint8Array.of(0, 0, 0, 0, 0, 0, 0, 1));
  store.put(Bucket.auth, AuthKey.enabled, Uint8Array.of(0));
  State.open(stateOptions(store));
  store.put(Bucket.auth, AuthKey.enabled, Uint8Array.of(1));
  assert.equal(State.open(stateOptions(store)).authStore.isEnabled, true);
});

test("opening in steps reports its progress", () => {
  const s = new AppliedState();
  for (let n = 0; n < 100; n++) s.put(`${n % 7}`, `${n}`);
  const opening = State.startLoading(stateOptions(s.store));
  const progress: number[] = [];
  const job = new GeneratorJob(opening.load(30));
  while (!job.step()) progress.push(opening.recordCount);
  assert.deepEqual([...new Set(progress)], [0, 30, 60, 90, 100]);
  assert.equal(opening.state.mvcc.currentRevision, 101);
  assert.equal(opening.state.mvcc.index.liveCount, 7);
});

test("a received snapshot is loaded in small steps while reads see the old state", () => {
  const leader = new AuthFixture();
  for (let n = 1; n <= 3000; n++) leader.grant(BigInt(n));
  for (let n = 0; n < 3000; n++) leader.put(`new ${(n * 7919) % 3000}`, "", { lease: 1n });
  for (let n = 0; n < 3000; n++) leader.user(`user ${n}`);
  let visited = 0;
  const { store } = leader;
  const forEach = store.forEach.bind(store);
  store.forEach = (bucket, visit, after) => {
    const counting: typeof visit = (key, value) => {
      visited++;
      return visit(key, value);
    };
    forEach(bucket, counting, after);
  };
  const s = new AppliedState();
  s.put("old", "1");
  const loader = s.state.prepareReplacement(store);
  const job = new GeneratorJob(loader.load(100));
  let steps = 0;
  for (let read = 0; !job.step(); steps++) {
    assert.ok(loader.recordCount - read <= 100 && visited <= 500);
    read = loader.recordCount;
    visited = 0;
    const { mvcc, leases, authStore } = s.state;
    assert.deepEqual([s.keys(), mvcc.currentRevision, leases.count], [["old"], 2, 0]);
    assert.equal(authStore.userNames.length, 0);
  }
  assert.ok(steps > 30);
  s.state.replace(loader);
  assert.equal(s.state.authStore.userNames.length, 3000);
  assert.equal(s.state.authStore.revision, 3001);
  assert.equal(s.state.leases.count, 3000);
  assert.deepEqual(
    [s.state.mvcc.index.findLatin1("old"), s.state.mvcc.index.liveCount],
    [-1, 3000],
  );
  assert.equal(s.state.leases.find(1n)?.keySlots.size, 3000);
  assert.equal(s.state.mvcc.currentRevision, 3001);
});

test("a backup restored with --bump-revision has an empty record and a pending compaction", () => {
  const s = new AppliedState();
  s.put("a", "1");
  s.put("a", "2");
  const bumped = 1_000_000_003;
  s.store.reserveRecord(bumped, 0, /* tombstone */ false, 0);
  s.store.put(Bucket.meta, MetaKey.scheduledCompactRev, revisionBytes(bumped, 0));
  const restored = s.restarted();
  assert.equal(restored.state.mvcc.currentRevision, bumped);
  assert.equal(restored.state.mvcc.compactRevision, bumped);
  restored.finishCompaction();
  assert.equal(restored.store.recordCount, 2);
  assert.equal(restored.value("a"), "2");
  assert.deepEqual(restored.keys(), ["", "a"]);
  assert.equal(restored.put("a", "3").revision, bumped + 1);
  assert.equal(restored.kvs("a")[0]?.version, 3);
});

test("records of revision 0 are ignored", () => {
  const store = new MemoryStore();
  store.reserveRecord(0, 0, /* tombstone */ false, 0);
  assert.equal(State.open(stateOptions(store)).mvcc.index.keyCount, 0);
});

test("the storage version is stored as text", () => {
  const s = new AppliedState();
  assert.equal(s.state.storageVersion, undefined);
  s.state.setStorageVersion("3.7.0");
  assert.equal(s.restarted().state.storageVersion, "3.7.0");
});

test("the quota flag accepts 0 for the default and negative values for none", () => {
  const store = { sizeBytes: 100 };
  assert.equal(new Quota(0, store).quotaBytes, 2 * 1024 ** 3);
  assert.equal(new Quota(-1, store).isAvailable(1e15), true);
  const quota = new Quota(200, store);
  assert.deepEqual([quota.isAvailable(99), quota.isAvailable(100)], [true, false]);
  store.sizeBytes = 300;
  assert.deepEqual([quota.isAvailable(0), quota.isAvailable(1)], [true, false]);
});

test("a transaction costs as much as its more expensive branch", () => {
  const put = (length: number) => ({
    requestPut: { key: bytes("k"), value: new Uint8Array(length) },
  });
  const cost = (request: Parameters<typeof encodeTxnRequest>[0]): number => {
    const encoded = encodeTxnRequest(request);
    return txnCostBytes(encoded, 0, encoded.length);
  };
  assert.equal(cost({}), 0);
  assert.equal(cost({ success: [{ requestRange: { key: bytes("k") } }] }), 0);
  // Each put costs 256 bytes of overhead plus its one-byte key, plus its value.
  assert.equal(cost({ success: [put(10), put(20)], failure: [put(1)] }), 2 * 257 + 30);
  assert.equal(cost({ success: [put(1)], failure: [put(10), put(20)] }), 2 * 257 + 30);
  const nested = { requestTxn: { success: [put(5)], failure: [put(7), put(0)] } };
  assert.equal(cost({ success: [put(1), nested] }), 3 * 257 + 8);
});

const noSpace = (memberID: bigint): AlarmMember => ({ memberID, alarm: AlarmType.NOSPACE });
const { GET, ACTIVATE, DEACTIVATE } = AlarmAction;

test("an alarm is raised once, listed by type, and disarmed", () => {
  const s = new AppliedState();
  const corrupt = { memberID: 2n, alarm: AlarmType.CORRUPT };
  assert.deepEqual(s.alarm({ action: ACTIVATE, ...noSpace(1n) }).alarms, [noSpace(1n)]);
  assert.deepEqual(s.alarm({ action: ACTIVATE, ...noSpace(1n) }).alarms, [noSpace(1n)]);
  assert.deepEqual(s.alarm({ action: ACTIVATE, ...corrupt }).alarms, [corrupt]);
  assert.deepEqual(s.alarm({ action: ACTIVATE, memberID: 1n }).alarms, []);
  assert.deepEqual(s.alarm({ action: GET }).alarms, [noSpace(1n), corrupt]);
  assert.deepEqual(s.alarm({ action: GET, alarm: AlarmType.CORRUPT }).alarms, [corrupt]);
  assert.deepEqual(s.alarm({ action: DEACTIVATE, ...noSpace(3n) }).alarms, []);
  assert.deepEqual(s.alarm({ action: DEACTIVATE, ...corrupt }).alarms, [corrupt]);
  assert.equal(s.state.alarms.isActive(AlarmType.CORRUPT), false);
  assert.equal(s.state.alarms.isActive(AlarmType.NOSPACE), true);
});

test("alarms of unknown types and members are accepted", () => {
  const s = new AppliedState();
  const odd = [77, -1, 0x7fff_ffff, -0x8000_0000].map((alarm) => ({
    memberID: 0n,
    alarm: alarm as AlarmType,
  }));
  for (const member of odd)
    assert.deepEqual(s.alarm({ action: ACTIVATE, ...member }).alarms, [member]);
  const { alarms } = s.restarted().state;
  assert.equal(alarms.count, 4);
  for (const { alarm } of odd) assert.equal(alarms.isActive(alarm), true);
  for (const member of odd)
    assert.deepEqual(s.alarm({ action: DEACTIVATE, ...member }).alarms, [member]);
  assert.equal(s.restarted().state.alarms.count, 0);
});

test("alarms survive a restart, stored as in etcd", () => {
  const s = new AppliedState();
  s.alarm({ action: ACTIVATE, ...noSpace(0xffff_ffff_ffff_ffffn) });
  s.alarm({ action: ACTIVATE, memberID: 0n, alarm: AlarmType.CORRUPT });
  const keys: string[] = [];
  s.store.forEach(Bucket.alarm, (key, value) => {
    assert.equal(value.length, 0);
    keys.push(Buffer.from(key).toString("hex"));
  });
  assert.deepEqual(keys, ["08ffffffffffffffffff011001", "1002"]);
  const { alarms } = s.restarted().state;
  assert.deepEqual(new Set(alarms.list(0)), new Set(s.state.alarms.list(0)));
});
