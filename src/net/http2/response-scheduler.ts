// Sends responses that are too large to be built at once: each part is built when its connection
// can send it. All connections share one queue: a stream that has sent a part goes to the end, so a
// hundred large responses progress at the same pace.
//
//   window open, socket has room ─► queue ──(a turn's worth)──► sender.feed ──┐
//        ▲                                                                    │
//        └──────── window update, bytes taken by the kernel ◄─────────────────┘
//
// When many clients read slowly, each gets one small part at a time. None has to wait for another.
// A client that does not read costs almost nothing, because without a window no part is built for
// it. After a minute its stream is reset, because the revision that it reads is kept for it.

import { Fifo } from "../../base/fifo.ts";
import type { Clock } from "../../io/io.ts";
import { SLICE_MS } from "../../io/job-queue.ts";
import { stallMeter } from "../../io/stall-meter.ts";
import {
  LARGE_RESPONSE_BACKLOG_BYTES,
  LARGE_RESPONSE_PART_BYTES,
  LARGE_RESPONSE_STALL_MS,
  LARGE_RESPONSE_TURN_BYTES,
} from "../limits.ts";
import { ErrorCode } from "./frames.ts";
import type { Http2Stream } from "./stream.ts";

/** The sending half of a connection, as far as large responses need it. */
export interface ResponseFeeder {
  /** Sends a part of the stream's response. Returns its size, or -1 when it could not be sent. */
  feed(stream: Http2Stream, maxBytes: number): number;
}

interface Waiting {
  readonly feeder: ResponseFeeder;
  readonly stream: Http2Stream;
}

export class ResponseScheduler {
  /** Above this, less is built ahead. */
  readonly limitBytes: number;
  /** Built parts that the kernel has not taken. */
  usedBytes = 0;
  /** The highest value of `usedBytes` so far. */
  peakBytes = 0;
  readonly #clock: Clock;
  /** When each stream last produced a part. */
  readonly #fedMs = new Map<Http2Stream, number>();
  readonly #queue = new Fifo<Waiting>();
  #isArmed = false;

  constructor(clock: Clock, limitBytes: number) {
    this.#clock = clock;
    this.limitBytes = limitBytes;
  }

  /** Large responses in progress. */
  get count(): number {
    return this.#fedMs.size;
  }

  /** The backlog up to which a connection's socket gets more parts. */
  get backlogBytes(): number {
    return this.usedBytes > this.limitBytes ? 0 : LARGE_RESPONSE_BACKLOG_BYTES;
  }

  begin(stream: Http2Stream): void {
    this.#fedMs.set(stream, this.#clock.monotonicMs());
  }

  end(stream: Http2Stream): void {
    this.#fedMs.delete(stream);
  }

  /** Queues a stream that can take a part now. */
  want(feeder: ResponseFeeder, stream: Http2Stream): void {
    this.#queue.push({ feeder, stream });
    this.#arm();
  }

  /** Records that a connection holds more, or less, memory. */
  charge(bytes: number): void {
    this.usedBytes += bytes;
    if (this.usedBytes > this.peakBytes) this.peakBytes = this.usedBytes;
  }

  /** Called about once a second. */
  sweep(nowMs: number): void {
    for (const [stream, fedMs] of this.#fedMs) {
      if (nowMs - fedMs >= LARGE_RESPONSE_STALL_MS) stream.reset(ErrorCode.Cancel);
    }
  }

  #arm(): void {
    if (this.#isArmed || this.#queue.length === 0) return;
    this.#isArmed = true;
    this.#clock.endOfTurn(this.#turn);
  }

  readonly #turn = (): void => {
    this.#isArmed = false;
    stallMeter.about("parts of large responses");
    let left = LARGE_RESPONSE_TURN_BYTES;
    // A part of short KeyValues takes much longer than one of large ones.
    const untilMs = this.#clock.monotonicMs() + SLICE_MS;
    while (left > 0 && this.#queue.length > 0) {
      const isShort = this.usedBytes > this.limitBytes;
      const partBytes = isShort ? LARGE_RESPONSE_PART_BYTES / 4 : LARGE_RESPONSE_PART_BYTES;
      const { feeder, stream } = this.#queue.shift();
      const bytes = feeder.feed(stream, partBytes);
      if (bytes < 0) continue;
      const nowMs = this.#clock.monotonicMs();
      if (this.#fedMs.has(stream)) this.#fedMs.set(stream, nowMs);
      left -= Math.max(bytes, LARGE_RESPONSE_PART_BYTES / 4);
      if (nowMs >= untilMs) break;
    }
    this.#arm();
  };
}
