// KV.RangeStream (etcd 3.7): a Range response split across several messages. Each message carries
// KeyValues, and the last also carries the header, `more` and `count`. Merging them yields the
// Range response. Backpressure from the client limits how far the member reads ahead.

import { copyBytes, copyOf } from "../../base/copy-bytes.ts";
import { GeneratorJob } from "../../base/job.ts";
import type { Timer } from "../../io/io.ts";
import { toInternalError } from "../../server/replication/internal-error.ts";
import { copyBounds, type KeyBounds } from "../../server/usage/client-activity.ts";
import { keyRangeOf } from "../../state/mvcc/mvcc.ts";
import { findQuietThrough } from "../../state/mvcc/quiet-range.ts";
import { RangeResult } from "../../state/range/range.ts";
import { RangeCursor } from "../../state/range/range-cursor.ts";
import { SizedRange } from "../../state/range/sized-range.ts";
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
import {
  type KeyValueColumns,
  sizeRangeResponseTail,
  writeRangeResponseTail,
} from "../../wire/kv-responses.ts";
import { sizeDelimited, writeUint32 } from "../../wire/protobuf/writer.ts";
import type { Method, StreamCall } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { type Encoder, sendStreamMessage } from "../common/send.ts";
import type { KvBackend } from "./backend.ts";
import { checkRangeView } from "./validate.ts";

/**
 * The size of a chunk (one response message), which fits the pooled output buffers. A single large
 * KeyValue may exceed it.
 */
const CHUNK_BYTES = 256 * 1024;
/**
 * The stream pauses as soon as the transport has to queue a chunk, because each queued chunk needs
 * a buffer of its own.
 */
const MAX_QUEUED_BYTES = CHUNK_BYTES / 4;
/** The chunks to send per event-loop iteration: about 0.5 ms of work, or a whole time slice. */
const MIN_CHUNKS_PER_SLICE = 2;
const MAX_CHUNKS_PER_SLICE = 16;
/**
 * On a saturated member, an iteration takes many milliseconds. A stream may then send for this
 * fraction of the time that it has waited, so that it ends before its revision is compacted.
 */
const SHARE_OF_WAIT = 0.5;
/** How long the revision stays pinned while the client is not reading. */
const PIN_GRACE_MS = 500;
/** Keys to read per step, in about 1 ms. Each KiB of value counts as one more key. */
const KEYS_PER_STEP = 1000;
/** Keys to measure per step, in about 1 ms. */
const MEASURED_KEYS_PER_STEP = 4000;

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
      const request = copyOf(bytes, start, end);
      const view = new RangeView();
      viewRange(request, 0, request.length, view);
      const error = checkRangeView(view) ?? checkSupported(view);
      if (error !== null) {
        call.fail(error);
        return { onCancel() {} };
      }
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
 * Sends a range in chunks. The member keeps only a position and a revision for a client that has
 * stopped reading, plus 4 bytes per key if the range is sorted. The revision is pinned against
 * compaction only while the client keeps reading. If the revision is compacted while the client is
 * not reading, the stream fails, as in etcd, unless the compaction was automatic and the range has
 * been quiet.
 */
class RangeStream {
  readonly #member: KvBackend;
  readonly #call: StreamCall;
  readonly #request: Uint8Array;
  /**
   * The parsed request. Its revision is set when the stream starts, and advances if the range is
   * the same at a later one.
   */
  readonly #view: RangeView;
  /**
   * - `SizedRange` for a list in key order, which copies records as a large Range does.
   * - `SortedCursor` if the request has a sort target but no sort order. etcd then sorts each chunk
   *   separately, whereas we sort the whole range. The results match if the range fits one chunk.
   * - `RangeCursor` for a count or a single key, which is one message.
   */
  #reader: SizedRange | SortedCursor | RangeCursor | null = null;
  /** The output of a cursor, and the number of its KeyValues that have been sent. */
  readonly #result = new RangeResult();
  #sentFromResult = 0;
  /** The part of the sorter's memory that has been charged to the client. */
  #chargedBytes = 0;
  #headerRevision = 0;
  #isPinned = false;
  #isPinRevoked = false;
  /** Runs while the revision is below an automatic compaction. */
  #quietCheck: GeneratorJob<number | undefined> | undefined;
  #unpinTimer: Timer | undefined;
  /** True once a `SizedRange` has been measured, or a cursor has read the whole range. */
  #isScanned = false;
  #isClosed = false;
  #lastSliceEndMs = 0;
  #sentKeys = 0;
  #sentBytes = 0;
  readonly #bounds: KeyBounds;

  constructor(member: KvBackend, call: StreamCall, request: Uint8Array, view: RangeView) {
    this.#member = member;
    this.#call = call;
    this.#request = request;
    this.#view = { ...view };
    this.#bounds = copyBounds(request, view);
  }

