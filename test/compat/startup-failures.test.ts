// A failed startup must log one clear line, exit with an error code, and leave the data unchanged.

import assert from "node:assert/strict";
import {
  chmodSync,
  cpSync,
  mkdtempSync,
  openSync,
  readdirSync,
  readFileSync,
  renameSync,
  statSync,
  writeFileSync,
  writeSync,
} from "node:fs";
import { dirname, join } from "node:path";
import { before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { parseSnapName } from "../../src/storage/snapshot/snapshots.ts";
import { stockBinaries } from "../../tools/stock.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { freePorts, type Ports } from "../support/ports.ts";
import { runRecoverCommand } from "../support/recover-command.ts";
import {
  assertStartupFails,
  failedStart,
  logLines,
  runUntilExit,
  setStorageVersion,
} from "../support/startup-failures.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";
import { atIntervals, until } from "../support/until.ts";

const NO_REPAIR = ["--auto-repair=false"];
const PAGE_BYTES = 4096;
const root = temporaryDirectory("bad");
const original = join(root, "original");
let ports: Ports;

before(async () => {
  ports = await freePorts();
  const member = await MemberProcess.start(OUR_ETCD, original, ports, ["--snapshot-count", "5"]);
  for (let i = 0; i < 40; i++) {
    await member.client.kv.put({ key: bytes(`k${i}`), value: bytes("x".repeat(600)) });
  }
  await until(() => lastRecordedSnapFile() !== undefined, { ...atIntervals, what: "a snapshot" });
  await member.stop();
});

/**
 * Returns the name of the newest `.snap` file that is known to have a record in the WAL. Shutdown
 * can leave a newer file without a record, and startup tolerates corruption in such a file.
 */
function lastRecordedSnapFile(): string | undefined {
  const log = readFileSync(`${original}.log`, "utf8");
  const saved = [...log.matchAll(/"saved snapshot to disk","snapshot-index":(\d+)\}/g)].at(-1);
  if (saved === undefined) return undefined;
  const names = readdirSync(join(original, "member/snap"));
  return names.find((name) => parseSnapName(name)?.index === Number(saved[1]));
}

function modifiedCopy(change: (dataDir: string) => void): string {
  const copy = mkdtempSync(join(root, "copy-"));
  cpSync(original, copy, { recursive: true });
  change(copy);
  return copy;
}

function flipBit(path: string, offset: number): void {
  const all = readFileSync(path);
  const file = openSync(path, "r+");
  writeSync(file, Buffer.of(all[offset]! ^ 0x10), 0, 1, offset);
}

function lastFile(directory: string, suffix: string): string {
  const names = readdirSync(directory).filter((name) => name.endsWith(suffix));
  return join(directory, names.sort().at(-1)!);
}

/** Asserts that Quorate serves all keys, and that etcd does so on the repaired files. */
async function assertRepaired(dataDir: string): Promise<void> {
  for (const program of [OUR_ETCD, stockBinaries("3.7")["etcd"]!]) {
    const member = await MemberProcess.start(program, dataDir, ports);
    const { count } = await member.client.kv.range({ key: bytes("k"), rangeEnd: bytes("l") });
    await member.stop();
    assert.equal(count, 40);
  }
}

test("a flipped bit in the WAL is reported, and recover repairs it", async () => {
  const dataDir = modifiedCopy((copy) => flipBit(lastFile(join(copy, "member/wal"), ".wal"), 900));
  const message = await assertStartupFails(dataDir, ports, NO_REPAIR);
  assert.match(message, /member\/wal\/0000000000000000-0000000000000000\.wal at byte \d+/);
  assert.match(message, /etcdutl recover/);
  assert.equal((await runRecoverCommand(dataDir, "--yes")).code, 0);
  await assertRepaired(dataDir);
});

test("a flipped bit in a .snap file is tolerated", async () => {
  const dataDir = modifiedCopy((copy) =>
    flipBit(join(copy, "member/snap", lastRecordedSnapFile()!), 60),
  );
  await assertRepaired(dataDir);
});

test("a database with two corrupted meta pages is rejected", async () => {
  const dataDir = modifiedCopy((copy) => {
    flipBit(join(copy, "member/snap/db"), 40);
    flipBit(join(copy, "member/snap/db"), PAGE_BYTES + 40);
  });
  const message = await assertStartupFails(dataDir, ports);
  assert.match(message, /member\/snap\/db .*both meta pages.*etcdutl recover/);
});

