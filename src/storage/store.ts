// An open database file: its lock, its length, and the bolt state in it. Readers pin it; a file
// that was replaced is closed when the last reader leaves.

import { basename, dirname } from "node:path/posix";
import { CorruptionError } from "../base/corruption-error.ts";
import { Job } from "../base/job.ts";
import type { Clock, Disk, File } from "../io/io.ts";
import { checkState } from "./bolt/check.ts";
import { Db, emptyFile, type View } from "./bolt/db.ts";
import type { Span } from "./bolt/free-pages.ts";
import { decodeMeta, FREELIST_ABSENT } from "./bolt/meta.ts";
import { PAGE_SIZE_DEFAULT } from "./bolt/page.ts";
import { hasChecksums } from "./checksum.ts";
import { DamagedError } from "./damaged-error.ts";
import { Prefetcher } from "./prefetcher.ts";
import { ALL_BUCKETS, Bucket, MetaKey, readRevision, readUint64, uint64Bytes } from "./schema.ts";
import { verifying } from "./verify.ts";

/** The file grows by this much beyond what is needed (etcd's AllocSize). A smaller file doubles. */
const GROWTH_BYTES = 16 << 20;
const SMALL_BYTES = 32 << 10;
/** How much of the file is freed at a time: the next commit has to wait for it. */
const SHORTEN_BYTES = 16 << 20;
const INITIAL_PAGES = 4;

/** Thrown when another process has the database open; the caller may retry. */
export class DatabaseLockedError extends Error {
  override name = "DatabaseLockedError";
}

/** Thrown for an unusable file; the text names the file, the place and what to do. */
export class DatabaseDamagedError extends DamagedError {
  override readonly name: string = "DatabaseDamagedError";

  constructor(path: string, reason: string) {
    super(`the database ${path} is damaged: ${reason}`);
  }
}

interface StoreOptions {
  readonly disk: Disk;
  readonly path: string;
  /**
   * The free pages of a larger file may be missing at first: then `Store.findFree` must follow.
   * With large values it reads the whole file.
   */
  readonly findsFreeBelowBytes?: number | undefined;
  /**
   * Called while the free pages are searched, with the share of the file that was read.
   * After false, `Store.findFree` must do the rest, and `Backend.expectInUse` should follow.
   */
  readonly keepsWaiting?: (share: number) => boolean;
}

export class Store {
  readonly file: File;
  readonly prefetcher: Prefetcher;
  readonly db: Db;
  /** The search for free pages, which `openingStore` may begin and `findFree` end. */
  readonly finding: Generator<Span, void>;
  #fileSizeBytes: number;
  #pinCount = 0;
  #prefetchCount = 0;
  #isRetired = false;
  #afterPrefetches: (() => void) | undefined;

  /** For `findsFree` see `Db`. @throws DatabaseDamagedError */
  constructor(file: File, findsFree = true) {
    this.file = file;
    this.prefetcher = new Prefetcher(file, this.prefetch);
    this.db = soundly(file, () => new Db(this.prefetcher, findsFree));
    this.finding = this.db.findingFree();
    this.#fileSizeBytes = file.sizeBytes();
  }

  /** Finds the free pages while the file is in use. `done` follows, unless the file is replaced. */
  findFree(clock: Clock, done: (error: Error | null) => void): void {
    const { pageSize } = this.db;
    const view = this.pin();
    const { finding } = this;
    const step = (): void => {
      let error: Error | null = null;
      try {
        const next = this.#isRetired ? undefined : finding.next();
        if (next?.done === false) {
          const { start, count } = next.value;
          const later = (): void => clock.jobs.own.take(step);
          this.file.prefetch(start * pageSize, count * pageSize, later);
          return;
        }
      } catch (caught) {
        error = caught as Error;
      }
      this.unpin(view);
      done(error);
    };
    clock.jobs.own.take(step);
  }

