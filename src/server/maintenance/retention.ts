// The part of the compaction policy that implements etcd's --auto-compaction-mode and
// --auto-compaction-retention. It only decides; auto-maintenance.ts proposes the compactions.
//
// In periodic mode, one cycle is an hour, or the retention period if that is shorter. The current
// revision is sampled ten times per cycle. The first compaction is due after a full period, and
// later ones once per cycle. For example, with a period of 10 hours, the store is compacted after
// 10 hours to the revision sampled at the start, after 11 hours to the one sampled at 1 hour, and
// so on.
//
// In revision mode with a retention of 1000, the store is compacted every 5 minutes to the current
// revision minus 1000.
//
// A failed compaction is retried at the next interval, with the revision that is due then.
// Followers take samples too, so that a new leader can continue the schedule immediately.

import { formatDurationMs } from "../../base/duration-text.ts";
import type { Fields } from "../../base/log.ts";
import type { AutoCompaction } from "../options.ts";

const HOUR_MS = 3600_000;
const SAMPLES_PER_CYCLE = 10;
const REVISION_INTERVAL_MS = 5 * 60_000;

export class Retention {
  readonly setting: AutoCompaction;
  /** The interval at which the caller must call `sample` and, on the leader, also `dueRevision`. */
  readonly intervalMs: number = REVISION_INTERVAL_MS;
  /** etcd's log fields for the setting. */
  readonly logFields: Fields;
  /** Minimum time between two compactions. */
  readonly #cycleMs: number = 0;
  /** Sampled revisions, oldest first. When the list is full, the first is one period old. */
  readonly #samples: number[] = [];
  readonly #maxSamples: number = 1;
  /** Minimum time until the next compaction: a full period before the first, then one cycle. */
  #waitMs = 0;
  #lastSuccessMs: number;
  #lastRevision = 0;

  constructor(setting: AutoCompaction, nowMs: number) {
    this.setting = setting;
    this.#lastSuccessMs = nowMs;
    if (setting.mode === "revision") {
      this.logFields = { "revision-compaction-retention": setting.retention };
      return;
    }
    const { periodMs } = setting;
    this.logFields = { "compact-period": formatDurationMs(periodMs) };
    this.#cycleMs = Math.min(periodMs, HOUR_MS);
    this.intervalMs = Math.max(1, this.#cycleMs / SAMPLES_PER_CYCLE);
    this.#maxSamples = Math.floor(periodMs / this.intervalMs) + 1;
    this.#waitMs = periodMs;
  }

  sample(currentRevision: number): void {
    this.#samples.push(currentRevision);
    if (this.#samples.length > this.#maxSamples) this.#samples.shift();
  }

  /** Returns the oldest revision that must stay readable, or 0 if all must. */
  oldestRetained(currentRevision: number): number {
    const { setting } = this;
    if (setting.mode === "revision") return Math.max(0, currentRevision - setting.retention);
    return this.#samples.length === this.#maxSamples ? this.#samples[0]! : 0;
  }

  /** Returns the revision to compact now, or undefined if no compaction is due. */
  dueRevision(nowMs: number): number | undefined {
    // Timers may fire slightly early, so allow half an interval of slack.
    const isEarly = nowMs - this.#lastSuccessMs + this.intervalMs / 2 < this.#waitMs;
    // Revision mode keeps only one sample, so in that mode the oldest is also the latest.
    const oldest = this.#samples[0]!;
    const revision = this.setting.mode === "revision" ? this.oldestRetained(oldest) : oldest;
    if (isEarly || revision === 0 || revision === this.#lastRevision) return undefined;
    this.#waitMs = this.#cycleMs;
    return revision;
  }

  /** Records that the revision returned by `dueRevision` was compacted. */
  markCompacted(revision: number, nowMs: number): void {
    this.#lastRevision = revision;
    this.#lastSuccessMs = nowMs;
  }
}
