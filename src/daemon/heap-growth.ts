// Tunes V8's garbage collector for a server workload. There are five adjustments:
//
// 1. The heap may double between full collections, like Go's GOGC=100. By default V8 collects after
//    a few megabytes of garbage. With a large database, that meant a 20 to 40 ms pause every two
//    seconds, which dominated the tail latency of puts.
// 2. Even a small heap may grow by a minimum amount, the growth floor, because V8 counts socket and
//    file buffers as growth. A member with a small heap would otherwise collect a hundred times
//    while receiving a 1 GB snapshot. The floor falls to 16 MiB while collections are rare, and
//    rises to 64 MiB while they are frequent. Growth is capped at half of the free memory.
// 3. The young generation grows only while the member is busy. It can exceed 32 MB and retains dead
//    buffers until it fills up, so a large young generation only pays off under load.
// 4. Freed memory is returned to the kernel promptly under low load. A busy member would soon need
//    it again, so it returns it less often, but it still does, because fragmentation would
//    otherwise keep raising the RSS. Up to 64 MB of dead buffers can accumulate before V8 collects
//    on its own, so a member that becomes idle also requests a collection.
// 5. Requests with large values allocate many buffers but few objects. Minor collections then
//    become rare, so dead buffers pile up and trigger several full collections per second. While
//    that happens, we request a minor collection for every 8 MiB of new buffers.

import { constants, PerformanceObserver } from "node:perf_hooks";
import { getHeapStatistics, setFlagsFromString } from "node:v8";
import { measureMemory } from "node:vm";
import { BufferPool } from "../base/buffer-pool.ts";
import { trimMemory } from "../io/libc.ts";
import { collectYoungGeneration, processMemory } from "./telemetry/process-info.ts";

const MAX_GROWTH_FLOOR_BYTES = 64 * 1024 * 1024;
const MIN_GROWTH_FLOOR_BYTES = 16 * 1024 * 1024;
/**
 * Two collections that are at most this number of periods (`PERIOD_MS`) apart count as frequent,
 * and double the growth floor. Even a small heap takes 50 ms of CPU time to collect, so this aims
 * at 0.5% of a core.
 */
const FREQUENT_COLLECTION_PERIODS = 10;
/** The number of periods without a collection after which the growth floor is halved. */
const RARE_COLLECTION_PERIODS = 30;
/** With less allowed growth than this, V8 would spend most of its time collecting. */
const MIN_GROWTH_PERCENT = 20;
/** How often to update the growth percentage. V8 reads it at the end of each collection. */
const PERIOD_MS = 1000;
/** Below this fraction of one CPU core, the member is under low load. */
const LOW_LOAD_CPU_SHARE = 0.2;
/** Below this fraction, the member is idle. */
const IDLE_CPU_SHARE = 0.05;
/** Above this fraction, the member is busy. */
const BUSY_CPU_SHARE = 0.5;
/** Less freed memory than this is not worth returning to the kernel. */
const MIN_TRIM_BYTES = 16 * 1024 * 1024;
/** The minimum number of periods between two trims under load, which cause page faults. */
const BUSY_TRIM_PERIODS = 10;
/**
 * Limits how often an idle member requests a collection. Between two such collections, the process
 * must have used this much CPU time per byte of heap, which is 30 times the cost of a collection.
 */
const MIN_CPU_MS_PER_HEAP_BYTE = 100 / 1e6;

/**
 * We request a minor collection when buffer memory has grown by this much. V8 would run a full
 * collection after 64 MiB.
 */
const YOUNG_BUFFER_BYTES = 8 * 1024 * 1024;
const BUFFER_POLL_MS = 10;
/**
 * Polling stops after this long without a minor collection, so an idle member has no extra timer.
 */
const BUFFER_POLL_TIMEOUT_MS = 1000;

/** Frees short-lived buffers before they add up to a full collection. */
export class BufferCollector {
  readonly #readBufferBytes: () => number;
  readonly #collect: () => void;
  #timer: NodeJS.Timeout | undefined;
  /**
   * The lowest buffer memory since the last collection, which is the baseline for measuring growth.
   * One reading right after a collection would be too high, since V8 frees buffers asynchronously.
   */
  #minBytes = 0;
  #idleMs = 0;

  constructor(readBufferBytes: () => number, collect: () => void) {
    this.#readBufferBytes = readBufferBytes;
    this.#collect = collect;
  }

  /** Polls until buffer memory stops growing. Call it after every full collection. */
  start(): void {
    this.#minBytes = Number.POSITIVE_INFINITY;
    this.#idleMs = 0;
    if (this.#timer === undefined) this.#schedulePoll();
  }

  #schedulePoll(): void {
    this.#timer = setTimeout(() => this.#poll(), BUFFER_POLL_MS).unref();
  }

  #poll(): void {
    const bytes = this.#readBufferBytes();
    this.#minBytes = Math.min(this.#minBytes, bytes);
    this.#idleMs += BUFFER_POLL_MS;
    if (bytes - this.#minBytes >= YOUNG_BUFFER_BYTES) {
      this.#collect();
      this.#minBytes = bytes;
      this.#idleMs = 0;
    }
    if (this.#idleMs < BUFFER_POLL_TIMEOUT_MS) this.#schedulePoll();
    else this.#timer = undefined;
  }
}

