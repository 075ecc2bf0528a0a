// Kills a member during a compaction and during a defragmentation. After a restart, the compaction
// must resume, the file must pass `bbolt check`, no temporary file may remain, and HashKV must
// match an uninterrupted run. QUORATE_MAINTENANCE_KILLS sets the number of rounds per test.

import assert from "node:assert/strict";
import { cpSync, existsSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { before, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { Lcg } from "../../support/mixed-load.ts";
import { freePorts, type Ports } from "../../support/ports.ts";
import { scaled } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { until } from "../../support/until.ts";
import { checkFile, fill } from "./killed-member.ts";

const KILLS = Number(process.env["QUORATE_MAINTENANCE_KILLS"] ?? scaled(2, 6));
const MAX_EXTRA_KILLS = 8;
/** Ten times the usual duration, so that a hang fails the test instead of blocking CI. */
const TIMEOUT_MS = 60_000 + KILLS * 60_000;
const REVISIONS = 20_000;
const KEYS = 3000;
const COMPACT_AT = 19_000;
/** A drop of this size in the bytes in use shows that a compaction has committed deletions. */
const FIRST_DELETED_BYTES = 1 << 20;
/** Compacts at the pace of a busy server, so that a compaction takes a few hundred ms. */
const FLAGS = [
  "--auto-maintenance=off",
  "--compaction-batch-limit",
  "500",
  "--compaction-sleep-interval",
  "5ms",
];
const DEFRAGMENTING = /"defragmenting"/;
const FINISHED = /finished scheduled compaction/;
const RESUMED = /resume scheduled compaction/;

const root = temporaryDirectory("maintenance");
const filledDir = join(root, "full");
const compactedDir = join(root, "compacted");
const killedDir = join(root, "killed");
const random = new Lcg(SEED);
let ports: Ports;
let expectedHash = 0;
let fullBytes = 0;
let compactionMs = 0;
let defragmentationMs = 0;

async function start(dataDir: string): Promise<MemberProcess> {
  return MemberProcess.start(OUR_ETCD, dataDir, ports, FLAGS);
}

async function hashOf({ client }: MemberProcess): Promise<number> {
  const { hash, compactRevision } = await client.maintenance.hashKV({ revision: REVISIONS });
  assert.equal(compactRevision, COMPACT_AT);
  return hash;
}

/**
 * A kill after a random delay can miss the work. If all kills did, we add rounds that wait for the
 * work to begin instead.
 */
const needsAnotherRound = (kill: number, interrupted: number): boolean =>
  kill < KILLS || (interrupted === 0 && kill < KILLS + MAX_EXTRA_KILLS);

function logOf(dataDir: string): string {
  return existsSync(`${dataDir}.log`) ? readFileSync(`${dataDir}.log`, "utf8") : "";
}

before(async () => {
  ports = await freePorts();
  let member = await start(filledDir);
  await fill(member, { revisions: REVISIONS, keys: KEYS, spreadBytes: 900 });
  await member.stop();
  cpSync(filledDir, compactedDir, { recursive: true });
  member = await start(compactedDir);
  fullBytes = (await member.client.maintenance.status()).dbSizeInUse;
  let startMs = performance.now();
  await member.client.kv.compact({ revision: COMPACT_AT, physical: true });
  compactionMs = performance.now() - startMs;
  expectedHash = await hashOf(member);
  await member.stop();
  const defragmented = join(root, "defragmented");
  cpSync(compactedDir, defragmented, { recursive: true });
  member = await start(defragmented);
  startMs = performance.now();
  await member.client.maintenance.defragment();
  defragmentationMs = performance.now() - startMs;
  assert.equal(await hashOf(member), expectedHash);
  await member.stop();
  checkFile(defragmented);
});

/**
 * Starts the work on a copy of the data, kills the member and restarts it. `finish` waits until the
 * work is complete and reports whether the kill had interrupted it.
 */
async function killAndCheck(
  from: string,
  begin: (member: MemberProcess) => Promise<unknown>,
  delay: (member: MemberProcess) => Promise<unknown>,
  finish: (member: MemberProcess) => Promise<boolean>,
): Promise<boolean> {
  cpSync(from, killedDir, { recursive: true });
  let member = await start(killedDir);
  const begun = begin(member).catch(() => {});
  await delay(member);
  await member.kill();
  await begun;
  const log = logOf(killedDir);
  const wasDefragmenting =
    DEFRAGMENTING.test(log) && !/"finished defragmenting directory"/.test(log);
  rmSync(`${killedDir}.log`);
  member = await start(killedDir);
  const wasInterrupted = (await finish(member)) || wasDefragmenting;
  assert.equal(await hashOf(member), expectedHash);
  await member.stop();
  checkFile(killedDir);
  rmSync(killedDir, { recursive: true });
  rmSync(`${killedDir}.log`);
  return wasInterrupted;
}

const compact = ({ client }: MemberProcess): Promise<unknown> =>
  client.kv.compact({ revision: COMPACT_AT, physical: true });

/** Resolves when a compaction has committed its first deletions, so that a restart resumes it. */
async function untilFirstDeletions({ client }: MemberProcess): Promise<void> {
  const inUseBytes = async (): Promise<number> => (await client.maintenance.status()).dbSizeInUse;
  await until(async () => (await inUseBytes()) < fullBytes - FIRST_DELETED_BYTES);
}

function untilDefragmenting(): Promise<void> {
  return until(() => DEFRAGMENTING.test(logOf(killedDir)));
}

test(`a compaction completes after each of ${KILLS} kills`, {
  timeout: TIMEOUT_MS,
}, async () => {
  let interrupted = 0;
  for (let kill = 0; needsAnotherRound(kill, interrupted); kill++) {
    const delayMs = random.spread(kill, KILLS, compactionMs);
    const delay = kill < KILLS ? () => pause(delayMs) : untilFirstDeletions;
    const wasInterrupted = await killAndCheck(filledDir, compact, delay, async (member) => {
      // The kill may have come before the compaction was in the log.
      await compact(member).catch((error: Error) => {
        assert.equal(error.message, "etcdserver: mvcc: required revision has been compacted");
      });
      const wasResumed = RESUMED.test(logOf(killedDir));
      while (wasResumed && !FINISHED.test(logOf(killedDir))) await pause(5);
      return wasResumed;
    });
    if (wasInterrupted) interrupted++;
  }
  console.log(`# ${KILLS} kills, ${interrupted} compactions resumed after the restart`);
  assert.ok(interrupted > 0, "no kill interrupted a compaction");
});

test(`${KILLS} kills during a defragmentation lose no data`, { timeout: TIMEOUT_MS }, async () => {
  let interrupted = 0;
  for (let kill = 0; needsAnotherRound(kill, interrupted); kill++) {
    const delayMs = random.spread(kill, KILLS, defragmentationMs);
    const begin = ({ client }: MemberProcess): Promise<unknown> => client.maintenance.defragment();
    const delay = kill < KILLS ? () => pause(delayMs) : untilDefragmenting;
    if (await killAndCheck(compactedDir, begin, delay, async () => false)) interrupted++;
  }
  console.log(`# ${KILLS} kills, ${interrupted} defragmentations were interrupted`);
  assert.ok(interrupted > 0, "no kill interrupted a defragmentation");
});
