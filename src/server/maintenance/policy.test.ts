import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import {
  CRITICAL_WATERMARK,
  type Decision,
  decide,
  type PolicyInputs,
  RETENTION_WATERMARK,
} from "./policy.ts";

const MB = 1 << 20;
const idle: PolicyInputs = {
  fileBytes: 11 * MB,
  inUseBytes: 10.7 * MB,
  writtenBytesPerMs: 0,
  lastMinuteBytes: 0,
  quotaBytes: 100 * MB,
  liveBytes: 5 * MB,
  historyBytes: 5 * MB,
  recordCount: 10_000,
  historyRecords: 8_000,
  maxHistoryRecords: Number.POSITIVE_INFINITY,
  isMemoryExhausted: false,
  compactionMs: 0,
  currentRevision: 10_000,
  compactRevision: -1,
  windowRevision: 9_000,
  watchedRevision: Number.POSITIVE_INFINITY,
  oldestReadRevision: Number.POSITIVE_INFINITY,
  largestPrefixes: () => "/a/ (9 MB)",
  retainedRevision: Number.POSITIVE_INFINITY,
  isLeader: true,
  isNoSpace: false,
  isNoSpaceLocal: false,
  isCompactionBlocked: false,
  isUrgentCompactionBlocked: false,
  isDefragmentationBlocked: false,
  isCompacting: false,
  isDefragmenting: false,
};
// The number in these names is the percentage of the quota that is in use.
const at55: Partial<PolicyInputs> = {
  fileBytes: 56 * MB,
  inUseBytes: 55 * MB,
  historyBytes: 48 * MB,
};
const at80: Partial<PolicyInputs> = {
  fileBytes: 81 * MB,
  inUseBytes: 80 * MB,
  historyBytes: 73 * MB,
};
const at96: Partial<PolicyInputs> = {
  fileBytes: 97 * MB,
  inUseBytes: 96 * MB,
  historyBytes: 84 * MB,
};
const at98: Partial<PolicyInputs> = {
  fileBytes: 99 * MB,
  inUseBytes: 98 * MB,
  historyBytes: 80 * MB,
};
const bloated: Partial<PolicyInputs> = { fileBytes: 40 * MB, inUseBytes: 11 * MB };
const noSpace = { isNoSpace: true, isNoSpaceLocal: true };
const lowMemory = { maxHistoryRecords: 4_000 };
const slowWatcher = { watchedRevision: 300 };