/** Decides when an idle member should request a garbage collection. */
export class IdleCollection {
  /** The process's CPU time when it last requested a collection. */
  #lastRequestCpuMs = 0;

  /** Call once per period with the total CPU time and the CPU utilization during that period. */
  isDue(cpuMs: number, cpuShare: number, heapUsedBytes: number): boolean {
    const hasWorked = cpuMs - this.#lastRequestCpuMs >= MIN_CPU_MS_PER_HEAP_BYTE * heapUsedBytes;
    if (!hasWorked || cpuShare >= IDLE_CPU_SHARE) return false;
    this.#lastRequestCpuMs = cpuMs;
    return true;
  }
}

/** Decides how much the heap may grow. */
export class HeapGrowth {
  #floorBytes = MAX_GROWTH_FLOOR_BYTES;
  /** Periods since the last full collection. */
  #periodsSinceCollection = 0;

  /** Call once per period, passing whether a full collection ran during it. */
  observe(hasCollected: boolean): void {
    this.#periodsSinceCollection++;
    if (hasCollected && this.#periodsSinceCollection <= FREQUENT_COLLECTION_PERIODS) {
      this.#floorBytes = Math.min(MAX_GROWTH_FLOOR_BYTES, 2 * this.#floorBytes);
    } else if (this.#periodsSinceCollection % RARE_COLLECTION_PERIODS === 0) {
      this.#floorBytes = Math.max(MIN_GROWTH_FLOOR_BYTES, this.#floorBytes / 2);
    }
    if (hasCollected) this.#periodsSinceCollection = 0;
  }

  /** Returns the allowed growth as a percentage of the used heap. */
  percent(usedBytes: number, freeBytes: number): number {
    const growthBytes = Math.min(Math.max(usedBytes, this.#floorBytes), freeBytes / 2);
    return Math.max(MIN_GROWTH_PERCENT, Math.ceil((100 * growthBytes) / usedBytes));
  }
}

/** Starts a timer that keeps adjusting V8's settings for the lifetime of the process. */
export function startGcTuning(): void {
  const freedMemory = new FreedMemory();
  const growth = new HeapGrowth();
  const collection = new IdleCollection();
  const setPercent = flagSetter("heap-growing-percent");
  const setYoungFactor = flagSetter("semi-space-growth-factor");
  const readBufferBytes = (): number => getHeapStatistics().external_memory;
  const buffers = new BufferCollector(readBufferBytes, collectYoungGeneration);
  let hasCollected = false;
  onFullCollection(() => {
    hasCollected = true;
    buffers.start();
  });
  let cpuMs = 0;
  const update = (): void => {
    const { user, system } = process.cpuUsage();
    const cpuShare = ((user + system) / 1000 - cpuMs) / PERIOD_MS;
    cpuMs = (user + system) / 1000;
    growth.observe(hasCollected);
    hasCollected = false;
    const { heapUsedBytes, limitBytes, usedBytes } = processMemory.read();
    freedMemory.trimIfDue(usedBytes, cpuShare < LOW_LOAD_CPU_SHARE);
    if (collection.isDue(cpuMs, cpuShare, heapUsedBytes)) {
      BufferPool.clearAll();
      // `measureMemory` triggers an incremental collection within 20 s, whereas `gc()` would block.
      void measureMemory().then(() => freedMemory.forceTrim());
    }
    setPercent(growth.percent(heapUsedBytes, limitBytes - usedBytes));
    // A factor of 1 keeps the young generation from growing.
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

/**
 * Returns freed memory to the kernel (malloc_trim). It estimates the amount of freed memory from
 * the growth of unaccounted memory, which is the RSS minus V8's heap and buffers.
 */
class FreedMemory {
  /** The minimum unaccounted memory since the last trim. */
  #minUnaccountedBytes = Number.POSITIVE_INFINITY;
  #periodsSinceTrim = 0;

  /** Forces a trim at the next opportunity, regardless of the amount. */
  forceTrim(): void {
    this.#minUnaccountedBytes = Number.NEGATIVE_INFINITY;
  }

  /** Call once per period with the process's memory usage. */
  trimIfDue(usedBytes: number, isLowLoad: boolean): void {
    const { total_physical_size: heapBytes, external_memory: bufferBytes } = getHeapStatistics();
    const unaccountedBytes = usedBytes - heapBytes - bufferBytes;
    this.#minUnaccountedBytes = Math.min(this.#minUnaccountedBytes, unaccountedBytes);
    this.#periodsSinceTrim++;
    if (!isLowLoad && this.#periodsSinceTrim < BUSY_TRIM_PERIODS) return;
    if (unaccountedBytes - this.#minUnaccountedBytes < MIN_TRIM_BYTES) return;
    trimMemory();
    this.#periodsSinceTrim = 0;
    this.#minUnaccountedBytes = Number.POSITIVE_INFINITY;
  }
}
