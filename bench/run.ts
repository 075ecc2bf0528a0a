// `npm run bench [-- GROUP ...] [--rounds N]`: builds the stock programs, runs both servers
// alternately under the same loads on this machine, prints one table of ratios and brings
// bench/RESULTS.md up to date. Only compare ratios: absolute figures differ between machines and
// between days.
//
// Groups: put txn range tls security watch lease memory compaction auto-maintenance stalls calm
// cold cli client; cluster, which includes catch-up and latency; and maintenance, which includes
// reads parallel-reads million revisions defragmentation freelist compaction.
//
// Only when named: kubernetes [--small] [--proxy], which needs micromamba or $KUBERNETES_BIN, and
// scale [--small] [--keys] [--shrink] [--objects], which takes an hour and up to 70 GB of disk.

import { execFileSync } from "node:child_process";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { stockBinaries } from "../tools/stock.ts";
import { median, type Result, runLoad } from "./loads.ts";
import { measureAutoMaintenance } from "./measure-auto-maintenance.ts";
import { measureCalm } from "./measure-calm.ts";
import { measureCli } from "./measure-cli.ts";
import { measureClient } from "./measure-client.ts";
import { measureCatchUp, measureCluster, measureLatency } from "./measure-cluster.ts";
import { measureCold } from "./measure-cold.ts";
import { measureCompaction } from "./measure-compaction.ts";
import { measureFreelist } from "./measure-freelist.ts";
import { measureKubernetes } from "./measure-kubernetes.ts";
import { measureLeases } from "./measure-leases.ts";
import { measureMaintenance } from "./measure-maintenance.ts";
import { measureMemory } from "./measure-memory.ts";
import { measureScale } from "./measure-scale.ts";
import { measureSecurity } from "./measure-security.ts";
import { measureStalls } from "./measure-stalls.ts";
import { measureWatch } from "./measure-watch.ts";
import { addResults } from "./results.ts";
import { type Bench, type Row, ratioRow, render } from "./rows.ts";
import { enableAuth, SCENARIOS, type Scenario, type Tools, USER } from "./scenarios.ts";
import {
  type Certificate,
  type Kind,
  makeCertificate,
  type Programs,
  startServer,
} from "./servers.ts";

const PORT: Record<Kind, number> = { stock: 24790, ours: 24890 };
const root = execFileSync("git", ["rev-parse", "--show-toplevel"]).toString().trim();

async function main(): Promise<void> {
  const args = process.argv.slice(2);
  const roundsAt = args.indexOf("--rounds");
  const rounds = roundsAt < 0 ? 3 : Number(args.splice(roundsAt, 2)[1]);
  const wants = (group: string): boolean => args.length === 0 || args.includes(group);
  const directory = mkdtempSync(join(tmpdir(), "quorate-bench-"));
  const certificate = makeCertificate(directory);
  const bench: Bench = { ...tools(directory), rounds };
  const rows: Row[] = [];
  for (const scenario of SCENARIOS.filter(({ group }) => wants(group))) {
    process.stderr.write(`${scenario.name} …\n`);
    rows.push(...(await compare(bench, scenario, certificate)));
  }
  if (wants("cluster")) rows.push(...(await measureCluster(bench)));
  if (wants("cluster") || wants("catch-up")) rows.push(...(await measureCatchUp(bench)));
  if (wants("cluster") || wants("latency")) rows.push(...(await measureLatency(bench)));
  if (wants("calm")) rows.push(...(await measureCalm(bench)));
  if (wants("cold")) rows.push(...(await measureCold(bench)));
  if (wants("cli")) rows.push(...(await measureCli(bench)));
  if (wants("client")) rows.push(...(await measureClient(bench)));
  if (wants("watch")) rows.push(...(await measureWatch(bench)));
  if (wants("lease")) rows.push(...(await measureLeases(bench)));
  if (wants("security")) rows.push(...(await measureSecurity(bench, certificate)));
  if (wants("auto-maintenance")) rows.push(...(await measureAutoMaintenance(bench)));
  if (wants("memory")) rows.push(...(await measureMemory(bench)));
  if (wants("compaction") || wants("maintenance")) rows.push(...(await measureCompaction(bench)));
  if (wants("stalls")) rows.push(...(await measureStalls(bench)));
  rows.push(...(await measureMaintenance(bench, wants)));
  if (args.includes("kubernetes")) rows.push(...(await measureKubernetes(bench, args)));
  if (args.includes("scale")) rows.push(...(await measureScale(bench, args)));
  if (wants("maintenance") || wants("freelist")) rows.push(...(await measureFreelist(bench)));
  rmSync(directory, { recursive: true, force: true });
  if (rows.length === 0) throw new Error(`no group is called ${args.join(" or ")}`);
  const text = render(rows);
  process.stdout.write(text);
  const page = join(root, "bench", "RESULTS.md");
  const day = new Date().toISOString().slice(0, 10);
  writeFileSync(page, addResults(readFileSync(page, "utf8"), rows, day));
}

