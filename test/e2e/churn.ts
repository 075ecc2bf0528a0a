// Checks that a member does not grow with what has come and gone. Three members with mutual TLS and
// authentication serve rounds of short-lived keys, prefixes, leases, watchers, users, clients and
// members. Each round leaves the cluster's content as it was. The first N rounds fill the bounded
// tables, so whatever the next N rounds add to the live heap, the
// files or the metric series is a leak.
//
//   npm run test:e2e -- churn [N]
//
// N defaults to 40, which finds a leak of about 100 bytes per key, lease or watcher. The limits do
// not depend on N, so a larger one finds smaller leaks. QUORATE_PROGRAMS may name the bin/ of
// another checkout, but not release binaries, which cannot write heap snapshots.

import assert from "node:assert/strict";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { Client } from "../../src/client/rpc/client.ts";
import { prefixEnd } from "../../src/client/rpc/key-range.ts";
import { PermissionType } from "../../src/wire/generated/messages/auth.ts";
import { ClusterCertificates } from "../support/cluster-certificates.ts";
import {
  HEAP_SNAPSHOT_OPTIONS,
  type HeapUsage,
  takeHeapSnapshot,
} from "../support/heap-snapshot.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { CertificateAuthority } from "../support/net/authority.ts";
import { CLIENT_NAME, type ClusterMember, ProcessCluster } from "../support/process-cluster.ts";
import { atIntervals, eventually, until, WAIT_MS, within } from "../support/until.ts";

const ROUNDS = Number(process.argv[3] ?? 40);
/** One per member, so that the leader and the followers all serve clients. */
const TENANTS_PER_ROUND = 3;
/** Each has its own prefix, lease and watcher. */
const KEYS_PER_TENANT = 40;
const LONG_TTL_SECONDS = 86_400;
const REPORTED_CLASSES = 8;
const MAX_SNAPSHOT_FILES = 2;
/** Small limits, so that the log, the tokens and the backups reach them within N rounds. */
const FLAGS = [
  "--snapshot-count=500",
  "--snapshot-catchup-entries=100",
  `--max-snapshots=${MAX_SNAPSHOT_FILES}`,
  "--auth-token-ttl=10",
  "--backup-interval=10s",
  "--backup-keep=1",
  "--bcrypt-cost=4",
  // A heap snapshot blocks a member for a few seconds.
  "--election-timeout=10000",
];

/** The growth from N to 2N rounds that is not a leak. */
const LIMITS = {
  /** The prefix tree, the client table and the Raft log vary within their limits. */
  heapBytes: 512 << 10,
  /** Buffer pools and the page cache fill on demand. */
  bufferBytes: 4 << 20,
  databaseBytes: 1 << 20,
  /** A backup may be in progress. */
  files: 1,
  /** Connections to peers are pooled. */
  descriptors: 10,
  /** Some series appear with their first event, such as an automatic defragmentation. */
  series: 10,
};
type Footprint = Record<keyof typeof LIMITS, number> & HeapUsage;

const directory = mkdtempSync(join(tmpdir(), "quorate-churn-"));
const certificates = new ClusterCertificates(directory, new CertificateAuthority(directory));
const programs = [OUR_ETCD, OUR_ETCD, OUR_ETCD];
const cluster = await ProcessCluster.create(directory, programs, {
  flags: FLAGS,
  tls: certificates,
});
const voters = cluster.members;
try {
  for (const member of voters) {
    member.env = { ...member.env, NODE_OPTIONS: HEAP_SNAPSHOT_OPTIONS };
    member.spawnOptions = { cwd: directory };
    member.start([`--backup-dir=${backupDirOf(member)}`]);
  }
  await cluster.untilHealthy();
  await enableAuth(voters[0]!.client);
  await cluster.makeLeader(voters[0]!);
  const { raftTerm } = await voters[0]!.client.maintenance.status();
  const before = await churnAndMeasure(0, raftTerm);
  const after = await churnAndMeasure(ROUNDS, raftTerm);
  process.exitCode = report(before, after) ? 0 : 1;
} finally {
  await cluster.close();
  rmSync(directory, { recursive: true, force: true });
}

