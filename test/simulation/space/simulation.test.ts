// Runs the plans that once failed, and SPACE_SEEDS random ones from QUORATE_TEST_SEED on.

import { test } from "node:test";
import { scaled } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";
import { type SpacePlan, simulateSpace } from "./simulation.ts";

const SEED_COUNT = Number(process.env["SPACE_SEEDS"] ?? scaled(2, 1000));
/** These found WAL segments that were never purged, and a snapshot too large for a follower. */
const KEPT_SEEDS = [6000036, 5000064];
const PLAIN: SpacePlan = {
  size: 1,
  liveRatio: 0.1,
  valueBytes: [9000],
  pattern: "hot key",
  retention: undefined,
  writers: 1,
  pauseMs: 50,
  hasFaults: false,
  disk: "ample",
  overfill: "never",
};
const REGRESSIONS: Record<string, Partial<SpacePlan>> = {
  "values that fill half a page": { valueBytes: [2100], liveRatio: 0.6, overfill: "stays up" },
  "scattered overwrites": { valueBytes: [1000], liveRatio: 0.65, pattern: "scattered" },
  "little space for history": { liveRatio: 0.76 },
  "a retention that does not fit": { retention: { mode: "periodic", periodMs: 86_400_000 } },
  "a volume that is smaller than the quota": { disk: "small" },
  "the alarm of a member that stays down": { size: 3, liveRatio: 0.8, overfill: "stays down" },
};

for (const [name, plan] of Object.entries(REGRESSIONS)) {
  test(name, () => simulateSpace(1, { ...PLAIN, ...plan }));
}
for (const seed of [...KEPT_SEEDS, ...Array.from({ length: SEED_COUNT }, (_, at) => SEED + at)]) {
  test(`seed ${seed}`, () => simulateSpace(seed));
}
