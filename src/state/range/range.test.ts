import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState, bytes } from "../../../test/model/applied-state.ts";
import { Errors } from "../../wire/errors.ts";
import {
  decodeRangeResponse,
  encodeRangeRequest,
  SortOrder,
  SortTarget,
} from "../../wire/generated/messages/rpc-kv.ts";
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
  const sized = new SizedRange(mvcc, request, view);
  assert.equal(sized.measure(6), true);
  assert.deepEqual([sized.keyCount, sized.more, sized.total], [5, true, 1000]);
  sized.close();
});

test("keys-only responses have the lease that each key had at the revision", () => {
  const s = new AppliedState();
  s.grant(1n);
  s.grant(2n);
  s.put("a", "1", { lease: 1n });
  s.put("b", "2", { lease: 1n });
  s.put("c", "3");
  s.put("a", "1");
  s.put("c", "3", { lease: 2n });
  for (const sortTarget of [SortTarget.KEY, SortTarget.CREATE, SortTarget.VALUE]) {
    const leasesAt = (revision: number): string =>
      s
        .kvs("a", "\0", { keysOnly: true, sortTarget, revision })
        .map(({ lease }) => lease)
        .join();
    assert.deepEqual([leasesAt(4), leasesAt(0)], ["1,1,0", "0,1,2"]);
  }
});

test("a keys-only response has the lease of a key whose lease was lost", () => {
  const s = new AppliedState();
  const { mvcc } = s.state;
  mvcc.begin();
  mvcc.put(bytes("a"), 0, 1, bytes("v"), 0, 1, /* lease */ 7n);
  mvcc.end();
  for (const state of [s, s.restarted()]) {
    assert.equal(state.kvs("a", "b", { keysOnly: true })[0]!.lease, 7n);
  }
  s.put("a", "v");
  assert.equal(s.kvs("a", "b", { keysOnly: true })[0]!.lease, 0n);
});

test("a streamed keys-only range keeps its leases despite overwrites and cache misses", (t) => {
  for (const sortTarget of [SortTarget.KEY, SortTarget.MOD]) {
    const s = new AppliedState();
    const { mvcc } = s.state;
    s.grant(-1n);
    for (const key of "abcdef") s.put(key, "v", { lease: -1n });
    const request = encodeRangeRequest({
      ...ALL,
      keysOnly: true,
      sortTarget,
      limit: 5,
      revision: 7,
    });
    const view = new RangeView();
    viewRange(request, 0, request.length, view);
    const copy = mvcc.records.copyRecords.bind(mvcc.records);
    let readCount = 0;
    const missEveryOther: typeof copy = (copies) =>
      copies.count === 0 || (readCount++ % 2 === 1 && copy(copies));
    t.mock.method(mvcc.records, "copyRecords", missEveryOther);

    for (const key of "ac") s.put(key, "v");
    const sized = new SizedRange(mvcc, request, view);
    while (!sized.measure(100));
    s.put("d", "v");
    const chunks: Buffer[] = [];
    while (!sized.areAllKeysSent) chunks.push(Buffer.from(sized.next(1000)));
    sized.close();
    const message = Buffer.concat(chunks);
    assert.deepEqual([message.length, sized.total, sized.more], [sized.sizeBytes, 6, true]);
    const found = decodeRangeResponse(message).kvs.map(
      ({ key, lease }) => `${Buffer.from(key).toString()}${lease}`,
    );
    assert.equal(found.join(), "a-1,b-1,c-1,d-1,e-1");
    // Only the superseded records were read, each after one miss.
    assert.equal(readCount, 2 * (2 + 3));
  }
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
