// The write-ahead log (WAL), in etcd's file format. All of raft's durable state goes through
// `append`:
//
//   append(entries, state) ─► RecordEncoder ─► one write on an O_DSYNC file ─► done
//                                                   │ reached 64 MB
//                                                   └► next segment file (segment-files.ts) ─► done
//
// Only one write is in flight at a time. Whatever arrives meanwhile forms raft's next Ready, which
// provides group commit. As in etcd, a hard state that changes only the commit index is buffered
// until the next write, because raft relearns the commit index after a crash.
//
// After a failed write, the state of the disk is unknown. The WAL then rejects all further writes,
// and the member must exit.

import { dirname } from "node:path/posix";
import { assert } from "../../base/assert.ts";
import { Job, type Steps } from "../../base/job.ts";
import type { Logger } from "../../base/log.ts";
import { Counter, exponentialBounds, Histogram } from "../../base/metrics.ts";
import type { Clock, Disk, Done, File } from "../../io/io.ts";
import type { ConfStateInit, HardState } from "../../wire/generated/messages/raft.ts";
import {
  NO_SNAPSHOT,
  readLogSteps,
  type WalContents,
  type WalReadOptions,
  type WalSnapshot,
} from "./read-log.ts";
import { RecordEncoder, type WalEntry } from "./record.ts";
import { checkTail } from "./scan.ts";
import {
  SEGMENT_BYTES,
  type SegmentName,
  segmentName,
  setAsideSegmentsBeforeGap,
  TEMPORARY_NAME,
} from "./segment.ts";
import { SegmentFiles } from "./segment-files.ts";
import type { WalTail } from "./segment-reader.ts";
import { findSegment } from "./wal-reader.ts";

/** etcd's threshold for the slow fdatasync warning. */
const SLOW_SYNC_MS = 1000;

interface OpenOptions extends WalReadOptions {
  readonly check?: (contents: WalContents) => void;
}

interface QueuedAppend {
  readonly entries: readonly WalEntry[];
  readonly hardState: HardState | undefined;
  readonly done: Done;
  /** The snapshot to reset the WAL to. */
  readonly base?: SnapshotRecord;
}

/** Bytes to copy and checksum per event-loop iteration, which takes about a millisecond. */
const ENCODE_STEP_BYTES = 1024 * 1024;

export class Wal {
  readonly metrics: WalMetrics = new WalMetrics();
  readonly directory: string;
  readonly #clock: Clock;
  readonly #log: Logger;
  readonly #metadata: Uint8Array;
  readonly #encoder: RecordEncoder;
  /** The open WAL directory, on which this process holds an exclusive lock. */
  readonly #lock: File;
  readonly #files: SegmentFiles;
  #lastIndex: number;
  #sizeBytes: number;
  /** The latest hard state, possibly unwritten. Each new segment starts with it. */
  #hardState: HardState | undefined;
  #isHardStateBuffered = false;
  readonly #snapshots: SnapshotRecords;
  /** True from the call of `append` or `resetToSnapshot` until its callback, even while queued. */
  #isAppending = false;
  /** True while a write is in flight. A write of only snapshot records is not an append. */
  #isWriting = false;
  #isClosed = false;
  #areFilesClosed = false;
  /** An append or reset that is waiting for a write of snapshot records to finish. */
  #queued: QueuedAppend | undefined;
  /** The callback of the append or reset that is being written. */
  #done: Done | undefined;
  #writeStartMs = 0;
  #failure: Error | undefined;

  /**
   * Creates a WAL that contains `metadata`. The directory may already exist and contain other
   * files, because it may be a mount point, which cannot be replaced.
   */
  static create(options: WalOptions, metadata: Uint8Array): Wal {
    const { disk, directory } = options;
    disk.makeDirectory(directory);
    const path = `${directory}/${segmentName(/* sequence */ 0, /* firstIndex */ 0)}`;
    disk.remove(`${path}.tmp`);
    const encoder = new RecordEncoder(/* crc */ 0);
    encoder.addCrc();
    encoder.addMetadata(metadata);
    encoder.addSnapshot({ index: 0, term: 0 });
    const file = disk.open(`${path}.tmp`, { mode: "create" });
    try {
      // `open` allocates the blocks.
      file.truncate(options.segmentBytes ?? SEGMENT_BYTES);
      file.writeBlocking(encoder.view(), 0);
      file.syncBlocking();
    } finally {
      file.close();
    }
    disk.rename(`${path}.tmp`, path);
    disk.syncDirectory(directory);
    disk.syncDirectory(dirname(directory));
    return Wal.open(options, NO_SNAPSHOT).wal;
  }

