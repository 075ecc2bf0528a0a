import assert from "node:assert/strict";
import { test } from "node:test";
import { advisories } from "./advisories.ts";

for (const { name, attempt, mistakes } of advisories) {
  test(`the attack fails: ${name}`, attempt);
  for (const [mistake, plant] of Object.entries(mistakes)) {
    test(`the attack would succeed if ${mistake}: ${name}`, () => {
      const takeOut = plant();
      try {
        assert.throws(attempt, assert.AssertionError);
      } finally {
        takeOut();
      }
    });
  }
}
