// Each threshold that the documentation gives has a case on either side of it.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  type DiskBudgets,
  type DiskMeasurements,
  diskBudgets,
  type HistoryBudgets,
  type HistoryMeasurements,
  haveSeparateSpace,
  historyBudgets,
  maxDeletionsPerCommit,
  mustShrink,
} from "./budgets.ts";

const MIB = 2 ** 20;

/** Sizes are in MiB. By default, the disk has just been filled, and the WAL is on it too. */
function diskOf(given: Partial<DiskMeasurements>): DiskBudgets {
  const { isRefillRefused = false, hasSeparateWal = false, ...sizes } = given;
  const all = {
    freeBytes: 0,
    walFreeBytes: sizes.freeBytes ?? 0,
    reserveBytes: 16,
    walReserveBytes: 60,
    segmentBytes: 64,
    fileBytes: 100,
    freePageBytes: 0,
    uncommittedBytes: 0,
    historyBytes: 0,
    ...sizes,
  };
  const scaled = Object.entries(all).map(([name, size]) => [name, size * MIB]);
  return diskBudgets({ ...Object.fromEntries(scaled), isRefillRefused, hasSeparateWal });
}

/** The size of the writes that fit, in MiB. */
const HEADROOM: [string, Partial<DiskMeasurements>, number][] = [
  ["a whole reserve", {}, 4],
  ["just over half of the reserve", { reserveBytes: 9 }, 0.5],
  ["half of the reserve", { reserveBytes: 8 }, 0],
  ["half of the reserve, in a database of 7 MiB", { reserveBytes: 8, fileBytes: 7 }, 0],
  ["half of the reserve, in a database of 1 MiB", { reserveBytes: 8, fileBytes: 1 }, 3],
  ["free pages, which may be scattered", { reserveBytes: 8, freePageBytes: 90 }, 0],
  ["changes that are not committed", { uncommittedBytes: 3 }, 1],
  ["free space, which the WAL needs too", { freeBytes: 364 }, 104],
  ["free space that the next WAL segment may take", { freeBytes: 64 }, 4],
  ["free space that the reserve may take", { freeBytes: 16, walReserveBytes: 1 }, 0],
  ["more free space than the reserve may take", { freeBytes: 19, walReserveBytes: 1 }, 1],
  ["free space that cannot be allocated", { freeBytes: 300, isRefillRefused: true }, 4],
  ["free space without a reserve", { freeBytes: 364, reserveBytes: 0 }, 96],
  ["2 MiB left in the WAL", { walReserveBytes: 2 }, 1],
  ["1 MiB left in the WAL", { walReserveBytes: 1 }, 0],
  ["a WAL on another disk", { hasSeparateWal: true, walReserveBytes: 1, walFreeBytes: 1000 }, 4],
  ["a WAL on another disk with as much free space", { hasSeparateWal: true, freeBytes: 364 }, 186],
  [
    "a WAL on the same disk that reports more free space",
    { freeBytes: 364, walFreeBytes: 9000 },
    104,
  ],
  [
    "a WAL on the same disk, at its quota",
    { freeBytes: 1000, walFreeBytes: 0, walReserveBytes: 3 },
    2,
  ],
  [
    "a WAL on a disk that refuses to allocate",
    { freeBytes: 300, walReserveBytes: 1, isRefillRefused: true },
    0,
  ],
  [
    "a WAL on a full disk",
    { hasSeparateWal: true, freeBytes: 1000, walFreeBytes: 0, walReserveBytes: 3 },
    2,
  ],
];

for (const [name, given, expected] of HEADROOM) {
  test(`headroom with ${name}`, () => assert.equal(diskOf(given).headroomBytes / MIB, expected));
}

test("the WAL's space is separate only if both pools are known and differ", () => {
  assert.equal(haveSeparateSpace("8:0", "8:16"), true);
  for (const [wal, database] of [["8:0", "8:0"], ["8:0", undefined], [undefined, "8:0"], []]) {
    assert.equal(haveSeparateSpace(wal, database), false);
  }
});

