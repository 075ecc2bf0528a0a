// Serves /debug/pprof/ like Go's net/http/pprof, so that `go tool pprof` works. Profile types that
// Node.js does not support return 404 with an explanation.

import type { HeapProfiler, Session, Profiler as V8Profiler } from "node:inspector";
import { createRequire } from "node:module";
import { promisify } from "node:util";
import { type FunctionInput, Profile, type SampleInput, StringTable } from "pprof-format";
import { plainText } from "../../api/http/health-checks.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import { nodeZlib } from "../../net/lazy-node.ts";
import type { HttpHandler, HttpRequest, HttpResponse } from "../../wire/rpc.ts";

const ROOT = "/debug/pprof/";
const DEFAULT_SECONDS = 30;
/** Maximum duration of a CPU profile. Profiling uses about 100 KB of memory per minute. */
const MAX_SECONDS = 600;

const PAGES: Readonly<Record<string, string>> = {
  cmdline: "the command line",
  heap: "memory in use, by allocation site; gc=1 collects garbage first",
  profile: "CPU profile of the main thread; seconds=N sets the duration (default 30)",
  symbol: "unused, because profiles already contain function names",
};

const UNSUPPORTED: Readonly<Record<string, string>> = {
  allocs: "V8 only samples live allocations; see heap",
  block: "requests are served by one thread, without locks",
  goroutine: "Node.js has no goroutines; see profile",
  mutex: "requests are served by one thread, without locks",
  threadcreate: "Node.js creates its threads at startup",
  trace: "Node.js cannot produce Go execution traces; see profile",
};

/** Handles requests under /debug/pprof/. `commandLine` is served at /debug/pprof/cmdline. */
export function pprofHandler(commandLine: readonly string[]): HttpHandler {
  const profiler = new Profiler();
  return (request) => {
    if (!request.path.startsWith(ROOT)) return undefined;
    const name = request.path.slice(ROOT.length);
    switch (name) {
      case "":
        return plainText(200, indexPage());
      case "cmdline":
        return plainText(200, commandLine.join("\0"));
      case "symbol":
        return plainText(200, "num_symbols: 1\n");
      case "profile":
        return cpuPage(profiler, requestedSeconds(request));
      case "heap":
        return profiler
          .heap(Number(request.query.get("gc")) > 0)
          .then((bytes) => downloadResponse(name, bytes));
      default:
        return unsupported(name);
    }
  };
}

function unsupported(name: string): HttpResponse {
  const reason = Object.hasOwn(UNSUPPORTED, name) ? UNSUPPORTED[name] : "Unknown profile";
  return errorResponse(404, `${name}: ${reason}`);
}

function requestedSeconds({ query }: HttpRequest): number {
  const seconds = Number(query.get("seconds"));
  return Number.isInteger(seconds) && seconds > 0 ? seconds : DEFAULT_SECONDS;
}

async function cpuPage(profiler: Profiler, seconds: number): Promise<HttpResponse> {
  if (seconds > MAX_SECONDS)
    return errorResponse(400, `profile duration exceeds the limit of ${MAX_SECONDS} seconds`);
  const bytes = await profiler.cpu(seconds * 1000);
  if (bytes !== undefined) return downloadResponse("profile", bytes);
  return errorResponse(500, "Could not enable CPU profiling: cpu profiling already in use");
}

async function downloadResponse(name: string, bytes: Uint8Array): Promise<HttpResponse> {
  const body = await promisify(nodeZlib().gzip)(bytes);
  return {
    status: 200,
    headers: [
      ["Content-Type", "application/octet-stream"],
      ["Content-Disposition", `attachment; filename="${name}"`],
      ["X-Content-Type-Options", "nosniff"],
    ],
    body,
  };
}

/** Returns an error response. X-Go-Pprof makes `go tool pprof` show the message to the user. */
function errorResponse(status: number, message: string): HttpResponse {
  const response = plainText(status, `${message}\n`);
  return { ...response, headers: [...response.headers, ["X-Go-Pprof", "1"]] };
}

