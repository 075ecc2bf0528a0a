// Saturates a cluster with one kind of request that Kubernetes API servers send
// (load/kubernetes.go). Values are large, travel over mutual TLS, and are written with
// compare-and-swap transactions and watched. kubernetes-mix.ts has their traffic at real rates.
//
// For each topology, an etcd cluster and a Quorate cluster are started and warmed up once. The
// rounds then alternate between the two clusters, and the cluster that is not measured is idle.

import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { apiServerFlags, QUOTA_FLAG } from "../harness/api-servers.ts";
import { BenchCluster } from "../harness/cluster-servers.ts";
import { alternate, capture } from "../harness/loads.ts";
import {
  type Certificate,
  KINDS,
  type ServerKind,
  untilIdle,
  withBothServers,
} from "../harness/servers.ts";

/** For each workload. */
const WARM_UP_SECONDS = 3;

interface Workload {
  readonly name: string;
  readonly operation: "update" | "list";
  readonly valueBytes: number;
  /** The number of objects that exist before the workload starts. */
  readonly objects: number;
  /** The number of concurrent requests. */
  readonly clients: number;
  /** Kubernetes up to 1.37 watches with `prev_kv`. */
  readonly watchesPrevKv?: true;
  /** The target for one member: Quorate's CPU time per request divided by etcd's. */
  readonly maxCpuRatio: number;
}

const PODS = { operation: "update", valueBytes: 10_000, objects: 5000, clients: 100 } as const;

const SMALL: Workload = { ...PODS, name: "Update, 500 B", valueBytes: 500, maxCpuRatio: 0.15 };
const MEDIUM: Workload = { ...PODS, name: "Update, 10 KB", maxCpuRatio: 0.35 };
const PREV_KV: Workload = { ...MEDIUM, name: "Update, 10 KB, prev_kv", watchesPrevKv: true };
const LARGE: Workload = {
  ...PODS,
  name: "Update, 100 KB",
  valueBytes: 100_000,
  objects: 500,
  clients: 20,
  maxCpuRatio: 0.45,
};
const LIST: Workload = {
  ...PODS,
  name: "List of 500 × 10 KB",
  operation: "list",
  clients: 4,
  maxCpuRatio: 0.5,
};

const WORKLOADS: readonly Workload[] = [SMALL, MEDIUM, PREV_KV, LARGE, LIST];

interface Topology {
  readonly name: string;
  readonly members: number;
  readonly rttMs: number;
  readonly workloads: readonly Workload[];
}

const TOPOLOGIES: Readonly<Record<"single" | "cluster" | "latency", Topology>> = {
  single: { name: "1 member", members: 1, rttMs: 0, workloads: WORKLOADS },
  cluster: { name: "3 members", members: 3, rttMs: 0, workloads: WORKLOADS },
  latency: { name: "3 members, 20 ms RTT", members: 3, rttMs: 20, workloads: [MEDIUM, LARGE] },
};

type Sample = Record<"rate" | "p99Ms" | "cpuMicros" | "mainThreadMicros" | "peakMegabytes", number>;

export function measureObjects(
  topology: keyof typeof TOPOLOGIES,
): (bench: Bench, tls: Certificate) => Promise<Row[]> {
  const { name, members, rttMs, workloads } = TOPOLOGIES[topology];
  return (bench, tls) => {
    const options = { members, rttMs, tls, flags: [QUOTA_FLAG] };
    const start = (kind: ServerKind) => BenchCluster.start(kind, bench.binaries, options);
    return withBothServers(start, async (clusters) => {
      process.stderr.write(`${name}, warm-up …\n`);
      const warmUp = { ...bench, seconds: WARM_UP_SECONDS * bench.scale };
      for (const workload of workloads) {
        for (const kind of KINDS) await measure(warmUp, clusters[kind], workload);
      }
      const rows: Row[] = [];
      for (const workload of workloads) {
        process.stderr.write(`${workload.name}, ${name} …\n`);
        const samplesOf = await alternate(bench.rounds, (kind) =>
          measure(bench, clusters[kind], workload),
        );
        const row = rowsFor(`${workload.name}, ${name}`);
        const maxRatio = members === 1 ? workload.maxCpuRatio : undefined;
        rows.push(
          row("throughput", "ops/s", samplesOf("rate")),
          row("CPU per request", "µs", samplesOf("cpuMicros"), { maxRatio }),
          row("main-thread CPU", "µs", { ...samplesOf("mainThreadMicros"), stock: Number.NaN }),
          row("p99 latency", "ms", samplesOf("p99Ms")),
          row("peak RSS", "MB", samplesOf("peakMegabytes")),
        );
      }
      return rows;
    });
  };
}

async function measure(
  bench: Bench,
  cluster: BenchCluster,
  { operation, valueBytes, objects, clients, watchesPrevKv }: Workload,
): Promise<Sample> {
  cluster.resetPeakBytes();
  const output = await capture(bench.tools.load, [
    `kube-${operation}`,
    ...apiServerFlags(cluster),
    `--prefix=/registry/pods-${objects}x${valueBytes}/`,
    `--val-size=${valueBytes}`,
    `--keys=${objects}`,
    `--clients=${clients}`,
    `--prev-kv=${watchesPrevKv === true}`,
    `--seconds=${bench.seconds}`,
  ]);
  const peakMegabytes = cluster.peakBytes() / 1e6;
  // The compaction at the end of the load must not run into the next measurement.
  await untilIdle(cluster);
  return { ...JSON.parse(output), peakMegabytes };
}
