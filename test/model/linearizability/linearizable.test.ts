// Tests the linearizability checker with known valid and invalid histories, and with random
// histories that are generated from a correct store and then corrupted in one place.

import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { assertUntilCovered } from "../../support/property.ts";
import type { Action, Operation, Value } from "./history.ts";
import { findViolation } from "./linearizable.ts";
import { findRevisionViolation } from "./revisions.ts";

const read = (found: Value | undefined): Action => ({ kind: "read", found, modRevision: 0 });
const write = (value: Value): Action => ({ kind: "write", value });
const swap = (expected: Value, value: Value, succeeded?: boolean): Action => ({
  kind: "swap",
  expected,
  value,
  succeeded,
});

function op(calledAt: number, returnedAt: number, action: Action, key = "k"): Operation {
  return { key, action, calledAt, returnedAt, revision: 0 };
}

const LINEARIZABLE: Record<string, Operation[]> = {
  nothing: [],
  "a read of a missing key": [op(0, 1, read(null))],
  "a read after a write": [op(0, 1, write("a")), op(2, 3, read("a"))],
  "reads of the old and then the new value during a write": [
    op(0, 9, write("a")),
    op(1, 2, read(null)),
    op(3, 4, read("a")),
  ],
  "a write without a response that happened late": [
    op(0, Infinity, write("a")),
    op(1, 2, read(null)),
    op(8, 9, read("a")),
  ],
  "a write without a response that never happened": [
    op(0, Infinity, write("a")),
    op(8, 9, read(null)),
  ],
  "a swap without a response that happened": [
    op(0, 1, write("a")),
    op(2, Infinity, swap("a", "b")),
    op(5, 6, read("b")),
  ],
  "a swap that failed because of a write without a response": [
    op(0, 1, write("a")),
    op(2, Infinity, write("b")),
    op(3, 4, swap("a", "c", false)),
    op(5, 6, write("d")),
    op(7, 8, read("d")),
  ],
  "one of two swaps wins": [
    op(0, 5, swap(null, "a", true)),
    op(0, 5, swap(null, "b", false)),
    op(6, 7, read("a")),
  ],
  "keys are independent": [
    op(0, 1, write("a"), "x"),
    op(2, 3, read(null), "y"),
    op(4, 5, read("a"), "x"),
  ],
};

const NOT_LINEARIZABLE: Record<string, Operation[]> = {
  "an acknowledged write is lost": [op(0, 1, write("a")), op(2, 3, read(null))],
  "an overwritten value reappears": [
    op(0, 1, write("a")),
    op(2, 3, write("b")),
    op(4, 5, read("b")),
    op(6, 7, read("a")),
  ],
  "a stale read after another read has seen the concurrent write": [
    op(0, 9, write("a")),
    op(1, 2, read("a")),
    op(3, 4, read(null)),
  ],
  "a value that was never written": [op(0, 1, write("a")), op(2, 3, read("b"))],
  "a read before the write": [op(0, 1, read("a")), op(2, 3, write("a"))],
  "two swaps from the same value": [
    op(0, 5, swap(null, "a", true)),
    op(0, 5, swap(null, "b", true)),
  ],
  "a swap fails without a reason": [op(0, 1, write("a")), op(2, 3, swap("a", "b", false))],
  "a write without a response is observed and then reverted": [
    op(0, Infinity, write("a")),
    op(1, 2, read("a")),
    op(3, 4, read(null)),
  ],
};

for (const [name, history] of Object.entries(LINEARIZABLE)) {
  test(`linearizable: ${name}`, () => assert.equal(findViolation(history), undefined));
}
for (const [name, history] of Object.entries(NOT_LINEARIZABLE)) {
  test(`not linearizable: ${name}`, () => assert.notEqual(findViolation(history), undefined));
}

test("a key that exceeds the search limit is not reported as a violation", () => {
  const history = NOT_LINEARIZABLE["an overwritten value reappears"]!;
  assert.equal(findViolation(history, /* maxConfigurations */ 2), undefined);
  assert.notEqual(findViolation(history, /* maxConfigurations */ 20), undefined);
});

