import assert from "node:assert/strict";
import { readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { BLOCK_BITS, BLOCK_MASK } from "../../src/state/mvcc/slot-blocks.ts";
import { minimizeLimits, setLimits, withSmallLimits } from "../../test/support/limits.ts";
import { ROOT } from "../paths.ts";
import { findDeclarations, hasLimits } from "./declarations.js";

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

// The loader goes by names, so a rename can take a limit out of the tests. The list shows that.
test("limits.txt lists the constants that the loader treats as limits", () => {
  const files = ["packages/client/src", "src"].flatMap((folder) =>
    readdirSync(join(ROOT, folder), { recursive: true }).map((name) => `${folder}/${name}`),
  );
  const lines = files.filter(hasLimits).flatMap((file) =>
    findDeclarations(readFileSync(join(ROOT, file), "utf8"))
      .filter(({ kind }) => kind !== "derived")
      .map(({ name, kind }) => `${file}:${name}${kind === "fixed" ? " fixed" : ""}\n`),
  );
  const path = join(ROOT, "tools/limits/limits.txt");
  const actual = lines.sort().join("");
  if (process.env["REWRITE"] === "1") writeFileSync(path, actual);
  assert.ok(
    actual === readFileSync(path, "utf8"),
    "the limits have changed; run `REWRITE=1 npm test -- tools/limits`, and review the diff",
  );
});
