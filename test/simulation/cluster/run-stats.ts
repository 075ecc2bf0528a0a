// Aggregates statistics over many runs. Speed is reported as virtual time per CPU time, so that it
// does not depend on other load on the host.

import { coverageText } from "./coverage.ts";
import { VERDICTS } from "./status-oracle.ts";

/** The part of a run's result that a worker process sends to its parent. */
export interface RunSummary {
  readonly seed: number;
  readonly events: number;
  readonly virtualMs: number;
  readonly cpuMs: number;
  readonly counts: readonly (readonly [string, number])[];
  /** `report` has the end of the trace and the command that replays the run. */
  readonly failure?: { readonly rule: string; readonly message: string; readonly report: string };
}

export class RunStats {
  /** The failing seeds, grouped by violated rule. */
  readonly failures: Map<string, number[]> = new Map();
  runs = 0;
  #events = 0;
  #virtualMs = 0;
  #cpuMs = 0;
  readonly #counts = new Map<string, number>();

  /** Adds a run. Returns true if it is the first run to violate its rule. */
  add({ seed, events, virtualMs, cpuMs, counts, failure }: RunSummary): boolean {
    this.runs++;
    this.#events += events;
    this.#virtualMs += virtualMs;
    this.#cpuMs += cpuMs;
    for (const [label, count] of counts) {
      this.#counts.set(label, (this.#counts.get(label) ?? 0) + count);
    }
    if (failure === undefined) return false;
    const seeds = this.failures.get(failure.rule);
    if (seeds !== undefined) seeds.push(seed);
    else this.failures.set(failure.rule, [seed]);
    return seeds === undefined;
  }

  coverageText(): string {
    return coverageText(this.#counts);
  }

  /** Lists how often each kind of error in the log was excused. */
  exemptionsText(): string {
    const used = [...this.#counts].filter(([label]) => label.startsWith("exempt ")).sort();
    const lines = used.map(
      ([label, count]) => `${`${count}`.padStart(9)}  ${label.slice("exempt ".length)}`,
    );
    return [
      `errors in the log that were excused:${lines.length === 0 ? " none" : ""}`,
      ...lines,
    ].join("\n");
  }

  /** Summarizes the verdicts of the status oracle. */
  diagnosisText(): string {
    const counts = VERDICTS.map(
      (verdict) => `${this.#counts.get(`status ${verdict}`) ?? 0} ${verdict}`,
    );
    const [verdicts, alerts] = ["status", "alerts"].map(
      (what) => this.#counts.get(`check ${what} during an outage`) ?? 0,
    );
    return `status: ${counts.join(", ")}\noutages: ${verdicts} verdicts and ${alerts} scrapes checked`;
  }

  text(): string {
    const failed = [...this.failures.values()].reduce((sum, seeds) => sum + seeds.length, 0);
    const rate = (this.#virtualMs / this.#cpuMs).toFixed(0);
    const perSeed = (this.#cpuMs / 1000 / this.runs).toFixed(2);
    const perEvent = ((this.#cpuMs * 1000) / this.#events).toFixed(0);
    const hours = (this.#virtualMs / 3_600_000).toFixed(2);
    return (
      `${failed} of ${this.runs} seeds failed; ${hours} simulated hours, ` +
      `${rate} minutes per CPU minute (${perSeed} s per seed, ${perEvent} µs per event)`
    );
  }
}
