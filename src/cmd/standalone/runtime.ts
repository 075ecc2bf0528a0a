// Process setup for the release executable, which embeds Node.js. bin/load.cjs is the
// equivalent for an installed Node.js.

import { readFileSync, writeFileSync } from "node:fs";
import { basename } from "node:path";
import { isatty } from "node:tty";
import { mapStackTrace } from "../../base/source-lines.ts";
import { redactSecrets } from "../../cli/redact.ts";

/** Go binaries ignore these signals, some of which would terminate us by default. */
const IGNORED_SIGNALS = "USR1 USR2 ALRM VTALRM PROF XCPU IO PWR".split(" ");

export function prepareRuntime(): void {
  for (const name of IGNORED_SIGNALS) process.on(`SIG${name}` as NodeJS.Signals, () => {});
  if (isNohup()) process.on("SIGHUP", () => {});
  // Set the size of libuv's thread pool before the first task starts the pool. See bin/load.cjs for
  // the reason for this value.
  process.env["UV_THREADPOOL_SIZE"] ??= "8";
  // Ignore a setting meant for the user's other Node.js applications. Only our flags control TLS.
  delete process.env["NODE_TLS_REJECT_UNAUTHORIZED"];
}

/**
 * Guesses whether we were started by nohup(1): we have a controlling terminal, but our input and
 * output are redirected. nohup sets SIGHUP to be ignored, but Node.js resets that, so we ignore it
 * again.
 */
function isNohup(): boolean {
  if (isatty(0) || isatty(1) || isatty(2)) return false;
  try {
    // The fields after the command name are state, ppid, pgrp, session and tty_nr. See proc(5).
    const [, , , , terminal] = readFileSync("/proc/self/stat", "latin1").split(") ")[1]!.split(" ");
    return terminal !== "0";
  } catch {
    return false;
  }
}

/**
 * Hides passwords from other local users. A command line without any stays as it is, because
 * supervisors such as k0s recognize their processes by it, and a title is a single string.
 */
export function redactCommandLine(): void {
  const args = process.argv.slice(2);
  const redacted = redactSecrets(args);
  if (redacted.some((word, at) => word !== args[at])) {
    process.title = [process.argv0, ...redacted].join(" ");
  }
  try {
    // Node.js overwrites the short name that pgrep matches, so restore it.
    writeFileSync("/proc/self/comm", basename(process.argv0));
  } catch {
    // /proc is not mounted.
  }
}

/** Prints an unexpected error of etcdctl or etcdutl with TypeScript source lines, and exits. */
export function crash(error: unknown): never {
  console.error(error instanceof Error ? mapStackTrace(error.stack ?? error.message) : error);
  process.exit(1);
}
