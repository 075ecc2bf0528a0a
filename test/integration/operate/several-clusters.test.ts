// Commands with many steps must not spread them over the members of different clusters.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { ROOT } from "../../../tools/paths.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const cwd = temporaryDirectory("several-clusters");

function etcdctl(endpoints: string, command: string) {
  const args = [`--endpoints=${endpoints}`, ...command.split(" ")];
  return spawnSync(join(ROOT, "bin/etcdctl"), args, { cwd, encoding: "utf8" });
}

async function startTwoClusters(t: TestContext): Promise<[MemberProcess, MemberProcess]> {
  const start = async (): Promise<MemberProcess> => {
    const dataDir = mkdtempSync(join(cwd, "member-"));
    const member = await MemberProcess.start(OUR_ETCD, join(dataDir, "data"), await freePorts());
    t.after(() => member.stop());
    return member;
  };
  return [await start(), await start()];
}

test("endpoints of two clusters are rejected, and an endpoint that is down is not", async (t) => {
  const endpoints = (await startTwoClusters(t)).map(({ endpoint }) => endpoint);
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

test("an endpoint that has not reported its cluster is not used, even if it recovers", async (t) => {
  const [own, other] = await startTwoClusters(t);
  writeFileSync(join(cwd, "access.yaml"), "roles: { a: [], b: [], c: [] }\n");
  other.child.kill("SIGSTOP");
  const endpoints = `${own.endpoint},${other.endpoint}`;
  const { status, stderr } = etcdctl(endpoints, "apply -f access.yaml --yes --debug");
  other.child.kill("SIGCONT");
  assert.equal(status, 0, stderr);
  const dials = ({ endpoint }: MemberProcess): number =>
    stderr.split("\n").filter((line) => line.includes(endpoint) && /connecting/i.test(line)).length;
  assert.deepEqual([dials(own), dials(other)], [2, 1], "only the probe dials the other cluster");
});
