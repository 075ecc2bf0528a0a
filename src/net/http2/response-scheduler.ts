// Schedules the sending of responses that are too large to encode in one step. Such a response is
// encoded in chunks, and each chunk is encoded only when its connection can send it. All
// connections share one round-robin queue, so 100 large responses progress at the same rate. A
// stream is queued when its flow-control window is open and its socket is writable. One batch of
// queued streams is served per event-loop iteration:
//
//   window open, socket writable ─► queue ──(once per iteration)──► sendChunk ────┐
//        ▲                                                                        │
//        └──────── window update, or socket drained ◄─────────────────────────────┘
//
// While many responses are in progress, each gets one small chunk at a time, so that slow readers
// hold little memory and do not block each other. A socket's backlog (its unsent bytes) counts
// toward the server's memory budget, like all other output. A client that does not read costs
// almost nothing, because no chunk is encoded while its window is closed. Its stream is reset after
// a minute, because an unfinished response keeps its revision from being compacted.

import { Fifo } from "../../base/fifo.ts";
import type { Clock } from "../../io/io.ts";
import { MAX_SLICE_MS } from "../../io/job-queue.ts";
import { stallMeter } from "../../io/stall-meter.ts";
import type { LimitReports } from "../limit-reports.ts";
import {
  LARGE_RESPONSE_BACKLOG_BYTES,
  LARGE_RESPONSE_CHUNK_BYTES,
  LARGE_RESPONSE_STALL_MS,
  MAX_FULL_CHUNK_RESPONSES,
} from "../limits.ts";
import { ErrorCode } from "./frames.ts";
import type { Http2Stream } from "./stream.ts";

/** Limits a batch to about `MAX_SLICE_MS` of work, even if the clock does not advance. */
const MAX_BATCH_BYTES = 16 * LARGE_RESPONSE_CHUNK_BYTES;
/** The chunk size while many responses are in progress. */
const SMALL_CHUNK_BYTES = LARGE_RESPONSE_CHUNK_BYTES / 8;

/** The part of a connection's sender that the scheduler drives. */
export interface ResponseFeeder {
  /** Sends the next chunk of the stream's response. Returns its size, or -1 if none was sent. */
  sendChunk(stream: Http2Stream, maxBytes: number): number;
}

interface ReadyStream {
  readonly feeder: ResponseFeeder;
  readonly stream: Http2Stream;
}

export class ResponseScheduler {
  readonly #clock: Clock;
  /** When each stream last produced a chunk. */
  readonly #lastChunkMs = new Map<Http2Stream, number>();
  readonly #queue = new Fifo<ReadyStream>();
  #isBatchScheduled = false;
  #lastBatchEndMs = 0;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Large responses in progress. */
  get count(): number {
    return this.#lastChunkMs.size;
  }

  /** A socket gets more chunks only while its backlog is at most this size. */
  get maxBacklogBytes(): number {
    return this.#hasFewResponses ? LARGE_RESPONSE_BACKLOG_BYTES : 0;
  }

  /**
   * True while few responses are in progress. Each then gets full-size chunks and may build up a
   * backlog.
   */
  get #hasFewResponses(): boolean {
    return this.count <= MAX_FULL_CHUNK_RESPONSES;
  }

  /** Starts the stream's stall timeout, or restarts it. */
  begin(stream: Http2Stream): void {
    this.#lastChunkMs.set(stream, this.#clock.monotonicMs());
  }

  end(stream: Http2Stream): void {
    this.#lastChunkMs.delete(stream);
  }

  /** Queues a stream that is ready for its next chunk. */
  schedule(feeder: ResponseFeeder, stream: Http2Stream): void {
    this.#queue.push({ feeder, stream });
    this.#scheduleBatch();
  }

  /** Resets the streams that have produced no chunk for too long. Called about once a second. */
  sweep(nowMs: number, reports?: LimitReports): void {
    for (const [stream, lastChunkMs] of this.#lastChunkMs) {
      if (nowMs - lastChunkMs < LARGE_RESPONSE_STALL_MS) continue;
      if (stream.unsentResponse?.gate.isWaiting === true) continue;
      reports?.recordTransport("stall");
      stream.reset(ErrorCode.Cancel);
    }
  }

  #scheduleBatch(): void {
    if (this.#isBatchScheduled || this.#queue.length === 0) return;
    this.#isBatchScheduled = true;
    this.#clock.setImmediate(this.#runBatch);
  }

  readonly #runBatch = (): void => {
    this.#isBatchScheduled = false;
    stallMeter.label("streamed responses");
    let sentBytes = 0;
    // Limit time as well as bytes, because a chunk of many small KeyValues is much slower to
    // encode.
    let nowMs = this.#clock.monotonicMs();
    const untilMs = nowMs + MAX_SLICE_MS;
    // On a saturated member, an iteration takes many milliseconds, and one fixed batch per
    // iteration would be too slow to finish a large list before its revision is compacted. The
    // client would then list again. So a batch may take as long as the rest of the iteration did.
    const shareEndMs = nowMs + (nowMs - this.#lastBatchEndMs);
    while (this.#queue.length > 0 && sentBytes < MAX_BATCH_BYTES) {
      if (sentBytes > LARGE_RESPONSE_CHUNK_BYTES / 2 && nowMs >= shareEndMs) break;
      const chunkBytes = this.#hasFewResponses ? LARGE_RESPONSE_CHUNK_BYTES : SMALL_CHUNK_BYTES;
      const { feeder, stream } = this.#queue.shift();
      const bytes = feeder.sendChunk(stream, chunkBytes);
      if (bytes < 0) continue;
      nowMs = this.#clock.monotonicMs();
      if (this.#lastChunkMs.has(stream)) this.#lastChunkMs.set(stream, nowMs);
      // Every chunk counts as at least a small chunk, which limits the chunks per batch.
      sentBytes += Math.max(bytes, SMALL_CHUNK_BYTES);
      if (nowMs >= untilMs) break;
    }
    this.#lastBatchEndMs = nowMs;
    this.#scheduleBatch();
  };
}
