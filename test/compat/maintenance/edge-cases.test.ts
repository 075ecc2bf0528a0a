// Tests maintenance edge cases: a quota below the current size, alarms across restarts, concurrent
// compactions and defragmentations, and files that are locked or corrupted.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { closeSync, cpSync, openSync, readdirSync, readFileSync, writeSync } from "node:fs";
import { dirname, join } from "node:path";
import { before, test } from "node:test";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { AlarmAction, AlarmType } from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts, type Ports } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const NO_SPACE = { message: "etcdserver: mvcc: database space exceeded" };
const COMPACTED = { message: "etcdserver: mvcc: required revision has been compacted" };
const FUTURE = { message: "etcdserver: mvcc: required revision is a future revision" };
const PAGE_BYTES = 4096;

const root = temporaryDirectory("maintenance");
const filledDir = join(root, "full");
const binDir = dirname(OUR_ETCD);
let ports: Ports;
let revision = 0;

before(async () => {
  ports = await freePorts();
  const member = await start(filledDir);
  for (let round = 0; round < 20; round++) {
    const puts = Array.from({ length: 100 }, (_, i) =>
      member.client.kv.put({ key: bytes(`key ${i}`), value: Buffer.alloc(4000, round) }),
    );
    await Promise.all(puts);
  }
  revision = (await member.client.maintenance.status()).header!.revision;
  await member.stop();
});

/** Starts a member without auto-maintenance. */
async function start(dataDir: string, flags: readonly string[] = []): Promise<MemberProcess> {
  return MemberProcess.start(OUR_ETCD, dataDir, ports, ["--auto-maintenance=off", ...flags]);
}

/** Runs a member on its own copy of the data. Returns the copy's directory. */
async function onCopy(
  name: string,
  flags: readonly string[],
  use: (member: MemberProcess, dataDir: string) => Promise<void>,
): Promise<string> {
  const dataDir = join(root, name);
  cpSync(filledDir, dataDir, { recursive: true });
  const member = await start(dataDir, flags);
  try {
    await use(member, dataDir);
  } finally {
    await member.stop();
  }
  return dataDir;
}

async function alarmCount({ client }: MemberProcess): Promise<number> {
  return (await client.maintenance.alarm({ action: AlarmAction.GET })).alarms.length;
}

test("with a quota below the file's size, a member reads, deletes and compacts, but rejects puts", async () => {
  const key = bytes("key 1");
  const dataDir = await onCopy("quota", ["--quota-backend-bytes=1000000"], async (member) => {
    const { kv } = member.client;
    await assert.rejects(kv.put({ key, value: key }), NO_SPACE);
    await assert.rejects(kv.put({ key, value: key }), NO_SPACE);
    assert.equal((await kv.range({ key })).kvs.length, 1);
    assert.equal((await kv.deleteRange({ key })).deleted, 1);
    await kv.compact({ revision, physical: true });
    assert.equal(await alarmCount(member), 1);
  });
  // Raising the quota does not disarm the alarm.
  const member = await start(dataDir);
  try {
    const { kv, maintenance } = member.client;
    await assert.rejects(kv.put({ key, value: key }), NO_SPACE);
    await maintenance.defragment();
    const disarm = { action: AlarmAction.DEACTIVATE, memberID: 0n, alarm: AlarmType.NONE };
    for (const { memberID, alarm } of (await maintenance.alarm({ action: AlarmAction.GET })).alarms)
      await maintenance.alarm({ ...disarm, memberID, alarm });
    assert.equal(await alarmCount(member), 0);
    await kv.put({ key, value: key });
  } finally {
    await member.stop();
  }
});

test("a member runs without a quota, and with one above the recommended maximum", async () => {
  const put = async ({ client }: MemberProcess): Promise<void> => {
    await client.kv.put({ key: bytes("more"), value: bytes("1") });
  };
  await onCopy("off", ["--quota-backend-bytes=-1"], put);
  const dataDir = await onCopy("huge", [`--quota-backend-bytes=${101 * 1024 ** 3}`], put);
  assert.match(readFileSync(`${dataDir}.log`, "utf8"), /quota.*exceeds/i);
});

