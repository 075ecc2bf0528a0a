// Compares the working tree's CPU time per operation with a baseline commit's, and exits with
// status 1 on a regression. README.md says when to move the baseline.
//
//     npm run bench:regression -- [--baseline COMMIT] [--rounds N]
//
// Every round starts new processes, because V8 optimizes each process a little differently, so
// measurements of one process are not independent. The workloads of a round share a process, as in
// production, because one of them can deoptimize the code of another.

import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { build } from "../tools/build.ts";
import { ROOT } from "../tools/paths.ts";
import { compareRatios } from "./analysis/regression-verdict.ts";
import { apiServerFlags } from "./harness/api-servers.ts";
import { BenchCluster } from "./harness/cluster-servers.ts";
import { capture, type Load, median, runLoad } from "./harness/loads.ts";
import { buildTools, put, range, type Tools, txn } from "./harness/scenarios.ts";
import { type Binaries, type ServerKind, untilIdle, withBothServers } from "./harness/servers.ts";

const BASELINE_COMMIT = "21b9b24c";

/** Unmeasured runs of each workload, in which V8 optimizes its code. */
const WARM_UP_RUNS = 2;

interface Workload {
  readonly name: string;
  readonly members: number;
  /** Runs for about a second. Returns the CPU microseconds of all members per operation. */
  readonly run: (tools: Tools, cluster: BenchCluster) => Promise<number>;
}

const WORKLOADS: readonly Workload[] = [
  single("Put", (tools, endpoint) => put(tools, endpoint, 100, 10, 20_000)),
  single("Txn", (tools, endpoint) => txn(tools, endpoint, 20_000)),
  single("Range", (tools, endpoint) => range(tools, endpoint, 100, 10, 30_000)),
  { name: "Update, 10 KB", members: 1, run: updateObjects },
  { name: "Update, 10 KB, 3 members", members: 3, run: updateObjects },
];

function single(name: string, load: (tools: Tools, endpoint: string) => Load): Workload {
  const run: Workload["run"] = async (tools, cluster) =>
    (await runLoad(cluster, load(tools, cluster.endpoints[0]!))).cpuMicros;
  return { name, members: 1, run };
}

async function updateObjects({ load }: Tools, cluster: BenchCluster): Promise<number> {
  const output = await capture(load, [
    "kube-update",
    ...apiServerFlags(cluster),
    "--prefix=/registry/pods/",
    "--val-size=10000",
    "--keys=2000",
    "--clients=100",
    "--seconds=1.2",
  ]);
  return (JSON.parse(output) as { cpuMicros: number }).cpuMicros;
}

/** CPU microseconds per operation. The baseline takes stock etcd's place in the shared helpers. */
type Sample = Record<ServerKind, number>;

/** Measures each workload in the order A, B, B, A, which cancels linear drift in host speed. */
async function measureRound(
  binaries: Binaries,
  tools: Tools,
  order: readonly ServerKind[],
): Promise<Map<Workload, Sample>> {
  const samples = new Map<Workload, Sample>();
  for (const members of new Set(WORKLOADS.map((workload) => workload.members))) {
    const start = (kind: ServerKind) => BenchCluster.start(kind, binaries, { members });
    await withBothServers(start, async (clusters) => {
      for (const workload of WORKLOADS.filter((other) => other.members === members)) {
        const run = async (kind: ServerKind): Promise<number> => {
          const micros = await workload.run(tools, clusters[kind]);
          await untilIdle(clusters[kind]);
          return micros;
        };
        for (let count = 0; count < WARM_UP_RUNS; count++)
          for (const kind of order) await run(kind);
        const sample = { stock: 0, quorate: 0 };
        for (const kind of [...order, ...order.toReversed()]) sample[kind] += (await run(kind)) / 2;
        samples.set(workload, sample);
      }
    });
  }
  return samples;
}

/** Builds `commit` with its own dependencies. Returns the path of its `etcd`. */
function buildBaseline(commit: string, directory: string): string {
  process.stderr.write(`building the baseline ${commit} …\n`);
  const archive = join(directory, "baseline.tar");
  const tree = join(directory, "baseline");
  mkdirSync(tree);
  execFileSync("git", ["archive", `--output=${archive}`, commit], { cwd: ROOT });
  execFileSync("tar", ["-xf", archive], { cwd: tree });
  execFileSync("npm", ["run", "-s", "build"], { cwd: tree });
  return join(tree, "bin", "etcd");
}

/** Prints one line per workload. Returns true if any has regressed. */
function report(rounds: readonly Map<Workload, Sample>[]): boolean {
  let hasRegressed = false;
  for (const workload of WORKLOADS) {
    const samples = rounds.map((round) => round.get(workload)!);
    const { verdict, ratio, low, high } = compareRatios(samples.map(ratioOf));
    const micros = (kind: ServerKind) => median(samples.map((sample) => sample[kind])).toFixed(1);
    const costs = `${micros("stock")} → ${micros("quorate")} µs`;
    const ratios = `${ratio.toFixed(3)} (${low.toFixed(3)} to ${high.toFixed(3)})`;
    console.log(`${workload.name.padEnd(26)}${costs.padEnd(22)}${ratios}  ${verdict}`);
    hasRegressed ||= verdict === "regressed";
  }
  return hasRegressed;
}

function ratioOf({ stock, quorate }: Sample): number {
  return quorate / stock;
}

async function main(): Promise<void> {
  const { values } = parseArgs({
    options: {
      baseline: { type: "string", default: BASELINE_COMMIT },
      rounds: { type: "string", default: "10" },
    },
  });
  const roundCount = Number(values.rounds);
  if (!Number.isInteger(roundCount) || roundCount < 2) throw new Error("--rounds needs 2 or more");
  await build();
  const directory = mkdtempSync(join(tmpdir(), "quorate-bench-regression-"));
  try {
    const tools = buildTools(directory);
    const binaries: Binaries = {
      stockEtcd: buildBaseline(values.baseline, directory),
      quorateEtcd: join(ROOT, "bin", "etcd"),
      node: process.execPath,
    };
    const rounds: Map<Workload, Sample>[] = [];
    while (rounds.length < roundCount) {
      const order: ServerKind[] =
        rounds.length % 2 === 0 ? ["stock", "quorate"] : ["quorate", "stock"];
      const round = await measureRound(binaries, tools, order);
      const ratios = [...round.values()].map((sample) => ratioOf(sample).toFixed(2));
      rounds.push(round);
      process.stderr.write(`round ${rounds.length} of ${roundCount}: ${ratios.join(" ")}\n`);
    }
    console.log(`CPU per operation, ${values.baseline} → working tree, Node.js ${process.version}`);
    if (report(rounds)) process.exitCode = 1;
  } finally {
    rmSync(directory, { recursive: true, force: true });
  }
}

await main();
