// Logs and stack traces of the bundled binaries refer to the TypeScript sources.

import assert from "node:assert/strict";
import { mkdtempSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { ROOT } from "../../../tools/paths.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";

test("the caller field names the source line of the logging call", async (t) => {
  const root = mkdtempSync(join(tmpdir(), "quorate-source-lines-"));
  t.after(() => rmSync(root, { recursive: true }));
  const member = await MemberProcess.start(OUR_ETCD, join(root, "m"), await freePorts());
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
