// Entry point of `npm run sim`. Runs seeds, and prints the trace and replay command of a failure.
//
// A long run prints its progress every hundred seeds, and continues after a failure.

import { randomInt } from "node:crypto";
import { availableParallelism } from "node:os";
import { parseArgs } from "node:util";
import { variants } from "../../support/scale.ts";
import { automationMutants } from "../mutants/automation-mutants.ts";
import { findDetectingSeed } from "../mutants/detect.ts";
import { mutants } from "../mutants/mutants.ts";
import { statusMutants } from "../mutants/status-mutants.ts";
import { runText } from "./report.ts";
import { RunStats } from "./run-stats.ts";
import { runSeedsInWorkers } from "./seed-workers.ts";
import { shrink, shrinkLimits } from "./shrink.ts";
import { type RunOptions, simulate } from "./simulation.ts";
import type { FaultKind, PlanOverrides } from "./swarm.ts";

const USAGE = `Usage:
  npm run sim                        seeds 1 to 40, so that the result depends only on the code
  npm run sim -- --minutes 10        fresh seeds on every core, with a coverage report
  npm run sim -- --seeds 1000 [--from 1] [--jobs 2] [--quiet] [--coverage] [--faults wipe]
  npm run sim -- 42 [--log full] [--until EVENT] [--without crash,txn] [--shrink]
  npm run sim -- 42 --shrink-limits | --limits ID,ID    find, or keep only, the small limits that matter
  npm run sim -- --diagnosis [--incidents lossyLink,import]     only runs that check status
  npm run sim -- --outages [--faults hungDisk,kill]             only runs with long outages
  npm run sim -- --mutants [--from 1] [--seeds 1000] [--only NAME]`;

const DEFAULT_SEEDS = 40;
/** These have found bugs, so they run with the default seeds. */
const KEPT_SEEDS = [
  5007, 5327, 5434, 5560, 5972, 710162, 730226, 739022, 740797, 742738, 750047, 125634023,
  133961680, 133961912, 168763969, 212568474, 264678808, 264680443, 323795741, 323796210, 378591975,
  411898689, 411898706, 427999733, 452408966, 490159623, 560783267, 816045090, 816045649, 816046117,
  869960129, 870556296, 870556374,
];
/** The number of kept seeds that run without QUORATE_TEST_FULL=1. */
const QUICK_KEPT_SEEDS = 10;
/** The number of seeds between progress reports. */
const SEEDS_PER_LINE = 100;

const { values, positionals } = parseArgs({
  allowPositionals: true,
  options: {
    seeds: { type: "string" },
    minutes: { type: "string" },
    jobs: { type: "string" },
    coverage: { type: "boolean" },
    from: { type: "string" },
    until: { type: "string" },
    log: { type: "string" },
    faults: { type: "string" },
    diagnosis: { type: "boolean" },
    outages: { type: "boolean" },
    incidents: { type: "string" },
    without: { type: "string" },
    members: { type: "string" },
    duration: { type: "string" },
    shrink: { type: "boolean" },
    quiet: { type: "boolean" },
    mutants: { type: "boolean" },
    help: { type: "boolean" },
    limits: { type: "string" },
    "shrink-limits": { type: "boolean" },
    only: { type: "string" },
  },
});

const print = (text: string): void => void process.stdout.write(`${text}\n`);

const firstLine = ({ message }: { readonly message: string }): string =>
  message.split("\n")[0]!.slice(0, 330);

function parseOverrides(): PlanOverrides {
  const { faults, without, members, duration, diagnosis, incidents, outages } = values;
  return {
    ...(diagnosis === undefined ? {} : { diagnosis }),
    ...(outages === undefined ? {} : { outages }),
    ...(incidents === undefined ? {} : { diagnosis: true, incidents: incidents.split(",") }),
    ...(without === undefined ? {} : { without: without.split(",") }),
    ...(faults === undefined ? {} : { faults: faults.split(",") as FaultKind[] }),
    ...(members === undefined ? {} : { members: Number(members) }),
    ...(duration === undefined ? {} : { durationMs: Number(duration) }),
  };
}

