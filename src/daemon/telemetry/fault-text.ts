// Formats a fatal error for the log, adding advice for the operator where there is any.

import { FileError } from "../../base/file-error.ts";

const ADVICE: Readonly<Record<string, string>> = {
  ENOSPC: "make room and start the member again",
  EDQUOT: "make room or raise the quota of the user, and start the member again",
  EIO:
    "the disk may be failing: replace it, and let the other members replace this one " +
    '("etcdctl member remove", "etcdctl member add", then a start without data); if it is the only ' +
    "member, restore its newest backup",
  EROFS: "make the file system writable",
  EACCES: "give the user of this process the right to it",
  EMFILE: "raise the limit of open files (ulimit -n)",
};

export function faultText(error: Error): string {
  const cause = fileErrorIn(error);
  const advice = cause?.code === undefined ? undefined : ADVICE[cause.code];
  return advice === undefined ? error.message : `${error.message}; ${advice}`;
}

/** Reports whether a file operation caused the error, in which case no stack trace is logged. */
export function isFileFault(error: Error): boolean {
  return fileErrorIn(error) !== undefined;
}

function fileErrorIn(error: unknown): FileError | undefined {
  if (error instanceof FileError) return error;
  return error instanceof Error ? fileErrorIn(error.cause) : undefined;
}
