// Measures what three members cost when they are idle or far from saturation, as most production
// clusters are. There is little batching at these rates, so wakeups dominate the CPU time.
//
// All rows except `idle-tls` share one warmed-up cluster of each kind. The idle rows come last and
// run side by side, because idle clusters hardly disturb each other.

import { setTimeout as sleep } from "node:timers/promises";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import {
  alternateMix,
  costRows,
  LEASES,
  NODES,
  QUOTA_FLAG,
  type Resource,
  warmUpCluster,
} from "../harness/api-servers.ts";
import { BenchCluster } from "../harness/cluster-servers.ts";
import { type Certificate, KINDS, type ServerKind, withBothServers } from "../harness/servers.ts";

export interface RealLoadOptions {
  /** The names of the rows to measure. The default is all. */
  readonly rows: readonly string[] | undefined;
  /** How long a cluster is idle before an idle row measures it. */
  readonly ageSeconds: number;
}

/** Long enough for periodic work, and for the 10 ms resolution of a process's CPU time. */
const IDLE_WINDOW_SECONDS = 60;

interface UpdateLoad {
  readonly name: string;
  readonly workload: string;
  readonly resource: Resource;
  readonly maxCpuRatio: number;
}

/** The largest values come last, so that the garbage they leave does not count for another row. */
const UPDATE_LOADS: readonly UpdateLoad[] = [
  {
    name: "900b",
    workload: "1,000 updates/s of 900 B",
    resource: { ...LEASES, rate: 1000 },
    maxCpuRatio: 0.6,
  },
  {
    name: "2kb",
    workload: "20 updates/s of 2 KB",
    resource: { name: "configmaps", rate: 20, valueBytes: 2000, objects: 100 },
    maxCpuRatio: 0.8,
  },
  {
    name: "55kb",
    workload: "100 updates/s of 55 KB",
    resource: { ...NODES, rate: 100 },
    maxCpuRatio: 0.75,
  },
];

const ROW_NAMES = [...UPDATE_LOADS.map(({ name }) => name), "idle-warm", "idle-tls"];

type Clusters = Record<ServerKind, BenchCluster>;

/** @throws Error if a row is unknown or the age is not positive */
export async function measureRealLoads(
  bench: Bench,
  { rows: names = ROW_NAMES, ageSeconds }: RealLoadOptions,
  peerTls: Certificate,
): Promise<Row[]> {
  const unknown = names.find((name) => !ROW_NAMES.includes(name));
  if (unknown !== undefined) throw new Error(`unknown row ${unknown}; use ${ROW_NAMES.join(", ")}`);
  if (!(ageSeconds > 0)) throw new Error("--age needs a positive number of seconds");
  const measureTls = async (): Promise<Row[]> =>
    names.includes("idle-tls") ? measureIdleWithTls(bench, ageSeconds, peerTls) : [];
  if (names.every((name) => name === "idle-tls")) return measureTls();

  const start = (kind: ServerKind) =>
    BenchCluster.start(kind, bench.binaries, { flags: [QUOTA_FLAG] });
  return withBothServers(start, async (clusters) => {
    for (const kind of KINDS) await warmUpCluster(bench, clusters[kind]);
    const rows: Row[] = [];
    for (const { name, workload, resource, maxCpuRatio } of UPDATE_LOADS) {
      if (!names.includes(name)) continue;
      process.stderr.write(`${workload} …\n`);
      const rounds = await alternateMix(bench, clusters, [resource]);
      rows.push(...costRows(workload, [resource], rounds, maxCpuRatio));
    }
    const idleRows = await Promise.all([
      names.includes("idle-warm") ? measureIdleAfterWrites(clusters, ageSeconds) : [],
      measureTls(),
    ]);
    return [...rows, ...idleRows.flat()];
  });
}

async function measureIdleAfterWrites(clusters: Clusters, ageSeconds: number): Promise<Row[]> {
  const workload = `Idle for ${formatAge(ageSeconds)} after writes`;
  process.stderr.write(`${workload} …\n`);
  const cpuMs = await idleCpuMs(clusters, ageSeconds);
  return [rowsFor(workload)("CPU per second", "ms", cpuMs, { maxRatio: 0.8 })];
}

function measureIdleWithTls(
  { binaries }: Bench,
  ageSeconds: number,
  peerTls: Certificate,
): Promise<Row[]> {
  const workload = `Idle for ${formatAge(ageSeconds)} after startup, peer TLS`;
  process.stderr.write(`${workload} …\n`);
  const row = rowsFor(workload);
  const start = (kind: ServerKind) => BenchCluster.start(kind, binaries, { peerTls });
  return withBothServers(start, async (clusters) => [
    row("CPU per second", "ms", await idleCpuMs(clusters, ageSeconds), { maxRatio: 1 }),
    row("RSS", "MB", (kind) => clusters[kind].residentBytes() / 1e6, { maxRatio: 2 }),
  ]);
}

/** Waits for `ageSeconds`, and then measures each cluster's CPU milliseconds per second. */
async function idleCpuMs(
  { stock, quorate }: Clusters,
  ageSeconds: number,
): Promise<Record<ServerKind, number>> {
  await sleep(1000 * ageSeconds);
  const windowSeconds = Math.min(IDLE_WINDOW_SECONDS, ageSeconds);
  const measure = async (cluster: BenchCluster): Promise<number> => {
    const before = cluster.cpuSeconds();
    await sleep(1000 * windowSeconds);
    // A member that has exited uses no CPU time, which would look like a good result.
    const exited = cluster.members.find(({ isRunning }) => !isRunning);
    if (exited !== undefined) throw new Error(`a member of ${cluster.kind} exited:\n${exited.log}`);
    return (1000 * (cluster.cpuSeconds() - before)) / windowSeconds;
  };
  const [stockMs, quorateMs] = await Promise.all([measure(stock), measure(quorate)]);
  return { stock: stockMs, quorate: quorateMs };
}

function formatAge(seconds: number): string {
  return seconds % 60 === 0 ? `${seconds / 60} min` : `${seconds} s`;
}
