// Manages the WAL's segment files: appends to the active segment, preallocates the next, rotates at
// the size limit, and purges old segments. Rotation works as follows:
//
//   64 MB written ─► write a header to the preallocated file ─► rename it ─► sync the directory
//
// Where possible, an obsolete segment is recycled (zeroed and reused as the next segment), because
// deleting a 64 MB file stalls all writes for 200 ms on a file system with online discard (ext4
// with `discard`).
//
// As in etcd, the active segment has all its blocks allocated, so that the log can still be written
// for a while after another program has filled the disk.

import type { Logger } from "../../base/log.ts";
import type { Clock, Disk, Done, File, Timer } from "../../io/io.ts";
import { listSegments, SEGMENT_BYTES, type SegmentName, segmentName } from "./segment.ts";
import type { WalTail } from "./segment-reader.ts";
import type { WalOptions } from "./wal.ts";

/**
 * The fraction of the active segment that is written before preallocation of the next segment
 * starts.
 */
const PREALLOCATE_AT_FRACTION = 1 / 4;
/**
 * Preallocation must progress this many times as fast as the rest of the active segment fills, so
 * that it finishes before the next segment is needed.
 */
const PREALLOCATION_SPEED_FACTOR = 1.5;

/**
 * The fraction of a segment that can stay unused on a full disk. It is larger than a request, so
 * that the WAL rotates before admission control finds too little space for one.
 */
const EARLY_ROTATION_FRACTION = 1 / 16;

/**
 * The name of a recycled segment while it is being zeroed. It must not be 0.tmp, etcd's name for a
 * preallocated segment. If etcd were started on this directory, it would use that file without
 * zeroing it and later read the stale records.
 */
const RECYCLED_NAME = "reused.tmp";

/**
 * Released segments wait to be recycled only while there are at most this many beyond the limit.
 * That covers the 256 MiB between two snapshots. Recycling never shrinks the WAL, so a larger
 * excess, which a lagging follower leaves behind, is deleted.
 */
const MAX_EXCESS_SEGMENTS = 5;

export class SegmentFiles {
  readonly #disk: Disk;
  readonly #clock: Clock;
  readonly #log: Logger;
  readonly #directory: string;
  readonly #segmentBytes: number;
  /** Whether files are opened with O_DSYNC. False for `--unsafe-no-fsync`. */
  readonly #durable: boolean;
  /** In ascending order; the log appends to the last one. */
  readonly #segments: SegmentName[];
  #file: File;
  #offset: number;
  #next: SegmentPreallocator | undefined;
  /** A log index. Segments that contain only earlier entries can be purged. */
  #releasedIndex = 0;
  /** The number of segments that `purge` retains. */
  #maxSegments = Number.POSITIVE_INFINITY;
  /** True from the removal or recycling of a segment until that change is durable. */
  #isPurging = false;
  /** True if a segment has been recycled since the last `purge`. */
  #hasRecycled = false;

  constructor(options: WalOptions, tail: WalTail) {
    this.#disk = options.disk;
    this.#clock = options.clock;
    this.#log = options.log;
    this.#directory = options.directory;
    this.#segmentBytes = options.segmentBytes ?? SEGMENT_BYTES;
    this.#durable = options.durable ?? true;
    this.#segments = listSegments(options.disk, options.directory);
    this.#offset = tail.offset;
    this.#file = this.#openTail(tail);
  }

  /** In ascending order. */
  get segments(): readonly SegmentName[] {
    return this.#segments;
  }

  /** The size at which a segment is full. */
  get segmentBytes(): number {
    return this.#segmentBytes;
  }

  /** The number of bytes in the last segment. */
  get offset(): number {
    return this.#offset;
  }

