// Queues data that is blocked by flow control or by the socket. A connection's streams are served
// round-robin, one frame at a time. A stream whose own window is exhausted waits in a separate
// queue. After sending for `SLICE_MS`, the queue yields to the event loop, and continues later as a
// job in `clock.jobs.clients`.

import { bufferPool } from "../../base/buffer-pool.ts";
import { SLICE_MS } from "../../io/job-queue.ts";
import { QUEUED_BYTES_SOFT_LIMIT, QUEUED_OVERHEAD_BYTES } from "../limits.ts";
import { Backlog, type QueuedData, StreamQueue } from "./backlog.ts";
import type { FrameWriter } from "./frame-writer.ts";
import { DEFAULT_MAX_FRAME_BYTES } from "./frames.ts";
import type { Outbox } from "./outbox.ts";
import type { Http2Stream } from "./stream.ts";

export class SendQueue {
  readonly #frames: FrameWriter;
  readonly #outbox: Outbox;
  readonly #onEmpty: (stream: Http2Stream) => void;
  readonly #ready = new StreamQueue<Http2Stream>();
  /** Streams blocked on their own flow-control window. */
  readonly #blocked = new StreamQueue<Http2Stream>();
  /** Memory held by the queued data of all streams, including overhead. */
  #heldBytes = 0;
  /** True during `pump`, and while its continuation is queued. */
  #isPumping = false;

  /** Calls `onEmpty` when a stream is served and has no queued data left. */
  constructor(frames: FrameWriter, outbox: Outbox, onEmpty: (stream: Http2Stream) => void) {
    this.#frames = frames;
    this.#outbox = outbox;
    this.#onEmpty = onEmpty;
  }

  get isEmpty(): boolean {
    return this.#heldBytes === 0;
  }

  /**
   * True while the queued data exceeds the soft limit. New streams are rejected during that time.
   */
  get isOverloaded(): boolean {
    return this.#heldBytes > QUEUED_BYTES_SOFT_LIMIT;
  }

  /**
   * Queues `bytes`, which must not change afterwards, until the next `pump`. If they are a part of
   * `pooled`, that buffer is released once they are sent.
   */
  add(stream: Http2Stream, bytes: Uint8Array, pooled?: Uint8Array): void {
    // PING acks are normally delayed to share a write with a response. Stop delaying them now that
    // data is blocked, because clients use the acks to enlarge their flow-control windows.
    this.#frames.acks.release();
    if (!stream.headersSent) this.#frames.writeGrpcHead(stream);
    const backlog = ensureBacklog(stream);
    const queuedAtMs = this.#outbox.clock.monotonicMs();
    const data: QueuedData = { bytes, pooled, queuedAtMs, offset: 0, next: null };
    this.#charge(stream, heldBytesOf(data));
    if (backlog.last === null) backlog.first = data;
    else backlog.last.next = data;
    backlog.last = data;
    backlog.sizeBytes += bytes.length;
    this.markReady(stream);
  }

  /** Appends a stream to the ready queue. */
  markReady(stream: Http2Stream): void {
    const backlog = ensureBacklog(stream);
    if (backlog.isLinked) {
      if (!backlog.isBlocked) return;
      backlog.unlink();
    }
    backlog.isBlocked = false;
    backlog.blockedSeconds = 0;
    this.#ready.add(backlog);
  }

  /** Parks a stream until its window opens. */
  block(stream: Http2Stream): void {
    const backlog = ensureBacklog(stream);
    backlog.unlink();
    backlog.isBlocked = true;
    this.#blocked.add(backlog);
  }

  /** Unblocks all streams after the initial window size has grown. */
  unblockAll(): void {
    this.#ready.append(this.#blocked);
    this.pump();
  }

  /** Sends queued data until a window or the socket is full. */
  pump(): void {
    if (this.#isPumping) return;
    this.#isPumping = true;
    const { clock } = this.#outbox;
    let untilMs = 0;
    while (this.#frames.windowBytes > 0 && !this.#frames.output.isBacklogged) {
      const backlog = this.#ready.takeFirst();
      if (backlog === null) break;
      untilMs ||= clock.monotonicMs() + SLICE_MS;
      this.#sendFrame(backlog.stream, backlog);
      if (clock.monotonicMs() >= untilMs) {
        clock.jobs.clients.enqueue(this.#resume);
        return;
      }
    }
    this.#isPumping = false;
  }

  readonly #resume = (): void => {
    this.#isPumping = false;
    this.pump();
  };

  /** Discards the data of a stream that is being closed. */
  drop(stream: Http2Stream): void {
    const { backlog } = stream;
    if (backlog === null) return;
    for (let data = backlog.first; data !== null; data = data.next) {
      this.#charge(stream, -heldBytesOf(data));
    }
    backlog.unlink();
    backlog.first = null;
    backlog.last = null;
    backlog.sizeBytes = 0;
    backlog.drainedTask = null;
  }

  /**
   * Runs `task` asynchronously when the stream's queued data has fallen to `lowWaterBytes` or less.
   */
  whenDrained(stream: Http2Stream, lowWaterBytes: number, task: () => void): void {
    const backlog = ensureBacklog(stream);
    backlog.lowWaterBytes = lowWaterBytes;
    backlog.drainedTask = task;
    this.#checkDrained(backlog);
  }

  /** Sends one frame of the stream. */
  #sendFrame(stream: Http2Stream, backlog: Backlog<Http2Stream>): void {
    const data = backlog.first;
    if (data === null) {
      this.#onEmpty(stream);
      return;
    }
    const length = Math.min(
      data.bytes.length - data.offset,
      DEFAULT_MAX_FRAME_BYTES,
      this.#frames.windowBytes,
      stream.sendWindowBytes,
    );
    if (length <= 0 && data.bytes.length > 0) {
      this.block(stream);
      return;
    }
    this.#frames.writeData(stream, data.bytes, data.offset, length);
    data.offset += length;
    backlog.sizeBytes -= length;
    if (data.offset === data.bytes.length) {
      // Flood detection uses this count as a measure of the connection's useful work.
      this.#frames.responseCount++;
      this.#charge(stream, -heldBytesOf(data));
      if (data.pooled !== undefined) bufferPool.release(data.pooled);
      backlog.first = data.next;
      if (data.next === null) backlog.last = null;
    }
    this.#frames.scheduleFlush();
    if (backlog.first !== null) this.markReady(stream);
    else this.#onEmpty(stream);
    this.#checkDrained(backlog);
  }

  #charge(stream: Http2Stream, bytes: number): void {
    this.#heldBytes += bytes;
    stream.charge(bytes);
    stream.connection.account.countUnsent(bytes);
  }

  /**
   * If the stream has drained, schedules its `whenDrained` task. The task runs in the job queue
   * instead of synchronously, because one client frame can drain thousands of streams.
   */
  #checkDrained(backlog: Backlog<Http2Stream>): void {
    if (!isDrained(backlog)) return;
    this.#outbox.clock.jobs.clients.enqueue(() => {
      const task = backlog.drainedTask;
      if (!isDrained(backlog)) return;
      backlog.drainedTask = null;
      task!();
    });
  }
}

function heldBytesOf({ bytes, pooled }: QueuedData): number {
  return (pooled ?? bytes).length + QUEUED_OVERHEAD_BYTES;
}

function isDrained({ drainedTask, sizeBytes, lowWaterBytes }: Backlog<Http2Stream>): boolean {
  return drainedTask !== null && sizeBytes <= lowWaterBytes;
}

function ensureBacklog(stream: Http2Stream): Backlog<Http2Stream> {
  return (stream.backlog ??= new Backlog(stream));
}
