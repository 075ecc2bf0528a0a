// Puts the job of a call into the member's `JobQueue`, and ties it to the call: its cancellation,
// its faults, the pages that it waits for, and the memory of its response.

import type { Job } from "../base/job.ts";
import { JobQueue } from "../io/job-queue.ts";
import type { Member } from "../server/member.ts";
import { fitMemory } from "../server/options.ts";
import type { Caller } from "../wire/rpc.ts";
import type { RpcError } from "../wire/status.ts";
import { failWith } from "./send.ts";

/** What this needs of a member. */
type RunForCallMember = Pick<Member, "clock" | "log" | "mvcc" | "options">;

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
  member: RunForCallMember,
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
    if (call.isCancelled) return true;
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
      if (!call.isCancelled) done();
    } catch (error) {
      failWith(member, method, call, error);
    }
  };
  const purpose = { what: method, peer: call.origin };
  // The first step may need the request's bytes, which are gone later.
  JobQueue.of(member.clock).clients.run({ step, whenReady }, purpose, end, true);
}

function isHolder(job: ClosableJob): job is Holder & ClosableJob {
  return job.heldBytes !== undefined;
}

// Limits the memory of responses that must be complete before they can be sent: ranges in another
// order than that of their keys, and transactions. Each may have as many bytes as the store. Above
// the limit the large ones go on one after the other, and those below a fair share do not wait.

const HELD_BYTES_MAX = 256 * 1024 * 1024;

/** Work that collects a response. */
interface Holder {
  readonly heldBytes: number;
}

export class HeldMemory {
  /** In the order of arrival, with the bytes that are counted. */
  readonly #holders = new Map<Holder, number>();
  readonly #bytesMax: number;
  #usedBytes = 0;
  #waiting: (() => void)[] = [];

  constructor(bytesMax: number = HELD_BYTES_MAX) {
    this.#bytesMax = bytesMax;
  }

  /** Called after each slice of the work. */
  count(holder: Holder): void {
    const { heldBytes } = holder;
    this.#usedBytes += heldBytes - (this.#holders.get(holder) ?? 0);
    this.#holders.set(holder, heldBytes);
  }

  /** Reports whether work that was counted may go on. Otherwise it must `wait`. */
  mayGoOn(holder: Holder): boolean {
    if (this.#usedBytes <= this.#bytesMax) return true;
    const isSmall = holder.heldBytes * this.#holders.size < this.#bytesMax;
    return isSmall || this.#holders.keys().next().value === holder;
  }

  /** Calls `retry` when other work has ended. */
  wait(retry: () => void): void {
    this.#waiting.push(retry);
  }

  /** Called once for each holder, when its response is sent or given up. */
  end(holder: Holder): void {
    this.#usedBytes -= this.#holders.get(holder) ?? 0;
    this.#holders.delete(holder);
    for (const retry of this.#waiting.splice(0)) retry();
  }
}

const memories = new WeakMap<RunForCallMember, HeldMemory>();

function heldMemoryOf(member: RunForCallMember): HeldMemory {
  let memory = memories.get(member);
  if (memory === undefined) {
    memory = new HeldMemory(fitMemory(member.options, HELD_BYTES_MAX));
    memories.set(member, memory);
  }
  return memory;
}
