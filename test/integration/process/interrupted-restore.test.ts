import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { readdirSync } from "node:fs";
import { type TestContext, test } from "node:test";
import { findRoot } from "../../support/repository.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

/** Installs the signal handlers of etcdctl and etcdutl, and defines `open` for an empty archive. */
const PROLOGUE = `
  import { Interrupts } from "./src/cmd/etcdctl/session/interrupts.ts";
  import { withArchive } from "./src/daemon/backup/open-archive.ts";
  new Interrupts().markStarted();
  const directory = process.argv[1];
  const open = (use) => withArchive({ location: directory, tempDir: directory, identityFiles: [] }, use);
  const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));`;

function runScript(t: TestContext, script: string) {
  const directory = temporaryDirectory("interrupted", t);
  const args = ["--import=./tools/register.js", "--input-type=module", "-e", PROLOGUE + script];
  const options = { cwd: findRoot(), encoding: "utf8" } as const;
  const result = spawnSync(process.execPath, [...args, directory], options);
  return { ...result, leftovers: readdirSync(directory) };
}

for (const sent of ["SIGINT", "SIGTERM", "SIGHUP"]) {
  test(`${sent} deletes the scratch directory, which holds decrypted backups`, (t) => {
    const script = `await open(() => (process.kill(process.pid, "${sent}"), sleep(60_000)));`;
    const { signal, stderr, leftovers } = runScript(t, script);
    assert.equal(signal, sent, stderr);
    assert.deepEqual(leftovers, []);
  });
}

test("under nohup, SIGHUP leaves the scratch directory to the running command", (t) => {
  // As in bin/load.cjs, a listener stands in for the ignored signal.
  const script = `
    import { existsSync } from "node:fs";
    const hangup = new Promise((resolve) => process.on("SIGHUP", resolve));
    await open(async (_, { scratchDir }) => {
      process.kill(process.pid, "SIGHUP");
      await Promise.race([hangup, sleep(60_000)]);
      await sleep(0);
      process.exit(existsSync(scratchDir) ? 0 : 3);
    });`;
  const { status, stderr, leftovers } = runScript(t, script);
  assert.equal(status, 0, stderr);
  assert.deepEqual(leftovers, []);
});
