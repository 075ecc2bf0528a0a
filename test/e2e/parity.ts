// Checks that clients are never clearly worse off with Quorate than with etcd. Each seed generates
// a schedule of clients, faults and operator actions, which runs against stock etcd, the release
// binaries and a mixed cluster. The three run side by side, so they see the same host noise.
// The Quorate cluster then has a longer outage, which `etcdctl status` and the alerts must report.
// For every third seed, the mixed cluster has etcd 3.5.1. That release differs too much from the
// baseline to compare what clients experience, so only failures and alarms count.
// Needs Go, root, curl, strace, nftables, loop devices and cgroups.
//
//   npm run test:e2e -- parity [OPTIONS] [SEED...]
//
//   --seeds N       the number of fresh seeds, if none is listed; default: 1
//   --parallel N    how many seeds run at a time; default: 1
//   --large SCALE   starts from the large fixture, with 20,000 watches at scale 1. The clusters
//                   then run one after another, and the long outage is omitted
//   --millicores N  limits each member's CPU time, as in a small pod. The time until a restarted
//                   member serves is then a known difference, and must only be below a minute
//   --control       runs etcd on both sides, to check the test for false alarms
//   --keep          keeps the logs and measurements of seeds that pass, too
//
// It builds the release binaries, unless QUORATE_PROGRAMS names a folder with some.

import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { parseArgs } from "node:util";
import { ROOT } from "../../tools/paths.ts";
import { run } from "../../tools/run.ts";
import { etcdBinary, stockBinaries } from "../../tools/stock.ts";
import { checkFaultTools } from "../support/host-faults.ts";
import { SEED } from "../support/seed.ts";
import { runSchedule } from "./parity/run.ts";
import {
  describeSchedule,
  forLargeFixture,
  forOldEtcd,
  generateSchedule,
  MEMBERS,
  type Schedule,
} from "./parity/schedule.ts";
import { type Difference, type Experiences, findDifferences, valuesOf } from "./parity/verdict.ts";

/**
 * A difference must hold in this many pairs of runs. One that is decided by a coin toss, such as
 * the winner of an election, then survives once in 256 times.
 */
const CONFIRMING_RUNS = 4;
/** Keeps the clusters' startups and bursts from competing for the CPU. */
const STAGGER_MS = 2500;

/** One of the compared clusters, across the repetitions of a seed. */
interface Side {
  readonly name: string;
  readonly programs: readonly string[];
  readonly hasOldEtcd: boolean;
  readonly runs: Experiences[];
}

const { values: options, positionals } = parseArgs({
  args: process.argv.slice(3),
  allowPositionals: true,
  options: {
    control: { type: "boolean" },
    keep: { type: "boolean" },
    large: { type: "string" },
    millicores: { type: "string" },
    parallel: { type: "string", default: "1" },
    seeds: { type: "string", default: "1" },
  },
});
if (![options.parallel, options.seeds, ...positionals].every((text) => /^[1-9]\d*$/.test(text))) {
  throw new Error("seeds, --seeds and --parallel must be positive integers");
}
checkFaultTools();
const largeScale = options.large === undefined ? undefined : Number(options.large);
const millicores = options.millicores === undefined ? undefined : Number(options.millicores);
const stock = stockBinaries("3.7");
const tools = {
  etcdctl: stock["etcdctl"]!,
  etcdutl: stock["etcdutl"]!,
  clients: stockBinaries("parity-clients")["clients"]!,
};
const candidateProgram = options.control ? stock["etcd"]! : join(releaseDirectory(), "etcd");
const statusProgram = join(dirname(candidateProgram), "etcdctl");
const seeds =
  positionals.length > 0
    ? positionals.map(Number)
    : Array.from({ length: Number(options.seeds) }, (_, at) => SEED + at);

const failedSeeds: number[] = [];
const queue = seeds.values();
await Promise.all(
  Array.from({ length: Number(options.parallel) }, async () => {
    for (const seed of queue) await testSeed(seed);
  }),
);
console.log(`${seeds.length - failedSeeds.length} passed, ${failedSeeds.length} failed`);
if (failedSeeds.length > 0) {
  const profile = (["large", "millicores"] as const).flatMap((name) =>
    options[name] === undefined ? [] : [`--${name} ${options[name]}`],
  );
  console.log(`To reproduce: npm run test:e2e -- parity ${[...profile, ...failedSeeds].join(" ")}`);
  process.exitCode = 1;
}

function releaseDirectory(): string {
  const given = process.env["QUORATE_PROGRAMS"];
  if (given !== undefined) return given;
  const directory = join(ROOT, "dist", "parity-binaries");
  run("npm", ["run", "--silent", "release", "--", "--programs", directory], { cwd: ROOT });
  return directory;
}

async function testSeed(seed: number): Promise<void> {
  const startMs = performance.now();
  const generated = { ...generateSchedule(seed), millicores };
  const schedule = largeScale === undefined ? generated : forLargeFixture(generated);
  const directory = mkdtempSync(join(tmpdir(), `quorate-parity-${seed}-`));
  const { hasFailed, lines } = await compare(schedule, directory);
  if (hasFailed) failedSeeds.push(seed);
  if (hasFailed || options.keep) lines.push(`logs and measurements: ${directory}`);
  else rmSync(directory, { recursive: true });
  const seconds = Math.round((performance.now() - startMs) / 1000);
  const title = `seed ${seed} ${hasFailed ? "FAILED" : "passed"} in ${seconds} s`;
  console.log([title, ...describeSchedule(schedule), ...lines].join("\n  "));
}