test("revision violations are detected", () => {
  const put = (from: number, to: number, revision: number, value: string, key = "k") => ({
    ...op(from, to, write(value), key),
    revision,
  });
  const get = (from: number, to: number, revision: number, found: string, modRevision: number) => ({
    ...op(from, to, { kind: "read", found, modRevision } as const),
    revision,
  });
  const cases: [string, Operation[]][] = [
    ["is older than", [put(0, 1, 5, "a"), put(2, 3, 4, "b", "other")]],
    ["is older than", [put(0, 1, 5, "a"), get(2, 3, 4, "x", 2)]],
    ["has the revision of", [put(0, 9, 5, "a"), put(1, 8, 5, "b", "other")]],
    ["is not what", [put(0, 1, 5, "a"), get(2, 3, 6, "b", 5)]],
    ["shows a later change", [get(2, 3, 6, "b", 7)]],
  ];
  for (const [words, history] of cases)
    assert.match(findRevisionViolation(history) ?? "", RegExp(words));
  const valid = [put(0, 1, 5, "a"), get(2, 3, 5, "a", 5), put(2, 4, 6, "b"), get(5, 6, 6, "b", 6)];
  assert.equal(findRevisionViolation(valid), undefined);
});

/**
 * Runs operations on a correct store, and widens each to a random interval around its execution.
 */
const historyOf = fc
  .array(
    fc.record({
      kind: fc.constantFrom("write", "read", "swap"),
      value: fc.integer({ min: 0, max: 3 }),
      expected: fc.integer({ min: 0, max: 3 }),
      before: fc.nat(6),
      after: fc.nat(6),
      isLost: fc.boolean(),
    }),
    { minLength: 1, maxLength: 24 },
  )
  .map((steps) => {
    let value: Value = null;
    return steps.map(({ kind, before, after, isLost, ...step }, index): Operation => {
      const moment = 3 * index;
      const isUnknown = isLost && kind !== "read";
      const returnedAt = isUnknown ? Infinity : moment + after;
      const called = moment - before;
      if (kind === "read") return op(called, returnedAt, read(value));
      if (kind === "write") {
        value = `${step.value}`;
        return op(called, returnedAt, write(value));
      }
      const succeeded = value === `${step.expected}`;
      const action = swap(`${step.expected}`, `${step.value}`, isUnknown ? undefined : succeeded);
      if (succeeded) value = `${step.value}`;
      return op(called, returnedAt, action);
    });
  });

test("histories of a correct store are linearizable", () => {
  fc.assert(
    fc.property(historyOf, (history) => findViolation(history) === undefined),
    { numRuns: 500 },
  );
});

test("the search agrees with brute-force enumeration of all orders", () => {
  const short = fc.tuple(historyOf, fc.nat(), fc.integer({ min: 0, max: 4 }));
  let violationCount = 0;
  assertUntilCovered(
    fc.property(short, ([whole, position, other]) => {
      const history = whole.slice(0, 6).filter(({ returnedAt }) => returnedAt !== Infinity);
      const corrupted = history.map((operation, index) =>
        index === position % history.length && operation.action.kind === "read"
          ? { ...operation, action: read(`${other}`) }
          : operation,
      );
      const expected = bruteForceCheck(corrupted);
      if (!expected) violationCount++;
      return (findViolation(corrupted) === undefined) === expected;
    }),
    { numRuns: 1000, isCovered: () => violationCount > 50 },
  );
});

function bruteForceCheck(rest: readonly Operation[], value: Value = null): boolean {
  if (rest.length === 0) return true;
  return rest.some((operation) => {
    if (rest.some((other) => other.returnedAt < operation.calledAt)) return false;
    const { action } = operation;
    const others = rest.filter((other) => other !== operation);
    if (action.kind === "write") return bruteForceCheck(others, action.value);
    if (action.kind === "read") return action.found === value && bruteForceCheck(others, value);
    const succeeds = value === action.expected;
    if (action.succeeded !== succeeds) return false;
    return bruteForceCheck(others, succeeds ? action.value : value);
  });
}
