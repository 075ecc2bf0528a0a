// A Disk wrapper that knows which of its files are open.
//
// A member restarts inside its process to enter and leave quarantine, so the kernel does not close
// what the previous member has left open. A file often outlives its owner's `close` by a moment,
// because it must stay open while a write or a prefetch is in flight. Shutdown therefore waits
// until every file is closed, instead of relying on each component to report that.

import type { Disk, Done, File, OpenOptions } from "./io.ts";

export class TrackedDisk implements Disk {
  readonly #disk: Disk;
  readonly #files = new Set<File>();

  constructor(disk: Disk) {
    this.#disk = disk;
  }

  /** The open files, by the paths under which they were opened. */
  get openPaths(): string[] {
    return [...this.#files].map(({ path }) => path);
  }

  open(path: string, options: OpenOptions): File {
    const file = this.#disk.open(path, options);
    this.#files.add(file);
    // Replace only `close`, so that reads and writes do not pay for a wrapper.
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
    this.#disk.syncDirectory(directory, done);
  }
}
