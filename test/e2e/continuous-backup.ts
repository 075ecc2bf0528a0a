// Continuous backup with real processes, a real S3 server (SeaweedFS) and age encryption.
//
// Three members archive under write load, while one is killed and the S3 server hangs. Then all
// members and their disks are destroyed. The restore must be at most 10 seconds old, and stock etcd
// must accept it. A second scenario archives to a directory while an etcd member is the leader.
//
//   npm run test:e2e -- continuous-backup
//
// It needs Go, micromamba and the `age` command. Set QUORATE_PROGRAMS to test release binaries.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, mkdtempSync, readdirSync, rmSync, truncateSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";
import {
  listSegments,
  readCatalog,
  type Segment,
} from "../../src/additions/backup/archive-catalog.ts";
import { covers } from "../../src/additions/backup/archive-layout.ts";
import { Client } from "../../src/client/rpc/client.ts";
import { openDestination } from "../../src/daemon/backup/destination.ts";
import { withArchivedRange } from "../../src/daemon/backup/read-range.ts";
import { stockPrograms } from "../compat/stock-etcd.ts";
import {
  BARE_ENVIRONMENT,
  MemberProcess,
  memberFlags,
  OUR_ETCD,
} from "../support/member-process.ts";
import { freePorts } from "../support/ports.ts";
import { ProcessCluster } from "../support/process-cluster.ts";
import { programPath } from "../support/programs.ts";
import { runRecoverCommand } from "../support/recover-command.ts";
import { startS3Server } from "../support/s3-server.ts";
import { until } from "../support/until.ts";

const RECOVERY_POINT_OBJECTIVE_MS = 10_000;
const START_TIMEOUT_MS = 120_000;
const WRITES = { key: Buffer.from("/w/"), rangeEnd: Buffer.from("/w0") };

const root = mkdtempSync(join(tmpdir(), "quorate-continuous-backup-"));
const stock = stockPrograms("3.7");
const s3 = await startS3Server(root);
const env = { ...BARE_ENVIRONMENT, ...s3.env };

async function run(program: string, ...args: string[]): Promise<string> {
  return (await promisify(execFile)(program, args, { env, cwd: root })).stdout;
}

async function backup(...args: string[]): Promise<string> {
  const output = await run(programPath("etcdutl"), "backup", ...args);
  console.log(`$ etcdutl backup ${args.join(" ")}\n${output}`);
  return output;
}

/** Waits until the output of `etcdctl status` satisfies `isExpected`. */
async function untilStatus(endpoint: string, isExpected: (text: string) => boolean): Promise<void> {
  let text = "";
  const isMet = async (): Promise<boolean> => {
    const status = run(programPath("etcdctl"), `--endpoints=${endpoint}`, "status");
    text = await status.catch((error) => error.stdout);
    return isExpected(text);
  };
  await until(isMet, { next: () => sleep(2000), waitMs: 120_000 }).finally(() => console.log(text));
}

const isArchiving = (count: number) => (text: string) =>
  text.match(/continuous: \d+m?s ago/g)?.length === count && !text.includes("backup is behind");

/** Waits until a segment has been replaced by a merged one. */
async function untilMerged(location: string): Promise<void> {
  const source = await openDestination({ location });
  const seen = new Map<string, Segment>();
  const isMerged = async (): Promise<boolean> => {
    const runs = (await readCatalog(source)).flatMap((timeline) => timeline.runs);
    const current = await listSegments(source, runs);
    for (const segment of current) seen.set(segment.path, segment);
    return [...seen.values()].some((old) => {
      const siblings = current.filter(({ directory }) => directory === old.directory);
      return (
        siblings.every(({ path }) => path !== old.path) &&
        siblings.some((other) => covers(other, old))
      );
    });
  };
  await until(isMerged, { next: () => sleep(2000), waitMs: 120_000 });
}

/** Writes a new key every 10 ms, so that merges are frequent. Records the acknowledged writes. */
function startWriter(endpoints: string[]) {
  const client = new Client({ endpoints });
  const acknowledged: { key: string; revision: number; unixMs: number }[] = [];
  let isStopped = false;
  const finished = (async () => {
    for (let count = 0; !isStopped; count++) {
      const key = `/w/${count}`;
      const request = { key: Buffer.from(key), value: Buffer.alloc(2000, `value of ${key}`) };
      const response = await client.kv.put(request, { timeoutMs: 2000 }).catch(() => undefined);
      const revision = response?.header?.revision;
      if (revision !== undefined) acknowledged.push({ key, revision, unixMs: Date.now() });
      await sleep(10);
    }
    client.close();
  })();
  const stop = (): Promise<void> => {
    isStopped = true;
    return finished;
  };
  return { client, acknowledged, stop };
}

