// The cost of the check. test/simulation/quiet/ covers its results.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { AppliedState } from "../../../test/model/applied-state.ts";
import { GeneratorJob } from "../../base/job.ts";
import { encodeCompactionEntry } from "../../wire/generated/messages/quorate.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { findQuietThrough } from "./quiet-range.ts";
import type { KeyRange } from "./tombstone-summary.ts";

const COUNT = 25_000;
/** A visit takes up to 50 ns. */
const MAX_VISITS_PER_STEP = 11_000;
const PREFIX = { from: "a/", to: "a0" };

function autoCompact(s: AppliedState): void {
  s.put("other");
  const revision = s.state.mvcc.currentRevision;
  s.apply(RequestField.Compaction, encodeCompactionEntry({ revision, autoMaintenance: true }));
  s.finishCompaction();
}

/** Runs a check, and counts the keys and revisions that it visits in each step. */
function check(
  t: TestContext,
  s: AppliedState,
  range: KeyRange,
  since: number,
  between = () => {},
) {
  const { mvcc } = s.state;
  const { history } = mvcc.index;
  const spies = [t.mock.method(history, "modRevision"), t.mock.method(history, "readNode")];
  const job = new GeneratorJob(findQuietThrough(mvcc, range, since));
  const visits: number[] = [];
  for (let isDone = false; !isDone; between()) {
    for (const { mock } of spies) mock.resetCalls();
    isDone = job.step();
    visits.push(spies.reduce((sum, { mock }) => sum + mock.callCount(), 0));
  }
  t.mock.restoreAll();
  assert.ok(Math.max(...visits) <= MAX_VISITS_PER_STEP, `${visits}`);
  return { through: job.result, visits };
}

test("a large range is checked in steps, and only once for all pages of a list", (t) => {
  const s = new AppliedState();
  for (let n = 0; n < COUNT; n++) s.put(`a/${n}`);
  const since = s.state.mvcc.currentRevision + 1;
  autoCompact(s);
  const first = check(t, s, PREFIX, since);
  assert.equal(first.through, since);
  assert.ok(first.visits.length > 2);
  assert.deepEqual(check(t, s, { ...PREFIX, from: "a/5" }, since), { through: since, visits: [0] });
  assert.deepEqual(check(t, s, PREFIX, since - 1), { through: undefined, visits: [0] });
  // The last put was to a/24999, so a part of the range has been quiet for longer.
  assert.equal(check(t, s, { ...PREFIX, from: "a/5" }, since - 1).through, since);
  s.delete("a/7");
  autoCompact(s);
  assert.equal(check(t, s, PREFIX, since).through, undefined, "an outdated result was used");
});

test("a key with many revisions after the compaction is checked in steps", (t) => {
  const s = new AppliedState();
  s.put("a/hot");
  autoCompact(s);
  for (let n = 0; n < COUNT; n++) s.put("a/hot");
  assert.equal(check(t, s, PREFIX, /* since */ 3).through, 3);
  let stepCount = 0;
  const compactOnce = () => void (stepCount++ === 0 && autoCompact(s));
  assert.equal(check(t, s, PREFIX, /* since */ 3, compactOnce).through, undefined);
});

test("a key that is deleted and compacted behind the scan is not missed", (t) => {
  const s = new AppliedState();
  for (let n = 0; n < COUNT; n++) s.put(`a/${n}`);
  const since = s.state.mvcc.currentRevision + 1;
  autoCompact(s);
  let stepCount = 0;
  const deleteOnce = (): void => {
    if (stepCount++ > 0) return;
    s.delete("a/0");
    autoCompact(s);
  };
  assert.equal(check(t, s, PREFIX, since, deleteOnce).through, undefined);
});
