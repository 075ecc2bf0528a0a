// Runs the simulator with a mutant on consecutive seeds until one of them detects it.

import { type Run, simulate } from "../cluster/simulation.ts";
import type { Mutant } from "./mutants.ts";

interface Found {
  readonly seed: number;
  /** The number of seeds tried, including this one. */
  readonly tries: number;
  readonly run: Run;
}

function runWith(mutant: Mutant, seed: number): Run {
  let takeOut: (() => void) | undefined;
  try {
    return simulate(seed, {
      ...(mutant.changes === undefined ? {} : { changes: mutant.changes }),
      prepare: (cluster) => {
        takeOut = mutant.plant(cluster);
      },
    });
  } finally {
    takeOut?.();
  }
}

export function hunt(mutant: Mutant, from: number, seeds: number): Found | undefined {
  for (let tries = 1; tries <= seeds; tries++) {
    const seed = from + tries - 1;
    const run = runWith(mutant, seed);
    if (run.failure !== undefined) return { seed, tries, run };
  }
  return undefined;
}
