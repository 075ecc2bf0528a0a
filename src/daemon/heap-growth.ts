// Controls how much V8's heap may grow before the next full garbage collection. By default V8
// collects after a few megabytes of garbage: with a large database that is every two seconds, 20 to
// 40 ms each, which was the longest delay of a put. We let the heap double first, as Go does
// (GOGC=100).
//
// V8 also counts socket and file buffers as garbage. A small member has such a small heap that
// doubling it is next to nothing: it would collect a hundred times while it receives a database of
// a gigabyte. So the heap may always grow by some megabytes, unless that is more than half of the
// memory that is left: by 64 while collections follow each other quickly, by 16 when they are rare.
//
// V8's space for young objects grows to 32 MB and more, and the buffers that die with them stay
// until it is full. That saves time only for a busy member, so for others it does not grow.
//
// What the collector has freed goes back to the system when the member has little to do. A busy one
// would soon need it again. V8 leaves up to 64 MB of dead buffers alone, so a member whose work is
// over asks it for a collection.

import { constants, PerformanceObserver } from "node:perf_hooks";
import { getHeapStatistics, setFlagsFromString } from "node:v8";
import { measureMemory } from "node:vm";
import { BufferPool } from "../base/buffer-pool.ts";
import { trimMemory } from "../io/libc.ts";
import { processMemory } from "./telemetry/process-facts.ts";

const BUSY_GROWTH_BYTES = 64 * 1024 * 1024;
const CALM_GROWTH_BYTES = 16 * 1024 * 1024;
/** Collections within this many periods follow each other quickly. */
const QUICK_PERIODS = 2;
/** After this many periods without a collection, the heap may grow half as much. */
const RARE_PERIODS = 6;
/** With less, V8 would do little else than collect. */
const GROWTH_PERCENT_MIN = 20;
/** How often to update the percentage. V8 reads it at the end of each collection. */
const PERIOD_MS = 1000;
/** A member has little to do while it takes less than this share of a processor. */
const CALM_CPU_SHARE = 0.2;
/** A member is nearly idle while it takes less than this share. */
const IDLE_CPU_SHARE = 0.05;
/** A member is busy while it takes more than this share. */
const BUSY_CPU_SHARE = 0.5;
/** Less freed memory is not worth giving back. */
const FREED_BYTES_MIN = 16 * 1024 * 1024;
/** The work that justifies a collection: thirty times as much as the collection takes. */
const WORK_MS_PER_HEAP_BYTE = 100 / 1e6;

/** Decides when to ask for a collection. */
export class IdleCollection {
  /** The CPU time of the process when it last asked. */
  #askedCpuMs = 0;

  /** Called in each period, with the CPU time so far and the share that it took of this period. */
  isDue(cpuMs: number, cpuShare: number, heapUsedBytes: number): boolean {
    const hasWorked = cpuMs - this.#askedCpuMs >= WORK_MS_PER_HEAP_BYTE * heapUsedBytes;
    if (!hasWorked || cpuShare >= IDLE_CPU_SHARE) return false;
    this.#askedCpuMs = cpuMs;
    return true;
  }
}

/** Decides how much the heap may grow. */
export class HeapGrowth {
  #leastBytes = BUSY_GROWTH_BYTES;
  /** Periods since the last full collection. */
  #periods = 0;

  /** Called in each period, with whether it had a full collection. */
  note(hasCollected: boolean): void {
    this.#periods++;
    if (hasCollected && this.#periods <= QUICK_PERIODS) {
      this.#leastBytes = Math.min(BUSY_GROWTH_BYTES, 2 * this.#leastBytes);
    } else if (this.#periods % RARE_PERIODS === 0) {
      this.#leastBytes = Math.max(CALM_GROWTH_BYTES, this.#leastBytes / 2);
    }
    if (hasCollected) this.#periods = 0;
  }

  /** Returns the allowed growth in percent of the heap in use; `leftBytes` of memory are free. */
  percent(usedBytes: number, leftBytes: number): number {
    const growthBytes = Math.min(Math.max(usedBytes, this.#leastBytes), leftBytes / 2);
    return Math.max(GROWTH_PERCENT_MIN, Math.ceil((100 * growthBytes) / usedBytes));
  }
}

/** Keeps V8's settings up to date until the process ends. */
export function keepHeapGrowth(): void {
  const freed = new FreedMemory();
  const growth = new HeapGrowth();
  const collection = new IdleCollection();
  const setPercent = flagSetter("heap-growing-percent");
  const setYoungFactor = flagSetter("semi-space-growth-factor");
  let hasCollected = false;
  onFullCollection(() => {
    hasCollected = true;
  });
  let cpuMs = 0;
  const update = (): void => {
    const { user, system } = process.cpuUsage();
    const cpuShare = ((user + system) / 1000 - cpuMs) / PERIOD_MS;
    cpuMs = (user + system) / 1000;
    growth.note(hasCollected);
    hasCollected = false;
    const { heapUsedBytes, limitBytes, usedBytes } = processMemory.read();
    freed.check(usedBytes, cpuShare < CALM_CPU_SHARE);
    if (collection.isDue(cpuMs, cpuShare, heapUsedBytes)) {
      BufferPool.clearAll();
      // A measurement makes V8 collect within 20 seconds, in steps. `gc()` would stop the thread.
      void measureMemory().then(() => freed.expect());
    }
    setPercent(growth.percent(heapUsedBytes, limitBytes - usedBytes));
    setYoungFactor(cpuShare > BUSY_CPU_SHARE ? 2 : 1);
  };
  update();
  setInterval(update, PERIOD_MS).unref();
}

function onFullCollection(task: () => void): void {
  const isFull = (entry: object): boolean =>
    (entry as { detail: { kind: number } }).detail.kind === constants.NODE_PERFORMANCE_GC_MAJOR;
  const observer = new PerformanceObserver((list) => {
    if (list.getEntries().some(isFull)) task();
  });
  observer.observe({ type: "gc" });
}

function flagSetter(name: string): (value: number) => void {
  let last: number | undefined;
  return (value) => {
    if (value !== last) setFlagsFromString(`--${name}=${value}`);
    last = value;
  };
}

/** Estimates freed memory by the growth of what V8 does not account for. */
class FreedMemory {
  /** The least that V8 has not accounted for since memory was last given back. */
  #leastBytes = Number.POSITIVE_INFINITY;

  /** Makes the next calm period give memory back, however little. */
  expect(): void {
    this.#leastBytes = Number.NEGATIVE_INFINITY;
  }

  /** Called in each period, with the memory that the process uses. */
  check(usedBytes: number, isCalm: boolean): void {
    const { total_physical_size: heapBytes, external_memory: bufferBytes } = getHeapStatistics();
    const otherBytes = usedBytes - heapBytes - bufferBytes;
    this.#leastBytes = Math.min(this.#leastBytes, otherBytes);
    if (!isCalm || otherBytes - this.#leastBytes < FREED_BYTES_MIN) return;
    trimMemory();
    this.#leastBytes = Number.POSITIVE_INFINITY;
  }
}
