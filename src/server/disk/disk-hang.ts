// Detects a hung disk. It runs on the tick timer, because the Ready loop is the first thing that a
// hung disk stops.
//
// Operations are divided into three classes. A class is *waiting* while it has an operation in
// flight and completes none, and the disk is *hung* once a class has waited for its limit:
//
//   WAL writes         small, and every request depends on them       3.5 s
//   database writes    one sync may cover gigabytes, and a member     20 s
//   database reads     keeps serving meanwhile                        20 s
//
// A long job that completes its steps never waits for long, and other directories, such as the one
// for backups, are ignored. Time counts only while this process runs, because a paused process
// has merely not seen its completions yet. An idle member notices a hang at its next write.
//
// A hung member fails its health checks. client-shedding.ts decides whether it also disconnects
// its clients.

import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import type { OperationCounts, TrackedDisk } from "../../io/tracked-disk.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import type { PauseMeter } from "../pause-meter.ts";
import { DATABASE_HANG_MS, RESPONSIVE_RATIO, SUSPECT_MS, WAL_HANG_MS } from "./hang-timings.ts";

/** `longestWaitMs` covers between one and two of these periods. */
const HISTORY_PERIOD_MS: number = 5 * 60_000;

interface DiskHangDeps {
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly log: Logger;
  readonly pauses: Pick<PauseMeter, "runningMs">;
  readonly disk: Pick<TrackedDisk, "activityIn">;
  readonly dataDir: Pick<DataDir, "walDirectory" | "snapDirectory">;
  /** Called after each change of `isHung`. */
  readonly onChange: () => void;
}

export class DiskHang {
  readonly #deps: DiskHangDeps;
  readonly #classes: readonly OperationClass[];
  #periodEndMs = 0;
  #longestInPeriodMs = 0;
  #longestInLastPeriodMs = 0;
  #waitMs = 0;
  #isHung = false;

  constructor(deps: DiskHangDeps) {
    this.#deps = deps;
    const wal = deps.disk.activityIn(deps.dataDir.walDirectory);
    const database = deps.disk.activityIn(deps.dataDir.snapDirectory);
    this.#classes = [
      new OperationClass("WAL write", wal.writes, WAL_HANG_MS),
      new OperationClass("database write", database.writes, DATABASE_HANG_MS),
      new OperationClass("database read", database.reads, DATABASE_HANG_MS),
    ];
  }

  /** The longest current wait, however short. Its resolution is one tick. */
  get waitMs(): number {
    return this.#waitMs;
  }

  /** The longest wait in the last 5 to 10 minutes. */
  get longestWaitMs(): number {
    return Math.max(this.#longestInPeriodMs, this.#longestInLastPeriodMs);
  }

  /**
   * True if the disk may be hung. Work that can be postponed must not create, rename or remove a
   * file then, because those calls are synchronous and would block the whole member.
   */
  get isSuspected(): boolean {
    return this.#waitMs >= SUSPECT_MS;
  }

  /** True if no wait is anywhere near its limit. A large database commit may take seconds. */
  get isResponsive(): boolean {
    return this.#classes.every(({ waitMs, limitMs }) => waitMs < RESPONSIVE_RATIO * limitMs);
  }

  get isHung(): boolean {
    return this.#isHung;
  }

  tick(): void {
    const { clock, pauses } = this.#deps;
    this.#waitMs = 0;
    for (const operations of this.#classes) {
      operations.sample(pauses.runningMs);
      this.#waitMs = Math.max(this.#waitMs, operations.waitMs);
    }
    this.#recordHistory(clock.monotonicMs());
    this.#updateHung();
  }

  #recordHistory(nowMs: number): void {
    if (nowMs >= this.#periodEndMs) {
      this.#periodEndMs = nowMs + HISTORY_PERIOD_MS;
      this.#longestInLastPeriodMs = this.#longestInPeriodMs;
      this.#longestInPeriodMs = 0;
    }
    this.#longestInPeriodMs = Math.max(this.#longestInPeriodMs, this.#waitMs);
  }

  #updateHung(): void {
    const { log, onChange } = this.#deps;
    const hung = this.#classes.find(({ waitMs, limitMs }) => waitMs >= limitMs);
    if (this.#isHung === (hung !== undefined)) return;
    this.#isHung = hung !== undefined;
    if (hung === undefined) log.info("disk has recovered from a hang");
    else {
      const waited = `${Math.round(hung.waitMs)}ms`;
      log.warn("disk is hung", { operation: hung.name, waited });
    }
    onChange();
  }
}

/** Measures how long one class of operations has been waiting. */
class OperationClass {
  readonly name: string;
  readonly limitMs: number;
  waitMs = 0;
  readonly #counts: OperationCounts;
  /** The number of completions at the last sample, or undefined if nothing was in flight. */
  #completedWhileBusy: number | undefined;

  constructor(name: string, counts: OperationCounts, limitMs: number) {
    this.name = name;
    this.#counts = counts;
    this.limitMs = limitMs;
  }

  sample(elapsedMs: number): void {
    const { started, completed } = this.#counts;
    this.waitMs = completed === this.#completedWhileBusy ? this.waitMs + elapsedMs : 0;
    this.#completedWhileBusy = started > completed ? completed : undefined;
  }
}
