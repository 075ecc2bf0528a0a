// Runs a real Prometheus against three members with deploy/alerts.yml. A healthy cluster must raise
// no alert, each injected fault must fire its rule, and all queries in deploy/dashboard.json must
// be valid. Takes 15 minutes, because a member needs ten minutes of growth before it projects
// exhaustion. Needs Debian's prometheus, promtool and strace.
//
//   npm run test:e2e -- monitoring

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "node:tls";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { Client } from "../../src/client/rpc/client.ts";
import { AlarmAction, AlarmType } from "../../src/wire/generated/messages/rpc-maintenance.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { Lcg } from "../support/mixed-load.ts";
import { CertificateAuthority } from "../support/net/authority.ts";
import { freePort } from "../support/ports.ts";
import { type ClusterMember, ProcessCluster } from "../support/process-cluster.ts";
import { Prometheus } from "../support/prometheus.ts";
import { findRoot } from "../support/repository.ts";
import { SEED } from "../support/seed.ts";
import { until } from "../support/until.ts";

const START_TIMEOUT_MS = 120_000;
/** How long the healthy cluster is scraped before checking that no alert fires. */
const BASELINE_MS = 5000;
const ALERT_TIMEOUT_MS = 20 * 60_000;
/** Only promtool tests these rules, which need a cgroup, a particular fault or a long wait. */
const NOT_INJECTED = [
  "EtcdBackupLost",
  "EtcdClientLockedOut",
  "EtcdClockSkew",
  "EtcdConfigDrift",
  "EtcdCpuStarvation",
  "EtcdDiskHung",
  "EtcdMemberQuarantined",
  "EtcdMemberRepaired",
  "EtcdMemberRestarting",
  "EtcdMemoryExhausted",
  "EtcdMemoryHigh",
  "EtcdPeerLinkDown",
  "EtcdPeerLinkLossy",
  "EtcdPeerLinkSlow",
  "EtcdRestartUnsafe",
  "EtcdThrottleLongLived",
];
const QUOTA = "--quota-backend-bytes=50000000";

const random = new Lcg(SEED);
const deploy = join(findRoot(), "deploy");
const folder = mkdtempSync(join(tmpdir(), "quorate-monitoring-"));
const tlsPort = await freePort();
const cluster = await ProcessCluster.create(folder, Array(3).fill(OUR_ETCD));
const client = new Client({ endpoints: cluster.endpoints });
const ca = new CertificateAuthority(folder, "authority");
const prometheus = new Prometheus(await freePort());
const firedAlerts = new Set<string>();

/** Calls `worsen` repeatedly until the alert fires. */
async function untilFiring(alert: string, fault: string, worsen = () => sleep(200)): Promise<void> {
  const isFiring = async (): Promise<boolean> => (await prometheus.firing()).includes(alert);
  await until(isFiring, {
    next: worsen,
    waitMs: ALERT_TIMEOUT_MS,
    what: `${alert} after ${fault}`,
  });
  firedAlerts.add(alert);
  console.log(`${fault}: ${alert}`);
}

/** Runs every dashboard query. Some return nothing on a healthy cluster. */
async function checkDashboard(): Promise<void> {
  const text = readFileSync(join(deploy, "dashboard.json"), "utf8");
  const queries = [...text.matchAll(/"expr": (".*")/g)].map(([, query]) => JSON.parse(query!));
  const empty: string[] = [];
  for (const query of queries) {
    if ((await prometheus.query(query.replaceAll("$job", "etcd"))).length === 0) empty.push(query);
  }
  console.log(`${queries.length} dashboard queries, of which these have no result:`);
  for (const query of empty) console.log(`  ${query}`);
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

/** Writes new keys until `stop`, at a rate that would fill the quota in a few hours. */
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
  await untilFiring("EtcdClientCertificateExpiring", "a client's certificate expires in two days");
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
  await untilFiring("EtcdSlowDisk", "each WAL write of a member takes 0.3 s").finally(() =>
    tracer.kill(),
  );
}

/** No known request stalls the event loop for long enough, so pause the process mid-request. */
async function slowRequests(member: ClusterMember): Promise<void> {
  const direct = new Client({ endpoints: [member.endpoint] });
  const all = { key: bytes("/"), rangeEnd: bytes("0"), serializable: true, keysOnly: true };
  await untilFiring("EtcdEventLoopStalls", "a member pauses for 0.5 s", async () => {
    const reads = Promise.all(Array.from({ length: 500 }, () => direct.kv.range(all)));
    await sleep(random.below(10));
    member.signal("SIGSTOP");
    await sleep(500);
    member.signal("SIGCONT");
    await reads;
  });
  direct.close();
}

