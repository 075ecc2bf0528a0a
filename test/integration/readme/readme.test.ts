// Runs the client example of docs/getting-started.md against a test member.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { findRoot } from "../../support/repository.ts";

const root = mkdtempSync(join(tmpdir(), "quorate-readme-"));
let member: MemberProcess;
before(async () => {
  member = await MemberProcess.start(OUR_ETCD, join(root, "data"), await freePorts());
});
after(async () => {
  await member.stop();
  rmSync(root, { recursive: true, force: true });
});

test("the tutorial's client example runs", () => {
  const page = readFileSync(join(findRoot(), "docs/getting-started.md"), "utf8");
  const [, example] = /```js\n(.*?)```/s.exec(page)!;
  mkdirSync(join(root, "node_modules"));
  const client = join(findRoot(), "packages", "client");
  symlinkSync(client, join(root, "node_modules", "quorate-client"));
  writeFileSync(join(root, "example.mjs"), example!.replace("127.0.0.1:2379", member.endpoint));
  const output = execFileSync(process.execPath, ["example.mjs"], { cwd: root, encoding: "utf8" });
  assert.match(output, /^hello\nrevision \d+ is mine\n$/);
});

test("every package entry point has its code and type declarations", () => {
  const entries = { ".": [".", "./embed", "./testing"], "packages/client": ["."] };
  for (const [folder, expected] of Object.entries(entries)) {
    const text = readFileSync(join(findRoot(), folder, "package.json"), "utf8");
    const { exports } = JSON.parse(text) as { exports: Record<string, unknown> };
    assert.deepEqual(Object.keys(exports), [...expected, "./package.json"]);
    const paths = JSON.stringify(exports).match(/\.\/dist[^"]*/g)!;
    // Each entry point has code and type declarations, both for ESM and for CommonJS.
    assert.equal(paths.length, 4 * expected.length);
    for (const path of paths) readFileSync(join(findRoot(), folder, path));
  }
});
