// Runs a real Prometheus against three members with deploy/alerts.yml. A healthy cluster must raise
// no alert, each injected fault must fire its rule, and all queries in deploy/dashboard.json must
// be valid. Takes 15 minutes, because a member needs ten minutes of growth before it projects
// exhaustion. Needs Debian's prometheus, promtool and strace.
//
//   npm run test:e2e -- monitoring

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "node:tls";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { Client } from "../../src/client/rpc/client.ts";
import { AlarmAction, AlarmType } from "../../src/wire/generated/messages/rpc-maintenance.ts";
import { killOnExit } from "../support/kill-on-exit.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { Lcg } from "../support/mixed-load.ts";
import { CertificateAuthority } from "../support/net/authority.ts";
import { freePort } from "../support/ports.ts";
import { type ClusterMember, ProcessCluster } from "../support/process-cluster.ts";
import { findRoot } from "../support/repository.ts";
import { SEED } from "../support/seed.ts";
import { atIntervals, until } from "../support/until.ts";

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
  "EtcdDataMismatch",
  "EtcdDiskStalled",
  "EtcdLeaderLeftBadDisk",
  "EtcdMemberQuarantined",
  "EtcdMemberRepaired",
  "EtcdMemberRestarting",
  "EtcdMemoryExhausted",
  "EtcdMemoryHigh",
  "EtcdPeerLinkDown",
  "EtcdPeerLinkLossy",
  "EtcdPeerLinkOneWay",
  "EtcdPeerLinkSlow",
  "EtcdRestartUnsafe",
  "EtcdThrottleLongLived",
];
const QUOTA = "--quota-backend-bytes=50000000";

const random = new Lcg(SEED);
const deploy = join(findRoot(), "deploy");
const folder = mkdtempSync(join(tmpdir(), "quorate-monitoring-"));
const port = await freePort();
const tlsPort = await freePort();
const cluster = await ProcessCluster.create(folder, Array(3).fill(OUR_ETCD));
const client = new Client({ endpoints: cluster.endpoints });
const ca = new CertificateAuthority(folder, "authority");
const firedAlerts = new Set<string>();

interface Sample {
  readonly metric: Readonly<Record<string, string>>;
  readonly value: readonly [number, string];
}

async function runQuery(query: string): Promise<Sample[]> {
  const url = `http://127.0.0.1:${port}/api/v1/query?query=${encodeURIComponent(query)}`;
  const response = (await (await fetch(url)).json()) as {
    readonly error?: string;
    readonly data?: { readonly result: Sample[] };
  };
  if (response.data === undefined) throw new Error(`${query}: ${response.error}`);
  return response.data.result;
}

async function firing(): Promise<string[]> {
  const alerts = await runQuery('ALERTS{alertstate="firing"}');
  return [...new Set(alerts.map(({ metric }) => metric["alertname"]!))].sort();
}

/** Calls `worsen` repeatedly until the alert fires. */
async function untilFiring(alert: string, fault: string, worsen = () => sleep(200)): Promise<void> {
  const isFiring = async (): Promise<boolean> => (await firing()).includes(alert);
  await until(isFiring, {
    next: worsen,
    waitMs: ALERT_TIMEOUT_MS,
    what: `${alert} after ${fault}`,
  });
  firedAlerts.add(alert);
  console.log(`${fault}: ${alert}`);
}

function startPrometheus(): void {
  const rules = readFileSync(join(deploy, "alerts.yml"), "utf8");
  // Remove the `for` durations to save time. promtool tests them.
  writeFileSync(join(folder, "alerts.yml"), rules.replace(/^ +for: .*\n/gm, ""));
  const config = {
    global: { scrape_interval: "2s", evaluation_interval: "1s" },
    rule_files: ["alerts.yml"],
    scrape_configs: [{ job_name: "etcd", static_configs: [{ targets: cluster.endpoints }] }],
  };
  // JSON is valid YAML.
  writeFileSync(join(folder, "prometheus.yml"), JSON.stringify(config));
  const flags = [
    `--config.file=${folder}/prometheus.yml`,
    `--storage.tsdb.path=${folder}/data`,
    `--web.listen-address=127.0.0.1:${port}`,
    "--log.level=warn",
  ];
  killOnExit(spawn("prometheus", flags, { stdio: ["ignore", "inherit", "inherit"] }));
}

/** Runs every dashboard query. Some return nothing on a healthy cluster. */
async function checkDashboard(): Promise<void> {
  const text = readFileSync(join(deploy, "dashboard.json"), "utf8");
  const queries = [...text.matchAll(/"expr": (".*")/g)].map(([, query]) => JSON.parse(query!));
  const empty: string[] = [];
  for (const query of queries) {
    if ((await runQuery(query.replaceAll("$job", "etcd"))).length === 0) empty.push(query);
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
  const all = { key: bytes("/"), rangeEnd: bytes("0"), serializable: true };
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
    const [, next] = await leaderFirst();
    await cluster.makeLeader(next!);
    await sleep(1000);
  });
}

async function partitionFollower(): Promise<void> {
  const [leader, follower] = await leaderFirst();
  const direct = new Client({ endpoints: [leader!.endpoint] });
  cluster.isolate(follower!);
  await untilFiring(
    "EtcdMemberLagging",
    "a member is partitioned while clients write",
    async () => {
      await Promise.all(Array.from({ length: 500 }, () => direct.kv.put({ key: bytes("a") })));
    },
  );
  await untilFiring("EtcdMemberWithoutLeader", "a member is partitioned from the leader");
  await untilFiring("EtcdMemberNotServing", "a member is partitioned from the leader");
  direct.close();
  cluster.heal();
  await cluster.untilHealthy(START_TIMEOUT_MS);
}

/** These faults leave the cluster working. */
async function injectWarningFaults(): Promise<void> {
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
  // This must come first, because an exhausted prefix quota would fire the same alert.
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
  await untilFiring("EtcdNoLeader", "the last member steps down");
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
  startPrometheus();
  const isScraped = async (): Promise<boolean> => {
    return (await runQuery("sum(up)").catch(() => []))[0]?.value[1] === "3";
  };
  await until(isScraped, { ...atIntervals, what: "Prometheus to scrape three members" });
  await client.kv.put({ key: bytes("a"), value: bytes("1") });
  await sleep(BASELINE_MS);
  // A busy host is slow, and may miss a scrape.
  const isQuiet = async (): Promise<boolean> =>
    (await firing()).every((name) => /Slow|Stalls/.test(name));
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
