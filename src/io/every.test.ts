import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../test/support/manual-clock.ts";
import { every } from "./every.ts";

test("tasks with the same period run together until they are canceled", () => {
  const clock = new ManualClock(0);
  const runs: string[] = [];
  const note = (name: string) => (): void => void runs.push(`${name} ${clock.monotonicMs()}`);
  const first = every(clock, 100, note("first"));
  clock.advance(130);
  const second = every(clock, 100, note("second"));
  every(clock, 70, note("other"));
  clock.advance(80);
  assert.deepEqual(runs, ["first 100", "first 200", "second 200", "other 200"]);
  first.cancel();
  clock.advance(100);
  second.cancel();
  second.cancel();
  clock.advance(300);
  assert.deepEqual(runs.slice(4), [
    "other 270",
    "second 300",
    ...[340, 410, 480, 550].map((ms) => `other ${ms}`),
  ]);
});

test("a task that throws or cancels itself does not stop the others", () => {
  const clock = new ManualClock(0);
  let runs = 0;
  const once = every(clock, 100, () => once.cancel());
  const faulty = every(clock, 100, () => {
    faulty.cancel();
    throw new Error("fault");
  });
  every(clock, 100, () => runs++);
  assert.throws(() => clock.advance(100), /fault/);
  clock.advance(200);
  assert.equal(runs, 2);
});
