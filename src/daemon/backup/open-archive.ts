// Opens a backup destination (the location where backups are stored), so that the command-line
// tools can read from it.

import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { readCatalog, type Timeline } from "../../additions/backup/archive-catalog.ts";
import { ENCRYPTED_SUFFIX } from "../../additions/backup/backup-store.ts";
import type { RecoveryDeps } from "../../additions/backup/restore.ts";
import { NodeDisk } from "../../io/node-disk.ts";
import { NodeRandom } from "../../io/node-random.ts";
import { SystemClock } from "../../io/system-clock.ts";

export interface ArchiveOptions
  extends Pick<RecoveryDeps, "onProgress" | "onBadFile" | "onWarning"> {
  readonly location: string;
  /** Files with the private keys that decrypt the backups, as written by `age-keygen`. */
  readonly identityFiles: readonly string[];
  /** Where to create the scratch directory. Default: the system's temporary directory. */
  readonly tempDir?: string | undefined;
}

/**
 * Calls `use` with the timelines found at `options.location` and with a scratch directory. A
 * timeline is the backed-up history of one cluster. Deletes the scratch directory afterward.
 *
 * @throws Error if all full backups are encrypted and no identity file is given
 */
export async function withArchive<Result>(
  options: ArchiveOptions,
  use: (timelines: Timeline[], deps: RecoveryDeps) => Promise<Result>,
): Promise<Result> {
  const { openDestination } = await import("./destination.ts");
  const source = await openDestination(options);
  const timelines = await readCatalog(source, options.onBadFile);
  const backups = timelines.flatMap((timeline) => timeline.backups);
  const needsKey =
    backups.length > 0 && backups.every(({ name }) => name.endsWith(ENCRYPTED_SUFFIX));
  if (needsKey && options.identityFiles.length === 0) {
    throw new Error("the backups are encrypted; set --age-identity to the private key file");
  }
  const scratchDir = mkdtempSync(join(options.tempDir || tmpdir(), "quorate-restore-"));
  // The directory holds decrypted data, so it must not outlive an interrupted command.
  const cleanUp = (): void => rmSync(scratchDir, { recursive: true, force: true });
  // The commands do not handle SIGHUP or SIGQUIT, so raise those again to get the default action.
  const cleanUpAndExit = (signal: NodeJS.Signals): void => {
    cleanUp();
    process.kill(process.pid, signal);
  };
  process.once("SIGQUIT", cleanUpAndExit);
  // Under nohup, the launcher has installed a listener that ignores SIGHUP.
  if (process.listenerCount("SIGHUP") === 0) process.once("SIGHUP", cleanUpAndExit);
  // These listeners must run first, because the command's own signal handler kills the process.
  process
    .prependListener("SIGINT", cleanUp)
    .prependListener("SIGTERM", cleanUp)
    .on("exit", cleanUp);
  try {
    const io = { disk: new NodeDisk(), clock: new SystemClock(), random: new NodeRandom() };
    return await use(timelines, { ...options, ...io, source, scratchDir });
  } finally {
    process.off("SIGINT", cleanUp).off("SIGTERM", cleanUp).off("exit", cleanUp);
    process.off("SIGHUP", cleanUpAndExit).off("SIGQUIT", cleanUpAndExit);
    cleanUp();
  }
}