  /**
   * Opens the WAL for appending, repairs a torn final write, and returns the contents after the
   * snapshot `from`.
   * @throws WalError if the WAL is corrupted
   * @throws Error if another process has it locked
   */
  static open(
    options: WalOptions,
    from: WalSnapshot,
    readOptions?: OpenOptions,
  ): { wal: Wal; contents: WalContents } {
    return Job.runSync(Wal.openSteps(options, from, readOptions));
  }

  /**
   * Like `open`, but as a generator that yields between steps, so that other work can run. `check`
   * may reject the contents by throwing, before whatever follows them in the file is discarded.
   */
  static *openSteps(
    options: WalOptions,
    from: WalSnapshot,
    readOptions?: OpenOptions,
  ): Steps<ReturnType<typeof Wal.open>> {
    const { disk, directory, log } = options;
    const lock = lockWal(disk, directory);
    try {
      // A killed process may have renamed files without syncing the directory. Make those renames
      // durable before relying on them.
      disk.syncDirectory(directory);
      disk.syncDirectory(dirname(directory));
      const { contents, tail } = yield* readLogSteps(disk, directory, from, readOptions);
      yield* checkTail(disk, directory, { tail, lastIndex: contents.lastIndex });
      readOptions?.check?.(contents);
      if (tail.torn) repairTail(disk, log, directory, tail);
      for (const name of disk.list(directory)) {
        if (TEMPORARY_NAME.test(name)) disk.remove(`${directory}/${name}`);
      }
      setAsideSegmentsBeforeGap(disk, directory);
      return { wal: new Wal(options, lock, contents, tail), contents };
    } catch (error) {
      lock.close();
      throw error;
    }
  }

  private constructor(options: WalOptions, lock: File, contents: WalContents, tail: WalTail) {
    this.directory = options.directory;
    this.#clock = options.clock;
    this.#log = options.log;
    this.#metadata = contents.metadata;
    this.#encoder = new RecordEncoder(tail.crc);
    this.#lock = lock;
    this.#files = new SegmentFiles(options, tail);
    this.#hardState = contents.hardState;
    this.#sizeBytes = contents.sizeBytes;
    const newest = contents.snapshots.reduce((high, { index }) => Math.max(high, index), 0);
    this.#snapshots = new SnapshotRecords(newest);
    this.#lastIndex = Math.max(contents.lastIndex, newest, tail.segment.firstIndex - 1);
  }

  /** The bytes appended since the snapshot that the WAL was opened at. */
  get sizeBytes(): number {
    return this.#sizeBytes;
  }

  /** In ascending order. */
  get segments(): readonly SegmentName[] {
    return this.#files.segments;
  }

  /** How much more can be appended without any free disk space. It makes a system call. */
  get reservedBytes(): number {
    return this.#files.reservedBytes;
  }

  /**
   * Returns the nominal size of the segments that hold the entries from `index` on, or Infinity if
   * some have been purged.
   */
  sizeBytesFrom(index: number): number {
    const first = findSegment(this, index);
    if (first === undefined) return Number.POSITIVE_INFINITY;
    return (this.segments.at(-1)!.sequence - first.sequence + 1) * this.#files.segmentBytes;
  }

  /**
   * Like `sizeBytesFrom`, but estimates the size of the entries themselves. It assumes that the
   * entries in one segment are of equal size.
   */
  estimateBytesFrom(index: number): number {
    const first = findSegment(this, index);
    if (first === undefined) return Number.POSITIVE_INFINITY;
    const { segmentBytes, offset } = this.#files;
    const second = this.segments.find(({ sequence }) => sequence > first.sequence);
    const endIndex = second?.firstIndex ?? this.#lastIndex + 1;
    const skippedShare = Math.min(
      1,
      (index - first.firstIndex) / (endIndex - first.firstIndex || 1),
    );
    const skippedBytes = skippedShare * (second === undefined ? offset : segmentBytes);
    return this.sizeBytesFrom(index) - segmentBytes + offset - skippedBytes;
  }

