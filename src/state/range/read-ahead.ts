// The batches of a large range that are being read, or have been read and wait for the client.

import { assert } from "../../base/assert.ts";
import type { RecordCopies } from "../../storage/record-copy-list.ts";
import type { RecordCopier } from "../mvcc/record-store.ts";

/** While one batch is being sent, the worker reads the second and need not wait for the third. */
const MAX_BATCHES = 3;

/** A place in a range: the next key to look at, and the number of KeyValues before it. */
export interface RangePosition {
  readonly key: string;
  readonly count: number;
}

interface Batch {
  readonly copies: RecordCopies;
  readonly from: RangePosition;
  isRead: boolean;
  error: Error | undefined;
  /** The number of KeyValues that `take` has returned. */
  takenCount: number;
}

export class ReadAhead {
  readonly #copier: RecordCopier;
  readonly #batches: Batch[] = [];
  #waiter: (() => void) | undefined;

  constructor(copier: RecordCopier) {
    this.#copier = copier;
  }

  get isEmpty(): boolean {
    return this.#batches.length === 0;
  }

  /**
   * Starts another batch, for which `plan` lists the records that follow `from`. Returns false if
   * enough batches are queued, no buffer is free, or `plan` has listed nothing.
   */
  tryAdd(from: RangePosition, plan: (copies: RecordCopies) => void): boolean {
    const copies = this.#batches.length < MAX_BATCHES ? this.#copier.acquire() : undefined;
    if (copies === undefined) return false;
    plan(copies);
    if (copies.count === 0) {
      this.#copier.release(copies);
      return false;
    }
    const batch: Batch = { copies, from, isRead: false, error: undefined, takenCount: 0 };
    this.#batches.push(batch);
    this.#copier.copy(copies, (error) => {
      batch.isRead = true;
      batch.error = error;
      if (!this.#batches.includes(batch)) this.#copier.release(copies);
      const waiter = this.#waiter;
      this.#waiter = undefined;
      if (waiter !== undefined) this.whenReady(waiter);
    });
    return true;
  }

  /**
   * Calls `task`, possibly synchronously, once `take` need not wait for the oldest batch. It
   * replaces a task that is still waiting, because HTTP/2 asks again after every window update.
   */
  whenReady(task: () => void): void {
    if (this.#batches[0]?.isRead === false) this.#waiter = task;
    else task();
  }

  /**
   * Returns the next KeyValues that fit in `maxBytes`, or a single larger one, or none if they are
   * still being read. The bytes are valid until any range starts a batch.
   * @throws the error with which the read has failed
   */
  take(maxBytes: number): { readonly bytes: Uint8Array; readonly count: number } {
    const batch = this.#batches[0];
    assert(batch !== undefined, "no batch is queued");
    if (!batch.isRead) return { bytes: new Uint8Array(0), count: 0 };
    if (batch.error !== undefined) throw batch.error;
    const { copies, takenCount: first } = batch;
    const endOf = (at: number): number => copies.offsets[at]! + copies.sizes[at]!;
    const start = first === 0 ? 0 : endOf(first - 1);
    let last = first;
    while (last + 1 < copies.count && endOf(last + 1) - start <= maxBytes) last++;
    const bytes = copies.bytes.subarray(start, endOf(last));
    batch.takenCount = last + 1;
    if (batch.takenCount === copies.count) {
      this.#batches.shift();
      this.#copier.release(copies);
    }
    return { bytes, count: batch.takenCount - first };
  }

  /** Drops all batches, and returns where the oldest began. One that is being read ends first. */
  clear(): RangePosition | undefined {
    const batches = this.#batches.splice(0);
    for (const { isRead, copies } of batches) if (isRead) this.#copier.release(copies);
    return batches[0]?.from;
  }
}
