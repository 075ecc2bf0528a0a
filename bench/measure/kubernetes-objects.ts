// Saturates a cluster with one kind of request that Kubernetes API servers send
// (load/kubernetes.go). Values are large, travel over mutual TLS, and are written with
// compare-and-swap transactions and watched. kubernetes-mix.ts has their traffic at real rates.
//
// For each topology, an etcd cluster and a Quorate cluster are started and warmed up once. The
// rounds then alternate between the two clusters, and the cluster that is not measured is idle.

import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { connect } from "node:tls";
import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import { API_SERVERS, apiServerFlags, QUOTA_FLAG } from "../harness/api-servers.ts";
import { BenchCluster } from "../harness/cluster-servers.ts";
import { capture, median } from "../harness/loads.ts";
import {
  type Certificate,
  KINDS,
  type ServerKind,
  startBareServer,
  untilIdle,
  withBothServers,
} from "../harness/servers.ts";

const BARE_PORT = 26800;
const PAGE_OBJECTS = 500;
/** The duration of each workload in the warm-up round. */
const WARM_UP_SECONDS = 3;

interface Workload {
  readonly name: string;
  readonly operation: "update" | "create" | "list";
  readonly valueBytes: number;
  /** The number of objects that exist before the workload starts. */
  readonly objects: number;
  /** The number of concurrent requests. */
  readonly clients: number;
  /** The target for one member: Quorate's CPU time per request divided by etcd's. */
  readonly maxCpuRatio: number;
}

const PODS = { operation: "update", valueBytes: 10_000, objects: 5000, clients: 100 } as const;

const WORKLOADS: readonly Workload[] = [
  { ...PODS, name: "Update, 500 B", valueBytes: 500, maxCpuRatio: 0.15 },
  { ...PODS, name: "Update, 10 KB", maxCpuRatio: 0.28 },
  { ...PODS, name: "Create, 10 KB", operation: "create", objects: 0, maxCpuRatio: 0.35 },
  {
    ...PODS,
    name: "Update, 100 KB",
    valueBytes: 100_000,
    objects: 500,
    clients: 20,
    maxCpuRatio: 0.45,
  },
  { ...PODS, name: "List of 500 × 10 KB", operation: "list", clients: 4, maxCpuRatio: 0.45 },
];

interface Topology {
  readonly name: string;
  /** The argument of `npm run bench` that selects only this topology. */
  readonly group: string;
  readonly members: number;
  readonly rttMs: number;
}

export const TOPOLOGIES: readonly Topology[] = [
  { name: "1 member", group: "objects-single", members: 1, rttMs: 0 },
  { name: "3 members", group: "objects-cluster", members: 3, rttMs: 0 },
  { name: "3 members, 20 ms RTT", group: "objects-latency", members: 3, rttMs: 20 },
];

type Sample = Record<"rate" | "p99Ms" | "cpuMicros" | "mainThreadMicros" | "peakMegabytes", number>;

export async function measureKubernetesObjects(
  bench: Bench,
  topology: Topology,
  tls: Certificate,
): Promise<Row[]> {
  const samples = WORKLOADS.map((): Record<ServerKind, Sample[]> => ({ stock: [], quorate: [] }));
  const options = { ...topology, tls, flags: [QUOTA_FLAG] };
  const start = (kind: ServerKind) => BenchCluster.start(kind, bench.binaries, options);
  await withBothServers(start, async (clusters) => {
    for (let round = 0; round <= bench.rounds; round++) {
      for (const kind of KINDS) {
        const phase = round === 0 ? "warm-up" : `round ${round}`;
        process.stderr.write(`Kubernetes objects, ${topology.name}, ${phase}, ${kind} …\n`);
        const seconds = round === 0 ? WARM_UP_SECONDS : bench.seconds;
        for (const [index, workload] of WORKLOADS.entries()) {
          const sample = await measure({ ...bench, seconds }, clusters[kind], workload);
          if (round > 0) samples[index]![kind].push(sample);
        }
      }
    }
  });
  const rows: Row[] = [];
  const isSingle = topology.members === 1;
  for (const [index, workload] of WORKLOADS.entries()) {
    const row = rowsFor(`${workload.name}, ${topology.name}`);
    const medianOf = (field: keyof Sample) => (kind: ServerKind) =>
      median(samples[index]![kind].map((sample) => sample[field]));
    const onlyQuorate = (quorate: number) => ({ stock: Number.NaN, quorate });
    rows.push(
      row("throughput", "ops/s", medianOf("rate")),
      row("CPU per request", "µs", medianOf("cpuMicros"), {
        maxRatio: isSingle ? workload.maxCpuRatio : undefined,
      }),
      row("main-thread CPU", "µs", onlyQuorate(medianOf("mainThreadMicros")("quorate"))),
      row("p99 latency", "ms", medianOf("p99Ms")),
      row("peak RSS", "MB", medianOf("peakMegabytes")),
    );
    if (isSingle) {
      const micros = await measureBare(bench, workload, tls);
      rows.push(row("CPU of a bare Node.js server", "µs", onlyQuorate(micros)));
    }
  }
  return rows;
}

async function measure(
  bench: Bench,
  cluster: BenchCluster,
  { operation, valueBytes, objects, clients }: Workload,
): Promise<Sample> {
  cluster.resetPeakBytes();
  const output = await capture(bench.tools.load, [
    `kube-${operation}`,
    ...apiServerFlags(cluster),
    `--prefix=/registry/pods-${objects}x${valueBytes}/`,
    `--val-size=${valueBytes}`,
    `--keys=${objects}`,
    `--clients=${clients}`,
    `--seconds=${bench.seconds}`,
  ]);
  const peakMegabytes = cluster.peakBytes() / 1e6;
  // The compaction at the end of the load must not run into the next measurement.
  await untilIdle(cluster);
  return { ...JSON.parse(output), peakMegabytes };
}

/**
 * Returns the CPU microseconds per request of a server that only moves the workload's bytes. It
 * reads each value from a TLS connection, syncs it to a file, and sends back as many bytes as the
 * watchers would receive. For a list, it only sends back one page of objects.
 */
async function measureBare(bench: Bench, workload: Workload, tls: Certificate): Promise<number> {
  const { operation, valueBytes, clients } = workload;
  const responseBytes = (operation === "list" ? PAGE_OBJECTS : API_SERVERS) * valueBytes;
  const isDurable = operation !== "list";
  const request = new Uint8Array(isDurable ? valueBytes : 1);
  const sizes = { requestBytes: request.length, responseBytes };
  const server = await startBareServer(bench.binaries, {
    port: BARE_PORT,
    isDurable,
    tls,
    ...sizes,
  });
  const socket = connect({ host: "127.0.0.1", port: BARE_PORT, ca: readFileSync(tls.certFile) });
  socket.setNoDelay();
  let [sent, receivedBytes] = [0, 0];
  const send = (): void => {
    const limit = Math.floor(receivedBytes / responseBytes) + clients;
    for (; sent < limit; sent++) socket.write(request);
  };
  send();
  socket.on("data", (bytes: Buffer) => {
    receivedBytes += bytes.length;
    send();
  });
  await sleep(1000 * bench.seconds);
  const [cpuBefore, sentBefore] = [server.cpuSeconds(), sent];
  await sleep(1000 * bench.seconds);
  const micros = ((server.cpuSeconds() - cpuBefore) / (sent - sentBefore)) * 1e6;
  socket.destroy();
  await server.stop();
  return micros;
}
