// Runs the commands of the guides in docs/guides.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { findRoot } from "../../support/repository.ts";
import { eventually } from "../../support/until.ts";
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
  const askPeerPort = (stem: string): Promise<string> =>
    hosts.run(
      "n1",
      `curl -sS --cacert /etc/etcd/pki/ca.crt --cert ${stem}.crt --key ${stem}.key https://10.0.0.11:2380/members`,
    );
  assert.match(await askPeerPort("/etc/etcd/pki/n1"), /peerURLs/);
  await assert.rejects(askPeerPort("/etc/etcd/shop"), /curl: \((35|52|55|56)\)/);
  const status = async (): Promise<string> => (await hosts.tryRun("n1", "etcdctl status")).output;
  assert.doesNotMatch(await status(), /peer port|CAs:/);

  assert.match(await hosts.diagnose("certificates"), /notAfter=/);
  await hosts.runRunbook("certificates", "Rotate the CA", "Renew certificates");
  assert.match(await status(), /CN=etcd-ca \(.*\) is used by:\n( +CN=.*\n)* +CN=shop at .* ago\n/);
  await hosts.run(
    "ca",
    `cd ~/etcd-ca
    openssl x509 -req -in shop.csr -CA ca.crt -CAkey ca.key -extfile shop.ext -out 10.0.0.11:/etc/etcd/renewed.crt`,
  );
  await hosts.run("n1", `${shop.replace("shop.crt", "renewed.crt")} get /shop/open`);
  await eventually(async () => assert.match(await status(), /CN=etcd-ca \(.*\) is unused\n/));
  await hosts.run("n3", "cd /etc/etcd/pki; openssl x509 -in ca.crt -out new; mv new ca.crt");
  await eventually(async () => assert.match(await status(), /no known user\n +not included: n3 /));
  await hosts.runRunbook("certificates", "Retire the old CA");
  await hosts.run("n1", "etcdctl endpoint health");
  // This certificate is still from the old CA.
  await assert.rejects(hosts.run("n1", `${shop} --command-timeout 300ms get /shop/open`));

  await hosts.run("n3", "sed -i /ALLOWED_CN/d /etc/default/etcd; systemctl restart etcd");
  await eventually(async () => assert.match(await status(), /accepted on the peer port of n3\n/));
  assert.match(await hosts.runRunbook("certificates", "Restrict the peer port"), /etcd-member/);
});

test("the backup guide's commands succeed", async (t) => {
  const hosts = hostsFor(t);
  await hosts.startCluster({ ETCD_BACKUP_INTERVAL: "1s" });
  await hosts.run("n1", "etcdctl put saved 1");
  for (const heading of ["Automatic backups", "Manual backups", "Off-site copies"]) {
    await hosts.runGuideSection("backup", heading);
  }
});

