// Runs a load generator against a server and parses its output. The generator is etcd's `benchmark`
// tool, or the Go program in bench/load for workloads that it lacks.

import { spawn } from "node:child_process";
import { startBackgroundProcess } from "../../test/support/background-process.ts";
import type { Bench } from "../analysis/rows.ts";
import { KINDS, type Server, type ServerKind, untilIdle } from "./servers.ts";

export interface Result {
  readonly requestsPerSecond: number;
  readonly p50Ms: number;
  readonly p99Ms: number;
  readonly maxMs: number;
  /** Server CPU time per request, summed over all threads. */
  readonly cpuMicros: number;
}

export interface Load {
  readonly binary: string;
  readonly args: readonly string[];
  /** Ignored if the load generator reports the count, as bench/load does. Then it can be 0. */
  readonly requests: number;
}

const LOAD_TIMEOUT_MS = 300_000;

export async function runLoad(server: Pick<Server, "cpuSeconds">, load: Load): Promise<Result> {
  const cpuBefore = server.cpuSeconds();
  const output = await capture(load.binary, load.args);
  const cpuSeconds = server.cpuSeconds() - cpuBefore;
  const parsed = parseOutput(output);
  const requests = parsed.requests ?? load.requests;
  return { ...parsed, cpuMicros: (cpuSeconds / requests) * 1e6 };
}

/** A server, and a load against it that can have any number of requests. */
interface LoadTarget {
  readonly server: Pick<Server, "cpuSeconds">;
  readonly load: (requests: number) => Load;
  /** The number of requests must be a multiple of this. Defaults to 1,000. */
  readonly step?: number | undefined;
}

/** Repeats a load for at least `seconds`. Returns the last repetition's requests per second. */
export async function warmUp(target: LoadTarget, seconds: number): Promise<number> {
  const endMs = performance.now() + 1000 * seconds;
  let rate = 0;
  for (let startMs = performance.now(); startMs < endMs; startMs = performance.now()) {
    const load = sizedLoad(target, rate * Math.min(1, seconds));
    await runLoad(target.server, load);
    rate = load.requests / ((performance.now() - startMs) / 1000);
  }
  return rate;
}

function sizedLoad({ load, step = 1000 }: LoadTarget, requests: number): Load {
  return load(step * Math.max(1, Math.round(requests / step)));
}

/** Selects one field's samples, as `rowsFor` takes them. */
export type SamplesOf<Sample> = <Field extends keyof Sample>(
  field: Field,
) => Record<ServerKind, Sample[Field][]>;

/** Calls `measure` for both servers in each round, so that drift in host speed affects both. */
export async function alternate<Sample>(
  rounds: number,
  measure: (kind: ServerKind) => Promise<Sample>,
): Promise<SamplesOf<Sample>> {
  const [stock, quorate]: [Sample[], Sample[]] = [[], []];
  for (let round = 0; round < rounds; round++) {
    stock.push(await measure("stock"));
    quorate.push(await measure("quorate"));
  }
  return (field) => ({
    stock: stock.map((sample) => sample[field]),
    quorate: quorate.map((sample) => sample[field]),
  });
}

/** Warms up both servers, and then alternates rounds of about `bench.seconds` per server. */
export async function alternateLoads(
  bench: Bench,
  targetOf: (kind: ServerKind) => LoadTarget,
  warmUpSeconds: number,
): Promise<SamplesOf<Result>> {
  const rates = { stock: 0, quorate: 0 };
  for (const kind of KINDS) rates[kind] = await warmUp(targetOf(kind), warmUpSeconds * bench.scale);
  return alternate(bench.rounds, async (kind) => {
    const target = targetOf(kind);
    const result = await runLoad(target.server, sizedLoad(target, rates[kind] * bench.seconds));
    await untilIdle(target.server);
    return result;
  });
}

