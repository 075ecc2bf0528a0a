// Programs that a test has started must not outlive it. A test that fails before it stops them
// would otherwise wait for their end, and they would keep their ports.

import type { ChildProcess } from "node:child_process";

const started = new Set<ChildProcess>();
process.once("exit", () => {
  for (const child of started) child.kill("SIGKILL");
});

/**
 * Kills the program when this process exits, and does not let it keep this process alive. While a
 * test only waits for the program to end, it needs a timer, as `within` has one.
 */
export function endWithTest(child: ChildProcess): void {
  child.unref();
  started.add(child);
  child.once("exit", () => started.delete(child));
}
