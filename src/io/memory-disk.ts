// An in-memory `Disk` for members embedded in tests. Unlike the simulator's disk, it never loses,
// tears or delays writes. It can also act as a copy-on-write overlay of another disk, for dry runs.

import { dirname } from "node:path";
import { FileError } from "../base/file-error.ts";
import type { Disk, Done, File, OpenOptions } from "./io.ts";

/** The contents and locks of one file, shared by all handles that have it open. */
class FileContents {
  /** The bytes written so far. The file may be longer; the rest reads as zeros. */
  data: Uint8Array = new Uint8Array(0);
  sizeBytes = 0;
  /** The handles that hold a shared lock. */
  readonly sharedLockHolders = new Set<MemoryFile>();
  /** The handle that holds the exclusive lock. */
  exclusiveLockHolder: MemoryFile | undefined;

  truncate(sizeBytes: number): void {
    if (sizeBytes === 0) this.data = new Uint8Array(0);
    if (sizeBytes < this.data.length) this.data.fill(0, sizeBytes);
    this.sizeBytes = sizeBytes;
  }

  write(bytes: Uint8Array, position: number): void {
    const end = position + bytes.length;
    if (end > this.data.length) {
      // Grow geometrically, so that appends take amortized constant time.
      const larger = new Uint8Array(Math.max(end, Math.ceil(this.data.length * 1.5)));
      larger.set(this.data);
      this.data = larger;
    }
    this.data.set(bytes, position);
    this.sizeBytes = Math.max(this.sizeBytes, end);
  }

  read(target: Uint8Array, position: number): number {
    const end = Math.min(position + target.length, this.sizeBytes);
    if (end <= position) return 0;
    const written = this.data.subarray(position, end);
    target.set(written);
    target.fill(0, written.length, end - position);
    return end - position;
  }
}

const PAGE_BYTES = 4096;

/** A copy-on-write overlay: a read-only base file plus the modified pages. */
class OverlayContents extends FileContents {
  readonly #base: File;
  /** Beyond this offset, unmodified pages read as zeros. */
  #baseBytes: number;
  readonly #pages = new Map<number, Uint8Array>();

  constructor(base: File) {
    super();
    this.#base = base;
    this.#baseBytes = base.sizeBytes();
    this.sizeBytes = this.#baseBytes;
  }

  override truncate(sizeBytes: number): void {
    if (sizeBytes < this.sizeBytes) {
      const last = Math.floor(sizeBytes / PAGE_BYTES);
      this.#writablePage(last).fill(0, sizeBytes % PAGE_BYTES);
      for (const page of [...this.#pages.keys()]) if (page > last) this.#pages.delete(page);
      this.#baseBytes = Math.min(this.#baseBytes, sizeBytes);
    }
    this.sizeBytes = sizeBytes;
  }

  override write(bytes: Uint8Array, position: number): void {
    this.#eachPage(bytes.length, position, (page, from, at, length) => {
      this.#writablePage(page).set(bytes.subarray(at, at + length), from);
    });
    this.sizeBytes = Math.max(this.sizeBytes, position + bytes.length);
  }

  override read(target: Uint8Array, position: number): number {
    const length = Math.min(target.length, this.sizeBytes - position);
    if (length <= 0) return 0;
    const wanted = target.subarray(0, length);
    wanted.fill(0);
    const fromBase = Math.min(length, this.#baseBytes - position);
    if (fromBase > 0) this.#base.read(wanted.subarray(0, fromBase), position);
    if (this.#pages.size === 0) return length;
    this.#eachPage(length, position, (page, from, at, count) => {
      const changed = this.#pages.get(page);
      if (changed !== undefined) wanted.set(changed.subarray(from, from + count), at);
    });
    return length;
  }

  #writablePage(number: number): Uint8Array {
    let page = this.#pages.get(number);
    if (page === undefined) {
      page = new Uint8Array(PAGE_BYTES);
      this.read(page, number * PAGE_BYTES);
      this.#pages.set(number, page);
    }
    return page;
  }

  /**
   * Calls `visit` for each page in the range, with the offset in the page (`from`) and the offset
   * in the range (`at`).
   */
  #eachPage(
    length: number,
    position: number,
    visit: (page: number, from: number, at: number, length: number) => void,
  ): void {
    for (let at = 0; at < length; ) {
      const page = Math.floor((position + at) / PAGE_BYTES);
      const from = position + at - page * PAGE_BYTES;
      const count = Math.min(length - at, PAGE_BYTES - from);
      visit(page, from, at, count);
      at += count;
    }
  }
}

class MemoryFile implements File {
  readonly path: string;
  readonly #contents: FileContents;

  constructor(path: string, contents: FileContents) {
    this.path = path;
    this.#contents = contents;
  }

  sizeBytes(): number {
    return this.#contents.sizeBytes;
  }

  read(target: Uint8Array, position: number): number {
    return this.#contents.read(target, position);
  }

  readCached(
    target: Uint8Array,
    position: number,
    start = 0,
    end: number = target.length,
  ): boolean {
    return this.read(target.subarray(start, end), position) === end - start;
  }

  prefetch(_position: number, _lengthBytes: number, done: () => void): void {
    setImmediate(done);
  }

