// KV.RangeStream (etcd 3.7): a Range response split across several messages. Each message carries
// KeyValues, and the last also carries the header, `more` and `count`. Merging them yields the
// Range response. Backpressure from the client limits how far the member reads ahead.

import { writeLatin1 } from "../../base/latin1.ts";
import { toInternalError } from "../../server/replication/internal-error.ts";
import { copyBounds, type KeyBounds } from "../../server/usage/client-activity.ts";
import { keyOfRecord } from "../../state/mvcc/hash.ts";
import { RangeResult } from "../../state/range/range.ts";
import { RangeCursor } from "../../state/range/range-cursor.ts";
import { SortedCursor } from "../../state/range/sorted-cursor.ts";
import { Errors } from "../../wire/errors.ts";
import { SortOrder, SortTarget } from "../../wire/generated/messages/rpc-kv.ts";
import {
  type RangeStreamResponseInit,
  sizeRangeStreamResponse,
  writeRangeStreamResponse,
} from "../../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../wire/generated/services.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { RangeView, viewRange } from "../../wire/kv-requests.ts";
import type { KeyValueColumns } from "../../wire/kv-responses.ts";
import type { Method, StreamCall } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { type Encoder, sendStreamMessage } from "../common/send.ts";
import type { KvBackend } from "./backend.ts";
import { checkRangeView } from "./validate.ts";

/**
 * A chunk (one response message) is sent once it reaches this size. A single large KeyValue may
 * exceed it.
 */
const CHUNK_BYTES = 512 * 1024;
const MAX_QUEUED_BYTES = 1024 * 1024;
/**
 * The number of keys in a slice. A slice is the part of the range that is read in one step, and
 * takes about 1 ms if its pages are not cached. Each KiB of value counts as one more key.
 */
const KEYS_PER_SLICE = 1000;

const unsupportedSortError = new RpcError(
  Code.Unimplemented,
  "RangeStream does not support custom sort orders",
);
const unsupportedFilterError = new RpcError(
  Code.Unimplemented,
  "RangeStream does not support revision filters",
);
const encoder: Encoder<RangeStreamResponseInit> = {
  size: sizeRangeStreamResponse,
  write: writeRangeStreamResponse,
};

export function rangeStreamMethod(member: KvBackend): Method {
  return {
    kind: "server-stream",
    handle: (call, bytes, start, end) => {
      const request = bytes.slice(start, end);
      const view = new RangeView();
      viewRange(request, 0, request.length, view);
      const error = checkRangeView(view) ?? checkSupported(view);
      if (error !== null) {
        call.fail(error);
        return { onCancel() {} };
      }
      if (view.revision > 0) member.recordRead(view.revision);
      const stream = new RangeStream(member, call, request, view);
      const waiter = { ready: stream.start, fail: (reason: RpcError) => call.fail(reason) };
      if (view.serializable || member.reads.readyOrWait(waiter)) stream.start();
      return { onCancel: stream.cancel };
    },
  };
}

function checkSupported(view: RangeView): RpcError | null {
  const isKeyOrder = view.sortTarget === SortTarget.KEY && view.sortOrder !== SortOrder.DESCEND;
  if (view.sortOrder !== SortOrder.NONE && !isKeyOrder) return unsupportedSortError;
  const filters = [view.minModRevision, view.maxModRevision];
  filters.push(view.minCreateRevision, view.maxCreateRevision);
  return filters.some((filter) => filter !== 0) ? unsupportedFilterError : null;
}

/**
 * Sends the range in slices of about `KEYS_PER_SLICE` keys. Each slice is read with a new cursor,
 * so that the member keeps only a key and a revision for a client that has stopped reading. The
 * revision is pinned against compaction only while the client keeps reading. If the revision is
 * compacted while the client is not reading, the stream fails, as in etcd.
 */
class RangeStream {
  readonly #member: KvBackend;
  readonly #call: StreamCall;
  /** The parsed request. */
  readonly #view: RangeView;
  readonly #result = new RangeResult();
  /** The cursor for the current slice, or null between slices. */
  #cursor: RangeCursor | null = null;
  /**
   * True if the request has a sort target but no sort order. etcd then sorts each chunk separately,
   * whereas we sort the whole range. The results match if the range fits into one chunk.
   */
  readonly #needsSort: boolean;
  /** Unlike `#cursor`, it is kept while the client is not reading, to avoid sorting again. */
  #sorter: SortedCursor | null = null;
  /** The part of the sorter's memory that has been charged to the client. */
  #chargedBytes = 0;
  /**
   * The key and range end of the part of the range that is not read yet. `#view` holds offsets into
   * these bytes.
   */
  #remainingRange: Uint8Array;
  #revision = 0;
  #headerRevision = 0;
  #isPinned = false;
  /** True once the whole range has been read. Some of it may still have to be sent. */
  #isComplete = false;
  #isClosed = false;
  /** The number of KeyValues sent from the current slice. */
  #sentFromSlice = 0;
  /** The number of KeyValues sent from all earlier slices. */
  #sentFromEarlierSlices = 0;
  /**
   * The number of keys that count toward the response's `count` but are not sent, because they are
   * past the limit or the request is count-only.
   */
  #unsentKeyCount = 0;
  #sentBytes = 0;
  readonly #bounds: KeyBounds;

