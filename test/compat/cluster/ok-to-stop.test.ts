// `etcdctl member ok-to-stop` guards each step of a migration, from three etcd members to none,
// and reserves its approval on etcd as on Quorate.
// @nightly because each check takes over a second.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { etcdBinary, stockBinaries } from "../../../tools/stock.ts";
import { BARE_ENVIRONMENT, OUR_ETCD } from "../../support/member-process.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { operatorOf } from "./operator.ts";

const root = temporaryDirectory("ok-to-stop");

for (const version of ["3.7", "3.6"] as const) {
  test(`ok-to-stop paces a migration from etcd ${version}`, async (t) => {
    const programs = Array(3).fill(stockBinaries(version)["etcd"]!);
    const cluster = await ProcessCluster.start(mkdtempSync(join(root, version)), programs);
    t.after(() => cluster.close());
    const okToStop = ({ config }: ClusterMember, flag: string) => {
      const args = ["member", "ok-to-stop", config.name, `--endpoints=${cluster.endpoints}`, flag];
      return promisify(execFile)(programPath("etcdctl"), args, { env: BARE_ENVIRONMENT });
    };
    const refusal = { code: 1, stdout: /^NOT OK/ };
    for (const member of cluster.members) {
      const other = cluster.members.find((one) => one !== member)!;
      await okToStop(member, "--wait=1m");
      // An isolated member still responds to clients.
      cluster.isolate(member);
      await assert.rejects(okToStop(other, "--command-timeout=2s"), refusal);
      await member.stop("SIGKILL");
      cluster.heal();
      await okToStop(member, "--wait=1m");
      await assert.rejects(okToStop(other, "--wait=0"), refusal);
      member.start([], OUR_ETCD);
    }
  });
}

for (const version of ["3.7", "3.5.1", "Quorate"] as const) {
  test(`on ${version}, users without permissions get one approval at a time`, async (t) => {
    const programs = Array(3).fill(version === "Quorate" ? OUR_ETCD : etcdBinary(version));
    const directory = mkdtempSync(join(root, version));
    const cluster = await ProcessCluster.start(directory, programs, { flags: ["--bcrypt-cost=4"] });
    t.after(() => cluster.close());
    const { auth } = cluster.members[0]!.client;
    for (const name of ["root", "guest"]) await auth.userAdd({ name, password: "secret" });
    await auth.userGrantRole({ user: "root", role: "root" });
    await auth.authEnable();
    const { ctl } = operatorOf(cluster.members[0]!, {
      ETCDCTL_ENDPOINTS: cluster.endpoints.join(),
      ETCDCTL_USER: "guest:secret",
    });
    const ask = ({ config }: ClusterMember) => ctl(`member ok-to-stop ${config.name}`);
    const answers = await Promise.all(cluster.members.map(ask));
    const isApproved = (_: unknown, index: number) => answers[index]!.startsWith("0 OK");
    const [first, ...alsoApproved] = cluster.members.filter(isApproved);
    assert.ok(first !== undefined && alsoApproved.length === 0, answers.join());
    assert.match(await ask(first), /^0 OK/);
    await first.stop("SIGTERM");
    first.start();
    // This is less than the two minutes after which the approval would expire.
    const next = cluster.members.find((member) => member !== first)!;
    assert.match(await ctl(`member ok-to-stop ${next.config.name} --wait=1m`), /^0 /);
    assert.match(
      await operatorOf(next, { ETCDCTL_USER: "root:secret" }).ctl("get k -w json"),
      /"revision":1,/,
    );
  });
}
