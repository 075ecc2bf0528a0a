// Injects each runbook's failure, then runs its commands. test/e2e/lifecycle.ts combines the
// runbooks on one cluster, and test/e2e/kubeadm-runbooks.ts runs their kubeadm variants.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { existsSync } from "node:fs";
import { test } from "node:test";
import { readRunbookFiles } from "../../../src/io/runbooks.ts";
import { programPath } from "../../support/programs.ts";
import { HOST_NAMES, hostsFor, readDocument } from "./hosts.ts";

const RUNBOOKS = Object.keys(readRunbookFiles()).filter((name) => name !== "README");
const LOSE_DISK = "systemctl kill etcd; rm -rf /var/lib/etcd/default";
const FROM_N3 = "ETCDCTL_ENDPOINTS=10.0.0.13:2379 etcdctl";
const SAVE_BACKUP = `${FROM_N3} snapshot save /var/backups/etcd/manual.db`;

test("quorum-loss ends with three voters and a configuration that restore can use", async (t) => {
  const hosts = hostsFor(t);
  await hosts.startCluster();
  await hosts.run("n1", "etcdctl put kept 1");
  await hosts.run("n2", LOSE_DISK);
  await hosts.run("n3", "systemctl kill etcd");
  await hosts.diagnose("member-does-not-start");
  await hosts.run("n1", "truncate -s 8K /var/lib/etcd/default/member/snap/db");
  await hosts.runRunbook("quorum-loss");
  const members = await hosts.run("n1", "etcdctl member list");
  assert.equal(members.match(/started, n\d, .*, false\n/g)?.length, 3, members);
  for (const host of ["n1", "n2"] as const) {
    const settings = await hosts.run(host, "cat /etc/default/etcd");
    assert.doesNotMatch(settings, /FORCE|ETCD_INITIAL_CLUSTER=(?!.*n3=)/);
  }

  const clusterId = "etcdctl get kept -w fields | grep ClusterID";
  const before = await hosts.run("n1", clusterId);
  await hosts.run("n1", `${SAVE_BACKUP}; etcdctl put kept 2`);
  assert.match(await hosts.diagnose("restore"), /manual\.db/);
  await hosts.runRunbook("restore");
  assert.equal(await hosts.run("n3", `${FROM_N3} get kept`), "kept\n1\n");
  assert.notEqual(await hosts.run("n1", clusterId), before);
});

test("corrupted-member and member-down replace a member", async (t) => {
  const hosts = hostsFor(t);
  await hosts.startCluster();
  await hosts.run("n1", "etcdctl put kept 1");
  await hosts.run(
    "n3",
    `systemctl stop etcd
    dd if=/dev/urandom of=/var/lib/etcd/default/member/snap/db bs=4096 seek=2 count=100 conv=notrunc`,
  );
  assert.match(await hosts.diagnose("corrupted-member"), /fetches the database from a peer/);
  await hosts.diagnose("member-down");
  assert.match(await hosts.runRunbook("member-down", "Replace the member"), /Member +\w+ removed/);
  await hosts.runRunbook("corrupted-member");
  assert.equal(await hosts.run("n3", `${FROM_N3} get kept`), "kept\n1\n");
});

