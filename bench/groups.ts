// The groups of benchmarks that `npm run bench` can run. README.md describes each of them.

import type { Bench, Row } from "./analysis/rows.ts";
import type { Certificate } from "./harness/servers.ts";
import { measureBusyHost } from "./measure/busy-host.ts";
import { measureCli } from "./measure/cli.ts";
import {
  measureCatchUp,
  measureCluster,
  measureFailover,
  measureHighRtt,
} from "./measure/cluster.ts";
import {
  measureCpuLimits,
  measureFirstPuts,
  measureIndexRebuild,
  measureNewCluster,
} from "./measure/cold.ts";
import { measureContention } from "./measure/contention.ts";
import { measureFeatures } from "./measure/features.ts";
import { measureIdle } from "./measure/idle.ts";
import { measureKubernetes } from "./measure/kubernetes.ts";
import { measureKubernetesMix } from "./measure/kubernetes-mix.ts";
import { measureObjects } from "./measure/kubernetes-objects.ts";
import { measureLargeDatabase } from "./measure/large-database.ts";
import { measureLeases } from "./measure/leases.ts";
import {
  measureDefragmentation,
  measureMillionKeys,
  measureParallelReads,
  measureReads,
  measureRevisions,
} from "./measure/maintenance.ts";
import { measureMemory } from "./measure/memory.ts";
import { measureRetention } from "./measure/retention.ts";
import { measureFloods } from "./measure/security.ts";
import { measureScenarios } from "./measure/single-member.ts";
import { measureExpensiveRequests, measureStalls } from "./measure/stalls.ts";
import { measureOverload, measureSustained } from "./measure/sustained.ts";
import { measureWatchers } from "./measure/watch.ts";

export interface Group {
  readonly name: string;
  /** `args` are the arguments of `npm run bench`, without the options that take a value. */
  measure(bench: Bench, certificate: Certificate, args: readonly string[]): Promise<Row[]>;
  /** The duration on two cores. RESULTS.md has exactly the groups that state one. */
  readonly usualSeconds?: number;
  /** The group's defaults for `Bench`. */
  readonly rounds?: number;
  readonly seconds?: number;
  /** True if it preloads a module or compares with Node.js, which a release binary cannot do. */
  readonly usesSourceBuild?: true;
}

export interface GroupRequest {
  readonly name: string;
  readonly bench: Bench;
  readonly certificate: Certificate;
  readonly args: readonly string[];
}

const scenarios = (name: string): Group => ({
  name,
  measure: (bench, certificate) => measureScenarios(bench, name, certificate),
});

/** The arguments after "features" are patterns. Without any, all features match. */
function featureFilter(args: readonly string[]): RegExp {
  const patterns = args.slice(args.indexOf("features") + 1 || args.length);
  return new RegExp(patterns.filter((arg) => !arg.startsWith("--")).join("|"));
}

/** In the order in which they run, which is also the order of the rows in RESULTS.md. */
export const GROUPS: readonly Group[] = [
  { name: "idle", measure: measureIdle, usualSeconds: 130 },
  // At a fixed rate, a round needs more time to collect enough requests.
  { name: "kubernetes-mix", measure: measureKubernetesMix, seconds: 7, usualSeconds: 250 },
  { name: "objects-single", measure: measureObjects("single"), usualSeconds: 150 },
  { name: "objects-cluster", measure: measureObjects("cluster"), usualSeconds: 160 },
  { name: "objects-latency", measure: measureObjects("latency"), usualSeconds: 90 },
  { ...scenarios("requests"), usualSeconds: 110 },
  { name: "replication", measure: measureCluster, usualSeconds: 110 },
  { ...scenarios("watch-fanout"), usualSeconds: 30 },
  { name: "first-puts", measure: measureFirstPuts, usualSeconds: 20 },
  { name: "new-cluster", measure: measureNewCluster, usualSeconds: 40 },
  { name: "cpu-limits", measure: measureCpuLimits, rounds: 1, usualSeconds: 70 },
  { name: "busy-host", measure: measureBusyHost, rounds: 3, usualSeconds: 150 },
  { name: "failover", measure: measureFailover, usualSeconds: 30 },
  { name: "catch-up", measure: measureCatchUp, usualSeconds: 400 },
  { name: "defragmentation", measure: measureDefragmentation, rounds: 3, usualSeconds: 60 },
  { name: "large-database", measure: measureLargeDatabase, rounds: 1, usualSeconds: 1100 },
  { name: "contention", measure: measureContention, usualSeconds: 210 },
  { name: "floods", measure: measureFloods, usualSeconds: 60 },
  { name: "expensive-requests", measure: measureExpensiveRequests, usualSeconds: 70 },
  { name: "overload", measure: measureOverload, usualSeconds: 140 },
  {
    name: "features",
    measure: (bench, _, args) => measureFeatures(bench, featureFilter(args)),
    rounds: 3,
    usualSeconds: 600,
  },

  ...["tls", "auth", "watch-latency", "keep-alive"].map(scenarios),
  { name: "watchers", measure: measureWatchers },
  { name: "lease-expiry", measure: measureLeases },
  { name: "latency", measure: measureHighRtt },
  { name: "memory", measure: measureMemory },
  { name: "million", measure: measureMillionKeys },
  { name: "revisions", measure: measureRevisions },
  { name: "index-rebuild", measure: measureIndexRebuild },
  { name: "reads", measure: measureReads },
  { name: "parallel-reads", measure: measureParallelReads },
  { name: "retention", measure: measureRetention },
  { name: "stalls", measure: measureStalls, usesSourceBuild: true },
  { name: "cli", measure: measureCli, usesSourceBuild: true },
  { name: "kubernetes", measure: (bench, _, args) => measureKubernetes(bench, args) },
  { name: "sustained", measure: measureSustained },
];

export const REPORT_GROUPS: readonly Group[] = GROUPS.filter(
  ({ usualSeconds }) => usualSeconds !== undefined,
);
