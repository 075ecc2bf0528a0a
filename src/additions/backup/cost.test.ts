// What backups cost in requests and stored files. docs/guides/backup.md quotes these numbers.

// @slow

import assert from "node:assert/strict";
import { test } from "node:test";
import { CONTINUOUS_BACKUP } from "../../../test/simulation/features/archive.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { backupName, parseBackupName } from "./backup-files.ts";
import { planRetention } from "./retention.ts";

const MINUTE_MS = 60_000;
const DAY_MS = 24 * 60 * MINUTE_MS;

/** Returns a member whose last write follows its last full backup. */
function idleCluster(): TestCluster {
  const cluster = TestCluster.started({ size: 1, archive: true });
  for (let count = 0; count < 2; count++) {
    cluster.put(cluster.leader!, "key", "value");
    cluster.world.runFor(15_000);
  }
  return cluster;
}

test("an idle member makes six requests a minute, and its recovery point stays current", async () => {
  const cluster = idleCluster();
  const { backups } = cluster.member(1).additions;
  const { clock } = cluster.member(1);
  cluster.archive.bucket.requestCounts = { list: 0, put: 0, remove: 0 };
  for (let elapsedMs = 0; elapsedMs < 10 * MINUTE_MS; elapsedMs += 1000) {
    cluster.world.runFor(1000);
    assert.ok(backups!.health().archive!.ageMs < 10_000);
  }
  const { list, put, remove } = cluster.archive.bucket.requestCounts;
  assert.ok(list <= 40 && put <= 11 && remove <= 11, `${list}, ${put}, ${remove}`);
  assert.equal(await cluster.archive.restore({ unixMs: clock.wallMs() - 65_000 }), 3);
  // The next write is archived as promptly as ever, together with the idle time before it.
  const beforeWriteMs = clock.wallMs() - 1;
  cluster.put(cluster.leader!, "key", "value");
  cluster.world.runFor(5000);
  assert.equal(await cluster.archive.restore({ unixMs: beforeWriteMs }), 3);
  assert.equal(await cluster.archive.restore(), 4);
});

test("an idle member notices that its uploads fail", () => {
  const cluster = idleCluster();
  cluster.archive.bucket.status = "down";
  assert.ok(
    cluster.world.runUntil(
      () => cluster.member(1).additions.backups!.health().archive!.failing,
      95_000,
    ),
  );
});

test("a removed member's files remain for one retention period, and other members' forever", async () => {
  const backup = { ...CONTINUOUS_BACKUP, intervalMs: 20_000, keepCount: 3 };
  const cluster = TestCluster.started({ size: 5, archive: true, options: { backup } });
  const leader = cluster.leader!;
  const [removed, stopped] = cluster.running.filter((member) => member !== leader);
  const countFiles = (id: bigint): number =>
    [...cluster.archive.bucket.files.keys()].filter((path) => path.includes(`-${id.toString(16)}`))
      .length;
  const writeFor = (durationMs: number): void => {
    for (let elapsedMs = 0; elapsedMs < durationMs; elapsedMs += 5000) {
      cluster.put(leader, "key", "value");
      cluster.world.runFor(5000);
    }
  };
  writeFor(50_000);
  cluster.kill(cluster.numberOf(removed!));
  leader.cluster.membership.remove(removed!.id, () => {});
  cluster.world.runFor(1000);
  cluster.kill(cluster.numberOf(stopped!));
  const stoppedCount = countFiles(stopped!.id);
  writeFor(20_000);
  assert.ok(countFiles(removed!.id) > 0);
  writeFor(80_000);
  assert.deepEqual([countFiles(removed!.id), countFiles(stopped!.id)], [0, stoppedCount]);
  assert.ok(cluster.running.every(({ additions }) => additions.backups!.health().lostAgoMs === 0));
  assert.equal(await cluster.archive.restore(), leader.mvcc.currentRevision);
});

/** Takes daily backups for a year, with a new member ID every `lifetimeDays`. */
function namesAfterOneYear(lifetimeDays: number, revisionOn: (day: number) => number): string[] {
  let names: string[] = [];
  for (let day = 0; day < 365; day++) {
    const generation = Math.floor(day / lifetimeDays);
    const prefix = `c-${generation}-`;
    const wallMs = day * DAY_MS;
    const [timeline, revision] = ["ab", revisionOn(day)];
    const base = { timeline, index: day, checksum: 0 };
    names.push(backupName(prefix, { unixMs: wallMs, revision, keyCount: 1, base }));
    const newest = parseBackupName(prefix, names.at(-1)!)!;
    const formerOwners = Array.from({ length: generation }, (_, earlier) => `c-${earlier}`);
    const options = { keepCount: 7, intervalMs: DAY_MS };
    const owner = `c-${generation}`;
    const { formerNames } = planRetention({
      names,
      newest,
      claim: "",
      owner,
      formerOwners,
      options,
    });
    names = names.filter((name) => !formerNames.includes(name));
  }
  return names;
}

test("members that are replaced faster than the retention period still keep one period", () => {
  const days = namesAfterOneYear(3, (day) => day).map((name) => Number(/-r(\d+)-/.exec(name)![1]));
  assert.deepEqual(days, [358, 359, 360, 361, 362, 363, 364]);
});

test("a removed member's backup is kept if it has the highest revision", () => {
  const names = namesAfterOneYear(3, (day) => (day === 100 ? 9999 : day));
  assert.equal(names.length, 8);
  assert.match(names[0]!, /-r9999-/);
});
