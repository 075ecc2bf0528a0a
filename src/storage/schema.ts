// The database schema: etcd's buckets, and the encoding of keys and integers. Other values are
// JSON, text or protobuf, and are defined by the code that writes them. Keys that start with
// "quorate" are our extensions. In the table, BE means big-endian, a number in parentheses is a
// size in bytes, and "main" and "sub" are the two parts of a revision.
//
//   bucket            key                                 value
//   key               main u64 BE, '_', sub u64 BE (17)   mvccpb.KeyValue
//                     the same + 't': a tombstone (18)    mvccpb.KeyValue with only the key
//   meta              consistent_index, term              u64 BE
//                     confState                           JSON of the ConfState
//                     storageVersion                      text, "3.7.0"
//                     scheduledCompactRev                 revision, 17 bytes
//                     finishedCompactRev                  revision, 17 bytes
//                     quorateClientCompactRev             revision, 17 bytes; see compaction.ts
//                     quorateIndex                        u64 BE; equals consistent_index unless
//                                                         etcd applied entries after Quorate
//                     quorateLeaseEpoch                   two u64 BE; see `LeaseEpoch` (leases.ts)
//                     quorateSavedIndex                   six u64 BE: hints for the next startup,
//                                                         such as the ID of the index checkpoint;
//                                                         see `CommitHint` (store.ts)
//                     quorateChecksums                    two u32 BE; see checksum.ts
//                     quorateWatchLead                    u64 BE; see bootstrap/restored.ts
//                     quorateTombstones + revision        see tombstone-journal.ts
//                     quorateSummary + number             see tombstone-summary.ts
//   lease             id u64 BE                           leasepb.Lease
//   alarm             etcdserverpb.AlarmMember            empty
//   auth              authEnabled, authRevision           0x00/0x01, u64 BE
//   authUsers, authRoles    name                          authpb.User, authpb.Role
//   members           id in hex                           JSON
//   members_removed   id in hex                           "removed"
//   cluster           clusterVersion, downgrade           text, JSON

import { readUint32, writeUint32 } from "../base/big-endian.ts";
import { CorruptionError } from "../base/corruption-error.ts";
import { latin1Bytes } from "../base/latin1.ts";
import { TWO_TO_32 } from "../base/uint64.ts";

export const Bucket = {
  alarm: "alarm",
  auth: "auth",
  authRoles: "authRoles",
  authUsers: "authUsers",
  cluster: "cluster",
  key: "key",
  lease: "lease",
  members: "members",
  membersRemoved: "members_removed",
  meta: "meta",
} as const;
export type BucketName = (typeof Bucket)[keyof typeof Bucket];

/**
 * A checksummed database must have all of these buckets (checksum.ts), so adding a bucket requires
 * a migration.
 */
export const ALL_BUCKETS: readonly BucketName[] = Object.values(Bucket);

const TOMBSTONE_JOURNAL_PREFIX = "quorateTombstones";
const TOMBSTONE_SUMMARY_PREFIX = "quorateSummary";

export const MetaKey: {
  readonly [name in
    | "consistentIndex"
    | "term"
    | "confState"
    | "storageVersion"
    | "scheduledCompactRev"
    | "finishedCompactRev"
    | "clientCompactRev"
    | "quorateIndex"
    | "leaseEpoch"
    | "checksums"
    | "watchLead"
    | "tombstoneJournal"
    | "commitHint"]: Uint8Array;
} = {
  consistentIndex: latin1Bytes("consistent_index"),
  term: latin1Bytes("term"),
  confState: latin1Bytes("confState"),
  storageVersion: latin1Bytes("storageVersion"),
  scheduledCompactRev: latin1Bytes("scheduledCompactRev"),
  finishedCompactRev: latin1Bytes("finishedCompactRev"),
  clientCompactRev: latin1Bytes("quorateClientCompactRev"),
  quorateIndex: latin1Bytes("quorateIndex"),
  leaseEpoch: latin1Bytes("quorateLeaseEpoch"),
  checksums: latin1Bytes("quorateChecksums"),
  watchLead: latin1Bytes("quorateWatchLead"),
  commitHint: latin1Bytes("quorateSavedIndex"),
  tombstoneJournal: latin1Bytes(TOMBSTONE_JOURNAL_PREFIX),
};

/** `key` is a key of the meta bucket, as a latin1 string. */
export function isTombstoneJournalKey(key: string): boolean {
  return key.startsWith(TOMBSTONE_JOURNAL_PREFIX);
}

/** Returns the key of one part of the tombstone summary. The parts are numbered from 0. */
export function tombstoneSummaryKey(number: number): Uint8Array {
  return latin1Bytes(`${TOMBSTONE_SUMMARY_PREFIX}${number}`);
}

