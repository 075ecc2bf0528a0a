// Verifies a backup with a test restore, using `etcdutl snapshot restore` and `etcdutl doctor` as
// an operator would. They run as low-priority child processes, so that they do not slow the member.

import { execFile } from "node:child_process";
import { existsSync } from "node:fs";
import { rm } from "node:fs/promises";
import { constants, setPriority } from "node:os";
import { dirname, join } from "node:path";
import { fileURLToPath } from "node:url";
import { isSingleExecutable } from "../io/embedded-files.ts";
import type { TestRestore } from "../server/backup/backups.ts";
import type { ContentSummary } from "../state/mvcc/content-summary.ts";

/** Limits how much of a child's error output ends up in the log and in `etcdctl status`. */
const MAX_ERROR_CHARS = 300;
/**
 * This limit is high because the report of `etcdutl doctor` contains key names, which may be large.
 */
const MAX_OUTPUT_BYTES = 64 << 20;

/** The part of `etcdutl doctor -w json` that is used here. */
interface DoctorReport {
  readonly findings: readonly { readonly severity: string; readonly message: string }[];
  readonly database: { readonly content: ContentSummary };
}

export const testRestore: TestRestore = (path, done) => {
  restoreAndCheck(path).then(done, done);
};

async function restoreAndCheck(path: string): Promise<ContentSummary> {
  const dataDir = `${path}.restore`;
  try {
    const restore = await etcdutl("snapshot", "restore", path, "--data-dir", dataDir);
    if (restore.failure !== undefined) throw new Error(`snapshot restore: ${restore.failure}`);
    const { stdout, failure } = await etcdutl("doctor", dataDir, "--write-out=json");
    const report = stdout === "" ? undefined : (JSON.parse(stdout) as DoctorReport);
    if (report !== undefined && failure === undefined) return report.database.content;
    // Report the problem that `etcdutl doctor` found but not its advice, which would refer to the
    // temporary data directory.
    const finding = report?.findings.find(({ severity }) => severity === "error")?.message;
    throw new Error(`doctor: ${finding?.slice(0, MAX_ERROR_CHARS) ?? failure}`);
  } finally {
    await rm(dataDir, { recursive: true, force: true });
  }
}

function etcdutl(...args: string[]): Promise<{ stdout: string; failure: string | undefined }> {
  // The release binary also contains etcdutl. /proc/self/exe works even if an upgrade replaced the
  // file.
  const [program, ...firstArgs] = isSingleExecutable()
    ? ["/proc/self/exe", "etcdutl"]
    : [process.execPath, etcdutlPath()];
  return new Promise((resolve) => {
    const options = { maxBuffer: MAX_OUTPUT_BYTES };
    const child = execFile(program!, [...firstArgs, ...args], options, (error, stdout, stderr) => {
      const message = /^Error: (.*)/m.exec(stderr)?.[1] ?? error?.signal ?? error?.message;
      resolve({ stdout, failure: error === null ? undefined : message?.slice(0, MAX_ERROR_CHARS) });
    });
    try {
      if (child.pid !== undefined) setPriority(child.pid, constants.priority.PRIORITY_LOW);
    } catch {
      // Either the child has already exited, or changing its priority is not permitted and it runs
      // at normal priority.
    }
  });
}

/**
 * Finds `bin/etcdutl` by searching upward from this file, which works both in the source tree and
 * in the bundled package.
 */
function etcdutlPath(): string {
  const pathIn = (folder: string): string => join(folder, "bin", "etcdutl");
  let folder = dirname(fileURLToPath(import.meta.url));
  // If etcdutl is missing, Node reports the error when the child starts.
  while (!existsSync(pathIn(folder)) && folder !== dirname(folder)) folder = dirname(folder);
  return pathIn(folder);
}
