import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { Pacer } from "../../io/pacer.ts";
import { sleep, TaskScope } from "../../io/task.ts";
import { Defragmenter } from "./defragmenter.ts";

const STEP_MS = 10;

test("a snapshot that arrives during a defragmentation is compacted before the response", () => {
  const clock = new ManualClock();
  const steps: string[] = [];
  const backend = {
    appliedIndex: 1,
    replacementCount: 0,
    defragment(done: (error: null) => void): void {
      steps.push("shrink");
      clock.after(STEP_MS, () => done(null));
    },
  };
  const noLoad = { requestCount: () => 0, writtenBytes: () => 0, hasPendingWrites: () => false };
  const defragmenter = new Defragmenter({
    clock,
    backend,
    tasks: new TaskScope(),
    pacer: new Pacer(clock, noLoad),
    raft: { commit: 1 },
    reads: { mayBeStale: false, readyOrWait: () => true },
    mvcc: { compactRevision: 5 },
    compactor: {
      expedite(revision) {
        steps.push(`compact ${revision}`);
        return sleep(clock, STEP_MS);
      },
    },
    scrubber: { pauseDuring: (work) => work },
  });

  defragmenter.request((error) => steps.push(error?.message ?? "respond"));
  clock.advance(STEP_MS);
  assert.deepEqual(steps.splice(0), ["compact 5", "shrink"]);
  backend.replacementCount++;
  clock.advance(10 * STEP_MS);
  assert.deepEqual(steps, ["compact 5", "shrink", "respond"]);
});
