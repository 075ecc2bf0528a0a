// Entry point of `npm run bench [-- GROUP ...] [--rounds N] [--seconds S] [--binaries DIRECTORY]`.
// Builds etcd, the release binaries and the load generators, runs the selected benchmarks against
// etcd and Quorate on this host, prints the results, and updates results.tsv, RESULTS.md and the
// chart. README.md lists the groups, and RESULTS.md explains the method.

import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { cpus, tmpdir, totalmem } from "node:os";
import { join, resolve } from "node:path";
import { ETCD_VERSION } from "../src/base/etcd-version.ts";
import { TYPESCRIPT_ARGS } from "../tools/paths.ts";
import { hostArchitecture, runtimeFile } from "../tools/release/binaries.ts";
import { stockBinaries } from "../tools/stock.ts";
import {
  overloadedServers,
  renderMissedTargets,
  renderTable,
  updateReport,
} from "./analysis/report.ts";
import type { StoredRow } from "./analysis/results.ts";
import { type Bench, type Row, rowsFor } from "./analysis/rows.ts";
import { alternateLoads, warmUp } from "./harness/loads.ts";
import {
  buildTools,
  enableAuth,
  SCENARIOS,
  type Scenario,
  type Tools,
  USER,
} from "./harness/scenarios.ts";
import {
  type Binaries,
  type Certificate,
  KINDS,
  makeCertificate,
  type ServerKind,
  startServer,
  withBothServers,
} from "./harness/servers.ts";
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
import { measureCompaction } from "./measure/compaction.ts";
import { measureContention } from "./measure/contention.ts";
import { measureKubernetes } from "./measure/kubernetes.ts";
import { measureKubernetesMix } from "./measure/kubernetes-mix.ts";
import { measureKubernetesObjects, TOPOLOGIES } from "./measure/kubernetes-objects.ts";
import { measureLeases } from "./measure/leases.ts";
import {
  measureDefragmentation,
  measureMillionKeys,
  measureParallelReads,
  measureReads,
  measureRevisions,
} from "./measure/maintenance.ts";
import { measureMemory } from "./measure/memory.ts";
import { measureRealLoads, type RealLoadOptions } from "./measure/real-loads.ts";
import { measureRetention } from "./measure/retention.ts";
import { measureSecurity } from "./measure/security.ts";
import { measureStalls } from "./measure/stalls.ts";
import { measureSustained } from "./measure/sustained.ts";
import { measureWatch } from "./measure/watch.ts";

const PORT: Record<ServerKind, number> = { stock: 24790, quorate: 24890 };
const root = execFileSync("git", ["rev-parse", "--show-toplevel"]).toString().trim();
const SOURCE_BINARIES = join(root, "bin");

/** After 30,000 requests, Quorate still used 25% more CPU, because V8 was still optimizing. */
const WARM_UP_SECONDS = 4;

const DEFAULT_ROUND_SECONDS = 1.2;
/** At a fixed rate, a round needs more time to collect enough requests. */
const ROUND_SECONDS: Record<string, number> = { "real-loads": 3, "kubernetes-mix": 10 };

/** Arguments that select several groups. */
const SUITES: Record<string, readonly string[]> = {
  summary: ["real-loads", "kubernetes-mix", "objects-cluster", "first-puts"],
  headline: ["put", "txn", "range", "replication"],
  "kubernetes-objects": TOPOLOGIES.map(({ group }) => group),
  cold: ["first-puts", "new-cluster", "index-rebuild"],
  cluster: ["replication", "failover", "catch-up", "latency"],
  maintenance: ["reads", "parallel-reads", "million", "revisions", "defragmentation", "compaction"],
};

/** The rows of `real-loads` that the summary in RESULTS.md shows. */
const SUMMARY_LOADS = ["2kb", "idle-tls"];

/** Groups that run only when named, because they need extra tools, time or disk space. */
const OPT_IN_GROUPS = ["kubernetes", "sustained", "cpu-limits"];

