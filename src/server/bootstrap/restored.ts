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
import type { Backend } from "../../storage/backend.ts";
import { Records } from "../../storage/local-record-table.ts";
import type { LocalRecords } from "../../storage/local-records.ts";
import { Bucket, MetaKey, readRevision, readUint64, uint64Bytes } from "../../storage/schema.ts";
import type { WalContents, WalSnapshot } from "../../storage/wal/read-log.ts";
import { type ChecksumSample, hasSameData } from "../integrity/checksum-history.ts";

/** The version of `hashRestoredState`. A new one also needs a new `CHECKSUM_FORMAT`. */
const HASH_FORMAT = 2;
/**
 * How many revisions ahead a watch may start after a restore with a bump. A client that is further
 * ahead has seen another history, because an earlier restore had a larger bump.
 * @fixed because the database stores it
 */
export const BUMPED_WATCH_LEAD = 1_000_000;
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

/** Reports whether an earlier startup has recorded this restore, and not joined the cluster. */
export function isRestoreRecorded(records: LocalRecords, state: State): boolean {
  const stored = records.read(Records.restored);
  const restored = checksumOf(state);
  const isPending = stored?.hasJoined === false && stored.format === HASH_FORMAT;
  return isPending && stored.index === restored.index && hasSameData(stored, restored);
}

/** Called at the first startup after a restore. */
export function recordRestore(records: LocalRecords, state: State, backend: Backend): void {
  const watchLead = wasBumped(backend, state.mvcc.currentRevision) ? BUMPED_WATCH_LEAD : 1;
  const restore = { format: HASH_FORMAT, ...checksumOf(state), hasJoined: false, watchLead };
  records.write(Records.restored, restore);
}

/**
 * Copies the limit for watches into the database, so that members that join later have it too.
 * Every startup does so until an entry has been applied, because a crash can lose the first write.
 */
export function storeWatchLead(records: LocalRecords, backend: Backend): void {
  const { index, watchLead } = records.read(Records.restored) ?? {};
  if (index === backend.appliedIndex && watchLead !== undefined)
    backend.put(Bucket.meta, MetaKey.watchLead, uint64Bytes(watchLead));
}

/** Returns by how many revisions the start of a watch may exceed the current revision. */
export function readWatchLead(backend: Pick<Backend, "get">): number {
  const bytes = backend.get(Bucket.meta, MetaKey.watchLead);
  return bytes === undefined ? Infinity : readUint64(bytes);
}

/**
 * A bump, Quorate's or etcd's, adds an empty record and schedules a compaction at its revision. If
 * that compaction has finished, a member has run since, and the bump was an earlier restore's.
 */
function wasBumped(backend: Backend, revision: number): boolean {
  let isEmpty = false;
  backend.scanRecords(revision, /* fromSub */ 0, (_main, _sub, _tombstone, _bytes, start, end) => {
    isEmpty = start === end;
    return false;
  });
  const finished = backend.get(Bucket.meta, MetaKey.finishedCompactRev);
  return isEmpty && (finished === undefined || readRevision(finished).main < revision);
}

function checksumOf(state: State): ChecksumSample {
  const { appliedIndex: index, mvcc } = state;
  return { index, revision: mvcc.currentRevision, fingerprint: hashRestoredState(state) };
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
