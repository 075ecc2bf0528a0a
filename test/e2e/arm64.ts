// Builds the arm64 executable on an x86-64 host, and runs it under QEMU's user-mode emulation. A
// member must start, accept writes, keep them across a crash and a restart, and back them up, and
// the backups must be restorable.
//
//   apt-get install qemu-user-static libstdc++6-arm64-cross
//   npm run test:e2e -- arm64 [DIRECTORY]
//
// DIRECTORY holds arm64 binaries to test instead, such as those of a release archive. Emulation
// does not reproduce arm64's weaker memory ordering, or a page size other than 4 KB.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import { bundleStandalone } from "../../tools/bundle.ts";
import { architectureOf, buildExecutable, installBinaries } from "../../tools/release/binaries.ts";
import { BARE_ENVIRONMENT, MemberProcess, memberFlags } from "../support/member-process.ts";
import { freePorts } from "../support/ports.ts";
import { until } from "../support/until.ts";

const EMULATOR = ["qemu-aarch64-static", "-L", "/usr/aarch64-linux-gnu"];
/** Emulated programs are much slower. */
const CTL_TIMEOUTS = ["--dial-timeout=60s", "--command-timeout=60s"];
const KEYS = { key: Buffer.from("key/"), rangeEnd: Buffer.from("key0") };
const BATCH_SIZE = 100;

const root = mkdtempSync(join(tmpdir(), "quorate-arm64-"));
console.log(`working in ${root}`);
const binaries = process.argv[3] === undefined ? await build() : resolve(process.argv[3]);
assert.equal(architectureOf(join(binaries, "etcd")), "arm64");
const ports = await freePorts();
const endpoint = `127.0.0.1:${ports.client}`;
const backups = join(root, "backups");
const written = new Map<string, string>();

async function build(): Promise<string> {
  const bundleDir = join(root, "bundle");
  await bundleStandalone(bundleDir);
  installBinaries(buildExecutable(bundleDir, { arch: "arm64", emulator: EMULATOR }), root);
  return root;
}

async function run(program: string, ...args: string[]): Promise<string> {
  const [emulator, ...rest] = [...EMULATOR, join(binaries, program), ...args];
  const options = { cwd: root, env: BARE_ENVIRONMENT };
  const { stdout } = await promisify(execFile)(emulator!, rest, options);
  return stdout;
}

/** Starts a member, and asserts that it has exactly the keys that were written so far. */
async function start(dataDir: string, ...flags: string[]): Promise<MemberProcess> {
  const path = join(root, dataDir);
  const member = new MemberProcess({
    command: [...EMULATOR, join(binaries, "etcd"), ...memberFlags(path, ports), ...flags],
    endpoint,
    logPath: `${path}.log`,
  });
  await member.untilReady(() => member.isHealthy());
  const { kvs } = await member.client.kv.range(KEYS);
  const text = (bytes: Uint8Array): string => Buffer.from(bytes).toString();
  assert.deepEqual(new Map(kvs.map(({ key, value }) => [text(key), text(value)])), written);
  console.log(`ok ${dataDir} has ${written.size} keys`);
  return member;
}

/** Writes values of up to 10 KB, so that some of them span several pages. */
async function writeBatch({ client }: MemberProcess): Promise<void> {
  for (let at = 0; at < BATCH_SIZE; at++) {
    const key = `key/${written.size}`;
    const value = key.repeat(15 * at);
    await client.kv.put({ key: Buffer.from(key), value: Buffer.from(value) });
    written.set(key, value);
  }
}

const etcdctl = (...args: string[]): Promise<string> =>
  run("etcdctl", `--endpoints=${endpoint}`, ...CTL_TIMEOUTS, ...args);

let member = await start("data");
await writeBatch(member);
await member.kill();

member = await start("data");
assert.equal(await etcdctl("put", "key/etcdctl", "value"), "OK\n");
written.set("key/etcdctl", "value");
await member.stop();

member = await start("data", `--backup-dir=${backups}`, "--backup-continuous");
await until(() => member.log.includes("saved a backup"), { next: () => sleep(500) });
// Only the archived log has these writes, so the restore must replay it.
await writeBatch(member);
await etcdctl("snapshot", "save", "snapshot.db");
const { header } = await member.client.kv.range(KEYS);
const isArchived = async (): Promise<boolean> => {
  const list = await run("etcdutl", "backup", "list", backups, "--write-out=json");
  return list.includes(`"toRevision":${header!.revision},`);
};
await until(isArchived);
await member.stop();

const peerUrl = `http://127.0.0.1:${ports.peer}`;
const identity = [
  "--name=m1",
  `--initial-cluster=m1=${peerUrl}`,
  `--initial-advertise-peer-urls=${peerUrl}`,
];
await run("etcdutl", "snapshot", "restore", "snapshot.db", "--data-dir=from-snapshot", ...identity);
await (await start("from-snapshot")).stop();
await run("etcdutl", "backup", "restore", backups, "--data-dir=from-backup", ...identity);
await (await start("from-backup")).stop();
rmSync(root, { recursive: true });
