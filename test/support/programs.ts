// Locates the binaries under test: this checkout's bin/, or the release binaries in the directory
// named by QUORATE_PROGRAMS (built by tools/release.ts).

import { execFileSync } from "node:child_process";
import { join, resolve } from "node:path";
import { findRoot } from "./repository.ts";

export type ProgramName = "etcd" | "etcdctl" | "etcdutl";

const released = process.env["QUORATE_PROGRAMS"];

export const IS_RELEASE: boolean = released !== undefined;

/** Returns the output of `npm run release`: the directory QUORATE_RELEASE, or else a new build. */
export function releaseDirectory(): string {
  const built = process.env["QUORATE_RELEASE"];
  if (built !== undefined) return resolve(built);
  execFileSync("npm", ["run", "--silent", "release"], { cwd: findRoot(), stdio: "inherit" });
  return join(findRoot(), "dist", "release");
}

/** Returns the path of an executable file. */
export function programPath(name: ProgramName): string {
  return released === undefined ? join(findRoot(), "bin", name) : join(released, name);
}

/** Returns the fastest command line for a binary, which bypasses the shell wrapper in `bin/`. */
export function programCommand(name: ProgramName): string[] {
  const path = programPath(name);
  return released === undefined ? [process.execPath, path] : [path];
}
