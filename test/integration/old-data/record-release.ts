// Records the fixture of the current version (see release-fixture.ts), which every later release
// must be able to read:
//
//   npm run build && node --import ./tools/register.js test/integration/old-data/record-release.ts
//
// If a format changes between releases, pass a name other than the version, such as "0.1.0-1".
//
// A release that stores something new should store it here too, and check it in releases.test.ts.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { generateIdentity, identityToRecipient } from "age-encryption";
import { PRODUCT_VERSION } from "../../../src/base/etcd-version.ts";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { NodeDisk } from "../../../src/io/node-disk.ts";
import { localRecordsOf } from "../../../src/storage/data-dir.ts";
import { type LocalRecord, Records } from "../../../src/storage/local-record-table.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { packFolder } from "../../support/packed-folder.ts";
import { freePorts, type Ports } from "../../support/ports.ts";
import { type ProgramName, programPath } from "../../support/programs.ts";
import { eventually } from "../../support/until.ts";
import {
  type Facts,
  FIXTURE_FOLDER,
  fixtureName,
  LARGE_VALUE,
  LEASE_ID,
  LEASE_SECONDS,
  readEvents,
  SAMPLE_LOG,
  SAMPLE_RECORDS,
} from "./release-fixture.ts";

const scratch = mkdtempSync(join(tmpdir(), "quorate-release-"));
const fixture = join(scratch, "fixture");
const ports = [await freePorts(), await freePorts(), await freePorts()] as const;
const peerUrlOf = ({ peer }: Ports): string => `http://127.0.0.1:${peer}`;
const peerUrl = peerUrlOf(ports[0]);
const joinFlags = [
  `--initial-cluster=${ports.map((one, at) => `m${at + 1}=${peerUrlOf(one)}`)}`,
  "--auto-join",
  `--auto-join-secret-file=${join(fixture, "secret")}`,
];

function run(program: ProgramName, ...args: string[]): string {
  return execFileSync(programPath(program), args, {
    cwd: fixture,
    encoding: "utf8",
    stdio: "pipe",
  });
}

/** Runs etcdctl against m1. The user is ignored until authentication is enabled. */
function etcdctl(command: string): string {
  const connection = [`--endpoints=127.0.0.1:${ports[0].client}`, "--user=root:secret"];
  return run("etcdctl", ...connection, ...command.split(" "));
}

function backupFlags(name: string): string[] {
  return [`--backup-dir=${join(fixture, name)}`, "--backup-continuous"];
}

function startFounder(index: 0 | 1 | 2, flags: readonly string[] = []): Promise<MemberProcess> {
  const name = `m${index + 1}`;
  return MemberProcess.start(OUR_ETCD, join(scratch, name), ports[index], [
    `--name=${name}`,
    ...joinFlags,
    ...flags,
  ]);
}

/** Writes the last key, and waits until continuous backup has archived it. */
async function putAndArchive(key: string, location: string): Promise<void> {
  const { header } = JSON.parse(etcdctl(`put ${key} yes -w json`));
  const range = new RegExp(`\\d-${header.revision} `);
  await eventually(async () => assert.match(run("etcdutl", "backup", "list", location), range));
}

/** Leaves m1 as the only member of a cluster that has evicted a member. Returns the evicted ID. */
async function evictAndShrink(): Promise<bigint> {
  const founders = Promise.all([startFounder(0), startFounder(1), startFounder(2)]);
  run("etcd", "init", ...joinFlags);
  const [m1, m2, m3] = await founders;
  const idOf = async ({ client }: MemberProcess): Promise<bigint> =>
    (await client.maintenance.status()).header!.memberId;
  const evictedId = await idOf(m3);
  await m3.stop();
  rmSync(join(scratch, "m3"), { recursive: true });
  const replacement = await startFounder(2);

  const { cluster } = m1.client;
  // A removal would erase the mark of an eviction at the same URL.
  const update = { id: await idOf(replacement), peerURLs: [peerUrlOf(await freePorts())] };
  await eventually(() => cluster.memberUpdate(update));
  for (const member of [replacement, m2]) {
    const id = await idOf(member);
    await eventually(() => cluster.memberRemove({ id }));
    await member.stop();
  }
  await m1.stop();
  return evictedId;
}

