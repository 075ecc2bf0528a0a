import assert from "node:assert/strict";
import { test } from "node:test";
import { overrideLimits } from "../../test/support/override-limits.ts";
import { MEMORY_SHARES, memoryPlan, type ShareName } from "./memory-plan.ts";

const MIB = 1 << 20;

test("the shares fit into every limit, and each part fits into its share", () => {
  for (let limitBytes = MIB; limitBytes <= 2 ** 40; limitBytes *= 2) {
    const plan = memoryPlan(limitBytes);
    assert.ok(plan.total > 0 && plan.total < limitBytes);
    for (const [name, { partOf }] of Object.entries(MEMORY_SHARES))
      assert.ok(plan[name as ShareName] <= plan[partOf ?? "total"], name);
  }
});

test("a share grows with the memory up to 4 GiB", () => {
  const sizes = [256, 4096, 65_536, Infinity].map((mib) => memoryPlan(mib * MIB).uncommitted / MIB);
  assert.deepEqual(sizes, [32, 512, 512, 512]);
});

test("a share that takes the total above the limit is a bug", () => {
  overrideLimits({ MAX_SORT_BYTES: 1024 * MIB });
  assert.throws(() => memoryPlan(256 * MIB), /the memory shares exceed the limit/);
});
