// Measures the process and its disks for /metrics, /debug/vars and the health report, using Node.js
// APIs and /proc.

import { readdirSync } from "node:fs";
import { stat, statfs } from "node:fs/promises";
import { resolve } from "node:path";
import { getHeapStatistics } from "node:v8";
import type { ProcessStats } from "../../additions/health/resources.ts";
import type { ProcessInfo } from "../../api/http/endpoints.ts";
import type { Metric, Sample, Scrape } from "../../api/http/exposition.ts";
import { counters, gauges, oncePerScrape } from "../../api/http/exposition.ts";
import { bufferPool } from "../../base/buffer-pool.ts";
import { KeyedMap, KeyedSet } from "../../base/keyed-map.ts";
import { redactSecrets } from "../../cli/redact.ts";
import { blockBytesAsync } from "../../io/block-size.ts";
import { collectYoungGeneration, garbageCollector } from "../../io/garbage-collector.ts";
import {
  memoryLimitBytes,
  resourceLimit,
  sizeField,
  socketMemoryBytes,
} from "../../io/host-limits.ts";
import { trimMemory } from "../../io/libc.ts";
import { readOrEmpty } from "../../io/read-or-empty.ts";
import type { ProcessMemory } from "../../server/admission/memory-admission.ts";

const CLOCK_TICKS_PER_SECOND = 100;
/** The unaccounted memory of a process that retains no garbage, with some margin. */
const USUAL_UNACCOUNTED_BYTES = 32 << 20;
/** Node.js 20 has no last-resort collection, but its next regular one releases empty pages. */
const HAS_LAST_RESORT_GC = Number.parseInt(process.versions.v8, 10) >= 12;

export function processInfo(): ProcessInfo {
  return {
    commandLine: redactSecrets(process.argv.slice(1)),
    fileDescriptorLimit: openFilesLimit,
    memoryStats: () => {
      const { heapUsed, heapTotal, rss, external } = process.memoryUsage();
      return {
        Alloc: heapUsed,
        HeapAlloc: heapUsed,
        HeapSys: heapTotal,
        Sys: rss,
        OtherSys: external,
      };
    },
  };
}

/** The memory of this process. A measurement reads a few files in /proc and /sys. */
export const processMemory: ProcessMemory = {
  read: () => {
    const { used_heap_size: heapUsedBytes, heap_size_limit: heapLimitBytes } = getHeapStatistics();
    const usedBytes = rssBytes() - fileBackedRssBytes() + socketMemoryBytes();
    return { usedBytes, limitBytes: memoryLimitBytes(), heapUsedBytes, heapLimitBytes };
  },
  collectGarbage: () => {
    bufferPool.clear();
    garbageCollector()();
    releaseBuffers();
    // V8 keeps the pages that it has just emptied, which can be half of a small container's memory.
    // Only a last-resort collection releases them. Such a collection marks the heap at least twice
    // more, so run it only if the memory that it could release exceeds the size of the live heap.
    const heapUsedBytes = getHeapStatistics().used_heap_size;
    if (unaccountedMemoryBytes() < Math.max(USUAL_UNACCOUNTED_BYTES, heapUsedBytes)) return;
    if (HAS_LAST_RESORT_GC) garbageCollector()({ type: "major", flavor: "last-resort" });
    else garbageCollector()();
    releaseBuffers();
  },
};

/**
 * Returns the memory of dead buffers to the kernel. V8 frees them on background threads, so this
 * first runs a minor collection, which waits for those threads.
 */
function releaseBuffers(): void {
  collectYoungGeneration();
  trimMemory();
}

/**
 * Returns the memory that is in neither V8's heap nor a buffer. It includes what V8 and malloc have
 * freed but not returned to the kernel.
 */
export function unaccountedMemoryBytes(): number {
  const { total_physical_size: heapBytes, external_memory: bufferBytes } = getHeapStatistics();
  return rssBytes() - fileBackedRssBytes() - heapBytes - bufferBytes;
}

let lastRssBytes = 0;

/** Returns the resident memory, or its last known size if no descriptor is free to read /proc. */
export function rssBytes(): number {
  try {
    lastRssBytes = process.memoryUsage.rss();
  } catch {
    // Timers call this, so an exception would stop the member.
  }
  return lastRssBytes;
}

/**
 * Returns the size of the resident file-backed pages that the kernel can reclaim, which are mostly
 * pages of the executable. Database pages locked by --memory-mlock are excluded.
 */
export function fileBackedRssBytes(): number {
  const status = readOrEmpty("/proc/self/status");
  return Math.max(0, sizeField(status, "RssFile") - sizeField(status, "VmLck"));
}

