import assert from "node:assert/strict";
import { test } from "node:test";
import { embeddedFile } from "./embedded-files.ts";

test("runtimes without node:sea have no embedded files", (t) => {
  t.mock.method(process, "getBuiltinModule", () => undefined);
  assert.equal(embeddedFile("a"), undefined);
});
