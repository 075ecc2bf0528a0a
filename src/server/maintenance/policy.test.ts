import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { type Decision, decide, type Figures, LAST_WATERMARK } from "./policy.ts";

const MB = 1 << 20;
const quiet: Figures = {
  fileBytes: 11 * MB,
  inUseBytes: 10.7 * MB,
  writtenBytesPerMs: 0,
  minuteBytes: 0,
  quotaBytes: 100 * MB,
  liveBytes: 5 * MB,
  historyBytes: 5 * MB,
  recordCount: 10_000,
  historyRecords: 8_000,
  historyRecordsMax: Number.POSITIVE_INFINITY,
  compactionMs: 0,
  currentRevision: 10_000,
  compactRevision: -1,
  windowRevision: 9_000,
  watchedRevision: Number.POSITIVE_INFINITY,
  readRevision: Number.POSITIVE_INFINITY,
  fullest: () => "/a/ (9 MB)",
  retainedRevision: Number.POSITIVE_INFINITY,
  isLeader: true,
  isNoSpace: false,
  isNoSpaceMine: false,
  isCompactionBlocked: false,
  isUrgentCompactionBlocked: false,
  isDefragmentationBlocked: false,
  isCompacting: false,
  isDefragmenting: false,
};
const at55: Partial<Figures> = { fileBytes: 56 * MB, inUseBytes: 55 * MB, historyBytes: 48 * MB };
const at80: Partial<Figures> = { fileBytes: 81 * MB, inUseBytes: 80 * MB, historyBytes: 73 * MB };
const at96: Partial<Figures> = { fileBytes: 97 * MB, inUseBytes: 96 * MB, historyBytes: 84 * MB };
const bloated: Partial<Figures> = { fileBytes: 40 * MB, inUseBytes: 11 * MB };
const full = { isNoSpace: true, isNoSpaceMine: true };
const tight = { historyRecordsMax: 4_000 };
const waits = { watchedRevision: 300 };

