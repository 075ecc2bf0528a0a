import assert from "node:assert/strict";
import { test } from "node:test";
import { readTextFile } from "../../test/support/repository.ts";
import { referencePages } from "./reference.ts";

test("the generated reference pages are up to date", async () => {
  const stale = [...(await referencePages())]
    .filter(([path, text]) => readTextFile(path).text !== text)
    .map(([path]) => path);
  assert.deepEqual(stale, [], `run \`npm run gen:docs\` to update ${stale.join(", ")}`);
});
