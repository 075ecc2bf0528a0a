// Tests a disk that is full at startup or fills up later. The member must log one line and exit
// without corrupting anything, and must have every acknowledged write once space is available.
// With auto-maintenance, a single member rejects puts before that, so most tests turn it off.
//
// Most tests need a mount namespace, and fail with an explanation if the kernel does not allow one.
// The file size limit test needs no privileges.

import assert from "node:assert/strict";
import { chmodSync, mkdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { bytes } from "../../src/client/rpc/bytes.ts";
import type { Client } from "../../src/client/rpc/client.ts";
import { diskFull } from "../../src/server/admission/space-budget.ts";
import { MemberProcess, OUR_ETCD } from "../support/member-process.ts";
import { freePorts, type Ports } from "../support/ports.ts";
import {
  assertFatalError,
  assertStartupFails,
  failedStart,
  listWithChecksums,
  logLines,
} from "../support/startup-failures.ts";
import { temporaryDirectory } from "../support/temporary-directory.ts";
import { SmallDisk } from "./small-disk.ts";

const MIB = 1024 * 1024;
const WRITERS = 20;
/** More than the small disks can hold. */
const MAX_LOAD_BYTES = 400 * MIB;
const VALUE = "v".repeat(8000);

const NO_MAINTENANCE = "--auto-maintenance=off";

const root = temporaryDirectory("full");

async function mount(name: string, sizeBytes: number): Promise<SmallDisk> {
  try {
    return await SmallDisk.mount(join(root, name), sizeBytes);
  } catch (error) {
    throw new Error(
      "this test needs a mount namespace (unshare -m as root, or unprivileged user namespaces: " +
        `kernel.unprivileged_userns_clone, user.max_user_namespaces): ${(error as Error).message}`,
    );
  }
}

/** Writes until the member exits. Returns the keys that it acknowledged. */
async function writeUntilExit(client: Client, prefix: string): Promise<Set<string>> {
  const acknowledged = new Set<string>();
  const perWriter = MAX_LOAD_BYTES / VALUE.length / WRITERS;
  const writer = async (name: string): Promise<void> => {
    for (let at = 0; at < perWriter; at++) {
      const key = `${prefix}/${name}/${at}`;
      try {
        await client.kv.put({ key: bytes(key), value: bytes(VALUE) });
      } catch {
        return;
      }
      acknowledged.add(key);
    }
    assert.fail("the disk did not become full");
  };
  await Promise.all(Array.from({ length: WRITERS }, (_, at) => writer(`w${at}`)));
  return acknowledged;
}

/** Writes over HTTP until `exited` settles. The member might exit before it serves any request. */
async function writeOverHttp(ports: Ports, exited: Promise<unknown>): Promise<void> {
  const url = `http://127.0.0.1:${ports.client}/v3/kv/put`;
  const value = Buffer.from(VALUE).toString("base64");
  const end = new AbortController();
  const stop = (): void => end.abort();
  exited.then(stop, stop);
  for (let at = 0; !end.signal.aborted; at++) {
    const body = JSON.stringify({ key: Buffer.from(`load${at}`).toString("base64"), value });
    try {
      await fetch(url, { method: "POST", body, signal: end.signal });
    } catch {
      await sleep(5);
    }
  }
}

async function verify(client: Client, acknowledged: ReadonlySet<string>): Promise<void> {
  const { kvs } = await client.kv.range({
    key: Uint8Array.of(0),
    rangeEnd: Uint8Array.of(0),
    keysOnly: true,
  });
  const found = new Set(kvs.map((kv) => Buffer.from(kv.key).toString()));
  const lost = [...acknowledged].filter((key) => !found.has(key));
  assert.deepEqual(lost, []);
}

/** Waits until a member that cannot continue has exited. Returns the fatal error that it logged. */
async function fatalErrorOf(member: MemberProcess, dataDir: string): Promise<string> {
  await member.waitForExit();
  const exitStatus = member.child.exitCode ?? member.child.signalCode!;
  const text = readFileSync(`${dataDir}.log`, "utf8");
  return assertFatalError({ exitStatus, text });
}

function removeLog(dataDir: string): void {
  rmSync(`${dataDir}.log`, { force: true });
}

interface Setup {
  readonly program: string;
  /** The data directory's path as the member sees it. */
  readonly dataDir: string;
  /** The same directory's path as this process sees it. */
  readonly outside: string;
  readonly ports: Ports;
  readonly flags: readonly string[];
}

/**
 * Fills the disk under load, calls `addSpace`, and checks that a restart loses no write. `addSpace`
 * returns the binary to restart with. Returns the fatal error of the first run.
 */
async function fillAndRecover(setup: Setup, addSpace: () => string): Promise<string> {
  const { program, dataDir, outside, ports, flags } = setup;
  const member = await MemberProcess.start(program, dataDir, ports, flags);
  const acknowledged = await writeUntilExit(member.client, "/load");
  const message = await fatalErrorOf(member, dataDir);
  assert.ok(acknowledged.size > 100, `${acknowledged.size} writes`);
  removeLog(dataDir);
  const before = listWithChecksums(outside);
  assert.ok(before.length > 0);
  const nextProgram = addSpace();
  const restarted = await MemberProcess.start(nextProgram, dataDir, ports, flags);
  await verify(restarted.client, acknowledged);
  await restarted.client.kv.put({ key: bytes("after"), value: bytes(VALUE) });
  await restarted.stop();
  return message;
}

test("a new member reports a full disk, and starts once there is space", async () => {
  const disk = await mount("start", 64 * 1024);
  try {
    const ports = await freePorts();
    const dataDir = join(disk.path, "data");
    const program = disk.wrap(OUR_ETCD, join(root, "start.sh"));
    disk.fill();
    const message = await failedStart(dataDir, ports, [], program);
    assert.match(
      message,
      /no space left on device; free up disk space or inodes and restart the member$/,
    );
    disk.resize(64 * MIB);
    removeLog(dataDir);
    const member = await MemberProcess.start(program, dataDir, ports);
    await member.client.kv.put({ key: bytes("a"), value: bytes("b") });
    await member.stop();
  } finally {
    disk.unmount();
  }
});

test("an existing member reports a full disk, and starts once there is space", async () => {
  const disk = await mount("second", 64 * MIB);
  try {
    const ports = await freePorts();
    const dataDir = join(disk.path, "data");
    const program = disk.wrap(OUR_ETCD, join(root, "second.sh"));
    const member = await MemberProcess.start(program, dataDir, ports);
    await member.client.kv.put({ key: bytes("a"), value: bytes("b") });
    await member.stop();
    removeLog(dataDir);
    disk.fill();
    // The WAL and the database have some free space inside, so the member may run for a while.
    const exited = failedStart(dataDir, ports, [NO_MAINTENANCE], program);
    await writeOverHttp(ports, exited);
    const message = await exited;
    assert.match(
      message,
      /no space left on device; free up disk space or inodes and restart the member$/,
    );
    disk.resize(128 * MIB);
    removeLog(dataDir);
    const restarted = await MemberProcess.start(program, dataDir, ports);
    await verify(restarted.client, new Set(["a"]));
    await restarted.stop();
  } finally {
    disk.unmount();
  }
});

test("no write is lost if the disk fills up under load", { timeout: 600_000 }, async () => {
  const disk = await mount("load", 24 * MIB);
  try {
    const dataDir = join(disk.path, "data");
    const program = disk.wrap(OUR_ETCD, join(root, "load.sh"));
    const message = await fillAndRecover(
      {
        program,
        dataDir,
        outside: join(disk.outside, "data"),
        flags: [NO_MAINTENANCE],
        ports: await freePorts(),
      },
      () => {
        disk.resize(512 * MIB);
        return program;
      },
    );
    assert.match(
      message,
      /^write \S+: no space left on device; free up disk space or inodes and restart the member/,
    );
  } finally {
    disk.unmount();
  }
});

test("no write is lost if only the database's disk fills up", async () => {
  const disk = await mount("database", 16 * MIB);
  try {
    const dataDir = join(disk.path, "data");
    const program = disk.wrap(OUR_ETCD, join(root, "database.sh"));
    const flags = ["--wal-dir", join(root, "database-wal"), NO_MAINTENANCE];
    const outside = join(disk.outside, "data");
    const setup = { program, dataDir, outside, flags, ports: await freePorts() };
    const message = await fillAndRecover(setup, () => {
      disk.resize(512 * MIB);
      return program;
    });
    assert.match(message, /member\/snap\/db: no space left on device; free up disk space/);
  } finally {
    disk.unmount();
  }
});

test("a single member outlasts a disk that another program has filled", async () => {
  const disk = await mount("shared", 128 * MIB);
  try {
    const program = disk.wrap(OUR_ETCD, join(root, "shared.sh"));
    const member = await MemberProcess.start(program, join(disk.path, "data"), await freePorts());
    const { kv } = member.client;
    const put = (key: string) => kv.put({ key: bytes(key), value: bytes(VALUE) });
    for (let at = 0; at < 500; at++) await put("hot");
    await kv.compact({ revision: 501, physical: true });
    disk.fill();
    // These take three times the free pages, so they need compactions.
    for (let at = 0; at < 1500; at++) await put("hot");
    await assert.rejects(
      async () => {
        for (let at = 0; ; at++) await put(`new/${at}`);
      },
      { message: diskFull.message },
    );
    await verify(member.client, new Set(["hot", "new/100"]));
    await kv.deleteRange({ key: bytes("new/"), rangeEnd: bytes("new0") });
    await put("after");
    await member.stop();
  } finally {
    disk.unmount();
  }
});

test("a defragmentation frees space on a full disk", async () => {
  const disk = await mount("defragment", 256 * MIB);
  try {
    const dataDir = join(disk.path, "data");
    const program = disk.wrap(OUR_ETCD, join(root, "defragment.sh"));
    const flags = [NO_MAINTENANCE];
    const member = await MemberProcess.start(program, dataDir, await freePorts(), flags);
    const { kv, maintenance } = member.client;
    const put = (at: number) => kv.put({ key: bytes(`key ${at % 50}`), value: bytes(VALUE) });
    for (let at = 0; at < 4000; at += 100) {
      await Promise.all(Array.from({ length: 100 }, (_, i) => put(at + i)));
    }
    await kv.compact({ revision: 4001, physical: true });
    disk.fill();
    const file = join(disk.outside, "data", "member", "snap", "db");
    const before = statSync(file).blocks * 512;
    await maintenance.defragment();
    const after = statSync(file).blocks * 512;
    assert.ok(before > 30 * MIB && after < 2 * MIB, `${before} -> ${after}`);
    await put(0);
    await member.stop();
  } finally {
    disk.unmount();
  }
});

test("a read-only file system is reported, and the data is left unchanged", async () => {
  const disk = await mount("read-only", 64 * MIB);
  try {
    const ports = await freePorts();
    const dataDir = join(disk.path, "data");
    const program = disk.wrap(OUR_ETCD, join(root, "read-only.sh"));
    const member = await MemberProcess.start(program, dataDir, ports);
    await member.client.kv.put({ key: bytes("a"), value: bytes("b") });
    await member.stop();
    removeLog(dataDir);
    disk.setReadOnly(true);
    const message = await assertStartupFails(
      dataDir,
      ports,
      [],
      program,
      join(disk.outside, "data"),
    );
    assert.match(message, /read-only file system; make the file system writable$/);
    disk.setReadOnly(false);
    const restarted = await MemberProcess.start(program, dataDir, ports);
    await verify(restarted.client, new Set(["a"]));
    await restarted.stop();
  } finally {
    disk.unmount();
  }
});

/** Writes a wrapper script that limits file sizes, so that writes fail as on a full disk. */
function withFileSizeLimit(script: string, kibibytes: number): string {
  // In a POSIX shell such as dash or busybox, `ulimit -f` counts 512-byte blocks.
  const limit = `ulimit -f ${kibibytes * 2}`;
  writeFileSync(script, `#!/bin/sh\n${limit}\nexec '${OUR_ETCD}' "$@"\n`);
  chmodSync(script, 0o755);
  return script;
}

test("no write is lost if a file reaches the size limit", { timeout: 600_000 }, async () => {
  const ports = await freePorts();
  const dataDir = join(root, "limited");
  mkdirSync(dataDir, { mode: 0o700 });
  const tiny = withFileSizeLimit(join(root, "tiny.sh"), 1024);
  assert.match(await failedStart(dataDir, ports, [], tiny), /file too large/);
  const program = withFileSizeLimit(join(root, "limited.sh"), 100 * 1024);
  const setup = { program, dataDir, outside: dataDir, ports, flags: [] };
  const message = await fillAndRecover(setup, () => OUR_ETCD);
  assert.match(message, /^\S+ \S+: file too large/);
});

test("the log check accepts exactly one fatal line", () => {
  const text = '{"level":"info","msg":"x"}\n{"level":"fatal","msg":"y","error":"z"}\n';
  assert.equal(logLines(text).length, 2);
  assert.equal(assertFatalError({ exitStatus: 1, text }), "z");
  assert.throws(() => assertFatalError({ exitStatus: 0, text }));
  assert.throws(() => assertFatalError({ exitStatus: 1, text: text + text }));
});
