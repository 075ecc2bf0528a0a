import assert from "node:assert/strict";
import { test } from "node:test";
import { checkFileNames, checkLinks, checkPage } from "./references.ts";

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

test("checkLinks reports missing files and headings", () => {
  const target = { path: "b.md", text: "## etcd's `own` tests\n```sh\n# comment\n```\n" };
  const paths = new Set(["b.md", "docs", "docs/a.md"]);
  const check = (text: string) => {
    const page = { path: "docs/a.md", text };
    return checkLinks(page, paths, [page, target]);
  };
  assert.deepEqual(check("# Top\n[a](#top) [b](../b.md#etcds-own-tests) [c](../docs/)"), []);
  assert.deepEqual(check("[a](https://example.com/gone)\n```\n[b](gone.md)\n```\n"), []);
  assert.deepEqual(check("![a](b.md)"), ["docs/a.md:1: docs/b.md does not exist"]);
  assert.deepEqual(check("[a](../b.md#comment)"), ["docs/a.md:1: b.md has no heading #comment"]);
});
