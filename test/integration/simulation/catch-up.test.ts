// A lagging member catches up from the leader's WAL, after at most one snapshot.

import assert from "node:assert/strict";
import { test } from "node:test";
import { silentLogger } from "../../../src/base/log.ts";
import { sleep } from "../../../src/io/task.ts";
import type { Member } from "../../../src/server/member/member.ts";
import type { MemberOptions } from "../../../src/server/options.ts";
import { listSegments } from "../../../src/storage/wal/segment.ts";
import { restartAsEtcd } from "../../simulation/roles.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { overrideLimits } from "../../support/override-limits.ts";

const WAL = "/data/member/wal";
/** Almost nothing stays in memory, and 20 writes fill more than the WAL that is normally kept. */
const OPTIONS = {
  snapshotCount: 5,
  snapshotCatchupEntries: 2,
  walSegmentBytes: 4096,
  maxWals: 2,
  backendBatchIntervalMs: 5,
};
const LARGE_DATABASE = { isLarge: true, autoMaintenance: "on" } as const;
/** The data that a large database starts with, so that replaying a few writes is cheaper. */
const BALLAST_BYTES = 600_000;

/** Three members, one of which is about to lag. */
class Fixture {
  readonly cluster: TestCluster;
  readonly messages: string[] = [];
  /** The number of the follower that lags. */
  readonly laggard: number;
  #writeCount = 0;

  constructor({ isLarge, ...options }: Partial<MemberOptions> & { isLarge?: boolean } = {}) {
    const record = (message: string): number => this.messages.push(message);
    const log = { ...silentLogger, info: record, warn: record };
    overrideLimits({
      MAX_CATCHUP_BYTES: 1,
      DEFAULT_RETAIN_BYTES: 1,
      LARGE_DATABASE_BYTES: isLarge ? 0 : undefined,
    });
    const cluster = TestCluster.started({ size: 3, log, options: { ...OPTIONS, ...options } });
    this.cluster = cluster;
    if (isLarge) this.write(1, BALLAST_BYTES);
    assert.ok(cluster.awaitApplied());
    this.laggard = cluster.numberOf(cluster.followers[0]!);
  }

  get snapshotCount(): number {
    return this.messages.filter((message) => message === "sending merged snapshot").length;
  }

  write(count: number, valueBytes = 1000): void {
    const { cluster } = this;
    for (let at = 0; at < count; at++) {
      cluster.put(cluster.leader!, `key${this.#writeCount++}`, "x".repeat(valueBytes));
      assert.ok(cluster.awaitResponses());
      cluster.world.runFor(10);
    }
  }

  segmentCount(member: Member): number {
    return listSegments(this.cluster.diskOf(member), WAL).length;
  }

  assertCatchesUp(snapshotCount: number, runsEtcd = false): void {
    const { cluster } = this;
    const member = runsEtcd ? restartAsEtcd(cluster, this.laggard) : cluster.start(this.laggard);
    assert.ok(cluster.until(() => cluster.leader !== undefined) && cluster.awaitApplied());
    assert.equal(member.mvcc.checksums.sum, cluster.leader!.mvcc.checksums.sum);
    assert.equal(this.snapshotCount, snapshotCount);
    assert.deepEqual(cluster.failures, []);
  }
}

test("one snapshot is enough, however much is written during its transfer", () => {
  const fixture = new Fixture();
  const { cluster, laggard } = fixture;
  cluster.crash(laggard);
  fixture.write(30);
  const disk = cluster.diskOf(cluster.start(laggard));
  const { syncMs } = disk;
  assert.ok(cluster.until(() => fixture.snapshotCount === 1));
  disk.syncMs = [2000, 2001];
  fixture.write(100);
  assert.ok(!fixture.messages.includes("applied snapshot"));
  disk.syncMs = syncMs;
  assert.ok(cluster.awaitApplied());
  assert.equal(fixture.snapshotCount, 1);
  assert.ok(cluster.leader!.metrics.walEntriesSent.value >= 90);
  cluster.world.runFor(61_000);
  assert.equal(fixture.segmentCount(cluster.leader!), OPTIONS.maxWals);
});

test("a new leader continues from its own WAL", () => {
  const fixture = new Fixture({ ...LARGE_DATABASE, maxWals: 5 });
  const { cluster, laggard } = fixture;
  const { leader } = cluster;
  cluster.crash(laggard);
  // The other follower learns what to keep from its next status poll.
  fixture.write(10);
  cluster.world.runFor(11_000);
  fixture.write(50);
  cluster.world.runFor(61_000);
  cluster.crash(cluster.numberOf(leader!));
  fixture.assertCatchesUp(0);
});

