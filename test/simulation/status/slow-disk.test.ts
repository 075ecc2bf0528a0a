// What a cluster reports about a slow disk, and when its leader gives up leadership because of one.

// @slow

import assert from "node:assert/strict";
import { test } from "node:test";
import { restartAsEtcd } from "../roles.ts";
import { TestCluster } from "../test-cluster.ts";

const FAST_MS = 2;
const SLOW_MS = 300;

/** Three members that m1 has led for a while, and a client that writes through m2. */
class Fixture {
  readonly cluster = TestCluster.started({ size: 3, status: true });
  /** The latencies of the completed writes. */
  readonly latenciesMs: number[] = [];

  constructor() {
    this.setSyncMs(FAST_MS, FAST_MS, FAST_MS);
    this.write(11);
  }

  get leaderNumber(): number {
    return this.cluster.numberOf(this.cluster.leader!);
  }

  get transferCount(): number {
    return this.cluster.running
      .flatMap(({ metrics }) => [...metrics.leadershipTransfers.children()])
      .reduce((sum, { metric }) => sum + metric.value, 0);
  }

  /** The members whose disk m2 reports as slow. */
  get slowNames(): string[] {
    const { problems, members } = this.cluster.report(2);
    return problems
      .filter(({ code }) => code === "slow-disk")
      .map(({ memberId }) => members.find(({ id }) => id === memberId)!.name);
  }

  /** Sets the sync latency of each member's disk, starting with m1. */
  setSyncMs(...latenciesMs: readonly number[]): void {
    for (const [at, syncMs] of latenciesMs.entries()) {
      this.cluster.world.machine(BigInt(at + 1)).disk.syncMs = [syncMs, syncMs];
    }
  }

  /** Lets time pass, and starts a write every `everyMs`. */
  write(seconds: number, everyMs = 250): void {
    for (let ms = 0; ms < 1000 * seconds; ms += everyMs) {
      const beganMs = this.cluster.world.nowMs;
      this.cluster.put(this.cluster.member(2), "k", "v", () =>
        this.latenciesMs.push(this.cluster.world.nowMs - beganMs),
      );
      this.cluster.world.runFor(everyMs);
    }
  }
}

test("a slow leader is reported and replaced, and the report clears after it recovers", () => {
  const fixture = new Fixture();
  const { cluster } = fixture;
  fixture.setSyncMs(SLOW_MS, 20, FAST_MS);
  fixture.write(11);
  assert.deepEqual([fixture.leaderNumber, fixture.transferCount], [3, 1]);
  assert.deepEqual(fixture.slowNames, ["m1"]);

  fixture.latenciesMs.length = 0;
  fixture.write(4);
  assert.ok(fixture.latenciesMs.length === 16 && fixture.latenciesMs.every((ms) => ms < 100));

  fixture.setSyncMs(FAST_MS);
  fixture.write(30);
  assert.equal(cluster.report(2).status, "HEALTHY");
  assert.deepEqual([fixture.leaderNumber, fixture.transferCount, cluster.failures], [3, 1, []]);
});

test("a slow leader is reported and replaced even if writes are rare", () => {
  const fixture = new Fixture();
  const { cluster } = fixture;
  cluster.world.runFor(30_000);
  fixture.setSyncMs(SLOW_MS);
  fixture.write(15, /* everyMs */ 3000);
  assert.deepEqual([fixture.slowNames, fixture.transferCount], [["m1"], 1]);
});

test("a disk that is slow for 3 of every 10 seconds is reported, but keeps leading", () => {
  const fixture = new Fixture();
  for (let round = 1; round <= 4; round++) {
    fixture.setSyncMs(SLOW_MS);
    fixture.write(3);
    fixture.setSyncMs(FAST_MS);
    fixture.write(7);
    if (round === 1) assert.deepEqual(fixture.slowNames, []);
  }
  assert.deepEqual([fixture.slowNames, fixture.transferCount], [["m1"], 0]);
});

for (const [condition, syncMs, slowNames] of [
  ["every disk is slow", [1000, 150, 150], ["m1", "m2", "m3"]],
  ["a follower's disk is slow", [FAST_MS, FAST_MS, SLOW_MS], ["m3"]],
  ["every quorum includes a slow disk", [SLOW_MS, FAST_MS, SLOW_MS], ["m1", "m3"]],
  ["its disk is only 4 times slower", [SLOW_MS, 75, 75], ["m1"]],
  ["its disk is only 90 ms slower", [92, FAST_MS, FAST_MS], []],
] as const) {
  test(`the leader stays if ${condition}`, () => {
    const fixture = new Fixture();
    fixture.setSyncMs(...syncMs);
    fixture.write(20);
    assert.deepEqual([fixture.slowNames, fixture.transferCount], [slowNames, 0]);
  });
}

test("the leader stays if a shared disk hangs, even if its own hangs end last", () => {
  const fixture = new Fixture();
  for (const hangMs of [2000, 5000, 9000]) {
    fixture.setSyncMs(hangMs, hangMs - 500, hangMs - 500);
    fixture.write(1);
    fixture.setSyncMs(FAST_MS, FAST_MS, FAST_MS);
    fixture.write(hangMs / 1000 + 1);
  }
  assert.deepEqual([fixture.leaderNumber, fixture.transferCount], [1, 0]);
});

test("if leading is what makes a disk slow, leadership visits each member once", () => {
  const fixture = new Fixture();
  const { cluster } = fixture;
  for (let second = 0; second < 90; second++) {
    const syncMs = cluster.running.map((member) => (member === cluster.leader ? SLOW_MS : FAST_MS));
    fixture.setSyncMs(...syncMs);
    fixture.write(1, /* everyMs */ 500);
  }
  assert.equal(fixture.transferCount, 2);
});

test("a slow leader does not choose a member that runs etcd", () => {
  const fixture = new Fixture();
  const { cluster } = fixture;
  restartAsEtcd(cluster, 3);
  fixture.setSyncMs(SLOW_MS, 20, FAST_MS);
  fixture.write(12);
  assert.equal(fixture.leaderNumber, 2);
});

test("a slow leader stays while another member is down", () => {
  const fixture = new Fixture();
  const { cluster } = fixture;
  cluster.kill(3);
  fixture.setSyncMs(SLOW_MS);
  fixture.write(20);
  assert.equal(fixture.transferCount, 0);
});

test("a process that is paused again and again is not reported for its disk", () => {
  const fixture = new Fixture();
  const { cluster } = fixture;
  fixture.setSyncMs(20);
  for (let round = 0; round < 40; round++) {
    // Pause the leader during its write.
    fixture.write(0.01, /* everyMs */ 10);
    cluster.world.machine(1n).pause(400);
    cluster.world.runFor(500);
  }
  assert.deepEqual([fixture.slowNames, fixture.transferCount], [[], 0]);
});

test("a leader that shuts down prefers a successor with a good disk", () => {
  for (const slowAt of [2, 3]) {
    const fixture = new Fixture();
    const { cluster } = fixture;
    cluster.world.machine(BigInt(slowAt)).disk.syncMs = [SLOW_MS, SLOW_MS];
    fixture.write(10);
    cluster.stop(1);
    assert.equal(fixture.leaderNumber, 5 - slowAt);
  }
});

test("status says that it does not know the latency of an idle cluster's disks", async () => {
  const fixture = new Fixture();
  const { cluster } = fixture;
  assert.doesNotMatch((await cluster.status.run()).out, /latency unknown/);
  cluster.world.runFor(40_000);
  assert.match((await cluster.status.run()).out, /^HEALTHY.*latency unknown on m1, m2,? and m3/s);
});
