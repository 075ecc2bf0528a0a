// Moved and cloned data directories that keep their backup destination.

import assert from "node:assert/strict";
import { execFile, execFileSync } from "node:child_process";
import { truncateSync } from "node:fs";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";
import { listBackups } from "../../support/backup-directory.ts";
import {
  BARE_ENVIRONMENT,
  MemberProcess,
  memberFlags,
  OUR_ETCD,
} from "../../support/member-process.ts";
import { startMemoryBucket } from "../../support/memory-bucket.ts";
import { freePorts } from "../../support/ports.ts";
import { programPath } from "../../support/programs.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

/** The names of backups have their time in whole seconds. */
function nextSecond(): Promise<void> {
  return setTimeout(1000);
}

function setUp(t: TestContext, variables: Readonly<Record<string, string>> = {}) {
  const cwd = temporaryDirectory("backup-copies", t);
  const env = { ...BARE_ENVIRONMENT, ...variables };
  const run = (program: "etcdctl" | "etcdutl", ...args: string[]) =>
    promisify(execFile)(programPath(program), args, { cwd, env });
  /** Starts a member, which writes its directory's name to a key and takes a backup. */
  async function start(name: string, location: string): Promise<MemberProcess> {
    const ports = await freePorts();
    const member = new MemberProcess({
      command: [OUR_ETCD, ...memberFlags(join(cwd, name), ports), `--backup-dir=${location}`],
      endpoint: `127.0.0.1:${ports.client}`,
      logPath: join(cwd, `${name}.log`),
      cwd,
      env,
    });
    t.after(() => member.kill());
    await member.untilReady(() => member.isHealthy());
    await member.client.kv.put({ key: Buffer.from("owner"), value: Buffer.from(name) });
    await run("etcdctl", `--endpoints=${member.endpoint}`, "backup");
    return member;
  }
  const copy = (from: string, to: string) => execFileSync("cp", ["-a", from, to], { cwd });
  return { cwd, run, start, copy };
}

test("a member that is moved with cp -a continues its timeline", async (t) => {
  const { cwd, run, start, copy } = setUp(t);
  const location = join(cwd, "backups");
  await (await start("old", location)).stop();
  copy("old", "new");
  await (await start("new", location)).stop();
  const { stdout } = await run("etcdutl", "backup", "restore", location, "--output=out.db");
  assert.match(stdout, /^Restored revision 3 /);

  const { name } = listBackups(location).find(({ revision }) => revision === 2)!;
  truncateSync(join(location, name), 100);
  const { stderr } = await run("etcdutl", "backup", "list", location);
  assert.equal(stderr, `Warning: cannot use ${name}: it has been truncated or overwritten\n`);
});

test("a clone and its original see each other in S3, and a restore asks for the timeline", async (t) => {
  const bucket = await startMemoryBucket();
  t.after(bucket.close);
  const { run, start, copy } = setUp(t, bucket.env);
  await (await start("production", bucket.location)).stop();
  copy("production", "clone");
  const clone = await start("clone", bucket.location);
  const { endpoint } = await start("production", bucket.location);
  const { stdout } = await run("etcdctl", `--endpoints=${endpoint}`, "status");
  assert.match(stdout, /another copy of a data directory has used .*set --timeline [0-9a-f]{12}/s);
  await assert.rejects(
    run("etcdutl", "backup", "restore", bucket.location, "--output=out.db"),
    /two copies of a data directory have written to this location/,
  );

  // The runbook's cleanup leaves only production's timeline.
  await clone.stop();
  await nextSecond();
  await run("etcdctl", `--endpoints=${endpoint}`, "backup");
  const current = /--timeline (\w+)/.exec(stdout)![1]!;
  const listed = await run("etcdutl", "backup", "list", bucket.location);
  for (const id of new Set(listed.stdout.match(/^[0-9a-f]{12}/gm))) {
    if (id === current) continue;
    await run("etcdutl", "backup", "remove", bucket.location, `--timeline=${id}`, "--yes");
    assert.ok(![...bucket.objects.keys()].some((key) => key.includes(id)));
  }
  const left = await run("etcdutl", "backup", "list", bucket.location);
  assert.deepEqual([...new Set(left.stdout.match(/^[0-9a-f]{12}/gm)), left.stderr], [current, ""]);
});