function backupDirOf({ config }: ClusterMember): string {
  return `${config.dataDir}-backups`;
}

/** Makes the user of the client certificate an administrator. */
async function enableAuth({ auth }: Client): Promise<void> {
  for (const name of ["root", CLIENT_NAME]) {
    await auth.userAdd({ name, password: "secret" });
    await auth.userGrantRole({ user: name, role: "root" });
  }
  await auth.authEnable({});
}

async function churnAndMeasure(firstRound: number, term: number): Promise<Footprint[]> {
  await joinAndLeave();
  for (let round = firstRound; round < firstRound + ROUNDS; round++) {
    await within(runRound(round), `round ${round}`);
  }
  await settle();
  // A member that steps down drops its lease timers, which would hide a leak.
  const { raftTerm } = await voters[0]!.client.maintenance.status();
  assert.equal(raftTerm, term, "the leader has changed");
  const footprints: Footprint[] = [];
  for (const member of voters) footprints.push(await measure(member));
  return footprints;
}

/** Runs one real learner. Those of the rounds are never started, which would take too long. */
async function joinAndLeave(): Promise<void> {
  const learner = await cluster.add(OUR_ETCD, { isLearner: true });
  await cluster.remove(learner);
  await learner.stop();
}

async function runRound(round: number): Promise<void> {
  const { cluster: members, auth } = voters[0]!.client;
  const peerURLs = ["https://127.0.0.1:1"];
  const { member } = await eventually(() => members.memberAdd({ peerURLs, isLearner: true }));
  const names = Array.from({ length: TENANTS_PER_ROUND }, (_, at) => `tenant-${round}-${at}`);
  for (const name of names) {
    const key = bytes(`/${name}/`);
    const perm = { permType: PermissionType.READWRITE, key, rangeEnd: prefixEnd(key) };
    await auth.userAdd({ name, password: name });
    await auth.roleAdd({ name });
    await auth.roleGrantPermission({ name, perm });
    await auth.userGrantRole({ user: name, role: name });
  }
  await Promise.all(names.map((name, at) => runTenant(name, voters[at]!)));
  for (const name of names) {
    await auth.userDelete({ name });
    await auth.roleDelete({ role: name });
  }
  await members.memberRemove({ id: member!.id });
  await compact();
}

/** Ends half of the watchers and keys explicitly, and the others with their connection or lease. */
async function runTenant(name: string, { endpoint }: ClusterMember): Promise<void> {
  const client = new Client({
    endpoints: [endpoint],
    tls: tlsFiles(),
    username: name,
    password: name,
    dialTimeoutMs: WAIT_MS,
  });
  try {
    const keys = Array.from({ length: KEYS_PER_TENANT }, (_, at) => bytes(`/${name}/${at}/key`));
    // A lease that expires, instead of being revoked.
    await client.lease.leaseGrant({ ttl: 1 });
    const stream = await client.watch.watch();
    const receive = async (count: number): Promise<void> => {
      for (let i = 0; i < count; i++) assert.ok(await stream.next(), "the watch stream has ended");
    };
    for (const [at, key] of keys.entries()) {
      const rangeEnd = at % 4 < 2 ? new Uint8Array(0) : prefixEnd(key);
      stream.send({ createRequest: { key, rangeEnd, watchId: BigInt(at + 1) } });
    }
    await receive(keys.length);
    await Promise.all(keys.map((key, at) => runKey(client, key, at % 2 === 0)));
    // Each watcher gets a put and a delete, which may share a response.
    for (let events = 0; events < 2 * keys.length; ) events += (await stream.next())!.events.length;
    for (let watchId = 1n; watchId <= keys.length; watchId += 2n) {
      stream.send({ cancelRequest: { watchId } });
    }
    await receive(keys.length / 2);
  } finally {
    client.close();
  }
}

