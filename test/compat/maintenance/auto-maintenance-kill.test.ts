// Kills a member during auto-maintenance and during a backup, and kills the member or etcdctl
// during `etcdctl reclaim`. Afterward the file must pass `bbolt check`, and HashKV must match an
// uninterrupted run. QUORATE_MAINTENANCE_KILLS sets the number of rounds per test.

import assert from "node:assert/strict";
import { type ChildProcess, spawn, spawnSync } from "node:child_process";
import { cpSync, existsSync, mkdirSync, readdirSync, rmSync } from "node:fs";
import { dirname, join } from "node:path";
import { before, test } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import { Admin } from "../../../src/client/rpc/generated/admin.ts";
import { BARE_ENVIRONMENT, MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { Lcg } from "../../support/mixed-load.ts";
import type { Ports } from "../../support/ports.ts";
import { freePorts } from "../../support/ports.ts";
import { scaled } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { atIntervals, until } from "../../support/until.ts";
import { checkFile, fill } from "./killed-member.ts";

const KILLS = Number(process.env["QUORATE_MAINTENANCE_KILLS"] ?? scaled(2, 4));
const MAX_EXTRA_KILLS = 8;
/** Ten times the usual duration, so that a hang fails the test instead of blocking CI. */
const TIMEOUT_MS = 60_000 + KILLS * 60_000;
const REVISIONS = 12_000;
const KEYS = 1000;
const NO_AUTO_MAINTENANCE = ["--auto-maintenance=off"];
/** With this quota, even recent history is evicted. */
const AUTO_MAINTENANCE = [
  "--quota-backend-bytes",
  `${12 << 20}`,
  "--compaction-batch-limit",
  "500",
];
const BIN = dirname(OUR_ETCD);

const root = temporaryDirectory("auto-maintenance-kill");
const filledDir = join(root, "full");
const killedDir = join(root, "killed");
const backups = join(root, "backups");
const random = new Lcg(SEED);
/** Expected hashes by compact revision; -1 stands for a store that was not compacted. */
const expectedHashes = new Map<number, number>();
let ports: Ports;

const start = (dataDir: string, flags: readonly string[]): Promise<MemberProcess> =>
  MemberProcess.start(OUR_ETCD, dataDir, ports, flags);

/**
 * The kills are spread over the measured duration of the work. If a busy host inflated that
 * measurement, all of them may come too late. We then add rounds with ever shorter delays.
 */
const needsAnotherRound = (kill: number, interrupted: number): boolean =>
  kill < KILLS || (interrupted === 0 && kill < KILLS + MAX_EXTRA_KILLS);

/** Returns the hash of the same data after an uninterrupted compaction at this revision. */
async function expectedHash(compactRevision: number): Promise<number> {
  const known = expectedHashes.get(compactRevision);
  if (known !== undefined) return known;
  const dataDir = join(root, "reference");
  cpSync(filledDir, dataDir, { recursive: true });
  let member = await start(dataDir, NO_AUTO_MAINTENANCE);
  if (compactRevision > 0) {
    await member.client.kv.compact({ revision: compactRevision, physical: true });
    // The hash may change with a restart, in etcd too. The killed stores are also hashed after a
    // restart.
    await member.stop();
    member = await start(dataDir, NO_AUTO_MAINTENANCE);
  }
  const { hash } = await member.client.maintenance.hashKV({ revision: REVISIONS });
  await member.stop();
  rmSync(dataDir, { recursive: true });
  expectedHashes.set(compactRevision, hash);
  return hash;
}

/** Starts the member again, checks its data and stops it. Returns its compact revision. */
async function restartAndCheck(dataDir: string): Promise<number> {
  const member = await start(dataDir, NO_AUTO_MAINTENANCE);
  const { maintenance } = member.client;
  // A linearizable read waits until the member has replayed its log, including any compaction.
  await member.client.kv.range({ key: Buffer.from("k"), countOnly: true });
  const { hash, compactRevision } = await maintenance.hashKV({ revision: REVISIONS });
  await member.stop();
  checkFile(dataDir);
  assert.equal(hash, await expectedHash(compactRevision), `compacted at ${compactRevision}`);
  return compactRevision;
}

function removeRoundFiles(): void {
  for (const path of [killedDir, `${killedDir}.log`, backups]) {
    rmSync(path, { recursive: true, force: true });
  }
}

/** Copies the data to a directory without files from the previous round. */
function freshCopy(): string {
  removeRoundFiles();
  cpSync(filledDir, killedDir, { recursive: true });
  mkdirSync(backups);
  return killedDir;
}

before(async () => {
  ports = await freePorts();
  const member = await start(filledDir, NO_AUTO_MAINTENANCE);
  await fill(member, { revisions: REVISIONS, keys: KEYS, spreadBytes: 1500 });
  await member.stop();
});

/** Returns the names of the actions that auto-maintenance has completed. */
async function actionsOf({ client }: MemberProcess): Promise<string[]> {
  const { actions } = await new Admin(client.engine).maintenanceLog({});
  return actions.filter(({ result }) => result === "done").map(({ action }) => action);
}

/** Auto-maintenance may start with a compaction or a defragmentation. */
async function waitForMaintenance(member: MemberProcess): Promise<void> {
  const isDone = async (): Promise<boolean> => {
    const done = await actionsOf(member);
    return done.includes("compact") && done.at(-1) === "defragment";
  };
  await until(isDone, { ...atIntervals, what: "auto-maintenance to compact and defragment" });
}

test(`${KILLS} kills during auto-maintenance lose no data`, { timeout: TIMEOUT_MS }, async () => {
  const first = await start(freshCopy(), AUTO_MAINTENANCE);
  const startMs = performance.now();
  await waitForMaintenance(first);
  const durationMs = performance.now() - startMs;
  await first.stop();
  assert.ok((await restartAndCheck(killedDir)) > 0);
  let interrupted = 0;
  for (let kill = 0; needsAnotherRound(kill, interrupted); kill++) {
    const member = await start(freshCopy(), AUTO_MAINTENANCE);
    await pause(random.spread(kill, KILLS, durationMs));
    const done = await actionsOf(member);
    await member.kill();
    if (done.at(-1) !== "defragment") interrupted++;
    await restartAndCheck(killedDir);
  }
  console.log(`# ${KILLS} kills, ${interrupted} before auto-maintenance had finished`);
  assert.ok(interrupted > 0, "no kill interrupted auto-maintenance");
});

/** Checks that every file named like a backup is complete and restorable. Returns their number. */
async function checkBackups(): Promise<number> {
  const names = readdirSync(backups).filter((name) => /\.db(\.gz)?$/.test(name));
  for (const name of names) {
    const dataDir = join(root, "restored");
    const target = ["--data-dir", dataDir];
    const args = ["snapshot", "restore", join(backups, name), ...target];
    const restored = spawnSync(join(BIN, "etcdutl"), args, { encoding: "utf8" });
    assert.equal(restored.status, 0, restored.stderr);
    const hashkv = spawnSync(join(BIN, "etcdutl"), ["hashkv", join(dataDir, "member/snap/db")], {
      encoding: "utf8",
    });
    const [hash] = hashkv.stdout.split(",");
    assert.equal(Number(hash), await expectedHash(-1), hashkv.stdout);
    rmSync(dataDir, { recursive: true });
  }
  return names.length;
}

test(`${KILLS} kills during a backup leave only complete backups`, {
  timeout: TIMEOUT_MS,
}, async () => {
  const flags = [...NO_AUTO_MAINTENANCE, "--backup-dir", backups, "--backup-interval", "1h"];
  await start(freshCopy(), flags).then(async (member) => {
    while ((await checkBackups()) === 0) await pause(50);
    await member.stop();
  });
  let interrupted = 0;
  for (let kill = 0; needsAnotherRound(kill, interrupted); kill++) {
    const member = await start(freshCopy(), flags);
    await pause(random.spread(kill, KILLS, 800));
    await member.kill();
    if ((await checkBackups()) === 0) interrupted++;
    await restartAndCheck(killedDir);
  }
  console.log(`# ${KILLS} kills, ${interrupted} before the backup was complete`);
  assert.ok(interrupted > 0, "no kill interrupted a backup");
});

function reclaim(member: MemberProcess): ChildProcess {
  rmSync(join(backups, "r.db"), { force: true });
  const args = [
    "--endpoints",
    member.endpoint,
    "reclaim",
    "--force",
    "--yes",
    `--snapshot=${join(backups, "r.db")}`,
  ];
  return spawn(join(BIN, "etcdctl"), args, { stdio: "ignore", env: BARE_ENVIRONMENT });
}

const exitCodeOf = (child: ChildProcess): Promise<number | null> =>
  child.exitCode !== null
    ? Promise.resolve(child.exitCode)
    : new Promise((resolve) => child.once("exit", (code) => resolve(code)));

test(`${KILLS} kills during etcdctl reclaim lose no data`, { timeout: TIMEOUT_MS }, async () => {
  let member = await start(freshCopy(), NO_AUTO_MAINTENANCE);
  const startMs = performance.now();
  assert.equal(await exitCodeOf(reclaim(member)), 0);
  const durationMs = performance.now() - startMs;
  await member.stop();
  assert.equal(await restartAndCheck(killedDir), REVISIONS);
  let interrupted = 0;
  for (let kill = 0; needsAnotherRound(kill, interrupted); kill++) {
    member = await start(freshCopy(), NO_AUTO_MAINTENANCE);
    const command = reclaim(member);
    await pause(random.spread(kill, KILLS, durationMs));
    if (kill % 2 === 0) await member.kill();
    else command.kill("SIGKILL");
    if ((await exitCodeOf(command)) !== 0) interrupted++;
    if (kill % 2 === 1) await member.kill();
    await restartAndCheck(killedDir);
    // An uninterrupted rerun must succeed.
    member = await start(killedDir, NO_AUTO_MAINTENANCE);
    assert.equal(await exitCodeOf(reclaim(member)), 0);
    await member.stop();
  }
  console.log(`# ${KILLS} kills, ${interrupted} runs were interrupted`);
  assert.ok(interrupted > 0, "no kill interrupted the command");
  assert.ok(existsSync(join(backups, "r.db")));
});
