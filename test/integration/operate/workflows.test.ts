// Checks the GitHub workflows, because a mistake in release.yml would otherwise show only at a tag.
//
// @nightly because it needs actionlint, which it installs with micromamba.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { join } from "node:path";
import { test } from "node:test";
import { condaBinaries } from "../../../tools/conda.ts";
import { findRoot } from "../../support/repository.ts";

const options = { cwd: findRoot(), encoding: "utf8" } as const;

test("actionlint and ShellCheck accept the workflows", () => {
  const args = ["-shellcheck", join(condaBinaries("shellcheck"), "shellcheck")];
  const result = spawnSync(join(condaBinaries("actionlint"), "actionlint"), args, options);
  assert.equal(result.status, 0, result.stdout + result.stderr);
});

test("other repositories' actions are pinned to a commit, because a tag can be moved", () => {
  const { stdout } = spawnSync("grep", ["-r", "uses: [^.]", ".github"], options);
  for (const line of stdout.trim().split("\n")) assert.match(line, /@[\da-f]{40} # v[\d.]+$/);
});
