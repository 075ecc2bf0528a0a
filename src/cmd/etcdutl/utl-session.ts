// The context of one etcdutl command: its console, global flags, disk and clock.

import type { Logger } from "../../base/log.ts";
import type { Flag, FlagSet } from "../../cli/flag-set.ts";
import { encodeConsole, lineLogger } from "../../cli/zap.ts";
import { type Clock, type Disk, delay } from "../../io/io.ts";
import { Backend } from "../../storage/backend.ts";
import { openDatabase } from "../../storage/backup/backup.ts";
import { memberPaths } from "../../storage/data-dir.ts";
import { DatabaseCorruptedError, DatabaseLockedError, type Store } from "../../storage/store.ts";
import type { Console } from "../common/console.ts";
import { Exit } from "../common/exit.ts";
import { openSnapshot } from "../common/open-snapshot.ts";
import { parseFormat, render, type View } from "../common/printers.ts";

export interface UtlDeps {
  readonly console: Console;
  readonly disk: Disk;
  readonly clock: Clock;
}

export interface UtlGlobals {
  readonly flags: FlagSet;
  readonly timeoutNs: Flag<number>;
  readonly writeOut: Flag<string>;
}

/** The polling interval for a locked file. Each attempt to take the lock may spawn a process. */
const LOCK_RETRY_MS = 100;
/**
 * The exit code if a database cannot be opened. etcd's etcdutl panics in that case, and a Go panic
 * exits with 2.
 */
export const PANIC_EXIT_CODE = 2;
/** Batch limits high enough that all of a command's changes go into one commit. */
const BATCH_LIMITS = { batchIntervalMs: 60_000, batchLimit: 1_000_000 };

export class UtlSession {
  readonly deps: UtlDeps;
  readonly log: Logger;
  readonly #globals: UtlGlobals;

  constructor(deps: UtlDeps, globals: UtlGlobals) {
    this.deps = deps;
    this.log = lineLogger((level, logger, message, fields) => {
      const wallMs = Date.now();
      const time = new Date(wallMs).toISOString().replace(/\.\d+Z$/, "Z");
      const line = { level, wallMs, logger, caller: "etcdutl", message, fields };
      deps.console.err(encodeConsole(line, time));
    });
    this.#globals = globals;
  }

  print(text: string): void {
    this.deps.console.out(text);
  }

  /** @throws Exit if the output format is unknown */
  checkOutputFormat(): void {
    parseFormat(this.#globals.writeOut.value);
  }

  /** Prints a result. @throws Exit when it does not support the requested format */
  show(view: View): void {
    const format = parseFormat(this.#globals.writeOut.value);
    this.deps.console.out(render(view, { format, hex: false }));
  }

  /** @throws Exit with etcd's error message if the path does not exist */
  checkExists(path: string, wrapMessage: (reason: string) => string = (reason) => reason): void {
    if (this.deps.disk.exists(path)) return;
    throw new Exit(1, wrapMessage(`stat ${path}: ${this.#statErrorText(path)}`));
  }

  /** Opens a database or a snapshot, which may be compressed, read-only under a shared lock. */
  async openReadOnly(path: string): Promise<Store> {
    const file = await openSnapshot(this.deps.disk, path);
    try {
      await this.#waitForLock(path, () => file.tryLock("shared"));
      return openDatabase(file);
    } catch (error) {
      file.close();
      throw error;
    }
  }

  /** Waits until no member has the database open, if it exists. @throws Exit after --timeout */
  async awaitUnlocked(path: string): Promise<void> {
    if (!this.deps.disk.exists(path)) return;
    const file = this.deps.disk.open(path, { mode: "read" });
    try {
      await this.#waitForLock(path, () => file.tryLock("shared"));
    } finally {
      file.close();
    }
  }

  /** Opens a member's database for writing. @throws Exit if it stays locked or is corrupted */
  async openToWrite(dataDir: string): Promise<Backend> {
    const directories = { dataDir, walDir: undefined };
    const path = memberPaths(directories).database;
    const { disk, clock } = this.deps;
    const common = { disk, clock, path, log: this.log };
    let backend: Backend | undefined;
    try {
      await this.#waitForLock(path, () => {
        try {
          backend = Backend.open({ ...common, ...BATCH_LIMITS, onFatal: rethrow });
          return true;
        } catch (error) {
          if (error instanceof DatabaseLockedError) return false;
          throw error;
        }
      });
      return backend!;
    } catch (error) {
      backend?.close(() => {});
      if (!(error instanceof DatabaseCorruptedError)) throw error;
      throw new Exit(PANIC_EXIT_CODE, `failed to open database: ${error.message}`);
    }
  }

  async #waitForLock(path: string, attempt: () => boolean): Promise<void> {
    const { clock } = this.deps;
    const limitMs = this.#globals.timeoutNs.value / 1e6;
    const startMs = clock.monotonicMs();
    while (!attempt()) {
      if (limitMs > 0 && clock.monotonicMs() - startMs >= limitMs) {
        const what = `cannot lock ${path}: another process has it open`;
        throw new Exit(PANIC_EXIT_CODE, `failed to open database: timeout: ${what}`);
      }
      await delay(clock, LOCK_RETRY_MS);
    }
  }

  #statErrorText(path: string): string {
    const { disk } = this.deps;
    for (let end = path.lastIndexOf("/"); end > 0; end = path.lastIndexOf("/", end - 1)) {
      const parent = path.slice(0, end);
      if (!disk.exists(parent)) continue;
      return disk.isDirectory(parent) ? "no such file or directory" : "not a directory";
    }
    return "no such file or directory";
  }
}

/** Aborts the command after a failed write. */
function rethrow(error: Error): never {
  throw error;
}

/** Returns a validator that reports missing required flags with cobra's error message. */
export function requireFlags(
  ...names: readonly string[]
): (args: readonly string[], flags: FlagSet) => string | undefined {
  return (_args, flags) => {
    const missing = names.filter((name) => flags.lookup(name)?.changed !== true);
    if (missing.length === 0) return undefined;
    return `required flag(s) ${missing.map((name) => `"${name}"`).join(", ")} not set`;
  };
}
