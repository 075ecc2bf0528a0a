// Collects the facts about a data directory that may be damaged. It reads every file, and locks and
// changes none. Startup, `etcdutl doctor` and `etcdutl recover` all decide from these facts, with
// plan.ts. Startup comes here only after it has failed, so an intact member pays nothing.

import { ETCD_VERSION } from "../../base/etcd-version.ts";
import { FileError } from "../../base/file-error.ts";
import { STEP_US, type Steps } from "../../base/job.ts";
import type { Disk, File } from "../../io/io.ts";
import { Members } from "../../state/members.ts";
import { FileRecords } from "../../state/mvcc/file-records.ts";
import { View } from "../../storage/bolt/db.ts";
import { type Meta, readValidMetas } from "../../storage/bolt/meta.ts";
import { hasChecksums, metadataChecksum, storedChecksums } from "../../storage/checksum.ts";
import { type DataDirOptions, localRecordsOf, memberPaths } from "../../storage/data-dir.ts";
import type { LocalRecord } from "../../storage/local-record-table.ts";
import { Bucket, MetaKey, readUint64, wasLastAppliedByQuorate } from "../../storage/schema.ts";
import { snapshotDbFileName } from "../../storage/snapshot/snapshots.ts";
import type { V2Membership } from "../../storage/snapshot/v2-store.ts";
import { hintedAppliedIndex } from "../../storage/store.ts";
import { verifySteps } from "../../storage/verify.ts";
import type { WalEntry } from "../../storage/wal/record.ts";
import { readEntries, scanWal, type WalScan } from "../../storage/wal/scan.ts";
import { decodeMetadata } from "../../wire/generated/messages/etcdserver.ts";
import { EntryType } from "../../wire/generated/messages/raft.ts";
import { replayMembers, snapFileMembers } from "../snapshots/logged-members.ts";

/**
 * A larger file may have data, even if its meta pages lead to none.
 * @fixed by the size of a new database
 */
const BLANK_PAGES = 8;

/** The state that one of a database file's two meta pages describes. */
export interface Commit {
  readonly path: string;
  readonly meta: Meta;
  /** Undefined if it is unreadable. */
  readonly appliedIndex: number | undefined;
  /** The term of the last applied entry, or 0 if it is unknown. */
  readonly term: number;
  /** False if etcd wrote this state, in which case only its structure can be verified. */
  readonly hasChecksums: boolean;
  readonly hasKeys: boolean;
  /** Reliable only if the commit passes `verifyCommit`. */
  readonly membership: V2Membership | undefined;
}

export interface Inspection {
  readonly options: DataDirOptions;
  /** From the WAL's metadata. */
  readonly ids: { readonly memberId: bigint; readonly clusterId: bigint } | undefined;
  readonly wal: WalScan;
  readonly database: {
    /** `db`, or `db.corrupted` if only that file has any data. It may not exist. */
    readonly path: string;
    /** Those with a valid meta page, newest first. */
    readonly commits: readonly Commit[];
    /** Why the newest commit fails verification. Undefined for a missing or empty file. */
    readonly corruption: string | undefined;
  };
  /** The database of the WAL's newest snapshot, if it was received but not installed. */
  readonly received: Commit | undefined;
  /** The highest index that the database or the WAL shows to be committed. */
  readonly committedIndex: number;
  /** The best available membership at the end of the log. Names and URLs may be empty. */
  readonly members: V2Membership["members"];
}

