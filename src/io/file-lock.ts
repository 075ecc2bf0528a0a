// File locking with flock(2), which bbolt uses to keep a second etcd from opening a database. Node
// has no binding for it, so we call libc. If that is unavailable, we spawn util-linux's `flock`,
// which inherits our open file description and locks it. The lock outlives the child and is
// released when our descriptor closes, even if this process is killed.

import { spawnSync } from "node:child_process";
import { dirname } from "node:path";
import { FileError } from "../base/file-error.ts";
import { type LibcFunction, lastError, libcFunction, loadLibc } from "./libc.ts";

export type LockKind = "exclusive" | "shared";

/**
 * Tries to lock a file without waiting. Returns true on success, false if another open file
 * description holds the lock, or undefined if this locking method is unavailable on the host.
 * @throws Error if the file cannot be locked for any other reason
 */
export type LockMethod = (path: string, descriptor: number, kind: LockKind) => boolean | undefined;

const LOCK_SH = 1;
const LOCK_EX = 2;
const LOCK_NB = 4;
/** The file's descriptor number in the `flock` child process. */
const CHILD_DESCRIPTOR = 3;
/** The exit status of `flock` when another process holds the lock. */
const LOCK_HELD_STATUS = 1;

export function lockFile(path: string, descriptor: number, kind: LockKind): boolean {
  const isLocked = lockWithLibc(path, descriptor, kind) ?? lockWithCommand(path, descriptor, kind);
  if (isLocked !== undefined) return isLocked;
  throw new Error(
    `cannot lock ${path}: neither the koffi package nor the "flock" command is available; ` +
      "reinstall Quorate with its optional dependencies, or install util-linux",
  );
}

let flock: LibcFunction | undefined;

export const lockWithLibc: LockMethod = (path, descriptor, kind) => {
  if (loadLibc(dirname(path))) flock ??= libcFunction("int flock(int fd, int operation)");
  if (flock === undefined) return undefined;
  const operation = (kind === "exclusive" ? LOCK_EX : LOCK_SH) | LOCK_NB;
  if (flock(descriptor, operation) === 0) return true;
  const error = lastError("flock");
  if (error.code === "EWOULDBLOCK" || error.code === "EAGAIN") return false;
  throw new FileError("lock", path, error);
};

export const lockWithCommand: LockMethod = (path, descriptor, kind) => {
  const option = kind === "exclusive" ? "-xn" : "-sn";
  const result = spawnSync("flock", [option, String(CHILD_DESCRIPTOR)], {
    stdio: ["ignore", "ignore", "pipe", descriptor],
  });
  if (result.error !== undefined) {
    if ((result.error as NodeJS.ErrnoException).code === "ENOENT") return undefined;
    throw new FileError("lock", path, result.error);
  }
  if (result.status === 0) return true;
  if (result.status === LOCK_HELD_STATUS) return false;
  const reason = result.stderr.toString().trim() || `exit status ${result.status}`;
  throw new Error(`cannot lock ${path}: flock: ${reason}`);
};
