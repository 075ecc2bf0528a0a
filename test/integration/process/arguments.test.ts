import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test } from "node:test";
import { programPath } from "../../support/programs.ts";

test("etcdctl receives non-UTF-8 arguments unchanged", () => {
  // Node cannot pass such an argument itself.
  const script = `exec "$0" "$(printf 'k\\377')"`;
  const args = ["-c", script, programPath("etcdctl")];
  const { stderr } = spawnSync("sh", args, { encoding: "utf8" });
  assert.match(stderr, /^Error: unknown command "k\\xff" for "etcdctl"/);
});