  /** Reads a part into the system's memory off this thread. The file stays open until `done`. */
  readonly prefetch = (position: number, lengthBytes: number, done: () => void): void => {
    this.#prefetchCount++;
    this.file.prefetch(position, lengthBytes, () => {
      done();
      if (--this.#prefetchCount > 0) return;
      this.#closeIfUnused();
      const task = this.#afterPrefetches;
      this.#afterPrefetches = undefined;
      task?.();
    });
  };

  /** The length that this process gave the file. */
  get fileSizeBytes(): number {
    return this.#fileSizeBytes;
  }

  get pinCount(): number {
    return this.#pinCount;
  }

  /** Makes the file long enough for `pageCount` pages, with some reserve. */
  growTo(pageCount: number): void {
    const neededBytes = (pageCount + 1) * this.db.pageSize;
    if (neededBytes <= this.#fileSizeBytes) return;
    this.#fileSizeBytes = lengthFor(neededBytes);
    this.file.truncate(this.#fileSizeBytes);
  }

  /**
   * Frees a part of what the file has behind its last page and reserve. Returns false if that is
   * little or `isAllowed` returns false; otherwise `done` follows. No commit may be under way.
   */
  shorten(isAllowed: () => boolean, done: () => void): boolean {
    const lengthBytes = lengthFor((this.db.neededPageCount + 1) * this.db.pageSize);
    const excessBytes = this.#fileSizeBytes - lengthBytes;
    // Not what the file has just grown by: it would soon grow again.
    if (!(excessBytes > Math.min(lengthBytes, GROWTH_BYTES)) || !isAllowed()) return false;
    this.#fileSizeBytes -= Math.min(excessBytes, SHORTEN_BYTES);
    // An error does no harm: then the file is longer than it needs to be.
    this.file.shorten(this.#fileSizeBytes, () => done());
    return true;
  }

  pin(): View {
    this.#pinCount++;
    return this.db.pin();
  }

  unpin(view: View): void {
    this.#pinCount--;
    this.db.unpin(view);
    this.#closeIfUnused();
  }

  /**
   * Closes the file after the last reader has left. No write may be under way. Calls `done` when
   * only pins can still keep the file, and with it the lock.
   */
  retire(done?: () => void): void {
    this.#isRetired = true;
    this.#closeIfUnused();
    if (this.#prefetchCount > 0) this.#afterPrefetches = done;
    else done?.();
  }

  #closeIfUnused(): void {
    if (this.#isRetired && this.#pinCount + this.#prefetchCount === 0) this.file.close();
  }

  /**
   * Returns what `bbolt check` would report for the last committed state, and any checksum
   * mismatch. It blocks until the whole file is read, so it is only for tests and tools.
   */
  problems(): string[] {
    const { freelist, view } = this.db;
    const free: Span[] = [];
    freelist.forEachUnused((start, count) => free.push({ start, count }));
    const known = freelist.isComplete ? free : undefined;
    if (!hasChecksums(view)) return checkState(this.file, view.meta, known);
    return Job.finish(verifying(this.file, view, { free: known })).problems;
  }
}

/** Returns how long to make a file of which `neededBytes` are in use. */
function lengthFor(neededBytes: number): number {
  if (neededBytes >= GROWTH_BYTES) return neededBytes + GROWTH_BYTES;
  let lengthBytes = SMALL_BYTES;
  while (lengthBytes < neededBytes) lengthBytes *= 2;
  return lengthBytes;
}

/** Checks that no other process has the database open. @throws DatabaseLockedError */
export function checkUnlocked(disk: Disk, path: string): void {
  if (!disk.exists(path)) return;
  const file = disk.open(path, { mode: "read" });
  try {
    lock(file, path);
  } finally {
    file.close();
  }
}

function lock(file: File, path: string): void {
  if (file.tryLock("exclusive")) return;
  throw new DatabaseLockedError(`cannot lock ${path}: another process has it open`);
}

/**
 * Opens and locks the database, or creates an empty one. @throws DatabaseLockedError,
 * DatabaseDamagedError, or what the disk throws
 */
export function openStore(options: StoreOptions): Store {
  return Job.finish(openingStore(options));
}

/** `openStore` in steps. */
export function* openingStore(options: StoreOptions): Generator<undefined, Store> {
  const store = openWithoutFree(options);
  if (mayFindFreeLater(store, options)) return store;
  try {
    let readCount = 0;
    for (;;) {
      const { done, value } = soundly(store.file, () => store.finding.next());
      if (done === true) return store;
      readCount += value.count;
      const share = Math.min(1, readCount / store.db.view.meta.pageCount);
      if (options.keepsWaiting?.(share) === false) return store;
      yield;
    }
  } catch (error) {
    store.file.close();
    throw error;
  }
}

/** Opens the file for reading; for changes its free pages must be found. */
export function openWithoutFree({ disk, path }: StoreOptions): Store {
  const exists = disk.exists(path);
  const file = disk.open(path, { mode: exists ? "write" : "create" });
  try {
    lock(file, path);
    if (isUnborn(file)) writeEmpty(file);
    // Sync existing files as well. A killed process may have left its last commit only in the
    // system's cache; this process builds on what it reads, so that must not be lost later.
    file.syncNow();
    disk.syncDirectory(dirname(path));
    return new Store(file, false);
  } catch (error) {
    file.close();
    throw error;
  }
}

/**
 * Reports whether a store can be used before its free pages are found. It must be known how many
 * there are, because the quota depends on it.
 */
function mayFindFreeLater(
  { db }: Store,
  { findsFreeBelowBytes = Infinity }: StoreOptions,
): boolean {
  const isListed = db.view.meta.freelist !== FREELIST_ABSENT;
  const mark = markOf(db);
  if (isListed || db.sizeBytes < findsFreeBelowBytes || mark === undefined) return false;
  db.freelist.expect(mark.freePageCount);
  return true;
}

/** Creates a file for a copy, locked so that the lock survives the rename. */
export function createStore(options: StoreOptions): Store {
  const file = options.disk.open(options.path, { mode: "create" });
  try {
    lock(file, options.path);
    file.writeNow(emptyFile(), 0);
    return new Store(file);
  } catch (error) {
    file.close();
    throw error;
  }
}

/** Removes copies that a killed defragmentation has left, and returns their names. */
export function removeUnfinishedCopies(disk: Disk, path: string): string[] {
  const directory = dirname(path);
  const prefix = `${basename(path)}.tmp`;
  const names = disk.list(directory).filter((name) => name.startsWith(prefix));
  for (const name of names) disk.remove(`${directory}/${name}`);
  return names;
}

/**
 * Writes first what the metas refer to, then meta 1, then meta 0. So an incomplete file has either
 * a correct meta or nothing in its first page.
 */
function writeEmpty(file: File): void {
  const bytes = emptyFile();
  file.truncate(0);
  for (const [first, end] of [
    [2, INITIAL_PAGES],
    [1, 2],
    [0, 1],
  ] as const) {
    const position = first * PAGE_SIZE_DEFAULT;
    file.writeNow(bytes.subarray(position, end * PAGE_SIZE_DEFAULT), position);
    file.syncNow();
  }
}

/**
 * Reports whether the file is new or its creation was interrupted. The first commit makes it
 * longer.
 */
function isUnborn(file: File): boolean {
  const sizeBytes = file.sizeBytes();
  if (sizeBytes > INITIAL_PAGES * PAGE_SIZE_DEFAULT) return false;
  const bytes = new Uint8Array(sizeBytes);
  file.read(bytes, 0);
  const isFirstPageEmpty = bytes.subarray(0, PAGE_SIZE_DEFAULT).every((byte) => byte === 0);
  return isFirstPageEmpty && typeof decodeMeta(bytes, PAGE_SIZE_DEFAULT) === "string";
}

/** Adds the name of the file and a remedy to errors of bolt. */
function soundly<Result>(file: File, read: () => Result): Result {
  try {
    return read();
  } catch (error) {
    if (!(error instanceof CorruptionError)) throw error;
    throw new DatabaseDamagedError(file.path, error.message);
  }
}

// Reads from a database which buckets, log entries and revisions it contains.

interface StoreContents {
  /** Empty for a database made by a member; one made by bolt alone lacks some. */
  readonly missingBuckets: readonly string[];
  /** Index and term of the last log entry that the database contains; 0 when it does not say. */
  readonly appliedIndex: number;
  readonly term: number;
  /** The newest revision in bucket `key`. */
  readonly lastMain: number;
  /** See `Backend.savedIndex`. */
  readonly savedIndex: number;
}

export function contentsOf(store: Store): StoreContents {
  const { view } = store.db;
  const meta = view.bucket(Bucket.meta);
  const numberAt = (key: Uint8Array) => readUint64(meta?.get(key) ?? new Uint8Array(8));
  return {
    missingBuckets: ALL_BUCKETS.filter((name) => view.bucket(name) === undefined),
    appliedIndex: numberAt(MetaKey.consistentIndex),
    term: numberAt(MetaKey.term),
    lastMain: lastMainOf(store),
    savedIndex: markOf(store.db)?.savedIndex ?? 0,
  };
}

/**
 * Returns the index of the last log entry that the database contains; 0 when it does not say.
 * @throws DatabaseDamagedError, DatabaseLockedError
 */
export function appliedIndexOf(options: StoreOptions): number {
  const store = openWithoutFree(options);
  try {
    return contentsOf(store).appliedIndex;
  } finally {
    store.retire();
  }
}

function lastMainOf(store: Store): number {
  let page = store.db.view.bucket(Bucket.key)?.rootPage();
  while (page !== undefined && !page.isLeaf) page = store.db.cache.page(page.child(page.count - 1));
  if (page === undefined || page.count === 0) return 0;
  return readRevision(page.bytes, page.keyStart(page.count - 1)).main;
}

// Every commit leaves a mark with facts for the next start. A program that does not know it leaves
// it as it is, with the txid of an earlier commit.

interface Mark {
  readonly savedIndex: number;
  readonly txid: number;
  /** As of the commit before; 0 if it was not known. */
  readonly freePageCount: number;
}

const MARK_NUMBER_BYTES = 8;

export function encodeMark({ savedIndex, txid, freePageCount }: Mark): Uint8Array {
  const mark = new Uint8Array(3 * MARK_NUMBER_BYTES);
  for (const [i, value] of [savedIndex, txid, freePageCount].entries()) {
    mark.set(uint64Bytes(value), i * MARK_NUMBER_BYTES);
  }
  return mark;
}

/** Returns the mark of the last commit, or undefined if another program has made it. */
function markOf({ view }: Db): Mark | undefined {
  const bytes = view.bucket(Bucket.meta)?.get(MetaKey.savedIndex);
  if (bytes?.length !== 3 * MARK_NUMBER_BYTES) return undefined;
  const [savedIndex, txid, freePageCount] = [0, 1, 2].map((i) => {
    return readUint64(bytes, i * MARK_NUMBER_BYTES);
  });
  if (txid !== view.meta.txid) return undefined;
  return { savedIndex: savedIndex!, txid, freePageCount: freePageCount! };
}
