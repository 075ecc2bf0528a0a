import assert from "node:assert/strict";
import { test } from "node:test";
import { advisories } from "./advisories.ts";

for (const { name, attempt, mutants } of advisories) {
  test(`the attack fails: ${name}`, attempt);
  for (const [mutant, inject] of Object.entries(mutants)) {
    test(`the attack would succeed if ${mutant}: ${name}`, () => {
      const restore = inject();
      try {
        assert.throws(attempt, assert.AssertionError);
      } finally {
        restore();
      }
    });
  }
}
