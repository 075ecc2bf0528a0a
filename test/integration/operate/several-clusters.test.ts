// Commands with many steps must not spread them over the members of different clusters.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { ROOT } from "../../../tools/paths.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const cwd = temporaryDirectory("several-clusters");

function etcdctl(endpoints: string, command: string) {
  const args = [`--endpoints=${endpoints}`, ...command.split(" ")];
  return spawnSync(join(ROOT, "bin/etcdctl"), args, { cwd, encoding: "utf8" });
}

test("endpoints of two clusters are rejected, and an endpoint that is down is not", async (t) => {
  const endpoints: string[] = [];
  for (const name of ["a", "b"]) {
    const member = await MemberProcess.start(OUR_ETCD, join(cwd, name), await freePorts());
    t.after(() => member.stop());
    endpoints.push(member.endpoint);
  }
  writeFileSync(join(cwd, "access.yaml"), "roles: { a: [], b: [], c: [] }\n");
  assert.equal(etcdctl(endpoints[0]!, "put /a 1").status, 0);
  writeFileSync(join(cwd, "keys.jsonl"), etcdctl(endpoints[0]!, "export /").stdout);
  for (const command of [
    "apply -f access.yaml --yes",
    "auth export",
    "export /",
    "import keys.jsonl --yes",
    "history /a",
    "revert / --to-revision 1 --yes",
  ]) {
    const { status, stderr } = etcdctl(endpoints.join(), command);
    assert.match(stderr, /the endpoints belong to different clusters/, command);
    assert.notEqual(status, 0);
  }
  for (const endpoint of endpoints) assert.equal(etcdctl(endpoint, "role list").stdout, "");
  assert.equal(etcdctl(`${endpoints[0]},127.0.0.1:1`, "apply -f access.yaml --yes").status, 0);
});
