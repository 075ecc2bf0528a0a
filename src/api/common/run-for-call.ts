// Runs long work for an RPC in time slices on the member's `JobQueue`. `runJobForCall` ties the job
// to the call: it handles cancellation and errors, waits for database pages to be prefetched, and
// applies the response memory limit.

import { GeneratorJob, type Job, type Steps } from "../../base/job.ts";
import { memoryPlan } from "../../base/memory-plan.ts";
import { attempt, Condition, race, type Task, type TaskScope, waitFor } from "../../io/task.ts";
import type { BulkOptions } from "../../storage/bulk.ts";
import { Errors } from "../../wire/errors.ts";
import type { Caller } from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";
import type { ServiceContext } from "./context.ts";
import { type MemoryHolder, ResponseMemoryLimiter } from "./response-memory.ts";
import { failWith } from "./send.ts";

/** A call that awaits a job's result and can be ended with an error. */
export interface FailableCall extends Caller {
  fail(error: RpcError): void;
}

/** A job that may hold resources, such as a revision pinned against compaction. */
interface ClosableJob extends Job {
  /** Called once, after the last step. */
  close?(): void;
  /**
   * The bytes of memory that the job's buffered response uses so far. Set only by jobs that buffer
   * a response.
   */
  readonly heldBytes?: number | undefined;
}

/**
 * Runs `job` to completion and then calls `done`, possibly synchronously. `done` is not called if
 * the client cancels the call or a step throws. An exception fails the call.
 */
export function runJobForCall(
  member: ServiceContext,
  call: FailableCall,
  method: string,
  job: ClosableJob,
  done: () => void,
): void {
  const limiter = limiterFor(member);
  const holder = isHolder(job) ? job : undefined;
  /**
   * True from the end of a time slice until the response memory limiter allows the job to continue.
   * Always false for a job that does not buffer a response.
   */
  let needsAdmission = false;
  let failure: { readonly error: unknown } | undefined;
  const step = (): boolean => {
    if (call.isCanceled) return true;
    // Once the limiter has admitted the job, it is not asked again during this time slice.
    needsAdmission &&= !limiter.canProceed(holder!);
    try {
      return !needsAdmission && job.step();
    } catch (error) {
      failure = { error };
      return true;
    }
  };
  // The job queue calls this between time slices, and queues the next slice when `task` is called.
  const whenReady = (task: () => void): void => {
    if (needsAdmission) {
      limiter.wait(task);
      return;
    }
    if (holder !== undefined) limiter.update(holder);
    needsAdmission = holder !== undefined;
    if (job.whenReady === undefined) member.mvcc.records.afterPrefetch(task);
    else job.whenReady(task);
  };
  const end = (): void => {
    job.close?.();
    if (holder !== undefined) limiter.release(holder);
    try {
      if (failure !== undefined) throw failure.error;
      if (!call.isCanceled) done();
    } catch (error) {
      failWith(member, method, call, error);
    }
  };
  const purpose = { operation: method, peer: call.clientInfo };
  // Run the first step synchronously, because it may read the request from the transport's buffer,
  // which is valid only until the handler returns.
  member.clock.jobs.clients.run({ step, whenReady }, purpose, end, /* beginsNow */ true);
}

/**
 * Like `runJobForCall`, for a generator. Passes its result to `done`. If the client cancels the
 * call, only the generator's `finally` blocks run.
 */
export function runStepsForCall<Result>(
  member: ServiceContext,
  call: FailableCall,
  method: string,
  steps: Steps<Result>,
  done: (result: Result) => void,
): void {
  const job = new GeneratorJob(steps);
  runJobForCall(member, call, method, job, () => done(job.result));
}

export type CallPacing = Pick<BulkOptions, "pace">;

/**
 * Runs a task that responds to the call, and fails the call if the task throws or the member stops.
 * The task must pass `pacing` to its bulk job (storage/bulk.ts), which then ends between two
 * batches if the client has canceled the call. `onEnded` is called once in every case.
 */
export function runBulkForCall(
  member: ServiceContext & { readonly tasks: TaskScope },
  call: FailableCall,
  method: string,
  start: (pacing: CallPacing) => Task,
  onEnded?: () => void,
): void {
  const canceled = new Condition();
  const pace = (): Task =>
    waitFor((resume) => {
      canceled.notify();
      resume();
    });
  const work = race([start({ pace }), canceled.until(() => call.isCanceled)]);
  const end = (error: unknown): void => {
    if (error !== undefined) failWith(member, method, call, error);
    onEnded?.();
  };
  member.tasks.serve(method, attempt(work), end, Errors.Stopped);
}

function isHolder(job: ClosableJob): job is MemoryHolder & ClosableJob {
  return job.heldBytes !== undefined;
}

const limiters = new WeakMap<ServiceContext, ResponseMemoryLimiter>();

function limiterFor(member: ServiceContext): ResponseMemoryLimiter {
  let limiter = limiters.get(member);
  if (limiter === undefined) {
    limiter = new ResponseMemoryLimiter(memoryPlan(member.options.memoryBytes).sorts);
    limiters.set(member, limiter);
  }
  return limiter;
}
