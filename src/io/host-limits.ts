// Reads the kernel's limits on this process. A limit that cannot be read is Infinity.
//
// `process.constrainedMemory()` is unsuitable. It returns v1's memory.soft_limit_in_bytes if that
// is lower, which only guides reclaim, and it misses limits on ancestor cgroups, such as a systemd
// slice. Source: the kernel's admin guide, cgroup-v1/memory.rst and cgroup-v2.rst.

import { totalmem } from "node:os";
import { dirname, join, relative } from "node:path/posix";
import { readOrEmpty } from "./read-or-empty.ts";
import { monotonicMs } from "./system-clock.ts";

/** Returns the content of a file, or "" if it cannot be read. */
type ReadText = (path: string) => string;

/**
 * Containers can be resized in place, so memory limits are read again after this time. Reading them
 * takes seven files or more, which is too much for every measurement of an idle member.
 */
const MAX_LIMIT_AGE_MS = 5000;

interface MemoryLimits {
  readonly readAtMs: number;
  readonly files: readonly string[];
  /** The lower of the host's memory and the cgroups' limits. */
  readonly limitBytes: number;
  readonly isMappingLimited: boolean;
  readonly socketStatsFile: string | undefined;
}

let latestLimits: MemoryLimits | undefined;
const readLimitFile = keepingLastContent(readOrEmpty);

/**
 * Returns a reader that repeats a file's previous content if a read fails. A process that has run
 * out of file descriptors still has its limits.
 */
export function keepingLastContent(read: ReadText): ReadText {
  const contents = new Map<string, string>();
  return (path) => {
    const content = read(path) || (contents.get(path) ?? "");
    contents.set(path, content);
    return content;
  };
}

function memoryLimits(): MemoryLimits {
  const nowMs = monotonicMs();
  if (latestLimits !== undefined && nowMs - latestLimits.readAtMs < MAX_LIMIT_AGE_MS)
    return latestLimits;
  const files = latestLimits?.files ?? findLimitFiles("memory", readOrEmpty);
  latestLimits = {
    readAtMs: nowMs,
    files,
    limitBytes: Math.min(totalmem(), lowestLimit(files, readLimitFile)),
    isMappingLimited: Number.isFinite(mappableBytes(readLimitFile)),
    socketStatsFile: findSocketStatsFile(files, readLimitFile),
  };
  return latestLimits;
}

/**
 * Returns the memory usage in bytes at which this process is OOM-killed, fails to allocate, or is
 * put to sleep by the kernel (memory.high).
 */
export function memoryLimitBytes(): number {
  const { limitBytes, isMappingLimited } = memoryLimits();
  const leftBytes = isMappingLimited ? mappableBytes(readLimitFile) : limitBytes;
  if (leftBytes >= limitBytes) return limitBytes;
  return Math.min(limitBytes, sizeField(readLimitFile("/proc/self/status"), "RssAnon") + leftBytes);
}

/**
 * Returns the file that reports the socket buffers that count against this process's memory limit.
 * Only cgroup v2 counts them, and reports them for the whole cgroup.
 */
export function findSocketStatsFile(
  limitFiles: readonly string[],
  read: ReadText,
): string | undefined {
  // The nearest cgroup with a limit has the fewest other processes in it.
  const limitFile = limitFiles.find(
    (file) => /\.(max|high)$/.test(file) && Number.isFinite(lowestLimit([file], read)),
  );
  return limitFile && join(dirname(limitFile), "memory.stat");
}

/** Returns the socket buffers that count against this process's memory limit. */
export function socketMemoryBytes(
  statsFile: string | undefined = memoryLimits().socketStatsFile,
  read: ReadText = readOrEmpty,
): number {
  return statsFile === undefined ? 0 : Number(/^sock (\d+)$/m.exec(read(statsFile))?.[1] ?? 0);
}

/**
 * Returns how much more writable memory this process may map, whether or not it touches it. V8
 * aborts if a mapping fails. Source: `may_expand_vm` and `__vm_enough_memory` in the kernel.
 */
export function mappableBytes(read: ReadText = readOrEmpty): number {
  const setting = (name: string): number => Number(read(`/proc/sys/vm/${name}`));
  const usage = (name: string): number => sizeField(read("/proc/self/status"), name);
  let bytes = resourceLimit("Max data size", read);
  if (Number.isFinite(bytes)) bytes -= usage("VmData");
  const host = setting("overcommit_memory") === 2 ? read("/proc/meminfo") : "";
  if (host.includes("CommitLimit")) {
    const userReserveBytes = Math.min(
      Math.floor(usage("VmSize") / 32),
      1024 * setting("user_reserve_kbytes"),
    );
    const reserveBytes = userReserveBytes + 1024 * setting("admin_reserve_kbytes");
    const freeBytes = sizeField(host, "CommitLimit") - sizeField(host, "Committed_AS");
    bytes = Math.min(bytes, freeBytes - reserveBytes);
  }
  return Math.max(0, bytes);
}

