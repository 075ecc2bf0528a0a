// Runs a real Prometheus against three members with deploy/alerts.yml. In each incident, the
// expected alert must fire, and the alerts and the dashboard must agree with `etcdctl status`.
// Takes 5 minutes. Needs Debian's prometheus and strace.
//
//   npm run test:e2e -- monitoring

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { mkdtempSync, readdirSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "node:tls";
import { isDeepStrictEqual } from "node:util";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { Client } from "../../src/client/rpc/client.ts";
import { AlarmAction, AlarmType } from "../../src/wire/generated/messages/rpc-maintenance.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { CertificateAuthority } from "../support/net/authority.ts";
import { freePort } from "../support/ports.ts";
import { type ClusterMember, ProcessCluster } from "../support/process-cluster.ts";
import { programPath } from "../support/programs.ts";
import { healthOf, Prometheus } from "../support/prometheus.ts";
import { until } from "../support/until.ts";

const START_TIMEOUT_MS = 120_000;
/** How long the healthy cluster is scraped before checking that no alert fires. */
const BASELINE_MS = 5000;
const ALERT_TIMEOUT_MS = 3 * 60_000;
/** Prometheus is a few seconds behind, and an incident's first symptoms change quickly. */
const AGREEMENT_TIMEOUT_MS = 30_000;
const QUOTA = "--quota-backend-bytes=50000000";

const folder = mkdtempSync(join(tmpdir(), "quorate-monitoring-"));
const tlsPort = await freePort();
const cluster = await ProcessCluster.create(folder, Array(3).fill(OUR_ETCD));
const client = new Client({ endpoints: cluster.endpoints });
const ca = new CertificateAuthority(folder, "authority");
const prometheus = new Prometheus(await freePort());

function status(): Promise<string> {
  const args = [`--endpoints=${cluster.endpoints}`, "status", "-w=json"];
  return new Promise((resolve) => execFile(programPath("etcdctl"), args, (_, out) => resolve(out)));
}

/** Calls `worsen` repeatedly until the alert fires. `alert` is a name and a severity. */
async function untilFiring(alert: string, fault: string, worsen = () => sleep(200)): Promise<void> {
  const [name, severity] = alert.split(" ");
  const query = `ALERTS{alertname="${name}", severity="${severity}", alertstate="firing"}`;
  const isFiring = async (): Promise<boolean> => (await prometheus.query(query)).length > 0;
  await until(isFiring, {
    next: worsen,
    waitMs: ALERT_TIMEOUT_MS,
    what: `${alert} after ${fault}`,
  });
  console.log(`${fault}: ${alert}`);
  await untilAgreement();
}

async function untilAgreement(): Promise<void> {
  for (const endMs = Date.now() + AGREEMENT_TIMEOUT_MS; ; await sleep(1000)) {
    const [expected, actual] = [healthOf(await status()), await prometheus.health()];
    if (!isDeepStrictEqual(actual, expected) && Date.now() < endMs) continue;
    assert.deepEqual(actual, expected);
    console.log(`  all agree on ${JSON.stringify(actual.dashboard)}`);
    return;
  }
}

/** Writes until a put is rejected. */
async function fillStore(): Promise<void> {
  const value = new Uint8Array(500_000);
  for (let n = 0; ; n++) await client.kv.put({ key: bytes(`/logs/${n}`), value });
}

/** Returns the members with the leader first. */
async function leaderFirst(): Promise<ClusterMember[]> {
  const leader = await cluster.leader();
  return [leader, ...cluster.members.filter((member) => member !== leader)];
}

/** Writes new keys until `stop`. */
async function grow(stop: AbortSignal): Promise<void> {
  for (let n = 0; !stop.aborted; n++) {
    const put = { key: bytes(`/events/${n}`), value: new Uint8Array(500) };
    // The other faults make some puts fail.
    await client.kv.put(put, { timeoutMs: 5000 }).catch(() => {});
    await sleep(200);
  }
}

/** Issues the first member's certificate and returns its flags. Prometheus does not use TLS. */
function issueCertificate(days: number): string[] {
  const { certFile, keyFile } = ca.issue("m1", { days });
  return [`--cert-file=${certFile}`, `--key-file=${keyFile}`, `--trusted-ca-file=${ca.certFile}`];
}

/** Keeps a connection open with a client certificate that expires in two days. */
async function connectExpiringClient(): Promise<void> {
  const { cert, key } = ca.issue("app", { days: 2 });
  const socket = connect({ host: "127.0.0.1", port: tlsPort, ca: ca.cert, cert, key });
  socket.write("GET /readyz HTTP/1.1\r\nHost: localhost\r\n\r\n");
  await untilFiring("EtcdCertificateExpiry info", "a client's certificate expires in two days");
  socket.destroy();
}

/** Delays the writes to the WAL. They use O_DSYNC, so there is no fsync to delay. */
async function slowDisk(member: ClusterMember): Promise<void> {
  const wal = join(member.config.dataDir, "member", "wal");
  const paths = readdirSync(wal).flatMap((name) => ["-P", join(wal, name)]);
  const calls = "pwrite64,pwritev";
  const args = ["-f", "-qq", "-o", "/dev/null", ...paths, "-e", `trace=${calls}`];
  const delay = ["-e", `inject=${calls}:delay_exit=300ms`, "-p", String(member.pid)];
  const tracer = spawn("strace", [...args, ...delay], { stdio: "inherit" });
  await untilFiring("EtcdSlowDisk warning", "each WAL write of a member takes 0.3 s").finally(() =>
    tracer.kill(),
  );
}

async function changeLeaders(): Promise<void> {
  await untilFiring("EtcdLeaderChanges info", "the leader changes repeatedly", async () => {
    const leader = await cluster.leader();
    // A transfer would not count, so pause the leader for longer than the randomized election
    // timeout, which is up to 6 s in this cluster.
    leader.signal("SIGSTOP");
    await sleep(7000);
    leader.signal("SIGCONT");
    await cluster.untilHealthy(START_TIMEOUT_MS);
    // An unreachable member explains the changes, so the notice appears only after its return.
    await untilAgreement();
  });
}

async function partitionFollower(): Promise<void> {
  const [, follower] = await leaderFirst();
  cluster.isolate(follower!);
  await until(async () => (await prometheus.query("quorate_fault_tolerance < 0")).length > 0, {
    next: () => sleep(1000),
    what: "the follower to lose its quorum",
  });
  await untilFiring("EtcdMemberUnreachable warning", "a member is partitioned from the leader");
  cluster.heal();
  await cluster.untilHealthy(START_TIMEOUT_MS);
}

/** These faults leave the cluster working. */
async function injectWarningFaults(): Promise<void> {
  const growth = new AbortController();
  const grown = grow(growth.signal);
  await slowDisk(cluster.members[2]!);
  cluster.members[2]!.signal("SIGSTOP");
  await untilFiring("EtcdMemberUnreachable warning", "a member is frozen");
  cluster.members[2]!.signal("SIGCONT");
  await changeLeaders();
  await partitionFollower();
  issueCertificate(10);
  await untilFiring("EtcdCertificateExpiry warning", "a certificate expires in ten days");
  issueCertificate(0.25);
  await untilFiring("EtcdCertificateExpiry critical", "a certificate expires in six hours");
  issueCertificate(100);
  await connectExpiringClient();
  await client.kv.put({ key: bytes("quorate.io/quotas//jobs/"), value: bytes(":1") });
  await client.kv.put({ key: bytes("/jobs/1"), value: bytes("") });
  await untilFiring("EtcdPrefixQuota info", "a prefix quota is exhausted");
  await cluster.members[1]!.stop("SIGTERM");
  const backupFlags = ["--backup-dir=/proc", "--backup-interval=1s", "--backup-continuous"];
  cluster.members[1]!.start([QUOTA, ...backupFlags]);
  await untilFiring("EtcdBackupFailed warning", "a member cannot write its backups");
  await untilFiring(
    "EtcdContinuousBackupFailing warning",
    "a member cannot write its backup segments",
  );
  growth.abort();
  await grown;
}

async function injectCriticalFaults(): Promise<void> {
  const { dataDir } = cluster.members[2]!.config;
  renameSync(dataDir, `${dataDir}.moved`);
  await untilFiring("EtcdFilesDeleted critical", "a data directory is moved");
  renameSync(`${dataDir}.moved`, dataDir);
  // Live data must fill the quota. Otherwise the member clears the alarm before it is scraped.
  await assert.rejects(fillStore, { message: /database space exceeded/ });
  await untilFiring("EtcdNoSpace critical", "the store is full");
  const rejectedWrites = async (): Promise<void> => {
    const put = () => client.kv.put({ key: bytes("a"), value: new Uint8Array(1000) });
    await Promise.allSettled(Array.from({ length: 500 }, put));
  };
  await untilFiring("EtcdFailedRequests critical", "most writes are rejected", rejectedWrites);
  const alarm = { action: AlarmAction.ACTIVATE, memberID: cluster.members[0]!.config.id };
  await client.maintenance.alarm({ ...alarm, alarm: AlarmType.CORRUPT });
  await untilFiring("EtcdDiverged critical", "CORRUPT is raised");
  await cluster.members[1]!.stop();
  await untilFiring("EtcdMembersDown warning", "a member is killed");
  await cluster.members[2]!.stop();
  await untilFiring("EtcdNoQuorum critical", "a second member is killed");
  await untilFiring("EtcdUnavailable critical", "the last member has no quorum");
  await cluster.members[0]!.stop();
  await untilFiring("EtcdUnavailable critical", "all members are down");
  for (const member of cluster.members.slice(1)) {
    cluster.isolate(member);
    member.start([QUOTA, "--force-new-cluster"]);
  }
  // Each side has only its own member, so etcdctl sees two unrelated clusters.
  const isSplit = async () => (await prometheus.firing()).includes("EtcdSplitBrain");
  await until(isSplit, {
    next: () => sleep(1000),
    waitMs: ALERT_TIMEOUT_MS,
    what: "a split brain",
  });
}

try {
  const secure = `--listen-metrics-urls=https://127.0.0.1:${tlsPort}`;
  cluster.members[0]!.start([QUOTA, secure, ...issueCertificate(100)]);
  for (const member of cluster.members.slice(1)) member.start([QUOTA]);
  await cluster.untilHealthy(START_TIMEOUT_MS);
  await prometheus.start({
    folder,
    targets: cluster.endpoints,
    // Remove the `for` durations to save time. promtool tests them.
    editRules: (rules) => rules.replace(/^ +for: .*\n/gm, ""),
  });
  await client.kv.put({ key: bytes("a"), value: bytes("1") });
  await sleep(BASELINE_MS);
  // A busy host is slow, and may miss a scrape.
  const isQuiet = async (): Promise<boolean> =>
    (await prometheus.firing()).every((name) => /Slow|Starvation|NoBackups/.test(name));
  await until(isQuiet, { next: () => sleep(1000), what: "a healthy cluster without alerts" });
  console.log("a healthy cluster: only the notice about backups");
  await untilAgreement();

  await injectWarningFaults();
  await injectCriticalFaults();
} finally {
  client.close();
  await cluster.close();
  rmSync(folder, { recursive: true, force: true });
}
process.exit();