  /**
   * How much more can be written without any free disk space. It makes a system call. The next
   * segment does not count, because the write that fills this one extends it.
   */
  get reservedBytes(): number {
    // A recycled file can be longer than a segment, but the WAL rotates at the same offset.
    return Math.max(0, Math.min(this.#file.allocatedBytes(), this.#segmentBytes) - this.#offset);
  }

  /** Writes after the last record. Call `advance` on success. */
  write(bytes: Uint8Array, done: Done): void {
    this.#file.write(bytes, this.#offset, done);
  }

  /** Advances the write offset. Returns true if the WAL must rotate. */
  advance(writtenBytes: number): boolean {
    this.#offset += writtenBytes;
    if (this.#isFull) return true;
    const prepareAtOffset = PREALLOCATE_AT_FRACTION * this.#segmentBytes;
    if (this.#next === undefined && this.#offset >= prepareAtOffset) {
      if (this.#canPurgeOldest) this.#recycleOldest();
      else {
        this.#next = this.#newPreallocator();
        this.#next.prepare();
      }
    }
    if (this.#next !== undefined) {
      const progress = (this.#offset - prepareAtOffset) / (this.#segmentBytes - prepareAtOffset);
      this.#next.targetProgress = PREALLOCATION_SPEED_FACTOR * progress;
    }
    return false;
  }

  /**
   * The write that fills a segment extends it, which needs free disk space. If that is short, the
   * WAL moves on a little earlier, provided that the next segment is allocated.
   */
  get #isFull(): boolean {
    const leftBytes = this.#segmentBytes - this.#offset;
    if (leftBytes > EARLY_ROTATION_FRACTION * this.#segmentBytes) return false;
    if (leftBytes <= 0) return true;
    const isNextReady = this.#next?.isFilled === true;
    return isNextReady && this.#disk.freeBytes(this.#directory) < this.#segmentBytes;
  }

  /** Recycles the oldest segment as the next segment. */
  #recycleOldest(): void {
    const next = this.#newPreallocator(RECYCLED_NAME);
    this.#next = next;
    try {
      this.#disk.rename(`${this.#directory}/${this.#segments[0]!.name}`, next.path);
      this.#segments.shift();
      this.#isPurging = this.#hasRecycled = true;
      // Do not zero the file until the rename is durable, because a crash could restore the old
      // name.
      this.#disk.syncDirectory(this.#directory, (error) => {
        this.#isPurging = false;
        next.prepare(/* exists */ error === null);
      });
    } catch (error) {
      this.#isPurging = false;
      this.#log.warn("failed to recycle a WAL segment", { path: next.path, error });
      next.prepare();
    }
  }

  /** Writes synchronously. Used during shutdown. */
  writeBlocking(bytes: Uint8Array): void {
    this.#file.writeBlocking(bytes, this.#offset);
    this.#offset += bytes.length;
    if (this.#durable) this.#file.syncBlocking();
  }

  /**
   * Rotates to the next segment, which starts with `header()`. Earlier writes are already durable,
   * so only the header and the rename need syncing.
   */
  rotate(firstIndex: number, header: () => Uint8Array, done: Done): void {
    const next = this.#next ?? this.#newPreallocator();
    this.#next = next;
    next.take((error, file) => {
      if (file === undefined) {
        done(error);
        return;
      }
      this.#next = undefined;
      const bytes = header();
      const headerBytes = bytes.length;
      file.write(bytes, 0, (writeError) => {
        if (writeError !== null) {
          file.close();
          done(writeError);
          return;
        }
        this.#switchTo(file, next.path, firstIndex, headerBytes, done);
      });
    });
  }

  /** Allows segments that contain only entries before `index` to be purged. */
  release(index: number): void {
    this.#releasedIndex = index;
  }

  /**
   * Deletes the oldest segments that `release` has made obsolete, until `maxSegments` remain. Does
   * nothing if a segment was recycled since the last call, because a busy WAL will recycle the
   * remaining segments too, unless there are too many or the purge is urgent. Returns the error if
   * the oldest segment cannot be removed.
   */
  purge(maxSegments: number, isUrgent: boolean): Error | undefined {
    this.#maxSegments = Math.max(1, maxSegments);
    const hasManyExcess = this.#segments.length > this.#maxSegments + MAX_EXCESS_SEGMENTS;
    const isDue = isUrgent || !this.#hasRecycled || hasManyExcess;
    this.#hasRecycled = false;
    return isDue ? this.#purge() : undefined;
  }

  /** True if the first segment may be removed. */
  get #canPurgeOldest(): boolean {
    if (this.#isPurging || this.#segments.length <= this.#maxSegments) return false;
    // The first segment is still needed if the second begins at or after `#releasedIndex`.
    return this.#segments[1]!.firstIndex < this.#releasedIndex;
  }

  #purge(): Error | undefined {
    if (!this.#canPurgeOldest) return undefined;
    const path = `${this.#directory}/${this.#segments[0]!.name}`;
    this.#isPurging = true;
    try {
      this.#disk.remove(path);
      // A segment that could not be removed stays first, because skipping it would leave a gap.
      this.#segments.shift();
      // Remove one at a time: a crash must not leave a gap in the sequence.
      this.#disk.syncDirectory(this.#directory, (error) => {
        if (error === null) this.#log.info("purged", { path });
        else this.#log.warn("failed to purge", { path, error });
        this.#isPurging = false;
        if (error === null) this.#purge();
      });
      return undefined;
    } catch (error) {
      this.#isPurging = false;
      this.#log.warn("failed to purge", { path, error });
      return error as Error;
    }
  }

  close(): void {
    this.#file.close();
  }

  /** Stops preparing the next segment. */
  stopPreallocating(): void {
    this.#next?.close();
  }

  /** Opens the last segment for appending, and durably zeroes everything after its last record. */
  #openTail(tail: WalTail): File {
    const path = `${this.#directory}/${tail.segment.name}`;
    const file = this.#disk.open(path, { mode: "write", durable: this.#durable });
    file.truncate(tail.offset);
    allocateSegment(file, this.#segmentBytes, this.#log);
    file.syncBlocking();
    return file;
  }

  /** By default, the temporary file is named 0.tmp or 1.tmp, as in etcd. */
  #newPreallocator(name = `${this.#segments.length % 2}.tmp`): SegmentPreallocator {
    return new SegmentPreallocator({
      disk: this.#disk,
      clock: this.#clock,
      log: this.#log,
      path: `${this.#directory}/${name}`,
      sizeBytes: this.#segmentBytes,
      durable: this.#durable,
    });
  }

