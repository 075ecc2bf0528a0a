import assert from "node:assert/strict";
import { test } from "node:test";
import { claimName, closedName, hasRival } from "./claims.ts";

const WRITER = { owner: "c-a", timeline: "aa", lastIndex: 50 };

function claim(number: number, randomHex: string, changes: Partial<typeof WRITER> = {}): string {
  return claimName({ ...WRITER, number, directory: 0, ...changes }, randomHex);
}

function backup(index: number, size = "-b9"): string {
  return `c-a-20260101T000000Z-r5-k1-taa-i${index}-c1${size}.db`;
}

const KNOWN = [claim(5, "01"), claim(6, "02")];

/** The names at the destination, and the phases in which they prove another writer. */
const TABLE: Record<string, [string[], string]> = {
  "an empty destination": [[], ""],
  "its own files": [[...KNOWN, backup(50)], ""],
  "a claim that it no longer remembers": [[claim(4, "00")], ""],
  "a later claim": [[claim(7, "ff")], "starting waiting established"],
  "a concurrent claim": [[...KNOWN, claim(6, "ff")], "starting waiting established"],
  "a rival that has claimed less often": [[claim(5, "ff")], "starting waiting established"],
  "another member's claim": [[claim(7, "ff", { owner: "c-b" })], ""],
  "a claim of another timeline": [[claim(7, "ff", { timeline: "bb" }), closedName("bb")], ""],
  "a closed timeline": [[...KNOWN, closedName("aa")], "starting waiting established"],
  "a backup beyond its log": [[backup(51)], "starting"],
  "an older release's backup beyond its log": [[backup(51, "")], "starting waiting"],
};

for (const [situation, [names, expected]] of Object.entries(TABLE)) {
  test(`a member finds ${situation}`, () => {
    const phases = (["starting", "waiting", "established"] as const).filter((phase) =>
      hasRival(names, { ...WRITER, known: KNOWN, phase }),
    );
    assert.equal(phases.join(" "), expected);
  });
}

test("a data directory from a release without claims does not know any", () => {
  assert.ok(hasRival([claim(1, "ff")], { ...WRITER, known: [], phase: "starting" }));
});
