// Runs long work for an RPC in time slices on the member's `JobQueue`. This ties the job to the
// call: it handles cancellation and errors, waits for page prefetches, and applies the response
// memory limit.

import type { Job } from "../../base/job.ts";
import { fitMemory } from "../../server/options.ts";
import type { Caller } from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";
import type { ServiceContext } from "./context.ts";
import { HELD_BYTES_MAX, HeldMemory, type Holder } from "./held-memory.ts";
import { failWith } from "./send.ts";

/** A call that awaits a job's result and can be ended with an error. */
export interface Awaited extends Caller {
  fail(error: RpcError): void;
}

/** A job that may hold resources, such as a revision pinned against compaction. */
interface ClosableJob extends Job {
  /** Called once, after the last step. */
  close?(): void;
  /** Set by jobs that buffer a large response. */
  readonly heldBytes?: number;
}

/**
 * Runs `job` to completion and then calls `done`, possibly synchronously. `done` is not called if
 * the client cancels the call or a step throws. An exception fails the call.
 */
export function runForCall(
  member: ServiceContext,
  call: Awaited,
  method: string,
  job: ClosableJob,
  done: () => void,
): void {
  const memory = heldMemoryOf(member);
  const holder = isHolder(job) ? job : undefined;
  /** True from the end of a slice until the memory limit admits the next slice. */
  let isHeld = false;
  let fault: { readonly error: unknown } | undefined;
  const step = (): boolean => {
    if (call.isCanceled) return true;
    isHeld &&= !memory.mayGoOn(holder!);
    try {
      return !isHeld && job.step();
    } catch (error) {
      fault = { error };
      return true;
    }
  };
  const whenReady = (task: () => void): void => {
    if (isHeld) {
      memory.wait(task);
      return;
    }
    if (holder !== undefined) memory.count(holder);
    isHeld = holder !== undefined;
    member.mvcc.records.afterPrefetch(task);
  };
  const end = (): void => {
    job.close?.();
    if (holder !== undefined) memory.end(holder);
    try {
      if (fault !== undefined) throw fault.error;
      if (!call.isCanceled) done();
    } catch (error) {
      failWith(member, method, call, error);
    }
  };
  const purpose = { what: method, peer: call.origin };
  // Run the first step synchronously, because it may read the request from the transport's buffer.
  member.clock.jobs.clients.run({ step, whenReady }, purpose, end, true);
}

function isHolder(job: ClosableJob): job is Holder & ClosableJob {
  return job.heldBytes !== undefined;
}

const memories = new WeakMap<ServiceContext, HeldMemory>();

function heldMemoryOf(member: ServiceContext): HeldMemory {
  let memory = memories.get(member);
  if (memory === undefined) {
    memory = new HeldMemory(fitMemory(member.options, HELD_BYTES_MAX));
    memories.set(member, memory);
  }
  return memory;
}