/** `key` is a key of the meta bucket, as a latin1 string. */
export function isTombstoneSummaryKey(key: string): boolean {
  return key.startsWith(TOMBSTONE_SUMMARY_PREFIX);
}

/** Returns the keys of the stored parts of the tombstone summary, in order. */
export function storedTombstoneSummaryKeys(
  get: (key: Uint8Array) => Uint8Array | undefined,
): Uint8Array[] {
  const keys: Uint8Array[] = [];
  while (get(tombstoneSummaryKey(keys.length)) !== undefined) {
    keys.push(tombstoneSummaryKey(keys.length));
  }
  return keys;
}

export const AuthKey: { readonly [name in "enabled" | "revision"]: Uint8Array } = {
  enabled: latin1Bytes("authEnabled"),
  revision: latin1Bytes("authRevision"),
};

export const ClusterKey: { readonly [name in "clusterVersion" | "downgrade"]: Uint8Array } = {
  clusterVersion: latin1Bytes("clusterVersion"),
  downgrade: latin1Bytes("downgrade"),
};

export const MEMBER_REMOVED: Uint8Array = latin1Bytes("removed");

/**
 * Reports whether Quorate was the last to apply entries to this database. etcd advances
 * `consistent_index` but not `quorateIndex`, our copy of it.
 */
export function wasLastAppliedByQuorate(records: {
  get(bucket: BucketName, key: Uint8Array): Uint8Array | undefined;
}): boolean {
  const [consistentIndex, quorateIndex] = [MetaKey.consistentIndex, MetaKey.quorateIndex].map(
    (key) => {
      const bytes = records.get(Bucket.meta, key);
      return bytes === undefined ? 0 : readUint64(bytes);
    },
  );
  return consistentIndex === quorateIndex;
}

export const REVISION_BYTES = 17;
/** The size of a tombstone's key: a revision followed by the byte 't' (the tombstone mark). */
export const TOMBSTONE_KEY_BYTES = 18;
const SEPARATOR_AT = 8;
const SEPARATOR = 0x5f;
const TOMBSTONE_MARK = 0x74;

interface Revision {
  readonly main: number;
  readonly sub: number;
}

/** Writes a record key and returns the end offset. */
export function writeRevision(
  target: Uint8Array,
  at: number,
  main: number,
  sub: number,
  tombstone: boolean,
): number {
  writeUint64(target, at, main);
  target[at + SEPARATOR_AT] = SEPARATOR;
  writeUint64(target, at + SEPARATOR_AT + 1, sub);
  if (!tombstone) return at + REVISION_BYTES;
  target[at + REVISION_BYTES] = TOMBSTONE_MARK;
  return at + TOMBSTONE_KEY_BYTES;
}

export function revisionBytes(main: number, sub: number, tombstone = false): Uint8Array {
  const bytes = new Uint8Array(tombstone ? TOMBSTONE_KEY_BYTES : REVISION_BYTES);
  writeRevision(bytes, 0, main, sub, tombstone);
  return bytes;
}

/** Reports whether a key has the size of a revision, or is a revision plus the tombstone mark. */
export function hasRevisionShape(bytes: Uint8Array, at: number, sizeBytes: number): boolean {
  if (sizeBytes === TOMBSTONE_KEY_BYTES) return bytes[at + REVISION_BYTES] === TOMBSTONE_MARK;
  return sizeBytes === REVISION_BYTES;
}

/** Reads the two numbers of a 17- or 18-byte key. @throws CorruptionError */
export function readRevision(bytes: Uint8Array, at = 0): Revision {
  if (bytes[at + SEPARATOR_AT] !== SEPARATOR) throw new CorruptionError("malformed revision");
  return { main: readUint64(bytes, at), sub: readUint64(bytes, at + SEPARATOR_AT + 1) };
}

/** Encodes a number big-endian, as in all keys and plain values. */
export function uint64Bytes(value: number | bigint): Uint8Array {
  const bytes = new Uint8Array(8);
  if (typeof value === "number") {
    writeUint64(bytes, 0, value);
  } else {
    writeUint32(bytes, 0, Number((value >> 32n) & 0xffffffffn));
    writeUint32(bytes, 4, Number(value & 0xffffffffn));
  }
  return bytes;
}

/** @throws CorruptionError for a number above 2^53, which no counter ever reaches */
export function readUint64(bytes: Uint8Array, at = 0): number {
  const value = readUint32(bytes, at) * TWO_TO_32 + readUint32(bytes, at + 4);
  if (!Number.isSafeInteger(value)) throw new CorruptionError(`number out of range: ${value}`);
  return value;
}

function writeUint64(target: Uint8Array, at: number, value: number): void {
  writeUint32(target, at, Math.floor(value / TWO_TO_32));
  writeUint32(target, at + 4, value);
}
