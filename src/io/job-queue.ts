// The cooperative scheduler for long-running work. One thread serves all clients, so such work runs
// in time slices, with sockets, heartbeats and the WAL served in between. A job does its work in
// steps of about 0.5 ms, and a slice runs several steps. All jobs in a queue share one 4 ms slice
// per event-loop iteration: a hundred clients that each sort a million keys delay other requests by
// one slice, not by a hundred.
//
//   run(job), add(job) ─► queue ─► 4 ms ─► sockets, heartbeats, WAL ─► 4 ms ─► …
//
// Each priority is a separate queue. A member has one queue for internal work and one for client
// work (`Clock.jobs`), so client load cannot starve internal work. Each listening port also has its
// own queues for parsing input.
//
// Backend commits, compactions and reads of the WAL for a lagging follower run beside ordinary
// requests for long periods. They get their slices from `BackgroundSlices`, which keeps them much
// shorter than 4 ms unless the member is saturated.
//
// New long-running work belongs in one of these places. The components below are exceptions and
// schedule themselves, because a round-robin queue that always uses its full slice cannot give them
// what they need.
//
// Components that must make progress in every iteration, however many jobs are waiting:
//   ApplyQueue, Wal             The write path. Every write waits for them.
//   Outbox, WatchScheduler      They send responses and events, which are on the latency path.
//   SharedBudget                Eviction must outpace the queued jobs that allocate the memory.
//   Reauthorizer                A watcher keeps receiving events until it is re-authorized.
//
// Components that must use less than a slice, or pause between slices, to leave time for requests:
//   Compactor, Defragmentation and Scrubber follow the pacer (pacer.ts). SegmentPreallocator and
//   HandshakeQueue pause on timers, as does WatchScheduler for lagging watchers. ResponseScheduler
//   stops after about 0.5 ms of work unless the member is saturated, so that a large range does
//   not add 4 ms to every small request.
//
// Startup (daemon/start.ts) also bypasses the queues. Long steps in a queue would be reported as
// event-loop stalls, which would be misleading when there are no clients to delay.

import { Fifo } from "../base/fifo.ts";
import { GeneratorJob, type Job, type Steps } from "../base/job.ts";
import { type Requester, stallMeter } from "./stall-meter.ts";

/**
 * The maximum length of a slice, which is also the latency that a slice adds to other requests.
 * Heartbeats tolerate a delay of 100 ms.
 */
export const SLICE_MS = 4;
/**
 * The longest slice of work that must keep up with a saturated member's requests. With its last
 * step, it stays below 10 ms.
 */
export const MAX_SLICE_MS: number = 2 * SLICE_MS;
/** The length of a background slice on a member with few requests. */
const MIN_BACKGROUND_SLICE_MS = 0.25;
/**
 * The weight of the latest wait in the moving average that sets a background slice's length. It is
 * low, so that requests that were delayed by a garbage collection do not wait for a long slice too.
 */
const WAIT_SMOOTHING = 0.0625;
/** Keeps a single long stall from raising that average for many slices. */
const MAX_COUNTED_WAIT_MS = 4 * MAX_SLICE_MS;
/** The slice length while connections are being accepted; see `shortenSlices`. */
const SHORT_SLICE_MS = 0.5;
/**
 * The maximum number of steps (about 0.5 ms each) per slice. A time limit alone is not enough,
 * because the simulated clock does not advance during a slice.
 */
export const MAX_STEPS_PER_SLICE = 8;

/** Identifies a job, and the client or peer that it runs for, in `stallMeter` reports. */
export interface JobLabel {
  readonly operation: string;
  readonly peer: Requester | null;
}

/**
 * A callback that does the next part of a long-running task. It should return by the monotonic time
 * `untilMs`, the end of the queue's time slice.
 */
type Slice = (untilMs: number) => void;

/** The part of `Clock` that a queue needs. */
interface QueueClock {
  monotonicMs(): number;
  setImmediate(task: () => void): void;
}

