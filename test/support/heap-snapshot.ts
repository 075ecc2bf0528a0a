// Measures the live data of another Node.js process. The heap's size would not do, because it
// includes compiled code, which keeps growing for many minutes.

import { readdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { eventually } from "./until.ts";

const SIGNAL = "SIGUSR2";
/** For NODE_OPTIONS, which the release binaries ignore. */
export const HEAP_SNAPSHOT_OPTIONS: string = `--heapsnapshot-signal=${SIGNAL}`;
/** V8's node types for machine code, bytecode, type feedback and hidden classes. */
const COMPILER_TYPES: readonly string[] = ["code", "object shape"];

export interface HeapUsage {
  readonly heapBytes: number;
  /** The memory outside the heap that objects own, mostly the contents of ArrayBuffers. */
  readonly bufferBytes: number;
  /** Divides `heapBytes` by constructor name, or by V8's type if there is none. */
  readonly bytesByClass: ReadonlyMap<string, number>;
}

/** The parts of a `.heapsnapshot` file that describe nodes. */
interface HeapSnapshot {
  readonly snapshot: { readonly meta: { node_fields: string[]; node_types: [string[]] } };
  /** One value per field for each node. */
  readonly nodes: readonly number[];
  readonly strings: readonly string[];
}

/**
 * Blocks the process for a few seconds. It must have `HEAP_SNAPSHOT_OPTIONS`, and `directory` must
 * be its working directory.
 */
export async function takeHeapSnapshot(pid: number, directory: string): Promise<HeapUsage> {
  process.kill(pid, SIGNAL);
  const snapshot = await eventually(async (): Promise<HeapSnapshot> => {
    const name = readdirSync(directory).find((name) => name.endsWith(".heapsnapshot"));
    if (name === undefined) throw new Error(`process ${pid} has not written a heap snapshot`);
    // This throws until the file is complete.
    const parsed = JSON.parse(readFileSync(join(directory, name), "utf8"));
    rmSync(join(directory, name));
    return parsed;
  });
  return summarize(snapshot);
}

function summarize({ snapshot: { meta }, nodes, strings }: HeapSnapshot): HeapUsage {
  const usage = { heapBytes: 0, bufferBytes: 0, bytesByClass: new Map<string, number>() };
  for (let at = 0; at < nodes.length; at += meta.node_fields.length) {
    const field = (name: string): number => nodes[at + meta.node_fields.indexOf(name)]!;
    const type = meta.node_types[0][field("type")]!;
    const sizeBytes = field("self_size");
    if (type === "native") usage.bufferBytes += sizeBytes;
    if (type === "native" || COMPILER_TYPES.includes(type)) continue;
    const name = type === "object" ? strings[field("name")]! : `(${type})`;
    usage.heapBytes += sizeBytes;
    usage.bytesByClass.set(name, (usage.bytesByClass.get(name) ?? 0) + sizeBytes);
  }
  return usage;
}
