import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState } from "../../../test/model/applied-state.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { PrefixUsageTracker } from "./prefix-usage-tracker.ts";

test("a large prefix without its own node is scanned over several iterations", () => {
  const applied = new AppliedState();
  const clock = new ManualClock();
  const { mvcc } = applied.state;
  const keys = 20_000;
  for (let i = 0; i < keys; i++) applied.put(`/tenant/k${i}`, "v");
  const { index } = mvcc;
  const collect = index.collectLive;
  let visited = 0;
  index.collectLive = (...args) => {
    const count = collect.apply(index, args);
    visited += count;
    return count;
  };
  const quota = { prefix: "/tenant/k", maxBytes: 300_000, maxKeys: Number.POSITIVE_INFINITY };
  const tracker = new PrefixUsageTracker(mvcc, quota.prefix, clock);
  const rejection = (): string | null => {
    const full = tracker.reserve(quota, "/tenant/key", 1);
    tracker.release("/tenant/key", /* isApplied */ false);
    return full;
  };
  assert.equal(rejection(), null, "the size is not known yet");
  assert.ok(visited < keys, `${visited} keys in the first iteration`);
  clock.advance(1);
  assert.equal(visited, keys);
  assert.match(
    rejection() ?? "",
    /^\d{6,} of 300000 bytes are in use, and the write does not fit$/,
  );
});
