// Collects a member's usage statistics: which clients write, how fast the store grows, and the time
// series for forecasts and charts. Sizes per prefix are tracked by the state machine
// (state/accounting). This module adds everything that depends on a clock.

import { Job } from "../../base/job.ts";
import type { Histogram } from "../../base/metrics.ts";
import type { Clock } from "../../io/io.ts";
import { COLUMNS, Column, MAX_PREFIX_NODES } from "../../state/accounting/prefix-tree.ts";
import type { State } from "../../state/state.ts";
import type { WatchableStore } from "../../state/watch/watchable-store.ts";
import type { Backend } from "../../storage/backend.ts";
import type { Wal } from "../../storage/wal/wal.ts";
import type { MemberOptions } from "../options.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import { ClientActivity } from "./client-activity.ts";
import { NO_REQUESTS, type RequestTotals } from "./request-window.ts";
import { type SizeSample, TimeSeries } from "./time-series.ts";
import { KeySurvey } from "./usage.ts";
import { Writers } from "./writers.ts";

/** How often to check which prefixes have gained keys. */
const COUNT_INTERVAL_MS = 60_000;
/**
 * Minimum time to cache the result of a key scan (usage.ts), because `etcdctl top` polls every
 * second.
 */
const MIN_SURVEY_CACHE_MS = 5000;
/**
 * Larger stores cache the result for longer (a minute per million keys), so that open web consoles
 * cannot keep the member busy. Totals per prefix are not cached.
 */
const SURVEY_CACHE_MS_PER_KEY = 0.06;
const MAX_SURVEY_CACHE_MS = 300_000;
/** Keys to scan per step. This takes about 0.5 ms with a cold CPU cache. */
const SURVEY_STEP_KEYS = 5000;

/** The measurements of the process that are recorded as time series. */
interface ProcessSample {
  readonly rssBytes: number;
  readonly cpuMs: number;
  readonly connections: number;
  readonly longestStepMs: number;
  readonly requests: RequestTotals;
  readonly peerRoundTripSeconds?: readonly Histogram[];
  readonly disks: readonly { readonly usedBytes: number }[];
}

interface UsageMonitorDeps {
  readonly clock: Clock;
  readonly metrics: ServerMetrics;
  readonly options: Pick<MemberOptions, "warningUnaryRequestMs">;
  readonly state: Pick<State, "mvcc">;
  readonly backend: Pick<Backend, "sizeBytes" | "sizeInUseBytes">;
  readonly wal: Pick<Wal, "metrics">;
  readonly watch: Pick<WatchableStore, "eventsSent">;
}

export class UsageMonitor {
  readonly writers: Writers = new Writers();
  readonly timeSeries: TimeSeries = new TimeSeries();
  readonly activity: ClientActivity;
  readonly #deps: UsageMonitorDeps;
  readonly #startedMs: number;
  readonly #createsBefore = new Float64Array(MAX_PREFIX_NODES);
  readonly #intervals = new Uint16Array(MAX_PREFIX_NODES);
  #countedMs = Number.NEGATIVE_INFINITY;
  #survey: { readonly result: KeySurvey; readonly atMs: number } | undefined;
  #surveyWaiters: ((survey: KeySurvey) => void)[] = [];
  #isStopped = false;

  constructor(deps: UsageMonitorDeps) {
    this.#deps = deps;
    this.activity = new ClientActivity(deps.clock, deps.options.warningUnaryRequestMs);
    this.#startedMs = deps.clock.monotonicMs();
  }

  stop(): void {
    this.#isStopped = true;
  }

  get uptimeMs(): number {
    return this.#deps.clock.monotonicMs() - this.#startedMs;
  }

  /** Returns the current sizes for the forecast. */
  now(): SizeSample {
    const { state, backend, clock } = this.#deps;
    const { space } = state.mvcc;
    return {
      atMs: clock.monotonicMs(),
      fileBytes: backend.sizeBytes,
      inUseBytes: backend.sizeInUseBytes,
      liveBytes: space.total(Column.LiveBytes),
      historyBytes: space.total(Column.HistoryBytes),
      revision: state.mvcc.currentRevision,
    };
  }