/** These groups use the source build, because they preload a module or compare with Node.js. */
const SOURCE_GROUPS = ["cli", "stalls"];

/** A long benchmark yields its rows in batches, each of which may name a group of its own. */
type Benchmark = readonly [
  group: string,
  measure: (bench: Bench) => Promise<Row[]> | AsyncIterable<Row[]>,
];

function benchmarks(
  args: readonly string[],
  realLoads: RealLoadOptions,
  certificate: Certificate,
): Benchmark[] {
  return [
    ...SCENARIOS.map(
      (scenario): Benchmark => [scenario.group, (bench) => compare(bench, scenario, certificate)],
    ),
    ["replication", measureCluster],
    ...TOPOLOGIES.map(
      (topology): Benchmark => [
        topology.group,
        (bench) => measureKubernetesObjects(bench, topology, certificate),
      ],
    ),
    ["failover", measureFailover],
    ["catch-up", measureCatchUp],
    ["latency", measureHighRtt],
    ["real-loads", (bench) => measureRealLoads(bench, realLoads, certificate)],
    ["kubernetes-mix", (bench) => measureKubernetesMix(bench, certificate)],
    ["first-puts", measureFirstPuts],
    ["new-cluster", measureNewCluster],
    ["index-rebuild", measureIndexRebuild],
    ["cpu-limits", measureCpuLimits],
    ["cli", measureCli],
    ["watch", measureWatch],
    ["lease", measureLeases],
    ["security", (bench) => measureSecurity(bench, certificate)],
    ["memory", measureMemory],
    ["compaction", measureCompaction],
    ["retention", measureRetention],
    ["stalls", measureStalls],
    ["contention", (bench) => measureContention(bench, certificate)],
    ["reads", measureReads],
    ["parallel-reads", measureParallelReads],
    ["million", measureMillionKeys],
    ["revisions", measureRevisions],
    ["defragmentation", measureDefragmentation],
    ["kubernetes", (bench) => measureKubernetes(bench, args)],
    ["sustained", (bench) => measureSustained(bench, args, certificate)],
  ];
}

