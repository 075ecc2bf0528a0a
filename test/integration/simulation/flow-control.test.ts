// Sustained writes with periodic compactions, on members that cannot keep up or whose reclamation
// is blocked. The database must stay bounded, and no write may fail.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { FullMember } from "../../../src/additions/member.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import { encodePutRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import { encodeCompactionRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { Code } from "../../../src/wire/status.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { FakeStream, type FakeUnary } from "../../support/fake-call.ts";
import { SEED } from "../../support/seed.ts";

const VALUE = "x".repeat(3000);
const CLIENTS = 5;
/**
 * Each client waits this long after a response, so together they write about 100 times a second.
 */
const THINK_MS = 48;
const PERIOD_MS = 3000;
const ALLOWANCE_BYTES = 100_000;

/** Clients that write through the leader, which compacts once per period as Kubernetes does. */
class Load {
  readonly cluster: TestCluster;
  readonly leader: FullMember;
  #writeCount = 0;
  #previousRevision = 1;

  constructor(size: number, overrides: Partial<MemberOptions> = {}) {
    const options = {
      ...overrides,
      debtAllowanceBytes: ALLOWANCE_BYTES,
      compactionBatchLimit: 1,
      compactionSleepMs: 0,
    };
    this.cluster = TestCluster.started({ seed: SEED, size, options });
    this.leader = this.cluster.leader!;
    for (let client = 0; client < CLIENTS; client++) this.#write(`key${client}`);
  }

  get followers(): FullMember[] {
    return this.cluster.running.filter((member) => member !== this.leader);
  }

  #write(key: string): void {
    this.cluster.put(this.leader, key, VALUE, () => {
      this.#writeCount++;
      this.cluster.world.schedule.after(THINK_MS, () => this.#write(key));
    });
  }