const rows: readonly (readonly [string, Partial<Figures>, Partial<Decision>])[] = [
  ["in ordinary life", {}, { action: "none" }],
  ["history below the watermark is kept", { historyBytes: 4 * MB }, { action: "none" }],
  ["memory is nearly full: half of what fits stays", tight, { revision: 7_500, isUrgent: true }],
  [
    "… a watcher is spared if that wins enough",
    { ...tight, watchedRevision: 5_000 },
    { revision: 5_000 },
  ],
  ["… and otherwise not", { ...tight, ...waits }, { revision: 7_500 }],
  ["… not against a retention flag", { ...tight, retainedRevision: 0 }, { action: "none" }],
  ["… not while it fits", { historyRecordsMax: 8_000 }, { action: "none" }],
  ["first watermark: up to the window", at55, { action: "compact", revision: 9_000 }],
  ["… not on followers", { ...at55, isLeader: false }, { action: "none" }],
  ["… not against a retention flag", { ...at55, retainedRevision: 0 }, { action: "none" }],
  ["… not past a watcher", { ...at55, watchedRevision: 8_000 }, { revision: 8_000 }],
  ["… nor past a recent reader", { ...at55, readRevision: 7_000 }, { revision: 7_000 }],
  ["… nothing when it wins nothing", { ...at55, ...waits }, { action: "none" }],
  [
    "… not when there is no history",
    { ...at55, historyBytes: 2 * MB, liveBytes: 50 * MB },
    { action: "none" },
  ],
  [
    "… not the same again",
    { ...at55, compactRevision: 9_000, historyBytes: 20 * MB, liveBytes: 30 * MB },
    { action: "none" },
  ],
  ["… while it fails, nothing", { ...at55, isCompactionBlocked: true }, { action: "none" }],
  [
    "… while it fails, a file with air is copied all the same",
    {
      ...at80,
      fileBytes: 90 * MB,
      liveBytes: 20 * MB,
      historyBytes: 10 * MB,
      isCompactionBlocked: true,
    },
    { action: "defragment" },
  ],
  ["second watermark: still only up to the window", at80, { action: "compact", revision: 9_000 }],
  ["… and only up to a recent reader", { ...at80, readRevision: 8_990 }, { revision: 8_990 }],
  ["… what is younger than the window stays", { ...at80, windowRevision: 0 }, { action: "none" }],
  // 10,000 revisions hold 84 MB of history. Freeing 21 MB, a quarter of it, takes 2,500 revisions.
  [
    "the last watermark: of the window as much as brings it down to the second",
    { ...at96, windowRevision: 0 },
    { action: "compact", revision: 2_500, isUrgent: true },
  ],
  [
    "… sooner when the store grows so fast that writes would be refused in a moment",
    { ...at80, windowRevision: 0, writtenBytesPerMs: MB / 20 },
    { action: "compact", isUrgent: true },
  ],
  [
    "… sooner in a large store, whose first compaction will take long",
    {
      ...{
        quotaBytes: 2000 * MB,
        fileBytes: 1500 * MB,
        inUseBytes: 1500 * MB,
        historyBytes: 1300 * MB,
      },
      ...{ windowRevision: 0, writtenBytesPerMs: MB / 50 },
    },
    { action: "compact", isUrgent: true },
  ],
  ["… more, if more is older than the window", at96, { action: "compact", revision: 9_000 }],
  ["… past recent readers", { ...at96, windowRevision: 0, readRevision: 5 }, { revision: 2_500 }],
  ["… not past a watcher", { ...at96, windowRevision: 0, watchedRevision: 900 }, { revision: 900 }],
  [
    "… even if an ordinary compaction has failed",
    { ...at96, isCompactionBlocked: true },
    { action: "compact" },
  ],
  [
    "… unless this fails too",
    { ...at96, windowRevision: 0, isUrgentCompactionBlocked: true },
    { action: "none" },
  ],
  [
    "… past a watcher if nothing else wins enough",
    { ...at96, windowRevision: 0, ...waits },
    { revision: 2_500 },
  ],
  ["… a watcher that holds it is reported", { ...at80, ...waits }, { action: "warn" }],
  [
    "… live data causes a warning",
    { ...at80, liveBytes: 79 * MB, historyBytes: 0 },
    { action: "warn" },
  ],
  ["… a retention flag causes a warning", { ...at80, retainedRevision: 0 }, { action: "warn" }],
  ["… up to what a retention flag allows", { ...at80, retainedRevision: 4000 }, { revision: 4000 }],
  ["… however little, near the quota", { ...at96, retainedRevision: 20 }, { revision: 20 }],
  ["a file with air", bloated, { action: "defragment" }],
  [
    "… that no defragmentation gets rid of",
    { ...bloated, inUseBytes: 40 * MB },
    { action: "none" },
  ],
  ["… not while history is compacted", { ...bloated, isCompacting: true }, { action: "none" }],
  ["… nor twice at once", { ...bloated, isDefragmenting: true }, { action: "none" }],
  ["history is compacted meanwhile", { ...at55, isDefragmenting: true }, { action: "compact" }],
  [
    "… not for a little",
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
    "near the quota air is dearer",
    { ...at80, fileBytes: 90 * MB, retainedRevision: 0 },
    { action: "defragment" },
  ],
  ["a full member compacts", { ...at96, windowRevision: 0, ...full }, { action: "compact" }],
  [
    "… but not to the same revision again, though history is left",
    { ...at96, ...full, compactRevision: 10_000 },
    { action: "none" },
  ],
  [
    "… then disarms, however large the file is",
    { ...bloated, fileBytes: 100 * MB, ...full },
    { action: "disarm" },
  ],
  [
    "… not just below the quota",
    { fileBytes: 95 * MB, inUseBytes: 94 * MB, liveBytes: 93 * MB, historyBytes: 0, ...full },
    { action: "warn" },
  ],
  [
    "another's alarm is not mine to disarm, but what is old goes",
    { isNoSpace: true, historyBytes: 9 * MB },
    { action: "compact", revision: 9_000 },
  ],
  [
    "without a quota: etcd's default",
    {
      quotaBytes: Number.POSITIVE_INFINITY,
      inUseBytes: 1100 * MB,
      fileBytes: 1101 * MB,
      historyBytes: 1000 * MB,
    },
    { action: "compact" },
  ],
];

