import assert from "node:assert/strict";
import { test } from "node:test";
import { BLOCK_BITS, BLOCK_MASK } from "../../src/state/mvcc/slot-blocks.ts";
import { minimizeLimits, setLimits, withSmallLimits } from "../../test/support/limits.ts";
import { findDeclarations } from "./declarations.js";
import { findChecks } from "./probes.js";

test("a constant is a limit unless its name, its value or a tag says otherwise", () => {
  const source = [
    "const WIDGET_SLOTS = 10_000;",
    "export const SCRATCH_BYTES: number = 4 << 20;",
    "/** @fixed The format defines it. */\nconst MAX_NAME_BYTES = 255;",
    "const HALF_SLOTS = WIDGET_SLOTS / 2;",
    "const MAX_WAIT_MS = 5000;",
    "const HEADER_BYTES = 16;",
  ].join("\n");
  assert.deepEqual(
    findDeclarations(source).map(({ name, kind }) => `${name} ${kind}`),
    [
      "WIDGET_SLOTS shrinkable",
      "SCRATCH_BYTES shrinkable",
      "MAX_NAME_BYTES fixed",
      "HALF_SLOTS derived",
    ],
  );
  for (const tag of ["@fixed", "@atLeast 16"]) {
    assert.throws(() => findDeclarations(`/** ${tag} */\nconst MAX_KEYS = 99;`), /give a reason/);
  }
});

test("seeds shrink a limit and what is derived from it, until the real limits are restored", () => {
  const masks = Array.from({ length: 100 }, (_, seed) => withSmallLimits(seed, () => BLOCK_MASK));
  assert.deepEqual(new Set(masks), new Set([1, 3, 7, 15, 8191]));
  assert.equal(BLOCK_BITS, 13);
  assert.throws(() => setLimits({ values: { NO_SUCH_LIMIT: 1 } }), /matches 0 limits/);
});

test("bisection finds the limits that a failure needs", async () => {
  const fails = async (only: readonly string[]) => only.includes("b") && only.includes("f");
  assert.deepEqual(await minimizeLimits([..."abcdefg"], fails), ["b", "f"]);
});

test("a check is attributed to a limit through imports and local variables", () => {
  const code = `import { MAX_KEYS } from "../b.ts";
    function first() { for (let left = MAX_KEYS; left > 0; left--); }
    function second(left) { return left > 0 && Math.min(left, STEP_KEYS); }`;
  const ids = findChecks(code, "src/x/a.ts").flatMap((check) => check.ids);
  assert.deepEqual(ids, ["src/b.ts:MAX_KEYS", "src/x/a.ts:STEP_KEYS"]);
});