/** The queues of one event loop, by priority. See `Clock.jobs`. */
export interface JobQueues {
  /** Work for the member itself and for its peers. */
  readonly internal: JobQueue;
  readonly clients: JobQueue;
  readonly background: BackgroundSlices;
}

export function createJobQueues(clock: QueueClock): JobQueues {
  return {
    internal: new JobQueue(clock),
    clients: new JobQueue(clock),
    background: new BackgroundSlices(clock),
  };
}

/** A grant of main-thread time that starts when it is created. */
export class TimeSlice {
  readonly #clock: QueueClock;
  readonly #untilMs: number;
  /** Also ends the slice, because the simulated clock does not advance during one. */
  #stepsLeft: number;

  constructor(clock: QueueClock, lengthMs: number = MIN_BACKGROUND_SLICE_MS) {
    this.#clock = clock;
    this.#untilMs = clock.monotonicMs() + lengthMs;
    this.#stepsLeft = (MAX_STEPS_PER_SLICE * lengthMs) / MIN_BACKGROUND_SLICE_MS;
  }

  /** Call it once after each step. Returns true if the slice has time for another step. */
  endStep(): boolean {
    return --this.#stepsLeft > 0 && this.#clock.monotonicMs() < this.#untilMs;
  }
}

/**
 * Grants time slices to work that no request is waiting for, but that must keep up with the
 * requests, such as a compaction or a backend commit.
 *
 * A slice lasts as long as the requests take in an average event-loop iteration. At a low request
 * rate, slices are therefore short, which matters because a write needs several iterations on each
 * member and waits for a slice in every one. On a saturated member they grow to `MAX_SLICE_MS`, so
 * the work is not starved.
 */
export class BackgroundSlices {
  readonly #clock: QueueClock;
  /** The total duration of all slices so far. */
  #usedMs = 0;
  /** A moving average of how long other work ran between a `request` and its slice. */
  #averageWaitMs = 0;
  /** When the running slice began. Undefined between slices. */
  #beganMs: number | undefined;

  constructor(clock: QueueClock) {
    this.#clock = clock;
  }

