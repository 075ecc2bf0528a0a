// Formats system errors as Go does, because operators and their tools match on etcd's messages:
// `write /data/member/wal/0.wal: no space left on device`. Node's own errors lack the path when the
// operation used a file descriptor, as most of ours do.

import { hasInvalidBytes } from "./byte-text.ts";

const REASONS: Readonly<Record<string, string>> = {
  ENOENT: "no such file or directory",
  EACCES: "permission denied",
  EPERM: "operation not permitted",
  EEXIST: "file exists",
  EISDIR: "is a directory",
  ENOTDIR: "not a directory",
  ENOTEMPTY: "directory not empty",
  EROFS: "read-only file system",
  ENOSPC: "no space left on device",
  EDQUOT: "disk quota exceeded",
  EFBIG: "file too large",
  EIO: "input/output error",
  EINVAL: "invalid argument",
  EBADF: "bad file descriptor",
  EPIPE: "broken pipe",
  EMFILE: "too many open files",
  ENFILE: "too many open files in system",
  EADDRINUSE: "address already in use",
  EADDRNOTAVAIL: "cannot assign requested address",
  ECONNREFUSED: "connection refused",
  ECONNRESET: "connection reset by peer",
  EHOSTUNREACH: "no route to host",
  ENETUNREACH: "network is unreachable",
  ETIMEDOUT: "i/o timeout",
};

/** Node.js has no name for this error, and makes up a code from its number on Linux. */
const UNNAMED_EDQUOT = "Unknown system error -122";

/** Returns the name of a system error, such as "ENOENT", or undefined for any other error. */
export function errorCode(error: unknown): string | undefined {
  const { code } = error as { code?: string };
  return code === UNNAMED_EDQUOT ? "EDQUOT" : code;
}

/** Returns Go's text for the error's code, such as "broken pipe", or undefined if it is unknown. */
export function systemErrorText(error: unknown): string | undefined {
  return REASONS[errorCode(error) ?? ""];
}

/**
 * Reports whether a read has failed with EIO, as it does for a bad sector, and for a checksum error
 * on btrfs or ZFS.
 */
export function isMediaError(error: unknown): error is Error {
  const { code, syscall } = error instanceof Error ? (error as NodeJS.ErrnoException) : {};
  return code === "EIO" && syscall === "read";
}

const DISK_FULL_CODES: ReadonlySet<unknown> = new Set(["ENOSPC", "EDQUOT"]);

/** Reports whether an operation has failed for lack of disk space, inodes or quota. */
export function isDiskFullError(error: unknown): boolean {
  return error instanceof Error && DISK_FULL_CODES.has(errorCode(error));
}

/** Formats an error: `open x.db: no such file or directory` */
export function fileErrorText(operation: string, path: string, error: unknown): string {
  // The file may well exist, but Node.js has asked for another name.
  if (errorCode(error) === "ENOENT" && hasInvalidBytes(path))
    return `${operation} ${path}: the path is not valid UTF-8`;
  return `${operation} ${path}: ${systemErrorText(error) ?? (error as Error).message}`;
}

/** A failed file access. */
export class FileError extends Error {
  override readonly name: string = "FileError";
  readonly code: string | undefined;
  readonly syscall: string;
  readonly path: string;

  constructor(operation: string, path: string, cause: unknown) {
    super(fileErrorText(operation, path, cause), { cause });
    this.code = errorCode(cause);
    this.syscall = operation;
    this.path = path;
  }
}

export function isPermissionError(error: unknown): boolean {
  return error instanceof Error && "code" in error && error.code === "EACCES";
}