/** @throws an I/O error */
export function* inspect(disk: Disk, options: DataDirOptions): Steps<Inspection> {
  const paths = memberPaths(options);
  const isSetAside = disk.exists(paths.corrupted) && isBlank(disk, paths.database);
  const path = isSetAside ? paths.corrupted : paths.database;
  const commits = readCommits(disk, path);
  let corruption: string | undefined;
  if (commits[0] !== undefined) corruption = yield* verifyCommit(disk, commits[0]);
  else if (!isBlank(disk, path)) corruption = "both meta pages are corrupted (invalid database)";
  const appliedIndex = lastAppliedIndex(commits);
  const wal = yield* scanWal(disk, paths.wal, appliedIndex);
  const metadata = unlessDamaged(() => wal.metadata && decodeMetadata(wal.metadata));
  const snapshotIndex = wal.snapshots.at(-1)?.index ?? 0;
  const members = yield* latestMembers(disk, paths.snap, wal, corruption ? undefined : commits[0]);
  return {
    options,
    ids: metadata && { memberId: metadata.nodeID, clusterId: metadata.clusterID },
    wal,
    database: { path, commits, corruption },
    received: readCommits(disk, `${paths.snap}/${snapshotDbFileName(snapshotIndex)}`)[0],
    committedIndex: Math.max(appliedIndex, wal.hardState?.commit ?? 0),
    members: members.length > 0 ? members : (commits[0]?.membership?.members ?? []),
  };
}

/** Returns the applied index of the newest commit in which it is readable, or 0. */
export function lastAppliedIndex(commits: readonly Commit[]): number {
  return commits.find(({ appliedIndex }) => appliedIndex !== undefined)?.appliedIndex ?? 0;
}

/** Reads a few pages of each commit, newest first. A missing file has none. */
export function readCommits(disk: Disk, path: string): Commit[] {
  if (!disk.exists(path)) return [];
  const file = disk.open(path, { mode: "read" });
  try {
    return readValidMetas(file).map((meta) => ({ path, meta, ...readCommit(file, meta) }));
  } finally {
    file.close();
  }
}

function readCommit(file: File, meta: Meta): Omit<Commit, "path" | "meta"> {
  const view = View.open(file, meta);
  const records = new FileRecords({ db: { view, sizeBytes: meta.pageCount * meta.pageSize } });
  const numberAt = (key: Uint8Array): number | undefined =>
    unlessDamaged(() => readUint64(records.get(Bucket.meta, key) ?? new Uint8Array(8)));
  const index = numberAt(MetaKey.consistentIndex);
  // Quorate stores the index twice, so a flipped bit cannot pass for evidence of lost entries.
  const isCredible = !hasChecksums(view) || index === unlessDamaged(() => hintedAppliedIndex(view));
  return {
    appliedIndex: isCredible ? index : undefined,
    term: numberAt(MetaKey.term) ?? 0,
    hasChecksums:
      hasChecksums(view) && unlessDamaged(() => wasLastAppliedByQuorate(records)) !== false,
    hasKeys: unlessDamaged(() => view.bucket(Bucket.key)?.rootPage().count ?? 0) !== 0,
    membership: unlessDamaged(() => {
      const members = new Members(records, { maxLearners: Infinity, serverVersion: ETCD_VERSION });
      members.restore();
      return {
        members: members.all(),
        removed: members.removed(),
        version: members.clusterVersion,
      };
    }),
  };
}

/** Reads all pages of a commit, and returns the first problem. @throws an I/O error */
export function* verifyCommit(disk: Disk, commit: Commit): Steps<string | undefined> {
  return (yield* readAllPages(disk, commit)).problem;
}

/** `checksum` is computed from the keys and values that could be read. @throws an I/O error */
export function* readAllPages(
  disk: Disk,
  { path, meta }: Commit,
): Steps<{ problem: string | undefined; checksum?: number }> {
  const file = disk.open(path, { mode: "read" });
  try {
    if (meta.pageCount * meta.pageSize > file.sizeBytes()) {
      const size = `${file.sizeBytes()} bytes, but has ${meta.pageCount} pages`;
      return { problem: `the file is truncated to ${size}` };
    }
    const steps = verifySteps(file, View.open(file, meta), { maxProblems: 1 });
    for (;;) {
      const step = unlessDamaged(() => steps.next());
      if (step === undefined) return { problem: "a page is malformed" };
      if (step.done === true)
        return { problem: step.value.problems[0], checksum: step.value.sums.records };
      yield STEP_US;
    }
  } finally {
    file.close();
  }
}

