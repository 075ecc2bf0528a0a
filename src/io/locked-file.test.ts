import assert from "node:assert/strict";
import { appendFileSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { ManualClock } from "../../test/support/manual-clock.ts";
import { temporaryDirectory } from "../../test/support/temporary-directory.ts";
import { LockedFile } from "./locked-file.ts";

const root = temporaryDirectory("locked");

/** Returns how much memory of this process is locked. */
function lockedKb(): number {
  return Number(/VmLck:\s+(\d+)/.exec(readFileSync("/proc/self/status", "utf8"))![1]);
}

test("a locked file stays in memory while it grows, until it is released", async () => {
  const path = join(root, "db");
  writeFileSync(path, new Uint8Array(64 * 1024));
  const before = lockedKb();
  const file = new LockedFile(path, new ManualClock(), assert.fail);
  await new Promise<void>((done) => file.lock(done));
  assert.equal(lockedKb() - before, 64);
  appendFileSync(path, new Uint8Array(64 * 1024));
  await new Promise<void>((done) => file.lock(done));
  assert.equal(lockedKb() - before, 128);
  file.close();
  assert.equal(lockedKb(), before);
});
