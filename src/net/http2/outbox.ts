// Connections with unsent output that no caller is about to flush: responses given in a later turn
// than the request. The server loop flushes once per batch; the end of the turn is the safety net.
//
// Responses of a batch come in the order of the requests, so those of one connection are usually
// adjacent. When the next connection begins, the previous one is flushed: its client continues
// while the rest of the batch is applied (measured: put with 100 clients + 10 %, and hardly more
// writes). The last one is flushed after all others. Those get watch events, and a client that
// learns of a completed change should find that the watchers of the key were sent it.

import type { Clock } from "../../io/io.ts";
import { SLICE_MS } from "../../io/job-queue.ts";

/**
 * Limits how long output may wait for a response that leaves with the same write. Clients measure
 * the link with a ping per response. Alone, its acknowledgement costs a write here and a wake-up
 * there, a quarter of all writes of puts by 100 clients (measured: + 7 %; one client: + 15 %).
 */
const DELAY_MS = 5;
/** How long a client's measurement may wait; see `PingAcks`. */
export const REST_MS = 20;

/** Is called back after at most `REST_MS`, together with others. */
export interface Resting {
  onRested(): void;
}

export interface Flushable {
  /** True while the connection is in the outbox's list; only the outbox changes it. */
  isListed: boolean;
  /** True while the connection is in the list of those whose output may wait for a response. */
  isDelayed: boolean;
  flush(): void;
}

export class Outbox {
  readonly clock: Clock;
  #dirty: Flushable[] = [];
  /** The connection whose calls were answered last. */
  #answering: Flushable | null = null;
  #isArmed = false;
  readonly #delayed: Flushable[] = [];
  readonly #resting: Resting[] = [];

  constructor(clock: Clock) {
    this.clock = clock;
  }

  add(connection: Flushable): void {
    if (connection.isListed) return;
    connection.isListed = true;
    this.#dirty.push(connection);
    this.#arm();
  }

  #arm(): void {
    if (this.#isArmed) return;
    this.#isArmed = true;
    this.clock.endOfTurn(() => {
      this.#isArmed = false;
      this.flush();
    });
  }

  /** Adds a connection whose output may leave with a response in progress, or soon. */
  addDelayed(connection: Flushable): void {
    if (connection.isDelayed) return;
    connection.isDelayed = true;
    this.#gather(this.#delayed, connection, DELAY_MS, endDelay);
  }

  rest(one: Resting): void {
    this.#gather(this.#resting, one, REST_MS, endRest);
  }

  /** Calls `end` for all that are waiting when the delay of the first one is over. */
  #gather<T>(waiting: T[], one: T, delayMs: number, end: (one: T) => void): void {
    waiting.push(one);
    if (waiting.length > 1) return;
    this.clock.after(delayMs, () => {
      for (const each of waiting.splice(0)) end(each);
    });
  }

  /** Records that a response is complete in the connection's output. */
  answered(connection: Flushable): void {
    const before = this.#answering;
    if (before !== connection) {
      this.#answering = connection;
      // It stays in the list: a second flush finds nothing to write.
      if (before?.isListed) before.flush();
    }
    this.add(connection);
  }

  /** Writes the output of all connections; if there are thousands, of some in each turn. */
  flush(): void {
    const dirty = this.#dirty;
    if (dirty.length === 0) return;
    this.#dirty = [];
    const last = this.#answering;
    this.#answering = null;
    const untilMs = this.clock.monotonicMs() + SLICE_MS;
    for (let at = 0; at < dirty.length; at++) {
      const connection = dirty[at]!;
      connection.isListed = false;
      if (connection !== last) connection.flush();
      if (at + 1 < dirty.length && this.clock.monotonicMs() >= untilMs) {
        this.#dirty = dirty.slice(at + 1).concat(this.#dirty);
        this.#arm();
        break;
      }
    }
    last?.flush();
  }
}

function endDelay(connection: Flushable): void {
  connection.isDelayed = false;
  connection.flush();
}

function endRest(one: Resting): void {
  one.onRested();
}