// "The window" is the recent history, after `windowRevision`, that normal compactions keep.
const rows: readonly (readonly [string, Partial<PolicyInputs>, Partial<Decision>])[] = [
  ["low usage: no action", {}, { action: "none" }],
  ["low usage: history is kept", { historyBytes: 4 * MB }, { action: "none" }],
  ["low memory: compacts to half of what fits", lowMemory, { revision: 7_500, isUrgent: true }],
  [
    "low memory: spares a watcher if enough is still reclaimed",
    { ...lowMemory, watchedRevision: 5_000 },
    { revision: 5_000 },
  ],
  [
    "low memory: overrides a watcher otherwise",
    { ...lowMemory, ...slowWatcher },
    { revision: 7_500 },
  ],
  [
    "low memory: respects the retention flag",
    { ...lowMemory, retainedRevision: 0 },
    { action: "none" },
  ],
  ["low memory: no action while history fits", { maxHistoryRecords: 8_000 }, { action: "none" }],
  ["low watermark: compacts up to the window", at55, { action: "compact", revision: 9_000 }],
  ["low watermark: followers do not compact", { ...at55, isLeader: false }, { action: "none" }],
  [
    "low watermark: respects the retention flag",
    { ...at55, retainedRevision: 0 },
    { action: "none" },
  ],
  ["low watermark: respects a watcher", { ...at55, watchedRevision: 8_000 }, { revision: 8_000 }],
  [
    "low watermark: respects a recent reader",
    { ...at55, oldestReadRevision: 7_000 },
    { revision: 7_000 },
  ],
  [
    "low watermark: no action if a watcher leaves little to reclaim",
    { ...at55, ...slowWatcher },
    { action: "none" },
  ],
  [
    "low watermark: no action without history",
    { ...at55, historyBytes: 2 * MB, liveBytes: 50 * MB },
    { action: "none" },
  ],
  [
    "low watermark: does not compact the same revision again",
    { ...at55, compactRevision: 9_000, historyBytes: 20 * MB, liveBytes: 30 * MB },
    { action: "none" },
  ],
  [
    "low watermark: no action during backoff",
    { ...at55, isCompactionBlocked: true },
    { action: "none" },
  ],
  [
    "during compaction backoff, a bloated file is still defragmented",
    {
      ...at80,
      fileBytes: 90 * MB,
      liveBytes: 20 * MB,
      historyBytes: 10 * MB,
      isCompactionBlocked: true,
    },
    { action: "defragment" },
  ],
  ["high watermark: compacts only up to the window", at80, { action: "compact", revision: 9_000 }],
  [
    "high watermark: respects a recent reader",
    { ...at80, oldestReadRevision: 8_990 },
    { revision: 8_990 },
  ],
  [
    "high watermark: keeps history within the window",
    { ...at80, windowRevision: 0 },
    { action: "none" },
  ],
  // 10,000 revisions hold 84 MB of history. Freeing 21 MB, a quarter of it, takes 2,500 revisions.
  [
    "critical watermark: compacts into the window, down to the high watermark",
    { ...at96, windowRevision: 0 },
    { action: "compact", revision: 2_500, isUrgent: true },
  ],
  [
    "urgent compaction starts earlier at a high write rate",
    { ...at80, windowRevision: 0, writtenBytesPerMs: MB / 20 },
    { action: "compact", isUrgent: true },
  ],
  [
    "urgent compaction starts earlier with much history, because it takes longer",
    {
      quotaBytes: 2000 * MB,
      fileBytes: 1500 * MB,
      inUseBytes: 1500 * MB,
      historyBytes: 1300 * MB,
      windowRevision: 0,
      writtenBytesPerMs: MB / 10,
    },
    { action: "compact", isUrgent: true },
  ],
  [
    "a long compaction is no reason to give up recent history while much of the quota is free",
    {
      quotaBytes: 40_000 * MB,
      fileBytes: 30_000 * MB,
      inUseBytes: 30_000 * MB,
      historyBytes: 15_000 * MB,
      windowRevision: 0,
      writtenBytesPerMs: MB / 20,
      compactionMs: 150_000,
    },
    { action: "none" },
  ],
  [
    "critical watermark: compacts everything older than the window",
    at96,
    { action: "compact", revision: 9_000 },
  ],
  [
    "critical watermark: overrides recent readers",
    { ...at96, windowRevision: 0, oldestReadRevision: 5 },
    { revision: 2_500 },
  ],
  [
    "critical watermark: respects a watcher",
    { ...at96, windowRevision: 0, watchedRevision: 900 },
    { revision: 900 },
  ],
  [
    "critical watermark: ignores the backoff of normal compactions",
    { ...at96, isCompactionBlocked: true },
    { action: "compact" },
  ],
  [
    "critical watermark: respects the backoff of urgent compactions",
    { ...at96, windowRevision: 0, isUrgentCompactionBlocked: true },
    { action: "none" },
  ],
  [
    "critical watermark: overrides a watcher as a last resort",
    { ...at96, windowRevision: 0, ...slowWatcher },
    { revision: 2_500 },
  ],
  ["warns if a watcher prevents compaction", { ...at80, ...slowWatcher }, { action: "warn" }],
  [
    "warns if live data fills the quota",
    { ...at80, liveBytes: 79 * MB, historyBytes: 0 },
    { action: "warn" },
  ],
  [
    "warns if the retention flag prevents compaction",
    { ...at80, retainedRevision: 0 },
    { action: "warn" },
  ],
  [
    "compacts as far as the retention flag allows",
    { ...at80, retainedRevision: 4000 },
    { revision: 4000 },
  ],
  [
    "near the quota, compacts however little the retention flag allows",
    { ...at96, retainedRevision: 20 },
    { revision: 20 },
  ],
  [
    "retention: kept while it fits, even in a burst",
    { ...at96, retainedRevision: 0, writtenBytesPerMs: MB },
    { action: "warn" },
  ],
  [
    "retention: cut by 13 of 80 MB when it no longer fits",
    { ...at98, retainedRevision: 20 },
    { revision: 1625, isUrgent: true },
  ],
  [
    "retention: kept if older history frees enough",
    { ...at98, retainedRevision: 700 },
    { revision: 700 },
  ],
  [
    "retention: cut to disarm NOSPACE",
    { ...at96, ...noSpace, retainedRevision: 0 },
    { action: "compact" },
  ],
  [
    "retention: kept if only another member is out of space",
    { ...at80, isNoSpace: true, retainedRevision: 0 },
    { action: "warn" },
  ],
  [
    "retention: kept without a quota",
    {
      fileBytes: 4000 * MB,
      inUseBytes: 4000 * MB,
      historyBytes: 3000 * MB,
      quotaBytes: Number.POSITIVE_INFINITY,
      retainedRevision: 0,
    },
    { action: "warn" },
  ],
  [
    "retention: cut when memory is exhausted",
    { ...lowMemory, isMemoryExhausted: true, retainedRevision: 0 },
    { revision: 3750 },
  ],
  ["defragments a bloated file", bloated, { action: "defragment" }],
  [
    "does not defragment free pages that writes will refill before the next compaction",
    { fileBytes: 45 * MB, inUseBytes: 25 * MB, lastMinuteBytes: 4 * MB },
    { action: "none" },
  ],
  [
    "defragments free pages that slow writes would not refill",
    { fileBytes: 45 * MB, inUseBytes: 25 * MB, lastMinuteBytes: 0.5 * MB },
    { action: "defragment" },
  ],
  [
    "does not defragment a file without free pages",
    { ...bloated, inUseBytes: 40 * MB },
    { action: "none" },
  ],
  [
    "does not defragment during a compaction",
    { ...bloated, isCompacting: true },
    { action: "none" },
  ],
  [
    "does not start a second defragmentation",
    { ...bloated, isDefragmenting: true },
    { action: "none" },
  ],
  ["compacts during a defragmentation", { ...at55, isDefragmenting: true }, { action: "compact" }],
  [
    "does not defragment for a small gain",
    {
      fileBytes: 0.4 * MB,
      inUseBytes: 0.2 * MB,
      liveBytes: 100,
      historyBytes: 100,
      recordCount: 2,
    },
    { action: "none" },
  ],
  [
    "near the quota, defragments a file that is less bloated",
    { ...at80, fileBytes: 90 * MB, retainedRevision: 0 },
    { action: "defragment" },
  ],
  ["NOSPACE: compacts", { ...at96, windowRevision: 0, ...noSpace }, { action: "compact" }],
  [
    "NOSPACE: does not compact the same revision again, even if history remains",
    { ...at96, ...noSpace, compactRevision: 10_000 },
    { action: "none" },
  ],
  [
    "NOSPACE: disarms when usage is low, regardless of the file size",
    { ...bloated, fileBytes: 100 * MB, ...noSpace },
    { action: "disarm" },
  ],
  [
    "NOSPACE: does not disarm just below the quota",
    { fileBytes: 95 * MB, inUseBytes: 94 * MB, liveBytes: 93 * MB, historyBytes: 0, ...noSpace },
    { action: "warn" },
  ],
  [
    "NOSPACE on another member: compacts old history but does not disarm",
    { isNoSpace: true, historyBytes: 9 * MB },
    { action: "compact", revision: 9_000 },
  ],
  [
    "without a quota, the watermarks use etcd's default quota",
    {
      quotaBytes: Number.POSITIVE_INFINITY,
      inUseBytes: 1100 * MB,
      fileBytes: 1101 * MB,
      historyBytes: 1000 * MB,
    },
    { action: "compact" },
  ],
];

