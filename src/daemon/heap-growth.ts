// Tunes V8's garbage collector for a server workload. docs/internals/decisions.md says what each of
// these adjustments saves.
//
// 1. The heap may double between full collections, like Go's GOGC=100, and a small heap may grow by
//    64 MiB unless the member is idle. By default V8 collects after a few megabytes, and counts
//    socket and file buffers as growth. Growth is capped at half of the free memory.
// 2. Log entries are not pooled, so large writes allocate many buffers but few objects. Minor
//    collections then become rare, so dead buffers pile up and trigger full collections. While that
//    happens, we request a minor collection for every 8 MiB of new buffers.
// 3. Freed memory is returned to the kernel, because fragmentation would otherwise keep raising the
//    RSS.
// 4. Near the memory limit, garbage is collected early (soft-memory-limit.ts).
//
// Do not use `vm.measureMemory` to request a collection. If a context is created while a
// measurement is pending, V8's next full collection may never end.

import { constants, PerformanceObserver, performance } from "node:perf_hooks";
import { getHeapStatistics, setFlagsFromString } from "node:v8";
import { bufferPool } from "../base/buffer-pool.ts";
import { collectYoungGeneration } from "../io/garbage-collector.ts";
import { discardPages, trimMemory } from "../io/libc.ts";
import { SoftMemoryLimit } from "./soft-memory-limit.ts";
import { processMemory, rssBytes, unaccountedMemoryBytes } from "./telemetry/process-info.ts";

/**
 * The growth that a busy member allows even for a small heap, because a full collection takes 50 ms
 * of CPU time however small the heap is.
 */
const GROWTH_FLOOR_BYTES = 64 * 1024 * 1024;
/** With less allowed growth than this, V8 would spend most of its time collecting. */
const MIN_GROWTH_PERCENT = 20;
/**
 * The minimum time between two updates of the growth percentage, which V8 reads at the end of each
 * full collection. Updates follow collections of any kind, so an idle member needs few.
 */
const MIN_UPDATE_INTERVAL_MS = 1000;
/** Less freed memory than this is not worth returning to the kernel. */
const MIN_TRIM_BYTES = 16 * 1024 * 1024;
/**
 * An idle member trims as soon as it has freed this fraction of its RSS, because it will not reuse
 * the memory. Most of it comes from startup and from V8's compilers.
 */
const IDLE_TRIM_RATIO = 0.01;
/** A member is idle if its event loop is active for less than this fraction of the time. */
const MAX_IDLE_UTILIZATION = 0.05;
/** The minimum time between two trims, which cause page faults. */
const TRIM_PERIOD_MS = 10_000;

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

/** Returns the allowed growth as a percentage of the used heap. */
export function heapGrowthPercent(usedBytes: number, freeBytes: number, isIdle = false): number {
  // An idle member gets no minimum growth. Its collections are rare anyway, and it would only fill
  // the extra memory with garbage.
  const floorBytes = isIdle ? 0 : GROWTH_FLOOR_BYTES;
  const growthBytes = Math.min(Math.max(usedBytes, floorBytes), freeBytes / 2);
  return Math.max(MIN_GROWTH_PERCENT, Math.ceil((100 * growthBytes) / usedBytes));
}

/** Returns a function that reports whether the event loop has been idle since its last call. */
function idlenessMeter(): () => boolean {
  let since = performance.eventLoopUtilization();
  return () => {
    const { active, idle } = performance.eventLoopUtilization(since);
    since = performance.eventLoopUtilization();
    return active < MAX_IDLE_UTILIZATION * (active + idle);
  };
}

/** Makes these adjustments for the lifetime of the process. */
export function startGcTuning(): void {
  const wasIdle = idlenessMeter();
  let updatedAtMs = 0;
  const updateGrowth = (): void => {
    updatedAtMs = performance.now();
    const { heapUsedBytes, limitBytes, usedBytes } = processMemory.read();
    const percent = heapGrowthPercent(heapUsedBytes, limitBytes - usedBytes, wasIdle());
    setFlagsFromString(`--heap-growing-percent=${percent}`);
  };
  updateGrowth();
  const readBufferBytes = (): number => getHeapStatistics().external_memory;
  const buffers = new BufferCollector(readBufferBytes, collectYoungGeneration);
  const softLimit = new SoftMemoryLimit(processMemory);
  onCollections((hasFull) => {
    softLimit.start();
    if (hasFull) buffers.start();
    if (performance.now() - updatedAtMs >= MIN_UPDATE_INTERVAL_MS) updateGrowth();
  });
  startTrimming();
}

function onCollections(task: (hasFull: boolean) => void): void {
  const isFull = (entry: object): boolean =>
    (entry as { detail: { kind: number } }).detail.kind === constants.NODE_PERFORMANCE_GC_MAJOR;
  const observer = new PerformanceObserver((list) => task(list.getEntries().some(isFull)));
  observer.observe({ type: "gc" });
}

/**
 * Returns unused pooled buffers to the kernel, and calls malloc_trim when the growth of unaccounted
 * memory suggests that enough has been freed.
 */
function startTrimming(): void {
  let minBytes = unaccountedMemoryBytes();
  const wasIdle = idlenessMeter();
  setInterval(() => {
    discardPages(bufferPool.shrink());
    const idleTrimBytes = wasIdle() ? IDLE_TRIM_RATIO * rssBytes() : MIN_TRIM_BYTES;
    const bytes = unaccountedMemoryBytes();
    minBytes = Math.min(minBytes, bytes);
    if (bytes - minBytes < Math.min(MIN_TRIM_BYTES, idleTrimBytes)) return;
    trimMemory();
    minBytes = unaccountedMemoryBytes();
  }, TRIM_PERIOD_MS).unref();
}
