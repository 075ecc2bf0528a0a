// The cooperative scheduler for long-running work. One thread serves all clients, so such work runs
// in time slices, with sockets, heartbeats and the WAL served in between. All jobs in a queue share
// one 4 ms slice per event-loop iteration: a hundred clients that each sort a million keys delay
// other requests by one slice, not by a hundred.
//
//   run(job), add(job) ─► queue ─► 4 ms ─► sockets, heartbeats, WAL ─► 4 ms ─► …
//
// Each priority is a separate queue. A member has one for its own work and one for its clients
// (`Clock.jobs`), so client load cannot starve its own work. Each port has one for its input.
//
// New long-running work belongs in one of these queues. The components below schedule themselves,
// because a round-robin queue that always uses its full slice cannot give them what they need.
//
// They must make progress in every iteration, however many jobs are waiting:
//   ApplyQueue, Wal, CommitJob  The write path. Every write waits for them.
//   Outbox, WatchScheduler      They send responses and events, which are on the latency path.
//   SharedBudget                Eviction must outpace the queued jobs that allocate the memory.
//   JudgedCalls                 A watcher keeps receiving events until it is re-authorized.
//
// They must use less than a slice, or pause between slices, to leave the thread to requests:
//   Compactor, Defragmentation, Scrubber, NextSegment, HandshakeQueue, and WatchScheduler for
//   lagging watchers, pause on timers. ResponseScheduler stops after about 0.5 ms of work, so that
//   a large range does not add 4 ms to every small request.
//
// Startup (daemon/start.ts) has no clients to delay, so its long steps must not count as stalls.

import { Fifo } from "../base/fifo.ts";
import type { Job } from "../base/job.ts";
import { type Peer, stallMeter } from "./stall-meter.ts";

/** Longest slice. Other requests wait this long; heartbeats have a hundred milliseconds. */
export const SLICE_MS = 4;
/** The slice while clients connect: see `hurry`. */
const SHORT_SLICE_MS = 0.5;
/**
 * Also limits a slice by steps, of half a millisecond each, because a simulated clock stands still
 * during a slice.
 */
export const SLICE_STEPS = 8;

/** Names a job for `stallMeter`, and the client or member that it runs for. */
export interface Purpose {
  readonly what: string;
  readonly peer: Peer | null;
}

/** A part of long work, which should end when the clock says `untilMs`. */
type Slice = (untilMs: number) => void;

/** The part of `Clock` that a queue needs. */
interface TurnClock {
  monotonicMs(): number;
  endOfTurn(task: () => void): void;
}

/** The queues of one event loop, by priority. See `Clock.jobs`. */
export interface JobQueues {
  /** Work for the member itself and for its peers. */
  readonly own: JobQueue;
  readonly clients: JobQueue;
}

export function createJobQueues(clock: TurnClock): JobQueues {
  return { own: new JobQueue(clock), clients: new JobQueue(clock) };
}

export class JobQueue {
  /** The time of all turns so far. */
  busyMs = 0;
  readonly #clock: TurnClock;
  readonly #waiting = new Fifo<Slice>();
  /** When the last turn of this queue ended. */
  #idleSinceMs = 0;
  /** Since when the end of the event loop's turn is awaited, or -1. */
  #armedMs = -1;

  /** For how many turns slices are short. */
  #hurriedTurns = 0;

  constructor(clock: TurnClock) {
    this.#clock = clock;
  }

  /**
   * Makes slices short in this turn and in the next, because a connection was accepted. Node
   * accepts one per turn of the event loop. With four queues at work that is 60 per second, and
   * a client that opens more of them would keep out all newcomers.
   */
  hurry(): void {
    this.#hurriedTurns = 2;
  }

  /** How long a slice may take now. */
  get sliceMs(): number {
    return this.#hurriedTurns > 0 ? SHORT_SLICE_MS : SLICE_MS;
  }

  get waitingCount(): number {
    return this.#waiting.length;
  }

  /** True while work waits for its turn. */
  get isBusy(): boolean {
    return this.#waiting.length > 0;
  }

  /**
   * Reports whether short work that has just arrived may be done at once: nothing waits, and this
   * turn of the event loop has spent less than a slice on such work. Otherwise `take` a turn.
   */
  isOpen(nowMs: number): boolean {
    if (this.isBusy) return false;
    if (this.#armedMs >= 0) return nowMs - this.#armedMs < this.sliceMs;
    // Not in every turn, because this costs as much as a tenth of a small request.
    if (nowMs - this.#idleSinceMs >= SLICE_MS) this.#arm(nowMs);
    return true;
  }

  /** Runs a slice of work when it is its turn. A slice that is not the last calls this again. */
  take(slice: Slice): void {
    this.#waiting.push(slice);
    if (this.#armedMs < 0) this.#arm(this.#clock.monotonicMs());
  }

  /**
   * Runs the job to its end and then calls `done`, at once if one slice is enough. Behind other
   * work it waits, but with `beginsNow` it makes one step first.
   */
  run(job: Job, purpose: Purpose, done: () => void, beginsNow = false): void {
    if (!this.isBusy) this.#slice(job, purpose, done, this.#clock.monotonicMs() + SLICE_MS);
    else if (beginsNow) this.#slice(job, purpose, done, Number.NEGATIVE_INFINITY);
    else this.take((untilMs) => this.#slice(job, purpose, done, untilMs));
  }

  /** Runs the job to its end in later turns, and then calls `done`. */
  add(job: Job, purpose: Purpose, done: () => void): void {
    const take = (): void => this.take((untilMs) => this.#slice(job, purpose, done, untilMs));
    if (job.whenReady === undefined) take();
    else job.whenReady(take);
  }

  #slice(job: Job, purpose: Purpose, done: () => void, untilMs: number): void {
    stallMeter.about(purpose.what, purpose.peer);
    for (let left = SLICE_STEPS; left > 0; left--) {
      if (job.step()) {
        done();
        return;
      }
      if (this.#clock.monotonicMs() >= untilMs) break;
    }
    this.add(job, purpose, done);
  }

  #arm(nowMs: number): void {
    this.#armedMs = nowMs;
    this.#clock.endOfTurn(this.#turn);
  }

  readonly #turn = (): void => {
    const beganMs = this.#clock.monotonicMs();
    let nowMs = beganMs;
    const untilMs = nowMs + this.sliceMs;
    if (this.#hurriedTurns > 0) this.#hurriedTurns--;
    // Work that is not done then goes to the end of the queue, for a later turn.
    let left = this.#waiting.length;
    try {
      while (left-- > 0 && nowMs < untilMs) {
        this.#waiting.shift()(untilMs);
        nowMs = this.#clock.monotonicMs();
      }
    } finally {
      this.busyMs += nowMs - beganMs;
      this.#idleSinceMs = nowMs;
      this.#armedMs = -1;
      if (this.isBusy) this.#arm(nowMs);
    }
  };
}