async function main(): Promise<void> {
  const args = process.argv.slice(2);
  if (args.includes("report")) return updateReport([]);
  const option = (name: string): string | undefined =>
    args.includes(name) ? args.splice(args.indexOf(name), 2)[1] : undefined;
  const rounds = Number(option("--rounds") ?? 5);
  const secondsOption = option("--seconds");
  const realLoads = {
    rows: option("--rows")?.split(",") ?? (args.includes("summary") ? SUMMARY_LOADS : undefined),
    ageSeconds: Number(option("--age") ?? 120),
  };
  let binariesDir = option("--binaries");
  const groups = args.flatMap((arg) => SUITES[arg] ?? [arg]);
  const directory = mkdtempSync(join(tmpdir(), "quorate-bench-"));
  try {
    const selected = benchmarks(args, realLoads, makeCertificate(directory)).filter(([group]) =>
      groups.length === 0 ? !OPT_IN_GROUPS.includes(group) : groups.includes(group),
    );
    if (selected.length === 0) throw new Error(`unknown benchmark group: ${args.join(" ")}`);
    const tools = buildTools(directory);
    const results: StoredRow[] = [];
    for (const [group, measure] of selected) {
      const isSource = SOURCE_GROUPS.includes(group);
      if (!isSource) binariesDir ??= buildRelease(join(directory, "release"));
      const binaries = binariesIn(isSource ? SOURCE_BINARIES : resolve(binariesDir!));
      const run = describeRun(binaries);
      const seconds = Number(secondsOption ?? ROUND_SECONDS[group] ?? DEFAULT_ROUND_SECONDS);
      const measured = measure({ binaries, tools, rounds, seconds });
      for await (const batch of measured instanceof Promise ? [measured] : measured) {
        const rows = batch.map((row) => ({ group, ...row, ...run }));
        // Save after each batch, so that an interrupted run keeps its results.
        updateReport(rows);
        results.push(...rows);
      }
    }
    process.stdout.write(`${results[0]?.environment}\n\n${renderTable(results)}`);
    process.stdout.write(`\n${renderMissedTargets(results)}`);
    if (results.some((row) => overloadedServers(row).length > 0)) process.exitCode = 1;
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}

function describeRun({ node }: Binaries): Pick<StoredRow, "date" | "commit" | "environment"> {
  const cpu = `${cpus().length} cores ${cpus()[0]!.model.trim()}`;
  const version = execFileSync(node, ["--version"]).toString().trim();
  const memory = `${Math.round(totalmem() / 2 ** 30)} GiB`;
  return {
    date: new Date().toISOString().slice(0, 10),
    commit: execFileSync("git", ["rev-parse", "--short", "HEAD"]).toString().trim(),
    environment: `etcd ${ETCD_VERSION}, Node.js ${version}, ${cpu}, ${memory}`,
  };
}

function buildRelease(outdir: string): string {
  process.stderr.write("building the release binaries …\n");
  const script = join(root, "tools", "release.ts");
  execFileSync(process.execPath, [...TYPESCRIPT_ARGS, script, "--programs", outdir]);
  return outdir;
}

function binariesIn(directory: string): Binaries {
  return {
    stockEtcd: stockBinaries("3.7")["etcd"]!,
    quorateEtcd: join(directory, "etcd"),
    node:
      directory === SOURCE_BINARIES ? process.execPath : runtimeFile(hostArchitecture(), "node"),
  };
}

async function compare(bench: Bench, scenario: Scenario, certificate: Certificate): Promise<Row[]> {
  process.stderr.write(`${scenario.name} …\n`);
  const { certFile, keyFile } = certificate;
  const hasClientCert = scenario.hasClientCert === true;
  const withTls = scenario.isTls ? { tls: certificate } : {};
  const tlsFlags = scenario.isTls ? ["--cacert", certFile] : [];
  if (hasClientCert) tlsFlags.push("--cert", certFile, "--key", keyFile);
  const flags = hasClientCert ? ["--client-cert-auth", "--trusted-ca-file", certFile] : [];
  const userFlags = scenario.hasUser === true ? [`--user=${USER}`] : [];
  const tools: Tools = { ...bench.tools, clientFlags: [...tlsFlags, ...userFlags] };
  const start = (kind: ServerKind) =>
    startServer({ kind, binaries: bench.binaries, port: PORT[kind], flags, ...withTls });
  const medianOf = await withBothServers(start, async (servers) => {
    const targetOf = (kind: ServerKind, load = scenario.load) => {
      const server = servers[kind];
      const endpoint = scenario.isTls ? `https://${server.endpoint}` : server.endpoint;
      return { server, load: (total: number) => load(tools, endpoint, total), step: scenario.step };
    };
    for (const kind of KINDS) {
      if (scenario.hasUser) await enableAuth(tools, servers[kind].endpoint, tools.clientFlags);
      if (scenario.warmUp) await warmUp(targetOf(kind, scenario.warmUp), WARM_UP_SECONDS);
    }
    return alternateLoads(bench, targetOf, scenario.warmUp ? 1 : WARM_UP_SECONDS);
  });
  const { minRateRatio, maxCpuRatio, maxP99Ratio } = scenario;
  const row = rowsFor(scenario.name);
  const rows: Row[] = [];
  if (maxP99Ratio === undefined) {
    rows.push(
      row("throughput", "ops/s", medianOf("requestsPerSecond"), { minRatio: minRateRatio }),
    );
  }
  if (maxCpuRatio !== undefined) {
    rows.push(row("CPU per request", "µs", medianOf("cpuMicros"), { maxRatio: maxCpuRatio }));
  }
  rows.push(row("p99 latency", "ms", medianOf("p99Ms"), { maxRatio: maxP99Ratio }));
  return rows;
}

await main();
