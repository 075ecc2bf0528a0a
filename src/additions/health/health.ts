// Serves the cluster's health report (cluster-report.ts) to the admin API and to scrapes. It works
// without a quorum. Callers share rounds of probes (probes.ts) and recent reports, so that their
// number affects neither the peers nor the event loop.

import { STEP_US, type Steps } from "../../base/job.ts";
import { race, runJob, sleep, type Task, type TaskScope, waitFor } from "../../io/task.ts";
import { Errors } from "../../wire/errors.ts";
import type { HealthReport } from "../../wire/generated/messages/quorate.ts";
import type { RpcError } from "../../wire/status.ts";
import { buildClusterReport, type ClusterReportDeps } from "./cluster-report.ts";
import type { Prober, Probes } from "./probes.ts";
import type { Audience } from "./redaction.ts";

/** How long the results of a round of probes are reused, measured from the start of the round. */
const PROBE_CACHE_MS = 1000;
/** Requests within this time share one report, because 1,000 reports take about 500 ms to build. */
const REPORT_CACHE_MS = 100;
/** Scrapes need no login, so they cause a round of probes at most this often. */
const SCRAPE_PROBE_INTERVAL_MS = 5000;
/** A peer that does not respond must not make this member's scrape time out. */
const MAX_SCRAPE_WAIT_MS = 500;
/** Covers the longest scrape interval that Prometheus supports. */
const MAX_SCRAPED_PROBE_AGE_MS: number = 5 * 60_000;

interface HealthDeps extends ClusterReportDeps {
  readonly tasks: TaskScope;
  readonly prober: Pick<Prober, "probe">;
}

interface Waiter {
  readonly audience: Audience;
  readonly done: (report: HealthReport | RpcError) => void;
}

export class Health {
  readonly #deps: HealthDeps;
  /** Callers that are waiting for the current round of probes. Undefined between rounds. */
  #waiting: Set<Waiter> | undefined;
  #probes: Probes | undefined;
  readonly #cache = new Map<Audience, { readonly atMs: number; readonly report: HealthReport }>();

  constructor(deps: HealthDeps) {
    this.#deps = deps;
  }

  /**
   * Probes all members and calls `done` with the report, whose header is left unset, or with
   * `Errors.Stopped` if the member stops first.
   */
  report(audience: Audience, done: Waiter["done"]): void {
    const { tasks } = this.#deps;
    const latest = this.#probesWithin(PROBE_CACHE_MS);
    if (latest !== undefined) {
      done(this.#cachedReport(audience, latest));
      return;
    }
    if (this.#waiting !== undefined) {
      this.#waiting.add({ audience, done });
      return;
    }
    const waiting = new Set([{ audience, done }]);
    this.#waiting = waiting;
    const rejectRemaining = (): void => {
      if (this.#waiting === waiting) this.#waiting = undefined;
      for (const waiter of waiting) waiter.done(Errors.Stopped);
    };
    tasks.serve("health report", this.#probeAndRespond(waiting), rejectRemaining, undefined);
  }

  /** Refreshes what `scrapedReport` is based on. Probes that take long serve the next scrape. */
  prepareScrape(done: () => void): void {
    const { clock, tasks } = this.#deps;
    if (this.#probesWithin(SCRAPE_PROBE_INTERVAL_MS) !== undefined) {
      done();
      return;
    }
    const probed = waitFor((resume) => this.report("unauthenticated", () => resume()));
    tasks.serve("scrape", race([probed, sleep(clock, MAX_SCRAPE_WAIT_MS)]), done, undefined);
  }

  /** Returns a report from the latest probes, or undefined if there are no recent ones. */
  scrapedReport(audience: Audience): HealthReport | undefined {
    const probes = this.#probesWithin(MAX_SCRAPED_PROBE_AGE_MS);
    return probes && this.#cachedReport(audience, probes);
  }

  #probesWithin(maxAgeMs: number): Probes | undefined {
    const probes = this.#probes;
    const isRecent = probes && this.#deps.clock.monotonicMs() - probes.startedMs < maxAgeMs;
    return isRecent ? probes : undefined;
  }

  /** Removes each caller from `waiting` when it responds to it. */
  *#probeAndRespond(waiting: Set<Waiter>): Task {
    const { clock, prober } = this.#deps;
    const probes = yield* prober.probe();
    this.#probes = probes;
    this.#cache.clear();
    this.#waiting = undefined;
    const label = { operation: "health reports", peer: null };
    yield* runJob(clock.jobs.internal, this.#respondToEach(waiting, probes), label);
  }

  /** Responds to one caller per step, so that many callers do not block the event loop. */
  *#respondToEach(waiting: Set<Waiter>, probes: Probes): Steps {
    for (const waiter of waiting) {
      waiting.delete(waiter);
      waiter.done(this.#cachedReport(waiter.audience, probes));
      yield STEP_US;
    }
  }

  #cachedReport(audience: Audience, probes: Probes): HealthReport {
    const atMs = this.#deps.clock.monotonicMs();
    let cached = this.#cache.get(audience);
    if (cached === undefined || atMs - cached.atMs >= REPORT_CACHE_MS) {
      cached = { atMs, report: buildClusterReport(this.#deps, audience, probes) };
      this.#cache.set(audience, cached);
    }
    return cached.report;
  }
}
