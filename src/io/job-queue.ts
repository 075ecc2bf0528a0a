// One thread serves everybody, so long work is done in slices: sockets, heartbeats and the log get
// their turn in between. Work that waits in one queue shares a slice of 4 ms in each turn of the
// event loop. A hundred clients that each sort a million keys delay the others by one slice, not by
// a hundred.
//
//   run(job), take(slice) ─► queue ─► 4 ms ─► sockets, heartbeats, the log ─► 4 ms ─► …
//
// A member has one queue for its own work and one for that of clients (`jobsOf`); each port has one
// for what it receives.

import { Fifo } from "../base/fifo.ts";
import type { Job } from "../base/job.ts";
import type { Clock } from "./io.ts";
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

type TurnClock = Pick<Clock, "monotonicMs" | "endOfTurn">;

export class JobQueue {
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
   * whoever opens more of them would keep out all newcomers.
   */
  hurry(): void {
    this.#hurriedTurns = 2;
  }

  /** How long a slice may take now. */
  get sliceMs(): number {
    return this.#hurriedTurns > 0 ? SHORT_SLICE_MS : SLICE_MS;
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

  /** Runs the job to its end and then calls `done`, at once if one slice is enough. */
  run(job: Job, purpose: Purpose, done: () => void): void {
    const slice = (untilMs?: number): void => {
      if (runSlice(this.#clock, job, purpose, untilMs)) done();
      else if (job.whenReady === undefined) this.take(slice);
      else job.whenReady(() => this.take(slice));
    };
    if (this.isBusy) this.take(slice);
    else slice();
  }

  #arm(nowMs: number): void {
    this.#armedMs = nowMs;
    this.#clock.endOfTurn(this.#turn);
  }

  readonly #turn = (): void => {
    let nowMs = this.#clock.monotonicMs();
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
      this.#idleSinceMs = nowMs;
      this.#armedMs = -1;
      if (this.isBusy) this.#arm(nowMs);
    }
  };
}

/**
 * Runs steps of the job until it is done or the clock says `untilMs`, but no more than `stepsMax`.
 * Returns true when the job is done.
 */
export function runSlice(
  clock: Pick<Clock, "monotonicMs">,
  job: Job,
  { what, peer }: Purpose,
  untilMs: number = clock.monotonicMs() + SLICE_MS,
  stepsMax: number = SLICE_STEPS,
): boolean {
  stallMeter.about(what, peer);
  for (let left = stepsMax; left > 0; left--) {
    if (job.step()) return true;
    if (clock.monotonicMs() >= untilMs) break;
  }
  return false;
}

interface MemberJobs {
  /** What the member does for itself and for other members. */
  readonly own: JobQueue;
  readonly clients: JobQueue;
}

const queues = new WeakMap<object, MemberJobs>();

/** Returns the queues of the member that has this clock. */
export function jobsOf(clock: TurnClock): MemberJobs {
  let known = queues.get(clock);
  if (known === undefined) {
    known = { own: new JobQueue(clock), clients: new JobQueue(clock) };
    queues.set(clock, known);
  }
  return known;
}
