// Rejects restrictions under which a member would start, but be killed later. Node.js creates most
// of its threads on first use, and aborts if it cannot get a thread or memory for them.
// test/e2e/restrictions.ts runs a member at these limits.

import { existsSync } from "node:fs";
import { dirname, resolve } from "node:path";
import { humanSize } from "../base/human-size.ts";
import type { EtcdConfig } from "../config/flags.ts";
import { useHardwareCrcs } from "../io/hardware-crc.ts";
import { mappableBytes, threadLimit } from "../io/host-limits.ts";
import { loadLibc } from "../io/libc.ts";

/** @fixed Node.js has 7 threads and its pool 8. The rest are for workers and the profiler. */
const MIN_THREADS = 24;
/** @fixed The pool's stacks take 64 MiB. The rest is for workers and a small database. */
const MIN_MAPPABLE_BYTES = 256 << 20;
/** @fixed The backup worker has its own heap, and a copy of what it uploads. */
const BACKUP_BYTES = 128 << 20;

/** Returns why a member cannot run in this process, and what to change, or else undefined. */
export function checkHost(config: EtcdConfig): string | undefined {
  return checkLimits(config) ?? checkAddon(config);
}

/**
 * Loads the native addons. Without koffi, a member would lack its file locks, its disk reserve and
 * its guard against costly certificate chains. Returns why koffi is unavailable, or else undefined.
 */
export function checkAddon({ dataDir }: EtcdConfig): string | undefined {
  // If /tmp is noexec or read-only, a release binary extracts the addon to the data volume.
  let directory = resolve(dataDir);
  while (!existsSync(directory)) directory = dirname(directory);
  try {
    loadLibc(directory);
    useHardwareCrcs(directory);
    return undefined;
  } catch (error) {
    return (error as Error).message;
  }
}

function checkLimits({ backup }: EtcdConfig): string | undefined {
  if (process.platform !== "linux") return undefined;
  if (!existsSync("/proc/self/status")) {
    return "/proc is not accessible; mount it, or remove it from InaccessiblePaths";
  }
  const threads = threadLimit();
  if (threads < MIN_THREADS) {
    return (
      `a member needs ${MIN_THREADS} threads, but the limit is ${threads}; ` +
      "raise TasksMax (pids.max) or LimitNPROC (ulimit -u)"
    );
  }
  const missingBytes = MIN_MAPPABLE_BYTES + (backup ? BACKUP_BYTES : 0) - mappableBytes();
  if (missingBytes > 0) {
    return (
      `a member needs to reserve ${humanSize(missingBytes)} more virtual memory than it may; ` +
      "raise LimitDATA (ulimit -d), or with vm.overcommit_memory=2, add swap or raise vm.overcommit_ratio"
    );
  }
  return undefined;
}
