// Runs the walkthrough in docs/guides/database-space.md, with and without auto-maintenance.

import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type TestContext, test } from "node:test";
import { MemberProcess, OUR_ETCD } from "../../support/member-process.ts";
import { freePorts } from "../../support/ports.ts";
import { findRoot, readTextFile } from "../../support/repository.ts";

const { text } = readTextFile("docs/guides/database-space.md");
const [overview, start, write, inspect, recover] = [...text.matchAll(/```sh\n(.*?)```/gs)].map(
  ([, block]) => block!,
);

/** Starts a member with the guide's quota. Returns a function that runs a script against it. */
async function startMember(t: TestContext, ...flags: string[]) {
  const root = mkdtempSync(join(tmpdir(), "quorate-space-"));
  const quota = /--quota-backend-bytes \d+/.exec(start!)![0].split(" ");
  const ports = await freePorts();
  const member = await MemberProcess.start(OUR_ETCD, join(root, "data"), ports, [
    ...quota,
    ...flags,
  ]);
  t.after(async () => {
    await member.stop();
    rmSync(root, { recursive: true, force: true });
  });
  const env = { ...process.env, ETCDCTL_ENDPOINTS: member.endpoint, ETCDCTL_COMMAND_TIMEOUT: "1m" };
  return (script: string): string => {
    const options = { cwd: findRoot(), env, encoding: "utf8" } as const;
    const { status, stdout, stderr } = spawnSync("bash", ["-ec", script], options);
    assert.equal(status, 0, stderr);
    return stdout + stderr;
  };
}

test("with auto-maintenance, all writes succeed", async (t) => {
  const run = await startMember(t);
  assert.equal(run(write!), "OK\n".repeat(40));
  assert.match(run(inspect!), /compact \d+ +done.*\/demo\//s);
  assert.match(run(`PATH=$PWD/bin:$PATH\n${overview}`), /live data.*\/demo\/.*compact \d+ +done/s);
});

/** Asserts that the file is about as small as the one live value of 1 MB allows. */
function assertShrunk(run: (script: string) => string): void {
  const [{ Status }] = JSON.parse(run("bin/etcdctl endpoint status -w json"));
  assert.ok(Status.dbSize < 4 << 20, `the database still has ${Status.dbSize} bytes`);
}

/**
 * A compaction of a production database outlasts the script. One of this small database would
 * finish while etcdctl starts, and the tests would pass even if `defrag` did not wait for it.
 */
const SLOW_COMPACTION = ["--compaction-batch-limit=1", "--compaction-sleep-interval=500ms"];
const RECOVER_AND_PUT = `${recover!.trim()} && bin/etcdctl put /demo/other again`;

test("without auto-maintenance, writes fail until etcd's recovery procedure has run", async (t) => {
  const run = await startMember(t, "--auto-maintenance=off", ...SLOW_COMPACTION);
  assert.match(run(write!), /^(OK\n){10,25}[^O].*database space exceeded/s);
  assert.doesNotMatch(recover!, /--physical|sleep/);
  assert.match(run(RECOVER_AND_PUT), /alarm:NOSPACE\s+OK\n$/);
  assertShrunk(run);
});

test("with auto-maintenance, the same procedure recovers from too much live data", async (t) => {
  const run = await startMember(t, ...SLOW_COMPACTION);
  // $BASHPID differs in each iteration, so every write creates a key.
  assert.match(run(write!.replace("/demo/key", "/demo/key$BASHPID")), /database space exceeded/);
  assert.match(run(`bin/etcdctl del --prefix /demo/\n${RECOVER_AND_PUT}`), /OK\n$/);
  assertShrunk(run);
});
