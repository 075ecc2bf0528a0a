// Background work as sequential, cancelable code.
//
// A task is a generator function that uses `yield*` where an async function would use `await`:
//
//   function* copy(backend, file): Task {
//     const snapshot = yield* openSnapshot(backend);
//     try {
//       yield* finish((done) => file.write(headerOf(snapshot), 0, done));
//     } finally {
//       snapshot.close(); // Also runs on cancellation.
//     }
//   }
//
//   tasks.spawn("copy", copy(backend, file));
//
// We do not use promises, because they resume in a microtask. A task resumes inside the callback
// that it waits for, so the simulator stays synchronous, a failed assertion is thrown in the event
// that caused it, and whatever held when the callback was called still holds.
//
// Rules:
// - Cancellation takes effect at a wait. It runs the task's `finally` blocks and no other code.
// - A `finally` block must not wait, because JavaScript would then resume its caller as if nothing
//   had been canceled. Use `withCleanup` for cleanup that takes time.
// - An error that a spawned task does not catch stops the process. Catch errors with `attempt`,
//   which lets failed assertions through. Instead of only logging an error, use supervise.ts.
// - A task that fails throws, with `RpcFailure` if the error is meant for a client. Only the
//   outcome of a request to a peer is returned, because its caller compares or retries it.

import { assert, InvariantError } from "../base/assert.ts";
import { GeneratorJob, type Steps } from "../base/job.ts";
import { type RpcError, RpcFailure } from "../wire/status.ts";
import type { Clock } from "./io.ts";
import { type JobLabel, type JobQueue, MAX_SLICE_MS, type TimeSlice } from "./job-queue.ts";

/** Sequential background work that produces a `T`. It does nothing until `yield*` or `spawn`. */
export type Task<T = void> = Generator<Wait, T, unknown>;

/** Ends a wait. If `result` is an Error, it is thrown in the task. Later calls are ignored. */
type Resume<T> = (result: T | Error) => void;

/** Starts an operation. May return a function that interrupts it on cancellation. */
// biome-ignore lint/suspicious/noConfusingVoidType: most operations return nothing
type Start<T> = (resume: Resume<T>) => (() => void) | void;

/** What a task yields to its runner. */
interface Wait {
  readonly start: Start<unknown>;
  /** If true, cancellation is deferred until the operation has ended. */
  readonly mustFinish: boolean;
  /** If true, the operation starts even if the task has just canceled itself. */
  readonly mustStart?: boolean;
}

// Waiting for callbacks

/**
 * Waits for a callback. Cancellation abandons the operation immediately, which suits timers, peer
 * requests and proposals.
 * @throws the Error that is passed to `resume`
 */
export function* waitFor<T = void>(start: Start<T>): Task<T> {
  return (yield { start, mustFinish: false }) as T;
}

/**
 * Waits for a callback, even if the task is canceled meanwhile. Use it for disk operations, because
 * a `finally` block must not close a file during a write.
 * @throws the Error that is passed to `resume`
 */
export function* finish<T = null>(start: Start<T>): Task<T> {
  return (yield { start, mustFinish: true }) as T;
}

/** Like `waitFor`, but releases a resource that arrives after the task was canceled. */
export function acquire<T>(
  start: (resume: Resume<T>) => void,
  release: (resource: T) => void,
): Task<T> {
  return waitFor<T>((resume) => {
    let isAbandoned = false;
    start((result) => {
      if (!isAbandoned) resume(result);
      else if (!(result instanceof Error)) release(result);
    });
    return () => {
      isAbandoned = true;
    };
  });
}

/** Wraps synchronous code, for a function that takes a task. */
export function fromSync<T>(run: () => T): Task<T> {
  return waitFor<T>((resume) => resume(run()));
}

export function sleep(clock: Pick<Clock, "after">, delayMs: number): Task {
  return waitFor((resume) => {
    const timer = clock.after(delayMs, resume);
    return () => timer.cancel();
  });
}

/** Lets the event loop handle pending I/O. */
export function nextIteration(clock: Pick<Clock, "setImmediate">): Task {
  return waitFor((resume) => clock.setImmediate(resume));
}

