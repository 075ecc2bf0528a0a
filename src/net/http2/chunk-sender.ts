// Sends a connection's streamed responses. These are single messages that are too large to encode
// in one step, so they are encoded and sent in chunks (this is unrelated to streaming RPCs). A
// chunk is sent when response-scheduler.ts schedules it and both the flow-control windows and the
// socket have capacity, and the memory budget has room (net/backpressure.ts).

import { assert } from "../../base/assert.ts";
import { copyOf } from "../../base/copy-bytes.ts";
import type { ResponseSource } from "../../wire/rpc.ts";
import { ChunkGate } from "../backpressure.ts";
import type { FrameWriter } from "./frame-writer.ts";
import { DEFAULT_MAX_FRAME_BYTES, ErrorCode } from "./frames.ts";
import type { ResponseFeeder, ResponseScheduler } from "./response-scheduler.ts";
import type { SendQueue } from "./send-queue.ts";
import type { Http2Stream } from "./stream.ts";

export class ChunkSender implements ResponseFeeder {
  readonly #frames: FrameWriter;
  readonly #queue: SendQueue;
  readonly #scheduler: ResponseScheduler;
  readonly #onComplete: (stream: Http2Stream) => void;
  /** Streams that wait for the socket's backlog to shrink. */
  readonly #waitingForSocket: Http2Stream[] = [];
  #responseCount = 0;
  /** The position of the latest chunk's end in the connection's output. */
  #chunkEndBytes = 0;
  #isClosed = false;

  /** Calls `onComplete` when a whole response has been written and its stream can end. */
  constructor(
    frames: FrameWriter,
    queue: SendQueue,
    scheduler: ResponseScheduler,
    onComplete: (stream: Http2Stream) => void,
  ) {
    this.#frames = frames;
    this.#queue = queue;
    this.#scheduler = scheduler;
    this.#onComplete = onComplete;
  }

  get isEmpty(): boolean {
    return this.#responseCount === 0;
  }

  begin(stream: Http2Stream, source: ResponseSource, sizeBytes: number): void {
    const { heldBytes = 0 } = source;
    const gate = new ChunkGate(stream.connection.account);
    stream.unsentResponse = { source, heldBytes, remainingBytes: sizeBytes, gate };
    stream.charge(heldBytes);
    this.#scheduler.begin(stream);
    if (this.#responseCount++ === 0) this.#frames.output.onWritten = this.#onWritten;
  }

  /**
   * Schedules the stream's next chunk, or makes the stream wait if the socket has too much unsent
   * data.
   */
  schedule(stream: Http2Stream): void {
    if (!this.#waitIfBacklogged(stream)) this.#scheduler.schedule(this, stream);
  }

  /** Sends the next chunk of the stream's response. Returns its size, or -1 if none was sent. */
  sendChunk(stream: Http2Stream, maxBytes: number): number {
    const { sink } = stream;
    try {
      return this.#sendChunk(stream, maxBytes);
    } catch (error) {
      if (sink.onError === undefined) throw error;
      sink.onError(error);
      // Reset the stream, because sending further chunks would leave a gap in the response.
      stream.reset(ErrorCode.InternalError);
      return -1;
    }
  }

  #sendChunk(stream: Http2Stream, maxBytes: number): number {
    const response = stream.unsentResponse;
    // A stream can be scheduled twice, by a window update and by its source. Its next chunk must
    // not overtake the rest of the previous one, after which the queue schedules it again.
    if (response === null || stream.hasQueuedData || this.#waitIfBacklogged(stream)) return -1;
    if (stream.sendWindowBytes <= 0) {
      this.#queue.block(stream);
      return -1;
    }
    const frames = this.#frames;
    if (frames.windowBytes <= 0) {
      // The connection's window is exhausted. The queue resumes the stream when the window reopens.
      this.#queue.markReady(stream);
      return -1;
    }
    const retry = (): void => {
      this.#scheduler.begin(stream);
      this.sendChunk(stream, maxBytes);
    };
    if (!response.gate.tryPass(retry)) return -1;
    const windowBytes = Math.min(frames.windowBytes, stream.sendWindowBytes);
    // Request at least a full frame even if the window is smaller. The excess is queued below.
    const wanted = Math.min(maxBytes, Math.max(windowBytes, DEFAULT_MAX_FRAME_BYTES));
    const chunk = response.source.next(wanted);
    // `next` may have failed and reset the stream, which clears `unsentResponse`.
    if (stream.unsentResponse === null) return -1;
    if (chunk.length === 0 && response.source.whenReady !== undefined) {
      response.source.whenReady(() => this.#scheduler.schedule(this, stream));
      return 0;
    }
    response.gate.recordChunk(chunk.length, wanted);
    response.remainingBytes -= chunk.length;
    const { remainingBytes } = response;
    assert(
      remainingBytes >= 0,
      "source of a large response produced too much: bytes left",
      remainingBytes,
    );
    const sent = frames.writeLargeData(stream, chunk);
    if (remainingBytes === 0) this.end(stream);
    if (sent < chunk.length) this.#queue.add(stream, copyOf(chunk, sent));
    else if (remainingBytes > 0) this.#queue.markReady(stream);
    else this.#onComplete(stream);
    frames.flush();
    this.#chunkEndBytes = frames.output.writtenBytes;
    this.#queue.pump();
    return chunk.length;
  }

  /** Closes the stream's streamed response, if any, whether or not it is complete. */
  end(stream: Http2Stream): void {
    const response = stream.unsentResponse;
    if (response === null) return;
    response.gate.close();
    response.source.close();
    stream.charge(-response.heldBytes);
    stream.unsentResponse = null;
    this.#scheduler.end(stream);
    if (--this.#responseCount === 0) this.#frames.output.onWritten = undefined;
  }

  /** Stops scheduling chunks, because the connection is gone. */
  close(): void {
    this.#isClosed = true;
  }

  /**
   * True if the socket has too much unsent output up to the latest chunk. Later output does not
   * count, because a busy watch on the same connection would then starve the streamed responses.
   */
  get #isBacklogged(): boolean {
    const { acceptedBytes } = this.#frames.output;
    return this.#chunkEndBytes - acceptedBytes > this.#scheduler.maxBacklogBytes;
  }

  /** Returns true if the stream must wait for the socket. `#onWritten` then queues it again. */
  #waitIfBacklogged(stream: Http2Stream): boolean {
    if (!this.#isBacklogged) return false;
    this.#waitingForSocket.push(stream);
    return true;
  }

  readonly #onWritten = (): void => {
    if (this.#isClosed || this.#waitingForSocket.length === 0 || this.#isBacklogged) return;
    for (const stream of this.#waitingForSocket.splice(0)) this.#queue.markReady(stream);
    this.#queue.pump();
  };
}
