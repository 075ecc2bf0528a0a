// Access to files embedded in a single-executable release binary (tools/release.ts).

import { closeSync, openSync, readFileSync, unlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

type Sea = typeof import("node:sea");

/**
 * Reports whether this is a Node.js single executable application. Other runtimes may lack
 * node:sea.
 */
function isSingleExecutable(): boolean {
  return (process.getBuiltinModule("node:sea") as Sea | undefined)?.isSea() === true;
}

/** Returns an embedded file's content, or undefined when not running from a release binary. */
export function embeddedFile(name: string): Uint8Array | undefined {
  if (!isSingleExecutable()) return undefined;
  return new Uint8Array(process.getBuiltinModule("node:sea").getRawAsset(name) as ArrayBuffer);
}

/**
 * Loads an embedded native addon, which the dynamic linker can only read from a file.
 *
 * Packages and the container image install a copy of the addon in ../lib/quorate, relative to the
 * directory of the binary, because a hardened host may have no directory that is both writable and
 * executable. If there is no such copy, this function writes the addon to a temporary file, using
 * `fallbackDir` as a last resort.
 * @throws Error if the addon cannot be loaded from any of these locations
 */
export function loadAddon(name: string, content: Uint8Array, fallbackDir?: string): unknown {
  const module = { exports: {} };
  try {
    const installed = join(process.execPath, "../../lib/quorate", name);
    // Compare the content, because the installed copy may belong to another release, for example
    // during an upgrade.
    if (readFileSync(installed).equals(content)) {
      process.dlopen(module, installed);
      return module.exports;
    }
  } catch {
    // Fall back to a temporary file.
  }
  let lastError: unknown;
  for (const directory of [
    tmpdir(),
    "/dev/shm",
    ...(fallbackDir === undefined ? [] : [fallbackDir]),
  ]) {
    const path = join(directory, `quorate-${process.pid}.node`);
    try {
      // "wx" fails instead of following a symlink planted by another user.
      writeFileSync(path, content, { flag: "wx", mode: 0o600 });
    } catch (error) {
      lastError = error;
      continue;
    }
    // Delete the file now and load it through its descriptor, so that no file is left behind.
    const descriptor = openSync(path, "r");
    unlinkSync(path);
    try {
      process.dlopen(module, `/proc/self/fd/${descriptor}`);
      return module.exports;
    } catch (error) {
      lastError = error;
    } finally {
      closeSync(descriptor);
    }
  }
  throw lastError;
}
