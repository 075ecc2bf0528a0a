// Keeps full collections away from the first requests of a member with a small CPU quota.
//
// A full collection takes 50 ms of CPU time, which is a stall of 400 ms at 150 millicores. V8 runs
// one a few seconds after startup, because it applies our heap growth only after the first. Its
// memory reducer runs more whenever the load is light. Each frees a megabyte or two.

import { setFlagsFromString } from "node:v8";
import { collectAllGenerations } from "../io/garbage-collector.ts";
import { cpuLimitCores } from "../io/host-limits.ts";

let isTuned = false;

/** Call it after `startGcTuning`, and before the member joins its cluster. */
export function tuneForSmallCpu(): void {
  if (isTuned || cpuLimitCores() >= 1) return;
  isTuned = true;
  // V8 before version 13, which Node.js 24 has, may lack this flag and would print an error.
  if (Number.parseInt(process.versions.v8, 10) >= 13)
    setFlagsFromString("--memory-reducer-gc-count=0");
  collectAllGenerations();
}
