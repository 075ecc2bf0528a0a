// A byte-for-byte view of the database file as of one commit, for a backup or a lagging member. As
// in etcd's snapshots, both of bbolt's meta pages describe the same state, and the second page has
// the previous transaction ID. Either page is therefore usable if the other is corrupted.

import { assert } from "../base/assert.ts";
import type { Clock } from "../io/io.ts";
import type { Task } from "../io/task.ts";
import type { BackendMetrics } from "./backend-options.ts";
import type { View } from "./bolt/db.ts";
import { encodeMetaPage } from "./bolt/meta.ts";
import { runBulkJob } from "./bulk.ts";
import { fallbackMeta } from "./checksum.ts";
import { type Chunk, readChunksJob } from "./read-chunks.ts";
import { readStoreSummary, type Store } from "./store.ts";

/** The size of the chunks of `readAll`. */
const CHUNK_BYTES = 1 << 20;
/**
 * Each chunk takes at least two event-loop iterations. On a saturated member, small chunks would
 * keep a large snapshot pinned for minutes, while the file grows by all that clients write.
 */
const LARGE_CHUNK_BYTES = 8 << 20;
const LARGE_SNAPSHOT_BYTES = 256 << 20;
/**
 * With more pins than this, chunks are small. Clients can open any number of snapshots and not read
 * them, and each one holds a pin and a chunk.
 */
const MAX_PINS_FOR_LARGE_CHUNKS = 6;

export class BackendSnapshot {
  /**
   * The size up to bbolt's high-water mark (the end of the allocated pages). The rest of the file
   * is not part of the snapshot.
   */
  readonly sizeBytes: number;
  /** Index and term of the last log entry that this state contains. */
  readonly appliedIndex: number;
  readonly term: number;
  readonly #store: Store;
  readonly #view: View;
  readonly #metaPages: Uint8Array;
  readonly #clock: Clock;
  readonly #metrics: BackendMetrics;
  readonly #startedMs: number;
  #isOpen = true;
  /** True during `readAll`, when another thread may be reading the pages. */
  #isReading = false;

  constructor(store: Store, clock: Clock, metrics: BackendMetrics) {
    this.#store = store;
    this.#clock = clock;
    this.#metrics = metrics;
    this.#startedMs = clock.monotonicMs();
    ({ appliedIndex: this.appliedIndex, term: this.term } = readStoreSummary(store));
    const { view } = store.db;
    const { meta } = view;
    this.sizeBytes = meta.pageCount * meta.pageSize;
    this.#metaPages = new Uint8Array(2 * meta.pageSize);
    this.#metaPages.set(encodeMetaPage(meta, 0));
    this.#metaPages.set(encodeMetaPage(fallbackMeta(view), 1), meta.pageSize);
    // Pin last, because the reads above throw if the database is corrupted.
    this.#view = store.pin();
  }

  /**
   * Passes the whole snapshot to `consume` in order, and returns its SHA-256. Reading and hashing
   * are a bulk job (bulk.ts). A chunk is valid until `consume` returns.
   * @throws an I/O error, or an Error if the worker thread has crashed
   */
  *readAll(consume: (chunk: Uint8Array, position: number) => Task): Task<Uint8Array> {
    assert(this.#isOpen && !this.#isReading, "read from a closed or busy snapshot");
    const { sizeBytes } = this;
    const store = this.#store;
    const { file, prefetcher } = store;
    const target = { file, prefetcher, queue: this.#clock.jobs.internal };
    const hasLargeChunks =
      sizeBytes >= LARGE_SNAPSHOT_BYTES && store.pinCount <= MAX_PINS_FOR_LARGE_CHUNKS;
    const chunkBytes = hasLargeChunks ? LARGE_CHUNK_BYTES : CHUNK_BYTES;
    const buffer = new Uint8Array(new SharedArrayBuffer(Math.min(chunkBytes, sizeBytes)));
    const args = { sizeBytes, header: this.#metaPages, buffer };
    const onMessage = ({ position, lengthBytes }: Chunk): Task =>
      consume(buffer.subarray(0, lengthBytes), position);
    this.#isReading = true;
    try {
      return yield* runBulkJob(target, readChunksJob, args, { onMessage });
    } finally {
      this.#isReading = false;
      if (!this.#isOpen) this.#release();
    }
  }

  /** Fills `target` from `position` on and returns the number of bytes read. */
  read(position: number, target: Uint8Array): number {
    assert(this.#isOpen, "read from a closed snapshot, whose pages may have been reused");
    const length = Math.min(target.length, this.sizeBytes - position);
    const metaLength = Math.min(length, Math.max(0, this.#metaPages.length - position));
    target.set(this.#metaPages.subarray(position, position + metaLength));
    if (metaLength === length) return length;
    const rest = target.subarray(metaLength, length);
    const count = this.#store.file.read(rest, position + metaLength);
    // The file may have been truncated since the snapshot was taken. Only trailing pages that are
    // free in this state can be missing, so zeros can stand in for them.
    const isTruncated = position + metaLength + count >= this.#store.fileSizeBytes;
    if (!isTruncated) return metaLength + count;
    rest.fill(0, count);
    return length;
  }

  /** Calls `done` once this range can be read without blocking on the disk. */
  prefetch(position: number, lengthBytes: number, done: () => void): void {
    assert(this.#isOpen, "prefetch from a closed snapshot");
    this.#store.prefetch(position, lengthBytes, done);
  }

  /**
   * Releases the snapshot's pages so that the database can reuse them. Must be called even after a
   * failure. During `readAll`, the pages are released only when that task ends.
   */
  close(): void {
    if (!this.#isOpen) return;
    this.#isOpen = false;
    if (!this.#isReading) this.#release();
  }

  #release(): void {
    this.#store.unpin(this.#view);
    this.#metrics.snapshotSeconds.observe((this.#clock.monotonicMs() - this.#startedMs) / 1000);
  }
}
