// Implements `Disk` on the real file system.
//
// Operations that block on the device run in libuv's thread pool. Operations that only touch the
// page cache are synchronous, because a round trip to the pool costs more than the system call.
// Files with the `durable` option are opened with O_DSYNC, because a write followed by fdatasync
// would take two round trips, each of which waits a full event-loop iteration under load.
//
// Completion callbacks run through `stallMeter`, which times them to detect event-loop stalls.

import * as fs from "node:fs";
import { constants, devNull } from "node:os";
import { dirname } from "node:path";
import { assert } from "../base/assert.ts";
import { FileError } from "../base/file-error.ts";
import { blockBytes } from "./block-size.ts";
import { type LockKind, lockFile } from "./file-lock.ts";
import { FileReader } from "./file-reader.ts";
import { isExclusive, isOpenElsewhere } from "./file-sharing.ts";
import { BLOCK_BYTES, closeDescriptor, openIfLarge, truncateGradually } from "./gradual-free.ts";
import type { Disk, Done, File, OpenOptions, WorkerSession } from "./io.ts";
import { iovecOf } from "./iovec.ts";
import { type LibcFunction, lastErrno, lastError, platformFunction } from "./libc.ts";
import { spacePoolOf } from "./space-pool.ts";
import { stallMeter } from "./stall-meter.ts";

const { O_RDONLY, O_RDWR, O_CREAT, O_EXCL, O_DSYNC } = fs.constants;
const PERMISSIONS_FILE = 0o600;
const PERMISSIONS_DIRECTORY = 0o700;
/** @fixed The most blocks that ext4 reports as free, but withholds even from root. */
const EXT4_INTERNAL_BLOCKS = 4096;

/** Error codes for file descriptor exhaustion, per process and system-wide. */
const OUT_OF_DESCRIPTORS: ReadonlySet<unknown> = new Set(["EMFILE", "ENFILE"]);

/** Implements `File.openWorkerSession`. */
export interface FileWorkers {
  openSession(file: WorkerFile, isUrgent: boolean): WorkerSession | undefined;
}

export interface WorkerFile {
  readonly path: string;
  readonly descriptor: number;
  readonly sizeBytes: number;
}

interface NodeDiskOptions {
  readonly workers?: FileWorkers;
  /** Skips all syncs, for data that need not survive a power failure. */
  readonly isTemporary?: boolean;
  /**
   * File descriptors to reserve in case connections use up all others, because a member must stop
   * if it cannot open its next WAL segment.
   */
  readonly spareCount?: number;
}

export class NodeDisk implements Disk {
  readonly #workers: FileWorkers | undefined;
  readonly #isTemporary: boolean;
  readonly #spareCount: number;
  readonly #spareDescriptors: number[] = [];

  constructor({ isTemporary = false, spareCount = 0, workers }: NodeDiskOptions = {}) {
    this.#workers = workers;
    this.#isTemporary = isTemporary;
    this.#spareCount = spareCount;
  }

