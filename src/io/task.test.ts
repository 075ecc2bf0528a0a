import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../test/support/manual-clock.ts";
import { InvariantError } from "../base/assert.ts";
import { STEP_US, type Steps } from "../base/job.ts";
import {
  acquire,
  all,
  attempt,
  Condition,
  finish,
  race,
  runJob,
  sleep,
  type Task,
  TaskScope,
  waitFor,
  withCleanup,
} from "./task.ts";

function setUp() {
  const clock = new ManualClock();
  const log: string[] = [];
  /** Logs how it ends. */
  function* step(name: string, wait: Task<unknown>): Task<string> {
    try {
      yield* wait;
      log.push(`${name} continued`);
      return name;
    } catch (error) {
      log.push(`${name} caught`);
      throw error;
    } finally {
      log.push(`${name} cleaned up`);
    }
  }
  const write = (durationMs: number) =>
    finish((done) => void clock.after(durationMs, () => done(null)));
  const fail = (delayMs: number, error: Error) =>
    waitFor((resume) => void clock.after(delayMs, () => resume(error)));
  return { clock, log, step, write, fail, tasks: new TaskScope() };
}

test("cancellation runs only finally blocks, innermost and newest first", () => {
  const { clock, log, step, tasks } = setUp();
  tasks.spawn("a", step("outer", step("inner", sleep(clock, 10))));
  tasks.spawn("b", step("newest", sleep(clock, 10)));
  tasks.cancel();
  clock.advance(10);
  assert.deepEqual(log, ["newest cleaned up", "inner cleaned up", "outer cleaned up"]);
});

test("a canceled task ends only after its disk operation, and join waits for it", () => {
  const { clock, log, step, write, tasks } = setUp();
  tasks.spawn("writer", step("writer", write(10)));
  tasks.cancel();
  new TaskScope().spawn("join", step("join", tasks.join()));
  assert.deepEqual([log, tasks.runningNames], [[], ["writer"]]);
  clock.advance(10);
  assert.deepEqual(log, ["writer cleaned up", "join continued", "join cleaned up"]);
});

test("a resource that arrives after cancellation is released", () => {
  const { clock, tasks } = setUp();
  const released: string[] = [];
  const open = (resume: (file: string) => void) => clock.after(10, () => resume("file"));
  tasks.spawn(
    "open",
    acquire(open, (file) => released.push(file)),
  );
  tasks.cancel();
  clock.advance(10);
  assert.deepEqual(released, ["file"]);
});

test("a canceled scope starts no task", () => {
  const { clock, log, step, tasks } = setUp();
  tasks.cancel();
  tasks.spawn("late", step("late", sleep(clock, 1)));
  assert.deepEqual([log, tasks.runningNames], [[], []]);
});

test("a task that cancels itself stops at its next wait", () => {
  const { clock, log, step, tasks } = setUp();
  function* restart(): Task {
    tasks.cancel();
    yield* sleep(clock, 1);
  }
  tasks.spawn("restart", step("restart", restart()));
  assert.deepEqual([log, tasks.runningNames], [["restart cleaned up"], []]);
});

test("an uncaught error is thrown in the event that caused it", () => {
  const { clock, fail, tasks } = setUp();
  tasks.spawn("failing", fail(10, new Error("disk on fire")));
  assert.throws(() => clock.advance(10), /disk on fire/);
  assert.deepEqual(tasks.runningNames, []);
});

test("attempt returns errors, but not failed assertions", () => {
  const { clock, fail, tasks } = setUp();
  const results: unknown[] = [];
  const expected = new Error("unreachable");
  function* run(): Task {
    results.push(yield* attempt(fail(1, expected)));
    results.push(yield* attempt(fail(1, new InvariantError("log gap"))));
  }
  tasks.spawn("run", run());
  assert.throws(() => clock.advance(2), /log gap/);
  assert.deepEqual(results, [expected]);
});

test("waiting in a finally block of a canceled task is a bug", () => {
  const { clock, tasks } = setUp();
  function* wrong(): Task {
    try {
      yield* sleep(clock, 1);
    } finally {
      yield* sleep(clock, 1);
    }
  }
  tasks.spawn("wrong", wrong());
  assert.throws(() => tasks.cancel(), /waited in a finally block/);
});

test("operations that end synchronously do not grow the stack", () => {
  let count = 0;
  function* spin(): Task {
    for (; count < 100_000; count++) yield* waitFor((resume) => resume());
  }
  new TaskScope().spawn("spin", spin());
  assert.equal(count, 100_000);
});