  /** True if no write is in progress or queued, so that `close` releases the files immediately. */
  get isIdle(): boolean {
    return !this.#isAppending && !this.#isWriting;
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }

  /** Index of the last entry or snapshot appended. */
  get lastIndex(): number {
    return this.#lastIndex;
  }

  /**
   * Makes the entries and hard state durable, then calls `done`. Only one append may be in
   * progress. If there are no entries and `mustSync` is false, the hard state is buffered until the
   * next write and `done` is called synchronously.
   */
  append(
    entries: readonly WalEntry[],
    hardState: HardState | undefined,
    mustSync: boolean,
    done: Done,
  ): void {
    assert(
      !this.#isAppending && !this.#isClosed,
      "WAL append while closed or while another append is in progress",
    );
    if (this.#failure !== undefined) {
      done(this.#failure);
      return;
    }
    this.#assertContinuesLog(entries);
    if (hardState !== undefined) this.#assertFollowsHardState(hardState);
    if (entries.length === 0 && !mustSync) {
      if (hardState !== undefined) {
        this.#hardState = hardState;
        this.#isHardStateBuffered = true;
      }
      done(null);
      return;
    }
    this.#isAppending = true;
    if (this.#isWriting) this.#queued = { entries, hardState, done };
    else this.#write(entries, hardState, done);
  }

  /** Only the next startup would find a gap, after the entries have been acknowledged. */
  #assertContinuesLog(entries: readonly WalEntry[]): void {
    if (entries.length === 0) return;
    const first = entries[0]!.index;
    const last = this.#lastIndex;
    assert(first <= last + 1, "gap in the WAL (first new index, last index)", first, last);
    const commit = this.#hardState?.commit ?? 0;
    assert(first > commit, "committed WAL entry overwritten (index, commit)", first, commit);
    for (let at = 1; at < entries.length; at++) {
      const { index } = entries[at]!;
      assert(index === first + at, "WAL entries are not consecutive (index, first)", index, first);
    }
  }

  /** A member that forgets its term or its vote could elect two leaders in one term. */
  #assertFollowsHardState({ term, vote, commit }: HardState): void {
    const old = this.#hardState;
    if (old === undefined) return;
    assert(term >= old.term, "the term decreased (new, old)", term, old.term);
    assert(commit >= old.commit, "the commit index decreased (new, old)", commit, old.commit);
    const keepsVote = term > old.term || old.vote === 0n || vote === old.vote;
    assert(keepsVote, "the vote changed within a term (new, old)", vote, old.vote);
  }

