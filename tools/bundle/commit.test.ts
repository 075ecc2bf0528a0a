import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { temporaryDirectory } from "../../test/support/temporary-directory.ts";
import { commitOf } from "./commit.ts";

test("a build names its commit, and says if the code differs from it", (t) => {
  const root = temporaryDirectory("commit", t);
  const git = (...args: string[]): string =>
    execFileSync("git", args, { cwd: root, encoding: "utf8", stdio: "pipe" });
  git("init");
  assert.equal(commitOf(root), "");
  const settings = ["user.name=test", "user.email=test@example.com", "commit.gpgsign=false"];
  git(...settings.flatMap((setting) => ["-c", setting]), "commit", "--allow-empty", "-m", "first");
  const commit = git("rev-parse", "HEAD").slice(0, 9);
  writeFileSync(join(root, "README.md"), "");
  assert.equal(commitOf(root), commit);
  mkdirSync(join(root, "src"));
  writeFileSync(join(root, "src/new.ts"), "");
  assert.equal(commitOf(root), `${commit}.dirty`);
  assert.equal(commitOf(join(root, "src")), "");
});
