import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState, bytes } from "../../../test/model/applied-state.ts";
import { Errors } from "../../wire/errors.ts";
import { encodeRangeRequest, SortOrder, SortTarget } from "../../wire/generated/messages/rpc-kv.ts";
import { RangeView, viewRange } from "../../wire/kv-requests.ts";
import { openRange, RangeResult } from "./range.ts";
import { SizedRange } from "./sized-range.ts";

const ALL = { key: bytes("a"), rangeEnd: bytes("\0") };

/** Writes keys a to e with descending mod revisions, so that sorting by MOD reverses them. */
function stateWithFiveKeys(): AppliedState {
  const s = new AppliedState();
  for (const key of ["e", "d", "c", "b", "a"]) s.put(key, `of ${key}`);
  return s;
}

function rangeResult(s: AppliedState, request: Parameters<AppliedState["range"]>[0]): RangeResult {
  const result = s.range(request);
  assert.ok(result instanceof RangeResult);
  return result;
}

test("the limit is applied before a sort whose order is NONE, and after any other sort", () => {
  const s = stateWithFiveKeys();
  const options = { limit: 2, sortTarget: SortTarget.MOD };
  // The first three keys, sorted by revision, cut to two.
  assert.deepEqual(s.keys(options), ["c", "b"]);
  assert.deepEqual(s.keys({ ...options, sortOrder: SortOrder.ASCEND }), ["e", "d"]);
  assert.deepEqual(s.keys({ ...options, sortOrder: SortOrder.DESCEND }), ["a", "b"]);
});

test("the count ignores limit and filters, and `more` depends on the limit only", () => {
  const s = stateWithFiveKeys();
  const limited = rangeResult(s, { ...ALL, limit: 2 });
  assert.deepEqual([limited.kvs.count, limited.more, limited.total], [2, true, 5]);
  const exact = rangeResult(s, { ...ALL, limit: 5 });
  assert.deepEqual([exact.kvs.count, exact.more, exact.total], [5, false, 5]);
  const filtered = rangeResult(s, { ...ALL, minModRevision: 5 });
  assert.deepEqual([filtered.kvs.count, filtered.more, filtered.total], [2, false, 5]);
  const both = rangeResult(s, { ...ALL, minModRevision: 4, limit: 1 });
  assert.deepEqual([both.kvs.count, both.more, both.total], [1, true, 5]);
  const counted = rangeResult(s, { ...ALL, countOnly: true, limit: 1 });
  assert.deepEqual([counted.kvs.count, counted.more, counted.total], [0, false, 5]);
  const huge = rangeResult(s, { ...ALL, limit: 2 ** 63 });
  assert.deepEqual([huge.kvs.count, huge.more], [5, false]);
});

test("measuring a page visits only the page's keys, not the rest of the range", () => {
  const s = new AppliedState();
  for (let at = 0; at < 1000; at++) s.put(`key-${1000 + at}`, "");
  const request = encodeRangeRequest({ key: bytes("key-"), rangeEnd: bytes("key."), limit: 5 });
  const view = new RangeView();
  viewRange(request, 0, request.length, view);
  const { mvcc } = s.state;
  const sized = new SizedRange(mvcc, request, view, () => {});
  assert.equal(sized.measure(6), true);
  assert.deepEqual([sized.keyCount, sized.more, sized.total], [5, true, 1000]);
  sized.close();
});

test("keys-only responses have no lease, unless sorted by value", () => {
  const s = new AppliedState();
  s.grant(1n);
  s.put("a", "2", { lease: 1n });
  s.put("b", "1", { lease: 1n });
  const byKey = s.kvs("a", "\0", { keysOnly: true });
  assert.deepEqual(
    byKey.map(({ value, lease, version }) => [value.length, lease, version]),
    [
      [0, 0n, 1],
      [0, 0n, 1],
    ],
  );
  const byValue = s.kvs("a", "\0", { keysOnly: true, sortTarget: SortTarget.VALUE });
  assert.deepEqual(
    byValue.map(({ key, value, lease }) => [String.fromCharCode(key[0]!), value.length, lease]),
    [
      ["b", 0, 1n],
      ["a", 0, 1n],
    ],
  );
});

test("keys-only responses may have many and long keys", () => {
  const s = new AppliedState();
  const keys = Array.from({ length: 500 }, (_, n) => `${n}`.padStart(3 + (n % 200), "0"));
  for (const key of keys) s.put(key, "value");
  assert.deepEqual(s.keys({ keysOnly: true }), [...keys].sort());
});

test("a range reads the current or a past revision; compacted and future ones are errors", () => {
  const s = stateWithFiveKeys();
  s.delete("c");
  assert.equal(s.value("c", 4), "of c");
  assert.equal(s.value("c", 3), undefined);
  assert.equal(s.value("c", -5), undefined);
  assert.equal(rangeResult(s, { ...ALL, revision: 4 }).revision, 7);
  assert.equal(rangeResult(s, { ...ALL, revision: 4 }).total, 3);
  assert.equal(s.range({ ...ALL, revision: 8 }), Errors.FutureRev);
  s.compact(4);
  assert.equal(s.range({ ...ALL, revision: 3 }), Errors.Compacted);
  assert.equal(rangeResult(s, { ...ALL, revision: 4 }).total, 3);
  s.finishCompaction();
  assert.equal(rangeResult(s, { ...ALL, revision: 4 }).total, 3);
  assert.equal(s.value("c", 4), "of c");
});

test("a range whose end is not after its start is empty", () => {
  const s = stateWithFiveKeys();
  for (const rangeEnd of ["c", "a", "b"]) {
    const result = rangeResult(s, { key: bytes("c"), rangeEnd: bytes(rangeEnd) });
    assert.deepEqual([result.kvs.count, result.total], [0, 0]);
  }
});

test("an incremental range keeps its revision and blocks compaction", () => {
  const s = stateWithFiveKeys();
  const request = encodeRangeRequest(ALL);
  const view = new RangeView();
  viewRange(request, 0, request.length, view);
  const result = new RangeResult();
  const cursor = openRange(s.state.mvcc, request, view, result);
  assert.equal(cursor.step(2), false);
  s.put("a", "changed");
  s.put("f", "new");
  s.delete("e");
  s.compact(s.state.mvcc.currentRevision);
  while (s.state.compaction.step() !== "blocked") assert.ok(s.state.compaction.current);
  while (!cursor.step(2));
  assert.deepEqual([result.kvs.count, result.total, result.revision], [5, 5, 6]);
  assert.equal(Buffer.from(result.kvs.at(0)).toString("latin1").includes("of a"), true);
  assert.notEqual(s.state.compaction.step(), "blocked");
});

test("a range that is closed early no longer delays compaction", () => {
  const s = stateWithFiveKeys();
  const request = encodeRangeRequest(ALL);
  const view = new RangeView();
  viewRange(request, 0, request.length, view);
  const cursor = openRange(s.state.mvcc, request, view, new RangeResult());
  cursor.step(1);
  assert.equal(s.state.mvcc.pins.count, 1);
  cursor.close();
  cursor.close();
  assert.equal(s.state.mvcc.pins.count, 0);
});