/** Returns the limit on threads, which this process may share with others. */
export function threadLimit(): number {
  const ofCgroup = lowestLimit(findLimitFiles("pids", readOrEmpty), readOrEmpty);
  // RLIMIT_NPROC does not apply to root.
  return process.getuid!() === 0 ? ofCgroup : Math.min(ofCgroup, resourceLimit("Max processes"));
}

/** Returns the lowest CPU quota of this process's cgroup and its ancestors, in cores. */
export function cpuLimitCores(read: ReadText = readOrEmpty): number {
  let lowest = Number.POSITIVE_INFINITY;
  for (const file of findLimitFiles("cpu", read)) {
    // cgroup v2 has both numbers in cpu.max, and v1 has a file for each.
    const v1 = (name: string): string => read(join(dirname(file), `cpu.cfs_${name}_us`)).trim();
    const text = read(file) || `${v1("quota")} ${v1("period")}`;
    // Without a limit, the quota is "max" or -1.
    const [quotaUs = 0, periodUs = 0] = text.split(" ").map(Number);
    if (quotaUs > 0 && periodUs > 0) lowest = Math.min(lowest, quotaUs / periodUs);
  }
  return lowest;
}

/** Returns a soft limit of getrlimit(2), by its name in /proc/self/limits. */
export function resourceLimit(name: string, read: ReadText = readOrEmpty): number {
  const limit = new RegExp(`^${name}\\s+(\\d+)`, "m").exec(read("/proc/self/limits"))?.[1];
  return Number(limit ?? Number.POSITIVE_INFINITY);
}

/** Returns a field of /proc/meminfo or /proc/self/status in bytes, or 0 if it is missing. */
export function sizeField(text: string, name: string): number {
  return 1024 * Number(new RegExp(`^${name}:\\s+(\\d+) kB`, "m").exec(text)?.[1] ?? 0);
}

/** Returns the files that hold the limits of this process's cgroup and its ancestors. */
export function findLimitFiles(controller: "cpu" | "memory" | "pids", read: ReadText): string[] {
  const groups = read("/proc/self/cgroup");
  // A host may use both cgroup v1 and v2. If a v1 line lists the controller, v1 applies.
  const v1Group = new RegExp(`^\\d+:[^:]*\\b${controller}\\b[^:]*:(.*)`, "m").exec(groups)?.[1];
  const group = v1Group ?? /^0::(.*)$/m.exec(groups)?.[1];
  if (group === undefined) return [];
  const fileSystem =
    v1Group === undefined ? / - cgroup2 / : new RegExp(` - cgroup \\S+ \\S*\\b${controller}\\b`);
  const isV1Memory = v1Group !== undefined && controller === "memory";
  const mounts = read("/proc/self/mountinfo").split("\n");
  const files = new Set<string>();
  for (const mount of mounts.filter((line) => fileSystem.test(line))) {
    // A container often mounts only its own subtree of the cgroup hierarchy, so the cgroup's path
    // must be made relative to the root of that subtree.
    const [root = "/", mountPoint = ""] = mount.split(" ").slice(3, 5).map(unescapeMountPath);
    const inside = relative(root, group);
    if (inside.startsWith("..")) continue;
    // In v1, memory.stat also reports the limit inherited from ancestors that are not mounted.
    if (isV1Memory) files.add(join(mountPoint, inside, "memory.stat"));
    const names = [isV1Memory ? "memory.limit_in_bytes" : `${controller}.max`];
    if (controller === "memory" && !isV1Memory) names.push("memory.high");
    for (let path = `/${inside}`; ; path = dirname(path)) {
      for (const name of names) files.add(join(mountPoint, path, name));
      if (path === "/") break;
    }
  }
  return [...files];
}

/** Returns the lowest limit in the files from `findLimitFiles`, or Infinity if there is none. */
export function lowestLimit(files: readonly string[], read: ReadText): number {
  let lowest = Number.POSITIVE_INFINITY;
  for (const file of files) {
    const limit = /^(?:hierarchical_memory_limit )?(\d+)$/m.exec(read(file))?.[1];
    if (limit !== undefined) lowest = Math.min(lowest, Number(limit));
  }
  return lowest;
}

/** Decodes the octal escapes in a path from /proc/self/mountinfo. */
function unescapeMountPath(path: string): string {
  return path.replace(/\\([0-7]{3})/g, (_, code) => String.fromCharCode(Number.parseInt(code, 8)));
}