test("a leader serves the WAL that it wrote before it restarted", () => {
  const fixture = new Fixture({ ...LARGE_DATABASE, maxWals: 0 });
  const { cluster, laggard } = fixture;
  cluster.crash(laggard);
  for (let round = 0; round < 2; round++) {
    fixture.write(20);
    for (const at of cluster.running.map((member) => cluster.numberOf(member))) {
      cluster.crash(at);
      cluster.start(at);
    }
    assert.ok(cluster.awaitReady());
  }
  fixture.assertCatchesUp(0);
});

test("a follower gets a snapshot if replaying its entries would take longer", () => {
  const fixture = new Fixture({ ...LARGE_DATABASE, maxWals: 0 });
  const { cluster, laggard } = fixture;
  cluster.crash(laggard);
  fixture.write(100);
  fixture.assertCatchesUp(0);
  cluster.crash(laggard);
  fixture.write(500, /* valueBytes */ 4000);
  fixture.assertCatchesUp(1);
});

test("a corrupted WAL is not sent", () => {
  const fixture = new Fixture(LARGE_DATABASE);
  const { cluster, laggard } = fixture;
  cluster.crash(laggard);
  fixture.write(30);
  const disk = cluster.diskOf(cluster.leader!);
  disk.flipBit(`${WAL}/${listSegments(disk, WAL)[3]!.name}`, 8 * 600);
  fixture.assertCatchesUp(1);
});

for (const options of [LARGE_DATABASE, { snapshotCatchupEntries: 5000 }]) {
  test(`entries that might exceed the quota are not replayed: ${JSON.stringify(options)}`, () => {
    const quotaBackendBytes = 700_000 + ("isLarge" in options ? BALLAST_BYTES : 0);
    const fixture = new Fixture({ ...options, maxWals: 0, quotaBackendBytes });
    const { cluster, laggard } = fixture;
    cluster.crash(laggard);
    fixture.write(20);
    fixture.assertCatchesUp(0);
    cluster.crash(laggard);
    fixture.write(220);
    fixture.assertCatchesUp(1);
  });
}

for (const runsEtcd of [false, true]) {
  test(`recent entries that exceed the quota are ${runsEtcd ? "not replayed to etcd" : "replayed"}`, () => {
    const fixture = new Fixture({
      autoMaintenance: "on",
      snapshotCatchupEntries: 5000,
      maxWals: 0,
      quotaBackendBytes: 700_000,
    });
    const { cluster, laggard } = fixture;
    if (runsEtcd) restartAsEtcd(cluster, laggard);
    cluster.world.runFor(11_000);
    cluster.crash(laggard);
    fixture.write(220);
    fixture.assertCatchesUp(runsEtcd ? 1 : 0, runsEtcd);
  });
}

test("a follower whose quota counts the whole file gets a snapshot, as from etcd", () => {
  for (const autoMaintenance of ["on", "off"] as const) {
    const fixture = new Fixture({ ...LARGE_DATABASE, autoMaintenance });
    const { cluster, laggard } = fixture;
    if (autoMaintenance === "on") restartAsEtcd(cluster, laggard);
    cluster.world.runFor(11_000);
    cluster.crash(laggard);
    fixture.write(30);
    fixture.assertCatchesUp(1);
  }
});

const LIMITS: Readonly<Record<string, (fixture: Fixture) => void>> = {
  "the member has been silent for minutes": ({ cluster }) => cluster.world.runFor(5 * 60_000),
  "it exceeds the budget": (fixture) => fixture.write(60),
  "the disk is nearly full": ({ cluster }) => {
    cluster.diskOf(cluster.leader!).availableBytes = 500e6;
  },
};

for (const [condition, reach] of Object.entries(LIMITS)) {
  test(`the WAL is not kept once ${condition}`, () => {
    const options = { ...LARGE_DATABASE, walCatchupBytes: 100_000, tickMs: 500, electionMs: 5000 };
    const fixture = new Fixture(options);
    const { cluster, laggard } = fixture;
    cluster.crash(laggard);
    fixture.write(50);
    cluster.world.runFor(61_000);
    assert.ok(fixture.segmentCount(cluster.leader!) > 10);
    reach(fixture);
    assert.ok(cluster.until(() => fixture.segmentCount(cluster.leader!) <= 4));
    fixture.assertCatchesUp(1);
  });
}

test("a follower's proposal is not lost in the snapshot that it is about to receive", () => {
  const fixture = new Fixture();
  const { cluster, laggard } = fixture;
  cluster.crash(laggard);
  fixture.write(30);
  const member = cluster.start(laggard);
  // In a real cluster, the comparison with the peers and the backend commit take this time.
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
  assert.equal(fixture.snapshotCount, 1);
  assert.deepEqual(cluster.failures, []);
});
