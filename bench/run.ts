// Entry point of `npm run bench [-- GROUP ...] [--rounds N]`. Builds etcd and the load generators,
// runs the selected benchmarks against etcd and Quorate on this host, prints the results, and
// updates results.tsv, RESULTS.md and the charts. RESULTS.md lists the groups and explains the
// method.

import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { cpus, tmpdir, totalmem } from "node:os";
import { join } from "node:path";
import { ETCD_VERSION } from "../src/base/etcd-version.ts";
import { stockBinaries } from "../tools/stock.ts";
import { median, type Result, runLoad } from "./loads.ts";
import { measureAutoMaintenance } from "./measure-auto-maintenance.ts";
import { measureCli } from "./measure-cli.ts";
import { measureClient } from "./measure-client.ts";
import { measureCatchUp, measureCluster, measureLatency } from "./measure-cluster.ts";
import { measureCold } from "./measure-cold.ts";
import { measureCompaction } from "./measure-compaction.ts";
import { measureFreelist } from "./measure-freelist.ts";
import { measureKubernetes } from "./measure-kubernetes.ts";
import { measureLeases } from "./measure-leases.ts";
import { measureLowLoad } from "./measure-low-load.ts";
import {
  measureDefragmentation,
  measureMillion,
  measureParallelReads,
  measureReads,
  measureRevisions,
} from "./measure-maintenance.ts";
import { measureMemory } from "./measure-memory.ts";
import { measureScale } from "./measure-scale.ts";
import { measureSecurity } from "./measure-security.ts";
import { measureStalls } from "./measure-stalls.ts";
import { measureWatch } from "./measure-watch.ts";
import { renderTable, updateReport } from "./report.ts";
import type { StoredRow } from "./results.ts";
import { type Bench, type Row, rowsFor } from "./rows.ts";
import { enableAuth, SCENARIOS, type Scenario, type Tools, USER } from "./scenarios.ts";
import {
  type Binaries,
  type Certificate,
  makeCertificate,
  type ServerKind,
  startServer,
} from "./servers.ts";

const PORT: Record<ServerKind, number> = { stock: 24790, quorate: 24890 };
const root = execFileSync("git", ["rev-parse", "--show-toplevel"]).toString().trim();

/** Arguments that select several groups. */
const SUITES: Record<string, readonly string[]> = {
  headline: ["put", "txn", "range", "replication"],
  cluster: ["replication", "catch-up", "latency"],
  maintenance: [
    "reads",
    "parallel-reads",
    "million",
    "revisions",
    "defragmentation",
    "freelist",
    "compaction",
  ],
};

/** Groups that run only when named, because they need extra tools, time or disk space. */
const OPT_IN_GROUPS = ["kubernetes", "scale"];

type Benchmark = readonly [group: string, measure: (bench: Bench) => Promise<Row[]>];

function benchmarks(args: readonly string[], certificate: Certificate): Benchmark[] {
  return [
    ...SCENARIOS.map(
      (scenario): Benchmark => [scenario.group, (bench) => compare(bench, scenario, certificate)],
    ),
    ["replication", measureCluster],
    ["catch-up", measureCatchUp],
    ["latency", measureLatency],
    ["low-load", measureLowLoad],
    ["cold", measureCold],
    ["cli", measureCli],
    ["client", measureClient],
    ["watch", measureWatch],
    ["lease", measureLeases],
    ["security", (bench) => measureSecurity(bench, certificate)],
    ["auto-maintenance", measureAutoMaintenance],
    ["memory", measureMemory],
    ["compaction", measureCompaction],
    ["stalls", measureStalls],
    ["reads", measureReads],
    ["parallel-reads", measureParallelReads],
    ["million", measureMillion],
    ["revisions", measureRevisions],
    ["defragmentation", measureDefragmentation],
    ["kubernetes", (bench) => measureKubernetes(bench, args)],
    ["scale", (bench) => measureScale(bench, args)],
    ["freelist", measureFreelist],
  ];
}

