import assert from "node:assert/strict";
import { test } from "node:test";
import {
  bytesToEvict,
  bytesToExpire,
  type PolicyInputs,
  RULES,
  revisionToEvict,
} from "./policy.ts";

/** Sizes are percentages of the quota. By default, the file has no waste. */
function inputsOf(given: Partial<PolicyInputs>): PolicyInputs {
  const { liveBytes = 10, historyBytes = 0, inUseBytes = liveBytes + historyBytes } = given;
  return {
    liveBytes,
    historyBytes,
    inUseBytes,
    fileBytes: inUseBytes,
    budget: { kind: "quota", maxBytes: 100 - liveBytes },
    quotaBytes: 100,
    fragmentedBytes: 0,
    refillBytes: 0,
    mustShrink: false,
    isReserveShort: false,
    isPinned: false,
    canRepack: () => true,
    role: "leader",
    canCompact: true,
    hasExpiredHistory: () => true,
    canDisarm: false,
    ...given,
  };
}

const CASES: [string, Partial<PolicyInputs>, string][] = [
  ["a mass delete at 56% of the quota", { liveBytes: 0, historyBytes: 58, inUseBytes: 66 }, ""],
  ["just below 77% of the quota", { historyBytes: 66.9 }, ""],
  ["at 77% of the quota", { historyBytes: 67 }, "expire"],
  ["all history is needed", { historyBytes: 70, hasExpiredHistory: () => false }, ""],
  ["hardly any history", { liveBytes: 78, historyBytes: 1 }, ""],
  ["history that fills its pages poorly", { historyBytes: 32, inUseBytes: 82 }, "expire"],
  ["most of a disk budget", { historyBytes: 17, budget: { kind: "disk", maxBytes: 20 } }, ""],
  ["just below 90% of the budget", { historyBytes: 80.9 }, "expire"],
  ["at 90% of the budget", { historyBytes: 81 }, "evict"],
  ["just below the budget, on a follower", { historyBytes: 89.9, role: "follower" }, ""],
  ["just below 1.5 times the pages in use", { fileBytes: 14.9 }, ""],
  ["a file just below 80% of the quota", { liveBytes: 70, fileBytes: 79.9 }, ""],
  ["near the quota", { historyBytes: 82 }, "evict"],
  ["near the quota, with much live data", { liveBytes: 89, historyBytes: 10 }, "evict"],
  ["near the quota, on a follower", { historyBytes: 82, role: "follower" }, ""],
  ["at the quota, on a follower", { historyBytes: 90, role: "follower" }, "evict"],
  ["without a leader", { historyBytes: 90, role: "leaderless", canDisarm: true }, ""],
  ["during a compaction", { historyBytes: 90, canCompact: false, canDisarm: true }, "disarm"],
  ["a bloated file", { fileBytes: 15 }, "shrink"],
  ["a tiny bloated file", { liveBytes: 0.1, fileBytes: 0.3 }, ""],
  ["free pages that writes will refill", { fileBytes: 30, refillBytes: 15 }, ""],
  ["free pages on a full disk", { fileBytes: 12, refillBytes: 15, mustShrink: true }, "shrink"],
  ["a file near the quota", { liveBytes: 70, fileBytes: 81 }, "shrink"],
  ["a file above 80% with few free pages", { historyBytes: 66, fileBytes: 80 }, "shrink"],
  ["the same under light writes", { historyBytes: 66, fileBytes: 85, refillBytes: 20 }, "shrink"],
  ["the same under heavy writes", { historyBytes: 66, fileBytes: 85, refillBytes: 70 }, ""],
  ["a file barely above the quota", { liveBytes: 98, fileBytes: 101 }, "shrink,repack"],
  ["some fragmentation", { inUseBytes: 14, fragmentedBytes: 4 }, ""],
  ["much fragmentation", { inUseBytes: 20, fragmentedBytes: 10 }, "repack"],
  ["a file that cannot fit", { liveBytes: 80, inUseBytes: 150, fragmentedBytes: 2 }, ""],
];

for (const [name, given, expected] of CASES) {
  test(`${name}: ${expected || "no action"}`, () => {
    const due = RULES.filter(({ evaluate }) => evaluate(inputsOf(given)) !== undefined);
    assert.equal(due.map((rule) => rule.name).join(), expected);
  });
}

test("a reserve that cannot be refilled makes the file shrink for 0.8 MiB, even during a backoff", () => {
  const shrink = RULES.find(({ name }) => name === "shrink")!;
  const full = { quotaBytes: 8e9, liveBytes: 1e9, fileBytes: 1e9, isReserveShort: true };
  const freed = (bytes: number) => inputsOf({ ...full, inUseBytes: 1e9 - bytes });
  for (const [bytes, isDue] of [
    [838_860, false],
    [838_861, true],
  ] as const) {
    assert.equal(shrink.evaluate(freed(bytes)) !== undefined, isDue);
    assert.equal(shrink.endsBackoff!(freed(0), freed(bytes)), isDue);
  }
});

test("a step of expiry frees the pages above 72% of the quota", () => {
  assert.equal(Math.round(bytesToExpire(inputsOf({ historyBytes: 67 }))), 5);
  assert.equal(Math.round(bytesToExpire(inputsOf({ historyBytes: 30, inUseBytes: 81 }))), 4);
});

test("an eviction takes a third of the history, and never more than half", () => {
  assert.equal(bytesToEvict(inputsOf({ historyBytes: 81 })), 27);
  assert.equal(bytesToEvict(inputsOf({ historyBytes: 400 })), 200);
});

test("an eviction spares clients if it can, and never goes further than it must", () => {
  const choose = (revision: number, watched: number): number =>
    revisionToEvict(
      { minRevision: 20, revision: 50, freedBytes: 1 },
      { revision, watched, isComplete: true },
    );
  assert.deepEqual(
    [choose(30, 40), choose(10, 40), choose(10, 10), choose(10, 90)],
    [30, 40, 50, 50],
  );
  assert.equal(choose(80, 90), 50);
});
