// Logs and stack traces of the bundled binaries refer to the TypeScript sources.

import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { ROOT } from "../../../tools/paths.ts";
import { MemberProcess } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { writeWrapperScript } from "./wrapper-script.ts";

test("the caller field names the source line of the logging call", async (t) => {
  const root = temporaryDirectory("source-lines", t);
  // The warning about this variable is logged before the event loop first runs.
  const program = writeWrapperScript(join(root, "etcd"), "export ETCD_UNKNOWN=1");
  const member = await MemberProcess.start(program, join(root, "m"), await freePorts());
  await member.stop();

  const sources = readdirSync(join(ROOT, "src"), { recursive: true, encoding: "utf8" });
  const entries = readFileSync(join(root, "m.log"), "utf8").trim().split("\n");
  assert.ok(entries.length > 5);
  for (const entry of entries) {
    const [file, line] = JSON.parse(entry).caller.split(":");
    const candidates = sources
      .filter((path) => `src/${path}`.endsWith(`/${file}`))
      .map((path) => readFileSync(join(ROOT, "src", path), "utf8").split("\n")[line - 1] ?? "");
    assert.match(candidates.join("\n"), /\.(debug|info|warn|error)\(|\[level\]\(/, entry);
  }
});
