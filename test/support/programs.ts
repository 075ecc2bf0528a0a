// Finds the programs that tests run: those of this checkout, or the released ones in the folder
// that QUORATE_PROGRAMS names (tools/release.ts makes them).

import { join } from "node:path";
import { findRoot } from "./repository.ts";

export type ProgramName = "etcd" | "etcdctl" | "etcdutl";

const released = process.env["QUORATE_PROGRAMS"];

/** Returns the path of an executable file. */
export function programPath(name: ProgramName): string {
  return released === undefined ? join(findRoot(), "bin", name) : join(released, name);
}

/** Returns the words that start a program fastest: without the shell part of the file in `bin/`. */
export function programWords(name: ProgramName): string[] {
  const path = programPath(name);
  return released === undefined ? [process.execPath, path] : [path];
}