  #switchTo(
    file: File,
    temporaryPath: string,
    firstIndex: number,
    headerBytes: number,
    done: Done,
  ): void {
    const previous = this.#file;
    const sequence = this.#segments.at(-1)!.sequence + 1;
    const name = segmentName(sequence, firstIndex);
    this.#file = file;
    this.#segments.push({ name, sequence, firstIndex });
    const endOffset = this.#offset;
    this.#offset = headerBytes;
    try {
      // This also returns the blocks that XFS has allocated beyond the end of a growing file.
      previous.truncate(endOffset);
      previous.close();
      this.#disk.rename(temporaryPath, `${this.#directory}/${name}`);
      this.#disk.syncDirectory(this.#directory, (error) => {
        if (error === null) this.#log.info("created a new WAL segment", { path: name });
        done(error);
      });
    } catch (error) {
      done(error as Error);
    }
  }
}

/**
 * Allocates the blocks of a segment. If the disk lacks the space, the segment stays sparse, because
 * a member that starts anyway can serve reads and deletes. etcd exits instead.
 */
function allocateSegment(file: File, sizeBytes: number, log: Logger): void {
  const usedBytes = file.sizeBytes();
  try {
    file.allocate(sizeBytes);
  } catch (error) {
    log.warn("failed to preallocate the WAL segment", { path: file.path, error });
    // A partial allocation would leave no space for the database.
    file.truncate(usedBytes);
    file.truncate(Math.max(usedBytes, sizeBytes));
  }
}

// Preallocates the next segment in the background, under a temporary name that is ignored when the
// WAL is read. Filling it with zeros makes later writes faster. The zeros are written in small,
// paced chunks so that WAL writes do not queue behind them. If preallocation falls behind, it uses
// larger chunks and no pauses.
//
// If the segment is needed before it is filled, the rest is only allocated. Installing a leader's
// snapshot starts a new segment and must not wait for the zeros: writing 64 MB takes a second, or
// more than 30 s on a busy disk.

const CHUNK_BYTES = 256 * 1024;
const CATCH_UP_CHUNK_BYTES = 4 * CHUNK_BYTES;
/** The pause between chunks. At this pace, 64 MB takes about a second. */
const PAUSE_MS = 4;

const zeros = new Uint8Array(CATCH_UP_CHUNK_BYTES);

type TakeCallback = (error: Error | null, file: File | undefined) => void;

class SegmentPreallocator {
  readonly path: string;
  /** The fraction that should have been filled by now. */
  targetProgress = 0;
  readonly #disk: Disk;
  readonly #clock: Clock;
  readonly #log: Logger;
  readonly #durable: boolean;
  #sizeBytes: number;
  #file: File | undefined;
  #isRecycled = false;
  #filledBytes = 0;
  /** The size of the write in flight, or 0. */
  #writingBytes = 0;
  #isClosed = false;
  #pause: Timer | undefined;
  #onTaken: TakeCallback | undefined;

