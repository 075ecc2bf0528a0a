import assert from "node:assert/strict";
import { test } from "node:test";
import { ParseError } from "../../cli/go-text.ts";
import { autoCompaction, parseRetention } from "./auto-compaction.ts";

const HOUR_MS = 3600_000;

test("in periodic mode a plain number means hours", () => {
  const cases: [string, number][] = [
    ["1", HOUR_MS],
    ["+10", 10 * HOUR_MS],
    ["010", 10 * HOUR_MS],
    ["10h", 10 * HOUR_MS],
    ["30m", HOUR_MS / 2],
    ["1h30m", 1.5 * HOUR_MS],
    ["0.5h", HOUR_MS / 2],
    ["90s", 90_000],
    ["100ms", 100],
  ];
  for (const [text, periodMs] of cases) {
    assert.deepEqual(autoCompaction("periodic", text), { mode: "periodic", periodMs }, text);
  }
});

test("in revision mode a duration counts as its number of nanoseconds", () => {
  assert.deepEqual(autoCompaction("revision", "1000"), { mode: "revision", retention: 1000 });
  assert.deepEqual(autoCompaction("revision", "1us"), { mode: "revision", retention: 1000 });
});

test("an empty or zero retention disables compaction", () => {
  for (const mode of ["periodic", "revision"]) {
    for (const text of ["", "0", "-0", "00", "0s", "0h"]) {
      assert.equal(autoCompaction(mode, text), undefined);
    }
  }
});

test("invalid values are rejected with etcd's error messages", () => {
  const cases: [string, string][] = [
    ["foo", 'time: invalid duration "foo"'],
    ["1.5", 'time: missing unit in duration "1.5"'],
    ["-1", 'time: missing unit in duration "-1"'],
    ["1d", 'time: unknown unit "d" in duration "1d"'],
    ["1h 30m", 'time: unknown unit "h " in duration "1h 30m"'],
    [" ", 'time: invalid duration " "'],
    ["-1h", 'time: negative duration "-1h"'],
  ];
  for (const [text, reason] of cases) {
    const message = `error parsing CompactionRetention: ${reason}`;
    assert.throws(() => parseRetention("periodic", text), new ParseError(message));
  }
});
