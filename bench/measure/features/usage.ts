// The CPU time and peak memory of a process that is running, and of a command that runs to its end.

import { writeFileSync } from "node:fs";
import koffi from "koffi";
import { capture } from "../../harness/loads.ts";
import { statusBytes } from "../../harness/servers.ts";

export interface Usage {
  readonly cpuMs: number;
  readonly peakBytes: number;
}

const libc = koffi.load("libc.so.6");
const getCpuClockId = libc.func("int clock_getcpuclockid(int pid, _Out_ int *clock)");
const getTime = libc.func("int clock_gettime(int clock, _Out_ int64_t *time)");

/** Returns the usage so far. /proc counts in ticks of 10 ms, which is too coarse for most rows. */
export function usageOf(pid: number): Usage {
  const [clock, time] = [new Int32Array(1), new BigInt64Array(2)];
  if (getCpuClockId(pid, clock) !== 0 || getTime(clock[0], time) !== 0) {
    throw new Error(`process ${pid} has exited`);
  }
  const cpuMs = Number(time[0]) * 1e3 + Number(time[1]) / 1e6;
  return { cpuMs, peakBytes: statusBytes(pid, "VmHWM") };
}

/** See proc_pid_clear_refs(5). */
export function resetPeakBytes(pid: number): void {
  writeFileSync(`/proc/${pid}/clear_refs`, "5");
}

/** Runs `command` under the load generator's `usage`. @throws Error unless it exits with 0 */
export async function usageOfCommand(load: string, command: readonly string[]): Promise<Usage> {
  return JSON.parse(await capture(load, ["usage", ...command])) as Usage;
}