function tools(directory: string): { programs: Programs; tools: Tools } {
  const load = join(directory, "load");
  execFileSync("go", ["build", "-o", load, "."], { cwd: join(root, "bench", "load") });
  return {
    programs: {
      stockEtcd: stockBinaries("3.7")["etcd"]!,
      oursEtcd: join(root, "bin", "etcd"),
    },
    tools: { benchmark: stockBinaries("benchmark")["benchmark"]!, load, clientFlags: [] },
  };
}

/**
 * Runs both servers alternately in each round, so that changes of the machine's speed affect both.
 */
async function compare(bench: Bench, scenario: Scenario, certificate: Certificate): Promise<Row[]> {
  const results: Record<Kind, Result[]> = { stock: [], ours: [] };
  const { certFile, keyFile } = certificate;
  const hasClientCert = scenario.hasClientCert === true;
  const withTls = scenario.isTls ? { tls: certificate } : {};
  const tlsFlags = scenario.isTls ? ["--cacert", certFile] : [];
  if (hasClientCert) tlsFlags.push("--cert", certFile, "--key", keyFile);
  const flags = hasClientCert ? ["--client-cert-auth", "--trusted-ca-file", certFile] : [];
  const userFlags = scenario.hasUser === true ? [`--user=${USER}`] : [];
  const tools: Tools = { ...bench.tools, clientFlags: [...tlsFlags, ...userFlags] };
  for (let round = 0; round < bench.rounds; round++) {
    for (const kind of ["stock", "ours"] as const) {
      const { programs } = bench;
      const server = await startServer({ kind, programs, port: PORT[kind], flags, ...withTls });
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

function rowsOf(scenario: Scenario, results: Record<Kind, Result[]>): Row[] {
  const middle = (kind: Kind, of: (result: Result) => number): number =>
    median(results[kind].map(of));
  const promised = (atLeast?: number, atMost?: number): { atLeast?: number; atMost?: number } => ({
    ...(atLeast === undefined ? {} : { atLeast }),
    ...(atMost === undefined ? {} : { atMost }),
  });
  const rows: Row[] = [];
  if (scenario.p99AtMost === undefined) {
    const rate = (kind: Kind): number => middle(kind, (r) => r.requestsPerSecond);
    rows.push(ratioRow(scenario.name, "/s", rate, promised(scenario.rateAtLeast)));
  }
  if (scenario.cpuAtMost !== undefined) {
    const cpu = (kind: Kind): number => middle(kind, (r) => r.cpuMicros);
    rows.push(ratioRow("… server CPU each", " µs", cpu, promised(undefined, scenario.cpuAtMost)));
  }
  const name = scenario.p99AtMost === undefined ? "… p99" : `${scenario.name}: p99`;
  const p99 = (kind: Kind): number => middle(kind, (r) => r.p99Ms);
  rows.push(ratioRow(name, " ms", p99, promised(undefined, scenario.p99AtMost)));
  return rows;
}

await main();
