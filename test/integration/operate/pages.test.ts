// Runs the commands of the guides in docs/guides.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { findRoot } from "../../support/repository.ts";
import { HOST_NAMES, hostsFor } from "./hosts.ts";

test("cluster setup, then certificate renewal and CA rotation without a restart", async (t) => {
  const hosts = hostsFor(t, { tls: true });
  // Installing the package starts a single-member cluster on each host.
  await Promise.all(HOST_NAMES.map((host) => hosts.startAlone(host)));
  await hosts.runGuide("cluster");
  await hosts.run("ca", "scp ~/etcd-ca/shop.{crt,key} 10.0.0.11:/etc/etcd/");
  const shop = "ETCDCTL_CERT=/etc/etcd/shop.crt ETCDCTL_KEY=/etc/etcd/shop.key etcdctl";
  await hosts.run("n1", `${shop} put /shop/open yes`);
  await assert.rejects(hosts.run("n1", `${shop} get /other`), /permission denied/);

  assert.match(await hosts.diagnose("certificates"), /notAfter=/);
  await hosts.runRunbook(
    "certificates",
    "Rotate the CA",
    "Renew certificates",
    "Retire the old CA",
  );
  await hosts.run("n1", "etcdctl endpoint health");
  // This client's certificate was not renewed.
  await assert.rejects(hosts.run("n1", `${shop} --command-timeout 300ms get /shop/open`));
});

test("the backup guide's commands succeed", async (t) => {
  const hosts = hostsFor(t);
  await hosts.startCluster({ ETCD_BACKUP_INTERVAL: "1s" });
  await hosts.run("n1", "etcdctl put saved 1");
  await hosts.runGuide("backup");
});

test("the upgrade guide's commands upgrade each host and enable a downgrade", async (t) => {
  const hosts = hostsFor(t);
  await hosts.startCluster();
  // The directory also holds the package for another architecture and Debian's own.
  const packages = "etcd-server_3.7+quorate1_{amd64,arm64}.deb etcd-server_3.4_amd64.deb";
  for (const host of HOST_NAMES) await hosts.run(host, `touch ${packages}`);
  const output = await hosts.runGuide("upgrade");
  assert.equal(output.match(/installed \S+quorate1_amd64.deb\n/g)?.length, 3);
  assert.match(output, /Downgrade enable success/);
});

/** Metrics that a healthy cluster without TLS or continuous backup does not have. */
const ABSENT_METRICS = [
  "etcd_debugging_server_alarms",
  "quorate_auto_maintenance_actions_total",
  "quorate_backup_continuous_failing",
  "quorate_certificate_expiry_timestamp_seconds",
  "quorate_client_certificate_expiry_timestamp_seconds",
  "quorate_resource_exhaustion_seconds",
];

test("the metrics in the monitoring guide, the alerts and the dashboard exist", async (t) => {
  const hosts = hostsFor(t);
  await hosts.startCluster({
    ETCD_BACKUP_DIR: "/var/backups/etcd",
    ETCD_BACKUP_INTERVAL: "1s",
    ETCD_AUDIT_LOG: "/var/lib/etcd/audit",
  });
  assert.match(await hosts.runGuide("monitoring"), /etcd_server_has_leader 1/);
  const read = (...path: string[]): string => readFileSync(join(findRoot(), ...path), "utf8");
  const rules = read("deploy", "alerts.yml");
  const page = read("docs", "guides", "monitoring.md");
  const reference = read("docs", "reference", "metrics.md");
  const metrics = await hosts.run(
    "n1",
    "for at in 1 2 3; do curl -fsS http://10.0.0.1$at:2379/metrics; done",
  );
  const texts = `${rules}${page}${read("deploy", "dashboard.json")}`;
  const names = texts.match(/\b(?:etcd|quorate|process)_[a-z_]+[a-z]\b/g)!;
  const absent = [...new Set(names.map((name) => name.replace(/_bucket$/, "")))].filter(
    (name) => !metrics.includes(`\n# TYPE ${name} `),
  );
  assert.deepEqual(absent.sort(), ABSENT_METRICS);
  const definitions = read("src/api/metrics/metrics.ts") + read("src/daemon/telemetry/metrics.ts");
  for (const name of absent) assert.match(definitions, RegExp(`${name}:`));
  for (const [, name] of metrics.matchAll(/# TYPE (quorate_\w+)/g)) {
    assert.ok(reference.includes(`\`${name}\``), `the metrics reference lacks ${name}`);
  }
  for (const [, alert] of rules.matchAll(/alert: (\w+)/g)) assert.ok(page.includes(alert!), alert);
});