test("if one meta page is corrupted, the other is used", async () => {
  // The hardest case is a member that stops right after a snapshot, which needs the last write.
  const stopped = join(root, "after-snapshot");
  const writer = await MemberProcess.start(OUR_ETCD, stopped, ports, ["--snapshot-count", "10"]);
  let keyCount = 0;
  while ((await writer.client.maintenance.status()).raftAppliedIndex <= 10) {
    await writer.client.kv.put({ key: bytes(`k${keyCount++}`), value: bytes("x") });
  }
  const isSaved = () => readFileSync(`${stopped}.log`, "utf8").includes("saved snapshot to disk");
  await until(isSaved, { ...atIntervals, what: "a snapshot" });
  await writer.stop();
  for (const page of [0, 1]) {
    const dataDir = `${stopped}-${page}`;
    cpSync(stopped, dataDir, { recursive: true });
    flipBit(join(dataDir, "member/snap/db"), page * PAGE_BYTES + 40);
    const member = await MemberProcess.start(OUR_ETCD, dataDir, ports);
    const { count } = await member.client.kv.range({ key: bytes("k"), rangeEnd: bytes("l") });
    assert.equal(count, keyCount);
    await member.stop();
  }
});

test("a torn WAL tail is repaired with a warning", async () => {
  const dataDir = modifiedCopy((copy) => {
    const wal = lastFile(join(copy, "member/wal"), ".wal");
    const all = readFileSync(wal);
    let end = all.length;
    while (all[end - 1] === 0) end--;
    const torn = Buffer.alloc(all.length);
    all.copy(torn, 0, 0, end);
    // Write the length prefix of a 1,000-byte record, but not the record.
    torn.writeUInt32LE(1000, Math.ceil(end / 8) * 8);
    writeFileSync(wal, torn);
  });
  const member = await MemberProcess.start(OUR_ETCD, dataDir, ports);
  const { count } = await member.client.kv.range({ key: bytes("k"), rangeEnd: bytes("l") });
  assert.equal(count, 40);
  await member.stop();
  const warnings = logLines(readFileSync(`${dataDir}.log`, "utf8"))
    .filter(({ level }) => level === "warn")
    .map((line) => JSON.stringify(line));
  assert.equal(warnings.filter((line) => /repair/.test(line)).length, 1, warnings.join("\n"));
});

test("if a port is in use, no data directory is created", async () => {
  const holder = await MemberProcess.start(OUR_ETCD, join(root, "holder"), ports);
  const free = await freePorts();
  for (const taken of [ports, { ...free, client: ports.client }, { ...free, peer: ports.peer }]) {
    const message = await assertStartupFails(join(root, "other"), taken);
    assert.match(message, /^listen tcp 127\.0\.0\.1:\d+: bind: address already in use$/);
  }
  await holder.client.kv.put({ key: bytes("still"), value: bytes("served") });
  await holder.stop();
});

test("a data directory that is in use by Quorate or etcd is rejected", async () => {
  const free = await freePorts();
  for (const program of [OUR_ETCD, stockBinaries("3.7")["etcd"]!]) {
    const dataDir = mkdtempSync(join(root, "held-"));
    const holder = await MemberProcess.start(program, dataDir, ports);
    // Unlike assertStartupFails, failedStart allows the holder to change the directory meanwhile.
    const message = await failedStart(dataDir, free, [], OUR_ETCD);
    assert.match(message, /another process has it open/);
    // Defragmentation needs a temporary file, which startup removes from an unused directory.
    await holder.client.maintenance.defragment();
    await holder.client.kv.put({ key: bytes("still"), value: bytes("served") });
    await holder.stop();
    const again = await MemberProcess.start(OUR_ETCD, dataDir, ports);
    const { count } = await again.client.kv.range({ key: bytes("still") });
    assert.equal(count, 1);
    await again.stop();
  }
});

test("etcd waits for a data directory that Quorate is using, and opens it after shutdown", async () => {
  const dataDir = mkdtempSync(join(root, "wanted-"));
  const holder = await MemberProcess.start(OUR_ETCD, dataDir, ports);
  await holder.client.kv.put({ key: bytes("k"), value: bytes("v") });
  const etcd = MemberProcess.start(stockBinaries("3.7")["etcd"]!, dataDir, await freePorts());
  const log = (): string => readFileSync(`${dataDir}.log`, "utf8");
  // Both servers append to the same log, so the second startup message is etcd's.
  const hasSecondStartup = (): boolean => log().split('"starting an etcd server"').length === 3;
  await until(hasSecondStartup, { ...atIntervals, what: "etcd to start" });
  // No condition shows that etcd is blocked on the lock: it logs that only after 10 seconds.
  // Without the lock, it would open the database and log it within a second.
  await sleep(2000);
  assert.doesNotMatch(log(), /"opened backend db"/);
  await holder.stop();
  const next = await etcd;
  assert.equal((await next.client.kv.range({ key: bytes("k") })).count, 1);
  await next.stop();
});

