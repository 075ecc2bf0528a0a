// Migrates a cluster from etcd to Quorate and back, one member at a time and in place, under read
// and write load. The client history must be linearizable, so no acknowledged write is lost and no
// read is stale.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdtempSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { etcdBinary } from "../../../tools/stock.ts";
import { Workload } from "../../integration/cluster/workload.ts";
import { describe } from "../../model/linearizability/history.ts";
import { findViolation } from "../../model/linearizability/linearizable.ts";
import { findRevisionViolation } from "../../model/linearizability/revisions.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { Lcg } from "../../support/mixed-load.ts";
import { ProcessCluster } from "../../support/process-cluster.ts";
import { programPath } from "../../support/programs.ts";
import { variants } from "../../support/scale.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { atIntervals, until } from "../../support/until.ts";
import { ETCD_35, shortLogFor } from "./mixed-cluster.ts";

const HEALTHY_WITHIN_MS = 60_000;
const KEYS = 24;
const CLIENTS_PER_MEMBER = 3;
const OPERATIONS = 1000;
const OPERATIONS_BETWEEN_REPLACEMENTS = 200;

const root = temporaryDirectory("migration");

/** A cluster cannot return to etcd 3.6, because the migration raises its cluster version. */
const MIGRATIONS = [
  ["3.7", true],
  ["3.6", false],
  ...ETCD_35.map((version) => [version, true] as const),
] as const;

for (const [version, rollsBack] of variants(MIGRATIONS, 1)) {
  test(`a rolling migration from etcd ${version}${rollsBack ? " and back" : ""} is linearizable`, async (context) => {
    const stock = etcdBinary(version);
    const flags = shortLogFor([version]);
    const directory = mkdtempSync(join(root, version));
    const cluster = await ProcessCluster.create(directory, [stock, stock, stock]);
    const workload = new Workload("migrated", KEYS);
    try {
      for (const member of cluster.members) member.start(flags);
      await cluster.untilHealthy(HEALTHY_WITHIN_MS);
      const random = new Lcg(1);
      for (const endpoint of cluster.endpoints) {
        for (let i = 0; i < CLIENTS_PER_MEMBER; i++) {
          workload.run(endpoint, new Lcg(random.below(2 ** 30)));
        }
      }
      for (const program of rollsBack ? [OUR_ETCD, stock] : [OUR_ETCD]) {
        for (const member of cluster.members) {
          const target = workload.completedCount + OPERATIONS_BETWEEN_REPLACEMENTS;
          await until(() => workload.completedCount >= target, atIntervals);
          await member.stop("SIGTERM");
          // The upgrade guide installs nothing unless this succeeds.
          await promisify(execFile)(programPath("etcdutl"), ["doctor", member.config.dataDir]);
          member.start(flags, program);
          await cluster.untilHealthy(HEALTHY_WITHIN_MS);
          const { members } = await member.client.cluster.memberList({});
          assert.equal(members.flatMap(({ clientURLs }) => clientURLs).length, members.length);
        }
        // Each new leader reconsiders the cluster version.
        for (const member of cluster.members) await cluster.makeLeader(member);
      }
      const isEnough = (): boolean => workload.completedCount > OPERATIONS;
      await until(isEnough, { ...atIntervals, what: `${OPERATIONS} operations` });
      await workload.stop();
      await workload.readAll(cluster.endpoints[0]!);
      await cluster.assertEqual();
    } finally {
      await cluster.close();
    }
    const { history } = workload;
    const violation = findViolation(history);
    assert.equal(violation, undefined, violation?.operations.map(describe).join("\n"));
    assert.equal(findRevisionViolation(history), undefined);
    const unknown = history.length - workload.completedCount;
    context.diagnostic(`${workload.completedCount} operations completed, ${unknown} unknown`);
  });
}