/** Briefly runs a server on a restored data directory. Returns its revision, keys and leases. */
async function inspectRestored(program: string, dataDir: string, ...auth: string[]) {
  const member = await MemberProcess.start(program, join(root, dataDir), await freePorts());
  const flags = [`--endpoints=${member.endpoint}`, ...auth];
  const { header, kvs = [] } = JSON.parse(
    await run(stock.etcdctl, ...flags, "get", "--prefix", "/w/", "--keys-only", "-w", "json"),
  );
  const leases = await run(stock.etcdctl, ...flags, "lease", "list");
  await member.stop();
  const keys = new Set(kvs.map(({ key }: { key: string }) => `${Buffer.from(key, "base64")}`));
  return { revision: header.revision as number, keys, leases };
}

await run("age-keygen", "-o", "backup.key");
const recipient = (await run("age-keygen", "-y", "backup.key")).trim();
const CONTINUOUS = ["--backup-continuous", `--backup-age-recipients=${recipient}`];
const IDENTITY = "--age-identity=backup.key";

async function destroyAndRestoreFromS3(): Promise<void> {
  const cluster = await ProcessCluster.create(root, [OUR_ETCD, OUR_ETCD, OUR_ETCD]);
  const flags = [`--backup-dir=${s3.location}`, ...CONTINUOUS];
  for (const member of cluster.members) {
    member.env = env;
    member.start(flags);
  }
  await cluster.untilHealthy(START_TIMEOUT_MS);
  const endpoint = cluster.endpoints[0]!;
  const { client, acknowledged, stop } = startWriter(cluster.endpoints);
  // Enough data for a multipart upload of the next full backup.
  for (let count = 0; count < 10; count++) {
    await client.kv.put({
      key: Buffer.from(`/large/${count}`),
      value: Buffer.alloc(1 << 20, count),
    });
  }
  await untilStatus(endpoint, isArchiving(3));
  Object.assign(process.env, s3.env);
  await untilMerged(s3.location);
  await run(stock.etcdctl, `--endpoints=${endpoint}`, "lease", "grant", "3600");
  await cluster.members[1]!.stop("SIGKILL");
  cluster.members[1]!.start(flags);

  s3.signal("SIGSTOP");
  const countBeforeOutage = acknowledged.length;
  await untilStatus(endpoint, (text) => /^DEGRADED/.test(text) && /backup is behind/.test(text));
  assert.ok(acknowledged.length > countBeforeOutage + 100, "writes continue during the outage");
  const duringOutage = acknowledged.at(-50)!;
  s3.signal("SIGCONT");
  await untilStatus(endpoint, isArchiving(3));

  // The disaster strikes at an arbitrary point of the upload interval.
  await sleep(5000 + 4000 * Math.random());
  await cluster.close();
  await stop();
  for (const { config } of cluster.members) rmSync(config.dataDir, { recursive: true });

  await backup("list", s3.location);
  const { ranges } = JSON.parse(await backup("list", s3.location, "-w", "json"));
  assert.equal(ranges.length, 1, "the archive has no gap");
  await backup("verify", s3.location, IDENTITY);
  await backup("restore", s3.location, IDENTITY, "--output=newest.db");
  await run(stock.etcdutl, "snapshot", "restore", "newest.db", "--data-dir=newest");
  const newest = await inspectRestored(stock.etcd, "newest");
  const lost = acknowledged.filter(({ key }) => !newest.keys.has(key));
  assert.ok(lost.every(({ revision }) => revision > newest.revision));
  assert.match(newest.leases, /found 1 leases/);
  const lostMs = lost.length === 0 ? 0 : lost.at(-1)!.unixMs - lost[0]!.unixMs;
  console.log(`Lost ${lost.length} of ${acknowledged.length} writes, spanning ${lostMs} ms.`);
  assert.ok(lostMs <= RECOVERY_POINT_OBJECTIVE_MS);

  const time = `--to-time=${new Date(duringOutage.unixMs).toISOString()}`;
  const bump = ["--bump-revision=1000000", "--mark-compacted"];
  await backup("restore", s3.location, IDENTITY, time, "--data-dir=past", ...bump);
  const past = await inspectRestored(stock.etcd, "past");
  assert.equal(past.revision, duringOutage.revision + 1_000_000);
  assert.ok(past.keys.has(duringOutage.key));

  const identityFiles = [join(root, "backup.key")];
  const source = { location: s3.location, timeline: ranges[0].timeline, identityFiles };
  const target = { revision: duringOutage.revision };
  const keys = await withArchivedRange({ ...source, ...WRITES, target }, async ({ read }) =>
    Array.from(read(), ({ key }) => `${Buffer.from(key)}`),
  );
  assert.deepEqual(keys, [...past.keys]);
}

