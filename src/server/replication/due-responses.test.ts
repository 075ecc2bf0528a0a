import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { SLICE_STEPS } from "../../io/job-queue.ts";
import { DueResponses, RESPONSES_PER_STEP } from "./due-responses.ts";

const AT_ONCE = SLICE_STEPS * RESPONSES_PER_STEP;

test("thousands of responses are sent in order, over several iterations", () => {
  const clock = new ManualClock();
  const due = new DueResponses<number>(clock);
  const sent: number[] = [];
  const count = 2.5 * AT_ONCE;
  due.add(
    Array.from({ length: count }, (_, at) => at),
    (one) => sent.push(one),
  );
  assert.equal(sent.length, AT_ONCE);
  due.add([count], (one) => sent.push(one));
  assert.equal(sent.length, AT_ONCE, "later ones do not overtake");
  clock.pass(0);
  assert.deepEqual(
    sent,
    Array.from({ length: count + 1 }, (_, at) => at),
  );
});

test("responses can be added during a response, and pending ones can be drained", () => {
  const clock = new ManualClock();
  const due = new DueResponses<number>(clock);
  const sent: number[] = [];
  due.add([1, 2], (one) => {
    sent.push(one);
    if (one === 1) due.add([3], (other) => sent.push(other));
  });
  assert.deepEqual(sent, [1, 2, 3]);
  due.add(new Array<number>(AT_ONCE + 10).fill(0), () => {});
  assert.equal(due.takeRest().length, 10);
});
