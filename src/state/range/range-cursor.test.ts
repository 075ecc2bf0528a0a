import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState, bytes } from "../../../test/model/applied-state.ts";
import { encodeRangeRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { RangeView, viewRange } from "../../wire/kv-requests.ts";
import { SizedRange } from "./sized-range.ts";

test("reading the head of a queue does not visit its consumed items", (t) => {
  const s = new AppliedState();
  for (let at = 1000; at < 4000; at++) s.put(`q/${at}`);
  s.delete("q/", "q/3998");
  const { mvcc } = s.state;
  const find = t.mock.method(mvcc.index.history, "find");
  assert.deepEqual(s.keys({ limit: 1 }), ["q/3998"]);

  const request = encodeRangeRequest({ key: bytes("q/"), rangeEnd: bytes("q0"), limit: 1 });
  const view = new RangeView();
  viewRange(request, 0, request.length, view);
  const range = new SizedRange(mvcc, request, view);
  assert.ok(range.measure(10));
  assert.deepEqual([range.keyCount, range.total, range.more], [1, 2, true]);
  assert.ok(Buffer.from(range.next(1000)).includes("q/3998"));
  assert.ok(find.mock.callCount() < 10, `${find.mock.callCount()} lookups`);
});