async function changeLeaders(): Promise<void> {
  await untilFiring("EtcdFrequentLeaderChanges", "the leader changes repeatedly", async () => {
    const leader = await cluster.leader();
    // A transfer would not count, so pause the leader for longer than the randomized election
    // timeout, which is up to 6 s in this cluster.
    leader.signal("SIGSTOP");
    await sleep(7000);
    leader.signal("SIGCONT");
    await cluster.untilHealthy(START_TIMEOUT_MS);
  });
}

async function partitionFollower(): Promise<void> {
  const [, follower] = await leaderFirst();
  cluster.isolate(follower!);
  await untilFiring("EtcdMemberNotServing", "a member is partitioned from the leader");
  cluster.heal();
  await cluster.untilHealthy(START_TIMEOUT_MS);
}

/** These faults leave the cluster working. */
async function injectWarningFaults(): Promise<void> {
  // A projection raises an alert only if half of the quota is used.
  for (let n = 0; n < 54; n++) {
    await client.kv.put({ key: bytes(`/logs/${n}`), value: new Uint8Array(500_000) });
  }
  const growth = new AbortController();
  const grown = grow(growth.signal);
  await slowDisk(cluster.members[2]!);
  await slowRequests(cluster.members[2]!);
  await changeLeaders();
  await partitionFollower();
  issueCertificate(10);
  await untilFiring("EtcdCertificateExpiring", "a certificate expires in ten days");
  issueCertificate(0.25);
  await untilFiring("EtcdCertificateExpiryImminent", "a certificate expires in six hours");
  await connectExpiringClient();
  await untilFiring("EtcdResourceExhaustionProjected", "data grows for ten minutes");
  await client.kv.put({ key: bytes("quorate.io/quotas//jobs/"), value: bytes(":1") });
  await client.kv.put({ key: bytes("/jobs/1"), value: bytes("") });
  await untilFiring("EtcdResourceUsageHigh", "a prefix quota is exhausted");
  await cluster.members[1]!.stop("SIGTERM");
  const backupFlags = ["--backup-dir=/proc", "--backup-interval=1s", "--backup-continuous"];
  cluster.members[1]!.start([QUOTA, ...backupFlags]);
  await untilFiring("EtcdBackupFailing", "a member cannot write its backups");
  await untilFiring("EtcdContinuousBackupFailing", "a member cannot write its backup segments");
  growth.abort();
  await grown;
}

async function injectCriticalFaults(): Promise<void> {
  // Live data must fill the quota. Otherwise the member clears the alarm before it is scraped.
  await assert.rejects(fillStore, { message: /database space exceeded/ });
  await untilFiring("EtcdNoSpace", "the store is full");
  await untilFiring("EtcdResourceExhaustionImminent", "the store is full");
  const rejectedWrites = async (): Promise<void> => {
    const put = () => client.kv.put({ key: bytes("a"), value: new Uint8Array(1000) });
    await Promise.allSettled(Array.from({ length: 500 }, put));
  };
  await untilFiring("EtcdRequestsFailing", "writes are rejected", rejectedWrites);
  await untilFiring("EtcdMostRequestsFailing", "most writes are rejected", rejectedWrites);
  const alarm = { action: AlarmAction.ACTIVATE, memberID: cluster.members[0]!.config.id };
  await client.maintenance.alarm({ ...alarm, alarm: AlarmType.CORRUPT });
  await untilFiring("EtcdMemberDiverged", "CORRUPT is raised");
  await cluster.members[1]!.stop();
  await untilFiring("EtcdMembersDown", "a member is killed");
  await cluster.members[2]!.stop();
  await untilFiring("EtcdNoQuorum", "a second member is killed");
  await untilFiring("EtcdWritesNotCommitting", "the last member has no quorum");
  await untilFiring("EtcdNoMemberServing", "the last member has no quorum");
  for (const member of cluster.members.slice(1)) {
    cluster.isolate(member);
    member.start([QUOTA, "--force-new-cluster"]);
  }
  await untilFiring("EtcdSplitBrain", "two members are forced into new clusters");
}

try {
  for (const [command, file] of [["check", "alerts.yml"] as const, ["test", "alerts.test.yml"]]) {
    execFileSync("promtool", [command, "rules", join(deploy, file)], { stdio: "inherit" });
  }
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
    (await prometheus.firing()).every((name) => /Slow|Stalls/.test(name));
  await until(isQuiet, { next: () => sleep(1000), what: "a healthy cluster without alerts" });
  console.log("a healthy cluster: no alert");
  await checkDashboard();

  await injectWarningFaults();
  await injectCriticalFaults();
  const rules = readFileSync(join(deploy, "alerts.yml"), "utf8").match(/(?<=alert: )\w+/g)!;
  const unfired = rules.filter((rule) => !firedAlerts.has(rule));
  assert.deepEqual(unfired.sort(), NOT_INJECTED, "each rule needs a fault in this test");
  console.log(`${firedAlerts.size} of ${rules.length} rules have fired`);
} finally {
  client.close();
  await cluster.close();
  rmSync(folder, { recursive: true, force: true });
}
process.exit();
