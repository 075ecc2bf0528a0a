// Runs one real Prometheus for three clusters, an unmodified etcd and unrelated jobs, under
// kube-prometheus's labels. Each alert must name only the affected cluster, with its labels, and
// the dashboard's fleet table must have one row per cluster. Needs Debian's prometheus.
//
//   npm run test:e2e -- monitoring-fleet

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { mkdirSync, mkdtempSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { bytes } from "../../src/client/rpc/bytes.ts";
import { stockPrograms } from "../compat/stock-etcd.ts";
import { killOnExit } from "../support/kill-on-exit.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { CertificateAuthority } from "../support/net/authority.ts";
import { freePort } from "../support/ports.ts";
import { ProcessCluster } from "../support/process-cluster.ts";
import { dashboardPanels, type Labels, Prometheus, withVariables } from "../support/prometheus.ts";
import { eventually } from "../support/until.ts";

const WAIT_MS = 120_000;
const LIVE_BYTES = 100_000;
const CERTIFICATE_DAYS = 100;
/** What a busy host causes by itself. */
const INCIDENTAL = "EtcdSlowDisk|EtcdCpuStarvation|EtcdLink.*|EtcdDegraded";

const folder = mkdtempSync(join(tmpdir(), "quorate-monitoring-fleet-"));
const stockEtcd = stockPrograms("3.7").etcd;
const prometheusPort = await freePort();
const prometheus = new Prometheus(prometheusPort);
const clusters = new Map<string, ProcessCluster>();

async function startCluster(name: string, programs: string[], flags: string[] = []) {
  mkdirSync(join(folder, name));
  const options = { flags, peerLinks: "direct" } as const;
  const cluster = await ProcessCluster.start(join(folder, name), programs, options);
  clusters.set(name, cluster);
  await cluster.members[0]!.client.kv.put({ key: bytes("a"), value: new Uint8Array(LIVE_BYTES) });
  return cluster;
}

function labelsOf(cluster: string): Labels {
  const service = { service: "kube-etcd", endpoint: "http-metrics", container: "etcd" };
  return {
    job: "kube-etcd",
    namespace: "kube-system",
    ...service,
    cluster,
    team: `${cluster}-sre`,
  };
}

/** Waits until exactly these alerts fire. Each is a name and a cluster. */
async function untilAlerts(event: string, ...expected: string[]): Promise<void> {
  await eventually(async () => {
    const alerts = await prometheus.query(`ALERTS{alertname!~"${INCIDENTAL}"}`);
    const names = new Set(
      alerts.map(({ metric }) => `${metric["alertname"]} ${metric["cluster"]}`),
    );
    assert.deepEqual([...names].sort(), expected.toSorted());
    for (const { metric } of alerts) {
      assert.deepEqual({ ...metric, ...labelsOf(metric["cluster"]!) }, metric);
      assert.ok(["instance", "pod", "node"].every((label) => !(label in metric)));
    }
  }, WAIT_MS);
  console.log(`${event}: ${expected.join(", ")}`);
}

/** Returns the table's cells by cluster. Grafana joins the queries by the labels that all have. */
async function fleetTable(): Promise<Record<string, Record<string, string>>> {
  const rows: Record<string, Record<string, string>> = {};
  const { targets } = dashboardPanels().find(({ title }) => title === "Clusters")!;
  for (const { refId, expr } of targets!) {
    const samples = await prometheus.query(expr);
    const names = samples.map(({ metric }) => metric["cluster"]);
    assert.deepEqual(names.sort(), [...clusters.keys()].sort(), expr);
    for (const { metric, value } of samples) {
      const { [refId]: cell = value[1], ...labels } = metric;
      const cluster = labels["cluster"]!;
      assert.deepEqual(labels, labelsOf(cluster));
      rows[cluster] = { ...rows[cluster], [refId]: cell };
    }
  }
  return rows;
}

async function checkHealthyTable(): Promise<void> {
  const versionText = execFileSync(OUR_ETCD, ["--version"], { encoding: "utf8" });
  const version = /^Quorate Version: (.*)/m.exec(versionText)![1];
  const table = await eventually(async () => {
    const rows = await fleetTable();
    for (const [name, cluster] of clusters) {
      const row = rows[name]!;
      assert.equal(row["leader"], `${name}-${(await cluster.leader()).config.name}`);
      if (name === "legacy") continue;
      assert.equal(row["version"], version);
      assert.equal(Math.floor(Number(row["live"]) / LIVE_BYTES), 1);
      assert.match(row["status"]!, /^[01]$/);
    }
    const { shop, pay, test, legacy } = rows;
    assert.match(`${legacy!["status"]} ${legacy!["version"]}`, /^3 etcd 3\.7\./);
    assert.ok(Number(shop!["backup"]) < 60 && Number(pay!["backup"]) < 60);
    assert.deepEqual([test!["backup"], legacy!["backup"]], ["1000000000000", "NaN"]);
    assert.equal(Math.round(Number(test!["certificate"])), CERTIFICATE_DAYS);
    assert.equal(shop!["certificate"], "NaN");
    return rows;
  }, WAIT_MS);
  console.table(table);
}

/** The other panels must show only the selected cluster. Some are empty while it is healthy. */
async function checkPanels(): Promise<void> {
  const empty: string[] = [];
  for (const { title, targets = [] } of dashboardPanels()) {
    if (title === "Clusters") continue;
    for (const { expr } of targets) {
      const samples = await prometheus.query(withVariables(expr, labelsOf("shop")));
      if (samples.length === 0) empty.push(title);
      assert.deepEqual(await prometheus.query(withVariables(expr, labelsOf("absent"))), [], expr);
    }
  }
  assert.deepEqual(
    empty.filter((title) => title !== "Problems"),
    ["Projected exhaustion"],
  );
}

try {
  const backupsOf = (name: string): string => join(folder, `${name}-backups`);
  const { certFile, keyFile } = new CertificateAuthority(folder, "authority").issue("test", {
    days: CERTIFICATE_DAYS,
  });
  const three = Array(3).fill(OUR_ETCD);
  await startCluster("shop", three, [`--backup-dir=${backupsOf("shop")}`, "--backup-continuous"]);
  const pay = await startCluster("pay", three, [
    `--backup-dir=${backupsOf("pay")}`,
    "--backup-interval=5s",
  ]);
  await startCluster(
    "test",
    [OUR_ETCD],
    [
      `--listen-metrics-urls=https://127.0.0.1:${await freePort()}`,
      `--cert-file=${certFile}`,
      `--key-file=${keyFile}`,
    ],
  );
  const legacy = await startCluster("legacy", [stockEtcd]);
  const proxyAddress = `127.0.0.1:${await freePort()}`;
  const proxyFlags = [`--endpoints=${legacy.endpoints}`, `--listen-addr=${proxyAddress}`];
  const proxy = spawn(stockEtcd, ["grpc-proxy", "start", ...proxyFlags], {
    cwd: folder,
    stdio: "ignore",
  });
  killOnExit(proxy);
  const members = [...clusters].flatMap(([name, cluster]) =>
    cluster.members.map(({ endpoint, config }) => ({
      address: endpoint,
      labels: { ...labelsOf(name), pod: `${name}-${config.name}`, node: `node-${config.name}` },
    })),
  );
  // The proxy's own metrics include most of a member's. It forwards /metrics to a member.
  const path = { __metrics_path__: "/proxy/metrics" };
  const unrelated = [
    { address: proxyAddress, labels: { ...labelsOf("legacy"), ...path, job: "etcd-proxy" } },
    { address: proxyAddress, labels: { ...labelsOf("shop"), ...path, job: "node-exporter" } },
    { address: `127.0.0.1:${prometheusPort}`, labels: { job: "etcd-backup-operator" } },
  ];
  await prometheus.start({
    folder,
    targets: [...members, ...unrelated],
    // Remove the `for` durations to save time. promtool tests them.
    editRules: (rules) => rules.replace(/^ +for: .*\n/gm, ""),
  });

  const standing = ["EtcdNoBackups test"];
  await untilAlerts("all are healthy", ...standing);
  await checkHealthyTable();
  await eventually(checkPanels, WAIT_MS);

  proxy.kill("SIGKILL");
  renameSync(backupsOf("pay"), `${backupsOf("pay")}.moved`);
  writeFileSync(backupsOf("pay"), "");
  await untilAlerts("backups stop, and a proxy fails", ...standing, "EtcdBackupFailed pay");
  console.table(await fleetTable());

  for (const member of pay.members) await member.stop();
  standing.push("EtcdUnavailable pay", "EtcdMembersDown pay");
  await untilAlerts("a cluster is lost", ...standing);
  await legacy.members[0]!.stop();
  standing.push("EtcdUnavailable legacy", "EtcdMembersDown legacy");
  await untilAlerts("the unmodified etcd is lost", ...standing);
  await clusters.get("shop")!.members[2]!.stop();
  await untilAlerts(
    "a member is lost",
    ...standing,
    "EtcdMembersDown shop",
    "EtcdMemberUnreachable shop",
  );
  const table = await fleetTable();
  console.table(table);
  assert.deepEqual([table["pay"]!["status"], table["shop"]!["status"]], ["3", "1"]);
} finally {
  for (const cluster of clusters.values()) await cluster.close();
  rmSync(folder, { recursive: true, force: true });
}
process.exit();
