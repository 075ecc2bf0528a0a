// Minimizes a failing run. Halves the duration and then disables each feature, fault and operation
// in turn, keeping every change after which the run still violates the same rule.

import { minimizeLimits } from "../../support/limits.ts";
import { type Run, simulate } from "./simulation.ts";
import { FAULTS, FEATURES, OPERATIONS, type PlanOverrides } from "./swarm.ts";

/** Returns the command that replays the smallest failing run. */
export async function shrink(
  seed: number,
  given: PlanOverrides,
  failed: Run,
  print: (text: string) => void,
): Promise<string> {
  const rule = failed.failure!.rule;
  // Any override would otherwise turn a run that checks `status` into an ordinary one.
  const { checksDiagnosis: diagnosis, checksOutages: outages } = failed.plan;
  let overrides: PlanOverrides = diagnosis || outages ? { ...given, diagnosis, outages } : given;
  let events = failed.events;
  const attempt = async (candidate: PlanOverrides, what: string): Promise<boolean> => {
    const run = await simulate(seed, { overrides: candidate });
    if (run.failure?.rule !== rule) return false;
    print(`still fails ${what}, after ${run.events} events`);
    overrides = candidate;
    events = run.events;
    return true;
  };
  for (let durationMs = failed.plan.durationMs / 2; durationMs >= 500; durationMs /= 2) {
    if (!(await attempt({ ...overrides, durationMs }, `in ${durationMs} ms`))) break;
  }
  for (const kind of [...FEATURES, ...FAULTS, ...OPERATIONS]) {
    const { features, faults, operations } = failed.plan;
    const isEnabled = [...features, ...faults, ...operations].some((enabled) => enabled === kind);
    if (!isEnabled || overrides.without?.includes(kind) === true) continue;
    const without = [...(overrides.without ?? []), kind];
    await attempt({ ...overrides, without }, `without ${kind}`);
  }
  const parts = [`npm run sim -- ${seed}`];
  if (overrides.diagnosis === true) parts.push("--diagnosis");
  if (overrides.incidents !== undefined) parts.push(`--incidents ${overrides.incidents.join(",")}`);
  if (overrides.without !== undefined) parts.push(`--without ${overrides.without.join(",")}`);
  if (overrides.faults !== undefined) parts.push(`--faults ${overrides.faults.join(",")}`);
  if (overrides.durationMs !== undefined) parts.push(`--duration ${overrides.durationMs}`);
  if (overrides.members !== undefined) parts.push(`--members ${overrides.members}`);
  return `${events} events: ${parts.join(" ")}`;
}

/** Returns a list of the small limits that a failure needs, and the flag that selects them. */
export async function shrinkLimits(failed: Run, overrides: PlanOverrides): Promise<string> {
  const { plan, failure, shrunkLimits } = failed;
  const needed = await minimizeLimits([...shrunkLimits.keys()], async (onlyLimits) => {
    const run = await simulate(plan.seed, { overrides, onlyLimits });
    return run.failure?.rule === failure!.rule;
  });
  const lines = needed.map((id) => `needs ${id} = ${shrunkLimits.get(id)}`);
  return [...lines, `replay with --limits=${needed.join(",")}`].join("\n");
}
