// Property: whatever a member's status calls restorable restores to the reference model's state.
//
// The check runs the restore code of `etcdutl` on a copy of the member's own files, because members
// need not share a target. It skips a member that has diverged and does not know it yet, and the
// time in which a member cannot know that its target was emptied.

import { readCatalog, type Timeline } from "../../../src/additions/backup/archive-catalog.ts";
import type { Replayer } from "../../../src/additions/backup/replayer.ts";
import { recover } from "../../../src/additions/backup/restore.ts";
import { MemoryDisk } from "../../../src/io/memory-disk.ts";
import { SystemClock } from "../../../src/io/system-clock.ts";
import { attempt, type Task } from "../../../src/io/task.ts";
import type { State } from "../../../src/state/state.ts";
import {
  decodeRangeRequest,
  encodeRangeRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import { describe, keysOf, SimBucket } from "../features/archive.ts";
import { SimRandom } from "../sim-random.ts";
import type { SimCluster } from "./cluster.ts";
import type { Nemesis } from "./nemesis.ts";
import type { SimNode } from "./sim-node.ts";
import { require, Violation } from "./violation.ts";

const RULE = "what the status calls restorable can be restored";
/** A restore costs as much CPU time as several simulated seconds. */
const CHECKS_PER_RUN = 3;
const REQUESTS_PER_RUN = 2;
/** Long enough for a member to notice that it needs a full backup, take it, and add a segment. */
const SETTLE_MS = 20_000;
const ALL_KEYS = decodeRangeRequest(
  encodeRangeRequest({ key: Uint8Array.of(0), rangeEnd: Uint8Array.of(0) }),
);

export function checkBackupsPeriodically(cluster: SimCluster, nemesis: Nemesis): void {
  if (!cluster.plan.features.has("backups")) return;
  const { random } = nemesis;
  for (let count = 0; count < CHECKS_PER_RUN; count++) {
    nemesis.later(random.between(0, cluster.plan.durationMs), () => {
      cluster.whileFrozen(() => checkMember(cluster, random.pick(cluster.nodes)));
    });
  }
  const requests = cluster.world.random.fork("backup requests");
  for (let count = 0; count < REQUESTS_PER_RUN; count++) {
    nemesis.later(requests.between(0, cluster.plan.durationMs), () => {
      const node = requests.pick(cluster.nodes);
      if (node.isReady) node.member!.tasks.spawn("backup request", requestBackup(cluster, node));
    });
  }
}

/** Property: a requested backup has everything that was committed before the request. */
function* requestBackup(cluster: SimCluster, node: SimNode): Task {
  const { revision } = cluster.oracle;
  const saved = yield* attempt(node.member!.additions.backups!.takeNow());
  if (saved instanceof Error || cluster.divergence.hasAffected(node)) return;
  cluster.count("check requested backup");
  if (saved.revision >= revision) return;
  const detail = `m${node.number} saved revision ${saved.revision} instead of ${revision}`;
  cluster.fail(new Violation("a requested backup is current", detail));
}

/** Checks the victim, whose backups are the most likely to be wrong, or else the leader. */
export async function checkBackupsAtEnd(cluster: SimCluster): Promise<void> {
  if (!cluster.plan.features.has("backups")) return;
  if (cluster.victim !== undefined) cluster.runFor(SETTLE_MS);
  await checkMember(cluster, cluster.victim ?? cluster.leader ?? cluster.nodes[0]!);
}

async function checkMember(cluster: SimCluster, node: SimNode): Promise<void> {
  const { backupTarget, divergence, world } = cluster;
  if (!node.isReady || node.member!.status.isQuarantined || divergence.observe(node)) return;
  if (backupTarget.isLossHidden(node, world.nowMs)) return;
  const { archive, ageMs, failing, revision } = node.member!.additions.backups!.health();
  const files = ownFilesOf(cluster, node);
  const timelines = await readCatalog(files);
  const restoreAndCompare = async (
    what: string,
    timeline: Timeline | undefined,
    revision: number,
  ) => {
    cluster.count(`check restorable ${what}`);
    const claim = `m${node.number} reports revision ${revision} for its ${what}`;
    require(timeline !== undefined, RULE, () => `${claim}, but has no such files`);
    const replayer = await restore(files, timeline, revision).catch((error: Error) => {
      throw new Violation(RULE, `${claim}: ${error.message}`);
    });
    const difference = differenceOf(cluster, replayer.state);
    await replayer.close();
    require(difference === undefined, RULE, () => `${claim}, but ${difference}`);
  };
  if (ageMs >= 0 && !failing) {
    const [newest] = timelines.flatMap((timeline) => {
      const backup = timeline.backups.find(
        ({ name }) => name === node.member!.additions.backups!.latest!.name,
      );
      return backup === undefined ? [] : { ...timeline, backups: [backup], runs: [] };
    });
    await restoreAndCompare("full backup", newest, revision);
  }
  if (archive !== undefined && archive.ageMs >= 0 && !archive.failing) {
    const timeline = timelines.find(({ id }) => id === archive.timeline);
    // Retention may have just replaced the reported revision with a newer full backup.
    const oldest = timeline?.backups[0]?.revision ?? 0;
    await restoreAndCompare("archive", timeline, Math.max(archive.revision, oldest));
  }
}

/** Returns the files that the node's latest member has written. */
export function ownFilesOf(cluster: SimCluster, node: SimNode): SimBucket {
  const own = new SimBucket();
  for (const [path, bytes] of cluster.backupTarget.filesOf(node)) {
    if (path.includes(`-${node.memberId?.toString(16)}`)) own.files.set(path, bytes);
  }
  return own;
}

/** Rebuilds the state at `revision`. The caller must close the result. */
export function restore(
  source: SimBucket,
  timeline: Timeline,
  revision: number,
  disk: MemoryDisk = new MemoryDisk(),
): Promise<Replayer> {
  const scratchDir = "/scratch";
  disk.makeDirectory(scratchDir);
  const deps = { source, disk, scratchDir, clock: new SystemClock(), random: new SimRandom(1) };
  return recover({ ...deps, onBadFile() {} }, timeline, { revision });
}

/** Describes the first key that differs from the model at the same revision. */
export function differenceOf({ oracle }: SimCluster, state: State): string | undefined {
  const revision = state.mvcc.currentRevision;
  if (revision > oracle.revision) return `the cluster is only at revision ${oracle.revision}`;
  const found = keysOf(state);
  const { kvs } = oracle.range(ALL_KEYS, revision);
  const expected = new Map(kvs.map((kv) => [Buffer.from(kv.key).toString(), describe(kv)]));
  const key = [...found.keys(), ...expected.keys()].find(
    (key) => found.get(key) !== expected.get(key),
  );
  if (key === undefined) return undefined;
  return `${JSON.stringify(key)} is ${found.get(key)?.slice(0, 30)} instead of ${expected.get(key)?.slice(0, 30)}`;
}