type Flag = "isTight" | "isReserveShort" | "isFull";
/** The measurements with which a flag is set, and the nearest ones with which it is not. */
const FLAGS: [Flag, Partial<DiskMeasurements>, Partial<DiskMeasurements>][] = [
  ["isTight", { freeBytes: 163 }, { freeBytes: 164 }],
  ["isReserveShort", { reserveBytes: 15 }, { reserveBytes: 16 }],
  ["isReserveShort", { reserveBytes: 5, freeBytes: 10 }, { reserveBytes: 5, freeBytes: 11 }],
  ["isFull", { historyBytes: 100, freePageBytes: 27 }, { historyBytes: 100, freePageBytes: 28 }],
  ["isFull", { freeBytes: 999, walFreeBytes: 127 }, { freeBytes: 999, walFreeBytes: 128 }],
  ["isFull", { historyBytes: 999, hasSeparateWal: true }, { historyBytes: 999 }],
];

for (const [flag, set, unset] of FLAGS) {
  test(`${flag} with ${JSON.stringify(set)}`, () => {
    assert.deepEqual([diskOf(set)[flag], diskOf(unset)[flag]], [true, false]);
  });
}

test("history is comfortable while the disk has three times its size left", () => {
  const fits = (freeBytes: number): boolean =>
    diskOf({ historyBytes: 1000, reserveBytes: 8, freeBytes }).comfortableHistoryBytes >=
    1000 * MIB;
  assert.deepEqual([fits(2999), fits(3000)], [false, true]);
});

test("history is at its maximum with five segments left, or three times its size", () => {
  const fits = (historyBytes: number, freeBytes: number): boolean =>
    diskOf({ historyBytes, reserveBytes: 8, freeBytes }).maxHistoryBytes >= historyBytes * MIB;
  assert.deepEqual([fits(1000, 319), fits(1000, 320)], [false, true]);
  assert.deepEqual([fits(50, 149), fits(50, 150)], [false, true]);
});

const AMPLE: HistoryMeasurements = {
  quotaBytes: 1000,
  isFileCounted: false,
  inUseBytes: 350,
  historyBytes: 100,
  historyMemoryBytes: 10,
  maxHistoryMemoryBytes: 50,
  isMemoryHigh: false,
  disk: { comfortableHistoryBytes: 400, maxHistoryBytes: 800 },
  hasRetention: false,
  extendedBytes: 0,
};
const HISTORY: [string, Partial<HistoryMeasurements>, Partial<HistoryBudgets>][] = [
  ["ample resources", {}, {}],
  ["other pages just below 90% of the quota", { inUseBytes: 999 }, { quota: 51 }],
  ["other pages above 90% of the quota", { inUseBytes: 1001 }, { quota: 50 }],
  ["an etcd peer", { isFileCounted: true }, { quota: 325 }],
  ["no quota", { quotaBytes: Infinity }, { quota: Infinity }],
  ["a retention", { hasRetention: true }, { disk: 800 }],
  ["no history", { historyBytes: 0, historyMemoryBytes: 0 }, { quota: 600, memory: Infinity }],
  ["a mass delete", { extendedBytes: 750 }, { quota: 750, disk: 750, memory: 750 }],
  [
    "a mass delete that neither the disk nor memory can keep",
    { extendedBytes: 900, isMemoryHigh: true },
    { quota: 900, disk: 800 },
  ],
];

for (const [name, given, expected] of HISTORY) {
  test(`history's budgets with ${name}`, () => {
    const usual = { quota: 700, disk: 400, memory: 500 };
    assert.deepEqual(historyBudgets({ ...AMPLE, ...given }), { ...usual, ...expected });
  });
}

test("the file must shrink above 95% of the quota, or on a tight disk", () => {
  const at = (fileBytes: number, isDiskTight = false): boolean =>
    mustShrink({ fileBytes, quotaBytes: 1000, isDiskTight });
  assert.deepEqual([at(950), at(951), at(1, true)], [false, true, true]);
});

test("a compaction's commit is bounded by the disk, and by an eighth of the memory", () => {
  // A leaf of these records takes 8 KiB, and a deletion can rewrite two leaves.
  const count = (commitMib: number, memoryMib: number): number =>
    maxDeletionsPerCommit({
      commitBytes: commitMib * MIB,
      memoryLimitBytes: memoryMib * MIB,
      recordBytes: 1024,
    });
  assert.deepEqual([count(31, 256), count(32, 256), count(33, 256)], [1984, 2048, 2048]);
  assert.equal(count(-1, 256), 1);
});
