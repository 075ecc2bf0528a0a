import assert from "node:assert/strict";
import { test } from "node:test";
import { FileError } from "../../base/file-error.ts";
import { fatalErrorText, isFileError } from "./fatal-error.ts";

function errno(code: string): Error {
  return Object.assign(new Error(code), { code });
}

test("a file error is logged with advice, even when it is the cause of another error", () => {
  const full = new FileError("write", "/d/0.wal", errno("ENOSPC"));
  const text =
    "write /d/0.wal: no space left on device; free up disk space or inodes and restart the member";
  assert.equal(fatalErrorText(full), text);
  const outer = new Error(`cannot access data directory: ${full.message}`, { cause: full });
  assert.equal(fatalErrorText(outer), `cannot access data directory: ${text}`);
  assert.ok(isFileError(outer));
});

test("other errors are logged unchanged", () => {
  assert.equal(fatalErrorText(new Error("broken")), "broken");
  assert.equal(
    fatalErrorText(new FileError("open", "/d", errno("ENOENT"))),
    "open /d: no such file or directory",
  );
  assert.ok(!isFileError(new Error("broken", { cause: "a text" })));
});