  readonly start = (): void => {
    const { mvcc, clock } = this.#member;
    if (mvcc.pins.isDraining) {
      const waiter = { ready: this.start, fail: (error: RpcError) => this.#call.fail(error) };
      this.#member.reads.postpone(waiter, this.#request.length);
      return;
    }
    const request = this.#request;
    const rejection = this.#member.authorizeRead(
      this.#call,
      RequestField.Range,
      request,
      0,
      request.length,
    );
    if (rejection !== null) {
      this.#call.fail(rejection);
      return;
    }
    if (this.#view.revision > 0) this.#member.recordRead(this.#view.revision);
    this.#lastSliceEndMs = clock.monotonicMs();
    this.#pump(/* untilMs */ 0);
  };

  readonly cancel = (): void => {
    this.#isClosed = true;
    this.#unpinTimer?.cancel();
    if (!(this.#reader instanceof SortedCursor)) this.#reader?.close();
    this.#reader = null;
    this.#unpin();
    this.#chargeSorter();
  };

  /** Sends chunks for one time slice, which ends at the monotonic time `untilMs` at the latest. */
  readonly #pump = (untilMs: number): void => {
    if (this.#isClosed) return;
    const { clock, log, mvcc } = this.#member;
    const beganMs = clock.monotonicMs();
    const endMs = Math.min(untilMs, beganMs + (beganMs - this.#lastSliceEndMs) * SHARE_OF_WAIT);
    try {
      for (let count = 1; this.#sendChunk() && count < MAX_CHUNKS_PER_SLICE; count++) {
        if (this.#isClosed || this.#call.queuedBytes > MAX_QUEUED_BYTES) break;
        if (count >= MIN_CHUNKS_PER_SLICE && clock.monotonicMs() >= endMs) break;
      }
    } catch (error) {
      this.cancel();
      this.#call.fail(toInternalError(log, error));
    }
    if (this.#isClosed) return;
    this.#lastSliceEndMs = clock.monotonicMs();
    // If this slice needed uncached records, the next one first waits for them.
    if (this.#reader instanceof SizedRange) this.#reader.whenReady(this.#awaitClient);
    else mvcc.records.afterPrefetch(this.#awaitClient);
  };

  readonly #awaitClient = (): void => {
    if (this.#isClosed) return;
    const { clock } = this.#member;
    if (this.#call.queuedBytes <= MAX_QUEUED_BYTES) {
      clock.jobs.clients.enqueue(this.#pump);
      return;
    }
    this.#unpinTimer = clock.after(PIN_GRACE_MS, () => {
      // This frees the buffers that were read ahead.
      if (this.#reader instanceof SizedRange) this.#reader.close();
      this.#unpin();
    });
    this.#call.whenDrained(MAX_QUEUED_BYTES / 2, () => {
      this.#unpinTimer?.cancel();
      clock.jobs.clients.enqueue(this.#pump);
    });
  };

  /**
   * Fails the call and returns false if the revision was compacted while it was not pinned, or if a
   * snapshot has replaced the sorted keys. Otherwise pins the revision again, if that is allowed.
   * Also returns false while the range is being checked for events.
   */
  #checkReadable(): boolean {
    if (this.#isPinned) return true;
    if (!this.#skipAutoCompaction()) return false;
    const { mvcc } = this.#member;
    const view = this.#view;
    const isStale = this.#reader instanceof SortedCursor && this.#reader.isStale;
    // Clients retry after a timeout.
    const error = isStale ? Errors.Timeout : mvcc.revisionError(view.revision);
    if (error !== null) {
      this.cancel();
      this.#call.fail(error);
      return false;
    }
    if (this.#isPinRevoked) return true;
    if (view.revision <= 0) view.revision = mvcc.readRevision;
    this.#isPinned = true;
    mvcc.pins.add(view.revision);
    mvcc.pins.abortCallbacks.set(this.#revokePin, view.revision);
    return true;
  }

  /** Advances the revision past an automatic compaction, if possible. Returns true when done. */
  #skipAutoCompaction(): boolean {
    const { mvcc } = this.#member;
    const view = this.#view;
    if (!mvcc.isAutoCompacted(view.revision)) return true;
    const check = (this.#quietCheck ??= new GeneratorJob(
      findQuietThrough(mvcc, keyRangeOf(this.#request, view), view.revision + 1),
    ));
    if (!check.step()) return false;
    view.revision = check.result ?? view.revision;
    this.#quietCheck = undefined;
    return true;
  }

  /** Called when a compaction or a snapshot installation cannot wait for the stream. */
  readonly #revokePin = (): void => {
    this.#isPinRevoked = true;
    this.#unpin();
  };

  readonly #unpin = (): void => {
    if (!this.#isPinned) return;
    this.#isPinned = false;
    const { pins } = this.#member.mvcc;
    pins.remove(this.#view.revision);
    pins.abortCallbacks.delete(this.#revokePin);
  };

  #openReader(): SizedRange | SortedCursor | RangeCursor {
    const { mvcc } = this.#member;
    const view = this.#view;
    this.#headerRevision = mvcc.readRevision;
    if (view.sortTarget !== SortTarget.KEY && !view.countOnly) {
      return new SortedCursor(mvcc, this.#request, view, this.#result, mvcc.readRevision);
    }
    if (!SizedRange.supports(view)) {
      return new RangeCursor(mvcc, this.#request, view, this.#result, mvcc.readRevision);
    }
    const range = new SizedRange(mvcc, this.#request, view, /* onAbort */ () => {});
    // The stream pins the revision itself, so that it can release the pin for a while.
    range.close();
    return range;
  }

  /** Takes one step. Returns true if the next one may follow in the same time slice. */
  #sendChunk(): boolean {
    if (this.#reader === null && !this.#checkReadable()) return false;
    const reader = (this.#reader ??= this.#openReader());
    return reader instanceof SizedRange ? this.#sendCopied(reader) : this.#sendFromCursor(reader);
  }

  #sendCopied(range: SizedRange): boolean {
    if (!this.#checkReadable()) return false;
    this.#isScanned ||= range.measure(MEASURED_KEYS_PER_STEP);
    if (!this.#isScanned) return false;
    const kvs = range.areAllKeysSent ? new Uint8Array(0) : range.next(CHUNK_BYTES);
    this.#sentBytes += kvs.length;
    if (!range.areAllKeysSent) {
      if (kvs.length > 0) sendKeyValues(this.#call, kvs);
      return kvs.length > 0;
    }
    const { template, term } = this.#member.headers;
    const { more, total } = range;
    const headBytes = template.size(this.#headerRevision, term);
    const last = Buffer.allocUnsafe(headBytes + kvs.length + sizeRangeResponseTail(more, total));
    template.write(last, 0, this.#headerRevision, term);
    last.set(kvs, headBytes);
    writeRangeResponseTail(last, headBytes + kvs.length, more, total);
    this.#sentKeys = range.keyCount;
    this.#end({ rangeResponse: last });
    return true;
  }

  #sendFromCursor(cursor: SortedCursor | RangeCursor): boolean {
    const result = this.#result;
    if (this.#sentFromResult === result.kvs.count && !this.#isScanned) {
      if (!this.#checkReadable()) return false;
      if (cursor instanceof SortedCursor) {
        result.kvs.clear();
        this.#sentFromResult = 0;
        this.#isScanned = cursor.stepUnpinned(KEYS_PER_STEP);
        this.#chargeSorter();
      } else this.#isScanned = cursor.step(KEYS_PER_STEP);
    }
    const kvs: Uint8Array[] = [];
    let sizeBytes = 0;
    while (this.#sentFromResult < result.kvs.count && sizeBytes < CHUNK_BYTES) {
      const kv = keyValueAt(result.kvs, this.#sentFromResult++);
      sizeBytes += kv.length;
      kvs.push(kv);
    }
    this.#sentKeys += kvs.length;
    this.#sentBytes += sizeBytes;
    const isResultSent = this.#sentFromResult === result.kvs.count;
    if (this.#isScanned && isResultSent) {
      const header = this.#member.headers.encode(this.#headerRevision);
      this.#end({ rangeResponse: { header, kvs, more: result.more, count: result.total } });
    } else if (kvs.length > 0) sendStreamMessage(this.#call, encoder, { rangeResponse: { kvs } });
    // The cursor's next step belongs in another time slice.
    return !isResultSent;
  }

  #chargeSorter(): void {
    const heldBytes = this.#reader instanceof SortedCursor ? this.#reader.heldBytes : 0;
    const addedBytes = heldBytes - this.#chargedBytes;
    this.#chargedBytes = heldBytes;
    if (addedBytes !== 0) this.#call.charge?.(addedBytes);
  }

  #end(lastMessage: RangeStreamResponseInit): void {
    this.#member.activity.finishRead(this.#call.clientInfo, {
      method: Paths.KV.RangeStream,
      bounds: this.#bounds,
      keys: this.#sentKeys,
      bytes: this.#sentBytes,
      // The duration of a stream depends on how fast the client reads it.
      durationMs: 0,
    });
    sendStreamMessage(this.#call, encoder, lastMessage);
    this.cancel();
    this.#call.end();
  }
}

/** The tag of `RangeStreamResponse.range_response`. */
const RANGE_RESPONSE_TAG = (1 << 3) | 2;

/** Sends a message that has only the encoded `kvs` field of a RangeResponse. */
function sendKeyValues(call: StreamCall, kvs: Uint8Array): void {
  const prefix = new Uint8Array(1 + sizeDelimited(kvs.length) - kvs.length);
  prefix[0] = RANGE_RESPONSE_TAG;
  writeUint32(prefix, 1, kvs.length);
  if (call.trySendParts?.([prefix, kvs], prefix.length + kvs.length)) return;
  const at = call.reserve(prefix.length + kvs.length);
  call.buffer.set(prefix, at);
  copyBytes(kvs, call.buffer, at + prefix.length);
  call.sendMessage();
}

function keyValueAt(kvs: KeyValueColumns, at: number): Uint8Array {
  return kvs.buffers[at]!.subarray(kvs.starts[at], kvs.ends[at]);
}