  /**
   * Runs `body`, which opens a file. If no descriptor is available, closes a spare descriptor and
   * retries.
   */
  #withSpareDescriptor<T>(operation: string, path: string, body: () => T): T {
    this.#refillSpares();
    return withFileError(operation, path, () => {
      try {
        return body();
      } catch (error) {
        const spare =
          OUT_OF_DESCRIPTORS.has((error as NodeJS.ErrnoException).code) &&
          this.#spareDescriptors.pop();
        if (typeof spare !== "number") throw error;
        fs.closeSync(spare);
        return body();
      }
    });
  }

  #refillSpares(): void {
    try {
      while (this.#spareDescriptors.length < this.#spareCount)
        this.#spareDescriptors.push(fs.openSync(devNull, O_RDONLY));
    } catch {
      // No descriptor is available. The next call tries again.
    }
  }

  open(path: string, options: OpenOptions): File {
    const access = options.mode === "read" ? O_RDONLY : O_RDWR;
    const creation = options.mode === "create" ? O_CREAT | O_EXCL : 0;
    const durability = options.durable === true && !this.#isTemporary ? O_DSYNC : 0;
    const flags = access | creation | durability;
    const permissions = options.permissions ?? PERMISSIONS_FILE;
    const FileClass = this.#isTemporary ? TemporaryFile : NodeFile;
    const open = (): number => fs.openSync(path, flags, permissions);
    return new FileClass(path, this.#withSpareDescriptor("open", path, open), this.#workers);
  }

  exists(path: string): boolean {
    return fs.existsSync(path);
  }

  isDirectory(path: string): boolean {
    try {
      return fs.statSync(path, { throwIfNoEntry: false })?.isDirectory() === true;
    } catch {
      // Node 20 throws when a parent is a file.
      return false;
    }
  }

  freeBytes(path: string, usesRootReserve = false): number {
    try {
      const { bavail, bfree, blocks, bsize } = fs.statfsSync(path);
      if (blocks === 0) return Number.POSITIVE_INFINITY;
      const isRoot = usesRootReserve && process.geteuid?.() === 0;
      return Math.max(bavail, isRoot ? bfree - EXT4_INTERNAL_BLOCKS : 0) * blockBytes(path, bsize);
    } catch {
      // Some file systems do not report free space. A write will fail if there is none.
      return Number.POSITIVE_INFINITY;
    }
  }

  freeInodes(path: string): number {
    try {
      const { files, ffree } = fs.statfsSync(path);
      // File systems without a fixed number of inodes, such as Btrfs, report a total of 0.
      return files > 0 ? ffree : Number.POSITIVE_INFINITY;
    } catch {
      return Number.POSITIVE_INFINITY;
    }
  }

  spacePool(directory: string): string | undefined {
    return spacePoolOf(directory);
  }

  list(directory: string): string[] {
    return this.#withSpareDescriptor("open", directory, () => fs.readdirSync(directory).sort());
  }

  makeDirectory(path: string): void {
    // We do not use Node's `recursive`, which reports a read-only file system as "no such
    // directory".
    const parent = dirname(path);
    if (parent !== path && !fs.existsSync(parent)) this.makeDirectory(parent);
    try {
      fs.mkdirSync(path, PERMISSIONS_DIRECTORY);
    } catch (error) {
      // Ignore the error if the directory exists. Checking for it only before `mkdirSync` would
      // race with other members that create the same parent directory.
      if (!this.isDirectory(path)) throw new FileError("mkdir", path, error);
    }
  }

  rename(from: string, to: string): void {
    withFileError("rename", `${from} ${to}`, () => fs.renameSync(from, to));
  }

  remove(path: string): void {
    const descriptor = openIfLarge(path);
    try {
      withFileError("remove", path, () => fs.rmSync(path, { recursive: true, force: true }));
    } finally {
      if (descriptor !== undefined) closeDescriptor(descriptor);
    }
  }

  syncDirectory(directory: string, done?: Done): void {
    if (this.#isTemporary) {
      if (done !== undefined) setImmediate(done, null);
      return;
    }
    const open = (): number => fs.openSync(directory, O_RDONLY);
    const descriptor = this.#withSpareDescriptor("open", directory, open);
    if (done !== undefined) {
      fs.fsync(descriptor, (error) => {
        fs.closeSync(descriptor);
        stallMeter.run(done, toFileError("sync", directory, error));
      });
      return;
    }
    try {
      withFileError("sync", directory, () => fs.fsyncSync(descriptor));
    } finally {
      fs.closeSync(descriptor);
    }
  }
}

/** Runs `body`. @throws FileError that wraps Node's error */
function withFileError<T>(operation: string, path: string, body: () => T): T {
  try {
    return body();
  } catch (error) {
    throw new FileError(operation, path, error);
  }
}

function toFileError(operation: string, path: string, error: Error | null): Error | null {
  return error === null ? null : new FileError(operation, path, error);
}

/** Size of the scratch buffer that `prefetch` reads into. */
const PREFETCH_SCRATCH_BYTES = 1 << 20;
let prefetchScratch: Uint8Array | undefined;

/** With this flag, Linux's preadv2 fails instead of waiting for the disk. */
const RWF_NOWAIT = 8;
/** Without preadv2, a read that exceeds this duration is assumed to have missed the page cache. */
const SLOW_READ_MS = 1;
/**
 * After a slow read that took time t, `readCached` reports cache misses without reading for
 * COLD_FACTOR × t. That limits blocking reads to 10% of the time.
 */
