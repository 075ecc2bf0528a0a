// Files inside a released program, which is one file with its runtime (scripts/release.mjs).

import { closeSync, openSync, readFileSync, unlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

type Sea = typeof import("node:sea");

/** The folder in which a program that Bun has compiled finds its own files. */
const BUN_FOLDER = "/$bunfs/root/";

/** Reports whether this program is one file with Node. Bun and Deno lack the module. */
export function isOneFile(): boolean {
  return (process.getBuiltinModule("node:sea") as Sea | undefined)?.isSea() === true;
}

/** Returns the content, or undefined when the program runs from its files. */
export function embeddedFile(name: string): Uint8Array | undefined {
  // Bun would take a file that ends with ".node" for a module.
  if (process.argv[1]?.startsWith(BUN_FOLDER)) return readFileSync(`${BUN_FOLDER}${name}.bin`);
  if (!isOneFile()) return undefined;
  return new Uint8Array(process.getBuiltinModule("node:sea").getRawAsset(name) as ArrayBuffer);
}

/**
 * Loads a native addon from its content. It needs a file for a moment, in a directory that is
 * writable and may hold programs. In a container with a read-only root, only `ownFolder` may be
 * such a directory.
 * @throws Error when there is none
 */
export function loadAddon(content: Uint8Array, ownFolder?: string): unknown {
  const module = { exports: {} };
  let fault: unknown;
  for (const folder of [tmpdir(), "/dev/shm", ...(ownFolder === undefined ? [] : [ownFolder])]) {
    const path = join(folder, `quorate-${process.pid}.node`);
    try {
      // "wx" never follows a link that somebody else has put there.
      writeFileSync(path, content, { flag: "wx", mode: 0o600 });
    } catch (error) {
      fault = error;
      continue;
    }
    const descriptor = openSync(path, "r");
    unlinkSync(path);
    try {
      process.dlopen(module, `/proc/self/fd/${descriptor}`);
      return module.exports;
    } catch (error) {
      fault = error;
    } finally {
      closeSync(descriptor);
    }
  }
  throw fault;
}