function indexPage(): string {
  const list = (pages: Readonly<Record<string, string>>): string =>
    Object.entries(pages)
      .map(([name, description]) => `  ${name.padEnd(14)}${description}\n`)
      .join("");
  return (
    `${ROOT}\n\n${list(PAGES)}\nNot supported:\n\n${list(UNSUPPORTED)}\n` +
    "go tool pprof -top http://HOST:PORT/debug/pprof/profile?seconds=10\n"
  );
}

// Takes profiles of this process with V8's built-in profilers. They are controlled through
// node:inspector within the process; no port is opened.

/** The sampling period. Go uses 10 ms, but we can afford 5 ms because there is only one thread. */
const CPU_PERIOD_US = 5000;
/** The number of bytes allocated between two heap samples, the same as in Go. */
const HEAP_PERIOD_BYTES = 512 * 1024;
const CPU = { type: "cpu", unit: "nanoseconds" };
const SPACE = { type: "inuse_space", unit: "bytes" };
/** V8's name for idle time, which is excluded from CPU profiles. */
const IDLE = "(idle)";

class Profiler {
  readonly #session: Session;
  #isCpuBusy = false;

  /**
   * Starts sampling allocations. Allocations made before this call are missing from heap profiles.
   */
  constructor() {
    type Inspector = typeof import("node:inspector");
    const inspector: Inspector = createRequire(import.meta.url)("node:inspector");
    this.#session = new inspector.Session();
    this.#session.connect();
    this.#session.post("Profiler.enable");
    this.#session.post("Profiler.setSamplingInterval", { interval: CPU_PERIOD_US });
    this.#session.post("HeapProfiler.startSampling", { samplingInterval: HEAP_PERIOD_BYTES });
  }

  /**
   * Takes a CPU profile in pprof's format. Resolves to undefined if a profile is already running.
   */
  async cpu(durationMs: number): Promise<Uint8Array | undefined> {
    if (this.#isCpuBusy) return undefined;
    this.#isCpuBusy = true;
    try {
      await this.#post("Profiler.start");
      await new Promise((resolve) => setTimeout(resolve, durationMs).unref());
      const { profile } = await this.#post<V8Profiler.StopReturnType>("Profiler.stop");
      return cpuProfile(profile, Date.now());
    } finally {
      this.#isCpuBusy = false;
    }
  }

  /**
   * Takes a heap profile. If `collect` is true, first collects garbage, which blocks the thread.
   */
  async heap(collect: boolean): Promise<Uint8Array> {
    if (collect) await this.#post("HeapProfiler.collectGarbage");
    type HeapProfileResult = HeapProfiler.GetSamplingProfileReturnType;
    const { profile } = await this.#post<HeapProfileResult>("HeapProfiler.getSamplingProfile");
    return heapProfile(profile, process.memoryUsage().arrayBuffers, Date.now());
  }

  #post<T = object>(method: string): Promise<T> {
    return new Promise((resolve, reject) => {
      this.#session.post(method, (error: Error | null, result?: object) => {
        if (error === null) resolve(result as T);
        else reject(error);
      });
    });
  }
}

function cpuProfile(profile: V8Profiler.Profile, wallMs: number): Promise<Uint8Array> {
  const { nodes, samples = [], timeDeltas = [], startTime, endTime } = profile;
  const totalsByNode = new Map<number, { count: number; us: number }>();
  for (const [at, id] of samples.entries()) {
    const sum = totalsByNode.get(id) ?? { count: 0, us: 0 };
    totalsByNode.set(id, sum);
    sum.count++;
    // Each delta is the time since the previous sample, so this sample's time is the next delta.
    sum.us += timeDeltas[at + 1] ?? CPU_PERIOD_US;
  }
  const byId = new Map(nodes.map((node) => [node.id, node]));
  const builder = new PprofBuilder();
  const visit = (id: number, callers: readonly number[]): void => {
    const { callFrame, children = [] } = byId.get(id)!;
    if (callFrame.functionName === IDLE) return;
    const isRoot = callFrame.functionName === "(root)";
    const stack = isRoot ? callers : [builder.locationId(callFrame), ...callers];
    const sum = totalsByNode.get(id);
    if (sum !== undefined && !isRoot) builder.add(stack, [sum.count, Math.max(0, sum.us) * 1000]);
    for (const child of children) visit(child, stack);
  };
  if (nodes[0] !== undefined) visit(nodes[0].id, []);
  return builder.build({
    kinds: [{ type: "samples", unit: "count" }, CPU],
    periodKind: CPU,
    period: CPU_PERIOD_US * 1000,
    wallMs,
    durationNs: (endTime - startTime) * 1000,
  });
}

