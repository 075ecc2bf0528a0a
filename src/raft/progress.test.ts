import assert from "node:assert/strict";
import test from "node:test";
import fc from "fast-check";
import { assertWithSmallLimits } from "../../test/support/property.ts";
import { InvariantError } from "../base/assert.ts";
import { Inflights, Progress } from "./progress.ts";

function progress(fields: Partial<Progress> = {}): Progress {
  const created = new Progress(2n, /* next */ 1, new Inflights(3, 0), /* isLearner */ false);
  return Object.assign(created, fields);
}

function view({ match, next, state, paused, pendingSnapshot, sentCommit }: Progress) {
  return { match, next, state, paused, pendingSnapshot, sentCommit };
}

test("entering a state sets its fields and resets the others", () => {
  const replicating = progress({ match: 5, next: 9, state: "replicate", sentCommit: 8 });
  replicating.inflights.add(8, 10);
  replicating.becomeProbe();
  const base = { match: 5, next: 6, paused: false, pendingSnapshot: 0 };
  assert.deepEqual(view(replicating), { ...base, state: "probe", sentCommit: 5 });
  assert.equal(replicating.inflights.count, 0);

  const behind = progress({ match: 5, next: 9, state: "probe", paused: true, sentCommit: 8 });
  behind.becomeSnapshot(20);
  const waiting = { match: 5, next: 21, paused: false, pendingSnapshot: 20 };
  assert.deepEqual(view(behind), { ...waiting, state: "snapshot", sentCommit: 20 });
  assert.equal(behind.isPaused(), true);
  behind.becomeProbe();
  assert.deepEqual(view(behind), { ...base, next: 21, state: "probe", sentCommit: 20 });

  const overtaken = progress({ match: 30, next: 31, state: "snapshot", pendingSnapshot: 20 });
  overtaken.becomeProbe();
  assert.equal(overtaken.next, 31);
  overtaken.sentCommit = 40;
  overtaken.becomeReplicate();
  assert.deepEqual(view(overtaken), {
    match: 30,
    next: 31,
    state: "replicate",
    paused: false,
    pendingSnapshot: 0,
    sentCommit: 40,
  });
});

test("an acknowledgment counts only if it is higher than the known index", () => {
  for (const [match, next, index, isUpdated, newMatch, newNext] of [
    [3, 5, 2, false, 3, 5],
    [3, 5, 3, false, 3, 5],
    [3, 5, 4, true, 4, 5],
    [3, 5, 5, true, 5, 6],
    [3, 5, 9, true, 9, 10],
  ] as const) {
    const member = progress({ match, next, paused: true });
    assert.equal(member.acknowledge(index), isUpdated);
    assert.deepEqual([member.match, member.next, member.paused], [newMatch, newNext, !isUpdated]);
  }
});

test("a rejection lowers `next` to the hint, unless it is stale", () => {
  for (const [state, match, next, rejected, hint, isUpdated, newNext] of [
    ["replicate", 5, 10, 5, 5, false, 10],
    ["replicate", 5, 10, 4, 4, false, 10],
    ["replicate", 5, 10, 9, 9, true, 6],
    ["probe", 0, 10, 8, 8, false, 10],
    ["probe", 0, 10, 9, 9, true, 9],
    ["probe", 0, 10, 9, 2, true, 3],
    ["probe", 0, 1, 0, 0, true, 1],
    ["probe", 5, 10, 9, 2, true, 6],
    ["snapshot", 0, 10, 9, 2, true, 3],
  ] as const) {
    const member = progress({ state, match, next, sentCommit: 99, paused: true });
    assert.equal(member.maybeDecrTo(rejected, hint), isUpdated);
    assert.equal(member.next, newNext);
    assert.equal(member.sentCommit, isUpdated ? newNext - 1 : 99);
    assert.equal(member.paused, !(isUpdated && state !== "replicate"));
  }
});

test("sending advances `next`, and pauses after a probe with entries or with a full window", () => {
  const probing = progress({ next: 4 });
  probing.recordSent(/* count */ 0, /* bytes */ 0, /* commit */ 2);
  assert.deepEqual([probing.next, probing.isPaused(), probing.sentCommit], [4, false, 2]);
  probing.recordSent(2, 20, 3);
  assert.deepEqual([probing.next, probing.isPaused(), probing.sentCommit], [4, true, 3]);

  const streaming = progress({ next: 4, state: "replicate" });
  streaming.recordSent(2, 20, 0);
  streaming.recordSent(1, 10, 0);
  assert.deepEqual([streaming.next, streaming.isPaused()], [7, false]);
  streaming.recordSent(1, 10, 0);
  assert.deepEqual([streaming.next, streaming.isPaused()], [8, true]);
  streaming.paused = false;
  streaming.recordSent(0, 0, 0);
  assert.equal(streaming.isPaused(), true);
});

test("a commit index is sent only if the member may have the entries for it", () => {
  assert.equal(progress({ next: 9, sentCommit: 4 }).canBumpCommit(5), true);
  assert.equal(progress({ next: 9, sentCommit: 5 }).canBumpCommit(5), false);
  assert.equal(progress({ next: 5, sentCommit: 4 }).canBumpCommit(9), false);
});

test("the in-flight window behaves like a list for any sequence of operations", () => {
  const action = fc.oneof(
    fc.record({ kind: fc.constant("add" as const), bytes: fc.nat(9), step: fc.nat(3) }),
    fc.record({ kind: fc.constant("free" as const), back: fc.integer({ min: -3, max: 20 }) }),
    fc.record({ kind: fc.constant("clear" as const) }),
  );
  const actionList = fc.array(action, { maxLength: 200 });
  assertWithSmallLimits(
    fc.property(
      actionList,
      fc.integer({ min: 1, max: 40 }),
      fc.nat(50),
      (actions, count, bytes) => {
        const window = new Inflights(count, bytes);
        let list: { index: number; bytes: number }[] = [];
        let last = 0;
        for (const operation of actions) {
          if (operation.kind === "clear") {
            window.clear();
            list = [];
          } else if (operation.kind === "free") {
            window.freeUpTo(last - operation.back);
            list = list.filter(({ index }) => index > last - operation.back);
          } else if (!window.isFull()) {
            last += operation.step;
            window.add(last, operation.bytes);
            list.push({ index: last, bytes: operation.bytes });
          }
          const sum = list.reduce((total, entry) => total + entry.bytes, 0);
          assert.equal(window.count, list.length);
          assert.equal(window.bytes, sum);
          assert.equal(window.isFull(), list.length === count || (bytes > 0 && sum >= bytes));
        }
      },
    ),
  );
});

test("adding to a full window is an error", () => {
  const window = new Inflights(1, 0);
  window.add(1, 0);
  assert.throws(() => window.add(2, 0), InvariantError);
});
