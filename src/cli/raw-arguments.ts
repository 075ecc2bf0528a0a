import { readFileSync } from "node:fs";
import { byteText, hasInvalidBytes } from "../base/byte-text.ts";
import { quote } from "./go-text.ts";
import { redactSecrets } from "./redact.ts";

const REPLACEMENT_CHARACTER = "\ufffd";

/**
 * Recovers invalid UTF-8 in `process.argv` from /proc/self/cmdline. Must be called before
 * `process.title` is set, because that overwrites the original arguments.
 */
export function recoverNonUtf8Arguments(): void {
  const { argv } = process;
  if (!argv.slice(2).some((word) => word.includes(REPLACEMENT_CHARACTER))) return;
  try {
    const words = byteText(readFileSync("/proc/self/cmdline")).split("\0").slice(0, -1);
    // Our arguments are the last `argv.length - 2` words, after Node's own flags.
    process.argv = [...argv.slice(0, 2), ...words.slice(2 - argv.length)];
  } catch {
    // The file exists only on Linux.
  }
}

/** For a program whose arguments are paths and names, which would be replaced by other ones. */
export function invalidArgumentProblem(args: readonly string[]): string | undefined {
  const word = redactSecrets(args)[args.findIndex(hasInvalidBytes)];
  return word === undefined ? undefined : `the argument ${quote(word)} is not valid UTF-8`;
}
