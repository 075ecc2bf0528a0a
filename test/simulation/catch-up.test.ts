// A lagging member catches up from the leader's WAL, after at most one snapshot.

import assert from "node:assert/strict";
import { test } from "node:test";
import { silentLogger } from "../../src/base/log.ts";
import { sleep } from "../../src/io/task.ts";
import type { Member } from "../../src/server/member/member.ts";
import type { MemberOptions } from "../../src/server/options.ts";
import { listSegments } from "../../src/storage/wal/segment.ts";
import { restartAsEtcd } from "./roles.ts";
import { SmallCluster } from "./small-cluster.ts";

const WAL = "/data/member/wal";
/** Almost nothing stays in memory, and 20 writes fill more than the WAL that is normally kept. */
const OPTIONS = {
  snapshotCount: 5,
  snapshotCatchupEntries: 2,
  catchupBytes: 1,
  walSegmentBytes: 4096,
  maxWals: 2,
  backendBatchIntervalMs: 5,
};
const LARGE_DATABASE = { largeDatabaseBytes: 0, autoMaintenance: "on" } as const;

class CatchUpCluster extends SmallCluster {
  readonly messages: string[] = [];
  /** The number of the follower that lags. */
  readonly laggard: number;
  #writeCount = 0;

  constructor(options: Partial<MemberOptions> = {}) {
    super(1, 3, { ...OPTIONS, ...options });
    const record = (message: string): number => this.messages.push(message);
    this.log = { ...silentLogger, info: record, warn: record };
    this.startAll();
    assert.ok(this.awaitReady() && this.awaitApplied());
    this.laggard = this.numberOf(this.running.find((member) => member !== this.leader)!);
  }

  get snapshotCount(): number {
    return this.messages.filter((message) => message === "sending merged snapshot").length;
  }

  /** Writes 1 KB at a time. */
  write(count: number): void {
    for (let at = 0; at < count; at++) {
      this.put(this.leader!, `key${this.#writeCount++}`, "x".repeat(1000));
      assert.ok(this.awaitResponses());
      this.world.runFor(10);
    }
  }

  diskOf(member: Member) {
    return this.world.machine(BigInt(this.numberOf(member))).disk;
  }

  segmentCount(member: Member): number {
    return listSegments(this.diskOf(member), WAL).length;
  }

  assertCatchesUp(snapshotCount: number): void {
    const member = this.start(this.laggard);
    assert.ok(this.until(() => this.leader !== undefined) && this.awaitApplied());
    assert.equal(member.mvcc.checksums.sum, this.leader!.mvcc.checksums.sum);
    assert.equal(this.snapshotCount, snapshotCount);
    assert.deepEqual(this.failures, []);
  }
}

test("one snapshot is enough, however much is written during its transfer", () => {
  const cluster = new CatchUpCluster();
  cluster.crash(cluster.laggard);
  cluster.write(30);
  const disk = cluster.diskOf(cluster.start(cluster.laggard));
  const { syncMs } = disk;
  assert.ok(cluster.until(() => cluster.snapshotCount === 1));
  disk.syncMs = [2000, 2001];
  cluster.write(100);
  assert.ok(!cluster.messages.includes("applied snapshot"));
  disk.syncMs = syncMs;
  assert.ok(cluster.awaitApplied());
  assert.equal(cluster.snapshotCount, 1);
  assert.ok(cluster.leader!.metrics.walEntriesSent.value >= 90);
  cluster.world.runFor(61_000);
  assert.equal(cluster.segmentCount(cluster.leader!), OPTIONS.maxWals);
});

test("a new leader continues from its own WAL", () => {
  const cluster = new CatchUpCluster({ ...LARGE_DATABASE, maxWals: 5 });
  const { leader } = cluster;
  cluster.crash(cluster.laggard);
  // The other follower learns what to keep from its next status poll.
  cluster.write(10);
  cluster.world.runFor(11_000);
  cluster.write(50);
  cluster.world.runFor(61_000);
  cluster.crash(cluster.numberOf(leader!));
  cluster.assertCatchesUp(0);
});

test("a leader serves the WAL that it wrote before it restarted", () => {
  const cluster = new CatchUpCluster({ ...LARGE_DATABASE, maxWals: 0 });
  cluster.crash(cluster.laggard);
  for (let round = 0; round < 2; round++) {
    cluster.write(20);
    for (const at of cluster.running.map((member) => cluster.numberOf(member))) {
      cluster.crash(at);
      cluster.start(at);
    }
    assert.ok(cluster.awaitReady());
  }
  cluster.assertCatchesUp(0);
});

