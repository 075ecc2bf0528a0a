// A Disk wrapper that knows which of its files are open, and which operations are in flight.
//
// A member restarts inside its process to enter and leave quarantine, so the kernel does not close
// what the previous member has left open. A file often outlives its owner's `close` by a moment,
// because it must stay open while a write or a prefetch is in flight. Shutdown therefore waits
// until every file is closed, instead of relying on each component to report that.
//
// A member that stops on a fatal error leaves its files open and locked, possibly with I/O in
// flight. A standalone process then exits and lets the kernel clean up. An embedding process keeps
// running, so it must call `release` before the member can restart.
//
// A volume that is mounted over a running member's directories has other data under the same
// paths. While that is so, a guarded disk changes no file by its path.
//
// The operation counts let a member detect a hung disk (server/disk/disk-hang.ts).

import { dirname, join } from "node:path/posix";
import { FileError } from "../base/file-error.ts";
import type { Disk, Done, File, OpenOptions } from "./io.ts";

/** Running totals of asynchronous operations. A failed operation also counts as completed. */
export interface OperationCounts {
  started: number;
  completed: number;
}

interface DirectoryActivity {
  /** Includes syncs and truncations. */
  readonly writes: OperationCounts;
  readonly reads: OperationCounts;
}

export class TrackedDisk implements Disk {
  readonly #disk: Disk;
  readonly #files = new Set<OpenFile>();
  readonly #activity = new Map<string, DirectoryActivity>();
  /** Each directory is kept open, so that its inode cannot be reused. */
  readonly #guards: { readonly root: string; readonly directory: File }[] = [];
  #isReleased = false;

  constructor(disk: Disk) {
    this.#disk = disk;
  }

