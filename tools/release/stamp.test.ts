import assert from "node:assert/strict";
import { appendFileSync, cpSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { temporaryDirectory } from "../../test/support/temporary-directory.ts";
import { ROOT } from "../paths.ts";
import { findPlaceholders, shippedPages, stamp } from "./stamp.ts";

const MAINTAINER = { DEBFULLNAME: "Ann", DEBEMAIL: "ann@example.com" };

test("stamping leaves no placeholder, and the check finds each kind", () => {
  const root = temporaryDirectory("stamp");
  for (const path of [...shippedPages(ROOT), "package.json", "packages/client/package.json"]) {
    cpSync(join(ROOT, path), join(root, path));
  }
  assert.match(findPlaceholders(root, {}).join(), /install\.md.*no repository.*Debian maintainer/);

  stamp(root, "https://example.com/owner/quorate");
  assert.deepEqual(findPlaceholders(root, MAINTAINER), []);
  const guide = readFileSync(join(root, "docs/guides/install.md"), "utf8");
  assert.ok(guide.includes("<https://example.com/owner/quorate/releases>"));

  appendFileSync(join(root, "CHANGELOG.md"), "## 0.2.0 (unreleased)\n");
  appendFileSync(join(root, "README.md"), "Version 0.2.0 is not\npublished yet.\n");
  assert.deepEqual(findPlaceholders(root, MAINTAINER), [
    'README.md: "is not published yet"',
    'CHANGELOG.md: "(unreleased)"',
  ]);
});
