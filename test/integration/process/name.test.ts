// The process name that operators' tools see: ps, pgrep, pidof, and monitors that read /proc.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { MemberProcess, memberFlags, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { IS_RELEASE, programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { atIntervals, until } from "../../support/until.ts";

const root = temporaryDirectory("name");

test("the process is called etcd and shows its flags", async () => {
  const ports = await freePorts();
  const dataDir = join(root, "data");
  const member = await MemberProcess.start(OUR_ETCD, dataDir, ports);
  const read = (name: string): string =>
    readFileSync(`/proc/${member.child.pid}/${name}`, "utf8").replace(/[\0\n]+$/, "");
  const found = { comm: read("comm"), commandLine: read("cmdline") };
  await member.stop();
  assert.equal(found.comm, "etcd");
  const flags = memberFlags(dataDir, ports);
  // Without a title, the npm package's process would appear as `node`.
  const expected = IS_RELEASE ? [OUR_ETCD, ...flags].join("\0") : ["etcd", ...flags].join(" ");
  assert.equal(found.commandLine, expected);
});

test("a password is removed from the command line", async (t) => {
  const { client } = await freePorts();
  const args = [
    `--endpoints=127.0.0.1:${client}`,
    "--dial-timeout=1m",
    "--user=ann:secret",
    "watch",
    "a",
  ];
  const child = spawn(programPath("etcdctl"), args, { stdio: "ignore" });
  t.after(() => child.kill("SIGKILL"));
  const isRedacted = (): boolean => readFileSync(`/proc/${child.pid}/cmdline`).includes("ann:***");
  await until(isRedacted, { ...atIntervals, what: "a redacted command line" });
});

test("overwriting one binary cannot change the others", () => {
  const names = ["etcd", "etcdctl", "etcdutl"] as const;
  assert.equal(new Set(names.map((name) => statSync(programPath(name)).ino)).size, 3);
});
