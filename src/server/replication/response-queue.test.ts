import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { STEP_US } from "../../base/job.ts";
import { MAX_STEPS_PER_SLICE } from "../../io/job-queue.ts";
import { RESPONSE_COST_US, ResponseQueue } from "./response-queue.ts";

const PER_SLICE = (MAX_STEPS_PER_SLICE * STEP_US) / RESPONSE_COST_US;

test("thousands of responses are sent in order, over several iterations", () => {
  const clock = new ManualClock();
  const queue = new ResponseQueue<number>(clock);
  const sent: number[] = [];
  const count = 2.5 * PER_SLICE;
  queue.add(
    Array.from({ length: count }, (_, at) => at),
    (item) => sent.push(item),
  );
  assert.equal(sent.length, PER_SLICE);
  queue.add([count], (item) => sent.push(item));
  assert.equal(sent.length, PER_SLICE, "later ones do not overtake");
  clock.advance(0);
  assert.deepEqual(
    sent,
    Array.from({ length: count + 1 }, (_, at) => at),
  );
});

test("responses can be added during a response, and pending ones can be drained", () => {
  const clock = new ManualClock();
  const queue = new ResponseQueue<number>(clock);
  const sent: number[] = [];
  queue.add([1, 2], (item) => {
    sent.push(item);
    if (item === 1) queue.add([3], (other) => sent.push(other));
  });
  assert.deepEqual(sent, [1, 2, 3]);
  queue.add(new Array<number>(PER_SLICE + 10).fill(0), () => {});
  assert.equal(queue.drain().length, 10);
});
