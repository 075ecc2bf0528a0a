// The process name that operators' tools see: ps, pgrep, pidof, and monitors that read /proc.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { MemberProcess, memberFlags, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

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
  assert.equal(found.commandLine, ["etcd", ...memberFlags(dataDir, ports)].join(" "));
});
