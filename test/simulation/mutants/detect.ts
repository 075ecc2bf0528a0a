// Runs the simulator with a mutant on consecutive seeds until one of them detects it.

import { type Run, simulate } from "../cluster/simulation.ts";
import type { Mutant } from "./mutants.ts";

interface Detection {
  readonly seed: number;
  /** The number of seeds tried, including this one. */
  readonly tries: number;
  readonly run: Run;
}

async function runWith(mutant: Mutant, seed: number): Promise<Run> {
  let restore: (() => void) | undefined;
  try {
    return await simulate(seed, {
      ...(mutant.overrides === undefined ? {} : { overrides: mutant.overrides }),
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
    if (isDetected) return { seed, tries, run };
  }
  return undefined;
}
