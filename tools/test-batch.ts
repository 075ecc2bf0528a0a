// Runs several test files in one process.
//
// Starting Node.js, loading the server's modules and warming up the JIT compiler take longer than
// most test files do. The runner therefore starts one process per batch of folders instead of one
// per file. Each file is a suite, so its hooks and mocks stay scoped to it, but a test must restore
// any global state that it changes.

import { join } from "node:path";
import { describe } from "node:test";
import { pathToFileURL } from "node:url";
import fc from "fast-check";
import { SEED } from "../test/support/seed.ts";
import { ROOT } from "./paths.ts";

/** Loads and runs the files one after another. Paths are relative to the repository root. */
export async function runBatch(files: readonly string[]): Promise<void> {
  fc.configureGlobal({ seed: SEED });
  for (const file of files) {
    await describe(file, async () => {
      await import(pathToFileURL(join(ROOT, file)).href);
    });
  }
}
