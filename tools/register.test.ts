import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { cpSync, mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { temporaryDirectory } from "../test/support/temporary-directory.ts";
import { ROOT } from "./paths.ts";

test("dependencies are installed again after the lockfile has changed a version", (t) => {
  const root = temporaryDirectory("register", t);
  const write = (path: string, content: object) =>
    writeFileSync(join(root, path), JSON.stringify(content));
  for (const file of ["register.js", "typescript-hooks.js", "limits/declarations.js"]) {
    cpSync(join(ROOT, "tools", file), join(root, "tools", file));
  }
  mkdirSync(join(root, "node_modules/example"), { recursive: true });
  write("package.json", { type: "module" });
  write("node_modules/example/package.json", { version: "1.0.0" });
  const runWithLocked = (version: string): string => {
    write("package-lock.json", { packages: { "node_modules/example": { version } } });
    // With this PATH, npm is not found, so nothing is really installed.
    const options = { cwd: root, env: { PATH: root }, encoding: "utf8" } as const;
    return spawnSync(process.execPath, ["tools/register.js"], options).stderr;
  };
  assert.equal(runWithLocked("1.0.0"), "");
  assert.match(runWithLocked("1.0.1"), /^quorate: installing dependencies/);
});
