// Finds the amount of memory at which the kernel OOM-kills this process.
//
// `process.constrainedMemory()` is unsuitable. It returns a soft limit if that is lower
// (memory.soft_limit_in_bytes, memory.high), and it misses limits on ancestor cgroups, such as a
// systemd slice. Source: the kernel's admin guide, cgroup-v1/memory.rst and cgroup-v2.rst.

import { totalmem } from "node:os";
import { dirname, join, relative } from "node:path/posix";
import { readOrEmpty } from "./read-or-empty.ts";

/** Returns the content of a file, or "" if it cannot be read. */
type ReadText = (path: string) => string;

let cachedLimitFiles: readonly string[] | undefined;

/**
 * Returns the memory of the host in bytes, or the lowest hard cgroup limit if that is less. The
 * limits are read on each call, because containers can be resized in place.
 */
export function memoryLimitBytes(): number {
  cachedLimitFiles ??= findLimitFiles(readOrEmpty);
  return Math.min(totalmem(), lowestLimitBytes(cachedLimitFiles, readOrEmpty));
}

/** Returns the files that hold the hard limits of this process's cgroup and its ancestors. */
export function findLimitFiles(read: ReadText): string[] {
  const groups = read("/proc/self/cgroup");
  // A host may use both cgroup v1 and v2. If a v1 line lists the memory controller, v1 applies.
  const v1Group = /^\d+:(?:[^:]*,)?memory(?:,[^:]*)?:(.*)$/m.exec(groups)?.[1];
  const group = v1Group ?? /^0::(.*)$/m.exec(groups)?.[1];
  if (group === undefined) return [];
  const fileSystem = v1Group === undefined ? / - cgroup2 / : / - cgroup \S+ (\S*,)?memory(,|$)/;
  const mounts = read("/proc/self/mountinfo").split("\n");
  const files = new Set<string>();
  for (const mount of mounts.filter((line) => fileSystem.test(line))) {
    // A container often mounts only its own subtree of the cgroup hierarchy, so the cgroup's path
    // must be made relative to the root of that subtree.
    const [root = "/", mountPoint = ""] = mount.split(" ").slice(3, 5).map(unescapeMountPath);
    const inside = relative(root, group);
    if (inside.startsWith("..")) continue;
    // In v1, memory.stat also reports the limit inherited from ancestors that are not mounted.
    if (v1Group !== undefined) files.add(join(mountPoint, inside, "memory.stat"));
    const name = v1Group === undefined ? "memory.max" : "memory.limit_in_bytes";
    for (let path = `/${inside}`; ; path = dirname(path)) {
      files.add(join(mountPoint, path, name));
      if (path === "/") break;
    }
  }
  return [...files];
}

/** Returns the lowest limit in the files from `findLimitFiles`, or Infinity if there is none. */
export function lowestLimitBytes(files: readonly string[], read: ReadText): number {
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