test("all keeps the order of its tasks, and race returns the first result", () => {
  const { clock, step, tasks } = setUp();
  const results: unknown[] = [];
  const pair = () => [step("slow", sleep(clock, 2)), step("fast", sleep(clock, 1))];
  function* run(): Task {
    results.push(yield* all(pair()), yield* race(pair()), yield* all([]));
  }
  tasks.spawn("run", run());
  clock.advance(3);
  assert.deepEqual(results, [["slow", "fast"], "fast", []]);
});

test("all throws the first error only after the other tasks have ended", () => {
  const { clock, log, step, write, fail, tasks } = setUp();
  const both = all<unknown>([step("writer", write(10)), fail(1, new Error("timeout"))]);
  tasks.spawn("both", attempt(step("both", both)));
  clock.advance(9);
  assert.deepEqual(log, []);
  clock.advance(1);
  assert.deepEqual(log, ["writer cleaned up", "both caught", "both cleaned up"]);
});

test("withCleanup completes its cleanup after cancellation", () => {
  const { clock, log, step, tasks } = setUp();
  const cleanup = function* (): Task {
    yield* step("cleanup", sleep(clock, 5));
  };
  tasks.spawn("run", step("caller", withCleanup(step("body", sleep(clock, 100)), cleanup())));
  tasks.cancel();
  clock.advance(5);
  assert.deepEqual(log, [
    "body cleaned up",
    "cleanup continued",
    "cleanup cleaned up",
    "caller cleaned up",
  ]);
});

test("withCleanup runs its cleanup if the task has just canceled itself", () => {
  const { clock, log, step, tasks } = setUp();
  function* run(): Task {
    tasks.cancel();
    yield* step("caller", withCleanup(sleep(clock, 100), cleanup()));
  }
  function* cleanup(): Task {
    yield* step("cleanup", sleep(clock, 5));
  }
  tasks.spawn("run", run());
  assert.deepEqual(tasks.runningNames, ["run"]);
  clock.advance(5);
  assert.deepEqual(log, ["cleanup continued", "cleanup cleaned up", "caller cleaned up"]);
});

test("a condition resumes a task only when it is met", () => {
  const { log, step, tasks } = setUp();
  const changed = new Condition();
  let index = 0;
  const reached = changed.until(() => index === 2);
  tasks.spawn("waiter", step("waiter", reached));
  index++;
  changed.notify();
  assert.deepEqual(log, []);
  index++;
  changed.notify();
  assert.deepEqual(log, ["waiter continued", "waiter cleaned up"]);
});

test("a job takes no step after cancellation, and its errors reach the task", () => {
  const { clock, log, step, tasks } = setUp();
  const label = { operation: "test", peer: null };
  let stepCount = 0;
  function* endless(): Steps {
    for (;;) {
      if (++stepCount === 20) handle.cancel();
      yield STEP_US;
    }
  }
  function* broken(): Steps {
    yield 0;
    throw new Error("bad page");
  }
  const handle = tasks.spawn("endless", runJob(clock.jobs.internal, endless(), label));
  const failing = runJob(clock.jobs.internal, broken(), label);
  tasks.spawn("broken", attempt(step("broken", failing)));
  clock.advance(1);
  assert.deepEqual([stepCount, log], [20, ["broken caught", "broken cleaned up"]]);
});

test("a job returns its result to the task, or cleans up before the task if canceled", () => {
  const { clock, log, step, tasks } = setUp();
  const label = { operation: "test", peer: null };
  function* work(stepCount: number): Steps<string> {
    try {
      for (let at = 0; at < stepCount; at++) yield STEP_US;
      return "result";
    } finally {
      log.push("job cleaned up");
    }
  }
  const short = runJob(clock.jobs.internal, work(20), label);
  tasks.serve("short", short, (result) => log.push(result), "canceled");
  clock.advance(1);
  assert.deepEqual(log.splice(0), ["job cleaned up", "result"]);

  tasks.spawn("long", step("long", runJob(clock.jobs.internal, work(20), label)));
  // This runs after the job's first slice.
  clock.setImmediate(() => tasks.cancel());
  clock.advance(1);
  assert.deepEqual(log, ["job cleaned up", "long cleaned up"]);
});

test("a served task responds once, even if it is canceled or never starts", () => {
  const scope = new TaskScope();
  const responses: string[] = [];
  const respond = (response: string): void => void responses.push(response);
  scope.serve(
    "done",
    waitFor<string>((resume) => resume("result")),
    respond,
    "unused",
  );
  scope.serve(
    "pending",
    waitFor<string>(() => {}),
    respond,
    "canceled",
  );
  scope.cancel();
  scope.serve(
    "late",
    waitFor<string>(() => {}),
    respond,
    "not started",
  );
  assert.deepEqual(responses, ["result", "canceled", "not started"]);
});