test("accidental-delete recovers keys from the history and from a backup", async (t) => {
  const hosts = hostsFor(t);
  await hosts.startCluster();
  const put = String.raw`printf '%s\n' '' 'put /shop/empty ""' 'put /shop/newer old' \
    'put -- "/shop/a \"b\"\xff" "-x\n\x00\xfe\\ $HOME"' '' '' | etcdctl txn`;
  const lease = "$(etcdctl lease grant 600 | cut -d' ' -f2)";
  const list = "etcdctl get --prefix /shop/ --hex";
  await hosts.run("n1", `${put}; etcdctl put /shop/lock 1 --lease ${lease}; ${SAVE_BACKUP}`);
  await hosts.run("n1", "etcdctl del /shop/lock; etcdctl put /shop/newer new");
  const expected = await hosts.run("n1", list);
  assert.match(expected, /\\xff\n\\x2d\\x78\\x0a\\x00\\xfe\\x5c/);

  await hosts.run("n1", "etcdctl del --prefix /shop/");
  assert.match(await hosts.diagnose("accidental-delete"), /^\d+ .* 0 +3 +\/shop\//m);
  await hosts.runRunbook("accidental-delete", "Revert the prefix");
  assert.equal(await hosts.run("n1", list), expected);

  // The backup has an older value of one key, and a key with a lease.
  await hosts.run("n1", "etcdctl del /shop/ /shop/n");
  await hosts.runRunbook(
    "accidental-delete",
    "Export the keys from a backup",
    "Write the keys back",
  );
  assert.equal(await hosts.run("n1", list), expected);
});

test("database-space, runaway-client and backup-failed", async (t) => {
  const hosts = hostsFor(t);
  await hosts.startCluster({ ETCD_QUOTA_BACKEND_BYTES: "6000000" });
  const grant = "etcdctl role grant-permission shop readwrite /shop/ --prefix";
  await hosts.run("n1", `etcdctl role add shop; ${grant}`);
  const fill = `head -c 700000 /dev/urandom | base64 -w0 > value
    for ((at = 0; at < 9; at++)); do etcdctl put /logs/$at < value || true; done`;
  assert.match(await hosts.run("n1", fill), /database space exceeded/);
  assert.match(await hosts.diagnose("database-space"), /alarm:NOSPACE/);
  assert.match(await hosts.runRunbook("database-space"), /Reclaimed|No NOSPACE alarm is active/);
  await hosts.run("n1", "etcdctl put again 1");

  assert.match(await hosts.diagnose("runaway-client"), /\/logs\//);
  await hosts.runRunbook("runaway-client");
  assert.match(await hosts.run("n1", "etcdctl role get shop"), /Read:\n.*shop.*\nKV Write:\n$/);
  await hosts.run("n1", "etcdctl put limited 1");
  assert.match(await hosts.runRunbook("backup-failed"), /REVISION/);
});

test("if the member cannot be stopped, its data stays in place", async (t) => {
  const hosts = hostsFor(t, { programs: { systemctl: "/bin/false" } });
  const database = "/var/lib/etcd/default/member/snap/db";
  for (const host of HOST_NAMES) await hosts.run(host, `install -D /dev/null ${database}`);
  for (const follow of [
    () => hosts.runRunbook("member-down", "Replace the member"),
    () => hosts.runRunbook("quorum-loss", "Fence the other members"),
    () => hosts.runRunbook("restore", "Stop all members"),
    () => hosts.runGuideSection("sites", "Fence the main site"),
  ]) {
    await assert.rejects(follow(), /systemctl (stop|disable)/);
    for (const host of HOST_NAMES) assert.ok(existsSync(hosts.path(host, database)), `${follow}`);
  }
});

test("on kubeadm, a failed recovery leaves the member stopped, and can be repeated", async (t) => {
  const hosts = hostsFor(t, { deployment: "kubeadm" });
  const manifest = "/etc/kubernetes/manifests/etcd.yaml";
  await hosts.run("n1", `install -D /dev/null ${manifest}`);
  for (let attempt = 0; attempt < 2; attempt++) {
    // The data directory is empty, so there is nothing to recover.
    await assert.rejects(hosts.runRunbook("quorum-loss", "Recover the survivor"), /^Error: .*lib/m);
    assert.ok(!existsSync(hosts.path("n1", manifest)));
  }
});

test("every runbook is listed, has the four sections, and is valid bash", () => {
  for (const name of RUNBOOKS) {
    const text = readDocument("runbooks", name);
    assert.ok(readDocument("runbooks", "README").includes(`[${name}](${name}.md)`), name);
    const sections = ["## Meaning", "## Impact", "## Diagnosis", "## Mitigation"];
    assert.deepEqual(text.match(/^## .*/gm), sections, name);
    const input = [...text.matchAll(/```sh\n(.*?)```/gs)].map(([, block]) => block).join("");
    execFileSync("bash", ["-n"], { input });
  }
});

test("etcdctl runbook prints the runbooks without a cluster", () => {
  const runbook = (...args: string[]) =>
    spawnSync(programPath("etcdctl"), ["runbook", ...args], { encoding: "utf8", cwd: "/" });
  assert.equal(runbook().stdout, readDocument("runbooks", "README"));
  assert.equal(runbook("restore").stdout, readDocument("runbooks", "restore"));
  const { status, stderr } = runbook("../README");
  assert.notEqual(status, 0);
  assert.ok(stderr.includes(`choose one of ${RUNBOOKS.join(", ")}`), stderr);
});