  /** The open files, by the paths under which they were opened. */
  get openPaths(): string[] {
    return [...this.#files].map(({ file }) => file.path);
  }

  /** Reports whether `path` leads to one of the open files, whatever its name was then. */
  hasOpen(path: string): boolean {
    return [...this.#files].some(({ file }) => file.isAt(path));
  }

  /**
   * Reports whether the open file that this disk has left at `path` has lost its last name, which
   * only another program can cause. Some file systems always report a link count of 0, so the path
   * must confirm it.
   */
  wasDeleted(path: string): boolean {
    return [...this.#files].some(
      ({ file, lastPath }) => lastPath === path && file.isUnlinked() && !file.isAt(path),
    );
  }

  /**
   * Until `unguard`, rejects all changes under `root` while `directory` leads to another directory
   * than it does now. A missing directory does not count, because it has nothing to lose.
   */
  guard(root: string, directory: string = root): void {
    this.#guards.push({ root, directory: this.#disk.open(directory, { mode: "read" }) });
  }

  unguard(): void {
    for (const { directory } of this.#guards.splice(0)) directory.close();
  }

  #checkOwn(operation: string, path: string): void {
    for (const { root, directory } of this.#guards) {
      if (!path.startsWith(`${root}/`)) continue;
      if (directory.isAt(directory.path) || !this.#disk.exists(directory.path)) continue;
      const reason =
        `${directory.path} is no longer this member's directory, because a volume was mounted ` +
        "over it or it was replaced; restart the member";
      throw new FileError(operation, path, new Error(reason));
    }
  }

  /** Returns the live counts for a directory and the files directly in it. */
  activityIn(directory: string): DirectoryActivity {
    const key = join(directory, ".");
    let activity = this.#activity.get(key);
    if (activity === undefined) {
      activity = { writes: { started: 0, completed: 0 }, reads: { started: 0, completed: 0 } };
      this.#activity.set(key, activity);
    }
    return activity;
  }

  /**
   * Closes each file as soon as its in-flight I/O completes. From this call on, no completion
   * callback is invoked, and no file can be used or opened. Worker sessions are not waited for,
   * so the disk must have no workers.
   */
  async release(): Promise<void> {
    this.#isReleased = true;
    this.unguard();
    await Promise.all([...this.#files].map((file) => file.release()));
  }

  open(path: string, options: OpenOptions): File {
    if (this.#isReleased) throw releasedError(path);
    if (options.mode !== "read") this.#checkOwn("open", path);
    const file = this.#disk.open(path, options);
    const tracked: OpenFile = new OpenFile(file, this.activityIn(dirname(path)), () =>
      this.#files.delete(tracked),
    );
    this.#files.add(tracked);
    return file;
  }

  exists(path: string): boolean {
    return this.#disk.exists(path);
  }

  isDirectory(path: string): boolean {
    return this.#disk.isDirectory(path);
  }

  freeInodes(path: string): number {
    return this.#disk.freeInodes(path);
  }

  freeBytes(path: string, usesRootReserve?: boolean): number {
    return this.#disk.freeBytes(path, usesRootReserve);
  }

  spacePool(directory: string): string | undefined {
    return this.#disk.spacePool(directory);
  }

  list(directory: string): string[] {
    return this.#disk.list(directory);
  }

  makeDirectory(path: string): void {
    this.#checkOwn("mkdir", path);
    this.#disk.makeDirectory(path);
  }

  rename(from: string, to: string): void {
    for (const path of [from, to]) this.#checkOwn("rename", path);
    this.#disk.rename(from, to);
    this.#changePath(to, undefined);
    this.#changePath(from, to);
  }

  remove(path: string): void {
    this.#checkOwn("remove", path);
    this.#disk.remove(path);
    this.#changePath(path, undefined);
  }

  #changePath(from: string, to: string | undefined): void {
    for (const file of this.#files) if (file.lastPath === from) file.lastPath = to;
  }

  syncDirectory(directory: string, done?: Done): void {
    if (done === undefined) {
      this.#disk.syncDirectory(directory);
      return;
    }
    const { writes } = this.activityIn(directory);
    this.#disk.syncDirectory(directory, (error) => {
      writes.completed++;
      if (!this.#isReleased) done(error);
    });
    writes.started++;
  }
}

/**
 * Tracks one file. It replaces single methods of the file instead of wrapping it, so that
 * synchronous reads cost nothing extra.
 */
class OpenFile {
  readonly file: File;
  /** Follows the disk's own renames. Undefined once the disk has removed or replaced the file. */
  lastPath: string | undefined;
  readonly #close: () => void;
  #inFlight = 0;
  /** Defined once `release` has been called. */
  #released: Promise<void> | undefined;
  /** Set while `release` waits for the I/O in flight. */
  #onIdle: (() => void) | undefined;

  constructor(file: File, { writes, reads }: DirectoryActivity, onClosed: () => void) {
    this.file = file;
    this.lastPath = file.path;
    // oxlint-disable-next-line typescript/unbound-method -- each is called with `file` below
    const { write, sync, truncateGradually, prefetch, close } = file;
    this.#close = () => {
      onClosed();
      close.call(file);
    };
    file.close = this.#close;
    // An operation counts as started only after its call returns, because the call may throw.
    file.write = (bytes, position, done) => {
      write.call(file, bytes, position, this.#completion(writes, done));
      this.#countStart(writes);
    };
    file.sync = (done) => {
      sync.call(file, this.#completion(writes, done));
      this.#countStart(writes);
    };
    file.truncateGradually = (sizeBytes, done) => {
      truncateGradually.call(file, sizeBytes, this.#completion(writes, done));
      this.#countStart(writes);
    };
    file.prefetch = (position, lengthBytes, done) => {
      prefetch.call(file, position, lengthBytes, () => {
        if (this.#countCompletion(reads)) done();
      });
      this.#countStart(reads);
    };
  }

  release(): Promise<void> {
    this.#released ??= this.#closeWhenIdle();
    return this.#released;
  }

  #closeWhenIdle(): Promise<void> {
    disable(this.file);
    return new Promise((resolve) => {
      this.#onIdle = () => {
        this.#close();
        resolve();
      };
      if (this.#inFlight === 0) this.#onIdle();
    });
  }

  #completion(counts: OperationCounts, done: Done): Done {
    return (error) => {
      if (this.#countCompletion(counts)) done(error);
    };
  }

  #countStart(counts: OperationCounts): void {
    counts.started++;
    this.#inFlight++;
  }

  /** Returns false if the file is being released, so that its owner must not be called back. */
  #countCompletion(counts: OperationCounts): boolean {
    counts.completed++;
    this.#inFlight--;
    if (this.#onIdle === undefined) return true;
    if (this.#inFlight === 0) this.#onIdle();
    return false;
  }
}

/** Keeps the owner of a released file from using its descriptor, which the kernel may reuse. */
function disable(file: File): void {
  const ignore = (): void => {};
  const fail = (): never => {
    throw releasedError(file.path);
  };
  const methods: Required<Omit<File, "path">> = {
    write: ignore,
    sync: ignore,
    truncateGradually: ignore,
    prefetch: ignore,
    close: ignore,
    openWorkerSession: () => undefined,
    sizeBytes: fail,
    read: fail,
    readCached: fail,
    writeBlocking: fail,
    syncBlocking: fail,
    truncate: fail,
    allocate: fail,
    reserve: fail,
    allocatedBytes: fail,
    isAt: () => true,
    isUnlinked: () => false,
    isExclusive: fail,
    isOpenElsewhere: fail,
    tryLock: fail,
  };
  Object.assign(file, methods);
}

function releasedError(path: string): Error {
  return new Error(`${path}: the member that opened this file has stopped`);
}
