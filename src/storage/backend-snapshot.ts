// The database as of one commit, byte by byte, for a backup or a member that lags behind. Both meta
// pages name the same state, the second with the previous txid, as etcd sends them. A reader that
// finds one of them damaged can still use the other.

import { assert } from "../base/assert.ts";
import type { Clock } from "../io/io.ts";
import type { BackendMetrics } from "./backend-options.ts";
import type { View } from "./bolt/db.ts";
import { encodeMetaPage } from "./bolt/meta.ts";
import { fallbackMeta } from "./checksum.ts";
import { contentsOf, type Store } from "./store.ts";

export class BackendSnapshot {
  /** The size up to the high-water mark; the rest of the file is not part of the snapshot. */
  readonly sizeBytes: number;
  /** See `Backend.savedIndex`. */
  readonly savedIndex: number;
  /** The transaction that made this state; a later state of the same database has a higher one. */
  readonly txid: number;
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

  constructor(store: Store, clock: Clock, metrics: BackendMetrics) {
    this.#store = store;
    this.#view = store.pin();
    this.#clock = clock;
    this.#metrics = metrics;
    this.#startedMs = clock.monotonicMs();
    ({
      savedIndex: this.savedIndex,
      appliedIndex: this.appliedIndex,
      term: this.term,
    } = contentsOf(store));
    const { meta } = this.#view;
    this.txid = meta.txid;
    this.sizeBytes = meta.pageCount * meta.pageSize;
    this.#metaPages = new Uint8Array(2 * meta.pageSize);
    this.#metaPages.set(encodeMetaPage(meta, 0));
    this.#metaPages.set(encodeMetaPage(fallbackMeta(this.#view), 1), meta.pageSize);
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
    // The file may have been shortened, because the last pages of this state are free.
    const isShortened = position + metaLength + count >= this.#store.fileSizeBytes;
    if (!isShortened) return metaLength + count;
    rest.fill(0, count);
    return length;
  }

  /** Calls `done` when `read` can have this part without waiting for the disk. */
  prefetch(position: number, lengthBytes: number, done: () => void): void {
    this.#store.prefetch(position, lengthBytes, done);
  }

  /**
   * Releases the pages of the snapshot, which are not reused before. Call it even after an early
   * end.
   */
  close(): void {
    if (!this.#isOpen) return;
    this.#isOpen = false;
    this.#store.unpin(this.#view);
    this.#metrics.snapshotSeconds.observe((this.#clock.monotonicMs() - this.#startedMs) / 1000);
  }
}
