// What a cluster reports about a slow disk, and when its leader gives up leadership because of one.

import assert from "node:assert/strict";
import { test } from "node:test";
import { restartAsEtcd } from "../roles.ts";
import { StatusCluster } from "./status-cluster.ts";

const FAST_MS = 2;
const SLOW_MS = 300;

/** Three members that m1 has led for a while, and a client that writes through m2. */
class WrittenCluster extends StatusCluster {
  /** The latencies of the completed writes. */
  readonly latenciesMs: number[] = [];

  constructor() {
    super(3);
    this.setSyncMs(FAST_MS, FAST_MS, FAST_MS);
    this.write(11);
  }

  get leaderNumber(): number {
    return this.numberOf(this.leader!);
  }

  get transferCount(): number {
    return this.running
      .flatMap(({ metrics }) => [...metrics.leadershipTransfers.children()])
      .reduce((sum, { metric }) => sum + metric.value, 0);
  }

  /** The members whose disk m2 reports as slow. */
  get slowNames(): string[] {
    const { problems, members } = this.report(2);
    return problems
      .filter(({ code }) => code === "slow-disk")
      .map(({ memberId }) => members.find(({ id }) => id === memberId)!.name);
  }

  /** Sets the sync latency of each member's disk, starting with m1. */
  setSyncMs(...latenciesMs: readonly number[]): void {
    for (const [at, syncMs] of latenciesMs.entries()) {
      this.world.machine(BigInt(at + 1)).disk.syncMs = [syncMs, syncMs];
    }
  }

  /** Lets time pass, and starts a write every `everyMs`. */
  write(seconds: number, everyMs = 250): void {
    for (let ms = 0; ms < 1000 * seconds; ms += everyMs) {
      const beganMs = this.world.nowMs;
      this.put(this.member(2), "k", "v", () => this.latenciesMs.push(this.world.nowMs - beganMs));
      this.world.runFor(everyMs);
    }
  }
}

test("a slow leader is reported and replaced, and the report clears after it recovers", () => {
  const cluster = new WrittenCluster();
  cluster.setSyncMs(SLOW_MS, 20, FAST_MS);
  cluster.write(11);
  assert.deepEqual([cluster.leaderNumber, cluster.transferCount], [3, 1]);
  assert.deepEqual(cluster.slowNames, ["m1"]);

  cluster.latenciesMs.length = 0;
  cluster.write(4);
  assert.ok(cluster.latenciesMs.length === 16 && cluster.latenciesMs.every((ms) => ms < 100));

  cluster.setSyncMs(FAST_MS);
  cluster.write(30);
  assert.equal(cluster.report(2).status, "HEALTHY");
  assert.deepEqual([cluster.leaderNumber, cluster.transferCount, cluster.failures], [3, 1, []]);
});

test("a slow leader is reported and replaced even if writes are rare", () => {
  const cluster = new WrittenCluster();
  cluster.world.runFor(30_000);
  cluster.setSyncMs(SLOW_MS);
  cluster.write(15, /* everyMs */ 3000);
  assert.deepEqual([cluster.slowNames, cluster.transferCount], [["m1"], 1]);
});

test("a disk that is slow for 3 of every 10 seconds is reported, but keeps leading", () => {
  const cluster = new WrittenCluster();
  for (let round = 1; round <= 4; round++) {
    cluster.setSyncMs(SLOW_MS);
    cluster.write(3);
    cluster.setSyncMs(FAST_MS);
    cluster.write(7);
    if (round === 1) assert.deepEqual(cluster.slowNames, []);
  }
  assert.deepEqual([cluster.slowNames, cluster.transferCount], [["m1"], 0]);
});

for (const [condition, syncMs, slowNames] of [
  ["every disk is slow", [1000, 150, 150], ["m1", "m2", "m3"]],
  ["a follower's disk is slow", [FAST_MS, FAST_MS, SLOW_MS], ["m3"]],
  ["every quorum includes a slow disk", [SLOW_MS, FAST_MS, SLOW_MS], ["m1", "m3"]],
  ["its disk is only 4 times slower", [SLOW_MS, 75, 75], ["m1"]],
  ["its disk is only 90 ms slower", [92, FAST_MS, FAST_MS], []],
] as const) {
  test(`the leader stays if ${condition}`, () => {
    const cluster = new WrittenCluster();
    cluster.setSyncMs(...syncMs);
    cluster.write(20);
    assert.deepEqual([cluster.slowNames, cluster.transferCount], [slowNames, 0]);
  });
}

test("the leader stays if a shared disk stalls, even if its own stalls end last", () => {
  const cluster = new WrittenCluster();
  for (const stallMs of [2000, 5000, 9000]) {
    cluster.setSyncMs(stallMs, stallMs - 500, stallMs - 500);
    cluster.write(1);
    cluster.setSyncMs(FAST_MS, FAST_MS, FAST_MS);
    cluster.write(stallMs / 1000 + 1);
  }
  assert.deepEqual([cluster.leaderNumber, cluster.transferCount], [1, 0]);
});

test("if leading is what makes a disk slow, leadership visits each member once", () => {
  const cluster = new WrittenCluster();
  for (let second = 0; second < 90; second++) {
    const syncMs = cluster.running.map((member) => (member === cluster.leader ? SLOW_MS : FAST_MS));
    cluster.setSyncMs(...syncMs);
    cluster.write(1, /* everyMs */ 500);
  }
  assert.equal(cluster.transferCount, 2);
});

test("a slow leader does not choose a member that runs etcd", () => {
  const cluster = new WrittenCluster();
  restartAsEtcd(cluster, 3);
  cluster.setSyncMs(SLOW_MS, 20, FAST_MS);
  cluster.write(12);
  assert.equal(cluster.leaderNumber, 2);
});

test("a slow leader stays while another member is down", () => {
  const cluster = new WrittenCluster();
  cluster.kill(3);
  cluster.setSyncMs(SLOW_MS);
  cluster.write(20);
  assert.equal(cluster.transferCount, 0);
});

test("a process that is paused again and again is not reported for its disk", () => {
  const cluster = new WrittenCluster();
  cluster.setSyncMs(20);
  for (let round = 0; round < 40; round++) {
    // Pause the leader during its write.
    cluster.write(0.01, /* everyMs */ 10);
    cluster.world.machine(1n).pause(400);
    cluster.world.runFor(500);
  }
  assert.deepEqual([cluster.slowNames, cluster.transferCount], [[], 0]);
});

test("a leader that shuts down prefers a successor with a good disk", () => {
  for (const slowAt of [2, 3]) {
    const cluster = new WrittenCluster();
    cluster.world.machine(BigInt(slowAt)).disk.syncMs = [SLOW_MS, SLOW_MS];
    cluster.write(10);
    cluster.stop(1);
    assert.equal(cluster.leaderNumber, 5 - slowAt);
  }
});

test("status says that it does not know the latency of an idle cluster's disks", async () => {
  const cluster = new WrittenCluster();
  assert.doesNotMatch((await cluster.status()).out, /latency unknown/);
  cluster.world.runFor(40_000);
  assert.match((await cluster.status()).out, /^HEALTHY.*latency unknown on m1, m2,? and m3/s);
});
