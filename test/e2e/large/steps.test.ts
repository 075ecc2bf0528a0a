import assert from "node:assert/strict";
import { test } from "node:test";
import { COMMAND_STEPS } from "./commands.ts";
import { RUNBOOK_STEPS } from "./runbooks.ts";
import { findUncovered } from "./step.ts";

test("every command and every runbook's code block has a step in the large test", () => {
  assert.deepEqual(findUncovered([...COMMAND_STEPS, ...RUNBOOK_STEPS]), []);
});
