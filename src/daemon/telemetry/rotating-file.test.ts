import assert from "node:assert/strict";
import { mkdtempSync, readdirSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { gunzipSync } from "node:zlib";
import { temporaryDirectory } from "../../../test/support/temporary-directory.ts";
import { parseRotation, type RotationConfig } from "../config/rotation.ts";
import { createLogger } from "./logger.ts";
import { RotatingFile } from "./rotating-file.ts";

const root = temporaryDirectory("rotation");

const NOON = Date.UTC(2026, 0, 31, 12);
const DAY_MS = 24 * 3600 * 1000;
const SMALL: RotationConfig = {
  maxBytes: 10,
  maxAgeDays: 0,
  maxBackups: 0,
  isLocalTime: false,
  isCompressed: false,
};
const line = (text: string): Uint8Array => Buffer.from(`${text}\n`);

test("a full file is renamed as in etcd, and no line is lost", async () => {
  const folder = mkdtempSync(join(root, "f-"));
  const file = new RotatingFile(join(folder, "etcd.log"), SMALL, () => NOON);
  for (const text of ["one", "two", "three", "longer than a file"]) file.write(line(text));
  await file.tidied();
  const found = readdirSync(folder).map((name) => [name, readFileSync(join(folder, name), "utf8")]);
  assert.deepEqual(Object.fromEntries(found), {
    "etcd-2026-01-31T12-00-00.000.log": "one\ntwo\n",
    "etcd-2026-01-31T12-00-00.001.log": "three\n",
    "etcd.log": "longer than a file\n",
  });
});

test("an existing log file is appended to", () => {
  const path = join(mkdtempSync(join(root, "f-")), "etcd.log");
  writeFileSync(path, "before\n");
  const file = new RotatingFile(path, SMALL, () => NOON);
  file.write(line("a"));
  assert.equal(readFileSync(path, "utf8"), "before\na\n");
  file.write(line("next"));
  assert.equal(readFileSync(path, "utf8"), "next\n");
});

test("old backups are removed by count and age, and unrelated files are kept", async () => {
  const folder = mkdtempSync(join(root, "f-"));
  const path = join(folder, "etcd.log");
  const others = ["etcd-notes.log", "other-2020-01-31T12-00-00.000.log"];
  const old = ["etcd-2026-01-01T00-00-00.000.log", "etcd-2026-01-02T00-00-00.000.log.gz"];
  for (const name of [...others, ...old]) writeFileSync(join(folder, name), "");
  let wallMs = NOON;
  const byAge = new RotatingFile(path, { ...SMALL, maxAgeDays: 10 }, () => wallMs);
  await byAge.tidied();
  assert.deepEqual(readdirSync(folder), ["etcd-notes.log", "etcd.log", others[1]]);
  const byNumber = new RotatingFile(path, { ...SMALL, maxBackups: 2 }, () => (wallMs += DAY_MS));
  for (let at = 0; at < 5; at++) byNumber.write(line("12345678"));
  await byNumber.tidied();
  assert.equal(readdirSync(folder).filter((name) => name.startsWith("etcd-2026")).length, 2);
});

test("backups from a time when the clock was ahead are removed before newer ones", async () => {
  const folder = mkdtempSync(join(root, "f-"));
  const ahead = ["etcd-2030-01-01T00-00-00.000.log", "etcd-2030-01-02T00-00-00.000.log"];
  for (const name of ahead) writeFileSync(join(folder, name), "");
  let wallMs = NOON;
  const config = { ...SMALL, maxBackups: 2 };
  const file = new RotatingFile(join(folder, "etcd.log"), config, () => (wallMs += 1000));
  for (const text of ["12345678", "newest", "current"]) file.write(line(text));
  await file.tidied();
  const found = readdirSync(folder).map((name) => readFileSync(join(folder, name), "utf8"));
  assert.deepEqual(found.sort(), ["12345678\n", "current\n", "newest\n"]);
});

test("backups are compressed", async () => {
  const folder = mkdtempSync(join(root, "f-"));
  const compressing = { ...SMALL, isCompressed: true };
  const file = new RotatingFile(join(folder, "etcd.log"), compressing, () => NOON);
  file.write(line("first"));
  file.write(line("second"));
  await file.tidied();
  const backup = "etcd-2026-01-31T12-00-00.000.log.gz";
  assert.deepEqual(readdirSync(folder), [backup, "etcd.log"]);
  assert.equal(gunzipSync(readFileSync(join(folder, backup))).toString(), "first\n");
});

test("a logger with rotation writes to the rotating file", () => {
  const path = join(mkdtempSync(join(root, "f-")), "logs", "etcd.log");
  const rotation = parseRotation('{"maxsize": 1}', [path]);
  const log = createLogger({ level: "info", format: "json", outputs: [path], rotation });
  const filler = "x".repeat(100_000);
  for (let at = 0; at < 15; at++) log.info("a long line", { at, filler });
  log.flush();
  const kept = readdirSync(join(path, "..")).map((name) => readFileSync(join(path, "..", name)));
  assert.equal(kept.length, 2);
  assert.equal(Buffer.concat(kept).toString().split("\n").length, 16);
});

test("the rotation options have etcd's defaults, units and errors", () => {
  const outputs = ["stderr", "/var/log/etcd.log"];
  assert.deepEqual(parseRotation("{}", outputs), { ...SMALL, maxBytes: 100 * 1024 * 1024 });
  const all = '{"MaxSize": 5, "maxage": 7, "maxbackups": 3, "localtime": true, "compress": true}';
  assert.deepEqual(parseRotation(all, outputs), {
    maxBytes: 5 * 1024 * 1024,
    maxAgeDays: 7,
    maxBackups: 3,
    isLocalTime: true,
    isCompressed: true,
  });
  const single = /^--log-outputs requires a single file path when --log-rotate-config-json is def/;
  assert.throws(() => parseRotation("{}", ["default"]), { message: single });
  assert.throws(() => parseRotation("{}", ["a.log", "b.log"]), { message: single });
  const improper = "improperly formatted log rotation config: unexpected end of JSON input";
  for (const text of ["", "{"]) {
    assert.throws(() => parseRotation(text, outputs), { message: improper });
  }
  assert.throws(() => parseRotation('{"maxsize": "x"}', outputs), {
    message:
      "invalid log rotation config: json: cannot unmarshal string into Go struct field " +
      "logRotationConfig.Logger.maxsize of type int",
  });
});

test("a file that is rotated during a cleanup does not count as one from the future", async () => {
  const folder = mkdtempSync(join(root, "f-"));
  const [older, newer] = ["etcd-2026-01-31T11-00-00.000.log", "etcd-2026-01-31T12-00-01.000.log"];
  writeFileSync(join(folder, older), "");
  // The rotation happens just after the cleanup has read the clock.
  const file = new RotatingFile(join(folder, "etcd.log"), { ...SMALL, maxBackups: 1 }, () => {
    writeFileSync(join(folder, newer), "");
    return NOON;
  });
  await file.tidied();
  file.close();
  assert.ok(readdirSync(folder).includes(newer));
});
