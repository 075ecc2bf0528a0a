// Keeps reads of the database from waiting for the disk. Pages are read on the main thread, which
// takes a microsecond while the system has them in memory. In a store larger than the memory, or
// after a reboot, each may take milliseconds, and a list needs thousands.
//
//   attempt(read) ─► page in memory? ─ yes ─► true
//                         └ no ─► `read` ends there, other threads fetch the page ─► false
//   afterPrefetch(task) ─► the reader's next step, which repeats the attempt
//
// Reads outside of an attempt wait for the disk: those of a start and of tools.

import { Fifo } from "../base/fifo.ts";
import type { File } from "../io/io.ts";
import type { PageSource } from "./bolt/page.ts";

/** Limits concurrent fetches to half of the pool's threads, so that the log always finds one. */
const FETCHES_MAX = 4;
/** Limits the queue. Beyond it reads wait for the disk, which slows down what causes them. */
const WAITING_MAX = 10_000;
/** The least to fetch: a leaf's first page tells its length, and most leaves are shorter. */
const FETCH_BYTES_MIN = 32 << 10;
/** Limits the remembered fetches: several times what one attempt may need. */
const REMEMBERED_MAX = 4096;

/** Ends an attempt. It is made once, because a stack trace costs more than a read. */
const MISS = new Error("the page is not in memory");

interface Fetch {
  readonly position: number;
  readonly lengthBytes: number;
}

export class Prefetcher implements PageSource {
  readonly #file: File;
  readonly #prefetch: File["prefetch"];
  /** What to fetch, and the tasks that wait for everything before them. */
  readonly #waiting = new Fifo<Fetch | (() => void)>();
  /** Like `#waiting`, but served first. */
  readonly #urgent = new Fifo<Fetch | (() => void)>();
  /** What the last attempt has missed, until `afterPrefetch` is called. */
  #lastMiss: Fetch | undefined;
  /**
   * Position → length of the last fetches. These parts are read whatever the system says, so that
   * a reader gets its error if the disk cannot read them.
   */
  readonly #fetched = new Map<number, number>();
  #isAttempt = false;
  #isFetching = false;

  /** `prefetch` is that of the file, but keeps it open meanwhile. */
  constructor(file: File, prefetch: File["prefetch"]) {
    this.#prefetch = prefetch;
    this.#file = file;
  }

  /** True if an attempt has failed since the last call of `afterPrefetch`. */
  get hasMissed(): boolean {
    return this.#lastMiss !== undefined;
  }

  sizeBytes(): number {
    return this.#file.sizeBytes();
  }

  read(target: Uint8Array, position: number): number {
    const { length } = target;
    const mayMiss = this.#isAttempt && this.#waiting.length < WAITING_MAX;
    if (!mayMiss || this.#isFetched(position, length)) return this.#file.read(target, position);
    if (this.#file.readCached(target, position)) return length;
    this.#lastMiss = { position, lengthBytes: Math.max(length, FETCH_BYTES_MIN) };
    this.#waiting.push(this.#lastMiss);
    if (!this.#isFetching) this.#fetchSome();
    throw MISS;
  }

  /**
   * Runs `read` and returns true, or ends it at the first page that is not in memory and returns
   * false. So `read` must leave nothing half done when it reads a page. @throws what `read` throws
   */
  attempt(read: () => void): boolean {
    const wasAttempt = this.#isAttempt;
    this.#isAttempt = true;
    try {
      read();
      return true;
    } catch (error) {
      if (error !== MISS) throw error;
      return false;
    } finally {
      this.#isAttempt = wasAttempt;
    }
  }

  /**
   * Calls `task` when the pages that the last attempts missed are in memory; at once if none. An
   * urgent task, one that all clients wait for, gets the last of them ahead of other readers.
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

  /** Starts the next fetches. Calls the tasks that have none of them before them. */
  #fetchSome(): void {
    const fetches = new Map<number, number>();
    const ready: (() => void)[] = [];
    const later: (() => void)[] = [];
    while (this.#urgent.length + this.#waiting.length > 0 && fetches.size < FETCHES_MAX) {
      const next = (this.#urgent.length > 0 ? this.#urgent : this.#waiting).shift();
      if (typeof next === "function") (fetches.size === 0 ? ready : later).push(next);
      else if (!this.#isFetched(next.position, next.lengthBytes)) {
        fetches.set(next.position, Math.max(next.lengthBytes, fetches.get(next.position) ?? 0));
      }
    }
    let left = fetches.size;
    this.#isFetching = left > 0;
    if (this.#fetched.size > REMEMBERED_MAX) this.#fetched.clear();
    for (const [position, lengthBytes] of fetches) {
      this.#prefetch(position, lengthBytes, () => {
        this.#fetched.set(position, lengthBytes);
        if (--left > 0) return;
        this.#fetchSome();
        for (const task of later) task();
      });
    }
    for (const task of ready) task();
  }
}
