// A mixed cluster compares HashKV, whose quirks must not be reported as corruption.
// @nightly because it has to wait for the periodic comparisons.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import type { Client } from "../../../src/client/rpc/client.ts";
import { SimRandom } from "../../simulation/sim-random.ts";
import type { ClusterMember } from "../../support/process-cluster.ts";
import { SEED } from "../../support/seed.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { withCluster } from "./mixed-cluster.ts";

/** A member compares HashKV one interval after it starts, and then at most every 30 s. */
const CHECK_FLAGS = ["--consistency-check-interval=1s"];
/** Long enough for that first comparison, and for those that would confirm a mismatch. */
const CHECK_MS = 8000;
const RESTARTS = 6;
const QUEUE = { key: Buffer.from("/queue/"), rangeEnd: Buffer.from("/queue0") };
const ALERT = /.*(members have diverged|database is corrupted|alarm raised).*/;

const root = temporaryDirectory("false-alarms");

/**
 * Fills, drains and compacts a queue. Half of the rounds end with no live key, because HashKV then
 * depends on how far the compaction has progressed.
 */
async function fillAndDrain({ kv }: Client, random: SimRandom): Promise<void> {
  for (let batch = random.below(20); batch >= 0; batch--) {
    const success = Array.from({ length: 100 }, (_, n) => ({
      requestPut: { key: Buffer.from(`/queue/${batch % 5}/${n}`), value: Buffer.from("job") },
    }));
    await kv.txn({ success });
  }
  await sleep(random.below(1000));
  const { header } = await kv.deleteRange(QUEUE);
  await kv.put({ key: Buffer.from("/queue/last") });
  if (random.oneIn(2)) await kv.deleteRange(QUEUE);
  await kv.compact({ revision: header!.revision, physical: random.oneIn(2) });
  await sleep(random.below(1000));
}

for (const version of ["3.7", "3.5.1"] as const) {
  test(`compactions and restarts cause no alarm with etcd ${version}, seed ${SEED}`, async () => {
    await withCluster(root, ["ours", "ours", version], [], async (cluster) => {
      const random = new SimRandom(SEED);
      const [ours, , etcd] = cluster.members as [ClusterMember, ClusterMember, ClusterMember];
      const restart = async (member: ClusterMember, signal: NodeJS.Signals): Promise<void> => {
        await member.stop(signal);
        member.start(member === etcd ? [] : CHECK_FLAGS);
        await cluster.untilHealthy();
      };

      // After a compaction to revision 0, a member that restarts reports a compact revision of -1.
      await ours.client.kv.compact({ revision: 0 });
      await ours.client.kv.put({ key: Buffer.from("/queue/first") });
      await restart(etcd, "SIGTERM");
      await restart(ours, "SIGTERM");
      await sleep(CHECK_MS);

      for (let count = 0; count < RESTARTS; count++) {
        await restart(cluster.members[count % 3]!, random.oneIn(2) ? "SIGTERM" : "SIGKILL");
        const endMs = performance.now() + CHECK_MS;
        while (performance.now() < endMs) await fillAndDrain(ours.client, random);
        assert.deepEqual((await ours.client.maintenance.alarm({})).alarms, []);
      }
      for (const { config } of cluster.members) {
        assert.equal(ALERT.exec(readFileSync(`${config.dataDir}.log`, "utf8"))?.[0], undefined);
      }
    });
  });
}
