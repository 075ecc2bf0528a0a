// Every scenario must pass with the real code, even on the core alone, and must fail with the
// mutant that it names.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { mutants } from "../../simulation/mutants/mutants.ts";
import { Scenario } from "../../simulation/scenarios/scenario.ts";

const FOLDER = join(process.cwd(), "test/simulation/scenarios");
const covered = new Set<string>();

for (const name of readdirSync(FOLDER).filter((file) => file.endsWith(".txt"))) {
  const text = readFileSync(join(FOLDER, name), "utf8");
  const mutantName = /^mutant (.*)$/m.exec(text)?.[1];

  test(`${name} passes`, () => {
    new Scenario().play(text);
  });

  test(`${name} passes without the additions`, () => {
    new Scenario(({ nodes }) => {
      for (const node of nodes) node.hasAdditions = false;
    }).play(text);
  });

  if (mutantName === undefined) continue;
  covered.add(mutantName);
  test(`${name} detects the mutant that ${mutantName}`, () => {
    const mutant = mutants.find((candidate) => candidate.name === mutantName);
    assert.ok(mutant !== undefined, `unknown mutant: ${mutantName}`);
    let restore = (): void => {};
    const scenario = new Scenario((cluster) => {
      restore = mutant.inject(cluster);
    });
    try {
      assert.throws(() => scenario.play(text));
    } finally {
      restore();
    }
  });
}

test("every mutant has a scenario", () => {
  const missing = mutants.map(({ name }) => name).filter((name) => !covered.has(name));
  assert.deepEqual(missing, []);
});