async function runSeed(seed: number): Promise<void> {
  const isFull = values.log === "full";
  const overrides = parseOverrides();
  const options: RunOptions = {
    overrides,
    isFullTrace: isFull,
    onlyLimits: values.limits?.split(","),
  };
  const until = values.until;
  const run = await simulate(
    seed,
    until === undefined ? options : { ...options, untilEvent: +until },
  );
  print(runText(run));
  if (run.failure === undefined) {
    const counts = [...run.counts].map(([what, count]) => `${what} ${count}`).join(", ");
    print(`${until === undefined ? "passed" : "stopped"}: ${counts}`);
    return;
  }
  process.exitCode = 1;
  if (values["shrink-limits"] === true) print(await shrinkLimits(run, overrides));
  if (values.shrink === true) print(await shrink(seed, overrides, run, print));
}

async function runSeeds(): Promise<void> {
  const { minutes } = values;
  const hasBudget = minutes !== undefined;
  const from = Number(values.from ?? (hasBudget ? randomInt(1_000_000_000) : 1));
  const count = Number(values.seeds ?? (hasBudget ? Infinity : DEFAULT_SEEDS));
  const jobs = Number(values.jobs ?? (hasBudget ? availableParallelism() : 1));
  const endMs = performance.now() + 60_000 * Number(minutes ?? Infinity);
  const stats = new RunStats();
  let next = from;
  const isDefault = !hasBudget && values.from === undefined;
  const kept = isDefault ? [...variants(KEPT_SEEDS, QUICK_KEPT_SEEDS)] : [];
  await runSeedsInWorkers({
    jobs,
    overrides: parseOverrides(),
    nextSeed: () => (next < from + count && performance.now() < endMs ? next++ : kept.pop()),
    onResult: (run) => {
      const isNew = stats.add(run);
      if (run.failure !== undefined) {
        const isBrief = values.quiet === true || !isNew;
        print(isBrief ? `seed ${run.seed}: ${firstLine(run.failure)}` : run.failure.report);
      }
      if (stats.runs % SEEDS_PER_LINE === 0) print(`${stats.diagnosisText()}\n${stats.text()}`);
    },
  });
  if (hasBudget || values.coverage === true) print(`\n${stats.coverageText()}\n`);
  for (const [rule, seeds] of stats.failures) {
    print(`${seeds.length} × ${rule}: ${seeds.slice(0, 10).join(" ")}`);
  }
  print(stats.exemptionsText());
  print(stats.diagnosisText());
  print(`seeds ${from} to ${next - 1}: ${stats.text()}`);
  if (stats.failures.size > 0) process.exitCode = 1;
}

/** Prints the first seed that detects each mutant. */
async function runMutants(from: number, seeds: number): Promise<void> {
  for (const mutant of [...mutants, ...automationMutants, ...statusMutants].filter(({ name }) =>
    name.includes(values.only ?? ""),
  )) {
    if (mutant.isScenarioOnly === true) continue;
    const found = await findDetectingSeed(mutant, from, seeds);
    const title = `${mutant.name} ${mutant.issue ?? ""}`.padEnd(58);
    if (found === undefined) process.exitCode = 1;
    const result =
      found === undefined
        ? `NOT detected in ${seeds} seeds`
        : `seed ${found.seed} (try ${found.tries}${found.isByAssertion ? ", assertion" : ""}): ${firstLine(found.run.failure!.error)}`;
    print(`${title} ${result}`);
  }
}

if (values.help === true) print(USAGE);
else if (values.mutants === true) {
  await runMutants(Number(values.from ?? 1), Number(values.seeds ?? 1000));
} else if (positionals.length > 0) {
  for (const seed of positionals) await runSeed(Number(seed));
} else await runSeeds();