test("the upgrade guide's commands upgrade each host", async (t) => {
  const hosts = hostsFor(t);
  await hosts.startCluster();
  // The directory also holds the package for another architecture and Debian's own.
  const packages = "etcd-server_3.7+quorate1_{amd64,arm64}.deb etcd-server_3.4_amd64.deb";
  for (const host of HOST_NAMES) await hosts.run(host, `touch ${packages}`);
  await hosts.runGuideSection("changes", "Before you start");
  const output = await hosts.runGuideSection("changes", "With a package");
  assert.equal(output.match(/installed \S+quorate1_amd64.deb\n/g)?.length, 3);
  assert.equal(output.match(/^UPGRADED$/gm)?.length, 3);

  // n3 now runs a copy from a tarball, which the package would not replace.
  hosts.offline.add("n1").add("n2");
  const program = (version: string): string =>
    `printf '#!/bin/sh\\n# ${version}\\nexec etcd "$@"\\n'`;
  await hosts.run(
    "n3",
    `mkdir -p /usr/local/bin quorate-1/lib/quorate
    ${program("old")} > /usr/local/bin/etcd
    ${program("new")} > quorate-1/etcd
    chmod +x /usr/local/bin/etcd quorate-1/etcd
    printf '#!/bin/sh\\nexec $(basename $0) "$@"\\n' | tee quorate-1/{etcdctl,lib/quorate/koffi.node} > quorate-1/etcdutl
    chmod +x quorate-1/{etcdctl,etcdutl}
    tar cf quorate-1-linux-amd64.tar.xz quorate-1`,
  );
  await assert.rejects(hosts.runGuideSection("changes", "With a package"));
  assert.match(await hosts.runGuideSection("changes", "With a tarball"), /^UPGRADED$/m);
  assert.match(await hosts.run("n3", "cat /usr/local/bin/etcd"), /# new/);
});

test("a typo stops a rolling change, and a member is moved and removed", async (t) => {
  const hosts = hostsFor(t);
  await hosts.startCluster();
  hosts.offline.add("n2").add("n3");
  const pid = await hosts.run("n1", "echo ETCD_MAX_WAL=9 >> /etc/default/etcd; cat pid");
  await assert.rejects(hosts.runGuideSection("changes", "Change a setting"), /error: .*MAX_WAL=/);
  assert.equal(
    await hosts.run("n1", "sed -i s/MAX_WAL=/MAX_WALS=/ /etc/default/etcd; cat pid"),
    pid,
  );
  await hosts.runGuideSection("changes", "Change a setting");
  assert.notEqual(await hosts.run("n1", "cat pid"), pid);
  hosts.offline.clear();

  await hosts.runGuideSection("changes", "Change a member's address");
  assert.match(await hosts.run("n1", "curl -sS http://10.0.0.13:2390/members"), /:2390/);
  await hosts.runGuideSection("changes", "Remove a member", { ":2380": ":2390" });
  hosts.offline.add("n3");
  assert.doesNotMatch(await hosts.run("n1", "etcdctl member list"), /n3/);
});

/** Metrics that a new and healthy cluster without TLS or continuous backup does not have. */
const ABSENT_METRICS = [
  "quorate_backup_continuous_age_seconds",
  "quorate_certificate_expiry_timestamp_seconds",
  "quorate_problems",
  "quorate_resource_exhaustion_seconds",
];

test("the metrics in the monitoring guide, the alerts and the dashboard exist", async (t) => {
  const hosts = hostsFor(t);
  await hosts.startCluster({
    ETCD_BACKUP_DIR: "/var/backups/etcd",
    ETCD_BACKUP_INTERVAL: "1s",
    ETCD_AUDIT_LOG: "/var/lib/etcd/audit",
  });
  assert.match(await hosts.runGuideSection("monitoring", "HTTP endpoints"), /_has_leader 1/);
  await hosts.runGuideSection("monitoring", "In scripts");
  const read = (...path: string[]): string => readFileSync(join(findRoot(), ...path), "utf8");
  const rules = read("deploy", "alerts.yml");
  const page = read("docs", "guides", "monitoring.md");
  const reference = read("docs", "reference", "metrics.md");
  const metrics = await hosts.run(
    "n1",
    "for at in 1 2 3; do curl -fsS http://10.0.0.1$at:2379/metrics; done",
  );
  const texts = `${rules}${page}${read("deploy", "dashboard.json")}`;
  const names = texts.match(/(?<![\w:])(?:etcd|quorate|process)_[a-z_]+[a-z]\b/g)!;
  const absent = [...new Set(names.map((name) => name.replace(/_bucket$/, "")))].filter(
    (name) => !metrics.includes(`\n# TYPE ${name} `),
  );
  assert.deepEqual(absent.sort(), ABSENT_METRICS);
  const definitions = ["api/metrics", "additions", "daemon/telemetry"]
    .map((folder) => read(`src/${folder}/metrics.ts`))
    .join("");
  for (const name of absent) assert.match(definitions, RegExp(`${name}:`));
  for (const [, name] of metrics.matchAll(/# TYPE (quorate_\w+)/g)) {
    assert.ok(reference.includes(`\`${name}\``), `the metrics reference lacks ${name}`);
  }
  const listed = read("docs", "reference", "problems.md");
  for (const [, alert] of rules.matchAll(/alert: (\w+)/g))
    assert.ok(listed.includes(alert!), alert);
});