async function recordKilled(): Promise<void> {
  const first = await startFounder(0, [...backupFlags("killed-backups"), "--snapshot-count=10"]);
  const put = (key: string, value: string, lease = 0n): Promise<unknown> =>
    first.client.kv.put({ key: bytes(key), value: bytes(value), lease });
  // The data is written after a full backup, so `backup verify` replays all of it.
  etcdctl("backup");
  for (const value of ["1", "2", "3"]) await put("/app/often", value);
  await put("/app/compacted", "soon");
  await put("/app/deleted", "soon");
  for (const key of ["/large/1", "/large/2"]) await put(key, LARGE_VALUE);
  await first.client.lease.leaseGrant({ id: LEASE_ID, ttl: LEASE_SECONDS });
  await put("/app/leased", "yes", LEASE_ID);
  for (const command of [
    "quota set /limited/ 1M:1",
    "put /limited/1 yes",
    "throttle add user=app --block --forever",
    "role add app",
    "role grant-permission app readwrite /app/ --prefix",
    "user add app:password",
    "user grant-role app app",
    "user add root:secret",
    "auth enable",
  ]) {
    etcdctl(command);
  }
  await first.stop();

  const rareCommits = ["--backend-batch-interval=1h", "--backend-batch-limit=100000"];
  const second = await startFounder(0, [...backupFlags("killed-backups"), ...rareCommits]);
  // The index checkpoint still lists this key, so only the tombstone journal keeps it deleted.
  etcdctl("del /app/compacted");
  const { header } = JSON.parse(etcdctl("put /app/often 4 -w json"));
  etcdctl(`compaction --physical ${header.revision}`);
  etcdctl("del /app/deleted");
  // The compaction has committed the backend, so the following writes are only in the WAL.
  await putAndArchive("/app/last", "killed-backups");
  await second.kill();
  renameSync(join(scratch, "m1"), join(fixture, "killed"));
  const names = readdirSync(join(fixture, "killed/member"));
  assert.ok(
    names.some((name) => name.startsWith("quorate-index-")),
    "no index checkpoint",
  );
}

async function recordRestored(): Promise<void> {
  const identity = await generateIdentity();
  writeFileSync(join(fixture, "backup.key"), identity);
  const dataDir = join(scratch, "restored");
  run(
    "etcdutl",
    ...["backup", "restore", "killed-backups", `--data-dir=${dataDir}`, "--name=m1"],
    "--bump-revision=0",
    ...[`--initial-cluster=m1=${peerUrl}`, `--initial-advertise-peer-urls=${peerUrl}`],
  );
  const member = await MemberProcess.start(OUR_ETCD, dataDir, ports[0], [
    ...backupFlags("restored-backups"),
    `--backup-age-recipients=${await identityToRecipient(identity)}`,
  ]);
  etcdctl("snapshot save snapshot.db");
  etcdctl("backup");
  await putAndArchive("/restored", "restored-backups");
  await member.stop();
  const fullOnly = [`--backup-dir=${join(fixture, "full-backups")}`];
  const restarted = await MemberProcess.start(OUR_ETCD, dataDir, ports[0], fullOnly);
  etcdctl("backup");
  await restarted.stop();
  renameSync(dataDir, join(fixture, "restored"));
}

function recordSamples(): void {
  const dataDir = join(fixture, "samples");
  mkdirSync(join(dataDir, "member"), { recursive: true });
  const records = localRecordsOf(new NodeDisk(), { dataDir, walDir: undefined });
  records.attach({ ...SAMPLE_LOG, durableIndex: () => SAMPLE_LOG.lastIndex });
  for (const [name, value] of Object.entries(SAMPLE_RECORDS)) {
    records.write(Records[name as keyof typeof Records] as LocalRecord<unknown>, value);
  }
}

mkdirSync(fixture);
writeFileSync(join(fixture, "secret"), "the secret of a test cluster");
const evictedId = String(await evictAndShrink());
await recordKilled();
await recordRestored();
recordSamples();
const facts: Facts = { peerUrl, evictedId, events: readEvents(join(fixture, "killed")) };
writeFileSync(join(fixture, "facts.json"), JSON.stringify(facts));
packFolder(fixture, join(FIXTURE_FOLDER, fixtureName(process.argv[2] ?? PRODUCT_VERSION)));
rmSync(scratch, { recursive: true });
