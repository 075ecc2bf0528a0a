// Recognizes a restore, and records a checksum of the restored state. Members compare these
// checksums, because members restored from different backups must not form a cluster. The checksum
// is in a local record, because later backups would include it if it were in the database.
//
// A script may restore into another directory and move only `wal` and `snap` into place, beside the
// records of the previous cluster. Restoring one backup twice gives identical files, so the record
// also says whether the member has joined its cluster. If so, an untouched log is a new restore.

import { crc32c } from "../../base/crc32c.ts";
import type { Logger } from "../../base/log.ts";
import type { State } from "../../state/state.ts";
import { Records } from "../../storage/local-record-table.ts";
import type { LocalRecords } from "../../storage/local-records.ts";
import { Bucket, uint64Bytes } from "../../storage/schema.ts";
import type { WalContents, WalSnapshot } from "../../storage/wal/read-log.ts";
import { type ChecksumSample, hasSameData } from "../integrity/checksum-history.ts";

/** The version of `hashRestoredState`. A new one also needs a new `CHECKSUM_FORMAT`. */
const HASH_FORMAT = 2;
const { alarm, auth, authRoles, authUsers, lease } = Bucket;
const RESTORED_BUCKETS = [alarm, auth, authRoles, authUsers, lease];

/**
 * Reports whether a member has done nothing since "etcdutl snapshot restore" (Quorate's or etcd's).
 * Only a restore writes a vote in term 1, because the first election starts term 2.
 */
export function isJustRestored(
  snapshot: WalSnapshot,
  contents: WalContents,
  state: State,
): boolean {
  const { entries, hardState } = contents;
  const isUntouched = entries.length === 0 && hardState?.term === 1 && hardState.vote !== 0n;
  return snapshot.index > 0 && isUntouched && state.appliedIndex === snapshot.index;
}

/**
 * Called at every startup at which `isJustRestored` is true. The first one deletes the records of
 * the data that the restore has replaced, and saves the checksum.
 */
export function recordRestore(records: LocalRecords, state: State): void {
  const restore = {
    format: HASH_FORMAT,
    index: state.appliedIndex,
    revision: state.mvcc.currentRevision,
    fingerprint: hashRestoredState(state),
    hasJoined: false,
  };
  const stored = records.read(Records.restored);
  const isSameRestore =
    stored?.hasJoined === false &&
    stored.format === restore.format &&
    stored.index === restore.index &&
    hasSameData(stored, restore);
  if (isSameRestore) return;
  records.reset("log");
  records.write(Records.restored, restore);
}

/** Called when a restored member has applied an entry of its own. */
export function recordJoinAfterRestore(records: LocalRecords, log: Logger): void {
  try {
    const stored = records.read(Records.restored);
    if (stored?.hasJoined === false)
      records.write(Records.restored, { ...stored, hasJoined: true });
  } catch (error) {
    // The next startup tries again.
    log.warn("failed to record that the restored member has joined its cluster", { error });
  }
}

/** Returns the checksum of the restored state, or undefined if the member was not restored. */
export function readRestoredChecksum(records: LocalRecords): ChecksumSample | undefined {
  const stored = records.read(Records.restored);
  if (stored?.format !== HASH_FORMAT) return undefined;
  const { index, revision, fingerprint } = stored;
  return { index, revision, fingerprint };
}

/** Hashes everything that comes from the backup: keys, leases, users, roles and alarms. */
function hashRestoredState({ mvcc, records }: State): number {
  let hash = crc32c(uint64Bytes(mvcc.checksums.sum));
  for (const bucket of RESTORED_BUCKETS) {
    records.forEach(bucket, (key, value) => {
      hash = crc32c(value, 0, value.length, crc32c(key, 0, key.length, hash));
    });
  }
  return hash;
}