export function processMetrics(): Metric[] {
  const startUnixSeconds = Date.now() / 1000 - process.uptime();
  const virtualBytes = (): number => sizeField(readOrEmpty("/proc/self/status"), "VmSize");
  const devices = oncePerScrape(() => readOrEmpty("/proc/self/net/dev"));
  const limits = oncePerScrape(() => readOrEmpty("/proc/self/limits"));
  const openFiles = oncePerScrape(openFileCount);
  const traffic = (column: number) => (_: boolean, scrape: Scrape) =>
    networkBytes(devices(scrape), column);
  const limit = (name: string) => (_: boolean, scrape: Scrape) =>
    readResourceLimit(name, () => limits(scrape));
  return [
    ...counters({
      process_cpu_seconds_total: ["CPU time that the process has used.", cpuSeconds],
      process_network_receive_bytes_total: ["Bytes received by the host.", traffic(0)],
      process_network_transmit_bytes_total: ["Bytes sent by the host.", traffic(8)],
      promhttp_metric_handler_requests_total: [
        "Total scrapes, by HTTP status code.",
        scrapeCounter(),
      ],
    }),
    ...gauges({
      process_start_time_seconds: [
        "Unix time at which the process started.",
        () => startUnixSeconds,
      ],
      process_resident_memory_bytes: ["Resident memory.", rssBytes],
      process_virtual_memory_bytes: ["Virtual memory.", virtualBytes],
      process_virtual_memory_max_bytes: ["Virtual memory limit.", limit("Max address space")],
      process_open_fds: ["Open file descriptors.", (_, scrape) => openFiles(scrape)],
      process_max_fds: ["Open file descriptor limit.", limit("Max open files")],
      os_fd_used: ["Open file descriptors.", (_, scrape) => openFiles(scrape)],
      os_fd_limit: ["Open file descriptor limit.", limit("Max open files")],
      promhttp_metric_handler_requests_in_flight: ["Number of scrapes being served.", () => 1],
    }),
  ];
}

/** Returns a collector that counts its own calls as scrapes, excluding the scrape in progress. */
function scrapeCounter(): () => Sample[] {
  let count = 0;
  return () => {
    count++;
    return [200, 500, 503].map((code) => ({
      labels: { code: String(code) },
      value: code === 200 ? count - 1 : 0,
    }));
  };
}

/** Returns the CPU time used, rounded down to whole clock ticks, the resolution of /proc. */
function cpuSeconds(): number {
  const { user, system } = process.cpuUsage();
  const ticks = Math.floor(((user + system) / 1e6) * CLOCK_TICKS_PER_SECOND);
  return ticks / CLOCK_TICKS_PER_SECOND;
}

function openFileCount(): number {
  try {
    return readdirSync("/proc/self/fd").length;
  } catch {
    return 0;
  }
}

function openFilesLimit(): number {
  return readResourceLimit("Max open files");
}

/** Like Go, reports an absent limit as 2^64. */
function readResourceLimit(name: string, read: (path: string) => string = readOrEmpty): number {
  return Math.min(resourceLimit(name, read), 2 ** 64);
}

/** Sums a column of /proc/net/dev: 0 is bytes received, 8 is bytes sent. */
function networkBytes(devices: string, column: number): number {
  let sum = 0;
  for (const line of devices.split("\n").slice(2)) {
    const fields = line.split(":")[1]?.trim().split(/\s+/);
    sum += Number(fields?.[column] ?? 0);
  }
  return sum;
}

interface DiskMeasurement {
  readonly device: number;
  readonly path: string;
  readonly usedBytes: number;
  readonly totalBytes: number;
  readonly inodes?: { readonly used: number; readonly limit: number };
}

/**
 * Monitors the usage of the file systems that hold the given directories. It polls asynchronously,
 * so that a hung disk, such as a network mount for backups, cannot block the member.
 */
export class DiskMonitor {
  readonly #directories: readonly string[];
  readonly #measure: typeof measureDisk;
  readonly #results = new KeyedMap<string, DiskMeasurement & { readonly atMs: number }>();
  /** The directories that are being measured. */
  readonly #pending = new KeyedSet<string>();

  constructor(directories: readonly string[], measure: typeof measureDisk = measureDisk) {
    this.#directories = directories;
    this.#measure = measure;
    this.poll();
  }

  /** Returns the last results, with one entry per file system, and starts a new poll. */
  poll(): ProcessStats["disks"] {
    void this.#measureAll();
    const results = this.#directories.flatMap((directory) => this.#results.get(directory) ?? []);
    return results
      .filter((result) => result === results.find(({ device }) => device === result.device))
      .map(({ device: _, atMs, ...usage }) => ({ ...usage, ageMs: performance.now() - atMs }));
  }

  /**
   * Stops at a directory whose last measurement has not returned, because each call on a hung disk
   * occupies a thread of the pool. The directories before it are still measured.
   */
  async #measureAll(): Promise<void> {
    for (const directory of this.#directories) {
      if (this.#pending.has(directory)) return;
      this.#pending.add(directory);
      const result = await this.#measure(directory);
      this.#pending.delete(directory);
      if (result === undefined) this.#results.delete(directory);
      else this.#results.set(directory, { ...result, atMs: performance.now() });
    }
  }
}

/** Returns undefined if the directory does not exist yet, or does not support statfs. */
async function measureDisk(path: string): Promise<DiskMeasurement | undefined> {
  try {
    const { dev: device } = await stat(path);
    const { blocks, bavail, bfree, bsize, files, ffree } = await statfs(path);
    const unitBytes = await blockBytesAsync(path, bsize);
    // As in df, blocks reserved for root count as neither used nor available.
    const usedBytes = (blocks - bfree) * unitBytes;
    const totalBytes = usedBytes + bavail * unitBytes;
    const inodes = { used: files - ffree, limit: files };
    return { device, path: resolve(path), usedBytes, totalBytes, inodes };
  } catch {
    return undefined;
  }
}
