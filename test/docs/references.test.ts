import assert from "node:assert/strict";
import { test } from "node:test";
import { checkFileNames, checkPage, checkSteps } from "./references.ts";

test("checkPage reports missing files and symbols", () => {
  const tree = { paths: new Set(["src/raft", "src/raft/log.ts"]), words: new Set(["newRaft"]) };
  const check = (text: string) => checkPage({ path: "a.md", text }, tree);
  assert.deepEqual(check("`raft/log.ts`, `raft/log`, `newRaft`, `npm run x`, `a/b`"), []);
  assert.deepEqual(check("```\n`raft/gone.ts`\n```\n"), []);
  assert.deepEqual(check("\n`raft/gone.ts`"), ["a.md:2: raft/gone.ts does not exist"]);
  assert.deepEqual(check("`src/raft/`, `raft/log/`"), ["a.md:1: raft/log/ does not exist"]);
  assert.deepEqual(check("`oldRaft()`"), ["a.md:1: oldRaft is not in the sources"]);
});

test("checkFileNames reports missing files in comments", () => {
  const check = (text: string) => checkFileNames({ path: "src/a.ts", text }, ["src/raft/log.ts"]);
  assert.deepEqual(check('// See log.ts and raft/log.ts.\nimport "./gone.ts";'), []);
  assert.deepEqual(check("f();\n/** See raft/b.ts. */"), ["src/a.ts:2: raft/b.ts does not exist"]);
  assert.deepEqual(check("// See a.ts"), ["src/a.ts:1: a.ts is this file"]);
});

test("checkSteps reports functions that the named file does not define", () => {
  const text =
    "class Log {\n  readonly #cut = () => 1;\n  append(): void {}\n}\nfunction step() {}";
  const textOf = (name: string) => (name === "raft/log.ts" ? text : undefined);
  const count = (functions: string, file = "raft/log.ts") =>
    checkSteps({ path: "a.md", text: `| 1 | what | ${functions} | \`${file}\` |` }, textOf).length;
  assert.equal(count("`Log.append`, `Log.#cut`, `step`"), 0);
  assert.equal(count("`Log.gone`, `Wal.append`, `walk`"), 3);
  assert.equal(count("`Log.gone`", "docs/b.md"), 0);
});
