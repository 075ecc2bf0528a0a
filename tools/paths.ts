// Locations that several tools share.

import { lstatSync, mkdirSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";

/** Absolute path of the repository. */
export const ROOT: string = dirname(dirname(fileURLToPath(import.meta.url)));

/** Arguments that make a child `node` process able to import TypeScript. */
export const TYPESCRIPT_ARGS: readonly string[] = ["--import", join(ROOT, "tools", "register.js")];

/**
 * Returns a folder in the temporary directory that keeps programs between runs, creating it if
 * necessary.
 * @throws Error if another user has created it, and could therefore choose what we run or release
 */
export function cacheDirectory(name: string): string {
  const path = join(tmpdir(), `quorate-${name}`);
  mkdirSync(path, { recursive: true, mode: 0o755 });
  const trustedOwners = [0, process.geteuid!(), Number(process.env["SUDO_UID"])];
  if (trustedOwners.includes(lstatSync(path).uid)) return path;
  throw new Error(`${path} belongs to another user: remove it, or set TMPDIR`);
}

/**
 * Moves a finished, non-empty folder to its place in a cache. If another process has built the same
 * entry meanwhile, that copy stays, because it may be in use.
 */
export function moveIntoCache(partial: string, entry: string): void {
  try {
    renameSync(partial, entry);
  } catch (error) {
    // rename(2) allows either code.
    const { code } = error as NodeJS.ErrnoException;
    if (code !== "ENOTEMPTY" && code !== "EEXIST") throw error;
    rmSync(partial, { recursive: true });
  }
}

/** Returns the folder that caches the third-party binaries that we test against. */
export function stockDirectory(): string {
  return process.env["QUORATE_STOCK_DIR"] || cacheDirectory("stock");
}
