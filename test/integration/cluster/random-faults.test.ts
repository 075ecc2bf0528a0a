// Injects one fault per round into a three-process cluster under read and write load. The client
// history must be linearizable, no acknowledged write may be lost, and all members must end up with
// the same data.

import assert from "node:assert/strict";
import { test } from "node:test";
import { describe } from "../../model/linearizability/history.ts";
import { findViolation } from "../../model/linearizability/linearizable.ts";
import { findRevisionViolation } from "../../model/linearizability/revisions.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { Lcg } from "../../support/mixed-load.ts";
import { ProcessCluster } from "../../support/process-cluster.ts";
import { SEED } from "../../support/seed.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { FAULTS, restore } from "./faults.ts";
import { Workload } from "./workload.ts";

const ROUNDS = Number(process.env["QUORATE_FAULT_ROUNDS"] ?? 9);
const PROGRAMS = process.env["QUORATE_FAULT_PROGRAMS"]?.split(",") ?? Array(3).fill(OUR_ETCD);
const KEYS = 6;
const CLIENTS_PER_MEMBER = 2;
const HEALTHY_WITHIN_MS = 60_000;
const FLAGS = [
  // Short timeouts, so that elections happen within a two-second fault.
  "--heartbeat-interval=50",
  "--election-timeout=500",
  // Small values, so that a member needs a snapshot after being down.
  "--snapshot-count=200",
  "--snapshot-catchup-entries=50",
];

const root = temporaryDirectory("faults");

test(`the history stays linearizable across ${ROUNDS} faults (seed ${SEED})`, async (context) => {
  const cluster = await ProcessCluster.create(root, PROGRAMS as string[]);
  const random = new Lcg(SEED);
  let operations = 0;
  try {
    for (const member of cluster.members) member.start(FLAGS);
    await cluster.untilHealthy(HEALTHY_WITHIN_MS);
    for (let round = 0; round < ROUNDS; round++) {
      const fault = FAULTS[round < FAULTS.length ? round : random.below(FAULTS.length)]!;
      const workload = new Workload(`round${round}`, KEYS);
      for (const endpoint of cluster.endpoints) {
        for (let i = 0; i < CLIENTS_PER_MEMBER; i++)
          workload.run(endpoint, new Lcg(random.below(2 ** 30)));
      }
      await fault.inject(cluster, random);
      // Heal the network and restart the members that are down.
      restore(cluster, FLAGS);
      await cluster.untilHealthy(HEALTHY_WITHIN_MS);
      await workload.stop();
      await workload.readAll(cluster.endpoints[random.below(cluster.endpoints.length)]!);
      operations += workload.completedCount;
      const where = `round ${round} (${fault.name}), seed ${SEED}`;
      const violation = findViolation(workload.history);
      const unexplained = violation?.operations.map(describe).join("\n");
      assert.equal(violation, undefined, `${where}: not linearizable:\n${unexplained}`);
      assert.equal(findRevisionViolation(workload.history), undefined, where);
    }
    await cluster.assertEqual();
    context.diagnostic(`${operations} operations completed`);
    assert.ok(operations > ROUNDS * 20, `only ${operations} operations completed`);
  } finally {
    await cluster.close();
  }
});
