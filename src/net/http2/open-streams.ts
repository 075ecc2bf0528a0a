// Tracks a connection's open streams: their lifecycle, receive windows and deadlines. Frames are
// interpreted in receiver.ts.

import type { Clock } from "../../io/io.ts";
import { SLICE_MS } from "../../io/job-queue.ts";
import type { MemoryAccount } from "../../io/shared-budget.ts";
import type { ClientInfo } from "../../wire/rpc.ts";
import {
  HEADER_ALLOWANCE_BYTES,
  LINGER_MS,
  STOPPED_READER_SECONDS,
  STREAM_MEMORY_BYTES,
} from "../limits.ts";
import { ErrorCode, FrameType } from "./frames.ts";
import { RequestMemory } from "./request-memory.ts";
import type { Http2Sender } from "./sender.ts";
import { Http2Stream, type StreamConnection, StreamTable } from "./stream.ts";

export interface OpenStreamsOwner {
  readonly remoteAddress: string;
  readonly clientInfo: ClientInfo;
  readonly isSecure: boolean;
  /** Called when the last open stream has ended. */
  onIdle(): void;
}

export class OpenStreams implements StreamConnection {
  readonly table: StreamTable<Http2Stream> = new StreamTable();
  readonly account: MemoryAccount;
  readonly requestMemory: RequestMemory = new RequestMemory();
  /** The number of streams whose request is complete but whose response is not. */
  pendingResponseCount = 0;
  readonly #connection: OpenStreamsOwner;
  readonly #clock: Clock;
  readonly #sender: Http2Sender;
  readonly #recentlyReset = new RecentIds();
  /** The most recently opened stream, cached because its DATA usually follows immediately. */
  #newest: Http2Stream | null = null;
  #earliestDeadlineMs = Number.POSITIVE_INFINITY;
  #extraHeaderBytes = 0;
  /** The cached result of `nowMs`, or -1 if there is none. */
  #nowMs = -1;

  constructor(
    connection: OpenStreamsOwner,
    clock: Clock,
    account: MemoryAccount,
    sender: Http2Sender,
  ) {
    this.#connection = connection;
    this.#clock = clock;
    this.#sender = sender;
    this.account = account;
  }

  get size(): number {
    return this.table.size;
  }

  /** The heap memory used by the open streams and their headers. */
  get memoryBytes(): number {
    return this.table.size * STREAM_MEMORY_BYTES + this.#extraHeaderBytes;
  }

  get remoteAddress(): string {
    return this.#connection.remoteAddress;
  }

  get clientInfo(): ClientInfo {
    return this.#connection.clientInfo;
  }

  get isSecure(): boolean {
    return this.#connection.isSecure;
  }