  constructor(member: KvBackend, call: StreamCall, request: Uint8Array, view: RangeView) {
    this.#member = member;
    this.#call = call;
    this.#remainingRange = request;
    this.#view = { ...view };
    this.#bounds = copyBounds(request, view);
    this.#needsSort = view.sortTarget !== SortTarget.KEY && !view.countOnly;
  }

  readonly start = (): void => {
    const { mvcc } = this.#member;
    const range = this.#remainingRange;
    const rejection = this.#member.authorizeRead(
      this.#call,
      RequestField.Range,
      range,
      0,
      range.length,
    );
    if (rejection !== null) {
      this.#call.fail(rejection);
      return;
    }
    const { revision } = this.#view;
    if (this.#failIfUnreadable(revision)) return;
    this.#headerRevision = mvcc.readRevision;
    this.#revision = revision > 0 ? revision : this.#headerRevision;
    this.#pin();
    this.#pump();
  };

  readonly cancel = (): void => {
    this.#isClosed = true;
    this.#closeCursor();
    this.#unpin();
    this.#sorter = null;
    this.#chargeSorter();
  };

  readonly #pump = (): void => {
    try {
      this.#step();
    } catch (error) {
      this.cancel();
      this.#call.fail(toInternalError(this.#member.log, error));
    }
  };

  #step(): void {
    if (this.#isClosed) return;
    if (this.#call.queuedBytes > MAX_QUEUED_BYTES) {
      this.#closeCursor();
      this.#unpin();
      this.#call.whenDrained(MAX_QUEUED_BYTES / 2, this.#resume);
      return;
    }
    const { kvs } = this.#result;
    if (this.#sentFromSlice === kvs.count && !this.#isComplete) {
      // Without a pin, the revision may have been compacted or a snapshot may have replaced the
      // database.
      if (!this.#isPinned && this.#failIfUnreadable(this.#revision)) return;
      if (this.#needsSort) this.#readSortedSlice();
      else this.#readSlice();
    }
    if (this.#sendChunk()) {
      this.cancel();
      this.#call.end();
    } else this.#pumpLater();
  }

  /** Schedules the next step. If this step needed uncached records, it first waits for them. */
  #pumpLater(): void {
    const { clock, mvcc } = this.#member;
    mvcc.records.afterPrefetch(() => clock.jobs.clients.enqueue(this.#pump));
  }

  /** Resumes after the send queue has drained. */
  readonly #resume = (): void => {
    if (this.#isClosed) return;
    if (!this.#isComplete) {
      if (this.#failIfUnreadable(this.#revision)) return;
      this.#pin();
    }
    this.#pump();
  };

  #failIfUnreadable(revision: number): boolean {
    // Clients retry after a timeout.
    const error = this.#sorter?.isStale
      ? Errors.Timeout
      : this.#member.mvcc.revisionError(revision);
    if (error === null) return false;
    this.cancel();
    this.#call.fail(error);
    return true;
  }

  #pin(): void {
    const { pins } = this.#member.mvcc;
    this.#isPinned = true;
    pins.add(this.#revision);
    // Let the store release the pin before a snapshot replaces the database.
    pins.abortCallbacks.set(this.#unpin, this.#revision);
  }

  readonly #unpin = (): void => {
    if (!this.#isPinned) return;
    this.#isPinned = false;
    const { pins } = this.#member.mvcc;
    pins.remove(this.#revision);
    pins.abortCallbacks.delete(this.#unpin);
  };

  /** Continues to sort the whole range, and then reads it in slices. */
  #readSortedSlice(): void {
    const { mvcc } = this.#member;
    const view = { ...this.#view, revision: this.#revision };
    this.#sentFromEarlierSlices += this.#sentFromSlice;
    this.#sentFromSlice = 0;
    this.#result.kvs.clear();
    this.#sorter ??= new SortedCursor(
      mvcc,
      this.#remainingRange,
      view,
      this.#result,
      mvcc.readRevision,
    );
    this.#isComplete = this.#sorter.stepUnpinned(KEYS_PER_SLICE);
    this.#chargeSorter();
  }

  #chargeSorter(): void {
    const addedBytes = (this.#sorter?.heldBytes ?? 0) - this.#chargedBytes;
    this.#chargedBytes += addedBytes;
    if (addedBytes !== 0) this.#call.charge?.(addedBytes);
  }

  #readSlice(): void {
    const { limit } = this.#view;
    const result = this.#result;
    this.#sentFromEarlierSlices += this.#sentFromSlice;
    this.#sentFromSlice = 0;
    this.#cursor ??= this.#openCursor();
    this.#isComplete = this.#cursor.step(KEYS_PER_SLICE);
    const isLimitReached = this.#isLimitReached;
    const isCountOnly = this.#view.countOnly || isLimitReached;
    if (this.#isComplete) {
      this.#cursor = null;
      // The cursor has set `result.total` for the last slice only. Extend it to the whole range.
      const unsentKeyCount = this.#unsentKeyCount + result.total;
      result.more ||= isLimitReached && unsentKeyCount > 0;
      result.total = this.#sentFromEarlierSlices + unsentKeyCount;
      return;
    }
    // With large values at an old revision, it may take several steps to produce the first result.
    if (!isCountOnly && result.kvs.count === 0) return;
    if (isCountOnly) this.#unsentKeyCount += result.total;
    // If this slice has reached the limit, its cursor may have gone on to count further keys.
    // Discard that count and resume after the last returned key, because the next cursor counts
    // those keys again.
    const sliceReachesLimit =
      !isCountOnly && limit > 0 && result.kvs.count === limit - this.#sentFromEarlierSlices;
    this.#setNextKey(sliceReachesLimit ? keyAfter(result.kvs) : this.#cursor.nextKey);
    this.#closeCursor();
  }

  /** True if earlier slices have already reached the request's limit. */
  get #isLimitReached(): boolean {
    const { limit } = this.#view;
    return limit > 0 && limit === this.#sentFromEarlierSlices;
  }

  #openCursor(): RangeCursor {
    const { mvcc } = this.#member;
    const { limit, countOnly } = this.#view;
    // Once the limit is reached, only count the remaining keys.
    const isCountOnly = countOnly || this.#isLimitReached;
    const view = { ...this.#view, revision: this.#revision, countOnly: isCountOnly };
    if (limit > 0) view.limit = limit - this.#sentFromEarlierSlices;
    return new RangeCursor(mvcc, this.#remainingRange, view, this.#result, mvcc.readRevision);
  }

  #closeCursor(): void {
    this.#cursor?.close();
    this.#cursor = null;
  }

  #setNextKey(nextKey: string): void {
    const view = this.#view;
    const rangeEnd = this.#remainingRange.subarray(view.rangeEndStart, view.rangeEndEnd);
    const range = new Uint8Array(nextKey.length + rangeEnd.length);
    view.keyStart = 0;
    view.keyEnd = view.rangeEndStart = writeLatin1(nextKey, range, 0);
    view.rangeEndEnd = range.length;
    range.set(rangeEnd, view.rangeEndStart);
    this.#remainingRange = range;
  }

  /** Sends the slice's next chunk. Returns true if it was the last message of the stream. */
  #sendChunk(): boolean {
    const { kvs, more, total } = this.#result;
    const chunk: Uint8Array[] = [];
    let size = 0;
    while (this.#sentFromSlice < kvs.count && size < CHUNK_BYTES) {
      const kv = keyValueAt(kvs, this.#sentFromSlice++);
      size += kv.length;
      chunk.push(kv);
    }
    this.#sentBytes += size;
    const isLast = this.#isComplete && this.#sentFromSlice === kvs.count;
    if (isLast) {
      this.#member.activity.finishRead(this.#call.clientInfo, {
        method: Paths.KV.RangeStream,
        bounds: this.#bounds,
        keys: this.#sentFromEarlierSlices + this.#sentFromSlice,
        bytes: this.#sentBytes,
        // The duration of a stream depends on how fast the client reads it.
        durationMs: 0,
      });
      const header = this.#member.headers.encode(this.#headerRevision);
      const rangeResponse = { header, kvs: chunk, more, count: total };
      sendStreamMessage(this.#call, encoder, { rangeResponse });
    } else if (chunk.length > 0) {
      sendStreamMessage(this.#call, encoder, { rangeResponse: { kvs: chunk } });
    }
    return isLast;
  }
}

/** Returns the smallest key that sorts after the last key in `kvs`. */
function keyAfter({ buffers, starts, ends, count }: KeyValueColumns): string {
  return `${keyOfRecord(buffers[count - 1]!, starts[count - 1]!, ends[count - 1]!)}\0`;
}

function keyValueAt(kvs: KeyValueColumns, at: number): Uint8Array {
  return kvs.buffers[at]!.subarray(kvs.starts[at], kvs.ends[at]);
}