async function main(): Promise<void> {
  const args = process.argv.slice(2);
  if (args.includes("report")) return updateReport([]);
  const roundsIndex = args.indexOf("--rounds");
  const rounds = roundsIndex < 0 ? 3 : Number(args.splice(roundsIndex, 2)[1]);
  const groups = args.flatMap((arg) => SUITES[arg] ?? [arg]);
  const directory = mkdtempSync(join(tmpdir(), "quorate-bench-"));
  try {
    const selected = benchmarks(args, makeCertificate(directory)).filter(([group]) =>
      groups.length === 0 ? !OPT_IN_GROUPS.includes(group) : groups.includes(group),
    );
    if (selected.length === 0) throw new Error(`unknown benchmark group: ${args.join(" ")}`);
    const bench: Bench = { ...tools(directory), rounds };
    const run = describeRun();
    const results: StoredRow[] = [];
    for (const [group, measure] of selected) {
      const rows = (await measure(bench)).map((row) => ({ ...row, ...run, group }));
      // Save after each benchmark, so that an interrupted run keeps its results.
      updateReport(rows);
      results.push(...rows);
    }
    process.stdout.write(`${run.environment}\n\n${renderTable(results)}`);
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}

function describeRun(): Pick<StoredRow, "date" | "commit" | "environment"> {
  const cpu = `${cpus().length} cores ${cpus()[0]!.model.trim()}`;
  const memory = `${Math.round(totalmem() / 2 ** 30)} GiB`;
  return {
    date: new Date().toISOString().slice(0, 10),
    commit: execFileSync("git", ["rev-parse", "--short", "HEAD"]).toString().trim(),
    environment: `etcd ${ETCD_VERSION}, Node.js ${process.version}, ${cpu}, ${memory}`,
  };
}

function tools(directory: string): { binaries: Binaries; tools: Tools } {
  const load = join(directory, "load");
  execFileSync("go", ["build", "-o", load, "."], { cwd: join(root, "bench", "load") });
  return {
    binaries: {
      stockEtcd: stockBinaries("3.7")["etcd"]!,
      quorateEtcd: join(root, "bin", "etcd"),
    },
    tools: { benchmark: stockBinaries("benchmark")["benchmark"]!, load, clientFlags: [] },
  };
}

/** Alternates between the servers in each round, so that drift in host speed affects both. */
async function compare(bench: Bench, scenario: Scenario, certificate: Certificate): Promise<Row[]> {
  process.stderr.write(`${scenario.name} …\n`);
  const results: Record<ServerKind, Result[]> = { stock: [], quorate: [] };
  const { certFile, keyFile } = certificate;
  const hasClientCert = scenario.hasClientCert === true;
  const withTls = scenario.isTls ? { tls: certificate } : {};
  const tlsFlags = scenario.isTls ? ["--cacert", certFile] : [];
  if (hasClientCert) tlsFlags.push("--cert", certFile, "--key", keyFile);
  const flags = hasClientCert ? ["--client-cert-auth", "--trusted-ca-file", certFile] : [];
  const userFlags = scenario.hasUser === true ? [`--user=${USER}`] : [];
  const tools: Tools = { ...bench.tools, clientFlags: [...tlsFlags, ...userFlags] };
  for (let round = 0; round < bench.rounds; round++) {
    for (const kind of ["stock", "quorate"] as const) {
      const { binaries } = bench;
      const server = await startServer({ kind, binaries, port: PORT[kind], flags, ...withTls });
      const endpoint = scenario.isTls ? `https://${server.endpoint}` : server.endpoint;
      if (scenario.hasUser === true)
        await enableAuth(bench.tools, server.endpoint, tools.clientFlags);
      for (const load of scenario.warmUp(tools, endpoint)) await runLoad(server, load);
      const load = scenario.load(tools, endpoint, scenario.requests[kind]);
      results[kind].push(await runLoad(server, load));
      await server.stop();
    }
  }
  return rowsOf(scenario, results);
}

function rowsOf(scenario: Scenario, results: Record<ServerKind, Result[]>): Row[] {
  const medianOf = (kind: ServerKind, of: (result: Result) => number): number =>
    median(results[kind].map(of));
  const row = rowsFor(scenario.name);
  const rows: Row[] = [];
  if (scenario.p99AtMost === undefined) {
    const rate = (kind: ServerKind): number => medianOf(kind, (r) => r.requestsPerSecond);
    rows.push(row("throughput", "ops/s", rate, { atLeast: scenario.rateAtLeast }));
  }
  if (scenario.cpuAtMost !== undefined) {
    const cpu = (kind: ServerKind): number => medianOf(kind, (r) => r.cpuMicros);
    rows.push(row("CPU per request", "µs", cpu, { atMost: scenario.cpuAtMost }));
  }
  const p99 = (kind: ServerKind): number => medianOf(kind, (r) => r.p99Ms);
  rows.push(row("p99 latency", "ms", p99, { atMost: scenario.p99AtMost }));
  return rows;
}

await main();
