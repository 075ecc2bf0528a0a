import assert from "node:assert/strict";
import { test } from "node:test";
import { FakeStream } from "../../test/support/fake-call.ts";
import { ManualClock } from "../../test/support/manual-clock.ts";
import { silentLogger } from "../base/log.ts";
import { SharedBudget } from "../io/shared-budget.ts";
import { TaskScope } from "../io/task.ts";
import { DISPUTED_ERROR } from "../server/replication/internal-error.ts";
import { Errors } from "../wire/errors.ts";
import { Paths } from "../wire/generated/services.ts";
import type { RpcError } from "../wire/status.ts";
import { Guard } from "./guard.ts";

const ELECTION_MS = 1000;

/** Records the maximum number of streams closed in one event-loop iteration. */
class Harness extends ManualClock {
  readonly status = { hasLeader: true, isDisputed: false, areFilesDeleted: false };
  readonly errors: RpcError[] = [];
  canceledCount = 0;
  maxPerIteration = 0;
  #before = 0;

  override setImmediate(task: () => void): void {
    this.maxPerIteration = Math.max(this.maxPerIteration, this.errors.length - this.#before);
    this.#before = this.errors.length;
    super.setImmediate(task);
  }

  open(count: number, hasLeader: string): void {
    const onCancel = (): void => void this.canceledCount++;
    const guard = new Guard({
      clock: this,
      tasks: new TaskScope(),
      log: silentLogger,
      options: { electionMs: ELECTION_MS },
      status: this.status,
      reads: { wait() {} },
      budget: new SharedBudget(this, 0),
      admission: {
        checkCallerLimits: () => undefined,
        checkCall: () => "admitted",
        recheckCall: () => "admitted",
      },
    });
    const method = guard.wrap(Paths.Watch.Watch, {
      kind: "bidi-stream",
      open: () => ({ onMessage() {}, onEnd() {}, onCancel }),
    });
    for (let at = 0; at < count; at++) {
      const call = new FakeStream(() => {}, { hasleader: hasLeader });
      call.fail = (error) => void this.errors.push(error);
      if (method.kind === "bidi-stream") method.open(call);
    }
  }
}

test("streams that require a leader are closed in batches after a leaderless grace period", () => {
  const harness = new Harness();
  harness.open(10_000, "true");
  harness.open(10, "false");
  harness.advance(10 * ELECTION_MS);
  harness.status.hasLeader = false;
  harness.advance(2 * ELECTION_MS);
  assert.equal(harness.errors.length, 0);
  harness.advance(2 * ELECTION_MS);
  assert.equal(harness.errors.length, 10_000);
  assert.equal(harness.canceledCount, 10_000);
  assert.ok(harness.errors.every((error) => error === Errors.NoLeader));
  const { maxPerIteration } = harness;
  assert.ok(
    maxPerIteration > 0 && maxPerIteration < 5000,
    `${maxPerIteration} closed in one iteration`,
  );
});

test("open watches are closed while the member's data is disputed", () => {
  const harness = new Harness();
  harness.open(2, "false");
  harness.advance(10 * ELECTION_MS);
  assert.deepEqual(harness.errors, []);
  harness.status.isDisputed = true;
  harness.advance(3 * ELECTION_MS);
  assert.deepEqual(harness.errors, [DISPUTED_ERROR, DISPUTED_ERROR]);
  assert.equal(harness.canceledCount, 2);
});
