// Write coalescing for asynchronous responses, such as the response to a put. The server flushes
// once after each batch of applied entries, with the end of the event-loop iteration as a fallback.
//
// A batch's responses are in request order, so one connection's responses are usually adjacent.
// When a response for another connection arrives, the previous connection is flushed, which lets
// its client continue while the rest of the batch is applied (10% more put throughput with 100
// clients, for almost no extra writes). The connection with the most recent response is flushed
// after all others, so that watch events are sent before the client that made the change receives
// its response.

import type { Clock } from "../../io/io.ts";
import { SLICE_MS } from "../../io/job-queue.ts";

/**
 * How long a PING acknowledgment may wait to share a write with a response that is being prepared.
 * grpc-go's bandwidth probes are held for longer, by `PingAcks` in frame-writer.ts.
 */
const ACK_FLUSH_DELAY_MS = 5;

export interface Flushable {
  /**
   * True while the connection is in the outbox's list of connections to flush. Only the outbox
   * changes this field.
   */
  isFlushScheduled: boolean;
  /** True while the connection is waiting for a delayed flush. */
  isDelayed: boolean;
  flush(): void;
}

export class Outbox {
  readonly clock: Clock;
  #dirty: Flushable[] = [];
  /** The connection that most recently completed a response. */
  #lastResponder: Flushable | null = null;
  #isImmediateScheduled = false;
  #isCorked = false;
  readonly #delayed: Flushable[] = [];

  constructor(clock: Clock) {
    this.clock = clock;
  }

  add(connection: Flushable): void {
    if (connection.isFlushScheduled) return;
    connection.isFlushScheduled = true;
    this.#dirty.push(connection);
    if (!this.#isCorked) this.#scheduleFlush();
  }

  /**
   * Promises that the caller will call `flush` in this event-loop iteration. The outbox then does
   * not schedule its own flush with `setImmediate`, which would cost another iteration.
   */
  cork(): void {
    this.#isCorked = true;
  }

  #scheduleFlush(): void {
    if (this.#isImmediateScheduled) return;
    this.#isImmediateScheduled = true;
    this.clock.setImmediate(() => {
      this.#isImmediateScheduled = false;
      this.flush();
    });
  }

  /**
   * Flushes the connection within `ACK_FLUSH_DELAY_MS`, unless it is flushed for a response before
   * then.
   */
  addDelayed(connection: Flushable): void {
    if (connection.isDelayed) return;
    connection.isDelayed = true;
    // All delayed connections share the timer of the first one.
    if (this.#delayed.push(connection) > 1) return;
    this.clock.after(ACK_FLUSH_DELAY_MS, () => {
      for (const delayed of this.#delayed.splice(0)) {
        delayed.isDelayed = false;
        delayed.flush();
      }
    });
  }

  /** Records that a response is complete in the connection's output. */
  onResponseComplete(connection: Flushable): void {
    const previous = this.#lastResponder;
    if (previous !== connection) {
      this.#lastResponder = connection;
      // The previous connection can stay in `#dirty`, because flushing it again is a no-op.
      if (previous?.isFlushScheduled) previous.flush();
    }
    this.add(connection);
  }

  /**
   * Flushes all connections that have unsent output. If that takes longer than `SLICE_MS`, the
   * remaining connections are flushed in the next event-loop iteration.
   */
  flush(): void {
    this.#isCorked = false;
    const dirty = this.#dirty;
    if (dirty.length === 0) return;
    this.#dirty = [];
    const last = this.#lastResponder;
    this.#lastResponder = null;
    const untilMs = this.clock.monotonicMs() + SLICE_MS;
    for (let at = 0; at < dirty.length; at++) {
      const connection = dirty[at]!;
      connection.isFlushScheduled = false;
      if (connection !== last) connection.flush();
      if (at + 1 < dirty.length && this.clock.monotonicMs() >= untilMs) {
        this.#dirty = dirty.slice(at + 1).concat(this.#dirty);
        this.#scheduleFlush();
        break;
      }
    }
    last?.flush();
  }
}
