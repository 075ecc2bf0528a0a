import assert from "node:assert/strict";
import { test } from "node:test";
import { GeneratorJob, STEP_US, type Steps } from "./job.ts";

/** Logs each cost before it yields it, and logs its cleanup. */
function* spend(costsUs: readonly number[], log: unknown[], onItem = () => {}): Steps<string> {
  try {
    for (const costUs of costsUs) {
      log.push(costUs);
      onItem();
      yield costUs;
    }
    return "result";
  } finally {
    log.push("cleaned up");
  }
}

test("a step ends when the costs add up to one step", () => {
  const log: unknown[] = [];
  const job = new GeneratorJob(spend([STEP_US - 1, 1, Infinity, 2], log));
  assert.deepEqual([job.step(), log.splice(0)], [false, [STEP_US - 1, 1]]);
  assert.throws(() => job.result, /before the job finished/);
  assert.deepEqual([job.step(), log.splice(0)], [false, [Infinity]]);
  assert.deepEqual([job.step(), log.splice(0)], [true, [2, "cleaned up"]]);
  job.close();
  assert.deepEqual([job.step(), job.result, log], [true, "result", []]);
});

test("closing a job runs its finally blocks and no other code", () => {
  const log: unknown[] = [];
  const job = new GeneratorJob(spend([STEP_US, 1], log));
  job.step();
  job.close();
  assert.deepEqual(log, [STEP_US, "cleaned up"]);
  assert.deepEqual([job.step(), job.isDone, log.length], [true, false, 2]);
});

test("a job that closes itself ends at its next yield", () => {
  const log: unknown[] = [];
  const job: GeneratorJob<string> = new GeneratorJob(spend([1, 2], log, () => job.close()));
  assert.deepEqual([job.step(), log], [true, [1, "cleaned up"]]);
});

test("a job that has thrown can be closed, but never appears to be done", () => {
  const log: unknown[] = [];
  const job = new GeneratorJob(spend([1], log, () => assert.fail("bad page")));
  assert.throws(() => job.step(), /bad page/);
  assert.throws(() => job.step(), /after an error/);
  job.close();
  assert.deepEqual([job.isDone, log], [false, [1, "cleaned up"]]);
});