/** Like `nextIteration`, for background work. Returns the time slice that it may use. */
export function nextSlice(clock: Pick<Clock, "jobs">): Task<TimeSlice> {
  return waitFor((resume) => clock.jobs.background.request(resume));
}

/**
 * Runs time-sliced CPU work and returns its result. After cancellation, only the `finally` blocks
 * of `steps` run.
 * @throws whatever `steps` throws
 */
export function* runJob<T>(queue: JobQueue, steps: Steps<T>, label: JobLabel): Task<T> {
  const job = new GeneratorJob(steps);
  try {
    yield* waitFor((resume) => {
      let failure: Error | undefined;
      const step = (): boolean => {
        try {
          return job.step();
        } catch (error) {
          failure = error as Error;
          return true;
        }
      };
      queue.add({ step }, label, () => resume(failure));
    });
    return job.result;
  } finally {
    job.close();
  }
}

/**
 * Like `runJob`, for a process that serves no clients. It starts immediately, and bypasses the
 * `JobQueue`, which would log slow steps as event-loop stalls.
 */
export function* runInSlices<T>(
  clock: Pick<Clock, "monotonicMs" | "setImmediate">,
  steps: Steps<T>,
): Task<T> {
  try {
    for (;;) {
      const untilMs = clock.monotonicMs() + MAX_SLICE_MS;
      do {
        const { done, value } = steps.next();
        if (done === true) return value;
      } while (clock.monotonicMs() < untilMs);
      yield* nextIteration(clock);
    }
  } finally {
    steps.return(undefined as T);
  }
}

/** A condition variable: lets tasks wait for state that other code changes. */
export class Condition {
  readonly #waiters = new Set<() => void>();

  /** Waits until `isMet` returns true. It is evaluated now and after each `notify`. */
  *until(isMet: () => boolean): Task {
    while (!isMet()) {
      yield* waitFor((resume) => {
        this.#waiters.add(resume);
        return () => this.#waiters.delete(resume);
      });
    }
  }