async function archiveUnderEtcdLeader(): Promise<void> {
  mkdirSync(join(root, "mixed"));
  const location = join(root, "backups");
  const cluster = await ProcessCluster.create(join(root, "mixed"), [OUR_ETCD, stock.etcd]);
  const [ours, etcdMember] = [cluster.members[0]!, cluster.members[1]!];
  ours.start([`--backup-dir=${location}`, ...CONTINUOUS]);
  etcdMember.start();
  await cluster.untilHealthy(START_TIMEOUT_MS);
  const ctl = (...args: string[]) =>
    run(stock.etcdctl, `--endpoints=${etcdMember.endpoint}`, ...args);
  await ctl(`--endpoints=${ours.endpoint}`, "move-leader", etcdMember.config.id.toString(16));
  await untilStatus(ours.endpoint, isArchiving(1));
  await ctl("user", "add", "root:hunter2");
  await ctl("user", "grant-role", "root", "root");
  await ctl("auth", "enable");
  await ctl("--user=root:hunter2", "put", "/w/1", "value");
  // The put created revision 2, and the list shows each range of revisions as "FROM-TO".
  const isArchived = async () =>
    /-2 /.test(await run(programPath("etcdutl"), "backup", "list", location));
  await until(isArchived, { next: () => sleep(1000) });
  await cluster.close();

  await backup("restore", location, IDENTITY, "--data-dir=authenticated");
  const { keys } = await inspectRestored(OUR_ETCD, "authenticated", "--user=root:hunter2");
  assert.deepEqual([...keys], ["/w/1"]);

  const files = readdirSync(location, { recursive: true, encoding: "utf8" }).sort();
  const [first, ...later] = files.filter((name) => name.endsWith(".db.gz.age"));
  await run("age", "-d", "-i", "backup.key", "-o", "decrypted.db.gz", join(location, first!));
  await run("gunzip", "decrypted.db.gz");
  await run(stock.etcdutl, "snapshot", "status", "decrypted.db");
  const segments = files.filter((name) => /-r2-[^/]*\.seg\.age$/.test(name));
  for (const name of [...later, ...segments]) truncateSync(join(location, name), 250);
  const restore = backup("restore", location, IDENTITY, "--output=never.db");
  await assert.rejects(restore, /the last recoverable point is revision 1 /);
  await assert.rejects(backup("verify", location, IDENTITY), /Error: found \d+ problems/);
  assert.ok(!readdirSync(root).some((name) => name.startsWith("never")));
}

/** A member has lost its database and its WAL. `etcdutl recover` uses only a backup it is given. */
async function recoverWithBackupInS3(): Promise<void> {
  const dataDir = join(root, "damaged");
  const location = s3.location.replace("?", "/damaged?");
  const ports = await freePorts();
  const member = new MemberProcess({
    command: [
      OUR_ETCD,
      ...memberFlags(dataDir, ports),
      `--backup-dir=${location}`,
      "--backup-continuous",
    ],
    endpoint: `127.0.0.1:${ports.client}`,
    logPath: `${dataDir}.log`,
    env,
  });
  await untilStatus(member.endpoint, isArchiving(1));
  await member.client.kv.put({ key: Buffer.from("/w/1") });
  await until(async () => /-2 /.test(await backup("list", location)), { next: () => sleep(1000) });
  await member.kill();
  const segments = readdirSync(`${dataDir}/member/wal`).map((name) => `wal/${name}`);
  for (const name of ["snap/db", ...segments]) truncateSync(`${dataDir}/member/${name}`);
  assert.match((await runRecoverCommand(dataDir)).output, /no data left.*runbook restore/);
  await backup("restore", location, "--output=damaged.db");
  const { code, output } = await runRecoverCommand(dataDir, "--yes", `--snapshot=${dataDir}.db`);
  assert.equal(code, 0, output);
  assert.deepEqual([...(await inspectRestored(stock.etcd, "damaged")).keys], ["/w/1"]);
}

console.log(`Logs are in ${root} until the test passes.`);
await destroyAndRestoreFromS3();
await recoverWithBackupInS3();
await s3.stop();
await archiveUnderEtcdLeader();
rmSync(root, { recursive: true });
