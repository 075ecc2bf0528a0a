// Runs V8's garbage collector on request.

import { getHeapStatistics, setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";

/**
 * V8 puts the heap's limit at least 8 MiB above its size, so a process that has grown by less than
 * half of that since startup is not at the limit.
 * A collection would make a short command a fifth slower.
 * @fixed It follows from a constant in V8.
 */
const SAFE_GROWTH_BYTES = 4 * 1024 * 1024;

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
  const startBytes = allocatedBytes();
  process.once("exit", () => {
    if (allocatedBytes() - startBytes >= SAFE_GROWTH_BYTES) collectAllGenerations();
  });
}

function allocatedBytes(): number {
  const { used_heap_size: heapBytes, external_memory: bufferBytes } = getHeapStatistics();
  return heapBytes + bufferBytes;
}

/** Returns V8's `gc` function. */
export function garbageCollector(): GcFunction {
  if (cachedGc === undefined) {
    setFlagsFromString("--expose-gc");
    cachedGc = runInNewContext("gc") as GcFunction;
  }
  return cachedGc;
}
