// Each page of docs/operate: the test makes the trouble, then runs the commands of the page.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { findRoot } from "../tidy/source-file.ts";
import { Hosts } from "./hosts.ts";

/** Loses the data of a member. */
const LOSE = "systemctl kill etcd; rm -rf /var/lib/etcd/default";
const FROM_N3 = "ETCDCTL_ENDPOINTS=10.0.0.13:2379 etcdctl";

test("a cluster with TLS and users, and certificates that are replaced while it runs", async () => {
  const hosts = new Hosts();
  // The installation has started a member of its own on each machine.
  for (const host of ["n1", "n2", "n3"] as const) await hosts.startAlone(host);
  await hosts.runPage("cluster");
  const client =
    "export ETCDCTL_CACERT=/etc/etcd/pki/ca.crt ETCDCTL_ENDPOINTS=https://10.0.0.11:2379";
  const as = (user: string): string => `${client} ETCDCTL_USER="${user}"; etcdctl`;
  const allowed = await hosts.run("n1", `${as("shop:another password")} get /shop/open`);
  assert.match(allowed, /yes/);
  await assert.rejects(
    hosts.run("n1", `${as("shop:another password")} get /other`),
    /permission denied/,
  );
  const output = await hosts.runPage("certificates");
  assert.match(output, /notAfter=/);
  await hosts.run("n1", `${as("root:a long password")} put after new-certificate`);
});

test("backups, and the restore of one on all members", async () => {
  const hosts = new Hosts();
  await hosts.startCluster({ ETCD_BACKUP_INTERVAL: "1s" });
  await hosts.run("n1", "etcdctl put saved 1");
  await hosts.runPage("backup");
  assert.match(await hosts.run("n1", "etcdctl get saved"), /saved\n1/);
});

test("the quota is full", async () => {
  const hosts = new Hosts();
  await hosts.startCluster({ ETCD_QUOTA_BACKEND_BYTES: "6000000" });
  const fill = `head -c 700000 /dev/urandom | base64 -w0 > value
    for ((at = 0; at < 9; at++)); do etcdctl put /logs/$at < value || true; done`;
  assert.match(await hosts.run("n1", fill), /database space exceeded/);
  const output = await hosts.runPage("no-space");
  assert.match(output, /alarm:NOSPACE.*(Reclaimed|No NOSPACE alarm is active)/s);
  await hosts.run("n1", "etcdctl put again 1");
});

test("a client gone wild", async () => {
  const hosts = new Hosts();
  await hosts.startCluster();
  await hosts.run("n1", "for at in 1 2 3; do etcdctl put /busy $at; done");
  const grant = "etcdctl role grant-permission shop readwrite /shop/ --prefix";
  await hosts.run("n1", `etcdctl role add shop; ${grant}`);
  assert.match(await hosts.runPage("wild-client"), /3 writes/);
  assert.match(await hosts.run("n1", "etcdctl role get shop"), /Read:\n.*shop.*\nKV Write:\n$/);
  await hosts.run("n1", "etcdctl put limited 1");
});

test("a member is gone for good", async () => {
  const hosts = new Hosts();
  await hosts.startCluster();
  await hosts.run("n1", "etcdctl put kept 1");
  await hosts.run("n3", LOSE);
  assert.match(await hosts.runPage("lost-member"), /Member +\w+ removed/);
  assert.match(await hosts.run("n3", `${FROM_N3} get kept`), /kept\n1/);
});

test("most members are gone for good", async () => {
  const hosts = new Hosts();
  await hosts.startCluster();
  await hosts.run("n1", "etcdctl put kept 1");
  for (const host of ["n2", "n3"] as const) await hosts.run(host, LOSE);
  assert.match(await hosts.runPage("lost-majority"), /promoted/);
  const two = "ETCDCTL_ENDPOINTS=10.0.0.11:2379,10.0.0.12:2379 etcdctl";
  assert.match(await hosts.run("n1", `${two} endpoint health; ${two} get kept`), /kept\n1/);
});

test("a damaged member", async () => {
  const hosts = new Hosts();
  await hosts.startCluster();
  await hosts.run("n1", "etcdctl put kept 1");
  const damage = `systemctl stop etcd
    cd /var/lib/etcd/default/member/snap
    dd if=/dev/urandom of=db bs=4096 seek=2 count=100 conv=notrunc`;
  await hosts.run("n3", damage);
  assert.match(await hosts.runPage("damaged-member"), /member remove/);
  assert.match(await hosts.run("n3", `${FROM_N3} get kept`), /kept\n1/);
});

test("an upgrade, and what a downgrade needs", async () => {
  const hosts = new Hosts();
  await hosts.startCluster();
  assert.match(await hosts.runPage("upgrade"), /Downgrade enable success/);
});

/** Metrics that a healthy cluster without TLS does not have. */
const ABSENT = [
  "etcd_debugging_server_alarms",
  "quorate_certificate_expiry_timestamp_seconds",
  "quorate_limit_reached_seconds",
  "quorate_self_care_actions_total",
];

test("what monitoring asks, and the metrics that alerts and pages name", async () => {
  const hosts = new Hosts();
  await hosts.startCluster({
    ETCD_BACKUP_DIR: "/var/backups/etcd",
    ETCD_BACKUP_INTERVAL: "1s",
    ETCD_AUDIT_LOG: "/var/lib/etcd/audit",
  });
  assert.match(await hosts.runPage("monitoring"), /etcd_server_has_leader 1/);
  const read = (...path: string[]): string => readFileSync(join(findRoot(), ...path), "utf8");
  const rules = read("deploy", "alerts.yml");
  const page = read("docs", "operate", "monitoring.md");
  const metrics = await hosts.run(
    "n1",
    "for at in 1 2 3; do curl -fsS http://10.0.0.1$at:2379/metrics; done",
  );
  const texts = `${rules}${page}${read("deploy", "dashboard.json")}`;
  const names = texts.match(/\b(?:etcd|quorate|process)_[a-z_]+[a-z]\b/g)!;
  const absent = [...new Set(names.map((name) => name.replace(/_bucket$/, "")))].filter(
    (name) => !metrics.includes(`\n# TYPE ${name} `),
  );
  assert.deepEqual(absent.sort(), ABSENT);
  const rows = read("src/api/metrics/metrics.ts") + read("src/cmd/etcd/metric-rows.ts");
  for (const name of absent) assert.match(rows, RegExp(`${name}:`));
  for (const [, name] of metrics.matchAll(/# TYPE (quorate_\w+)/g)) {
    assert.ok(page.includes(`\`${name}\``), `the manual does not explain ${name}`);
  }
  for (const [, alert] of rules.matchAll(/alert: (\w+)/g)) assert.ok(page.includes(alert!), alert);
  for (const [, file] of rules.matchAll(/page: (\S+)/g)) read(file!);
});

test("every page is listed", () => {
  const folder = join(findRoot(), "docs", "operate");
  const index = readFileSync(join(folder, "README.md"), "utf8");
  const pages = readdirSync(folder).filter((name) => name !== "README.md");
  for (const name of pages) assert.ok(index.includes(`(${name})`), `${name} is not in the index`);
});
