// Client behavior when the cluster is restored from a backup, as documented in docs/client.md.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { connect } from "../../../packages/client/src/index.ts";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { atIntervals, until } from "../../support/until.ts";

function run(program: string, ...args: string[]): void {
  execFileSync(join(dirname(OUR_ETCD), program), args, { stdio: "pipe" });
}

test("after a restore, a mirror reverts and a watch that saw lost changes fails", async (t) => {
  const root = mkdtempSync(join(tmpdir(), "quorate-restored-"));
  const [backup, restored] = [join(root, "backup"), join(root, "restored")];
  const ports = await freePorts();
  let member = await MemberProcess.start(OUR_ETCD, join(root, "data"), ports);
  t.after(async () => {
    await member.stop();
    rmSync(root, { recursive: true });
  });
  await using etcd = await connect(member.endpoint);
  await etcd.put("a", "saved");
  run("etcdctl", "--endpoints", member.endpoint, "snapshot", "save", backup);
  const watch = etcd.watch("a");
  await watch.started;
  await etcd.put("a", "lost");
  const changes = watch[Symbol.asyncIterator]();
  await changes.next();
  const mirror = await etcd.mirror("a");
  await until(() => mirror.staleMs === 0, atIntervals);

  await member.stop();
  const flags = ["--data-dir", restored, "--bump-revision=1000000000", "--mark-compacted"];
  run("etcdutl", "snapshot", "restore", backup, ...flags);
  member = await MemberProcess.start(OUR_ETCD, restored, ports);
  await etcd.put("after", "1");
  await until(() => mirror.has("after"), atIntervals);
  assert.equal(mirror.get("a"), "saved");
  await assert.rejects(changes.next(), { code: "Compacted" });
});
