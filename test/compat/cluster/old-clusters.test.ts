// Migrates clusters that have a past: an old version, a full database, v2 keys or a divergence.
// @nightly because it needs several releases of etcd.

import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { rmSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { FLAGS } from "../../../src/config/flags.ts";
import { etcdHasFlag } from "../../../src/config/releases.ts";
import { etcdBinary } from "../../../tools/stock.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import type { ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { eventually } from "../../support/until.ts";
import { type Flavor, load, withCluster } from "./mixed-cluster.ts";
import { operatorOf } from "./operator.ts";

type Three = [ClusterMember, ClusterMember, ClusterMember];

const root = temporaryDirectory("old-clusters");
const three = (flavor: Flavor): Flavor[] => [flavor, flavor, flavor];
const untilLogged = (member: ClusterMember, pattern: RegExp) =>
  member.untilReady(() => pattern.test(member.log), 60_000);

async function restartAs(member: ClusterMember, program: string): Promise<void> {
  await member.stop("SIGTERM");
  member.start([], program);
}

/** Restores each member from the file that `fileOf` names, and starts it with its first binary. */
async function restoreEach(
  cluster: ProcessCluster,
  tool: string,
  fileOf: (name: string) => string,
) {
  const peers = cluster.members.map(({ config }) => `${config.name}=${config.peerUrl}`);
  await Promise.all(cluster.members.map((member) => member.stop()));
  for (const member of cluster.members) {
    const { name, dataDir, peerUrl } = member.config;
    rmSync(dataDir, { recursive: true });
    const flags = [
      `--name=${name}`,
      `--data-dir=${dataDir}`,
      `--initial-cluster=${peers}`,
      `--initial-advertise-peer-urls=${peerUrl}`,
    ];
    execFileSync(tool, ["snapshot", "restore", fileOf(name), ...flags], {
      cwd: dirname(dataDir),
      stdio: "pipe",
    });
    member.start();
  }
  await cluster.untilHealthy();
}

test("etcd 3.4 survives a partial migration, migrates with a full stop, and goes back", async () => {
  await withCluster(root, three("3.4"), [], async (cluster) => {
    const [first, second, third] = cluster.members as Three;
    const { ctl, validate } = operatorOf(second);
    await load(cluster, 1, 200);
    await ctl("user add root:secret");
    await ctl("user grant-role root root");
    await eventually(async () => assert.match(await validate(), /^1 .*stop all members/s));

    await restartAs(first, OUR_ETCD);
    await untilLogged(first, /m2 runs etcd 3\.4/);
    assert.match(await ctl("put a 1"), /^0 /);
    assert.match(await ctl("status"), /^2 CRITICAL: Quorate on m1 cannot join etcd 3\.4/);
    await Promise.all([second.stop(), third.stop()]);
    await untilLogged(first, /"m. is unreachable, m. is unreachable"/);
    assert.match(
      await operatorOf(first).ctl("status"),
      /^2 CRITICAL: m1 is waiting for Quorate to start on m2 and m3/,
    );
    for (const member of cluster.members) await restartAs(member, etcdBinary("3.4"));
    await cluster.untilHealthy();
    await cluster.assertEqual();

    await Promise.all(cluster.members.map((member) => restartAs(member, OUR_ETCD)));
    await cluster.untilHealthy();
    await load(cluster, 2, 200);
    // A new member replays the log, in which etcd 3.4 has left the password unhashed.
    const added = await cluster.add(OUR_ETCD);
    await ctl("auth enable");
    assert.match(await operatorOf(added).ctl("status --user=root:secret"), /^0 HEALTHY/);
    await ctl("auth disable --user=root:secret");
    await cluster.remove(added);
    assert.match(await ctl("downgrade enable 3.4"), /invalid downgrade target/);

    await ctl("put a 3");
    await ctl("snapshot save back.db");
    await restoreEach(cluster, join(dirname(etcdBinary("3.4")), "etcdctl"), () => "back.db");
    await ctl("put b 4");
    assert.equal(await ctl("get a --print-value-only"), "0 3\n");
    assert.equal(await ctl("get b --print-value-only"), "0 4\n");
    await cluster.assertEqual();
  });
});

test("a quorum takes over from etcd 3.4, and does not harm the member that returns", async () => {
  await withCluster(root, three("3.4"), [], async (cluster) => {
    const [first, second, third] = cluster.members as Three;
    for (const member of cluster.members)
      await untilLogged(member, /capabilities for version 3\.4/);
    await load(cluster, 1, 200);
    await Promise.all(cluster.members.map((member) => member.stop("SIGTERM")));
    for (const member of [first, second]) member.start([], OUR_ETCD);
    await first.untilHealthy(30_000);
    const { ctl } = operatorOf(first);
    assert.match(await ctl("put a 1"), /^0 /);

    third.start([], etcdBinary("3.4"));
    await untilLogged(third, /version incompatib|incompatible version|local version is too low/);
    assert.match(await ctl("put a 2"), /^0 /);
    assert.doesNotMatch(third.log, /panic/);
    await restartAs(third, OUR_ETCD);
    await cluster.untilHealthy();
    await cluster.assertEqual();
  });
});

test("tokens are valid on both kinds of member while a cluster migrates from 3.5.1", async () => {
  await withCluster(root, three("3.5.1"), ["--bcrypt-cost=4"], async (cluster) => {
    const [first, second] = cluster.members as Three;
    const { ctl } = operatorOf(first);
    await restartAs(first, OUR_ETCD);
    await cluster.untilHealthy();
    for (const command of ["user add root:secret", "user grant-role root root", "auth enable"])
      await ctl(command);
    const post = (member: ClusterMember, path: string, body: object, token = "") =>
      fetch(`http://${member.endpoint}/v3/${path}`, {
        method: "POST",
        body: JSON.stringify(body),
        headers: token === "" ? {} : { authorization: token },
      });
    for (const [issuer, other] of [
      [first, second],
      [second, first],
    ] as const) {
      const login = await post(issuer, "auth/authenticate", { name: "root", password: "secret" });
      const { token } = (await login.json()) as { token: string };
      for (const member of [other, issuer]) {
        const put = await post(member, "kv/put", { key: "YQ==" }, token);
        assert.equal(put.status, 200, await put.text());
      }
    }
  });
});

test("the survivor of an etcd 3.4 cluster does not wait for the members that it has removed", async () => {
  await withCluster(root, three("3.4"), [], async ({ members }) => {
    const [first, second] = members as Three;
    for (const member of members) await untilLogged(member, /capabilities for version 3\.4/);
    await Promise.all(members.map((member) => member.stop("SIGTERM")));
    first.start(["--force-new-cluster"], OUR_ETCD);
    await first.untilHealthy(30_000);
    await first.stop();
    execFileSync(programPath("etcdutl"), [
      "recover",
      `--data-dir=${second.config.dataDir}`,
      "--yes",
    ]);
    second.start([], OUR_ETCD);
    await second.untilHealthy(30_000);
  });
});

test("a cluster in NOSPACE migrates, and then accepts writes by itself", async () => {
  await withCluster(root, three("3.5.1"), ["--quota-backend-bytes=8000000"], async (cluster) => {
    const [first] = cluster.members as Three;
    const put = () => first.client.kv.put({ key: Buffer.from("k"), value: Buffer.alloc(100_000) });
    await assert.rejects(
      async () => {
        for (;;) await put();
      },
      { message: /database space exceeded/ },
    );
    const { ctl, validate } = operatorOf(first);
    assert.match(await validate("--migration"), /^0 READY.*quota is exhausted/s);
    for (const member of cluster.members) {
      assert.match(await ctl("status"), /^m3 .* etcd 3\.5\.1 +[\d.]+ [kM]B +\d/m);
      assert.match(await ctl(`member ok-to-stop ${member.config.name} --wait=30s`), /^0 /);
      await restartAs(member, OUR_ETCD);
      await cluster.untilHealthy();
    }
    await eventually(put);
    await cluster.assertEqual();
  });
});

test("the rollback check knows which flags each release has", () => {
  for (const release of ["3.4", "3.5.1", "3.5", "3.6"] as const) {
    const run = (...args: string[]) => spawnSync(etcdBinary(release), args, { encoding: "utf8" });
    const [version] = /3\.\d+\.\d+/.exec(run("--version").stdout)!;
    for (const { name } of FLAGS) {
      const isDefined = !run(`--${name}=?`, "--help").stderr.includes("not defined: -");
      assert.equal(etcdHasFlag(version, name), isDefined, `--${name} in ${version}`);
    }
  }
});

test("a file above the quota fails the rollback check, whose advice lets etcd accept writes", async () => {
  const quota = "--quota-backend-bytes=8000000";
  await withCluster(root, ["3.5.1"], [quota], async ({ members }) => {
    const member = members[0]!;
    const { ctl, validate } = operatorOf(member);
    await member.stop("SIGTERM");
    member.start(["--quota-backend-bytes=64000000"], OUR_ETCD);
    await member.untilHealthy(30_000);
    const put = () => member.client.kv.put({ key: Buffer.from("k"), value: Buffer.alloc(100_000) });
    for (let count = 0; count < 100; count++) await put();
    await member.stop("SIGTERM");
    assert.match(
      await validate("--rollback=3.5.1", quota),
      /^1 .*etcdctl reclaim --force.*NOT READY/s,
    );

    member.start(["--quota-backend-bytes=64000000"], OUR_ETCD);
    await member.untilHealthy(30_000);
    assert.match(await ctl("reclaim --force --yes"), /^0 /);
    assert.match(await validate("--rollback", "3.5.1", quota), /^0 READY to go back/);
    await restartAs(member, etcdBinary("3.5.1"));
    await member.untilHealthy(30_000);
    await put();
  });
});

test("the check finds the v2 keys of a running member", async () => {
  await withCluster(root, ["3.5.1"], ["--enable-v2"], async ({ members: [member] }) => {
    const { validate } = operatorOf(member!);
    assert.match(await validate("--migration", "--enable-v2"), /^0 READY/);
    await fetch(`http://${member!.endpoint}/v2/keys/old?value=1`, { method: "PUT" });
    assert.match(await validate("--migration", "--enable-v2"), /^1 .*"\/old".*NOT READY/s);
  });
});

/** Makes the members differ by running `commandOf(name)` before each one's snapshot is saved. */
async function diverge(cluster: ProcessCluster, commandOf: (name: string) => string) {
  const { ctl } = operatorOf(cluster.members[0]!);
  for (const { config } of cluster.members) {
    await ctl(commandOf(config.name));
    await ctl(`snapshot save ${config.name}.db`);
  }
  await restoreEach(cluster, programPath("etcdutl"), (name) => `${name}.db`);
  await ctl("put later v");
}

for (const version of ["3.5.1", "3.7"] as const) {
  test(`a divergence of etcd ${version} is reported, and stops no etcd member`, async () => {
    await withCluster(root, three(version), [], async (cluster) => {
      await diverge(cluster, (name) => `put ${name} v`);
      const [first, middle, best] = cluster.members as Three;
      assert.match(await operatorOf(first).validate("--migration"), /^1 .*their keys differ/s);
      for (const member of [best, middle]) {
        await restartAs(member, OUR_ETCD);
        await untilLogged(member, /members have diverged/);
        const { ctl } = operatorOf(member);
        assert.match(await ctl("status"), /^2 CRITICAL: members have diverged/);
        await untilLogged(member, /rejecting requests for keys/);
        assert.match(await ctl("get later --command-timeout=1s"), /members have different data/);
        assert.match(await operatorOf(first).ctl("put a b"), /^0 /);
        await restartAs(member, etcdBinary(version));
        await cluster.untilHealthy();
      }
    });
  });
}

test("a member that differs only in a lease is found by the check, and repaired afterward", async () => {
  await withCluster(root, three("3.5.1"), [], async (cluster) => {
    await diverge(cluster, (name) => (name === "m3" ? "lease grant 9999" : "get a"));
    const third = cluster.members[2]!;
    const { ctl, validate } = operatorOf(third);
    assert.match(await validate("--migration"), /^1 .*leases differ \(m1 and m2 vs\. m3\)/s);
    await Promise.all(cluster.members.map((member) => restartAs(member, OUR_ETCD)));
    await untilLogged(third, /members have diverged/);
    await eventually(async () => assert.match(await ctl("lease list"), /^0 found 0 leases/));
  });
});
