// Scripts start etcdctl thousands of times, so it must not load what a command does not need.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { test } from "node:test";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

test("a plaintext get loads neither node:crypto nor node:tls", async (t) => {
  const dataDir = `${temporaryDirectory("modules", t)}/member`;
  const member = await MemberProcess.start(OUR_ETCD, dataDir, await freePorts());
  // With this variable, Node.js logs each built-in module that it compiles.
  const env = { ...process.env, NODE_DEBUG_NATIVE: "CODE_CACHE" };
  const args = ["--endpoints", member.endpoint, "get", "a"];
  const { status, stderr } = spawnSync(programPath("etcdctl"), args, { env, encoding: "utf8" });
  await member.stop();
  assert.equal(status, 0);
  const loaded = [...stderr.matchAll(/^Compiling (net|crypto|tls) /gm)].map(([, name]) => name);
  assert.deepEqual(loaded, ["net"]);
});
