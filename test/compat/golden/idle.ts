// Detects when a long-running command has finished its current work. A fixed delay is unreliable on
// a busy host, so we wait until none of its threads is running or runnable.

import { readdirSync, readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";

const POLL_MS = 50;
/** All threads must have been idle for this long. */
const IDLE_MS = 200;
/** Stop waiting after this time, even if the program is still busy. */
const TIMEOUT_MS = 15_000;

/** Waits at least `minMs`, then resolves when the process is idle or has exited. */
export async function untilIdle(pid: number, minMs: number): Promise<void> {
  await sleep(minMs);
  const deadline = performance.now() + TIMEOUT_MS;
  let last = activityOf(pid);
  let idleSince = performance.now();
  while (performance.now() < deadline && performance.now() - idleSince < IDLE_MS) {
    await sleep(POLL_MS);
    const now = activityOf(pid);
    if (now === undefined) return;
    // "R" is the state of a running or runnable thread.
    if (now !== last || now.includes("R")) idleSince = performance.now();
    last = now;
  }
}

/** Returns each thread's state and CPU time, or undefined after the exit or without /proc. */
function activityOf(pid: number): string | undefined {
  try {
    const threads = readdirSync(`/proc/${pid}/task`).map((thread) => {
      const text = readFileSync(`/proc/${pid}/task/${thread}/stat`, "utf8");
      // The program's name comes first and may contain any character.
      const fields = text.slice(text.lastIndexOf(")") + 2).split(" ");
      // state, utime and stime. See proc_pid_stat(5).
      return `${fields[0]} ${fields[11]} ${fields[12]}`;
    });
    return threads.join();
  } catch {
    return undefined;
  }
}
