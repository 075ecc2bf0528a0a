// Sends the writes of three Kubernetes API servers to a cluster at fixed rates (load/mix.go).

import { type Bench, type Row, rowsFor, SHORTFALL } from "../analysis/rows.ts";
import type { BenchCluster } from "./cluster-servers.ts";
import { alternate, capture, type SamplesOf } from "./loads.ts";
import { KINDS, type ServerKind, untilIdle } from "./servers.ts";

const API_SERVERS = 3;
/** The largest quota that Kubernetes recommends. Neither server comes close to it. */
export const QUOTA_FLAG: string = `--quota-backend-bytes=${8 * 2 ** 30}`;

/** A type of object. Each API server has one connection and one watch for it. */
export interface Resource {
  readonly name: string;
  /** Writes per second, of all API servers together. With 0, the resource is only watched. */
  readonly rate: number;
  readonly valueBytes: number;
  /** The number of objects, which are updated in rotation. With 0, every write creates one. */
  readonly objects: number;
}

export const LEASES: Resource = { name: "leases", rate: 1115, valueBytes: 900, objects: 25_000 };

/** The result of one round. A core is one second of CPU time per second. */
export interface MixSample {
  /** Acknowledged writes per second. */
  readonly rate: number;
  readonly serverCores: number;
  readonly generatorCores: number;
  readonly p50Ms: number;
  readonly p99Ms: number;
  /** From the time at which a write was due until an API server received its event. */
  readonly watchP50Ms: number;
  readonly watchP99Ms: number;
}

const WARM_UP_UPDATES = 30_000;
const WARM_UP_STEP_SECONDS = 3;

/** Returns the flags with which a `kube-*` load connects to `cluster` and reads its CPU time. */
export function apiServerFlags({ endpoints, pids, tls }: BenchCluster): string[] {
  const flags = [
    `--endpoint=${endpoints.join()}`,
    `--pids=${pids.join()}`,
    `--conns=${API_SERVERS}`,
  ];
  if (tls === undefined) return flags;
  return [...flags, `--cacert=${tls.certFile}`, `--cert=${tls.certFile}`, `--key=${tls.keyFile}`];
}

/**
 * Updates leases at an unlimited rate, and then at their normal rate, because V8 also has to
 * optimize the code that only runs when writes are not batched.
 */
export async function warmUpCluster(bench: Bench, cluster: BenchCluster): Promise<void> {
  process.stderr.write(`warm-up, ${cluster.kind} …\n`);
  for (let updates = 0; updates < WARM_UP_UPDATES * bench.scale; ) {
    const output = await capture(bench.tools.load, [
      "kube-update",
      ...apiServerFlags(cluster),
      `--prefix=/registry/${LEASES.name}/`,
      `--val-size=${LEASES.valueBytes}`,
      `--keys=${LEASES.objects}`,
      `--seconds=${WARM_UP_STEP_SECONDS}`,
    ]);
    updates += (JSON.parse(output) as { rate: number }).rate * WARM_UP_STEP_SECONDS;
  }
  await runMix({ ...bench, seconds: WARM_UP_STEP_SECONDS }, cluster, [LEASES]);
}

/** Alternates between the clusters. An additional first round creates the objects and warms up. */
export async function alternateMix(
  bench: Bench,
  clusters: Record<ServerKind, BenchCluster>,
  resources: readonly Resource[],
): Promise<SamplesOf<MixSample>> {
  const warmUp = { ...bench, seconds: Math.min(bench.seconds, WARM_UP_STEP_SECONDS) };
  for (const kind of KINDS) await runMix(warmUp, clusters[kind], resources);
  return alternate(bench.rounds, async (kind) => {
    const sample = await runMix(bench, clusters[kind], resources);
    process.stderr.write(`  ${kind.padEnd(8)}${describe(sample)}\n`);
    return sample;
  });
}

async function runMix(
  { tools, seconds }: Bench,
  cluster: BenchCluster,
  resources: readonly Resource[],
): Promise<MixSample> {
  const output = await capture(tools.load, [
    "kube-mix",
    ...apiServerFlags(cluster),
    `--resources=${JSON.stringify(resources)}`,
    `--seconds=${seconds}`,
  ]);
  await untilIdle(cluster);
  return JSON.parse(output) as MixSample;
}

function describe({ rate, serverCores, generatorCores, p50Ms, p99Ms }: MixSample): string {
  return [
    `${rate.toFixed(0)} writes/s`,
    `${((serverCores / rate) * 1e6).toFixed(0)} µs each`,
    `${serverCores.toFixed(2)} cores (generator: ${generatorCores.toFixed(2)})`,
    `p50 ${p50Ms.toFixed(1)} ms`,
    `p99 ${p99Ms.toFixed(1)} ms`,
  ].join(", ");
}

/**
 * Returns the CPU time per write, and how far each server fell short of the offered rate. Both are
 * means over all rounds, because a median would omit periodic work such as garbage collection.
 */
export function costRows(
  workload: string,
  resources: readonly Resource[],
  samplesOf: SamplesOf<MixSample>,
  maxCpuRatio?: number,
): Row[] {
  const offeredRate = resources.reduce((sum, { rate }) => sum + rate, 0);
  const mean = (kind: ServerKind, field: keyof MixSample): number =>
    samplesOf(field)[kind].reduce((sum, value, _, { length }) => sum + value / length, 0);
  const cpuMicros = (kind: ServerKind) => (mean(kind, "serverCores") / mean(kind, "rate")) * 1e6;
  const shortfallPercent = (kind: ServerKind) =>
    Math.max(0, Math.floor(100 * (1 - mean(kind, "rate") / offeredRate)));
  const cpuMicrosByRound = (kind: ServerKind) =>
    samplesOf("serverCores")[kind].map((cores, at) => (cores / samplesOf("rate")[kind][at]!) * 1e6);
  const row = rowsFor(workload);
  const cpuRow = row("CPU per write", "µs", cpuMicros, { maxRatio: maxCpuRatio });
  const { spread } = row("CPU per write", "µs", cpuMicrosByRound);
  return [
    { ...cpuRow, ...(spread && { spread }) },
    row(SHORTFALL.metric, "%", shortfallPercent, { max: SHORTFALL.maxPercent }),
  ];
}
