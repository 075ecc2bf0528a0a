// Runs members under a container's resource limits, with cgroups v1 or v2.

import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";

export interface ResourceLimits {
  /** Includes the page cache. */
  readonly memoryBytes?: number | undefined;
  /** Enforced in the kernel's default period of 100 ms. */
  readonly millicores?: number | undefined;
}

type Setting = readonly [file: string, value: number];

let createdCount = 0;

export class Cgroup {
  readonly #name = `quorate-test-${process.pid}-${createdCount++}`;
  /** In v1, each controller has its own hierarchy. */
  readonly #paths = new Set<string>();

  /** Reports whether this process can create memory cgroups, which usually requires root. */
  static isAvailable(): boolean {
    try {
      new Cgroup({ memoryBytes: 1 << 30 }).remove();
      return true;
    } catch {
      return false;
    }
  }

  /** @throws Error without permission, or without a controller that a limit needs */
  constructor({ memoryBytes, millicores }: ResourceLimits) {
    if (memoryBytes !== undefined) {
      this.#set("memory", ["memory.limit_in_bytes", memoryBytes], ["memory.max", memoryBytes]);
    }
    if (millicores !== undefined) {
      this.#set("cpu", ["cpu.cfs_quota_us", 100 * millicores], ["cpu.max", 100 * millicores]);
      // With 20 times the default weight, the member gets its whole quota even on a busy host.
      this.#set("cpu", ["cpu.shares", 20 * 1024], ["cpu.weight", 20 * 100]);
    }
  }

  /**
   * A command prefix that joins the cgroup first. Moving a running process would leave the memory
   * that it already has outside the limit.
   */
  get launcher(): string[] {
    const script = 'echo $$ >"$0/cgroup.procs" && exec "$@"';
    return [...this.#paths].flatMap((path) => ["/bin/sh", "-c", script, path]);
  }

  /** Call this after its processes have exited. */
  remove(): void {
    for (const path of this.#paths) rmdirSync(path);
    this.#paths.clear();
  }

  #set(controller: string, v1: Setting, v2: Setting): void {
    const v1Line = new RegExp(`^\\d+:[^:]*\\b${controller}\\b[^:]*:(.*)$`, "m");
    const v1Group = v1Line.exec(readFileSync("/proc/self/cgroup", "utf8"))?.[1];
    // In v2, only the root may have both processes and children with limits.
    const parent = join("/sys/fs/cgroup", v1Group === undefined ? "" : controller + v1Group);
    const path = join(parent, this.#name);
    if (!this.#paths.has(path)) mkdirSync(path);
    this.#paths.add(path);
    const [file, value] = v1Group === undefined ? v2 : v1;
    if (!existsSync(join(path, file))) {
      this.remove();
      throw new Error(`${parent} has no ${controller} controller`);
    }
    writeFileSync(join(path, file), String(value));
  }
}
