// Keeps database reads from blocking the event loop. Pages are read synchronously on the main
// thread, which takes about 1 µs if they are in the OS page cache. After a reboot, or if the
// database is larger than memory, each read can take milliseconds, and a range may need thousands.
//
//   tryNonBlocking(read) ─► page cached? ─ yes ─► true
//                              └ no ─► abort `read`, fetch the page on the thread pool ─► false
//   afterPrefetch(task) ─► `task` calls `tryNonBlocking` again
//
// Each call of `tryNonBlocking` is an "attempt". Outside an attempt, a read of an uncached page
// blocks until the disk responds. Startup and offline tools read that way.

import { InvariantError } from "../base/assert.ts";
import { Fifo } from "../base/fifo.ts";
import type { File } from "../io/io.ts";
import type { PageSource } from "./bolt/page.ts";

/**
 * Limits concurrent fetches to half of the thread pool, so that WAL writes never wait for a thread.
 */
const MAX_CONCURRENT_FETCHES = 4;
/** Limits the queue. When it is full, reads block on the disk, which provides backpressure. */
const MAX_QUEUE_LENGTH = 10_000;
/**
 * The minimum fetch size. The length of a B+tree leaf is unknown until it is read, and most leaves
 * fit in this size.
 */
const MIN_FETCH_BYTES = 32 << 10;
/**
 * The maximum size of `#fetched`. It is several times the number of fetches that one attempt can
 * need.
 */
const MAX_RECENT_FETCHES = 4096;

/**
 * The number of queued fetches that may be skipped in one go because their pages are cached by now.
 * Recent kernels start to read a page when `readCached` misses it, so most queued fetches are
 * unnecessary when their turn comes, and each group of them would cost an event-loop iteration.
 */
const MAX_SKIPPED_FETCHES = 64;
/** Receives the pages that are read only to see whether they are cached. It fits a scan's reads. */
const checkBuffer = new Uint8Array(256 << 10);

/** Thrown to abort an attempt. It is preallocated, because a stack trace costs more than a read. */
const MISS = new Error("the page is not in memory");

interface Fetch {
  readonly position: number;
  readonly lengthBytes: number;
  /** The length of the read that missed, which may be less than `lengthBytes`. */
  readonly neededBytes: number;
}

export class Prefetcher implements PageSource {
  readonly #file: File;
  readonly #prefetch: File["prefetch"];
  /** Queued fetches and tasks. Each task runs once all fetches ahead of it have completed. */
  readonly #waiting = new Fifo<Fetch | (() => void)>();
  /** Like `#waiting`, but served first. */
  readonly #urgent = new Fifo<Fetch | (() => void)>();
  /** The uncached range that aborted the last attempt. `afterPrefetch` clears it. */
  #lastMiss: Fetch | undefined;
  /**
   * Recent fetches that were not confirmed as cached, as position → length. An attempt reads these
   * ranges with a blocking read, so that a reader gets the I/O error for an unreadable page instead
   * of retrying forever. Confirmed fetches are not listed, because the kernel may evict them later.
   */
  readonly #fetched = new Map<number, number>();
  #isInAttempt = false;
  #isFetching = false;

  /** `prefetch` must call `file.prefetch` and keep the file open until the fetch has completed. */
  constructor(file: File, prefetch: File["prefetch"]) {
    this.#prefetch = prefetch;
    this.#file = file;
  }

  /** True if an attempt has failed since the last call of `afterPrefetch`. */
  get hadCacheMiss(): boolean {
    return this.#lastMiss !== undefined;
  }

  sizeBytes(): number {
    return this.#file.sizeBytes();
  }

  read(target: Uint8Array, position: number): number {
    const { length } = target;
    const canAbort = this.#isInAttempt && this.#waiting.length < MAX_QUEUE_LENGTH;
    if (!canAbort || this.#isFetched(position, length)) return this.#file.read(target, position);
    if (this.#file.readCached(target, position)) return length;
    const lengthBytes = Math.max(length, MIN_FETCH_BYTES);
    this.#lastMiss = { position, lengthBytes, neededBytes: length };
    this.#waiting.push(this.#lastMiss);
    if (!this.#isFetching) this.#startFetches();
    throw MISS;
  }

  isMiss(error: unknown): boolean {
    return error === MISS;
  }

  /**
   * Runs `read` and returns true, or aborts it at the first uncached page and returns false. `read`
   * must therefore be safe to abort at any page read. Other exceptions propagate.
   */
  tryNonBlocking(read: () => void): boolean {
    const wasInAttempt = this.#isInAttempt;
    this.#isInAttempt = true;
    try {
      read();
      return true;
    } catch (error) {
      if (error !== MISS) throw error;
      return false;
    } finally {
      this.#isInAttempt = wasInAttempt;
    }
  }

  /**
   * Calls `task` once the uncached pages that `tryNonBlocking` needed are in memory, or immediately
   * if there were none. Set `isUrgent` for a task that blocks all clients, so that the last page it
   * needed is fetched ahead of other readers' pages.
   */
  afterPrefetch(task: () => void, isUrgent = false): void {
    const miss = this.#lastMiss;
    this.#lastMiss = undefined;
    if (miss === undefined || !this.#isFetching) task();
    else if (isUrgent) {
      this.#urgent.push(miss);
      this.#urgent.push(task);
    } else this.#waiting.push(task);
  }

  #isFetched(position: number, lengthBytes: number): boolean {
    return (this.#fetched.get(position) ?? 0) >= lengthBytes;
  }

  #isCached({ position, neededBytes }: Fetch): boolean {
    if (neededBytes > checkBuffer.length) return false;
    try {
      return this.#file.readCached(checkBuffer.subarray(0, neededBytes), position);
    } catch (error) {
      // The reader that needs the page gets the I/O error when it retries after the fetch.
      if (error instanceof InvariantError) throw error;
      return false;
    }
  }

  /** Starts the next fetches, and runs the tasks that have no fetch ahead of them. */
  #startFetches(): void {
    const fetches = new Map<number, Fetch>();
    const ready: (() => void)[] = [];
    const tasksAfterFetch: (() => void)[] = [];
    // If no fetch was in progress, the only queued one has just missed.
    let checksLeft = this.#isFetching ? MAX_SKIPPED_FETCHES : 0;
    while (
      this.#urgent.length + this.#waiting.length > 0 &&
      fetches.size < MAX_CONCURRENT_FETCHES
    ) {
      const next = (this.#urgent.length > 0 ? this.#urgent : this.#waiting).shift();
      if (typeof next === "function") (fetches.size === 0 ? ready : tasksAfterFetch).push(next);
      else if (!this.#isFetched(next.position, next.lengthBytes)) {
        if (checksLeft-- > 0 && this.#isCached(next)) continue;
        const otherBytes = fetches.get(next.position)?.neededBytes ?? 0;
        if (next.neededBytes > otherBytes) fetches.set(next.position, next);
      }
    }
    let remaining = fetches.size;
    this.#isFetching = remaining > 0;
    if (this.#fetched.size > MAX_RECENT_FETCHES) this.#fetched.clear();
    for (const fetch of fetches.values()) {
      const { position, lengthBytes } = fetch;
      this.#prefetch(position, lengthBytes, () => {
        if (!this.#isCached(fetch)) this.#fetched.set(position, lengthBytes);
        if (--remaining > 0) return;
        this.#startFetches();
        for (const task of tasksAfterFetch) task();
      });
    }
    for (const task of ready) task();
  }
}
