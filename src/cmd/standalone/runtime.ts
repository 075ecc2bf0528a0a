// What bin/load.cjs does for programs that run on an installed Node, for those that contain their
// runtime (tools/release.ts).

import { writeFileSync } from "node:fs";
import { mapStackTrace } from "../../base/source-lines.ts";

/** Go programs ignore these signals; the default of some is to end the process. */
const IGNORED = "USR1 USR2 ALRM VTALRM PROF XCPU IO PWR".split(" ");

export function prepareRuntime(): void {
  for (const name of IGNORED) process.on(`SIG${name}` as NodeJS.Signals, () => {});
  // These variables are meant for other programs of the user. Ours have flags for it.
  delete process.env["NODE_TLS_REJECT_UNAUTHORIZED"];
}

/**
 * Sets the process title, which every user of the machine can read, so `words` must not contain
 * passwords.
 */
export function setTitle(program: string, words: readonly string[]): void {
  process.title = [program, ...words].join(" ");
  try {
    // Linux also has a short name, which now is the beginning of the title.
    writeFileSync("/proc/self/comm", program);
  } catch {
    // Other systems have only the title.
  }
}

/** Prints an unexpected error of etcdctl or etcdutl with TypeScript source lines, and exits. */
export function crash(error: unknown): never {
  console.error(error instanceof Error ? mapStackTrace(error.stack ?? error.message) : error);
  process.exit(1);
}