/** Runs all sides, and repeats those that look worse. A crash or data loss is never repeated. */
async function compare(
  schedule: Schedule,
  directory: string,
): Promise<{ hasFailed: boolean; lines: string[] }> {
  const baseline = createSide("etcd", []);
  // The large fixture is in the format of etcd 3.7.
  const hasOldEtcd = schedule.seed % 3 === 2 && largeScale === undefined;
  const candidates = options.control
    ? [createSide("control", MEMBERS)]
    : [
        createSide("quorate", MEMBERS),
        createSide(hasOldEtcd ? "mixed-3.5.1" : "mixed", schedule.migrated, hasOldEtcd),
      ];
  const differencesOf = (side: Side) =>
    findDifferences(baseline.runs, side.runs).filter(
      (one) => isCompared(side, one) && !isSlowRestart(schedule, one),
    );
  const failures: string[] = [];
  let suspects = candidates;
  let { episodes } = schedule;
  while (suspects.length > 0 && failures.length === 0 && baseline.runs.length < CONFIRMING_RUNS) {
    const runSide = async ({ name, programs, hasOldEtcd, runs }: Side): Promise<void> => {
      const hasOutage = name === "quorate" && runs.length === 0 && largeScale === undefined;
      const path = join(directory, `${name}-${runs.length + 1}`);
      const { experiences, failure } = await runSchedule({
        schedule: { ...(hasOldEtcd ? forOldEtcd(schedule) : schedule), episodes },
        programs,
        directory: path,
        largeScale,
        statusProgram: hasOutage ? statusProgram : undefined,
        tools,
      });
      writeFileSync(join(path, "experiences.json"), JSON.stringify(experiences, null, 2));
      runs.push(experiences);
      if (failure !== undefined) failures.push(`FAILURE: ${name}, run ${runs.length}, ${failure}`);
    };
    const sides = [baseline, ...suspects];
    // One large cluster already saturates a small host.
    if (largeScale !== undefined) for (const side of sides) await runSide(side);
    else await Promise.all(sides.map((side, at) => sleep(at * STAGGER_MS, side).then(runSide)));
    suspects = suspects.filter((side) => differencesOf(side).length > 0);
    // Earlier episodes are repeated too, because the state that they leave may be the cause.
    const last = Math.max(...suspects.flatMap(differencesOf).map(({ episode }) => episode));
    episodes = episodes.slice(0, last + 1);
  }
  const lines = candidates.flatMap((side) => {
    const describe = (difference: Difference) => describeDifference(difference, baseline, side);
    const confirmed = side.runs.length === CONFIRMING_RUNS ? differencesOf(side).map(describe) : [];
    const suspected = findDifferences(baseline.runs.slice(0, 1), side.runs.slice(0, 1));
    return suspected
      .filter((one) => isCompared(side, one))
      .map((difference) => {
        const line = describe(difference);
        if (isSlowRestart(schedule, difference)) return `known: ${line}`;
        return `${confirmed.includes(line) ? "WORSE" : "not confirmed"}: ${line}`;
      });
  });
  return { hasFailed: suspects.length + failures.length > 0, lines: [...lines, ...failures] };
}

function isCompared({ hasOldEtcd }: Side, { metric }: Difference): boolean {
  return !hasOldEtcd || metric === "alarms";
}

/** Reports whether a difference only measures a restart under a CPU limit. */
function isSlowRestart(schedule: Schedule, { episode, client, metric }: Difference): boolean {
  const { faults, clients } = schedule.episodes[episode]!;
  const restarted = faults
    .filter(({ kind }) => kind === "kill" || kind === "graceful stop" || kind === "lost disk")
    .map(({ member }) => member);
  if (schedule.millicores === undefined || restarted.length === 0) return false;
  if (metric === "recoveryMs") return true;
  const members = clients.find(({ name }) => name === client)?.members ?? MEMBERS;
  const isDowntime = ["failedRequests", "outageMs", "notReadyMs"].includes(metric);
  return isDowntime && members.every((member) => restarted.includes(member));
}

function createSide(name: string, migrated: readonly number[], hasOldEtcd = false): Side {
  const etcd = etcdBinary(hasOldEtcd ? "3.5.1" : "3.7");
  const programs = MEMBERS.map((member) => (migrated.includes(member) ? candidateProgram : etcd));
  return { name, programs, hasOldEtcd, runs: [] };
}

/** Lists the value of every repetition, and one of the candidate's errors. */
function describeDifference(difference: Difference, baseline: Side, candidate: Side): string {
  const { episode, client, metric } = difference;
  const values = [candidate, baseline].map(
    ({ name, runs }) => `${name} ${valuesOf(difference, runs).join("/")}`,
  );
  const errors = Object.entries(candidate.runs[0]![episode]![client]!.errors ?? {});
  const [commonest] = errors.sort(([, a], [, b]) => b - a);
  return `episode ${episode + 1}, ${client} ${metric}: ${values.join(", ")}${commonest ? ` (${commonest[0]})` : ""}`;
}
