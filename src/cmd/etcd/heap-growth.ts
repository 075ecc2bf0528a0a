// Controls how much V8's heap may grow before the next full garbage collection. By default V8
// collects after a few megabytes of garbage: with a large database that is every two seconds, 20 to
// 40 ms each, which was the longest delay of a put. We let the heap double first, as Go does
// (GOGC=100).
//
// V8 also counts socket and file buffers as garbage. A small member has such a small heap that
// doubling it is next to nothing: it would collect a hundred times while it receives a database of
// a gigabyte. So the heap may always grow by at least 64 MB, unless that is more than half of the
// memory that is left.
//
// What the collector has freed goes back to the system when the member has little to do. A busy one
// would soon need it again.

import { getHeapStatistics, setFlagsFromString } from "node:v8";
import { trimMemory } from "../../io/libc.ts";
import { processMemory } from "./process-facts.ts";

const GROWTH_BYTES_MIN = 64 * 1024 * 1024;
/** With less, V8 would do little else than collect. */
const GROWTH_PERCENT_MIN = 20;
/** How often to update the percentage. V8 reads it at the end of each collection. */
const PERIOD_MS = 1000;
/** A member has little to do while it takes less than this share of a processor. */
const CALM_CPU_SHARE = 0.2;
/** Less freed memory is not worth giving back. */
const FREED_BYTES_MIN = 16 * 1024 * 1024;

/** Returns the allowed growth in percent of the heap in use; `leftBytes` of memory are free. */
export function heapGrowthPercent(usedBytes: number, leftBytes: number): number {
  const growthBytes = Math.min(Math.max(usedBytes, GROWTH_BYTES_MIN), leftBytes / 2);
  return Math.max(GROWTH_PERCENT_MIN, Math.ceil((100 * growthBytes) / usedBytes));
}

/** Keeps V8's setting up to date until the process ends. */
export function keepHeapGrowth(): void {
  let percent = 0;
  const freed = new FreedMemory();
  const update = (): void => {
    const { heapUsedBytes, limitBytes, usedBytes } = processMemory.read();
    freed.check(usedBytes);
    const wanted = heapGrowthPercent(heapUsedBytes, limitBytes - usedBytes);
    if (wanted === percent) return;
    percent = wanted;
    setFlagsFromString(`--heap-growing-percent=${percent}`);
  };
  update();
  setInterval(update, PERIOD_MS).unref();
}

/** Estimates freed memory by the growth of what V8 does not account for. */
class FreedMemory {
  #cpuMs = 0;
  /** The least that V8 has not accounted for since memory was last given back. */
  #leastBytes = Number.POSITIVE_INFINITY;

  /** Called in each period, with the memory that the process uses. */
  check(usedBytes: number): void {
    const { user, system } = process.cpuUsage();
    const cpuMs = (user + system) / 1000;
    const isCalm = cpuMs - this.#cpuMs < CALM_CPU_SHARE * PERIOD_MS;
    this.#cpuMs = cpuMs;
    const { total_physical_size: heapBytes, external_memory: bufferBytes } = getHeapStatistics();
    const otherBytes = usedBytes - heapBytes - bufferBytes;
    this.#leastBytes = Math.min(this.#leastBytes, otherBytes);
    if (!isCalm || otherBytes - this.#leastBytes < FREED_BYTES_MIN) return;
    trimMemory();
    this.#leastBytes = Number.POSITIVE_INFINITY;
  }
}