  /** Resumes the waiting tasks whose condition is met. They run before this method returns. */
  notify(): void {
    if (this.#waiters.size === 0) return;
    const waiters = [...this.#waiters];
    this.#waiters.clear();
    for (const resume of waiters) resume();
  }
}

// Combining tasks

/** Reports whether JavaScript has raised `error` because of a mistake in the code. */
export function isProgrammingError(error: unknown): error is Error {
  return [TypeError, RangeError, ReferenceError].some((type) => error instanceof type);
}

let onProgrammingError: (error: Error) => void = () => {};

/**
 * Sets the function that is called when a task's programming error is about to be handled like a
 * failure of a peer or a disk. The simulator fails the run. A member logs the error and continues,
 * because otherwise one unexpected response from a peer could stop every member.
 */
export function setProgrammingErrorHandler(handler: (error: Error) => void): void {
  onProgrammingError = handler;
}

/** Keeps a bug from going unnoticed when an error is handled or dropped. */
function surfaceBug(error: unknown): void {
  if (error instanceof InvariantError) throw error;
  if (isProgrammingError(error)) onProgrammingError(error);
}

/**
 * Returns the task's error instead of throwing it. An `InvariantError` is still thrown, and a
 * programming error is also reported (see `setProgrammingErrorHandler`).
 */
export function* attempt<T>(task: Task<T>): Task<T | Error> {
  try {
    return yield* task;
  } catch (error) {
    surfaceBug(error);
    return error as Error;
  }
}

/** Returns the `RpcError` if the task throws an `RpcFailure`. Other errors are still thrown. */
export function* attemptRpc<T>(task: Task<T>): Task<T | RpcError> {
  try {
    return yield* task;
  } catch (error) {
    if (error instanceof RpcFailure) return error.rpcError;
    throw error;
  }
}

/**
 * Runs the tasks concurrently and returns their results in the same order.
 * @throws the first error, after canceling the other tasks
 */
export function all<A, B>(tasks: readonly [Task<A>, Task<B>]): Task<[A, B]>;
export function all<T>(tasks: readonly Task<T>[]): Task<T[]>;
export function* all<T>(tasks: readonly Task<T>[]): Task<T[]> {
  const outcomes = yield* runConcurrently(tasks, (outcome) => outcome.kind === "threw");
  return outcomes.map((outcome) => (outcome as Returned<T>).value);
}

/**
 * Runs the tasks concurrently until one ends, cancels the others, and returns its result.
 * @throws the first error
 */
export function* race<T>(tasks: readonly Task<T>[]): Task<T> {
  assert(tasks.length > 0, "a race needs at least one task");
  const outcomes = yield* runConcurrently(tasks, () => true);
  return outcomes.find((outcome) => outcome.kind === "returned")!.value;
}

/** Runs `body`, and then all of `cleanup`, even after an error or cancellation. */
export function* withCleanup<T>(body: Task<T>, cleanup: Task): Task<T> {
  const start: Start<Outcome<T>> = (resume) => {
    const fiber = new Fiber(body, (outcome) => {
      new Fiber(cleanup, (cleaned) => {
        if (cleaned.kind === "threw") resume(cleaned.error);
        else resume(outcome.kind === "threw" ? outcome.error : outcome);
      }).start();
    });
    fiber.start();
    return () => fiber.cancel();
  };
  const outcome = yield { start, mustFinish: true, mustStart: true };
  return (outcome as Returned<T>).value;
}

/** Waits until all tasks have ended. Cancels the remaining ones once an outcome `isDecisive`. */
function runConcurrently<T>(
  tasks: readonly Task<T>[],
  isDecisive: (outcome: Outcome<T>) => boolean,
): Task<Outcome<T>[]> {
  return finish<Outcome<T>[]>((resume) => {
    const outcomes: Outcome<T>[] = [];
    let runningCount = tasks.length;
    let firstError: Error | undefined;
    const cancelAll = (): void => {
      for (const fiber of fibers) fiber.cancel();
    };
    const onEnd = (at: number, outcome: Outcome<T>): void => {
      outcomes[at] = outcome;
      if (outcome.kind === "threw") firstError ??= outcome.error;
      if (--runningCount === 0) resume(firstError ?? outcomes);
      else if (isDecisive(outcome)) cancelAll();
    };
    const fibers = tasks.map((task, at) => new Fiber(task, (outcome) => onEnd(at, outcome)));
    if (fibers.length === 0) resume(outcomes);
    for (const fiber of fibers) fiber.start();
    return cancelAll;
  });
}

// Running tasks

export interface TaskHandle {
  /** Cancels the task. Does nothing if it has ended. */
  cancel(): void;
}

/** Work that has not succeeded yet; see supervise.ts. */
export interface SupervisedRun {
  readonly name: string;
  readonly periodMs: number;
  readonly startedMs: number;
  failures: number;
  error: string;
}

/** Owns running tasks, so that shutdown can cancel them and wait for their cleanup. */
export class TaskScope {
  readonly supervised: Set<SupervisedRun> = new Set();
  /** The running tasks and their names, oldest first. */
  readonly #running = new Map<Fiber<unknown>, string>();
  readonly #ended = new Condition();
  #isCanceled = false;

  get isCanceled(): boolean {
    return this.#isCanceled;
  }

  /** The names of the tasks that have not ended. */
  get runningNames(): string[] {
    return [...this.#running.values()];
  }

  /**
   * Runs `task` up to its first wait, and the rest of it in the background. A canceled scope never
   * starts the task, so a task should acquire its resources itself instead of receiving them.
   */
  spawn(name: string, task: Task<unknown>): TaskHandle {
    const fiber: Fiber<unknown> = new Fiber(task, (outcome) => {
      this.#running.delete(fiber);
      if (outcome.kind === "threw") throw outcome.error;
      this.#ended.notify();
    });
    this.#running.set(fiber, name);
    if (this.#isCanceled) fiber.cancel();
    fiber.start();
    return fiber;
  }

  /**
   * Spawns a task for a caller that needs a response in any case. Calls `respond` once: with the
   * task's result, or with `ifCanceled`.
   */
  serve<T, C>(name: string, task: Task<T>, respond: (result: T | C) => void, ifCanceled: C): void {
    function* run(): Task {
      let result: T | C = ifCanceled;
      try {
        result = yield* task;
      } finally {
        respond(result);
      }
    }
    if (this.#isCanceled) respond(ifCanceled);
    else this.spawn(name, run());
  }

  /** Cancels all tasks, newest first. Those that are in a disk operation end after it. */
  cancel(): void {
    this.#isCanceled = true;
    for (const fiber of [...this.#running.keys()].reverse()) fiber.cancel();
  }

  /** Waits until all tasks have ended. */
  join(): Task {
    return this.#ended.until(() => this.#running.size === 0);
  }
}

/** Runs a task that is never canceled, for `async` code outside the member. */
export function toPromise<T>(task: Task<T>): Promise<T> {
  return new Promise((resolve, reject) => {
    new Fiber(task, (outcome) => {
      if (outcome.kind === "threw") reject(outcome.error);
      else resolve((outcome as Returned<T>).value);
    }).start();
  });
}

type Returned<T> = { readonly kind: "returned"; readonly value: T };
type Outcome<T> =
  | Returned<T>
  | { readonly kind: "threw"; readonly error: Error }
  | { readonly kind: "canceled" };

/** The state of one started `Wait`. */
interface Operation {
  readonly mustFinish: boolean;
  interrupt: (() => void) | undefined;
  hasEnded: boolean;
  result: unknown;
}

/** Drives one task, and calls `onEnd` once with its outcome. */
class Fiber<T> {
  readonly #task: Task<T>;
  readonly #onEnd: (outcome: Outcome<T>) => void;
  /** The operation that the task is suspended on. Undefined while its code is running. */
  #suspendedOn: Operation | undefined;
  #isCanceled = false;

  constructor(task: Task<T>, onEnd: (outcome: Outcome<T>) => void) {
    this.#task = task;
    this.#onEnd = onEnd;
  }

  start(): void {
    this.#resume(undefined);
  }

  cancel(): void {
    if (this.#isCanceled) return;
    this.#isCanceled = true;
    if (this.#suspendedOn !== undefined) this.#interrupt(this.#suspendedOn);
  }

  #interrupt(operation: Operation): void {
    operation.interrupt?.();
    if (!operation.mustFinish) this.#end(operation, undefined);
  }

  #end(operation: Operation, result: unknown): void {
    if (operation.hasEnded) return;
    operation.hasEnded = true;
    operation.result = result;
    if (this.#suspendedOn === operation) this.#resume(result);
  }

  #resume(result: unknown): void {
    this.#suspendedOn = undefined;
    let outcome: Outcome<T> | undefined;
    try {
      outcome = this.#runUntilSuspended(result);
    } catch (error) {
      outcome = { kind: "threw", error: error as Error };
    }
    if (outcome !== undefined) this.#onEnd(outcome);
  }

  /** Loops instead of recursing, so that synchronous operations do not grow the stack. */
  #runUntilSuspended(firstResult: unknown): Outcome<T> | undefined {
    let result = firstResult;
    while (!this.#isCanceled) {
      const next = result instanceof Error ? this.#task.throw(result) : this.#task.next(result);
      if (next.done === true) return { kind: "returned", value: next.value };
      // The task may have canceled itself, for example by restarting the member.
      if (this.#isCanceled && next.value.mustStart !== true) return this.#unwind(undefined);
      const operation = this.#begin(next.value);
      if (this.#isCanceled && !operation.hasEnded) this.#interrupt(operation);
      if (!operation.hasEnded) {
        this.#suspendedOn = operation;
        return undefined;
      }
      result = operation.result;
    }
    return this.#unwind(result);
  }

  #begin({ start, mustFinish }: Wait): Operation {
    const operation: Operation = {
      mustFinish,
      interrupt: undefined,
      hasEnded: false,
      result: undefined,
    };
    try {
      const interrupt = start((result) => this.#end(operation, result));
      if (typeof interrupt === "function") operation.interrupt = interrupt;
    } catch (error) {
      operation.hasEnded = true;
      operation.result = error;
    }
    return operation;
  }

  /** Runs the `finally` blocks. The last operation's result matters only if it is a bug. */
  #unwind(lastResult: unknown): Outcome<T> {
    const { done } = this.#task.return(undefined as T);
    assert(done === true, "a canceled task waited in a finally block");
    surfaceBug(lastResult);
    return { kind: "canceled" };
  }
}