test("a WAL and a database from different clusters are rejected", async () => {
  const directories = ["one", "another"].map((name) => join(root, name));
  for (const [i, dataDir] of directories.entries()) {
    const flags = ["--initial-cluster-token", `token-${i}`];
    const member = await MemberProcess.start(OUR_ETCD, dataDir, ports, flags);
    await member.stop();
  }
  const [first, second] = directories as [string, string];
  cpSync(join(second, "member/snap/db"), join(first, "member/snap/db"));
  const message = await assertStartupFails(first, ports);
  assert.match(message, /they belong to different clusters/);
  assert.match(message, /member\/wal .*member\/snap\/db: they belong to different clusters/);
  assert.match(message, /etcdutl recover/);
});

test("an initialized member ignores the --initial-cluster flags, as in etcd", async () => {
  const identities: string[] = [];
  const changedFlags = [
    "--initial-cluster-token",
    "another",
    "--initial-cluster-state",
    "existing",
  ];
  for (const flags of [[], changedFlags]) {
    const dataDir = modifiedCopy(() => {});
    const member = await MemberProcess.start(OUR_ETCD, dataDir, ports, flags);
    const { header } = await member.client.maintenance.status();
    identities.push(`${header!.clusterId} ${header!.memberId}`);
    await member.stop();
  }
  assert.equal(identities[0], identities[1]);
});

test("a data directory that cannot be created or read is rejected", async () => {
  writeFileSync(join(root, "file"), "");
  assert.match(
    await assertStartupFails(join(root, "file", "data"), ports),
    /data directory|not a directory/,
  );
  assert.match(await assertStartupFails(join(root, "file"), ports), /not a directory/);
});

/** Returns a command that runs Quorate without root's capabilities, so that file modes apply. */
function withoutCapabilities(): string {
  if (process.getuid!() !== 0) return OUR_ETCD;
  const script = join(root, "unprivileged.sh");
  const setpriv = "setpriv --bounding-set=-all --inh-caps=-all --";
  writeFileSync(script, `#!/bin/sh\nexec ${setpriv} '${OUR_ETCD}' "$@"\n`);
  chmodSync(script, 0o755);
  return script;
}

test("directories without write permission are rejected", async () => {
  const program = withoutCapabilities();
  const parent = mkdtempSync(join(root, "parent-"));
  chmodSync(parent, 0o555);
  const advice = /permission denied; make it accessible to the user that runs this process$/;
  assert.match(await failedStart(join(parent, "data"), ports, [], program), advice);
  for (const part of ["", "member", "member/snap", "member/wal", "member/snap/db"]) {
    const dataDir = modifiedCopy(() => {});
    const locked = join(dataDir, part);
    const mode = statSync(locked).mode;
    chmodSync(locked, part.endsWith("db") ? 0o400 : 0o500);
    assert.match(await assertStartupFails(dataDir, ports, [], program), advice, part);
    chmodSync(locked, mode);
    const member = await MemberProcess.start(program, dataDir, ports);
    await member.stop();
  }
});

test("a WAL without its database is rejected, and vice versa", async () => {
  const noDatabase = modifiedCopy((copy) => {
    renameSync(join(copy, "member/snap/db"), join(root, "db-elsewhere"));
  });
  assert.match(await assertStartupFails(noDatabase, ports, NO_REPAIR), /member\/snap\/db/);
  const noWal = modifiedCopy((copy) => {
    renameSync(join(copy, "member/wal"), join(root, `wal-elsewhere`));
  });
  assert.match(await assertStartupFails(noWal, ports), /member\/(wal|snap)/);
});

test("a database or snapshot from a newer version is rejected", async () => {
  const dataDir = modifiedCopy(() => {});
  await setStorageVersion(join(dataDir, "member/snap/db"), "3.8.0");
  const expected = /^version "3\.8\.0" is not supported: .*member\/snap\/db was written by another/;
  assert.match(await assertStartupFails(dataDir, ports), expected);
  const restored = join(root, "restored");
  const args = ["snapshot", "restore", join(dataDir, "member/snap/db"), "--skip-hash-check"];
  const { exitStatus, text } = await runUntilExit(join(dirname(OUR_ETCD), "etcdutl"), [
    ...args,
    "--data-dir",
    restored,
  ]);
  assert.equal(exitStatus, 0, text);
  assert.match(await failedStart(restored, ports, [], OUR_ETCD), expected);
});
