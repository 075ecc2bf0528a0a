// Virtual time for a discrete-event simulation. `Schedule` is the priority queue of all future
// events, ordered by time and then by insertion order. `SimClock` is one process's view of it.

import type { Clock, Timer } from "../../src/io/io.ts";
import { createJobQueues, type JobQueues } from "../../src/io/job-queue.ts";

interface SimEvent {
  readonly atMs: number;
  readonly order: number;
  readonly task: () => void;
}

export class Schedule {
  readonly #heap: SimEvent[] = [];
  #inserted = 0;
  #nowMs = 0;
  #failure: Error | undefined;
  /** A running hash of all executed events, for verifying that a seed is deterministic. */
  hash = 0;
  eventCount = 0;

  get nowMs(): number {
    return this.#nowMs;
  }

  after(delayMs: number, task: () => void): void {
    const atMs = this.#nowMs + Math.max(0, delayMs);
    this.#push({ atMs, order: this.#inserted++, task });
  }

  /** Runs the next event. Returns false when no events are left. */
  step(): boolean {
    const event = this.#pop();
    if (event === undefined) return false;
    this.#nowMs = event.atMs;
    this.eventCount++;
    this.#fold(event.order);
    this.#fold(event.atMs * 1000);
    event.task();
    if (this.#failure !== undefined) throw this.#failure;
    return true;
  }

  /** Makes `step` throw after its event, where production code cannot catch the error. */
  fail(error: Error): void {
    this.#failure ??= error;
  }

  /** Returns the time of the next event, or Infinity. */
  nextMs(): number {
    return this.#heap[0]?.atMs ?? Infinity;
  }

  /** Advances the time to `timeMs`. The caller must have run all earlier events. */
  advanceTo(timeMs: number): void {
    this.#nowMs = Math.max(this.#nowMs, timeMs);
  }

  #fold(value: number): void {
    this.hash = Math.imul(this.hash ^ (value | 0), 0x01000193) >>> 0;
    this.hash = ((this.hash << 5) | (this.hash >>> 27)) >>> 0;
  }

  #push(event: SimEvent): void {
    const heap = this.#heap;
    let at = heap.length;
    heap.push(event);
    while (at > 0) {
      const parent = (at - 1) >> 1;
      if (!isBefore(event, heap[parent]!)) break;
      heap[at] = heap[parent]!;
      at = parent;
    }
    heap[at] = event;
  }

  #pop(): SimEvent | undefined {
    const heap = this.#heap;
    const first = heap[0];
    const last = heap.pop();
    if (first === undefined || last === undefined || first === last) return first;
    let at = 0;
    for (;;) {
      let child = at * 2 + 1;
      if (child >= heap.length) break;
      if (child + 1 < heap.length && isBefore(heap[child + 1]!, heap[child]!)) child++;
      if (!isBefore(heap[child]!, last)) break;
      heap[at] = heap[child]!;
      at = child;
    }
    heap[at] = last;
    return first;
  }
}

function isBefore(left: SimEvent, right: SimEvent): boolean {
  return left.atMs < right.atMs || (left.atMs === right.atMs && left.order < right.order);
}

/** The wall clock at virtual time zero: 2026-01-01T00:00:00Z. */
const WALL_START_MS = 1_767_225_600_000;

/** A process alternately runs for `runMs` and is stopped for `stopMs`. */
interface DutyCycle {
  readonly runMs: number;
  readonly stopMs: number;
}

export class SimClock implements Clock {
  readonly jobs: JobQueues = createJobQueues(this);
  readonly #schedule: Schedule;
  /** The offset of this machine's wall clock from the true time. */
  skewMs = 0;
  /** The duration of one event-loop iteration. If 0, sliced work takes no virtual time. */
  loopIterationMs = 0;
  #pausedUntilMs = 0;
  #dutyCycle: DutyCycle | undefined;
  #alive = true;

  constructor(schedule: Schedule) {
    this.#schedule = schedule;
  }

  monotonicMs(): number {
    return this.#schedule.nowMs;
  }

  wallMs(): number {
    return Math.floor(WALL_START_MS + this.#schedule.nowMs + this.skewMs);
  }

  after(delayMs: number, task: () => void): Timer {
    const timer = new SimTimer(task);
    this.#schedule.after(delayMs, () => this.#run(timer));
    return timer;
  }

  /** Runs the task after the events that are already due. */
  setImmediate(task: () => void): void {
    const timer = new SimTimer(task);
    this.#schedule.after(this.loopIterationMs, () => this.#run(timer));
  }

  /** Suspends the process, like SIGSTOP or a long GC pause. Due events run when it resumes. */
  pause(durationMs: number): void {
    this.#pausedUntilMs = Math.max(this.#pausedUntilMs, this.#schedule.nowMs + durationMs);
  }

  /** Starves the process of CPU, as a cgroup quota does, until it is called with undefined. */
  starve(cycle: DutyCycle | undefined): void {
    const own = cycle && { ...cycle };
    this.#dutyCycle = own;
    const throttle = (): void => {
      if (own === undefined || this.#dutyCycle !== own || !this.#alive) return;
      this.pause(own.stopMs);
      this.#schedule.after(own.stopMs + own.runMs, throttle);
    };
    throttle();
  }

  get isAlive(): boolean {
    return this.#alive;
  }

  get isPaused(): boolean {
    return this.#pausedUntilMs > this.#schedule.nowMs;
  }

  /** Runs `task` now, or when a paused process resumes. Does nothing if the process is dead. */
  whenAwake(task: () => void): void {
    if (!this.#alive) return;
    if (this.#pausedUntilMs <= this.#schedule.nowMs) task();
    else this.setImmediate(task);
  }

  /** Kills the process, which cancels all of its scheduled events. */
  kill(): void {
    this.#alive = false;
  }

  #run(timer: SimTimer): void {
    if (!this.#alive) return;
    const waitMs = this.#pausedUntilMs - this.#schedule.nowMs;
    if (waitMs > 0) this.#schedule.after(waitMs, () => this.#run(timer));
    else timer.fire();
  }
}

class SimTimer implements Timer {
  #task: (() => void) | undefined;

  constructor(task: () => void) {
    this.#task = task;
  }

  cancel(): void {
    this.#task = undefined;
  }

  fire(): void {
    const task = this.#task;
    this.#task = undefined;
    task?.();
  }
}