test("a corrupted WAL is not sent", () => {
  const cluster = new CatchUpCluster(LARGE_DATABASE);
  cluster.crash(cluster.laggard);
  cluster.write(30);
  const disk = cluster.diskOf(cluster.leader!);
  disk.flipBit(`${WAL}/${listSegments(disk, WAL)[3]!.name}`, 8 * 600);
  cluster.assertCatchesUp(1);
});

for (const options of [LARGE_DATABASE, { snapshotCatchupEntries: 5000 }]) {
  test(`entries that might exceed the quota are not replayed: ${JSON.stringify(options)}`, () => {
    const cluster = new CatchUpCluster({ ...options, maxWals: 0, quotaBackendBytes: 700_000 });
    cluster.crash(cluster.laggard);
    cluster.write(20);
    cluster.assertCatchesUp(0);
    cluster.crash(cluster.laggard);
    cluster.write(220);
    cluster.assertCatchesUp(1);
  });
}

for (const runsEtcd of [false, true]) {
  test(`recent entries that exceed the quota are ${runsEtcd ? "not replayed to etcd" : "replayed"}`, () => {
    const cluster = new CatchUpCluster({
      autoMaintenance: "on",
      snapshotCatchupEntries: 5000,
      maxWals: 0,
      quotaBackendBytes: 700_000,
    });
    if (runsEtcd) restartAsEtcd(cluster, cluster.laggard);
    cluster.world.runFor(11_000);
    cluster.crash(cluster.laggard);
    cluster.write(220);
    cluster.assertCatchesUp(runsEtcd ? 1 : 0);
  });
}

test("a follower whose quota counts the whole file gets a snapshot, as from etcd", () => {
  for (const autoMaintenance of ["on", "off"] as const) {
    const cluster = new CatchUpCluster({ ...LARGE_DATABASE, autoMaintenance });
    if (autoMaintenance === "on") restartAsEtcd(cluster, cluster.laggard);
    cluster.world.runFor(11_000);
    cluster.crash(cluster.laggard);
    cluster.write(30);
    cluster.assertCatchesUp(1);
  }
});

const LIMITS: Readonly<Record<string, (cluster: CatchUpCluster) => void>> = {
  "the member has been silent for minutes": (cluster) => cluster.world.runFor(5 * 60_000),
  "it exceeds the budget": (cluster) => cluster.write(60),
  "the disk is nearly full": (cluster) => {
    cluster.diskOf(cluster.leader!).availableBytes = 500e6;
  },
};

for (const [condition, reach] of Object.entries(LIMITS)) {
  test(`the WAL is not kept once ${condition}`, () => {
    const options = { ...LARGE_DATABASE, walCatchupBytes: 100_000, tickMs: 500, electionMs: 5000 };
    const cluster = new CatchUpCluster(options);
    cluster.crash(cluster.laggard);
    cluster.write(50);
    cluster.world.runFor(61_000);
    assert.ok(cluster.segmentCount(cluster.leader!) > 10);
    reach(cluster);
    assert.ok(cluster.until(() => cluster.segmentCount(cluster.leader!) <= 4));
    cluster.assertCatchesUp(1);
  });
}

test("a follower's proposal is not lost in the snapshot that it is about to receive", () => {
  const cluster = new CatchUpCluster();
  cluster.crash(cluster.laggard);
  cluster.write(30);
  const member = cluster.start(cluster.laggard);
  // In a real cluster, the comparison with the peers and the index checkpoint take this time.
  const { backend } = cluster.leader!;
  const { clock } = cluster.world.machine(BigInt(cluster.numberOf(cluster.leader!)));
  const openSnapshot = backend.openSnapshot.bind(backend);
  let isPreparing = false;
  backend.openSnapshot = function* () {
    isPreparing = true;
    yield* sleep(clock, 500);
    return yield* openSnapshot();
  };
  assert.ok(cluster.until(() => isPreparing));
  cluster.put(member, "key", "value");
  assert.ok(cluster.awaitResponses());
  assert.equal(cluster.snapshotCount, 1);
  assert.deepEqual(cluster.failures, []);
});
