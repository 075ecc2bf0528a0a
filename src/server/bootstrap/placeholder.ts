// The placeholder database on which a member runs while it is quarantined, that is, while it waits
// for a peer to replace its corrupted database (integrity/quarantine.ts). Raft and the peer
// transport need the membership, which normally comes from the database. The placeholder contains
// only the membership, taken from the `.snap` file at which the log begins. Replaying the log then
// applies the later membership changes.

import { Job } from "../../base/job.ts";
import { latin1Bytes } from "../../base/latin1.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import type { Disk } from "../../io/io.ts";
import { encodeMember, idText } from "../../state/members.ts";
import type { Backend } from "../../storage/backend.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { Bucket, ClusterKey, MEMBER_REMOVED } from "../../storage/schema.ts";
import { readLogSteps, type WalSnapshot } from "../../storage/wal/read-log.ts";
import { membersFromWal, snapFileMembers } from "../snapshots/logged-members.ts";

/**
 * Returns the path of the placeholder. The next startup removes the file, because its name begins
 * with "tmp".
 */
export function placeholderPath({ snapDirectory }: DataDir): string {
  return `${snapDirectory}/tmp-placeholder.db`;
}

/**
 * Fills an empty placeholder with the membership at `snapshot`.
 *
 * @throws UnusableDataError if that membership is unknown
 */
export function fillPlaceholder(
  backend: Backend,
  disk: Disk,
  dataDir: DataDir,
  snapshot: WalSnapshot,
): void {
  const membership = snapFileMembers({ disk, snapDirectory: dataDir.snapDirectory, snapshot });
  if (membership === undefined) {
    throw new UnusableDataError(
      `the database was corrupted and has been moved to ${dataDir.corruptedPath}, and the log ` +
        "does not contain the membership",
    );
  }
  for (const member of membership.members) {
    backend.put(Bucket.members, latin1Bytes(idText(member.id)), encodeMember(member));
  }
  for (const id of membership.removed) {
    backend.put(Bucket.membersRemoved, latin1Bytes(idText(id)), MEMBER_REMOVED);
  }
  if (membership.version !== undefined) {
    backend.put(Bucket.cluster, ClusterKey.clusterVersion, latin1Bytes(membership.version));
  }
  backend.resetApplied(snapshot.index, snapshot.term);
}

/**
 * Reports whether the log shows a working cluster with other members, from which this member could
 * fetch a healthy database.
 * @throws WalError, SnapError
 */
export function hasPeers(
  disk: Disk,
  { walDirectory, snapDirectory }: DataDir,
  snapshot: WalSnapshot,
  maxLearners: number,
): boolean {
  const { entries, hardState } = Job.runSync(readLogSteps(disk, walDirectory, snapshot)).contents;
  // Term 1 belongs to the bootstrap or restore. The first election begins term 2.
  if (hardState === undefined || hardState.term < 2) return false;
  const logged = { disk, snapDirectory, snapshot, entries, maxLearners };
  const members = membersFromWal({ ...logged, appliedIndex: Number.POSITIVE_INFINITY });
  return members !== undefined && members.all().length > 1;
}