async function runKey({ kv, lease }: Client, key: Uint8Array, isDeleted: boolean): Promise<void> {
  const { id } = await lease.leaseGrant({ ttl: LONG_TTL_SECONDS });
  await kv.put({ key, value: new Uint8Array(100), lease: id });
  await Promise.all([kv.range({ key }), lease.leaseKeepAliveOnce(id)]);
  if (isDeleted) await kv.deleteRange({ key });
  await lease.leaseRevoke({ id });
}

async function compact(): Promise<void> {
  const { kv } = voters[0]!.client;
  const { header } = await kv.put({ key: bytes("round") });
  await kv.compact({ revision: header!.revision, physical: true });
}

/** Waits for the removals that are driven by time. */
async function settle(): Promise<void> {
  const { lease } = voters[0]!.client;
  await until(async () => (await lease.leaseLeases()).leases.length === 0, atIntervals);
  await cluster.assertEqual();
  const snapshotCountOf = ({ config }: ClusterMember): number =>
    readdirSync(join(config.dataDir, "member/snap")).filter((name) => name.endsWith(".snap"))
      .length;
  await until(() => voters.every((voter) => snapshotCountOf(voter) <= MAX_SNAPSHOT_FILES), {
    ...atIntervals,
    what: "the old snapshot files to be purged",
  });
}

async function measure(member: ClusterMember): Promise<Footprint> {
  const { dataDir } = member.config;
  const { body: metrics } = await member.probe("/metrics");
  const countFiles = (path: string): number => readdirSync(path, { recursive: true }).length;
  return {
    // The file's length also includes its reserve.
    databaseBytes: (await member.status()).dbSize,
    files: countFiles(dataDir) + countFiles(backupDirOf(member)),
    descriptors: countFiles(`/proc/${member.pid}/fdinfo`),
    series: metrics.match(/^\w/gm)!.length,
    ...(await takeHeapSnapshot(member.pid, directory)),
  };
}

function tlsFiles(): { ca: Buffer; cert: Buffer; key: Buffer } {
  const { certFile, keyFile } = certificates.filesOf(CLIENT_NAME);
  const ca = readFileSync(certificates.trustedFile);
  return { ca, cert: readFileSync(certFile), key: readFileSync(keyFile) };
}

/** Prints a table, and returns true if nothing has leaked. */
function report(before: readonly Footprint[], after: readonly Footprint[]): boolean {
  console.log(`| member | measure | ${ROUNDS} rounds | ${2 * ROUNDS} rounds | growth | result |`);
  console.log("|---|---|--:|--:|--:|---|");
  let isOk = true;
  for (const [at, { config }] of voters.entries()) {
    for (const name of Object.keys(LIMITS) as (keyof typeof LIMITS)[]) {
      const [first, second] = [before[at]![name], after[at]![name]];
      const hasLeaked = !(second - first <= LIMITS[name]);
      const cells = [config.name, name, first, second, second - first, hasLeaked ? "LEAK" : "ok"];
      console.log(`| ${cells.join(" | ")} |`);
      isOk &&= !hasLeaked;
    }
  }
  for (const [at, { config }] of voters.entries()) {
    console.log(`${config.name} grew most in: ${largestGrowth(before[at]!, after[at]!)}`);
  }
  return isOk;
}

function largestGrowth(before: HeapUsage, after: HeapUsage): string {
  return [...after.bytesByClass]
    .map(([name, bytes]) => ({ name, growth: bytes - (before.bytesByClass.get(name) ?? 0) }))
    .sort((a, b) => b.growth - a.growth)
    .slice(0, REPORTED_CLASSES)
    .map(({ name, growth }) => `${name} (${growth} B)`)
    .join(", ");
}
