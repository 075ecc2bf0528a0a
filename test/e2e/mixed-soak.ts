// Checks for false corruption reports in a cluster that is being migrated. Two Quorate members and
// one etcd member run with the default checks while a queue is filled, drained and compacted, and
// while members restart. No member may raise an alarm, report a divergence or quarantine itself.
// Needs Go.
//
//   npm run test:e2e -- mixed-soak [MINUTES] [SEED] [RELEASE]    default: 60, a random seed, 3.7

import assert from "node:assert/strict";
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../src/client/rpc/client.ts";
import { type EtcdRelease, etcdBinary } from "../../tools/stock.ts";
import { SimRandom } from "../simulation/sim-random.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { ProcessCluster } from "../support/process-cluster.ts";
import { SEED } from "../support/seed.ts";

const [minutes = 60, seed = SEED] = process.argv.slice(3).map(Number);
const TIMEOUT_MS = 120_000;
/** Longer than the 10 s after which a restarted member first compares itself with the others. */
const RESTART_EVERY_MS = 45_000;
const QUEUE = { key: Buffer.from("/queue/"), rangeEnd: Buffer.from("/queue0") };
const ALERT = /members have diverged|database is corrupted|alarm raised/;

console.log(`seed ${seed}`);
const random = new SimRandom(seed);
const directory = mkdtempSync(join(tmpdir(), "quorate-mixed-soak-"));
const cluster = await ProcessCluster.create(directory, [
  OUR_ETCD,
  OUR_ETCD,
  etcdBinary((process.argv[5] ?? "3.7") as EtcdRelease),
]);
const client = new Client({ endpoints: cluster.endpoints });

/**
 * Fills, drains and compacts the queue. Half of the rounds end with no live key, because HashKV
 * then depends on how far the compaction has progressed.
 */
async function fillAndDrain(): Promise<void> {
  for (let batch = random.below(20); batch >= 0; batch--) {
    const success = Array.from({ length: 100 }, (_, n) => ({
      requestPut: { key: Buffer.from(`/queue/${batch % 5}/${n}`), value: Buffer.from("job") },
    }));
    await client.kv.txn({ success });
  }
  await sleep(random.below(2000));
  const { header } = await client.kv.deleteRange(QUEUE);
  await client.kv.put({ key: Buffer.from("/queue/last") });
  if (random.oneIn(2)) await client.kv.deleteRange(QUEUE);
  await client.kv.compact({ revision: header!.revision, physical: random.oneIn(2) });
  await sleep(random.below(1000));
}

async function restartOne(): Promise<void> {
  const member = random.pick(cluster.members);
  await member.stop(random.oneIn(2) ? "SIGTERM" : "SIGKILL");
  member.start();
  await cluster.untilHealthy(TIMEOUT_MS);
}

try {
  for (const member of cluster.members) member.start();
  await cluster.untilHealthy(TIMEOUT_MS);
  // After a compaction to revision 0, an etcd member that restarts reports a compact revision of
  // -1. The consistency check must tolerate that.
  await client.kv.compact({ revision: 0 });
  await client.kv.put({ key: Buffer.from("/queue/first") });
  await cluster.members[2]!.stop("SIGTERM");
  cluster.members[2]!.start();
  await sleep(RESTART_EVERY_MS);
  const endMs = performance.now() + minutes * 60_000;
  const counts = { rounds: 0, failedRounds: 0, restarts: 0 };
  while (performance.now() < endMs) {
    const restartMs = performance.now() + RESTART_EVERY_MS;
    while (performance.now() < restartMs) {
      counts.rounds++;
      // A request that was in flight to a killed member has an unknown outcome.
      await fillAndDrain().catch((error: Error) => {
        counts.failedRounds++;
        console.log(`round ${counts.rounds}: ${error.message}`);
      });
    }
    assert.deepEqual((await client.maintenance.alarm({})).alarms, []);
    await restartOne();
    counts.restarts++;
  }
  for (const { config } of cluster.members) {
    const [alert] = ALERT.exec(readFileSync(`${config.dataDir}.log`, "utf8")) ?? [];
    assert.equal(alert, undefined, `see ${config.dataDir}.log`);
  }
  console.log(`no alarm in ${minutes} minutes: ${JSON.stringify(counts)}`);
  rmSync(directory, { recursive: true });
} finally {
  client.close();
  await cluster.close();
}
