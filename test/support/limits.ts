// Shrinks the limits, batch sizes and cache sizes of production code, so that a small test takes
// the code paths of a huge workload. FoundationDB's simulator randomizes its knobs in the same way.
// tools/limits/declarations.js decides which constants are limits, and makes them variable.
//
// Limits are global to the thread. Change them only while no member or store is in use, because
// data structures rely on their sizes staying the same.

import { bufferPool } from "../../src/base/buffer-pool.ts";
import { SimRandom } from "../simulation/sim-random.ts";

/**
 * Values by limit. A key is the limit's ID, such as "src/storage/batch.ts:MAX_BATCH_BYTES", or an
 * unambiguous end of it: "batch.ts:MAX_BATCH_BYTES" or "MAX_BATCH_BYTES". `undefined` stands for
 * the real value.
 */
export type LimitValues = Readonly<Record<string, number | undefined>>;

export interface LimitSettings {
  /** Selects the limits to shrink, and their values. Default: none is shrunk. */
  readonly seed?: number | undefined;
  /** If set, the seed shrinks only limits with these IDs. */
  readonly only?: readonly string[] | undefined;
  /** Takes precedence over the seed. */
  readonly values?: LimitValues | undefined;
}

/** What a module registers for each of its limits. */
interface Variable {
  readonly id: string;
  readonly kind: "shrinkable" | "derived";
  readonly minimum?: number;
  /** Evaluates the expression in the declaration. */
  compute(): number;
  assign(value: number): void;
}

/**
 * A seed shrinks one in this many limits. Shrinking few matters too, because one small limit can
 * keep a run from reaching another.
 */
const SHRUNK_ONE_IN: readonly number[] = [1, 2, 2, 4, 16];
/** The ranges of shrunk values, by unit. */
const BYTES_RANGE = [16, 16_384] as const;
const BITS_RANGE = [1, 4] as const;
const COUNT_RANGE = [1, 8] as const;

/**
 * A seed draws a limit's value from its path. These are the paths that it uses for limits that have
 * moved, so that the seeds which have found bugs keep simulating the same runs. The first match
 * wins.
 */
const SEEDED_PATHS: readonly (readonly [current: string, seeded: string])[] = [
  ["src/additions/admin/diagnostics.ts", "src/server/health/diagnostics.ts"],
  ["src/additions/admin/lease-inspection.ts", "src/server/leases/inspection.ts"],
  ["src/additions/admin/", "src/api/"],
  ["src/additions/metrics.ts", "src/api/metrics/metrics.ts"],
  ["src/additions/", "src/server/"],
  ["src/server/bootstrap/raft-node.ts", "src/server/bootstrap/boot.ts"],
  ["src/server/client-identity.ts", "src/server/usage/client-identity.ts"],
  ["src/server/recorders.ts", "src/server/usage/client-activity.ts"],
];

const registry = globalThis as { quorateLimits?: Variable[]; onQuorateLimitsAdded?: () => void };
registry.quorateLimits ??= [];
/** In the order of evaluation, so a derived constant comes after its inputs. */
const variables = registry.quorateLimits;
let settings: LimitSettings = {};
/** The limits that the seed has shrunk, by ID. */
let shrunk = new Map<string, number>();
let assignedCount = 0;

// A module that is loaded on demand gets the same values as if it had been loaded earlier.
registry.onQuorateLimitsAdded = assignRemaining;

/**
 * Replaces the current settings. Without an argument, restores the real limits.
 * @returns the limits that the seed has shrunk, by ID
 * @throws Error unless each key of `values` matches exactly one limit of a loaded module
 */
export function setLimits(next: LimitSettings = {}): ReadonlyMap<string, number> {
  for (const key of Object.keys(next.values ?? {})) {
    const { length } = variables.filter(({ id }) => matches(id, key));
    if (length !== 1) throw new Error(`${key} matches ${length} limits`);
  }
  // The pool's own limits may change.
  bufferPool.clear();
  settings = next;
  shrunk = new Map();
  assignedCount = 0;
  assignRemaining();
  return shrunk;
}

/** Runs synchronous code with the limits that `seed` draws, and then restores the real ones. */
export function withSmallLimits<T>(seed: number, run: () => T): T {
  setLimits({ seed });
  try {
    return run();
  } finally {
    setLimits();
  }
}

/** Finds a small subset of `ids` with which a test still fails, by bisection (QuickXplain). */
export async function minimizeLimits(
  ids: readonly string[],
  fails: (only: readonly string[]) => Promise<boolean>,
): Promise<string[]> {
  async function search(kept: string[], candidates: string[], isNew: boolean): Promise<string[]> {
    if (isNew && (await fails(kept))) return [];
    if (candidates.length <= 1) return candidates;
    const left = candidates.slice(0, candidates.length >> 1);
    const fromRight = await search([...kept, ...left], candidates.slice(left.length), true);
    return [...(await search([...kept, ...fromRight], left, fromRight.length > 0)), ...fromRight];
  }
  return search([], [...ids], true);
}

function matches(id: string, key: string): boolean {
  return id.endsWith(key) && /^[:/]?$/.test(id.charAt(id.length - key.length - 1));
}

function labelOf(id: string): string {
  const paths = SEEDED_PATHS.find(([current]) => id.startsWith(current));
  return paths === undefined ? id : id.replace(paths[0], paths[1]);
}

function assignRemaining(): void {
  const { seed, only, values = {} } = settings;
  const keys = Object.keys(values);
  const root = seed === undefined ? undefined : new SimRandom(seed).fork("limits");
  const oneIn = root?.pick(SHRUNK_ONE_IN) ?? 1;
  for (const variable of variables.slice(assignedCount)) {
    const { id, kind } = variable;
    const key = keys.find((candidate) => matches(id, candidate));
    // Each limit has its own generator, so that a new limit does not change the others' values.
    const random = key === undefined && kind === "shrinkable" ? root?.fork(labelOf(id)) : undefined;
    if (random?.oneIn(oneIn) && (only?.includes(id) ?? true)) {
      shrunk.set(id, drawValue(variable, random));
    }
    variable.assign((key === undefined ? shrunk.get(id) : values[key]) ?? variable.compute());
  }
  assignedCount = variables.length;
}

/** Draws from a log-uniform distribution. A power of two stays one, because it may be a mask. */
function drawValue({ id, minimum, compute }: Variable, random: SimRandom): number {
  const real = compute();
  const isSize = /BYTES|CHARACTERS/.test(id) && real > BYTES_RANGE[0];
  const range = isSize ? BYTES_RANGE : id.endsWith("_BITS") ? BITS_RANGE : COUNT_RANGE;
  const low = minimum ?? range[0];
  const high = Math.min(real, Math.max(range[1], 2 * low));
  const exponent = random.between(Math.log2(low), Math.log2(high));
  if (!Number.isInteger(Math.log2(real))) return Math.round(2 ** exponent);
  return 2 ** Math.max(Math.round(exponent), Math.ceil(Math.log2(low)));
}
