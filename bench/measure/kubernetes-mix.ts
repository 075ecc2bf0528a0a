// Measures three members with mutual TLS under the writes of a Kubernetes cluster of 5,000 nodes,
// the largest size that Kubernetes supports. The rates are a fifth of those in the scale report of
// NVIDIA's NVSentinel, which simulated 25,000 nodes on EKS, because the full rates overload etcd on
// two cores. The sizes are typical of production clusters (NVIDIA/NVSentinel#1705, KEP-6264).

import { type Bench, type Row, rowsFor } from "../analysis/rows.ts";
import {
  alternateMix,
  costRows,
  LEASES,
  type MixSample,
  NODES,
  QUOTA_FLAG,
  type Resource,
  warmUpCluster,
} from "../harness/api-servers.ts";
import { BenchCluster } from "../harness/cluster-servers.ts";
import { median } from "../harness/loads.ts";
import { type Certificate, KINDS, type ServerKind, withBothServers } from "../harness/servers.ts";

const WORKLOAD = "Kubernetes with 5,000 nodes, mutual TLS";
/** About the number of resource types that an API server without CRDs watches. */
const RESOURCE_TYPES = 60;

const WRITTEN: readonly Resource[] = [
  { ...LEASES, rate: 223, objects: 5000 },
  { ...NODES, rate: 20 },
  { name: "pods", rate: 8, valueBytes: 10_000, objects: 2000 },
  { name: "events", rate: 5, valueBytes: 1000, objects: 0 },
];

const ONLY_WATCHED = Array.from(
  { length: RESOURCE_TYPES - WRITTEN.length },
  (_, index): Resource => ({ name: `type-${index}`, rate: 0, valueBytes: 0, objects: 0 }),
);

export async function measureKubernetesMix(bench: Bench, tls: Certificate): Promise<Row[]> {
  const resources = [...WRITTEN, ...ONLY_WATCHED];
  const start = (kind: ServerKind) =>
    BenchCluster.start(kind, bench.binaries, { tls, flags: [QUOTA_FLAG] });
  const rounds = await withBothServers(start, async (clusters) => {
    for (const kind of KINDS) await warmUpCluster(bench, clusters[kind]);
    process.stderr.write(`${WORKLOAD} …\n`);
    return alternateMix(bench, clusters, resources);
  });
  const row = rowsFor(WORKLOAD);
  const medianOf = (field: keyof MixSample) => (kind: ServerKind) =>
    median(rounds[kind].map((sample) => sample[field]));
  return [
    ...costRows(WORKLOAD, resources, rounds),
    row("p50 write latency", "ms", medianOf("p50Ms")),
    row("p99 write latency", "ms", medianOf("p99Ms")),
    row("p50 watch delay", "ms", medianOf("watchP50Ms")),
    row("p99 watch delay", "ms", medianOf("watchP99Ms")),
  ];
}