/**
 * Builds the heap profile. `bufferBytes` is the off-heap memory, which V8 does not sample: database
 * pages, socket buffers and the Raft log.
 */
function heapProfile(
  { head }: HeapProfiler.SamplingHeapProfile,
  bufferBytes: number,
  wallMs: number,
): Promise<Uint8Array> {
  const builder = new PprofBuilder();
  const visit = (node: HeapProfiler.SamplingHeapProfileNode, callers: readonly number[]): void => {
    const isRoot = node.callFrame.functionName === "(root)";
    const stack = isRoot ? callers : [builder.locationId(node.callFrame), ...callers];
    if (node.selfSize > 0 && !isRoot) builder.add(stack, [node.selfSize]);
    for (const child of node.children) visit(child, stack);
  };
  visit(head, []);
  const buffers = { functionName: "(off-heap buffers)", url: "", lineNumber: -1 };
  builder.add([builder.locationId(buffers)], [bufferBytes]);
  return builder.build({
    kinds: [SPACE],
    periodKind: { type: "space", unit: "bytes" },
    period: HEAP_PERIOD_BYTES,
    wallMs,
    durationNs: 0,
  });
}

// Converts the call tree of V8's profilers to pprof's format: one location per function, and one
// sample per tree node with a measurement.

/** A frame in the inspector protocol. Lines count from 0; -1 means no source. */
interface CallFrame {
  readonly functionName: string;
  readonly url: string;
  readonly lineNumber: number;
}

interface ValueKind {
  readonly type: string;
  readonly unit: string;
}

interface ProfileMetadata {
  readonly kinds: readonly ValueKind[];
  /** The type and unit of the sampling period, `period`. */
  readonly periodKind: ValueKind;
  readonly period: number;
  readonly wallMs: number;
  readonly durationNs: number;
}

class PprofBuilder {
  readonly #strings = new StringTable();
  readonly #functionIds = new KeyedMap<string, number>();
  readonly #functions: Required<FunctionInput>[] = [];
  readonly #samples: SampleInput[] = [];

  /** Returns the location id of a function, for `add`. */
  locationId({ functionName, url, lineNumber }: CallFrame): number {
    const name = functionName || "(anonymous)";
    const key = `${name} ${url}:${lineNumber}`;
    let id = this.#functionIds.get(key);
    if (id === undefined) {
      id = this.#functionIds.size + 1;
      this.#functionIds.set(key, id);
      const nameIndex = this.#strings.dedup(name);
      this.#functions.push({
        id,
        name: nameIndex,
        systemName: nameIndex,
        filename: this.#strings.dedup(url),
        startLine: lineNumber + 1,
      });
    }
    return id;
  }

  /**
   * Adds one sample: a stack of locations, leaf first, and one value for each element of
   * `ProfileMetadata.kinds`.
   */
  add(stack: readonly number[], values: readonly number[]): void {
    this.#samples.push({ locationId: [...stack], value: [...values] });
  }

  /** Encodes the profile, yielding to the event loop between fields. */
  build({ kinds, periodKind, period, wallMs, durationNs }: ProfileMetadata): Promise<Uint8Array> {
    const valueType = ({ type, unit }: ValueKind) => ({
      type: this.#strings.dedup(type),
      unit: this.#strings.dedup(unit),
    });
    return new Profile({
      sampleType: kinds.map(valueType),
      periodType: valueType(periodKind),
      period,
      sample: this.#samples,
      location: this.#functions.map(({ id, startLine }) => ({
        id,
        line: [{ functionId: id, line: startLine }],
      })),
      function: this.#functions,
      stringTable: this.#strings,
      timeNanos: BigInt(wallMs) * 1_000_000n,
      durationNanos: durationNs,
    }).encodeAsync();
  }
}