for (const [name, figures, expected] of rows) {
  test(name, () => {
    const decision = decide({ ...quiet, ...figures });
    const picked = Object.fromEntries(
      Object.keys(expected).map((field) => [field, decision[field as keyof Decision]]),
    );
    assert.deepEqual(picked, expected);
  });
}

const size = fc.integer({ min: 0, max: 200 * MB });
const revision = fc.integer({ min: 1, max: 10_000 });
const figures: fc.Arbitrary<Figures> = fc.record({
  fileBytes: size,
  inUseBytes: size,
  writtenBytesPerMs: fc.constantFrom(0, 1000, 100_000),
  minuteBytes: fc.constantFrom(0, 100_000, 6_000_000),
  quotaBytes: fc.constantFrom(16 * MB, 100 * MB, Number.POSITIVE_INFINITY),
  liveBytes: size,
  historyBytes: size,
  recordCount: fc.integer({ min: 0, max: 100_000 }),
  historyRecords: fc.integer({ min: 0, max: 100_000 }),
  historyRecordsMax: fc.constantFrom(Number.POSITIVE_INFINITY, 80_000),
  compactionMs: fc.constantFrom(0, 100, 5000),
  currentRevision: fc.constant(10_000),
  compactRevision: fc.oneof(fc.constant(-1), revision),
  windowRevision: revision,
  watchedRevision: fc.oneof(fc.constant(Number.POSITIVE_INFINITY), revision),
  readRevision: fc.oneof(fc.constant(Number.POSITIVE_INFINITY), revision),
  fullest: fc.constant(() => ""),
  retainedRevision: fc.constantFrom(0, 300, 5000, Number.POSITIVE_INFINITY),
  isLeader: fc.boolean(),
  isNoSpace: fc.boolean(),
  isNoSpaceMine: fc.boolean(),
  isCompactionBlocked: fc.boolean(),
  isUrgentCompactionBlocked: fc.boolean(),
  isDefragmentationBlocked: fc.boolean(),
  isCompacting: fc.boolean(),
  isDefragmenting: fc.boolean(),
});

test("for any figures: protected history is kept, and every action has a gain", () => {
  fc.assert(
    fc.property(figures, (given) => {
      const decision = decide(given);
      if (decision.action === "compact") {
        const { isUrgent, leastRevision } = decision;
        const quota = Math.min(given.quotaBytes, 2048 * MB);
        assert.ok(given.isLeader && !given.isCompacting);
        assert.ok(decision.revision <= given.retainedRevision);
        const isWatcherSpared = decision.revision <= given.watchedRevision;
        assert.ok(isWatcherSpared || (isUrgent && given.watchedRevision < leastRevision));
        const latest = given.writtenBytesPerMs === 0 ? LAST_WATERMARK : 0.5;
        const isShort = given.isNoSpace || given.historyRecords > given.historyRecordsMax;
        const isNearlyFull = given.inUseBytes >= latest * quota || isShort;
        const kept = Math.min(given.windowRevision, given.readRevision);
        assert.ok(decision.revision <= kept || (isUrgent && isNearlyFull));
        assert.ok(decision.revision > given.compactRevision);
        assert.ok(decision.revision <= given.currentRevision);
        assert.ok(isShort || given.inUseBytes >= quota / 2);
      }
      if (decision.action === "defragment") {
        assert.ok(given.inUseBytes < given.fileBytes);
        assert.ok(!given.isCompacting && !given.isDefragmenting);
      }
      if (decision.action === "disarm") assert.ok(given.isNoSpaceMine);
    }),
    { numRuns: 2000 },
  );
});
