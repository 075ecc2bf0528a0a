import assert from "node:assert/strict";
import { readdirSync, readFileSync, renameSync, rmSync, statSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { SteppedClock } from "../../../test/support/manual-clock.ts";
import { temporaryDirectory } from "../../../test/support/temporary-directory.ts";
import { until } from "../../../test/support/until.ts";
import { catchError } from "../../additions/backup/backup-store.ts";
import { silentLogger } from "../../base/log.ts";
import { parseRotationSettings } from "../config/rotation.ts";
import { AuditFile } from "./audit-file.ts";

const root = temporaryDirectory("audit-file");

async function untilWritten(file: AuditFile, count: number): Promise<void> {
  while (file.written.value < count) await nextTurn();
}

test("lines dropped because of a slow disk are counted in the log itself", async () => {
  const path = join(root, "slow.log");
  const file = new AuditFile(path, new SteppedClock(), silentLogger, { maxQueueCharacters: 10 });
  for (const line of ["one\n", "two\n", "three\n", "4\n"]) file.add(line);
  await untilWritten(file, 3);
  file.add("five\n");
  file.close();
  file.add("six\n");
  const marker = `{"time":"1970-01-01T00:00:00.000Z","dropped":1}`;
  assert.deepEqual(readFileSync(path, "utf8").split("\n"), ["one", "two", "4", marker, "five", ""]);
  assert.equal(file.dropped.value, 1);
  assert.equal(statSync(path).mode & 0o777, 0o600);
});

test("after a rename the lines go into a new file", async () => {
  const path = join(root, "renamed.log");
  const clock = new SteppedClock();
  const file = new AuditFile(path, clock, silentLogger);
  file.add("one\n");
  await untilWritten(file, 1);
  renameSync(path, `${path}.1`);
  clock.advance(1000);
  file.add("two\n");
  await untilWritten(file, 2);
  file.close();
  assert.equal(readFileSync(`${path}.1`, "utf8"), "one\n");
  assert.equal(readFileSync(path, "utf8"), "two\n");
});

test("a failed write is reported until a retry succeeds, which records the loss", async () => {
  const path = join(root, "full.log");
  symlinkSync("/dev/full", path);
  const clock = new SteppedClock();
  const file = new AuditFile(path, clock, silentLogger);
  file.add("one\n");
  await until(() => file.dropped.value === 1, { what: "a failed write" });
  rmSync(path);
  clock.advance(1000);
  assert.throws(() => file.checkWritable(), /ENOSPC/);
  await until(() => catchError(() => file.checkWritable()) === null, { what: "a retry" });
  assert.match(readFileSync(path, "utf8"), /"dropped":1/);
  file.close();
});

test("a full file is rotated between lines, and only the newest backups are kept", async (t) => {
  const folder = temporaryDirectory("audit-rotation", t);
  const clock = new SteppedClock();
  const rotation = { ...parseRotationSettings('{"maxbackups": 1}'), maxBytes: 10 };
  const file = new AuditFile(join(folder, "audit.log"), clock, silentLogger, { rotation });
  for (const [at, line] of ["one\n", "two\n", "three\n", "four\n", "five\n", "six\n"].entries()) {
    clock.advance(1000);
    file.add(line);
    await untilWritten(file, at + 1);
  }
  file.close();
  await until(() => readdirSync(folder).length === 2);
  assert.deepEqual(
    readdirSync(folder)
      .sort()
      .map((name) => [name, readFileSync(join(folder, name), "utf8")]),
    [
      ["audit-1970-01-01T00-00-06.000.log", "four\nfive\n"],
      ["audit.log", "six\n"],
    ],
  );
});
