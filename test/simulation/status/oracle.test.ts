// Shows that the status oracle can fail. `npm run sim` runs it against the unchanged code.
//
// @nightly because it is too slow for the time budget of `.ci/run`.

import assert from "node:assert/strict";
import { test } from "node:test";
import { findDetectingSeed } from "../mutants/detect.ts";
import { statusMutants } from "../mutants/status-mutants.ts";

for (const mutant of statusMutants) {
  test(`the status oracle detects that ${mutant.name}`, async () => {
    assert.ok((await findDetectingSeed(mutant, 1, 10)) !== undefined);
  });
}
