// Runs V8's garbage collector on request.

import { getHeapStatistics, setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";

/**
 * V8 puts the old generation's limit at least 8 MiB above its size, which starts at over 2 MiB. A
 * process with less than this in its heap and buffers has therefore not reached the limit.
 */
const MIN_HEAP_LIMIT_BYTES = 10 * 1024 * 1024;

type GcFunction = (options?: {
  readonly type: "minor" | "major";
  readonly flavor?: "last-resort";
}) => void;
let cachedGc: GcFunction | undefined;

/** Runs a minor collection, which takes a millisecond or two. */
export function collectYoungGeneration(): void {
  garbageCollector()({ type: "minor" });
}

/** Runs a full collection. */
export function collectAllGenerations(): void {
  garbageCollector()();
}

/**
 * Keeps `process.exit` from hanging forever. It joins V8's compiler threads, and if the heap is at
 * its limit, one of them can be waiting for a collection that only the main thread can run
 * (nodejs/node#54918). A last collection releases that thread and raises the limit.
 */
export function preventExitDeadlock(): void {
  process.once("exit", () => {
    const { used_heap_size: heapBytes, external_memory: bufferBytes } = getHeapStatistics();
    if (heapBytes + bufferBytes >= MIN_HEAP_LIMIT_BYTES) collectAllGenerations();
  });
}

/** Returns V8's `gc` function. */
export function garbageCollector(): GcFunction {
  if (cachedGc === undefined) {
    setFlagsFromString("--expose-gc");
    cachedGc = runInNewContext("gc") as GcFunction;
  }
  return cachedGc;
}
