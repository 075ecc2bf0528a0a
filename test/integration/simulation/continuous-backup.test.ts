// Random histories with leader changes, kills, partitions and outages of the backup destination.
// A restore to a random revision or time must equal the model. To run one history, pass
// `-t "seed N$"`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { readCatalog, recoverableRanges } from "../../../src/additions/backup/archive-catalog.ts";
import type { State } from "../../../src/state/state.ts";
import { encodeCompactionEntry } from "../../../src/wire/generated/messages/quorate.ts";
import { encodeAuthRoleAddRequest } from "../../../src/wire/generated/messages/rpc-auth.ts";
import { encodeLeaseGrantRequest } from "../../../src/wire/generated/messages/rpc-lease.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import { CONTINUOUS_BACKUP } from "../../simulation/features/archive.ts";
import { SimRandom } from "../../simulation/sim-random.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { overrideLimits } from "../../support/override-limits.ts";
import { scaled } from "../../support/scale.ts";

const STEPS = 120;
const RESTORES = 5;
/** The documented bound for a restore to a time. */
const MAX_TIME_ERROR_MS = 10_000;

/** A lease or role, which exists in every state from the entry that created it. */
interface Creation {
  readonly index: number;
  readonly exists: (state: State) => boolean;
}

function write(cluster: TestCluster, random: SimRandom, creations: Creation[]): void {
  const { running } = cluster;
  if (running.length === 0) return;
  const member = running[random.below(running.length)]!;
  const propose = (field: number, body: Uint8Array, exists?: Creation["exists"]): void => {
    member.admission.chain.writeInternal(field, body, {
      settle: ({ index, error }) => void (exists && !error && creations.push({ index, exists })),
      fail() {},
    });
  };
  const key = `key${random.below(20)}`;
  const id = BigInt(1 + random.below(2 ** 40));
  const choice = random.below(20);
  if (choice === 0) cluster.delete(member, key, `${key}5`);
  else if (choice === 1) {
    const revision = member.mvcc.currentRevision - random.below(10);
    propose(RequestField.Compaction, encodeCompactionEntry({ revision }));
  } else if (choice === 2) {
    cluster.grant(member, id, 3);
    cluster.put(member, key, "expires", undefined, id);
  } else if (choice === 3) {
    const request = encodeLeaseGrantRequest({ id, ttl: 100_000 });
    propose(RequestField.LeaseGrant, request, ({ leases }) => leases.exists(id));
  } else if (choice === 4) {
    const request = encodeAuthRoleAddRequest({ name: `${id}` });
    propose(RequestField.AuthRoleAdd, request, ({ authStore }) => !!authStore.role(`${id}`));
  } else cluster.put(member, key, `${id}`.repeat(1 + random.below(10)));
}

async function checkHistory(seed: number): Promise<void> {
  const random = new SimRandom(seed);
  const size = seed % 5 === 0 ? 1 : 3;
  const hasOutages = seed % 3 > 0;
  overrideLimits({
    MAX_BATCH_SEGMENTS: 2 + (seed % 4),
    MAX_DIRECTORY_FILES: 6,
    MAX_ARCHIVE_QUEUE_BYTES: hasOutages && random.oneIn(2) ? 4000 : undefined,
  });
  const cluster = TestCluster.started({
    seed,
    size,
    archive: true,
    options: {
      backup: {
        ...CONTINUOUS_BACKUP,
        intervalMs: random.oneIn(2) ? 20_000 : 3_600_000,
      },
      snapshotCount: 5 + random.below(100),
      snapshotCatchupEntries: 5 + random.below(100),
    },
  });
  const creations: Creation[] = [];
  const stopped = new Set<number>();
  const repair = (): void => {
    cluster.world.network.heal();
    for (const node of stopped) cluster.start(node);
    stopped.clear();
  };
  for (let step = 0; step < STEPS; step++) {
    for (let count = random.below(6); count > 0; count--) write(cluster, random, creations);
    cluster.world.runFor(random.below(random.oneIn(20) ? 8000 : 600));
    const { leader } = cluster;
    const node = leader && random.oneIn(2) ? cluster.numberOf(leader) : 1 + random.below(size);
    const fault = random.below(30);
    if (fault < 2 && !stopped.has(node)) {
      if (fault === 0) cluster.kill(node);
      else cluster.crash(node);
      stopped.add(node);
    } else if (fault === 2) cluster.world.network.isolate(BigInt(node));
    else if (fault < 7) repair();
    else if (fault < 9 && hasOutages) {
      cluster.archive.bucket.status = (["up", "up", "down", "lossy", "hanging"] as const)[
        random.below(5)
      ]!;
    }
  }
  repair();
  cluster.archive.bucket.status = "up";
  cluster.world.runFor(20_000);
  cluster.archive.awaitArchived();

  const check = (state: State): void => {
    for (const { index, exists } of creations) {
      assert.equal(exists(state), index <= state.appliedIndex, `the creation at index ${index}`);
    }
  };
  const lastRevision = cluster.member(1).mvcc.currentRevision;
  assert.equal(await cluster.archive.restore(undefined, check), lastRevision);
  const timelines = await readCatalog(cluster.archive.bucket);
  assert.equal(timelines.length, 1);
  const ranges = recoverableRanges(timelines[0]!);
  if (!hasOutages) assert.equal(ranges.length, 1, "only an outage may cause a gap");
  for (let count = 0; count < RESTORES; count++) {
    const revision = 1 + random.below(lastRevision);
    const restored = cluster.archive.restore({ revision }, check);
    if (ranges.some((one) => one.firstBackup.revision <= revision && revision <= one.toRevision)) {
      await restored;
    } else await assert.rejects(restored, /the last recoverable point is revision \d+/);
  }
  for (const { fromMs, toMs } of ranges.flatMap(({ periods }) => periods)) {
    const unixMs = fromMs + random.below(toMs - fromMs + 1);
    const revision = await cluster.archive.restore({ unixMs }, check);
    const timeOf = (at: number): number | undefined => cluster.archive.history.get(at)?.unixMs;
    // A watcher may get an event slightly after the entry was applied.
    assert.ok((timeOf(revision) ?? 0) <= unixMs + 100, "the restore contains a later write");
    assert.ok(
      (timeOf(revision + 1) ?? Infinity) > unixMs - MAX_TIME_ERROR_MS,
      "the restore is too old",
    );
  }
  assert.deepEqual([...cluster.archive.badFiles], []);
}

for (let seed = 1; seed <= scaled(3, 200); seed++) {
  test(`a restore equals the model, seed ${seed}`, () => checkHistory(seed));
}
