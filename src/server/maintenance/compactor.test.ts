import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState } from "../../../test/model/applied-state.ts";
import { silentLogger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { createJobQueues } from "../../io/job-queue.ts";
import { TaskScope } from "../../io/task.ts";
import type { Backend } from "../../storage/backend.ts";
import { Compactor } from "./compactor.ts";

/**
 * Returns the longest pause of a compaction whose steps take a millisecond each. `used` is the size
 * in use, and `written` is the amount written during the compaction, as fractions of the quota.
 */
function longestPauseMs(quotaFractions: {
  readonly used: number;
  readonly written: number;
}): number {
  const applied = new AppliedState({ compactionBatchLimit: 10, quotaBytes: 1 << 30 });
  for (let n = 0; n < 100; n++) applied.put("key", `${n}`);
  const { state } = applied;
  const { quotaBytes } = state.quota;
  applied.compact(state.mvcc.currentRevision);
  const tasks: (() => void)[] = [];
  const pausesMs: number[] = [];
  let nowMs = 0;
  const timers: Omit<Clock, "jobs"> = {
    monotonicMs: () => nowMs++,
    wallMs: () => 0,
    setImmediate: (task) => void tasks.push(task),
    after: (delayMs, task) => {
      pausesMs.push(delayMs);
      tasks.push(task);
      return { cancel() {} };
    },
  };
  const clock = { ...timers, jobs: createJobQueues(timers) };
  const runNow = (task?: () => void): void => task?.();
  const sizes = { sizeBytes: quotaBytes, sizeInUseBytes: quotaFractions.used * quotaBytes };
  const backend = { ...sizes, writtenBytes: 0, commit: runNow, afterPrefetch: runNow } as Backend;
  const deps = { clock, tasks: new TaskScope(), state, backend, log: silentLogger };
  new Compactor({ ...deps, sleepMs: 0, hasWaitingWrites: () => false }).start();
  tasks.shift()!();
  backend.writtenBytes = quotaFractions.written * quotaBytes;
  pausesMs.length = 0;
  while (tasks.length > 0) tasks.shift()!();
  assert.equal(state.compaction.current, undefined);
  return Math.max(...pausesMs);
}

test("a compaction yields most of the thread to requests, unless it is falling behind", () => {
  assert.equal(longestPauseMs({ used: 0.6, written: 0.01 }), 8);
  assert.equal(longestPauseMs({ used: 0.3, written: 0.1 }), 8);
  assert.equal(longestPauseMs({ used: 0.6, written: 0.1 }), 1);
});