test("compactions and defragmentations can be requested at the same time", async () => {
  await onCopy("concurrent", [], async ({ client }) => {
    const { kv, maintenance } = client;
    await assert.rejects(kv.compact({ revision: revision + 1 }), FUTURE);
    const outcomes = await Promise.allSettled([
      kv.compact({ revision: revision - 500, physical: true }),
      kv.compact({ revision: revision - 500, physical: true }),
      maintenance.defragment(),
      kv.compact({ revision: revision - 100, physical: true }),
      maintenance.defragment(),
    ]);
    const results = outcomes.map((outcome) =>
      outcome.status === "fulfilled" ? "done" : (outcome.reason as Error).message,
    );
    assert.deepEqual(results.slice(0, 4), ["done", COMPACTED.message, "done", "done"]);
    await assert.rejects(kv.compact({ revision: revision - 100 }), COMPACTED);
    await assert.rejects(kv.range({ key: bytes("key 1"), revision: revision - 101 }), COMPACTED);
    assert.equal((await kv.range({ key: bytes("key 1"), revision: revision - 100 })).kvs.length, 1);
    const { compactRevision } = await maintenance.hashKV({ revision });
    assert.equal(compactRevision, revision - 100);
  });
});

function etcdutl(...args: string[]): { status: number | null; stderr: string } {
  const { status, stderr } = spawnSync(join(binDir, "etcdutl"), args, { encoding: "utf8" });
  return { status, stderr };
}

test("defrag --data-dir rejects the directory of a running member", async () => {
  await onCopy("in-use", [], async (member, dataDir) => {
    const rejected = etcdutl("--timeout=200ms", "defrag", "--data-dir", dataDir);
    assert.equal(rejected.status, 2);
    assert.match(rejected.stderr, /another process has it open/);
    await member.client.kv.put({ key: bytes("still"), value: bytes("here") });
  });
});

test("defrag --data-dir on a corrupted file names the page and changes nothing", () => {
  const dataDir = join(root, "corrupted");
  cpSync(filledDir, dataDir, { recursive: true });
  const path = join(dataDir, "member", "snap", "db");
  const whole = readFileSync(path);
  // Find a leaf page, whose flags (at offset 8) are 2, and overwrite the flags.
  let page = 20;
  while (whole.readUInt16LE(page * PAGE_BYTES + 8) !== 2) page++;
  const file = openSync(path, "r+");
  writeSync(file, Buffer.from([0x77, 0x77]), 0, 2, page * PAGE_BYTES + 8);
  closeSync(file);
  const corrupted = readFileSync(path);
  const { status, stderr } = etcdutl("defrag", "--data-dir", dataDir);
  assert.notEqual(status, 0);
  assert.match(stderr, new RegExp(`page ${page}\\b`));
  assert.ok(readFileSync(path).equals(corrupted));
  assert.deepEqual(
    readdirSync(dirname(path)).filter((name) => name.includes("tmp")),
    [],
  );
});

test("offline defragmentation frees space with etcdutl, and also works with etcdctl", async () => {
  const dataDir = await onCopy("offline", [], async ({ client }) => {
    await client.kv.compact({ revision, physical: true });
  });
  const path = join(dataDir, "member", "snap", "db");
  const before = readFileSync(path).length;
  assert.equal(etcdutl("defrag", "--data-dir", dataDir).status, 0);
  assert.ok(readFileSync(path).length < before);
  const legacy = spawnSync(join(binDir, "etcdctl"), ["defrag", "--data-dir", dataDir]);
  assert.equal(legacy.status, 0);
  const flags = ["--bootstrap-defrag-threshold-megabytes=1"];
  const member = await start(dataDir, flags);
  const { kvs } = await member.client.kv.range({ key: bytes("key 99") });
  await member.stop();
  assert.equal(kvs[0]!.value.length, 4000);
  assert.match(readFileSync(`${dataDir}.log`, "utf8"), /Skipping defragmentation/);
});
