// Runs each fuzz target on its seeds and on the inputs that once failed. This needs no fuzzer, and
// keeps the targets working between nightly runs.

import { existsSync, readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setLimits } from "../support/limits.ts";
import { findRoot } from "../support/repository.ts";
import { TARGETS } from "./targets.ts";

for (const [name, target] of Object.entries(TARGETS)) {
  test(`the ${name} fuzz target passes on its seeds and regression inputs`, async (t) => {
    t.after(() => void setLimits());
    const directory = join(findRoot(), "test/fuzz/testdata", name);
    const files = existsSync(directory) ? readdirSync(directory) : [];
    const regressions = files.map((file) => readFileSync(join(directory, file)));
    for (const input of [...target.seeds(), ...regressions]) await target.run(input);
  });
}
