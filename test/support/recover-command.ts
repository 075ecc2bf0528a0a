import { execFile } from "node:child_process";
import { programPath } from "./programs.ts";

/** Runs `etcdutl recover` without blocking, because the test may be relaying the peers' traffic. */
export function runRecoverCommand(
  dataDir: string,
  ...flags: string[]
): Promise<{ code: number; output: string }> {
  return new Promise((resolve) => {
    const args = ["recover", "--data-dir", dataDir, ...flags];
    execFile(programPath("etcdutl"), args, (error, stdout, stderr) =>
      resolve({ code: Number(error?.code ?? 0), output: stdout + stderr }),
    );
  });
}