const COLD_FACTOR = 9;

function findPreadv2(): LibcFunction | null {
  if (!process.arch.endsWith("64")) return null;
  return platformFunction("long preadv2(int, uintptr_t, int, int64_t, int)");
}

let fallocate: LibcFunction | null | undefined;
/** The errors after which etcd also falls back to a sparse file, and that of a seccomp filter. */
const NO_FALLOCATE: ReadonlySet<string> = new Set(["ENOTSUP", "EINTR", "ENOSYS", "EPERM"]);

const FALLOC_FL_KEEP_SIZE = 1;

function findFallocate(): LibcFunction | null {
  if (!process.arch.endsWith("64")) return null;
  return platformFunction("int fallocate(int, int, int64_t, int64_t)");
}

class NodeFile extends FileReader implements File {
  readonly #descriptor: number;
  readonly #workers: FileWorkers | undefined;
  #inFlight = 0;
  #isOpen = true;
  /** null if the kernel or file system does not support preadv2; undefined before first use. */
  #preadv2: LibcFunction | null | undefined;
  #coldUntilMs = 0;

  constructor(path: string, descriptor: number, workers: FileWorkers | undefined) {
    super(path, descriptor);
    this.#descriptor = descriptor;
    this.#workers = workers;
  }

  readCached(
    target: Uint8Array,
    position: number,
    start = 0,
    end: number = target.length,
  ): boolean {
    assert(this.#isOpen, "read from a closed file", this.path);
    assert(start >= 0 && start <= end && end <= target.length, "read outside its target", end);
    if (this.#preadv2 === undefined) this.#preadv2 = findPreadv2();
    if (this.#preadv2 !== null) {
      const iovec = iovecOf(target, start, end);
      const count = this.#preadv2(this.#descriptor, iovec, 1, position, RWF_NOWAIT);
      if (count >= 0 || lastErrno() === constants.errno.EAGAIN) return count === end - start;
      this.#preadv2 = null;
    }
    const beganMs = performance.now();
    if (beganMs < this.#coldUntilMs) return false;
    const count = this.read(target.subarray(start, end), position);
    const nowMs = performance.now();
    if (nowMs - beganMs > SLOW_READ_MS) this.#coldUntilMs = nowMs + COLD_FACTOR * (nowMs - beganMs);
    return count === end - start;
  }

  prefetch(position: number, lengthBytes: number, done: () => void): void {
    assert(this.#isOpen, "read from a closed file", this.path);
    this.#prefetchFrom(position, lengthBytes, done);
  }

  /** Does not recurse through `prefetch`, which `TrackedDisk` replaces to count operations. */
  #prefetchFrom(position: number, lengthBytes: number, done: () => void): void {
    this.#inFlight++;
    prefetchScratch ??= new Uint8Array(PREFETCH_SCRATCH_BYTES);
    const length = Math.min(lengthBytes, prefetchScratch.length);
    fs.read(this.#descriptor, prefetchScratch, 0, length, position, (error, count) => {
      this.#inFlight--;
      if (error === null && count > 0 && count < lengthBytes) {
        this.#prefetchFrom(position + count, lengthBytes - count, done);
      } else stallMeter.run(done);
    });
  }

  writeBlocking(bytes: Uint8Array, position: number): void {
    let written = 0;
    try {
      while (written < bytes.length) {
        const rest = bytes.length - written;
        written += fs.writeSync(this.#descriptor, bytes, written, rest, position + written);
      }
    } catch (error) {
      throw new FileError("write", this.path, error);
    }
  }

  write(bytes: Uint8Array, position: number, done: Done): void {
    assert(this.#isOpen, "write to a closed file", this.path);
    this.#inFlight++;
    this.#writeFrom(bytes, 0, position, done);
  }

  sync(done: Done): void {
    assert(this.#isOpen, "sync of a closed file", this.path);
    this.#inFlight++;
    fs.fdatasync(this.#descriptor, (error) => {
      this.#inFlight--;
      stallMeter.run(done, toFileError("sync", this.path, error));
    });
  }

  syncBlocking(): void {
    withFileError("sync", this.path, () => fs.fdatasyncSync(this.#descriptor));
  }

  truncate(sizeBytes: number): void {
    withFileError("truncate", this.path, () => fs.ftruncateSync(this.#descriptor, sizeBytes));
  }

  allocate(sizeBytes: number): void {
    if (fallocate === undefined) fallocate = findFallocate();
    if (fallocate === null || fallocate(this.#descriptor, 0, 0, sizeBytes) !== 0) {
      const error = fallocate && lastError("fallocate");
      if (error !== null && !NO_FALLOCATE.has(error.code))
        throw new FileError("fallocate", this.path, error);
      this.extend(sizeBytes);
    }
  }

  reserve(position: number, lengthBytes: number): boolean {
    if (fallocate === undefined) fallocate = findFallocate();
    if (fallocate === null) return true;
    if (fallocate(this.#descriptor, FALLOC_FL_KEEP_SIZE, position, lengthBytes) === 0) return true;
    // Any other error means that the call is not supported, or will also fail the next write.
    return lastErrno() !== constants.errno.ENOSPC && lastErrno() !== constants.errno.EDQUOT;
  }

  protected extend(sizeBytes: number): void {
    if (this.sizeBytes() < sizeBytes) this.truncate(sizeBytes);
  }

  allocatedBytes(): number {
    return (
      BLOCK_BYTES * withFileError("stat", this.path, () => fs.fstatSync(this.#descriptor).blocks)
    );
  }

  truncateGradually(sizeBytes: number, done: Done): void {
    this.#inFlight++;
    truncateGradually(this.#descriptor, sizeBytes, (error) => {
      this.#inFlight--;
      stallMeter.run(done, toFileError("truncate", this.path, error));
    });
  }

  isAt(path: string): boolean {
    try {
      const own = fs.fstatSync(this.#descriptor, { bigint: true });
      const named = fs.statSync(path, { bigint: true, throwIfNoEntry: false });
      return own.ino === named?.ino && own.dev === named.dev;
    } catch {
      return true;
    }
  }

  isUnlinked(): boolean {
    try {
      return fs.fstatSync(this.#descriptor).nlink === 0;
    } catch {
      return false;
    }
  }

  isExclusive(): boolean {
    return withFileError("stat", this.path, () => isExclusive(this.#descriptor, 1));
  }

  isOpenElsewhere(): boolean {
    return isOpenElsewhere(this.#descriptor);
  }

  openWorkerSession(isUrgent = false): WorkerSession | undefined {
    assert(this.#isOpen, "read from a closed file", this.path);
    const file = { path: this.path, descriptor: this.#descriptor, sizeBytes: this.sizeBytes() };
    const session = this.#workers?.openSession(file, isUrgent);
    if (session === undefined) return undefined;
    this.#inFlight++;
    return {
      request: (request, done) => session.request(request, (reply) => stallMeter.run(done, reply)),
      close: () => {
        this.#inFlight--;
        session.close();
      },
    };
  }

  tryLock(kind: LockKind): boolean {
    return lockFile(this.path, this.#descriptor, kind);
  }

  close(): void {
    // The thread pool would keep using the descriptor number, which may be reused for another file.
    assert(this.#inFlight === 0, "file closed while writes or syncs are in flight", this.path);
    if (!this.#isOpen) return;
    this.#isOpen = false;
    closeDescriptor(this.#descriptor);
  }

  #writeFrom(bytes: Uint8Array, from: number, position: number, done: Done): void {
    const rest = bytes.length - from;
    fs.write(this.#descriptor, bytes, from, rest, position + from, (error, written) => {
      if (error === null && written < rest) {
        this.#writeFrom(bytes, from + written, position, done);
        return;
      }
      this.#inFlight--;
      stallMeter.run(done, toFileError("write", this.path, error));
    });
  }
}

class TemporaryFile extends NodeFile {
  override sync(done: Done): void {
    setImmediate(done, null);
  }

  override syncBlocking(): void {}

  /** A temporary directory is often in memory, where allocated blocks are expensive. */
  override allocate(sizeBytes: number): void {
    this.extend(sizeBytes);
  }
}
