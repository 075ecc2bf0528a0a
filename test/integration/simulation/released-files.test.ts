// A member restarts inside its process after a repair, and locks a received database right after
// verifying it. Both fail if a file is still open, for example because of a prefetch in flight.

import assert from "node:assert/strict";
import { test } from "node:test";
import { silentLogger } from "../../../src/base/log.ts";
import { TrackedDisk } from "../../../src/io/tracked-disk.ts";
import { DATABASE, flipBitIn } from "../../simulation/corruption.ts";
import { SafetyRule } from "../../simulation/safety-checks.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { overrideLimits } from "../../support/override-limits.ts";
import { SEED } from "../../support/seed.ts";

const KEYS = 100;
/** Longer than a rename, a directory sync and a shutdown together. */
const PREFETCH_MS = 300;
const valueFor = (n: number): string => `<value ${n}>`.padEnd(4000, "a");
/** Uses an index checkpoint and a background freelist scan, as for a large database. */
const LIMITS = { MAX_STARTUP_READ_BYTES: 1 };
const OPTIONS = { snapshotCount: 20, snapshotCatchupEntries: 5 };

/** Slows down the prefetches of member `at`. Returns a function that lists its open files. */
function slowDownPrefetches(cluster: TestCluster, at: number): () => string[] {
  const { disk } = cluster.world.machine(BigInt(at));
  const tracked = new TrackedDisk(
    Object.assign(Object.create(disk), { open: disk.open.bind(disk) }),
  );
  disk.open = (path, options) => {
    const file = tracked.open(path, options);
    const prefetch = file.prefetch.bind(file);
    file.prefetch = (position, lengthBytes, done) => {
      const { writeMs } = disk;
      disk.writeMs = [PREFETCH_MS, PREFETCH_MS];
      prefetch(position, lengthBytes, done);
      disk.writeMs = writeMs;
    };
    return file;
  };
  return () => tracked.openPaths;
}

/** Returns a cluster with a stopped follower, which has missed all writes if `isBehind`. */
function withStoppedFollower(isBehind: boolean) {
  overrideLimits(LIMITS);
  const cluster = new TestCluster({ seed: SEED, size: 3, options: OPTIONS });
  const warnings: string[] = [];
  cluster.log = { ...silentLogger, warn: (message) => warnings.push(message) };
  const openFiles = [1, 2, 3].map((at) => slowDownPrefetches(cluster, at));
  cluster.startAll();
  assert.ok(cluster.awaitReady());
  const leader = cluster.leader!;
  const at = cluster.numberOf(cluster.running.find((member) => member !== leader)!);
  if (isBehind) cluster.stop(at);
  for (let n = 0; n < KEYS; n++) cluster.put(leader, `key${n}`, valueFor(n));
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  cluster.world.runFor(1000);
  if (!isBehind) cluster.stop(at);
  const stopAndCheck = (number: number): void => {
    cluster.stop(number);
    assert.deepEqual(openFiles[number - 1]!(), []);
    assert.deepEqual(
      warnings.filter((text) => text.includes("before shutdown")),
      [],
    );
  };
  return { cluster, at, stopAndCheck };
}

function assertCatchesUp(cluster: TestCluster, at: number): void {
  assert.ok(cluster.until(() => cluster.member(at).mvcc.currentRevision > KEYS));
  assert.equal(cluster.read(cluster.member(at), "key50"), valueFor(50));
}

test("a repaired member restarts although a prefetch outlasts the verification", () => {
  const { cluster, at } = withStoppedFollower(/* isBehind */ false);
  const { disk } = cluster.world.machine(BigInt(at));
  flipBitIn(disk, "<value 50>", 1001);
  cluster.start(at);
  assert.ok(cluster.until(() => disk.exists(`${DATABASE}.corrupted.old`) && disk.exists(DATABASE)));
  assert.ok(cluster.until(() => !cluster.member(at).status.isQuarantined));
  assertCatchesUp(cluster, at);
});

test("a follower installs a snapshot although a prefetch outlasts the verification", () => {
  const { cluster, at } = withStoppedFollower(/* isBehind */ true);
  cluster.start(at);
  assertCatchesUp(cluster, at);
});

for (const [side, taskName] of [
  ["leader", "snapshot sender"],
  ["follower", "snapshot receiver"],
  ["follower", "snapshot installation"],
] as const) {
  test(`a ${side} that stops during its ${taskName} task leaves no file open`, () => {
    for (const eventCount of [0, 1, 3, 10, 30, 60, 100, 200]) {
      const { cluster, at, stopAndCheck } = withStoppedFollower(/* isBehind */ true);
      const stopped = side === "leader" ? cluster.numberOf(cluster.leader!) : at;
      cluster.start(at);
      const { tasks } = cluster.member(stopped);
      assert.ok(cluster.until(() => tasks.runningNames.includes(taskName)));
      for (let n = 0; n < eventCount; n++) cluster.world.schedule.step();
      stopAndCheck(stopped);
      cluster.start(stopped);
      assertCatchesUp(cluster, at);
    }
  });
}

test("a follower that stops while a reader delays its snapshot leaves no file open", () => {
  const { cluster, at, stopAndCheck } = withStoppedFollower(/* isBehind */ true);
  const { mvcc, tasks } = cluster.start(at);
  mvcc.pins.acquire(1);
  cluster.checks.allow(SafetyRule.NoLeaks, "the test's pin must outlast the shutdown");
  assert.ok(cluster.until(() => tasks.runningNames.includes("snapshot installation")));
  cluster.world.runFor(2000);
  stopAndCheck(at);
  cluster.start(at);
  assertCatchesUp(cluster, at);
});
