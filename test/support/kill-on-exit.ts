// Ensures that child processes do not outlive the test process. Otherwise a test that fails before
// stopping them would hang, and they would keep their ports.

import type { ChildProcess } from "node:child_process";

const started = new Set<ChildProcess>();
process.once("exit", () => {
  for (const child of started) child.kill("SIGKILL");
});

/**
 * Kills `child` when this process exits, and unrefs it. A test that waits only for the child's exit
 * therefore needs a timer to keep the event loop alive, such as the timeout of `within`.
 */
export function killOnExit(child: ChildProcess): void {
  child.unref();
  started.add(child);
  child.once("exit", () => started.delete(child));
}