/**
 * Returns the stored checksum of all keys and values, if a replay up to the commit's applied index
 * must reproduce it. That takes intact metadata, and no compaction in progress.
 */
export function reproducibleChecksum(disk: Disk, { path, meta }: Commit): number | undefined {
  const file = disk.open(path, { mode: "read" });
  try {
    return unlessDamaged(() => {
      const view = View.open(file, meta);
      const stored = storedChecksums(view);
      if (stored === undefined || stored.metadata !== metadataChecksum(view)) return undefined;
      const [scheduled, finished] = [MetaKey.scheduledCompactRev, MetaKey.finishedCompactRev].map(
        (key) => readUint64(view.bucket(Bucket.meta)?.get(key) ?? new Uint8Array(8)),
      );
      return scheduled! <= finished! ? stored.records : undefined;
    });
  } finally {
    file.close();
  }
}

/** True if the file is missing or empty, or is the new database that a failed startup leaves. */
function isBlank(disk: Disk, path: string): boolean {
  if (!disk.exists(path)) return true;
  const commits = readCommits(disk, path);
  if (commits.length > 0) {
    return (
      commits.length === 2 &&
      commits.every(
        ({ appliedIndex, hasKeys, meta }) =>
          appliedIndex === 0 && !hasKeys && meta.pageCount <= BLANK_PAGES,
      )
    );
  }
  const file = disk.open(path, { mode: "read" });
  try {
    return file.sizeBytes() === 0;
  } finally {
    file.close();
  }
}

function* latestMembers(
  disk: Disk,
  snapDirectory: string,
  wal: WalScan,
  verified: Commit | undefined,
): Steps<V2Membership["members"]> {
  const snapshot = wal.snapshots.at(-1) ?? { index: 0, confState: undefined };
  const { voters = [], learners = [] } = snapshot.confState ?? {};
  const unnamed = [...voters, ...learners].map((id) => ({
    id,
    name: "",
    peerUrls: [],
    clientUrls: [],
    isLearner: learners.includes(id),
  }));
  const after = Math.max(snapshot.index, verified?.appliedIndex ?? 0);
  const known =
    after > snapshot.index
      ? verified?.membership
      : unlessDamaged(() => snapFileMembers({ disk, snapDirectory, snapshot }));
  const start = known ?? { members: unnamed, removed: [], version: undefined };
  const entries: WalEntry[] = [];
  for (const entry of readEntries(disk, wal, { after, last: wal.lastIndex })) {
    if (entry.type === EntryType.EntryConfChange) entries.push(entry);
    yield 1 + (entry.data.length >> 10);
  }
  const replay = { entries, appliedIndex: Infinity, maxLearners: Infinity };
  return unlessDamaged(() => replayMembers(start, replay)?.all()) ?? start.members;
}

/** Returns a local record's value, unless it was left behind by another log. */
export function readOwnRecord<Value>(
  disk: Disk,
  { options, ids, wal }: Inspection,
  record: LocalRecord<Value>,
): Value | undefined {
  // A restored member discards the old records when it first starts, and then leaves term 1.
  if (ids === undefined || (wal.mayBeRestored && wal.hardState?.term === 1)) return undefined;
  const records = localRecordsOf(disk, options);
  return records.isForeign(record, { ...ids, lastIndex: wal.lastIndex })
    ? undefined
    : records.read(record);
}

/** Decoding damaged data can throw anything. Only an I/O error says nothing about the data. */
export function unlessDamaged<Result>(read: () => Result): Result | undefined {
  try {
    return read();
  } catch (error) {
    if (isIoError(error as Error)) throw error;
    return undefined;
  }
}

export function isIoError(error: Error): boolean {
  return error instanceof FileError || "syscall" in error;
}
