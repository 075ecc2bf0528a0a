// The sending half of an HTTP/2 connection. A gRPC message takes one of four paths:
//
//   direct    It fits in one frame, and both the flow-control windows and the socket have room for
//             it. It is encoded directly into the output buffer, between its headers and trailers:
//             | HEADERS | DATA: gRPC prefix, message | HEADERS (trailers) |
//   staged    The windows and the socket have room, but it needs several frames. It is encoded in
//             a pooled buffer and copied into frames immediately, so it creates no garbage. A
//             message that is already encoded skips that buffer (`trySendParts`).
//   queued    There is no room, or the stream already has queued data. It keeps its buffer while
//             `SendQueue` sends it frame by frame as the windows allow.
//   streamed  It is too large to encode in one step. `ChunkSender` sends it chunk by chunk.
//
// Header blocks are encoded only when they are written to the output, because HPACK is stateful and
// requires them to be encoded in the order in which they are sent.

import { assert } from "../../base/assert.ts";
import { bufferPool } from "../../base/buffer-pool.ts";
import type { ResponseSource } from "../../wire/rpc.ts";
import { ChunkSender } from "./chunk-sender.ts";
import { FrameWriter } from "./frame-writer.ts";
import { DEFAULT_MAX_FRAME_BYTES, DEFAULT_WINDOW_BYTES } from "./frames.ts";
import type { HpackEncoder } from "./hpack-encoder.ts";
import type { Outbox } from "./outbox.ts";
import { MAX_SOCKET_BACKLOG_BYTES, type OutputBuffer } from "./output-buffer.ts";
import type { ResponseScheduler } from "./response-scheduler.ts";
import { SendQueue } from "./send-queue.ts";
import type { HeaderFields, Http2Stream, StreamEnding, StreamSender } from "./stream.ts";

export interface SenderOwner {
  /** Called when END_STREAM of `stream` was written. */
  onSent(stream: Http2Stream): void;
}

export class Http2Sender implements StreamSender {
  /** The peer's SETTINGS_INITIAL_WINDOW_SIZE. */
  peerInitialWindowBytes: number = DEFAULT_WINDOW_BYTES;
  /** The buffer that contains the space returned by the latest `reserve` call. */
  buffer: Uint8Array;
  readonly #owner: SenderOwner;
  readonly #frames: FrameWriter;
  readonly #queue: SendQueue;
  readonly #chunkSender: ChunkSender;
  #reservedFor: Http2Stream | null = null;
  #reservedBytes = 0;
  #path: "direct" | "staged" | "queued" = "direct";
  /** Streams to end once the current input has been handled. */
  readonly #streamsToEnd: Http2Stream[] = [];

  constructor(
    owner: SenderOwner,
    output: OutputBuffer,
    outbox: Outbox,
    responses: ResponseScheduler,
  ) {
    const advance = (stream: Http2Stream): void => this.#advance(stream);
    this.#owner = owner;
    this.#frames = new FrameWriter(output, outbox);
    this.#queue = new SendQueue(this.#frames, outbox, advance);
    this.#chunkSender = new ChunkSender(this.#frames, this.#queue, responses, advance);
    this.buffer = output.bytes;
  }

  get encoder(): HpackEncoder {
    return this.#frames.encoder;
  }

  /**
   * The number of gRPC messages and statuses sent. `FloodGuard` uses it to tell a client that does
   * useful work from one that only floods the connection.
   */
  get responseCount(): number {
    return this.#frames.responseCount;
  }

  /** HEADERS and DATA frames sent. */
  get sentFrameCount(): number {
    return this.#frames.sentFrameCount;
  }

  /** True when the send queue is above its soft limit; new streams are rejected until it drains. */
  get isOverloaded(): boolean {
    return this.#queue.isOverloaded;
  }

