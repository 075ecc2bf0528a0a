import assert from "node:assert/strict";
import { mkdirSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { temporaryDirectory } from "../test/support/temporary-directory.ts";
import { moveIntoCache } from "./paths.ts";

test("when two builds fill the same cache entry, the first stays and the second is removed", () => {
  const cache = temporaryDirectory("cache");
  const entry = join(cache, "entry");
  for (const build of ["first", "second"]) {
    const partial = join(cache, build);
    mkdirSync(partial);
    writeFileSync(join(partial, "file"), build);
    moveIntoCache(partial, entry);
  }
  assert.deepEqual(readdirSync(cache), ["entry"]);
  assert.equal(readFileSync(join(entry, "file"), "utf8"), "first");
});

test("a build that has left no folder is an error", () => {
  const cache = temporaryDirectory("cache");
  assert.throws(() => moveIntoCache(join(cache, "missing"), join(cache, "entry")), /ENOENT/);
});
