import assert from "node:assert/strict";
import { test } from "node:test";
import { FakeUnary } from "../../../test/support/fake-call.ts";
import { Code } from "../../wire/status.ts";
import { fitsInPlace, send } from "./send.ts";

test("a response too large for one message is rejected before memory is reserved", () => {
  const call = new FakeUnary();
  call.reserve = () => assert.fail("memory is reserved");
  send(call, { size: () => 2 ** 37, write: () => assert.fail("it is written") }, {});
  assert.equal(call.error?.code, Code.ResourceExhausted);
  assert.match(call.error.message, /larger than max \(137438953472 vs\. 2147483647\)$/);
});

test("only a small response is encoded in place while memory for output is short", () => {
  const sizes = [100, 100_000, 1_000_000];
  const fitting = (isCongested: boolean): number[] =>
    sizes.filter((size) => fitsInPlace(Object.assign(new FakeUnary(), { isCongested }), size));
  assert.deepEqual([fitting(false), fitting(true)], [[100, 100_000], [100]]);
});
