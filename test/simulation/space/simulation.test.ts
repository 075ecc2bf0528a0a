// Runs the plans that once failed, and SPACE_SEEDS random ones from QUORATE_TEST_SEED on.

import { test } from "node:test";
import { scaled } from "../../support/scale.ts";
import { SEED } from "../../support/seed.ts";
import { exemptionCounts, type SpacePlan, simulateSpace } from "./simulation.ts";

const SEED_COUNT = Number(process.env["SPACE_SEEDS"] ?? scaled(2, 300));
/**
 * On a full disk, these found a tombstone journal, two compactions and a WAL write that exited. In
 * the next two, a follower filled its disk or its memory while it caught up. In the last two, a
 * retention filled all disks, because the peers' reports were outdated.
 */
const KEPT_SEEDS = [2018, 142, 710202, 720182, 731148, 153612552, 63, 196];
const PLAIN: SpacePlan = {
  size: 1,
  liveRatio: 0.1,
  valueBytes: [9000],
  pattern: "hot key",
  retention: undefined,
  keyPaddingBytes: 0,
  deleteRatio: 0,
  writers: 1,
  batchBytes: 10_000,
  memoryFactor: Infinity,
  filledMembers: [],
  leftBytes: 0,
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
  "deleted long keys": { valueBytes: [0], keyPaddingBytes: 2000, deleteRatio: 1, memoryFactor: 1 },
  "deleted keys with a retention": {
    valueBytes: [0],
    keyPaddingBytes: 200,
    deleteRatio: 1,
    memoryFactor: 1,
    retention: { mode: "periodic", periodMs: 3600_000 },
  },
  "a follower's full disk": {
    size: 3,
    valueBytes: [1000],
    liveRatio: 0.65,
    pattern: "scattered",
    filledMembers: [3],
    leftBytes: 390_000,
  },
  "a single member's full disk, with large values": {
    valueBytes: [1000, 20_000],
    liveRatio: 0.5,
    pattern: "scattered",
    filledMembers: [1],
  },
  "a single member's full disk": { valueBytes: [1000], filledMembers: [1] },
};

for (const [name, plan] of Object.entries(REGRESSIONS)) {
  test(name, () => simulateSpace(1, { ...PLAIN, ...plan }));
}
for (const seed of [...KEPT_SEEDS, ...Array.from({ length: SEED_COUNT }, (_, at) => SEED + at)]) {
  test(`seed ${seed}`, () => simulateSpace(seed));
}

test("the exemptions that these runs have used", (context) => {
  for (const [exemption, count] of exemptionCounts)
    context.diagnostic(`${count} times: ${exemption}`);
});
