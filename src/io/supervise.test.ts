import assert from "node:assert/strict";
import { test } from "node:test";
import { SimWorld } from "../../test/simulation/world.ts";
import { silentLogger } from "../base/log.ts";
import { failingTasks, repeat } from "./supervise.ts";
import { TaskScope, waitFor } from "./task.ts";

test("a task is reported while it keeps failing or hangs, and not after a single error", () => {
  const world = new SimWorld(1);
  const deps = {
    clock: world.machine(1n).start().clock,
    tasks: new TaskScope(),
    log: silentLogger,
  };
  const failure = new Error("EIO");
  const results = [failure, null, failure, failure, failure, null];
  repeat(deps, { name: "example", periodMs: 600_000 }, () =>
    waitFor<null>((resume) => {
      if (results.length > 0) resume(results.shift()!);
    }),
  );
  const errorsAfter = (seconds: number): string[] => {
    world.runFor(1000 * seconds);
    return failingTasks(deps).map(({ error }) => error);
  };
  assert.deepEqual([605, 620, 20, 40].map(errorsAfter), [[], [], ["EIO"], []]);
  assert.deepEqual([6500, 200].map(errorsAfter), [[], [""]]);
  deps.tasks.cancel();
  assert.deepEqual(failingTasks(deps), []);
});
