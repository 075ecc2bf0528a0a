// `etcdctl member ok-to-stop` guards each step of a migration, from three etcd members to none.
// @nightly because each check takes over a second.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { stockBinaries } from "../../../tools/stock.ts";
import { BARE_ENVIRONMENT, OUR_ETCD } from "../../support/member-process.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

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
