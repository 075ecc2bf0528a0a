// Formats a fatal error for the log. For common file system errors, it adds advice for the
// operator.

import { FileError } from "../../base/file-error.ts";

const ADVICE: Readonly<Record<string, string>> = {
  ENOSPC: "free up disk space or inodes and restart the member",
  EDQUOT: "free up disk space or raise the user's disk quota, and restart the member",
  EIO:
    "the disk may be failing: replace it, then replace this member " +
    '("etcdctl member remove", "etcdctl member add", and start with an empty data directory); ' +
    "if this is the only member, restore the latest backup",
  EROFS: "make the file system writable",
  EACCES: "make it accessible to the user that runs this process",
  EMFILE: "raise the open file limit (ulimit -n)",
};

export function fatalErrorText(error: Error): string {
  const cause = fileErrorIn(error);
  const advice = cause?.code === undefined ? undefined : ADVICE[cause.code];
  return advice === undefined ? error.message : `${error.message}; ${advice}`;
}

/** Reports whether a file operation caused the error, in which case no stack trace is logged. */
export function isFileError(error: Error): boolean {
  return fileErrorIn(error) !== undefined;
}

function fileErrorIn(error: unknown): FileError | undefined {
  if (error instanceof FileError) return error;
  return error instanceof Error ? fileErrorIn(error.cause) : undefined;
}
