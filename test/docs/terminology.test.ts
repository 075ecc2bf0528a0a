import assert from "node:assert/strict";
import { test } from "node:test";
import { listFiles, readTextFile } from "../support/repository.ts";
import { checkTerms, RULES } from "./terminology.ts";

const check = (text: string): string[] => checkTerms({ path: "a.ts", text });

test("every terminology rule reports its example", () => {
  for (const [, replacement, example] of RULES) {
    const problems = check(example);
    assert.equal(problems.length, 1, example);
    assert.ok(problems[0]!.endsWith(`use: ${replacement}`), problems[0]);
  }
});

test("checkTerms finds terms in identifiers and in wrapped comments", () => {
  const expected = ['a.ts:2: "self Care" is not a standard term; use: auto-maintenance'];
  assert.deepEqual(check("\nconst selfCareMs = 1;"), expected);
  assert.equal(check("ETCD_SELF_CARE=on").length, 1);
  assert.equal(check("// The member goes\n  // on.").length, 1);
});

test("checkTerms accepts words that merely contain a term", () => {
  assert.deepEqual(check("history, recommended, insight, for every, ENHANCE_YOUR_CALM"), []);
});

test("code, comments and documentation use standard terms", () => {
  const paths = listFiles()
    .filter((path) => /\.(?:tsx?|[cm]?js|go|sh|css|html|proto|md|json|ya?ml)$/.test(path))
    .filter((path) => !/package-lock\.json$|^test\/docs\/terminology\./.test(path));
  assert.notEqual(paths.length, 0);
  assert.equal(paths.map(readTextFile).flatMap(checkTerms).join("\n"), "");
});
