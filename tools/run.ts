// Runs external commands for the build and release tools.

import { type SpawnSyncOptions, spawnSync } from "node:child_process";

/**
 * Runs a command to completion. Its output goes to stderr, so that stdout stays machine-readable.
 * @throws Error if the command cannot be started or exits with a nonzero status
 */
export function run(command: string, args: readonly string[], options?: SpawnSyncOptions): void {
  const { error, status, signal } = spawnSync(command, args, {
    stdio: ["ignore", 2, 2],
    ...options,
  });
  if (error) throw error;
  if (status !== 0) throw new Error(`${command} ${args.join(" ")} failed: ${signal ?? status}`);
}

/**
 * Like `run`, but shows the output only if the command fails.
 * @throws Error with that output
 */
export function runQuietly(command: string, args: readonly string[], cwd?: string): void {
  const { error, status, signal, stdout, stderr } = spawnSync(command, args, { cwd });
  if (error) throw error;
  if (status === 0) return;
  throw new Error(`${command} ${args.join(" ")} failed: ${signal ?? status}\n${stdout}${stderr}`);
}
