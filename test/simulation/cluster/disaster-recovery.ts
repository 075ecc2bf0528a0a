// The "restore" feature: an operator stops the cluster, deletes the data directories, and restores
// all members from one member's backups. The new cluster runs on the same hosts and keeps using the
// same backup target, where it finds the files of its predecessor. In half of the runs, the
// operator replaces only etcd's files, so the new cluster also finds the old local records.

import { readCatalog, recoverableRanges } from "../../../src/additions/backup/archive-catalog.ts";
import { MemoryDisk } from "../../../src/io/memory-disk.ts";
import { keepingRecords } from "../corruption.ts";
import { restoreMember } from "../restoring.ts";
import { SimCluster } from "./cluster.ts";
import { RECORDS_DELETED } from "./error-log-checker.ts";
import { differenceOf, ownFilesOf, restore } from "./restorable.ts";
import { require } from "./violation.ts";

/** The restored cluster runs for at most this long. */
const DURATION_MS = 15_000;
const RESTORED_PATH = "/restored.db";

/** Returns the restored cluster, which has not started yet, or undefined if there is no backup. */
export async function restoreFromBackups(previous: SimCluster): Promise<SimCluster | undefined> {
  const { plan, world, trace } = previous;
  const random = world.random.fork("disaster");
  const source = random.pick(previous.upNodes);
  // Backups from the time in which a member had diverged unnoticed are wrong.
  if (previous.divergence.hasAffected(source)) return undefined;
  const files = ownFilesOf(previous, source);
  const timeline = (await readCatalog(files)).at(-1);
  const range = timeline && recoverableRanges(timeline).at(-1);
  if (range === undefined) return undefined;
  const revision =
    range.firstBackup.revision + random.below(range.toRevision - range.firstBackup.revision + 1);
  trace.add(`restore revision ${revision} from the backups of m${source.number}`);

  const scratch = new MemoryDisk();
  const replayer = await restore(files, timeline!, revision, scratch);
  const { index } = replayer;
  const difference = differenceOf(previous, replayer.state);
  await replayer.save(RESTORED_PATH);
  await replayer.close();
  require(difference === undefined, "a restore reproduces the history", () => difference!);
  const file = scratch.open(RESTORED_PATH, { mode: "read" });
  const bytes = new Uint8Array(file.sizeBytes());
  file.read(bytes, 0);

  const keepsRecords = random.oneIn(2);
  for (const node of previous.nodes) {
    node.staysDown = true;
    node.kill();
    const { disk } = node.machine;
    const { dataDir } = node.options;
    if (!keepsRecords || node.number > plan.memberCount) disk.remove(dataDir);
  }
  const durationMs = Math.min(plan.durationMs, DURATION_MS);
  const cluster = new SimCluster({ ...plan, durationMs }, trace.isFull, previous);
  cluster.count("recovery restore from a backup");
  cluster.oracle.initFromHistory(cluster.nodes.length, previous.oracle, index);
  if (keepsRecords) cluster.errorLines.allow(RECORDS_DELETED);
  for (const { machine, options } of cluster.nodes) {
    keepingRecords(machine.disk, () => {
      machine.disk.remove(options.dataDir);
      restoreMember(world, machine, { bytes }, options);
    });
  }
  return cluster;
}