  /**
   * Resets the WAL so that it continues after a snapshot from the leader, by atomically starting a
   * new segment. This discards any entries beyond the snapshot, which must not reappear because
   * they may conflict with committed entries.
   */
  resetToSnapshot(base: SnapshotRecord, hardState: HardState, done: Done): void {
    assert(
      !this.#isAppending && !this.#isClosed,
      "WAL reset while closed or while an append is in progress",
    );
    assert(base.confState !== undefined, "snapshot record without a configuration");
    if (this.#failure !== undefined) {
      done(this.#failure);
      return;
    }
    this.#assertFollowsHardState(hardState);
    assertCommitted(base, hardState);
    this.#isAppending = true;
    if (this.#isWriting) this.#queued = { entries: [], hardState, done, base };
    else this.#resetToSnapshot(base, hardState, done);
    this.#snapshots.resetToSnapshot(base);
  }

  /**
   * Appends a snapshot record. When `done` is called, the record is durable or was skipped because
   * the WAL has a newer snapshot.
   */
  saveSnapshot(snapshot: SnapshotRecord, done: Done): void {
    const isComplete = snapshot.index === 0 || snapshot.confState !== undefined;
    assert(isComplete, "snapshot record without a configuration");
    if (this.#isClosed) return;
    if (this.#failure !== undefined) {
      done(this.#failure);
      return;
    }
    assertCommitted(snapshot, this.#queued?.hardState ?? this.#hardState);
    this.#snapshots.add(snapshot, done);
    // Unless a write is in flight, start one that contains only the queued snapshot records.
    if (!this.#isWriting && this.#snapshots.hasQueued) this.#write([], undefined, undefined);
  }

  /**
   * Allows segments that contain only entries before `index` to be purged. A lower index than in
   * the previous call protects the segments that still exist.
   */
  release(index: number): void {
    this.#files.release(index);
  }

  /** Deletes the oldest segments that `release` has made obsolete, until `maxSegments` remain. */
  purge(maxSegments: number, isUrgent = false): Error | undefined {
    return this.#files.purge(maxSegments, isUrgent);
  }

  /**
   * Flushes the buffered hard state synchronously and closes the WAL. No append may be in progress.
   * A snapshot record that is being written is still completed. Records saved after this call are
   * dropped.
   */
  close(): void {
    assert(!this.#isAppending, "WAL closed while an append is in progress");
    this.#isClosed = true;
    if (!this.#isWriting) this.#closeFiles();
  }

  #closeFiles(): void {
    this.#areFilesClosed = true;
    this.#files.stopPreallocating();
    if (this.#isHardStateBuffered && this.#failure === undefined) this.#writeBufferedHardState();
    this.#files.close();
    this.#lock.close();
  }

  /** A failure here is harmless, because raft relearns the commit index. */
  #writeBufferedHardState(): void {
    this.#encoder.addState(this.#hardState!);
    this.#isHardStateBuffered = false;
    try {
      this.#files.writeBlocking(this.#encoder.view());
    } catch (error) {
      this.#log.warn("failed to save the commit index at shutdown", { error });
    }
  }

  #write(
    entries: readonly WalEntry[],
    hardState: HardState | undefined,
    done: Done | undefined,
  ): void {
    const encoder = this.#encoder;
    if (this.#isHardStateBuffered) {
      // A newer hard state supersedes the buffered one. But a snapshot record must be preceded by
      // the hard state that committed it, and the newer one is written after the snapshot records.
      const isNeeded = hardState === undefined || this.#snapshots.hasQueued;
      if (isNeeded) encoder.addState(this.#hardState!);
      this.#isHardStateBuffered = false;
    }
    this.#lastIndex = Math.max(this.#lastIndex, this.#snapshots.encode(encoder));
    if (entries.length > 0) this.#lastIndex = entries[entries.length - 1]!.index;
    if (hardState !== undefined) this.#hardState = hardState;
    this.#done = done;
    this.#isWriting = true;
    this.#writeStartMs = this.#clock.monotonicMs();
    encoder.reserveFor(entries);
    this.#encode(entries, 0, hardState);
  }

  /**
   * Encodes `entries` from array position `next` on, and then writes the encoded bytes. If the
   * entries are large, it yields to the event loop in between.
   */
  #encode(entries: readonly WalEntry[], next: number, hardState: HardState | undefined): void {
    const encoder = this.#encoder;
    const endBytes = encoder.length + ENCODE_STEP_BYTES;
    for (let at = next; at < entries.length; at++) {
      if (encoder.length >= endBytes) {
        this.#clock.setImmediate(() => this.#encode(entries, at, hardState));
        return;
      }
      encoder.addEntry(entries[at]!);
    }
    if (hardState !== undefined) encoder.addState(hardState);
    // The event-loop iterations that a large batch took to encode are not the disk's latency.
    if (next > 0) this.#writeStartMs = this.#clock.monotonicMs();
    this.#files.write(encoder.view(), this.#onWritten);
  }

  #resetToSnapshot(base: SnapshotRecord, hardState: HardState, done: Done): void {
    this.#done = done;
    this.#isWriting = true;
    this.#writeStartMs = this.#clock.monotonicMs();
    this.#hardState = hardState;
    this.#lastIndex = base.index;
    this.#rotate(base);
  }

  readonly #onWritten = (error: Error | null): void => {
    const tookMs = this.#clock.monotonicMs() - this.#writeStartMs;
    this.metrics.observeWrite(tookMs, this.#encoder.length);
    this.#sizeBytes += this.#encoder.length;
    if (tookMs > SLOW_SYNC_MS) {
      this.#log.warn("slow fdatasync", { took: `${tookMs}ms`, "expected-duration": "1s" });
    }
    if (error !== null) {
      this.#finish(error);
      return;
    }
    const mustRotate = this.#files.advance(this.#encoder.length);
    if (mustRotate) this.#rotate();
    else this.#finish(null);
  };

  #finish(error: Error | null): void {
    this.#isWriting = false;
    // Every write ends here. Reset now, so that an idle log holds no large buffer.
    this.#encoder.reset();
    if (error !== null) this.#failure = error;
    const done = this.#done;
    // Take the snapshot callbacks before calling `done`, which may start another write whose
    // snapshot records are not yet durable.
    const snapshotsDone = this.#snapshots.takeWritten();
    this.#done = undefined;
    if (done !== undefined) {
      this.#isAppending = false;
      done(error);
    }
    for (const snapshotDone of snapshotsDone) snapshotDone(error);
    // `done` may have begun the next write or closed the log.
    if (this.#isWriting || this.#areFilesClosed) return;
    if (this.#failure !== undefined) this.#failQueued(this.#failure);
    else this.#writeQueued();
    if (this.#isClosed && !this.#isWriting) this.#closeFiles();
  }

  #writeQueued(): void {
    const waiting = this.#queued;
    this.#queued = undefined;
    if (waiting?.base !== undefined) {
      this.#resetToSnapshot(waiting.base, waiting.hardState!, waiting.done);
    } else if (waiting !== undefined) this.#write(waiting.entries, waiting.hardState, waiting.done);
    else if (this.#snapshots.hasQueued) this.#write([], undefined, undefined);
  }

  /** Fails all requests that were queued behind the failed write. */
  #failQueued(error: Error): void {
    const waiting = this.#queued;
    const snapshotsDone = this.#snapshots.takeQueued();
    this.#queued = undefined;
    if (waiting !== undefined) {
      this.#isAppending = false;
      waiting.done(error);
    }
    for (const snapshotDone of snapshotsDone) snapshotDone(error);
  }

  /** Rotates to the next segment. With `base`, the new segment resets the WAL to that snapshot. */
  #rotate(base?: SnapshotRecord): void {
    // A segment's name contains its first index. Using the snapshot's index there makes a replay
    // from that snapshot start with this segment.
    const firstIndex = base === undefined ? this.#lastIndex + 1 : base.index;
    const encodeHeader = (): Uint8Array => {
      const encoder = this.#encoder;
      encoder.reset();
      encoder.addCrc();
      encoder.addMetadata(this.#metadata);
      if (this.#hardState !== undefined) encoder.addState(this.#hardState);
      this.#isHardStateBuffered = false;
      if (base !== undefined) encoder.addSnapshot(base);
      return encoder.view();
    };
    this.#files.rotate(firstIndex, encodeHeader, (error) => this.#finish(error));
  }
}

/** Returns the open directory, which holds the lock. @throws Error if another process has it */
export function lockWal(disk: Disk, directory: string): File {
  const lock = disk.open(directory, { mode: "read" });
  if (lock.tryLock("exclusive")) return lock;
  lock.close();
  throw new Error(
    `write-ahead log ${directory}: locked by another process; stop that process first`,
  );
}

/** Startup ignores a snapshot record that is beyond the commit index. */
function assertCommitted({ index }: SnapshotRecord, hardState: HardState | undefined): void {
  const commit = hardState?.commit ?? 0;
  assert(index <= commit, "snapshot record is not committed (index, commit)", index, commit);
}

// Torn write repair. A power failure during a write leaves a partial record after the last valid
// record. The write was never acknowledged, so it is safe to truncate. The original segment is kept
// as a `.broken` file.

const COPY_BYTES = 1024 * 1024;

/** Durably truncates the last segment after its last valid record. */
function repairTail(disk: Disk, log: Logger, directory: string, tail: WalTail): void {
  const path = `${directory}/${tail.segment.name}`;
  const copyPath = `${path}.broken`;
  const file = disk.open(path, { mode: "write" });
  try {
    copyFile(disk, file, copyPath);
    disk.syncDirectory(directory);
    file.truncate(tail.offset);
    file.syncBlocking();
  } finally {
    file.close();
  }
  log.warn("repaired the write-ahead log: its last write was torn by a crash", {
    path,
    offset: tail.offset,
    copy: copyPath,
  });
}

function copyFile(disk: Disk, source: File, path: string): void {
  disk.remove(path);
  const copy = disk.open(path, { mode: "create" });
  try {
    const buffer = new Uint8Array(COPY_BYTES);
    let at = 0;
    for (;;) {
      const length = source.read(buffer, at);
      if (length === 0) break;
      const chunk = buffer.subarray(0, length);
      // Most of the segment is zeros, which can stay sparse.
      if (chunk.some((byte) => byte !== 0)) copy.writeBlocking(chunk, at);
      at += length;
    }
    copy.truncate(at);
    copy.syncBlocking();
  } finally {
    copy.close();
  }
}

// The queue of snapshot records. A member starts from the last snapshot record, so a record for an
// older snapshot must never follow a record for a newer snapshot. The member could not restart from
// the older snapshot, because the entries after it are gone. Records can arrive in that order when
// a member takes a local snapshot while it installs a snapshot from the leader. A queued record
// that has been superseded completes without being written.

/**
 * A WAL record that marks a snapshot's position in the log. The field `confState.autoLeave` is
 * written only if it is set.
 */
interface SnapshotRecord {
  readonly index: number;
  readonly term: number;
  readonly confState: ConfStateInit | undefined;
}

interface QueuedSnapshot {
  readonly snapshot: SnapshotRecord;
  readonly done: Done;
}

export class SnapshotRecords {
  #newestIndex: number;
  /** Like `#newestIndex`, but without the queued records. */
  #writtenIndex: number;
  #queued: QueuedSnapshot[] = [];
  #beingWritten: Done[] = [];

  /** `newestIndex` is the index of the newest snapshot in the WAL. */
  constructor(newestIndex: number) {
    this.#newestIndex = this.#writtenIndex = newestIndex;
  }

  get hasQueued(): boolean {
    return this.#queued.length > 0;
  }

  /** Reports whether the log has, or is about to get, a newer snapshot than this one. */
  isOutdated({ index }: SnapshotRecord): boolean {
    return index < this.#newestIndex;
  }

  add(snapshot: SnapshotRecord, done: Done): void {
    if (this.isOutdated(snapshot)) {
      done(null);
      return;
    }
    this.#newestIndex = snapshot.index;
    this.#queued.push({ snapshot, done });
  }

  /** Drops the queued records that are older than `base`. */
  resetToSnapshot(base: SnapshotRecord): void {
    this.#newestIndex = this.#writtenIndex = base.index;
    const waiting = this.#queued;
    this.#queued = [];
    for (const { snapshot, done } of waiting) this.add(snapshot, done);
  }

  /** Encodes the waiting records. Returns the index of the last one, or 0. */
  encode(encoder: RecordEncoder): number {
    for (const { snapshot, done } of this.#queued) {
      const { index } = snapshot;
      const previous = this.#writtenIndex;
      assert(index >= previous, "snapshot records out of order (index, previous)", index, previous);
      this.#writtenIndex = index;
      encoder.addSnapshot(snapshot);
      this.#beingWritten.push(done);
    }
    const lastIndex = this.#queued.at(-1)?.snapshot.index ?? 0;
    this.#queued = [];
    return lastIndex;
  }

  /** Removes and returns the callbacks of the records in the completed write. */
  takeWritten(): readonly Done[] {
    const written = this.#beingWritten;
    this.#beingWritten = [];
    return written;
  }

  /** Removes and returns the callbacks of the queued records, which will not be written. */
  takeQueued(): readonly Done[] {
    const waiting = this.#queued.map(({ done }) => done);
    this.#queued = [];
    return waiting;
  }
}

export interface WalOptions {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly log: Logger;
  readonly directory: string;
  readonly segmentBytes?: number | undefined;
  /** False for `--unsafe-no-fsync`. */
  readonly durable?: boolean;
}

/** 1 ms to 8 s, the same buckets as etcd. */
const SECONDS_BOUNDS = exponentialBounds(0.001, 2, 14);

export class WalMetrics {
  /** `etcd_disk_wal_fsync_duration_seconds`. With O_DSYNC, this equals the write duration. */
  readonly syncSeconds: Histogram = new Histogram(SECONDS_BOUNDS);
  /** `etcd_disk_wal_write_duration_seconds`. */
  readonly writeSeconds: Histogram = new Histogram(SECONDS_BOUNDS);
  /** `etcd_disk_wal_write_bytes_total`. */
  readonly writtenBytes: Counter = new Counter();
  /** The sums of the writes' durations and of their squares, for a mean weighted by duration. */
  totalMs = 0;
  totalSquaredMs = 0;

  observeWrite(tookMs: number, bytes: number): void {
    this.totalMs += tookMs;
    this.totalSquaredMs += tookMs * tookMs;
    this.syncSeconds.observe(tookMs / 1000);
    this.writeSeconds.observe(tookMs / 1000);
    this.writtenBytes.add(bytes);
  }
}