  writeBlocking(bytes: Uint8Array, position: number): void {
    this.#contents.write(bytes, position);
  }

  write(bytes: Uint8Array, position: number, done: Done): void {
    this.#contents.write(bytes, position);
    setImmediate(done, null);
  }

  sync(done: Done): void {
    setImmediate(done, null);
  }

  syncBlocking(): void {}

  truncate(sizeBytes: number): void {
    this.#contents.truncate(sizeBytes);
  }

  allocate(sizeBytes: number): void {
    this.#contents.truncate(Math.max(sizeBytes, this.sizeBytes()));
  }

  reserve(): boolean {
    return true;
  }

  allocatedBytes(): number {
    return this.sizeBytes();
  }

  truncateGradually(sizeBytes: number, done: Done): void {
    this.#contents.truncate(Math.min(sizeBytes, this.sizeBytes()));
    setImmediate(done, null);
  }

  isAt(): boolean {
    return true;
  }

  isUnlinked(): boolean {
    return false;
  }

  isExclusive(): boolean {
    return true;
  }

  isOpenElsewhere(): boolean {
    return false;
  }

  tryLock(kind: "exclusive" | "shared"): boolean {
    const { sharedLockHolders: shared, exclusiveLockHolder: exclusive } = this.#contents;
    if (exclusive !== undefined && exclusive !== this) return false;
    if (kind === "exclusive" && [...shared].some((holder) => holder !== this)) return false;
    this.#unlock();
    if (kind === "exclusive") this.#contents.exclusiveLockHolder = this;
    else shared.add(this);
    return true;
  }

  close(): void {
    this.#unlock();
  }

  #unlock(): void {
    this.#contents.sharedLockHolders.delete(this);
    if (this.#contents.exclusiveLockHolder === this) this.#contents.exclusiveLockHolder = undefined;
  }
}

export class MemoryDisk implements Disk {
  /** Files and directories by path. */
  readonly #entries = new Map<string, FileContents | "directory">([
    ["/", "directory"],
    [".", "directory"],
  ]);

  /**
   * Makes a directory of `disk` appear in this disk at the same path. Changes to its files stay in
   * memory and never reach `disk`.
   */
  overlay(disk: Disk, directory: string): void {
    this.makeDirectory(directory);
    for (const name of disk.list(directory)) {
      const path = `${directory}/${name}`;
      // Only root can read this directory in the root of a volume.
      if (name === "lost+found") continue;
      if (disk.isDirectory(path)) this.overlay(disk, path);
      else this.#entries.set(path, new OverlayContents(disk.open(path, { mode: "read" })));
    }
  }

  open(path: string, { mode }: OpenOptions): File {
    const found = this.#entries.get(path);
    if (mode === "create") {
      if (found !== undefined) throw fileError("open", path, "EEXIST");
      if (!this.isDirectory(dirname(path))) throw fileError("open", path, "ENOENT");
      const contents = new FileContents();
      this.#entries.set(path, contents);
      return new MemoryFile(path, contents);
    }
    if (found === undefined) throw fileError("open", path, "ENOENT");
    // The WAL opens its directory in order to lock it.
    return new MemoryFile(path, found === "directory" ? new FileContents() : found);
  }

  exists(path: string): boolean {
    return this.#entries.has(path);
  }

  isDirectory(path: string): boolean {
    return this.#entries.get(path) === "directory";
  }

  spacePool(): undefined {
    return undefined;
  }

  freeInodes(): number {
    return Number.POSITIVE_INFINITY;
  }

  freeBytes(): number {
    return Number.POSITIVE_INFINITY;
  }

  list(directory: string): string[] {
    if (!this.isDirectory(directory)) throw fileError("open", directory, "ENOENT");
    const prefix = directory === "/" ? "/" : `${directory}/`;
    return [...this.#entries.keys()]
      .filter((path) => path !== "/" && path.startsWith(prefix))
      .map((path) => path.slice(prefix.length))
      .filter((name) => !name.includes("/"))
      .sort();
  }

  makeDirectory(path: string): void {
    if (!this.exists(dirname(path))) this.makeDirectory(dirname(path));
    if (this.isDirectory(path)) return;
    if (this.exists(path)) throw fileError("mkdir", path, "EEXIST");
    this.#entries.set(path, "directory");
  }

  rename(from: string, to: string): void {
    if (!this.exists(from)) throw fileError("rename", `${from} ${to}`, "ENOENT");
    this.remove(to);
    for (const [path, entry] of [...this.#entries]) {
      if (path !== from && !path.startsWith(`${from}/`)) continue;
      this.#entries.delete(path);
      this.#entries.set(to + path.slice(from.length), entry);
    }
  }

  remove(path: string): void {
    for (const name of [...this.#entries.keys()]) {
      if (name === path || name.startsWith(`${path}/`)) this.#entries.delete(name);
    }
  }

  syncDirectory(_directory: string, done?: Done): void {
    if (done !== undefined) setImmediate(done, null);
  }
}

function fileError(syscall: string, path: string, code: string): FileError {
  return new FileError(syscall, path, Object.assign(new Error(code), { code }));
}
