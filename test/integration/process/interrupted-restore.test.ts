import assert from "node:assert/strict";
import { spawnSync } from "node:child_process";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { findRoot } from "../../support/repository.ts";

/** Installs the signal handlers of etcdctl and etcdutl, opens an archive, and signals itself. */
const SCRIPT = `
  import { Interrupts } from "./src/cmd/etcdctl/session/interrupts.ts";
  import { withArchive } from "./src/daemon/backup/open-archive.ts";
  new Interrupts().markStarted();
  const directory = process.argv[1];
  const signal = process.argv[2];
  await withArchive({ location: directory, tempDir: directory, identityFiles: [] }, () => {
    process.kill(process.pid, signal);
    return new Promise((resolve) => setTimeout(resolve, 60_000));
  });`;

for (const sent of ["SIGINT", "SIGTERM", "SIGHUP"]) {
  test(`${sent} deletes the scratch directory, which holds decrypted backups`, (t) => {
    const directory = mkdtempSync(join(tmpdir(), "quorate-interrupted-"));
    t.after(() => rmSync(directory, { recursive: true }));
    const args = [
      "--import=./tools/register.js",
      "--input-type=module",
      "-e",
      SCRIPT,
      directory,
      sent,
    ];
    const { signal, stderr } = spawnSync(process.execPath, args, { cwd: findRoot() });
    assert.equal(signal, sent, `${stderr}`);
    assert.deepEqual(readdirSync(directory), []);
  });
}
