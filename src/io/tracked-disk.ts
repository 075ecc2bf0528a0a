// A Disk wrapper that knows which of its files are open, and which operations are in flight.
//
// A member restarts inside its process to enter and leave quarantine, so the kernel does not close
// what the previous member has left open. A file often outlives its owner's `close` by a moment,
// because it must stay open while a write or a prefetch is in flight. Shutdown therefore waits
// until every file is closed, instead of relying on each component to report that.
//
// The operation counts let a member detect a hung disk (server/health/disk-stall.ts).

import { dirname, join } from "node:path/posix";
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
  readonly #files = new Set<File>();
  readonly #activity = new Map<string, DirectoryActivity>();

  constructor(disk: Disk) {
    this.#disk = disk;
  }

  /** The open files, by the paths under which they were opened. */
  get openPaths(): string[] {
    return [...this.#files].map(({ path }) => path);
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

  open(path: string, options: OpenOptions): File {
    const file = this.#disk.open(path, options);
    this.#files.add(file);
    // Replace single methods, so that synchronous reads do not pay for a wrapper.
    countOperations(file, this.activityIn(dirname(path)));
    const close = file.close.bind(file);
    file.close = () => {
      this.#files.delete(file);
      close();
    };
    return file;
  }

  exists(path: string): boolean {
    return this.#disk.exists(path);
  }

  isDirectory(path: string): boolean {
    return this.#disk.isDirectory(path);
  }

  freeBytes(path: string): number {
    return this.#disk.freeBytes(path);
  }

  list(directory: string): string[] {
    return this.#disk.list(directory);
  }

  makeDirectory(path: string): void {
    this.#disk.makeDirectory(path);
  }

  rename(from: string, to: string): void {
    this.#disk.rename(from, to);
  }

  remove(path: string): void {
    this.#disk.remove(path);
  }

  syncDirectory(directory: string, done?: Done): void {
    if (done === undefined) {
      this.#disk.syncDirectory(directory);
      return;
    }
    const { writes } = this.activityIn(directory);
    this.#disk.syncDirectory(directory, counting(writes, done));
    writes.started++;
  }
}

/** An operation counts as started only after its call returns, because the call may throw. */
function countOperations(file: File, { writes, reads }: DirectoryActivity): void {
  // oxlint-disable-next-line typescript/unbound-method -- each is called with `file` below
  const { write, sync, truncateGradually, prefetch } = file;
  file.write = (bytes, position, done) => {
    write.call(file, bytes, position, counting(writes, done));
    writes.started++;
  };
  file.sync = (done) => {
    sync.call(file, counting(writes, done));
    writes.started++;
  };
  file.truncateGradually = (sizeBytes, done) => {
    truncateGradually.call(file, sizeBytes, counting(writes, done));
    writes.started++;
  };
  file.prefetch = (position, lengthBytes, done) => {
    prefetch.call(file, position, lengthBytes, () => {
      reads.completed++;
      done();
    });
    reads.started++;
  };
}

function counting(counts: OperationCounts, done: Done): Done {
  return (error) => {
    counts.completed++;
    done(error);
  };
}