  /**
   * Reserves one DATA payload in `buffer` and returns its offset. Fill it and `commit` it before
   * any other call.
   */
  reserve(stream: Http2Stream, payloadBytes: number): number {
    this.#reservedFor = stream;
    this.#reservedBytes = payloadBytes;
    const frames = this.#frames;
    const fits = !stream.hasQueuedData && frames.fits(stream, payloadBytes);
    if (fits && payloadBytes <= DEFAULT_MAX_FRAME_BYTES) {
      this.#path = "direct";
      const at = frames.reserveData(stream, payloadBytes);
      this.buffer = frames.output.bytes;
      return at;
    }
    const hasRoom = fits && frames.output.pendingBytes + payloadBytes <= MAX_SOCKET_BACKLOG_BYTES;
    this.#path = hasRoom ? "staged" : "queued";
    this.buffer = bufferPool.acquire(payloadBytes);
    return 0;
  }

  /** Scratch space for a response that will be discarded. */
  reserveScratch(payloadBytes: number): number {
    this.#reservedFor = null;
    this.buffer = Buffer.allocUnsafe(payloadBytes);
    return 0;
  }

  /**
   * Sends the reserved message, preceded by the gRPC headers if necessary and followed by `ending`.
   */
  commit(stream: Http2Stream, ending: StreamEnding | null): void {
    assert(this.#reservedFor === stream, "message committed for a stream that has reserved none");
    this.#reservedFor = null;
    const frames = this.#frames;
    if (this.#path === "direct") frames.commitData(stream, this.#reservedBytes);
    else {
      const { buffer } = this;
      const message = buffer.subarray(0, this.#reservedBytes);
      // Drop the buffer, so that an idle connection does not keep its last large message in memory.
      this.buffer = frames.output.bytes;
      if (this.#path === "queued") {
        this.#enqueue(stream, message, ending, buffer);
        return;
      }
      if (!stream.headersSent) frames.writeGrpcHead(stream);
      frames.writeLargeData(stream, message);
      bufferPool.release(buffer);
    }
    if (ending === null) frames.scheduleFlush();
    else {
      this.#writeEnding(stream, ending);
      frames.onResponseComplete();
    }
  }

  /**
   * Sends HEADERS with the given fields. gRPC responses do not need this, because `commit` writes
   * their headers.
   */
  sendHead(stream: Http2Stream, fields: HeaderFields): void {
    this.#frames.writeHead(stream, fields);
  }

  /**
   * Like the staged path, for a payload that is already encoded. Returns false, having sent
   * nothing, if there is no room for it.
   */
  trySendParts(stream: Http2Stream, parts: readonly Uint8Array[], payloadBytes: number): boolean {
    const frames = this.#frames;
    if (stream.hasQueuedData || !frames.fits(stream, payloadBytes)) return false;
    if (frames.output.pendingBytes + payloadBytes > MAX_SOCKET_BACKLOG_BYTES) return false;
    if (!stream.headersSent) frames.writeGrpcHead(stream);
    frames.writeParts(stream, parts, payloadBytes);
    frames.scheduleFlush();
    return true;
  }

  /** Queues `bytes`, which must not change afterwards. */
  sendData(stream: Http2Stream, bytes: Uint8Array): void {
    this.#enqueue(stream, bytes, null);
  }

  /** Sends `prefix` and then what `source` produces; see response-scheduler.ts. */
  sendFrom(
    stream: Http2Stream,
    prefix: Uint8Array,
    sizeBytes: number,
    source: ResponseSource,
    ending: StreamEnding,
  ): void {
    this.#queue.add(stream, prefix);
    stream.ending = ending;
    this.#chunkSender.begin(stream, source, sizeBytes);
    this.#queue.pump();
  }

  /**
   * Ends the stream after its queued data. Some clients close a streaming call by sending
   * END_STREAM and RST_STREAM together. While input is being handled, the ending is therefore
   * deferred until `uncork`, so that no trailers are written for a stream that is about to be
   * reset.
   */
  end(stream: Http2Stream, ending: StreamEnding): void {
    if (stream.hasQueuedData) {
      stream.ending = ending;
    } else if (this.#frames.isCorked) {
      stream.ending = ending;
      this.#streamsToEnd.push(stream);
    } else {
      this.#writeEnding(stream, ending);
      this.#frames.scheduleFlush();
    }
  }

  /** Holds output back while input is handled. */
  cork(): void {
    this.#frames.isCorked = true;
  }

  /** Called after input has been handled. Ends the streams that `end` has deferred. */
  uncork(): void {
    const streams = this.#streamsToEnd;
    for (let i = 0; i < streams.length; i++) {
      const stream = streams[i]!;
      if (stream.ending !== null) this.#writeEnding(stream, stream.ending);
    }
    streams.length = 0;
    this.#frames.isCorked = false;
  }

  /** Sends a control frame with a short payload. */
  sendFrame(type: number, flags: number, streamId: number, payload: Uint8Array): void {
    this.#frames.writeControl(type, flags, streamId, payload);
  }

  sendPingAck(payload: Uint8Array): void {
    this.#frames.acks.acknowledge(payload, this.#hasBlockedData());
  }

  /** Sends a PING acknowledgment that has been held back. Called about once a second. */
  sendHeldPingAck(): void {
    this.#frames.acks.release();
    this.flush();
  }

  /** Sends a frame with a single uint32 payload: RST_STREAM or WINDOW_UPDATE. */
  sendUint32Frame(type: number, streamId: number, value: number): void {
    this.#frames.writeUint32Frame(type, streamId, value);
  }

  /** Grows the connection's send window. Returns false if it would exceed 2^31-1. */
  tryAddWindow(bytes: number): boolean {
    if (!this.#frames.tryAddWindow(bytes)) return false;
    this.#queue.pump();
    return true;
  }

  /** Resumes all blocked streams after `peerInitialWindowBytes` has grown. */
  onPeerWindowGrown(): void {
    this.#queue.unblockAll();
  }

  tryAddStreamWindow(stream: Http2Stream, bytes: number): boolean {
    if (!this.#frames.tryAddStreamWindow(stream, bytes)) return false;
    if (stream.hasQueuedData || stream.unsentResponse !== null) {
      this.#queue.markReady(stream);
      this.#queue.pump();
    }
    return true;
  }

  /** Sends queued data after the socket has drained. */
  pump(): void {
    this.#queue.pump();
  }

  /** Discards the unsent data of a stream that is being closed. */
  drop(stream: Http2Stream): void {
    this.#queue.drop(stream);
    this.#chunkSender.end(stream);
    stream.ending = null;
  }

  /** Runs `task` asynchronously once at most `lowWaterBytes` of the stream are queued. */
  whenDrained(stream: Http2Stream, lowWaterBytes: number, task: () => void): void {
    this.#queue.whenDrained(stream, lowWaterBytes, task);
  }

  /**
   * Flushes after input has been handled.
   *
   * If the output contains only PING acknowledgments and a response is being prepared
   * (`isResponseDue`), the acknowledgments are held back to share a write with that response. They
   * are not held back while flow control is blocking data, because the client needs them to grow
   * its windows.
   *
   * Otherwise, if more input from the same socket read may follow (`moreMayFollow`), the output is
   * treated like a complete response: `Outbox` decides when to flush it.
   */
  flushAfterInput(isResponseDue: boolean, moreMayFollow: boolean): void {
    const { acks, output } = this.#frames;
    if (isResponseDue && !this.#hasBlockedData() && acks.hasOnlyAcks) acks.delayFlush();
    else if (!moreMayFollow) this.flush();
    else if (output.length > 0) this.#frames.onResponseComplete();
  }

  flush(): void {
    this.#frames.flush();
  }

  /** Stops sending streamed responses, because the connection is gone. */
  close(): void {
    this.#chunkSender.close();
  }

  #hasBlockedData(): boolean {
    return !this.#queue.isEmpty || !this.#chunkSender.isEmpty;
  }

  #enqueue(
    stream: Http2Stream,
    bytes: Uint8Array,
    ending: StreamEnding | null,
    pooled?: Uint8Array,
  ): void {
    this.#queue.add(stream, bytes, pooled);
    stream.ending = ending;
    this.#queue.pump();
  }

  /** Advances a stream with an empty backlog to its next chunk or its ending. */
  #advance(stream: Http2Stream): void {
    if (stream.unsentResponse !== null) this.#chunkSender.schedule(stream);
    else if (stream.ending !== null) this.#writeEnding(stream, stream.ending);
  }

  #writeEnding(stream: Http2Stream, ending: StreamEnding): void {
    this.#frames.writeEnding(stream, ending);
    stream.ending = null;
    this.#owner.onSent(stream);
  }
}
