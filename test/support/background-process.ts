// Runs a load generator or a fault injector, which prints a line when it is ready and then
// continues until it reads one.

import { spawn } from "node:child_process";

/**
 * A process that runs for longer is assumed to hang, and is killed. One that holds a mounted volume
 * runs as long as the test's whole workload.
 */
const MAX_RUN_TIME_MS = 30 * 60_000;
/** How much of the arguments an error quotes. */
const QUOTED_CHARACTERS = 400;

export interface BackgroundProcess {
  /** The first line of its output. */
  readonly firstLine: string;
  /** Stops the process. Returns its output after the first line. */
  end(): Promise<string>;
}

/** Starts the process, and resolves once it has printed its first line. */
export function startBackgroundProcess(
  binary: string,
  args: readonly string[],
): Promise<BackgroundProcess> {
  return new Promise((resolve, reject) => {
    const child = spawn(binary, args, { stdio: ["pipe", "pipe", "inherit"] });
    const timer = setTimeout(() => child.kill("SIGKILL"), MAX_RUN_TIME_MS);
    // The exit status reports a process that exited before `end`.
    child.stdin.on("error", () => {});
    let output = "";
    const exited = new Promise<string>((resolveEnd, rejectEnd) => {
      child.once("error", reject);
      child.once("close", (status, signal) => {
        clearTimeout(timer);
        const error = new Error(
          `${binary} ${args.join(" ").slice(0, QUOTED_CHARACTERS)} exited with ${status ?? signal}`,
        );
        if (status === 0) resolveEnd(output.slice(output.indexOf("\n") + 1));
        else rejectEnd(error);
        // Has an effect only if the process exited before it printed its first line.
        reject(error);
      });
    });
    exited.catch(() => {});
    child.stdout.on("data", (chunk: Buffer) => {
      output += chunk.toString();
      const line = output.indexOf("\n");
      if (line < 0) return;
      const end = (): Promise<string> => {
        child.stdin.end("\n");
        return exited;
      };
      resolve({ firstLine: output.slice(0, line), end });
    });
  });
}
