// Process setup for the standalone binaries, which embed their runtime. bin/load.cjs is the
// equivalent for an installed Node.js.

import { writeFileSync } from "node:fs";
import { mapStackTrace } from "../../base/source-lines.ts";

/** Go binaries ignore these signals, some of which would terminate us by default. */
const IGNORED_SIGNALS = "USR1 USR2 ALRM VTALRM PROF XCPU IO PWR".split(" ");

export function prepareRuntime(): void {
  for (const name of IGNORED_SIGNALS) process.on(`SIG${name}` as NodeJS.Signals, () => {});
  // Ignore a setting meant for the user's other Node.js applications. Only our flags control TLS.
  delete process.env["NODE_TLS_REJECT_UNAUTHORIZED"];
}

/** Sets the process title. It is visible to all local users, so `args` must be redacted. */
export function setTitle(program: string, args: readonly string[]): void {
  process.title = [program, ...args].join(" ");
  try {
    // Setting the title also overwrites Linux's short command name, so restore that.
    writeFileSync("/proc/self/comm", program);
  } catch {
    // The file exists only on Linux.
  }
}

/** Prints an unexpected error of etcdctl or etcdutl with TypeScript source lines, and exits. */
export function crash(error: unknown): never {
  console.error(error instanceof Error ? mapStackTrace(error.stack ?? error.message) : error);
  process.exit(1);
}
