// Runs seeds in worker processes, one seed per worker at a time. A seed's run does not depend on
// the worker or on the seeds before it.

import { fork } from "node:child_process";
import { fileURLToPath } from "node:url";
import { runText } from "./report.ts";
import type { RunSummary } from "./run-stats.ts";
import { simulate } from "./simulation.ts";
import type { PlanOverrides } from "./swarm.ts";

const THIS_FILE = fileURLToPath(import.meta.url);

interface Assignment {
  readonly seed: number;
  readonly overrides: PlanOverrides;
}

interface WorkersOptions {
  readonly jobs: number;
  readonly overrides: PlanOverrides;
  /** Returns undefined once no more seeds should be started. */
  readonly nextSeed: () => number | undefined;
  readonly onResult: (run: RunSummary) => void;
}

/** With one job, the seeds run in this process. @throws Error if a worker dies */
export async function runSeedsInWorkers(options: WorkersOptions): Promise<void> {
  const { jobs, overrides, nextSeed, onResult } = options;
  if (jobs > 1) {
    await Promise.all(Array.from({ length: jobs }, () => runWorker(options)));
    return;
  }
  for (let seed = nextSeed(); seed !== undefined; seed = nextSeed()) {
    onResult(await summarize({ seed, overrides }));
  }
}

function runWorker({ overrides, nextSeed, onResult }: WorkersOptions): Promise<void> {
  const worker = fork(THIS_FILE);
  let seed: number | undefined;
  const assign = (): void => {
    seed = nextSeed();
    if (seed === undefined) worker.disconnect();
    else worker.send({ seed, overrides } satisfies Assignment);
  };
  worker.on("message", (message: RunSummary | "ready") => {
    if (message !== "ready") onResult(message);
    assign();
  });
  return new Promise((resolve, reject) => {
    worker.on("exit", (code, signal) => {
      if (seed === undefined && code === 0) resolve();
      else reject(new Error(`a worker exited with ${code ?? signal} in seed ${seed}`));
    });
  });
}

async function summarize({ seed, overrides }: Assignment): Promise<RunSummary> {
  const before = process.cpuUsage();
  const run = await simulate(seed, { overrides });
  const { user, system } = process.cpuUsage(before);
  const { events, virtualMs, counts, failure } = run;
  const summary = { seed, events, virtualMs, cpuMs: (user + system) / 1000, counts: [...counts] };
  if (failure === undefined) return summary;
  const { rule, error } = failure;
  return { ...summary, failure: { rule, message: error.message, report: runText(run) } };
}

if (process.argv[1] === THIS_FILE) {
  process.on("message", async (assignment: Assignment) =>
    process.send!(await summarize(assignment)),
  );
  process.on("disconnect", () => process.exit());
  process.send!("ready");
}