  /** Calls `work` in the next event-loop iteration. */
  request(work: (slice: TimeSlice) => void): void {
    const clock = this.#clock;
    const requestedMs = this.#foregroundMs();
    clock.setImmediate(() => {
      const waitedMs = Math.min(MAX_COUNTED_WAIT_MS, this.#foregroundMs() - requestedMs);
      this.#averageWaitMs += WAIT_SMOOTHING * (waitedMs - this.#averageWaitMs);
      const wantedMs = Math.max(MIN_BACKGROUND_SLICE_MS, this.#averageWaitMs);
      const lengthMs = Math.min(MAX_SLICE_MS, wantedMs);
      this.#beganMs = clock.monotonicMs();
      try {
        work(new TimeSlice(clock, lengthMs));
      } finally {
        this.#usedMs += clock.monotonicMs() - this.#beganMs;
        this.#beganMs = undefined;
      }
    });
  }

  /**
   * Reads a clock that stands still during slices. If slices counted, two kinds of background work
   * would each match the other's last slice, and both would grow to the maximum.
   */
  #foregroundMs(): number {
    return (this.#beganMs ?? this.#clock.monotonicMs()) - this.#usedMs;
  }
}

export class JobQueue {
  /** Total time spent running queued slices. */
  busyMs = 0;
  readonly #clock: QueueClock;
  readonly #waiting = new Fifo<Slice>();
  /** When this queue last finished running. */
  #idleSinceMs = 0;
  /** When the next run was scheduled, or -1 if none is. */
  #scheduledAtMs = -1;

  /** The number of upcoming runs that use `SHORT_SLICE_MS`. */
  #shortSliceRuns = 0;

  constructor(clock: QueueClock) {
    this.#clock = clock;
  }

  /**
   * Uses short slices for the next two runs of the queue. Called when a connection is accepted.
   * Node accepts only one connection per event-loop iteration. If four queues each use a full 4 ms
   * slice, that is only about 60 connections per second, and a client that connects at a higher
   * rate would lock out all other clients.
   */
  shortenSlices(): void {
    this.#shortSliceRuns = 2;
  }

  /** The current slice length. */
  get sliceMs(): number {
    return this.#shortSliceRuns > 0 ? SHORT_SLICE_MS : SLICE_MS;
  }

  get waitingCount(): number {
    return this.#waiting.length;
  }

  /** True while work is queued. */
  get isBusy(): boolean {
    return this.#waiting.length > 0;
  }

  /**
   * Reports whether the caller is allowed to do short work immediately ("inline"). Returns true if
   * nothing is queued and inline work has used less than one slice of time in this event-loop
   * iteration. Otherwise, the caller must `enqueue` the work.
   */
  canRunInline(nowMs: number): boolean {
    if (this.isBusy) return false;
    if (this.#scheduledAtMs >= 0) return nowMs - this.#scheduledAtMs < this.sliceMs;
    // Inline work is timed from when a run of the queue is scheduled until that run happens. Do not
    // schedule a run in every iteration, because that adds 10% to a small request's cost.
    if (nowMs - this.#idleSinceMs >= SLICE_MS) this.#scheduleRun(nowMs);
    return true;
  }

  /** Queues one slice. To continue afterward, the slice must enqueue itself again. */
  enqueue(slice: Slice): void {
    this.#waiting.push(slice);
    if (this.#scheduledAtMs < 0) this.#scheduleRun(this.#clock.monotonicMs());
  }

  /**
   * Runs the job to completion and then calls `done`, synchronously if one slice is enough. If
   * other work is queued, the job waits for its turn. With `beginsNow`, its first step runs
   * immediately even in that case.
   */
  run(job: Job, label: JobLabel, done: () => void, beginsNow = false): void {
    if (!this.isBusy) this.#runSlice(job, label, done, this.#clock.monotonicMs() + SLICE_MS);
    // A deadline in the past ends the slice after one step.
    else if (beginsNow) this.#runSlice(job, label, done, Number.NEGATIVE_INFINITY);
    else this.enqueue((untilMs) => this.#runSlice(job, label, done, untilMs));
  }

  /** Like `run`, for a generator. Passes its result to `done`. */
  runSteps<Result>(steps: Steps<Result>, label: JobLabel, done: (result: Result) => void): void {
    const job = new GeneratorJob(steps);
    this.run(job, label, () => done(job.result));
  }

  /** Like `run`, but never starts the job synchronously. */
  add(job: Job, label: JobLabel, done: () => void): void {
    const enqueue = (): void =>
      this.enqueue((untilMs) => this.#runSlice(job, label, done, untilMs));
    if (job.whenReady === undefined) enqueue();
    else job.whenReady(enqueue);
  }

  #runSlice(job: Job, label: JobLabel, done: () => void, untilMs: number): void {
    stallMeter.label(label.operation, label.peer);
    for (let remaining = MAX_STEPS_PER_SLICE; remaining > 0; remaining--) {
      if (job.step()) {
        done();
        return;
      }
      if (this.#clock.monotonicMs() >= untilMs) break;
    }
    this.add(job, label, done);
  }

  #scheduleRun(nowMs: number): void {
    this.#scheduledAtMs = nowMs;
    this.#clock.setImmediate(this.#runQueued);
  }

  readonly #runQueued = (): void => {
    const beganMs = this.#clock.monotonicMs();
    let nowMs = beganMs;
    const untilMs = nowMs + this.sliceMs;
    if (this.#shortSliceRuns > 0) this.#shortSliceRuns--;
    // Slices that are requeued during this run wait for the next one.
    let remaining = this.#waiting.length;
    try {
      while (remaining-- > 0 && nowMs < untilMs) {
        this.#waiting.shift()(untilMs);
        nowMs = this.#clock.monotonicMs();
      }
    } finally {
      this.busyMs += nowMs - beganMs;
      this.#idleSinceMs = nowMs;
      this.#scheduledAtMs = -1;
      if (this.isBusy) this.#scheduleRun(nowMs);
    }
  };
}