  /**
   * Returns the time at which the connection began to handle the current input. The time is cached
   * to avoid reading the clock for each request.
   */
  nowMs(): number {
    if (this.#nowMs < 0) this.#nowMs = this.#clock.monotonicMs();
    return this.#nowMs;
  }

  setCachedTime(nowMs: number): void {
    this.#nowMs = nowMs;
  }

  open(streamId: number, headerBytes: number): Http2Stream {
    const stream = new Http2Stream(streamId, this, this.#sender);
    if (headerBytes > HEADER_ALLOWANCE_BYTES) {
      stream.extraHeaderBytes = headerBytes - HEADER_ALLOWANCE_BYTES;
      this.#extraHeaderBytes += stream.extraHeaderBytes;
    }
    this.table.add(stream);
    this.#newest = stream;
    return stream;
  }

  find(streamId: number): Http2Stream | undefined {
    const newest = this.#newest;
    if (newest !== null && newest.id === streamId && !newest.isClosed) return newest;
    return this.table.get(streamId);
  }

  /**
   * Reports whether the server recently reset the stream, in which case frames that the client had
   * already sent may still arrive.
   */
  wasReset(streamId: number): boolean {
    return this.#recentlyReset.has(streamId);
  }

  extendWindow(stream: Http2Stream, bytes: number): void {
    stream.receiveWindowBytes += bytes;
    this.#sender.sendUint32Frame(FrameType.WindowUpdate, stream.id, bytes);
  }

  /** Counts received bytes. Returns false if the client sent more than the window allows. */
  consumeWindow(stream: Http2Stream, bytes: number): boolean {
    if (bytes > stream.receiveWindowBytes) return false;
    stream.receiveWindowBytes -= bytes;
    return true;
  }

  setDeadline(stream: Http2Stream, deadlineMs: number): void {
    stream.deadlineMs = deadlineMs;
    if (deadlineMs < this.#earliestDeadlineMs) this.#earliestDeadlineMs = deadlineMs;
  }

  /** Ends the streams whose deadline has passed. */
  expire(nowMs: number): void {
    if (nowMs < this.#earliestDeadlineMs) return;
    let earliestMs = Number.POSITIVE_INFINITY;
    const expired: Http2Stream[] = [];
    for (const stream of this.table.all()) {
      if (stream.deadlineMs <= nowMs) {
        expired.push(stream);
        stream.deadlineMs = Number.POSITIVE_INFINITY;
      } else earliestMs = Math.min(earliestMs, stream.deadlineMs);
    }
    this.#earliestDeadlineMs = earliestMs;
    this.#forEach(expired, (stream) => {
      stream.sink.onDeadline();
      // Flow control may block the error response, so set a second deadline that resets the stream.
      if (!stream.isClosed) this.setDeadline(stream, nowMs + LINGER_MS);
    });
  }

  /** Records that the client has ended its side. */
  endRemote(stream: Http2Stream): void {
    stream.remoteEnded = true;
    this.pendingResponseCount++;
  }

  /**
   * Called when the response's END_STREAM has been queued. Resets the stream if the client is still
   * sending.
   */
  onSent(stream: Http2Stream): void {
    if (stream.remoteEnded) this.remove(stream);
    else this.resetStream(stream, ErrorCode.NoError);
  }

  resetStream(stream: Http2Stream, code: ErrorCode): void {
    this.#sendReset(stream.id, reportedCode(stream, code));
    this.remove(stream);
  }

  /**
   * Call this before a GOAWAY with an error. grpc-js and grpc-java report its code for every open
   * call, so the calls that must not end with that code are reset first.
   */
  resetBeforeGoAway(code: ErrorCode): void {
    for (const stream of this.table.all()) {
      const reported = reportedCode(stream, code);
      if (reported !== code) this.#sendReset(stream.id, reported);
    }
  }

  /** Resets a stream that may have been closed already, or never opened. */
  reset(streamId: number, code: ErrorCode): void {
    const stream = this.table.get(streamId);
    if (stream === undefined) this.#sendReset(streamId, code);
    else this.resetStream(stream, code);
  }

  remove(stream: Http2Stream): void {
    if (stream.isClosed) return;
    stream.isClosed = true;
    if (stream.remoteEnded) this.pendingResponseCount--;
    this.#sender.drop(stream);
    this.table.delete(stream.id);
    this.#extraHeaderBytes -= stream.extraHeaderBytes;
    if (this.#newest === stream) this.#newest = null;
    stream.sink.onClosed();
    if (this.table.size === 0) this.#connection.onIdle();
  }

  /**
   * Frees at least half of the memory by resetting the larger streams. Stops early at the monotonic
   * time `untilMs`.
   */
  evict(untilMs: number): void {
    const streams = this.table.all();
    const thresholdBytes =
      (this.account.chargedBytes + this.#extraHeaderBytes) / streams.length / 2;
    for (const stream of streams) {
      // The threshold is half of the average per stream, so the streams that are skipped here
      // together hold less than half of the memory.
      if (stream.heldBytes + stream.extraHeaderBytes < thresholdBytes) continue;
      this.resetStream(stream, ErrorCode.EnhanceYourCalm);
      if (this.#clock.monotonicMs() >= untilMs) return;
    }
  }

  /**
   * Resets the streams with unread output whose client has stopped reading, either that stream or,
   * if `hasConnectionStopped`, all of them. Called once a second while memory is short.
   */
  evictStopped(hasConnectionStopped: boolean): void {
    this.#forEach(this.table.all(), (stream) => {
      const { backlog, hasQueuedData, unsentResponse } = stream;
      const hasStopped = hasConnectionStopped
        ? hasQueuedData || unsentResponse !== null
        : hasQueuedData && backlog!.isBlocked && ++backlog!.blockedSeconds > STOPPED_READER_SECONDS;
      if (!hasStopped) return;
      this.account.budget.evictionCount++;
      this.resetStream(stream, ErrorCode.EnhanceYourCalm);
    });
  }

  /** Closes all streams when the connection closes, discarding their output. */
  closeAll(): void {
    this.#forEach(this.table.all(), (stream) => this.remove(stream));
  }

  /**
   * Visits each of `streams` that is still open. There may be thousands, so after `SLICE_MS` the
   * rest are visited in later event-loop iterations.
   */
  #forEach(streams: readonly Http2Stream[], visit: (stream: Http2Stream) => void): void {
    let next = 0;
    const slice = (untilMs = this.#clock.monotonicMs() + SLICE_MS): void => {
      while (next < streams.length) {
        const stream = streams[next++]!;
        if (!stream.isClosed) visit(stream);
        if (this.#clock.monotonicMs() >= untilMs) break;
      }
      if (next < streams.length) this.#clock.jobs.clients.enqueue(slice);
    };
    slice();
  }

  #sendReset(streamId: number, code: ErrorCode): void {
    this.#sender.sendUint32Frame(FrameType.RstStream, streamId, code);
    this.#recentlyReset.add(streamId);
  }
}

/**
 * Like `reportedError`, for the code that ends a stream. gRPC clients report several codes as a
 * rejection, such as ENHANCE_YOUR_CALM as ResourceExhausted, and retry after REFUSED_STREAM.
 * NO_ERROR follows a complete response, and CANCEL leaves the outcome open.
 */
function reportedCode({ sink }: Http2Stream, code: ErrorCode): ErrorCode {
  const isSafe = code === ErrorCode.NoError || code === ErrorCode.Cancel;
  return isSafe || sink.mayHaveWritten !== true ? code : ErrorCode.InternalError;
}

// The most recently reset stream IDs. Frames that the client had already sent on them must be
// ignored (RFC 9113, 5.1). Such frames arrive within a round trip, so a small ring is enough.

const MAX_RECENT_IDS = 256;

class RecentIds {
  readonly #ring = new Int32Array(MAX_RECENT_IDS);
  #next = 0;

  add(id: number): void {
    this.#ring[this.#next] = id;
    this.#next = (this.#next + 1) % MAX_RECENT_IDS;
  }

  has(id: number): boolean {
    return this.#ring.includes(id);
  }
}
