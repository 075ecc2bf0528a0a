// Access to the repository's own files.

import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { ROOT } from "../../tools/paths.ts";

export interface TextFile {
  /** Relative to the repository root, with forward slashes. */
  readonly path: string;
  readonly text: string;
}

const SKIPPED = new Set(["node_modules", "dist", "coverage", ".git", ".work", ".ci-work"]);

/** Returns the absolute path of the repository. */
export function findRoot(): string {
  return ROOT;
}

/** Lists all files except dependencies and build output, relative to the repository root. */
export function listFiles(prefix = ""): string[] {
  return readdirSync(join(ROOT, prefix), { withFileTypes: true })
    .filter(({ name }) => !SKIPPED.has(name))
    .flatMap((entry) => {
      const path = prefix + entry.name;
      return entry.isDirectory() ? listFiles(`${path}/`) : [path];
    });
}

/** Reads a file by its path relative to the repository root. */
export function readTextFile(path: string): TextFile {
  return { path, text: readFileSync(join(ROOT, path), "utf8") };
}