/** One request of load/paced.go. */
interface PacedPut {
  readonly sentUnixMs: number;
  readonly latencyMs: number;
}

/**
 * Starts an open-loop stream of puts. Returns a function that stops it, and gives a quantile of
 * the latency, by default the p99, in milliseconds of the puts sent between two Unix times.
 */
export async function startPacedPuts(
  generator: string,
  flags: readonly string[],
): Promise<(fromUnixMs: number, toUnixMs: number, quantile?: number) => Promise<number>> {
  const writer = await startBackgroundProcess(generator, ["paced", "--timeout=30s", ...flags]);
  let output: Promise<string> | undefined;
  return async (fromUnixMs, toUnixMs, quantile = 0.99) => {
    const latencies = (JSON.parse(await (output ??= writer.end())) as PacedPut[])
      .filter(({ sentUnixMs }) => sentUnixMs >= fromUnixMs && sentUnixMs <= toUnixMs)
      .map(({ latencyMs }) => latencyMs)
      .sort((a, b) => a - b);
    return latencies[Math.floor(quantile * latencies.length)] ?? Number.NaN;
  };
}

type Parsed = Omit<Result, "cpuMicros"> & { readonly requests?: number };

function parseOutput(output: string): Parsed {
  return output.trimStart().startsWith("{") ? parseLoadJson(output) : parseBenchmark(output);
}

function parseLoadJson(output: string): Parsed {
  const line = JSON.parse(output) as Record<string, number>;
  if (line["failed"] !== 0) throw new Error(`${line["failed"]} requests failed`);
  const milliseconds = (name: string): number => line[name]! * 1000;
  return {
    requests: line["requests"]!,
    requestsPerSecond: line["rate"]!,
    p50Ms: milliseconds("p50"),
    p99Ms: milliseconds("p99"),
    maxMs: milliseconds("max"),
  };
}

/** Parses the output of etcd's `benchmark --precise`. The result is in the last summary. */
function parseBenchmark(text: string): Parsed {
  // Omitting the first letter matches both "Summary:" and "summary:".
  const output = text.slice(text.lastIndexOf("ummary:"));
  const number = (pattern: RegExp): number => {
    const found = pattern.exec(output);
    if (found === null) throw new Error(`no ${pattern} in the output of benchmark:\n${output}`);
    return Number(found[1]);
  };
  if (/Error distribution/.test(output)) throw new Error(`requests failed:\n${output}`);
  return {
    requestsPerSecond: number(/Requests\/sec:\s+([\d.e+-]+)/),
    p50Ms: number(/50% in ([\d.e+-]+) secs/) * 1000,
    p99Ms: number(/99% in ([\d.e+-]+) secs/) * 1000,
    maxMs: number(/Slowest:\s+([\d.e+-]+) secs/) * 1000,
  };
}

export function capture(
  binary: string,
  args: readonly string[],
  timeoutMs: number = LOAD_TIMEOUT_MS,
): Promise<string> {
  return new Promise((resolve, reject) => {
    const child = spawn(binary, args, { stdio: ["ignore", "pipe", "pipe"] });
    let output = "";
    let errors = "";
    child.stdout.on("data", (chunk: Buffer) => {
      output += chunk.toString();
    });
    child.stderr.on("data", (chunk: Buffer) => {
      errors += chunk.toString();
    });
    const timer = setTimeout(() => child.kill("SIGKILL"), timeoutMs);
    child.once("error", reject);
    child.once("close", (status) => {
      clearTimeout(timer);
      if (status === 0) resolve(output);
      else reject(new Error(`${binary} ${args.join(" ")} exited with ${status}\n${errors}`));
    });
  });
}

export function median(values: readonly number[]): number {
  const sorted = [...values].sort((a, b) => a - b);
  const middle = sorted.length >> 1;
  return sorted.length % 2 === 1 ? sorted[middle]! : (sorted[middle - 1]! + sorted[middle]!) / 2;
}
