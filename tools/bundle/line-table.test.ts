import assert from "node:assert/strict";
import { join } from "node:path";
import { test } from "node:test";
import { runInThisContext } from "node:vm";
import { transformSync } from "esbuild";
import { mapStackTrace } from "../../src/base/source-lines.ts";
import { ROOT } from "../paths.ts";
import { lineTableStatement } from "./line-table.ts";

test("stack frames in a minified bundle map to TypeScript lines", () => {
  const source = `type Unused = 1;
    function inner(): Error {
      return new Error("boom");
    }

    const error: Error = inner();`;
  const { code, map } = transformSync(source, {
    loader: "ts",
    sourcefile: "../example",
    sourcemap: "external",
    minifyWhitespace: true,
  });
  const path = join(ROOT, "dist", "example.cjs");
  const { stack } = runInThisContext(`${code}${lineTableStatement(path, map)}error`, path);
  assert.deepEqual(mapStackTrace(stack).split("\n").slice(0, 3), [
    "Error: boom",
    "    at inner (example:3)",
    "    at example:6",
  ]);
});

test("frames outside our bundles are unchanged", () => {
  const stack = "Error: x\n    at f (/app/other.cjs:1:2)\n    at node:internal/timers:3:4";
  assert.equal(mapStackTrace(stack), stack);
});