for (const [name, inputs, expected] of rows) {
  test(name, () => {
    const decision = decide({ ...idle, ...inputs });
    const picked = Object.fromEntries(
      Object.keys(expected).map((field) => [field, decision[field as keyof Decision]]),
    );
    assert.deepEqual(picked, expected);
  });
}

const size = fc.integer({ min: 0, max: 200 * MB });
const revision = fc.integer({ min: 1, max: 10_000 });
const inputs: fc.Arbitrary<PolicyInputs> = fc.record({
  fileBytes: size,
  inUseBytes: size,
  writtenBytesPerMs: fc.constantFrom(0, 1000, 100_000),
  lastMinuteBytes: fc.constantFrom(0, 100_000, 6_000_000),
  quotaBytes: fc.constantFrom(16 * MB, 100 * MB, Number.POSITIVE_INFINITY),
  liveBytes: size,
  historyBytes: size,
  recordCount: fc.integer({ min: 0, max: 100_000 }),
  historyRecords: fc.integer({ min: 0, max: 100_000 }),
  maxHistoryRecords: fc.constantFrom(Number.POSITIVE_INFINITY, 80_000),
  compactionMs: fc.constantFrom(0, 100, 5000),
  currentRevision: fc.constant(10_000),
  compactRevision: fc.oneof(fc.constant(-1), revision),
  windowRevision: revision,
  watchedRevision: fc.oneof(fc.constant(Number.POSITIVE_INFINITY), revision),
  oldestReadRevision: fc.oneof(fc.constant(Number.POSITIVE_INFINITY), revision),
  largestPrefixes: fc.constant(() => ""),
  retainedRevision: fc.constantFrom(0, 300, 5000, Number.POSITIVE_INFINITY),
  isMemoryExhausted: fc.boolean(),
  isLeader: fc.boolean(),
  isNoSpace: fc.boolean(),
  isNoSpaceLocal: fc.boolean(),
  isCompactionBlocked: fc.boolean(),
  isUrgentCompactionBlocked: fc.boolean(),
  isDefragmentationBlocked: fc.boolean(),
  isCompacting: fc.boolean(),
  isDefragmenting: fc.boolean(),
});

