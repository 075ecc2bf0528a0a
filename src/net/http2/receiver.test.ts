import assert from "node:assert/strict";
import { test } from "node:test";
import {
  MAX_CONTROL_FRAMES_PER_SECOND,
  MAX_RESET_BURST,
  MAX_RESETS_PER_SECOND,
} from "../limits.ts";
import { FloodGuard } from "./receiver.ts";

// The argument of each `FloodGuard` method is the number of responses sent so far.
test("control frames are limited until a response is sent or a second has passed", () => {
  const guard = new FloodGuard();
  const fill = (responses: number): void => {
    for (let count = 0; count < MAX_CONTROL_FRAMES_PER_SECOND; count++) {
      assert.ok(guard.allowControlFrame(responses));
    }
  };
  fill(0);
  assert.equal(guard.allowControlFrame(0), false);
  fill(1);
  assert.equal(guard.allowControlFrame(1), false);
  guard.onSecond(1);
  fill(1);
});

test("after a burst, resets are limited to one per response plus a fixed rate", () => {
  const guard = new FloodGuard();
  guard.onSecond(500);
  for (let count = 0; count < MAX_RESET_BURST; count++) assert.ok(guard.allowReset(500));
  assert.equal(guard.allowReset(500), false);
  assert.ok(guard.allowReset(502));
  assert.equal(guard.allowReset(502), false);
  guard.onSecond(502);
  for (let count = 1; count < MAX_RESETS_PER_SECOND; count++) assert.ok(guard.allowReset(502));
  assert.equal(guard.allowReset(502), false);
});
