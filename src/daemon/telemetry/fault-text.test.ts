import assert from "node:assert/strict";
import { test } from "node:test";
import { FileError } from "../../base/file-error.ts";
import { faultText, isFileFault } from "./fault-text.ts";

function errno(code: string): Error {
  return Object.assign(new Error(code), { code });
}

test("a file error is logged with advice, even when it is the cause of another error", () => {
  const full = new FileError("write", "/d/0.wal", errno("ENOSPC"));
  const text = "write /d/0.wal: no space left on device; free up disk space and restart the member";
  assert.equal(faultText(full), text);
  const outer = new Error(`cannot access data directory: ${full.message}`, { cause: full });
  assert.equal(faultText(outer), `cannot access data directory: ${text}`);
  assert.ok(isFileFault(outer));
});

test("other errors are logged unchanged", () => {
  assert.equal(faultText(new Error("broken")), "broken");
  assert.equal(
    faultText(new FileError("open", "/d", errno("ENOENT"))),
    "open /d: no such file or directory",
  );
  assert.ok(!isFileFault(new Error("broken", { cause: "a text" })));
});
