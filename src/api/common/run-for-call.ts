// Puts the job of a call into the member's `JobQueue`, and ties it to the call: its cancellation,
// its faults, the pages that it waits for, and the memory of its response.

import type { Job } from "../../base/job.ts";
import { fitMemory } from "../../server/options.ts";
import type { Caller } from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";
import type { ServiceContext } from "./context.ts";
import { HELD_BYTES_MAX, HeldMemory, type Holder } from "./held-memory.ts";
import { failWith } from "./send.ts";

/** The call that waits for the result. `fail` ends it. */
export interface Awaited extends Caller {
  fail(error: RpcError): void;
}

/** A job that must be closed, because it may protect a revision from compaction. */
interface ClosableJob extends Job {
  /** Called once, after the last step. */
  close?(): void;
  /** For a job that collects a large response. */
  readonly heldBytes?: number;
}

/**
 * Runs the job to its end and then calls `done`, possibly before this returns. The job ends early
 * when the client cancels the call, and when a step fails, which fails the call.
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
  /** True from the end of a slice until the memory allows the next one. */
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
  // The first step may need the request's bytes, which are gone later.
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
