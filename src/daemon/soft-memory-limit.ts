// Runs a full garbage collection before garbage gets the process OOM-killed, like Go's GOMEMLIMIT.
//
// V8 does not know the cgroup's limit. It starts marking after 64 MiB of new buffers, and the
// member keeps allocating until the marking ends, so garbage can exceed the memory that admission
// control reserves for it. Admission control itself measures at most twice a second, which is too
// slow: a compaction can allocate that reserve in a tenth of a second.

import { type ProcessMemory, reservedBytesOf } from "../server/admission/memory-admission.ts";

/**
 * The share of the reserve that is kept free. It must hold the kernel's own memory for the cgroup,
 * about 10 MB, and what the member allocates between two polls.
 */
const FREE_RESERVE_RATIO = 0.75;
/** Without this much growth, a collection would free too little to be worth its pause. */
const MIN_GROWTH_BYTES = 8 * 1024 * 1024;
/** About the speed at which the kernel provides new pages. */
const PEAK_ALLOCATION_BYTES_PER_MS = 1e6;
const MIN_POLL_MS = 10;
const MAX_POLL_MS = 10_000;
/** Polling stops this long after the last `start`, so an idle member has no extra timer. */
const POLL_TIMEOUT_MS = 1000;

export class SoftMemoryLimit {
  readonly #memory: Pick<ProcessMemory, "read" | "collectGarbage">;
  #timer: NodeJS.Timeout | undefined;
  /** The lowest usage since the last collection that this class requested. */
  #minUsedBytes = Number.POSITIVE_INFINITY;
  /** For how long polls have found that `start` was not called since the previous one. */
  #idleMs = 0;
  #wasStarted = false;

  constructor(memory: Pick<ProcessMemory, "read" | "collectGarbage">) {
    this.#memory = memory;
  }

  /** Polls for a while. Call it after every collection, which shows that the member allocates. */
  start(): void {
    this.#wasStarted = true;
    if (this.#timer === undefined) this.#schedulePoll(MIN_POLL_MS);
  }

  #schedulePoll(delayMs: number): void {
    this.#timer = setTimeout(() => {
      this.#timer = undefined;
      this.#idleMs = this.#wasStarted ? 0 : this.#idleMs + delayMs;
      this.#wasStarted = false;
      const untilLimitMs = this.#enforce() / PEAK_ALLOCATION_BYTES_PER_MS;
      if (this.#idleMs < POLL_TIMEOUT_MS)
        this.#schedulePoll(Math.min(MAX_POLL_MS, Math.max(MIN_POLL_MS, untilLimitMs)));
    }, delayMs).unref();
  }

  /** Collects garbage if necessary. Returns the bytes that were left below the soft limit. */
  #enforce(): number {
    const { usedBytes, limitBytes } = this.#memory.read();
    const headroomBytes = limitBytes - FREE_RESERVE_RATIO * reservedBytesOf(limitBytes) - usedBytes;
    this.#minUsedBytes = Math.min(this.#minUsedBytes, usedBytes);
    if (headroomBytes <= 0 && usedBytes - this.#minUsedBytes >= MIN_GROWTH_BYTES) {
      this.#memory.collectGarbage();
      this.#minUsedBytes = this.#memory.read().usedBytes;
    }
    return headroomBytes;
  }
}
