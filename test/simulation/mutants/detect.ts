// Runs the simulator with a mutant on consecutive seeds until one of them detects it.

import { type Run, type RunOptions, simulate } from "../cluster/simulation.ts";
import type { Mutant } from "./mutants.ts";

interface Detection {
  readonly seed: number;
  /** The number of seeds tried, including this one. */
  readonly tries: number;
  readonly run: Run;
  /** True if an assertion in production code failed, rather than one of the simulator's checks. */
  readonly isByAssertion: boolean;
}

const optionsOf = ({ overrides }: Mutant): RunOptions =>
  overrides === undefined ? {} : { overrides };

/** The report of a process that has exited includes the stack of the cause. */
const isByAssertion = ({ failure }: Run): boolean =>
  /src\/base\/assert\.ts.*\n.*\/src\//.test(failure!.error.stack ?? "");

async function runWith(mutant: Mutant, seed: number): Promise<Run> {
  let restore: (() => void) | undefined;
  try {
    return await simulate(seed, {
      ...optionsOf(mutant),
      prepare: (cluster) => {
        restore = mutant.inject(cluster);
      },
    });
  } finally {
    restore?.();
  }
}

export async function findDetectingSeed(
  mutant: Mutant,
  from: number,
  seeds: number,
): Promise<Detection | undefined> {
  for (let tries = 1; tries <= seeds; tries++) {
    const seed = from + tries - 1;
    const run = await runWith(mutant, seed);
    const isDetected =
      run.failure !== undefined && (mutant.violates?.test(run.failure.error.message) ?? true);
    if (!isDetected) continue;
    const { failure } = await simulate(seed, optionsOf(mutant));
    // A seed that also fails without the mutant proves nothing.
    if (failure === undefined) return { seed, tries, run, isByAssertion: isByAssertion(run) };
  }
  return undefined;
}
