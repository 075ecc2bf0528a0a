import assert from "node:assert/strict";
import { test } from "node:test";
import { silentLogger } from "../../base/log.ts";
import { MemoryDisk } from "../../io/memory-disk.ts";
import { ALL_RECORDS, type RecordScope } from "../../storage/local-record-table.ts";
import { LocalRecords } from "../../storage/local-records.ts";
import { settleForced } from "./directory-facts.ts";
import { classify, type DirectoryFacts, OUTCOMES, type Verdict } from "./verdict.ts";

const BOTH = [false, true];
const ALL_FACTS: DirectoryFacts[] = [];
for (const log of ["none", "restored", "forced", "used"] as const)
  for (const owner of ["unchanged", "membership", "nothing"] as const)
    for (const hasRunBefore of BOTH)
      for (const hasStaleRecords of BOTH)
        for (const lacksEntries of BOTH)
          for (const isQuarantined of BOTH)
            ALL_FACTS.push({
              log,
              owner,
              hasRunBefore,
              hasStaleRecords,
              lacksEntries,
              isQuarantined,
            });

/** The first row whose facts match decides. The last column lists the scopes that remain. */
const EXPECTED: [Partial<DirectoryFacts>, Verdict, string][] = [
  [{ owner: "nothing" }, "foreign", "refused"],
  [{ log: "none", hasRunBefore: true }, "wiped", "directory"],
  [{ log: "none" }, "new", "directory"],
  [{ log: "restored" }, "restored", "directory"],
  [{ hasStaleRecords: true, isQuarantined: true }, "rolled back", "refused"],
  [{ hasStaleRecords: true }, "replaced", "directory"],
  [{ log: "forced" }, "forced", "directory log"],
  [{ lacksEntries: true }, "rolled back", "refused"],
  [{ owner: "membership" }, "moved", "directory log history database"],
  [{}, "same", "directory log history database"],
];

const LOG = { clusterId: 1n, memberId: 2n, lastIndex: 10, durableIndex: () => 10 };

function allRecords(): LocalRecords {
  const disk = new MemoryDisk();
  disk.makeDirectory("/member");
  const records = new LocalRecords(disk, "/member");
  records.attach(LOG);
  for (const record of ALL_RECORDS) records.write(record, "value");
  return records;
}

/** Checks that the records of a scope are kept or deleted together. */
function remainingScopes(records: LocalRecords): string {
  const kept = ALL_RECORDS.filter((record) => records.read(record) !== undefined);
  const scopes = new Set<RecordScope>(kept.map(({ belongsTo }) => belongsTo));
  assert.deepEqual(
    kept,
    ALL_RECORDS.filter(({ belongsTo }) => scopes.has(belongsTo)),
  );
  return [...scopes].join(" ");
}

test("every combination of facts has the expected verdict", () => {
  for (const facts of ALL_FACTS) {
    const [, verdict] = EXPECTED.find(([pattern]) =>
      Object.entries(pattern).every(([name, value]) => facts[name as keyof typeof facts] === value),
    )!;
    assert.equal(classify(facts), verdict, JSON.stringify(facts));
  }
  assert.deepEqual(new Set(ALL_FACTS.map(classify)), new Set(Object.keys(OUTCOMES)));
});

test("each verdict keeps, resets or refuses as expected", () => {
  for (const [, verdict, expected] of EXPECTED) {
    const { action } = OUTCOMES[verdict];
    const records = allRecords();
    if (typeof action === "object") records.reset(action.reset);
    assert.equal(action === "refuse" ? "refused" : remainingScopes(records), expected, verdict);
  }
});

test("forcing a log also deletes the records that were written beside another one", () => {
  for (const [change, expected] of [
    [{}, "directory log"],
    [{ memberId: 3n }, "directory"],
  ] as const) {
    const records = allRecords();
    settleForced(records, { ...LOG, ...change }, silentLogger);
    assert.equal(remainingScopes(records), expected);
  }
});
