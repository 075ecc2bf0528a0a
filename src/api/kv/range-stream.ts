// KV.RangeStream (etcd 3.7): a Range response split across several messages. Each message carries
// KeyValues, and the last also carries the header, `more` and `count`. Merging them yields the
// Range response. Backpressure from the client limits how far the member reads ahead.

import { copyBytes, copyOf } from "../../base/copy-bytes.ts";
import type { Timer } from "../../io/io.ts";
import { copyBounds, type KeyBounds } from "../../server/recorders.ts";
import { PinnedRead } from "../../state/range/pinned-read.ts";
import { SortOrder, SortTarget } from "../../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../wire/generated/services.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { RangeView, viewRange } from "../../wire/kv-requests.ts";
import { sizeDelimited, writeUint32 } from "../../wire/protobuf/writer.ts";
import type { Method, StreamCall } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { failWith } from "../common/send.ts";
import type { KvBackend } from "./backend.ts";
import { runRead, whenPinnable } from "./body-sender.ts";
import { openRangeParts, type RangeParts } from "./range-responder.ts";
import { checkRangeView } from "./validate.ts";

const METHOD = Paths.KV.RangeStream;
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

const unsupportedSortError = new RpcError(
  Code.Unimplemented,
  "RangeStream does not support custom sort orders",
);
const unsupportedFilterError = new RpcError(
  Code.Unimplemented,
  "RangeStream does not support revision filters",
);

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
      let stream: RangeStream | undefined;
      const open = (): void => {
        if (call.isCanceled) return;
        const parts =
          member.authorizeRead(call, RequestField.Range, request, 0, request.length) ??
          openRangeParts(member, request, view);
        if (parts instanceof RpcError) {
          call.fail(parts);
          return;
        }
        if (view.revision > 0) member.recordRead(view.revision);
        stream = new RangeStream(member, call, parts, copyBounds(request, view));
        stream.start();
      };
      const ready = (): void => whenPinnable(member, call, request, open);
      const waiter = { ready, fail: (reason: RpcError) => call.fail(reason) };
      if (view.serializable || member.reads.readyOrWait(waiter)) ready();
      return { onCancel: () => stream?.close() };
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
 * Frames a `PinnedRead` as a stream of messages. For a client that has stopped reading, the member
 * keeps no pin, but only a position and a revision, plus 4 bytes per key if the range is sorted.
 *
 * If the request has a sort target but no sort order, etcd sorts each chunk separately, whereas we
 * sort the whole range. The results match if the range fits one chunk.
 */
class RangeStream {
  readonly #member: KvBackend;
  readonly #call: StreamCall;
  readonly #parts: RangeParts;
  readonly #bounds: KeyBounds;
  readonly #read: PinnedRead;
  /** The memory for sorted keys that has been charged to the client. */
  #chargedBytes = 0;
  #unpinTimer: Timer | undefined;
  #isClosed = false;
  #lastSliceEndMs: number;

  constructor(member: KvBackend, call: StreamCall, parts: RangeParts, bounds: KeyBounds) {
    this.#member = member;
    this.#call = call;
    this.#parts = parts;
    this.#bounds = bounds;
    this.#read = new PinnedRead(member.mvcc, parts.body, parts.isCompacted);
    this.#lastSliceEndMs = member.clock.monotonicMs();
  }

  start(): void {
    const { body } = this.#parts;
    const read = this.#read;
    const close = (): void => {
      if (!read.isPrepared || this.#call.isCanceled) this.close();
    };
    const steps = { step: () => read.prepare(), close };
    runRead(this.#member, this.#call, { method: METHOD, body }, steps, () => {
      // After a revocation, the next chunk finds out whether the stream can continue.
      read.beginStreaming({});
      this.#chargedBytes = body.heldBytes;
      if (this.#chargedBytes > 0) this.#call.charge?.(this.#chargedBytes);
      this.#pump(/* untilMs */ 0);
    });
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#unpinTimer?.cancel();
    this.#read.close();
    if (this.#chargedBytes > 0) this.#call.charge?.(-this.#chargedBytes);
  }

  /** Sends chunks for one time slice, which ends at the monotonic time `untilMs` at the latest. */
  readonly #pump = (untilMs: number): void => {
    if (this.#isClosed) return;
    const { clock } = this.#member;
    const beganMs = clock.monotonicMs();
    const endMs = Math.min(untilMs, beganMs + (beganMs - this.#lastSliceEndMs) * SHARE_OF_WAIT);
    try {
      for (let count = 1; this.#sendChunk() && count < MAX_CHUNKS_PER_SLICE; count++) {
        if (this.#isClosed || this.#call.queuedBytes > MAX_QUEUED_BYTES) break;
        if (count >= MIN_CHUNKS_PER_SLICE && clock.monotonicMs() >= endMs) break;
      }
    } catch (error) {
      this.close();
      failWith(this.#member, METHOD, this.#call, error);
    }
    if (this.#isClosed) return;
    this.#lastSliceEndMs = clock.monotonicMs();
    // If this slice needed uncached records, the next one first waits for them.
    this.#parts.body.whenReady(this.#awaitClient);
  };

  readonly #awaitClient = (): void => {
    if (this.#isClosed) return;
    const { clock } = this.#member;
    if (this.#call.queuedBytes <= MAX_QUEUED_BYTES) {
      clock.jobs.clients.enqueue(this.#pump);
      return;
    }
    this.#unpinTimer = clock.after(PIN_GRACE_MS, () => this.#read.unpin());
    this.#call.whenDrained(MAX_QUEUED_BYTES / 2, () => {
      this.#unpinTimer?.cancel();
      clock.jobs.clients.enqueue(this.#pump);
    });
  };

  /** Takes one step. Returns true if the next one may follow in the same time slice. */
  #sendChunk(): boolean {
    if (!this.#read.prepare()) return false;
    const { head, body, tail } = this.#parts;
    const kvs = this.#read.next(CHUNK_BYTES);
    if (!body.isDone) {
      if (kvs.length > 0) sendFields(this.#call, [kvs]);
      return kvs.length > 0;
    }
    this.#member.activity.finishRead(this.#call.clientInfo, {
      method: METHOD,
      bounds: this.#bounds,
      keys: body.keyCount,
      bytes: body.sizeBytes,
      // The duration of a stream depends on how fast the client reads it.
      durationMs: 0,
    });
    sendFields(this.#call, [head, kvs, tail()]);
    this.close();
    this.#call.end();
    return false;
  }
}

/** The tag of `RangeStreamResponse.range_response`. */
const RANGE_RESPONSE_TAG = (1 << 3) | 2;

/** Sends a message whose RangeResponse consists of the encoded `fields`. */
function sendFields(call: StreamCall, fields: readonly Uint8Array[]): void {
  const fieldBytes = fields.reduce((sum, { length }) => sum + length, 0);
  const sizeBytes = 1 + sizeDelimited(fieldBytes);
  const prefix = new Uint8Array(sizeBytes - fieldBytes);
  prefix[0] = RANGE_RESPONSE_TAG;
  writeUint32(prefix, 1, fieldBytes);
  const parts = [prefix, ...fields];
  if (call.trySendParts?.(parts, sizeBytes)) return;
  let at = call.reserve(sizeBytes);
  for (const part of parts) {
    copyBytes(part, call.buffer, at);
    at += part.length;
  }
  call.sendMessage();
}