  /**
   * Returns the number of consecutive minutes in which keys were created directly under a node of
   * the prefix tree.
   */
  readonly intervalsOf = (node: number): number => this.#intervals[node]!;

  /** Calls `done` with a recent scan for the largest and the most frequently written keys. */
  survey(done: (survey: KeySurvey) => void): void {
    const cached = this.#survey;
    const { liveCount } = this.#deps.state.mvcc.index;
    const reuseMs = Math.min(
      MAX_SURVEY_CACHE_MS,
      Math.max(MIN_SURVEY_CACHE_MS, SURVEY_CACHE_MS_PER_KEY * liveCount),
    );
    if (cached !== undefined && this.#deps.clock.monotonicMs() - cached.atMs < reuseMs) {
      done(cached.result);
      return;
    }
    this.#surveyWaiters.push(done);
    if (this.#surveyWaiters.length > 1) return;
    const survey = new KeySurvey(this.#deps.state.mvcc);
    const { clock } = this.#deps;
    const job = { step: () => this.#isStopped || survey.step(SURVEY_STEP_KEYS) };
    clock.jobs.internal.run(job, { operation: "key usage scan", peer: null }, () => {
      if (this.#isStopped) return;
      this.#survey = { result: survey, atMs: clock.monotonicMs() };
      const responses = Job.of(
        this.#surveyWaiters.splice(0).map((task) => () => void task(survey)),
      );
      clock.jobs.internal.run(
        responses,
        { operation: "key usage responses", peer: null },
        () => {},
      );
    });
  }

  /** Appends a sample to the time series. Called about every 10 s. See `Sample` for `isStale`. */
  sample(stats: ProcessSample | undefined, isStale: boolean): void {
    const { state, watch, metrics, wal } = this.#deps;
    const { puts, ranges } = state.mvcc.metrics;
    const { atMs, fileBytes, inUseBytes, liveBytes, historyBytes, revision } = this.now();
    const { rssBytes = -1, cpuMs = -1, connections = -1, longestStepMs = 0 } = stats ?? {};
    const requests = stats?.requests ?? NO_REQUESTS;
    const writes = [...metrics.requestSeconds.family.children()].filter(
      ({ values: [kind, isOk] }) => (kind === "Put" || kind === "Txn") && isOk === "true",
    );
    this.timeSeries.record({
      atMs,
      isStale,
      puts: puts.value,
      reads: ranges.value,
      watch_events: watch.eventsSent,
      rejected: this.writers.rejectedCount,
      revision,
      connections,
      db_size_bytes: fileBytes,
      db_in_use_bytes: inUseBytes,
      live_bytes: liveBytes,
      history_bytes: historyBytes,
      index_bytes: state.mvcc.memoryBytes,
      rss_bytes: rssBytes,
      cpu_percent: cpuMs,
      disk_used_bytes: stats?.disks[0]?.usedBytes ?? -1,
      longest_stall_us: 1000 * longestStepMs,
      leader_changes: metrics.leaderChangesSeen.value,
      requests: requests.reads + requests.writes,
      failed_requests: requests.failedReads + requests.failedWrites,
      latencies: {
        range_p99_us: [metrics.rangeSeconds],
        peer_rtt_p99_us: stats?.peerRoundTripSeconds ?? [],
        put_p99_us: writes.map(({ metric }) => metric),
        wal_fsync_p99_us: [wal.metrics.syncSeconds],
      },
    });
    if (atMs - this.#countedMs >= COUNT_INTERVAL_MS) {
      this.#countedMs = atMs;
      this.#countIntervals();
      this.activity.evictIdle();
    }
  }

  #countIntervals(): void {
    const { counters, idEnd } = this.#deps.state.mvcc.space.tree;
    for (let node = 0; node < idEnd; node++) {
      const creates = counters[node * COLUMNS + Column.Creates]!;
      const grew = creates > this.#createsBefore[node]!;
      this.#intervals[node] = grew ? Math.min(0xffff, this.#intervals[node]! + 1) : 0;
      this.#createsBefore[node] = creates;
    }
  }
}
