// Minimizes a failing run. Halves the duration and then disables each kind of fault and operation
// in turn, keeping every change after which the run still violates the same rule.

import { type Run, simulate } from "./simulation.ts";
import { FAULTS, OPERATIONS, type PlanOverrides } from "./swarm.ts";

/** Returns the command that replays the smallest failing run. */
export function shrink(
  seed: number,
  given: PlanOverrides,
  failed: Run,
  print: (text: string) => void,
): string {
  const rule = failed.failure!.rule;
  let overrides: PlanOverrides = given;
  let events = failed.events;
  const attempt = (candidate: PlanOverrides, what: string): boolean => {
    const run = simulate(seed, { overrides: candidate });
    if (run.failure?.rule !== rule) return false;
    print(`still fails ${what}, after ${run.events} events`);
    overrides = candidate;
    events = run.events;
    return true;
  };
  for (let durationMs = failed.plan.durationMs / 2; durationMs >= 500; durationMs /= 2) {
    if (!attempt({ ...overrides, durationMs }, `in ${durationMs} ms`)) break;
  }
  for (const kind of [...FAULTS, ...OPERATIONS]) {
    const { faults, operations } = failed.plan;
    const isEnabled = [...faults, ...operations].some((enabled) => enabled === kind);
    if (!isEnabled || overrides.without?.includes(kind) === true) continue;
    const without = [...(overrides.without ?? []), kind];
    attempt({ ...overrides, without }, `without ${kind}`);
  }
  const parts = [`npm run sim -- ${seed}`];
  if (overrides.without !== undefined) parts.push(`--without ${overrides.without.join(",")}`);
  if (overrides.durationMs !== undefined) parts.push(`--duration ${overrides.durationMs}`);
  if (overrides.members !== undefined) parts.push(`--members ${overrides.members}`);
  return `${events} events: ${parts.join(" ")}`;
}
