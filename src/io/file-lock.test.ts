import assert from "node:assert/strict";
import { closeSync, openSync } from "node:fs";
import { join } from "node:path";
import { test } from "node:test";
import { temporaryDirectory } from "../../test/support/temporary-directory.ts";
import { type LockMethod, lockFile, lockWithCommand, lockWithLibc } from "./file-lock.ts";

const root = temporaryDirectory("lock");
const path = join(root, "db");

/** Runs `body` as if no external commands were installed. */
function withoutCommands<T>(body: () => T): T {
  const environment: { PATH?: string | undefined } = process.env;
  const before = environment.PATH;
  environment.PATH = root;
  try {
    return body();
  } finally {
    environment.PATH = before;
  }
}

test("a file can be locked without the flock command", () => {
  const [one, two] = [openSync(path, "a"), openSync(path, "a")];
  withoutCommands(() => {
    assert.equal(lockWithCommand(path, one, "exclusive"), undefined);
    assert.equal(lockFile(path, one, "exclusive"), true);
    assert.equal(lockFile(path, two, "shared"), false);
    closeSync(one);
    assert.equal(lockFile(path, two, "exclusive"), true);
  });
  closeSync(two);
});

test("libc locks and flock command locks exclude each other", () => {
  const pairs: readonly (readonly [LockMethod, LockMethod])[] = [
    [lockWithLibc, lockWithCommand],
    [lockWithCommand, lockWithLibc],
  ];
  for (const [first, second] of pairs) {
    const [one, two] = [openSync(path, "a"), openSync(path, "a")];
    assert.equal(first(path, one, "exclusive"), true);
    assert.equal(second(path, two, "exclusive"), false);
    assert.equal(second(path, two, "shared"), false);
    closeSync(one);
    assert.equal(second(path, two, "shared"), true);
    closeSync(two);
  }
});

test("locking an invalid descriptor throws an error with the path", () => {
  const descriptor = openSync(path, "r");
  closeSync(descriptor);
  assert.throws(() => lockFile(path, descriptor, "shared"), {
    message: `lock ${path}: bad file descriptor`,
  });
});
