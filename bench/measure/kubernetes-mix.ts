// Measures three members with mutual TLS under the writes of a Kubernetes cluster of 5,000 nodes,
// the largest size that Kubernetes supports. The rates are a fifth of those in the scale report of
// NVIDIA's NVSentinel, which simulated 25,000 nodes on EKS, because the full rates overload etcd on
// two cores. The sizes are typical of production clusters (NVIDIA/NVSentinel#1705, KEP-6264).
//
// The same members first receive the light load of a small cluster. There is little batching at
// that rate, so wakeups dominate the CPU time.

import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import {
  alternateMix,
  costRows,
  LEASES,
  QUOTA_FLAG,
  type Resource,
  warmUpCluster,
} from "../harness/api-servers.ts";
import { BenchCluster } from "../harness/cluster-servers.ts";
import { type Certificate, KINDS, type ServerKind, withBothServers } from "../harness/servers.ts";

const WORKLOAD = "Kubernetes with 5,000 nodes, mutual TLS";
/** About the number of resource types that an API server without CRDs watches. */
const RESOURCE_TYPES = 60;

const LIGHT_WORKLOAD = "20 updates/s of 2 KB, mutual TLS";
const LIGHT: readonly Resource[] = [
  { name: "configmaps", rate: 20, valueBytes: 2000, objects: 100 },
];
/** It has no row for tail latency, so shorter rounds are enough. */
const MAX_LIGHT_ROUND_SECONDS = 3;

const WRITTEN: readonly Resource[] = [
  { ...LEASES, rate: 223, objects: 5000 },
  { name: "minions", rate: 20, valueBytes: 55_000, objects: 1000 },
  { name: "pods", rate: 8, valueBytes: 10_000, objects: 2000 },
  { name: "events", rate: 5, valueBytes: 1000, objects: 0 },
];

const ONLY_WATCHED = Array.from(
  { length: RESOURCE_TYPES - WRITTEN.length },
  (_, index): Resource => ({ name: `type-${index}`, rate: 0, valueBytes: 0, objects: 0 }),
);

export function measureKubernetesMix(bench: Bench, tls: Certificate): Promise<Row[]> {
  const resources = [...WRITTEN, ...ONLY_WATCHED];
  const start = (kind: ServerKind) =>
    BenchCluster.start(kind, bench.binaries, { tls, flags: [QUOTA_FLAG] });
  return withBothServers(start, async (clusters) => {
    for (const kind of KINDS) await warmUpCluster(bench, clusters[kind]);
    process.stderr.write(`${LIGHT_WORKLOAD} …\n`);
    const seconds = Math.min(bench.seconds, MAX_LIGHT_ROUND_SECONDS);
    const light = await alternateMix({ ...bench, seconds }, clusters, LIGHT);
    process.stderr.write(`${WORKLOAD} …\n`);
    const samplesOf = await alternateMix(bench, clusters, resources);
    const row = rowsFor(WORKLOAD);
    return [
      ...costRows(LIGHT_WORKLOAD, LIGHT, light, /* maxCpuRatio */ 0.8),
      ...costRows(WORKLOAD, resources, samplesOf),
      row("p50 write latency", "ms", samplesOf("p50Ms")),
      row("p99 write latency", "ms", samplesOf("p99Ms")),
      row("p50 watch delay", "ms", samplesOf("watchP50Ms")),
      row("p99 watch delay", "ms", samplesOf("watchP99Ms")),
    ];
  });
}