test("for any input, protected history is kept and every action reclaims space", () => {
  fc.assert(
    fc.property(inputs, (given) => {
      const decision = decide(given);
      if (decision.action === "compact") {
        const { isUrgent, minRevision } = decision;
        const quota = Math.min(given.quotaBytes, 2048 * MB);
        assert.ok(given.isLeader && !given.isCompacting);
        const isFull = given.inUseBytes / given.quotaBytes >= RETENTION_WATERMARK;
        const isCut = decision.revision > given.retainedRevision;
        assert.ok(!isCut || isFull || given.isNoSpace || given.isMemoryExhausted);
        assert.equal(decision.reason.includes("retention short"), isCut);
        const isWatcherSpared = decision.revision <= given.watchedRevision;
        assert.ok(isWatcherSpared || (isUrgent && given.watchedRevision < minRevision));
        const minUsedFraction = given.writtenBytesPerMs === 0 ? CRITICAL_WATERMARK : 0.5;
        const isOutOfSpaceOrMemory =
          given.isNoSpace || given.historyRecords > given.maxHistoryRecords;
        const isNearlyFull = given.inUseBytes >= minUsedFraction * quota || isOutOfSpaceOrMemory;
        const protectedRevision = Math.min(given.windowRevision, given.oldestReadRevision);
        assert.ok(decision.revision <= protectedRevision || (isUrgent && isNearlyFull));
        assert.ok(decision.revision > given.compactRevision);
        assert.ok(decision.revision <= given.currentRevision);
        assert.ok(isOutOfSpaceOrMemory || given.inUseBytes >= quota / 2);
      }
      if (decision.action === "defragment") {
        assert.ok(given.inUseBytes < given.fileBytes);
        assert.ok(!given.isCompacting && !given.isDefragmenting);
      }
      if (decision.action === "disarm") assert.ok(given.isNoSpaceLocal);
    }),
    { numRuns: 2000 },
  );
});

test("a retention that is cut short keeps some history, even if live data nearly fills the quota", () => {
  const sizes = {
    fileBytes: 98 * MB,
    inUseBytes: 98 * MB,
    liveBytes: 86 * MB,
    historyBytes: 12 * MB,
  };
  const decision = decide({ ...idle, ...sizes, retainedRevision: 0 });
  assert.equal(decision.action === "compact" && decision.revision, 5000);
});
