import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { AppliedWait } from "./applied-wait.ts";

class Fixture {
  readonly clock = new ManualClock();
  readonly results: string[] = [];
  commitIndex = 0;
  appliedIndex = 0;
  readonly applied = new AppliedWait(
    this.clock,
    () => this.commitIndex,
    () => this.appliedIndex,
  );

  waitAt(commitIndex: number): void {
    this.commitIndex = commitIndex;
    this.applied.wait((isApplied) => this.results.push(`${commitIndex} ${isApplied}`));
  }

  apply(index: number): void {
    this.appliedIndex = index;
    this.applied.notifyApplied();
  }
}

test("a wait ends when the entries that were committed at its start are applied", () => {
  const fixture = new Fixture();
  for (const index of [0, 2, 3]) fixture.waitAt(index);
  fixture.apply(1);
  assert.deepEqual(fixture.results, ["0 true"]);
  fixture.apply(2);
  assert.deepEqual(fixture.results, ["0 true", "2 true"]);
});

test("each wait ends exactly once, whether by an apply, its timeout or shutdown", () => {
  const fixture = new Fixture();
  fixture.waitAt(1);
  fixture.clock.advance(1000);
  fixture.waitAt(2);
  fixture.waitAt(3);
  fixture.apply(2);
  fixture.applied.stop();
  fixture.clock.advance(1000);
  fixture.apply(3);
  assert.deepEqual(fixture.results, ["1 false", "2 true", "3 false"]);
});