  constructor(options: {
    disk: Disk;
    clock: Clock;
    log: Logger;
    path: string;
    sizeBytes: number;
    durable: boolean;
  }) {
    this.#disk = options.disk;
    this.#clock = options.clock;
    this.#log = options.log;
    this.path = options.path;
    this.#sizeBytes = options.sizeBytes;
    this.#durable = options.durable;
  }

  get isFilled(): boolean {
    return this.#file !== undefined && this.#filledBytes === this.#sizeBytes;
  }

  /**
   * Starts zeroing the file. `exists` is true for a recycled segment. A failure is only logged,
   * because `take` retries and reports the error.
   */
  prepare(exists = false): void {
    if (this.#file !== undefined || this.#isClosed) return;
    try {
      if (exists) this.#recycle();
      else this.#create();
      this.#file!.allocate(this.#sizeBytes);
      this.#writeZeros();
    } catch (error) {
      this.#fail(error as Error);
    }
  }

  /** Passes the file to `taker` once no write is in flight. `taker` must close it. */
  take(taker: TakeCallback): void {
    this.#onTaken = taker;
    this.#pause?.cancel();
    try {
      if (this.#file === undefined) this.#create();
    } catch (error) {
      this.#fail(error as Error);
      return;
    }
    if (this.#writingBytes === 0) this.#handOver();
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#pause?.cancel();
    if (this.#writingBytes === 0) this.#discard();
  }

  #create(): File {
    this.#disk.remove(this.path);
    this.#file = this.#disk.open(this.path, { mode: "create", durable: this.#durable });
    this.#filledBytes = 0;
    return this.#file;
  }

  #recycle(): void {
    this.#file = this.#disk.open(this.path, { mode: "write", durable: this.#durable });
    // Do not overwrite a segment that an operator may have archived with a hard link, or may still
    // be copying. Use a new file instead.
    if (!this.#file.isExclusive()) {
      this.#discard();
      this.#create();
      return;
    }
    this.#isRecycled = true;
    // A segment can exceed the nominal size by its last write.
    this.#sizeBytes = Math.max(this.#sizeBytes, this.#file.sizeBytes());
  }

  readonly #writeZeros = (): void => {
    const rest = this.#sizeBytes - this.#filledBytes;
    if (rest === 0) return;
    this.#writingBytes = Math.min(rest, this.#isBehind ? CATCH_UP_CHUNK_BYTES : CHUNK_BYTES);
    this.#file!.write(zeros.subarray(0, this.#writingBytes), this.#filledBytes, this.#onWritten);
  };

  get #isBehind(): boolean {
    return this.#filledBytes < this.targetProgress * this.#sizeBytes;
  }

  #handOver(): void {
    const { isFilled } = this;
    let file = this.#file!;
    try {
      if (!isFilled && this.#isRecycled) {
        // The unzeroed part still holds stale records, which could reappear after a crash.
        file.close();
        file = this.#create();
      }
      if (!isFilled) allocateSegment(file, this.#sizeBytes, this.#log);
    } catch (error) {
      this.#fail(error as Error);
      return;
    }
    const taker = this.#onTaken!;
    this.#onTaken = undefined;
    this.#file = undefined;
    this.#isClosed = true;
    taker(null, file);
  }

  readonly #onWritten = (error: Error | null): void => {
    const writtenBytes = this.#writingBytes;
    this.#writingBytes = 0;
    if (this.#isClosed) {
      this.#discard();
      return;
    }
    if (error !== null) {
      this.#fail(error);
      return;
    }
    this.#filledBytes += writtenBytes;
    if (this.#onTaken !== undefined) this.#handOver();
    else if (this.#isBehind) this.#writeZeros();
    else this.#pause = this.#clock.after(PAUSE_MS, this.#writeZeros);
  };

  #fail(error: Error): void {
    this.#discard();
    const taker = this.#onTaken;
    this.#onTaken = undefined;
    if (taker !== undefined) {
      taker(error, undefined);
      return;
    }
    const fields = { path: this.path, error };
    this.#log.warn("failed to preallocate the next WAL segment", fields);
  }

  #discard(): void {
    this.#file?.close();
    this.#file = undefined;
    try {
      this.#disk.remove(this.path);
    } catch {
      // Readers ignore the file, and it is removed when the WAL is next opened.
    }
  }
}