  /** Compacts to the revision of the previous call. */
  compact(): void {
    const request = encodeCompactionRequest({ revision: this.#previousRevision });
    const waiter = { settle() {}, fail() {} };
    this.leader.admission.chain.writeInternal(RequestField.Compaction, request, waiter);
    this.#previousRevision = this.leader.mvcc.currentRevision;
  }

  /** Runs some periods, and returns the writes per second. */
  run(periods: number): number {
    const before = this.#writeCount;
    for (let period = 0; period < periods; period++) {
      this.compact();
      this.cluster.world.runFor(PERIOD_MS);
    }
    assert.deepEqual(this.cluster.failures, []);
    return (1000 * (this.#writeCount - before)) / (periods * PERIOD_MS);
  }

  /** Makes deleting so slow on `member` that it manages only this many records per second. */
  limitDeletions(member: FullMember, perSecond: number): void {
    const { world } = this.cluster;
    world.machine(BigInt(this.cluster.numberOf(member))).clock.loopIterationMs = 2;
    const { compaction } = member.state;
    const step = compaction.step.bind(compaction);
    let readyAtMs = 0;
    compaction.step = () => {
      if (world.nowMs < readyAtMs) return "index";
      const { deletedTotal } = compaction;
      const result = step();
      readyAtMs = world.nowMs + (1000 * (compaction.deletedTotal - deletedTotal)) / perSecond;
      return result;
    };
  }
}

test("writes are not slowed down while compaction keeps up", () => {
  const load = new Load(1);
  assert.ok(load.run(4) > 90);
  assert.equal(load.leader.admission.writeQueue.waitedSeconds.value, 0);
});

test("writes settle at the rate that compaction sustains, while small writes do not wait", () => {
  const load = new Load(1);
  const { cluster, leader } = load;
  load.run(2);
  load.limitDeletions(leader, 40);
  load.run(2);
  const rate = load.run(4);
  assert.ok(rate > 25 && rate < 45, `${rate} writes per second`);
  load.compact();
  assert.ok(cluster.until(() => leader.admission.writeQueue.sizeBytes > 0));
  const { compactionDebt, writeSlowdownPercent } = leader.additions.local.report();
  assert.ok(compactionDebt > 0 && writeSlowdownPercent > 0);
  let isWritten = false;
  cluster.put(leader, "lease", "small", () => {
    isWritten = true;
  });
  assert.ok(cluster.world.runUntil(() => isWritten, 20));
});

const FOLLOWER_FAULTS: Readonly<Record<string, (load: Load, follower: FullMember) => void>> = {
  "in debt": (load, follower) => load.limitDeletions(follower, 1),
  "whose apply lags": (_, { backend, clock }) => {
    Object.defineProperty(backend, "isOverloaded", { get: () => true });
    backend.afterOverload = (task) => void clock.after(10, task);
  },
};

for (const [condition, inject] of Object.entries(FOLLOWER_FAULTS)) {
  test(`a follower ${condition} slows down only its own clients`, () => {
    const load = new Load(3);
    const [follower] = load.followers;
    load.run(2);
    inject(load, follower!);
    load.run(1);
    assert.ok(follower!.admission.flowControl.slowdown > 0);
    assert.equal(load.leader.admission.writeQueue.waitedSeconds.value, 0);
  });
}

test("a follower applies entries no faster than it compacts, and catches up afterward", () => {
  const load = new Load(3);
  const { cluster, leader } = load;
  const follower = load.followers[0]!;
  load.run(2);
  load.limitDeletions(follower, 20);
  for (let period = 0; period < 6; period++) {
    assert.ok(load.run(1) > 90);
    const { compactionDebt } = follower.additions.local.report();
    assert.ok(compactionDebt < 3.5 * ALLOWANCE_BYTES, `a debt of ${compactionDebt} bytes`);
  }
  const revision = leader.mvcc.currentRevision;
  assert.ok(follower.mvcc.currentRevision < revision - 100);
  assert.ok(follower.maintenance.compactor.metrics.applyPauseSeconds.value > 1);
  Reflect.deleteProperty(follower.state.compaction, "step");
  assert.ok(cluster.until(() => follower.mvcc.currentRevision >= revision));
});

test("a follower's history does not outgrow its memory budget during a compaction", () => {
  const load = new Load(3);
  const { cluster, leader } = load;
  const follower = load.followers[0]!;
  load.run(2);
  const { mvcc } = follower;
  const { memory } = follower.admission;
  memory.maxHistoryBytes = 1000;
  load.limitDeletions(follower, 20);
  const maxBytes = mvcc.historyMemoryBytes + memory.maxHistoryBytes;
  assert.ok(load.run(1) > 90);
  assert.ok(mvcc.historyMemoryBytes < maxBytes, `${mvcc.historyMemoryBytes} of ${maxBytes} bytes`);
  const revision = leader.mvcc.currentRevision;
  Reflect.deleteProperty(follower.state.compaction, "step");
  assert.ok(cluster.until(() => mvcc.currentRevision >= revision));
});

test("a leader whose compaction is behind delays writes, and never pauses applying", () => {
  const load = new Load(1);
  const { leader } = load;
  load.run(2);
  leader.admission.memory.maxHistoryBytes = 1000;
  load.limitDeletions(leader, 1);
  load.run(3);
  assert.ok(leader.admission.writeQueue.waitedSeconds.value > 0);
  assert.equal(leader.maintenance.compactor.metrics.applyPauseSeconds.value, 0);
});

test("a slow WAL is not apply lag", () => {
  const { cluster, followers } = new Load(3);
  cluster.world.machine(BigInt(cluster.numberOf(followers[0]!))).disk.syncMs = [600, 600];
  assert.ok(
    !cluster.world.runUntil(() => followers[0]!.admission.flowControl.slowdown > 0, PERIOD_MS),
  );
});

test("slight pressure costs little, even if it began while the member was idle", () => {
  const load = new Load(1);
  Object.assign(load.leader.admission.flowControl, { slowdown: 0.2, tick() {} });
  const rate = load.run(1);
  assert.ok(rate > 75, `${rate} writes per second`);
});

test("the clients slow down as much as necessary if every quorum has a member in debt", () => {
  const load = new Load(3);
  load.run(2);
  for (const follower of load.followers) load.limitDeletions(follower, 40);
  load.run(2);
  const rate = load.run(2);
  assert.ok(rate > 20 && rate < 55, `${rate} writes per second`);
});

test("a stalled reader blocks compaction only until space is short", () => {
  const load = new Load(1, { quotaBackendBytes: 12e6, autoMaintenance: "off" });
  const { mvcc, backend } = load.leader;
  mvcc.pins.acquire(1, { onRevoked() {} });
  load.run(4);
  assert.equal(mvcc.pins.count, 1, "space is plentiful");
  assert.ok(load.run(6) > 90, "slowing down writes would not help");
  assert.equal(mvcc.pins.count, 0);
  assert.ok(backend.sizeInUseBytes < 3 * (PERIOD_MS / 10) * 4096);
});

test("a snapshot whose client has stopped reading is aborted once it holds back pages", () => {
  const load = new Load(1);
  const { leader } = load;
  load.run(2);
  const call = new FakeStream(() => {});
  call.readsImmediately = false;
  load.cluster.api(leader).callServerStream(Paths.Maintenance.Snapshot, new Uint8Array(0), call);
  load.run(4);
  const { pinnedBytes } = leader.backend;
  assert.ok(pinnedBytes > ALLOWANCE_BYTES);
  assert.ok(!call.isCanceled);
  load.run(17);
  assert.deepEqual([call.error?.code, leader.backend.pinnedBytes], [Code.Aborted, 0]);
});

test("earlier debt does not keep writes slow while a compaction waits for a reader", () => {
  const load = new Load(1);
  const { cluster, leader } = load;
  const { mvcc, state } = leader;
  const { flowControl } = leader.admission;
  load.run(2);
  load.limitDeletions(leader, 40);
  load.run(1);
  // This blocks the next compaction, but not the one that is running.
  const pinned = mvcc.compactRevision;
  mvcc.pins.acquire(pinned);
  load.compact();
  assert.ok(cluster.until(() => state.compaction.finishedRevision === pinned));
  assert.ok(flowControl.slowdown > 0);
  cluster.world.runFor(3000);
  assert.deepEqual([state.compaction.finishedRevision, flowControl.slowdown], [pinned, 0]);
});

test("a queued put that its client has canceled does not undo the client's next delete", () => {
  const cluster = TestCluster.started({ seed: SEED, size: 1 });
  const leader = cluster.leader!;
  Object.defineProperty(leader.backend, "isNearlyOverloaded", { get: () => true });
  const put = (key: string): FakeUnary => {
    const request = encodePutRequest({ key: Buffer.from(key), value: Buffer.from(VALUE) });
    return cluster.api(leader).call(Paths.KV.Put, request);
  };
  put("awaited");
  const canceled = put("canceled");
  cluster.world.runFor(100);
  assert.ok(leader.admission.writeQueue.sizeBytes > 2 * VALUE.length);
  canceled.isCanceled = true;
  cluster.delete(leader, "canceled", "");
  assert.ok(cluster.awaitResponses());
  cluster.world.runFor(2000);
  const exists = (key: string): boolean => cluster.read(leader, key) !== undefined;
  assert.deepEqual([exists("awaited"), exists("canceled")], [true, false]);
});
