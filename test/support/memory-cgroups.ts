// Runs members in memory cgroups. A cgroup's limit also covers the page cache, as in a container.

import { existsSync, mkdirSync, readFileSync, rmdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";

let createdCount = 0;

export class MemoryCgroup {
  readonly #path: string;

  /** Reports whether this process can create memory cgroups, which usually requires root. */
  static isAvailable(): boolean {
    try {
      new MemoryCgroup(1 << 30).remove();
      return true;
    } catch {
      return false;
    }
  }

  /** @throws Error without permission, or without a memory controller */
  constructor(limitBytes: number) {
    const v1Group = /^\d+:memory:(.*)$/m.exec(readFileSync("/proc/self/cgroup", "utf8"))?.[1];
    // In v2, only the root may have both processes and children with limits.
    const parent = v1Group === undefined ? "/sys/fs/cgroup" : `/sys/fs/cgroup/memory${v1Group}`;
    this.#path = join(parent, `quorate-test-${process.pid}-${createdCount++}`);
    mkdirSync(this.#path);
    const file = join(this.#path, v1Group === undefined ? "memory.max" : "memory.limit_in_bytes");
    if (!existsSync(file)) {
      this.remove();
      throw new Error(`${parent} has no memory controller`);
    }
    writeFileSync(file, String(limitBytes));
  }

  /**
   * A command prefix that joins the cgroup first. Moving a running process would leave the memory
   * that it already has outside the limit.
   */
  get launcher(): string[] {
    return ["sh", "-c", 'echo $$ >"$0/cgroup.procs" && exec "$@"', this.#path];
  }

  /** Call this after its processes have exited. */
  remove(): void {
    rmdirSync(this.#path);
  }
}
