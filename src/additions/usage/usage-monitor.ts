// Collects a member's usage statistics: what clients do, how fast the store grows, and the time
// series for forecasts and charts. Sizes per prefix are tracked by the state machine
// (state/accounting). This module adds everything that depends on a clock.

import { STEP_US, type Steps } from "../../base/job.ts";
import type { Histogram } from "../../base/metrics.ts";
import type { Clock } from "../../io/io.ts";
import { runJob, sleep, type Task, type TaskScope, waitFor } from "../../io/task.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import type { ServerMetrics } from "../../server/server-metrics.ts";
import { COLUMN_COUNT, Column, MAX_PREFIX_NODES } from "../../state/accounting/prefix-tree.ts";
import type { State } from "../../state/state.ts";
import type { WatchableStore } from "../../state/watch/watchable-store.ts";
import type { Backend } from "../../storage/backend.ts";
import type { Wal } from "../../storage/wal/wal.ts";
import type { TimeWindow } from "../../wire/generated/messages/quorate.ts";
import type { ClientActivity } from "./client-activity.ts";
import type { ClientTable } from "./client-table.ts";
import { type SizeSample, TimeSeries } from "./time-series.ts";
import { TopKeysScan } from "./usage.ts";

/** The interval between two samples of the time series. */
const SAMPLE_INTERVAL_MS = 10_000;
/**
 * How long a sample waits for the cluster to confirm that this member is current. It bounds the
 * error of the sample's time, and is below the clock skew that a revert accepts.
 */
const MAX_CONFIRMATION_MS = 500;
/** How often to check which prefixes have gained keys. */
const GROWTH_CHECK_INTERVAL_MS = 60_000;
/**
 * The factor by which the count of lock attempts decays at each check. At a steady rate, the count
 * then equals the attempts of about 10 minutes.
 */
const LOCK_ATTEMPT_DECAY = 0.9;
/**
 * Minimum time to cache the result of a key scan (usage.ts), because `etcdctl top` polls every
 * second.
 */
const MIN_SCAN_CACHE_MS = 5000;
/**
 * For larger stores, the result of a key scan is cached for longer (a minute per million keys and
 * old values), so that open web consoles cannot keep the member busy. Totals per prefix are not
 * cached.
 */
const SCAN_CACHE_MS_PER_KEY = 0.06;
const MAX_SCAN_CACHE_MS = 300_000;

/** The measurements of the process that are recorded as time series. */
interface ProcessSample {
  readonly rssBytes: number;
  readonly cpuMs: number;
  readonly connections: number;
  readonly longestStallMs: number;
  readonly peerRoundTripSeconds?: readonly Histogram[];
  /** The data directory's file system is first. */
  readonly disks: readonly { readonly usedBytes: number }[];
}

interface UsageMonitorDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly metrics: ServerMetrics;
  readonly clients: ClientTable;
  readonly activity: ClientActivity;
  readonly state: Pick<State, "mvcc">;
  readonly backend: Pick<Backend, "sizeBytes" | "sizeInUseBytes">;
  readonly wal: Pick<Wal, "metrics">;
  readonly watch: Pick<WatchableStore, "eventsSent">;
  readonly reads: Pick<ReadBarrier, "readyOrWait">;
  readonly status: { readonly hasActiveLeader: boolean; readonly isJoining: boolean };
  /** If undefined, the resource usage of the process is unknown. */
  readonly processStats: (() => ProcessSample) | undefined;
  /** Called after each sample, for other housekeeping at the same interval. */
  readonly onSample: () => void;
}

export class UsageMonitor {
  readonly clients: ClientTable;
  readonly timeSeries: TimeSeries = new TimeSeries();
  readonly activity: ClientActivity;
  readonly #deps: UsageMonitorDeps;
  readonly #startedMs: number;
  readonly #previousCreates = new Float64Array(MAX_PREFIX_NODES);
  readonly #growthMinutes = new Uint16Array(MAX_PREFIX_NODES);
  /** The part of each node's `Column.LockCreates` that is no longer recent. */
  readonly #oldLockAttempts = new Float64Array(MAX_PREFIX_NODES);
  #isConfirming = false;
  #lastGrowthCheckMs = Number.NEGATIVE_INFINITY;
  #cachedScan: { readonly result: TopKeysScan; readonly atMs: number } | undefined;
  #scanWaiters: ((scan: TopKeysScan) => void)[] = [];

  constructor(deps: UsageMonitorDeps) {
    this.#deps = deps;
    this.clients = deps.clients;
    this.activity = deps.activity;
    this.#startedMs = deps.clock.monotonicMs();
  }

  start(): void {
    this.#deps.tasks.spawn("usage sampling", this.#samplePeriodically());
  }

  get uptimeMs(): number {
    return this.#deps.clock.monotonicMs() - this.#startedMs;
  }

  /** Returns a function that finds the samples between which an applied revision was created. */
  revisionTimes(): (revision: number) => TimeWindow {
    const { clock } = this.#deps;
    const nowMs = clock.monotonicMs();
    const offsetMs = clock.wallMs() - nowMs;
    const samples = this.timeSeries.readings("revision");
    return (revision) => {
      const at = samples.findLastIndex(({ value }) => value < revision);
      return {
        afterUnixMs: at < 0 ? 0 : Math.floor(samples[at]!.atMs + offsetMs),
        beforeUnixMs: Math.ceil((samples[at + 1]?.atMs ?? nowMs) + offsetMs),
      };
    };
  }

  /** Returns the current sizes for the forecast. */
  currentSizes(): SizeSample {
    const { state, backend, clock } = this.#deps;
    const { spaceUsage } = state.mvcc;
    return {
      atMs: clock.monotonicMs(),
      fileBytes: backend.sizeBytes,
      inUseBytes: backend.sizeInUseBytes,
      liveBytes: spaceUsage.liveBytes,
      historyBytes: spaceUsage.historyBytes,
      revision: state.mvcc.currentRevision,
    };
  }

  /**
   * Returns the number of consecutive minutes, up to now, in which keys were created directly under
   * the key prefix that `node` represents (state/accounting/prefix-tree.ts).
   */
  readonly consecutiveGrowthMinutes = (node: number): number => this.#growthMinutes[node]!;

  readonly recentLockAttempts = (node: number): number => {
    const { counters } = this.#deps.state.mvcc.spaceUsage.tree;
    return counters[node * COLUMN_COUNT + Column.LockCreates]! - this.#oldLockAttempts[node]!;
  };

  /** Calls `done` with a recent scan for the largest and the most frequently written keys. */
  scanTopKeys(done: (scan: TopKeysScan) => void): void {
    const cached = this.#cachedScan;
    const { index, spaceUsage } = this.#deps.state.mvcc;
    const recordCount = index.liveCount + spaceUsage.historyRecords;
    const reuseMs = Math.min(
      MAX_SCAN_CACHE_MS,
      Math.max(MIN_SCAN_CACHE_MS, SCAN_CACHE_MS_PER_KEY * recordCount),
    );
    if (cached !== undefined && this.#deps.clock.monotonicMs() - cached.atMs < reuseMs) {
      done(cached.result);
      return;
    }
    this.#scanWaiters.push(done);
    if (this.#scanWaiters.length === 1) this.#deps.tasks.spawn("key usage scan", this.#scan());
  }

  *#scan(): Task {
    const { clock, state } = this.#deps;
    const scan = new TopKeysScan(state.mvcc);
    yield* runJob(clock.jobs.internal, scan.run(), { operation: "key usage scan", peer: null });
    this.#cachedScan = { result: scan, atMs: clock.monotonicMs() };
    const responses = respondToEach(this.#scanWaiters.splice(0), scan);
    yield* runJob(clock.jobs.internal, responses, { operation: "key usage responses", peer: null });
  }

  *#samplePeriodically(): Task {
    const { clock, processStats, onSample } = this.#deps;
    for (;;) {
      const isCurrent = yield* this.#confirmCurrent();
      this.#sample(processStats?.(), isCurrent);
      onSample();
      yield* sleep(clock, SAMPLE_INTERVAL_MS);
    }
  }

  /**
   * Reports whether this member has applied everything that the cluster has committed. A member
   * can lag although it hears from the leader, and its revision would then date writes too late.
   */
  #confirmCurrent(): Task<boolean> {
    const { clock, reads, status } = this.#deps;
    return waitFor((resume) => {
      // A read cannot be canceled, so a member that stays behind must not queue one per sample.
      if (!status.hasActiveLeader || this.#isConfirming) return resume(false);
      const deadlineMs = clock.monotonicMs() + MAX_CONFIRMATION_MS;
      const timer = clock.after(MAX_CONFIRMATION_MS, () => resume(false));
      const finish = (isConfirmed: boolean): void => {
        this.#isConfirming = false;
        timer.cancel();
        resume(isConfirmed && clock.monotonicMs() <= deadlineMs);
      };
      this.#isConfirming = true;
      if (reads.readyOrWait({ ready: () => finish(true), fail: () => finish(false) })) finish(true);
      return () => timer.cancel();
    });
  }

  #sample(stats: ProcessSample | undefined, isCurrent: boolean): void {
    const { status, state, watch, metrics, wal } = this.#deps;
    const { puts, ranges } = state.mvcc.metrics;
    const { atMs, fileBytes, inUseBytes, liveBytes, historyBytes, revision } = this.currentSizes();
    // -1 means that the measurement is not available.
    const { rssBytes = -1, cpuMs = -1, connections = -1, longestStallMs = 0 } = stats ?? {};
    const requests = metrics.requests.totals();
    const writes = [...metrics.requestSeconds.family.children()].filter(
      ({ values: [kind, isOk] }) => (kind === "Put" || kind === "Txn") && isOk === "true",
    );
    this.timeSeries.record({
      atMs,
      isStale: !status.hasActiveLeader || status.isJoining,
      puts: puts.value,
      reads: ranges.value,
      watch_events: watch.eventsSent,
      rejected: this.clients.rejectedWrites,
      revision: isCurrent ? revision : -1,
      connections,
      db_size_bytes: fileBytes,
      db_in_use_bytes: inUseBytes,
      live_bytes: liveBytes,
      history_bytes: historyBytes,
      index_bytes: state.mvcc.indexBytes,
      rss_bytes: rssBytes,
      // Cumulative CPU time. The time series stores its increase as a percentage of elapsed time.
      cpu_percent: cpuMs,
      disk_used_bytes: stats?.disks[0]?.usedBytes ?? -1,
      longest_stall_us: 1000 * longestStallMs,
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
    if (atMs - this.#lastGrowthCheckMs >= GROWTH_CHECK_INTERVAL_MS) {
      this.#lastGrowthCheckMs = atMs;
      this.#updatePrefixTrends();
    }
    this.clients.decayWriters(atMs);
    this.clients.evictIdleReaders();
  }

  #updatePrefixTrends(): void {
    const { counters, nodeIdLimit } = this.#deps.state.mvcc.spaceUsage.tree;
    for (let node = 0; node < nodeIdLimit; node++) {
      const creates = counters[node * COLUMN_COUNT + Column.Creates]!;
      const grew = creates > this.#previousCreates[node]!;
      this.#growthMinutes[node] = grew ? Math.min(0xffff, this.#growthMinutes[node]! + 1) : 0;
      this.#previousCreates[node] = creates;
      // The count is negative if the node has been reused for another prefix.
      const attempts = this.recentLockAttempts(node);
      this.#oldLockAttempts[node]! += attempts - LOCK_ATTEMPT_DECAY * Math.max(0, attempts);
    }
  }
}

/** Calls one waiter per step. */
function* respondToEach(
  waiters: readonly ((scan: TopKeysScan) => void)[],
  scan: TopKeysScan,
): Steps {
  for (const waiter of waiters) {
    waiter(scan);
    yield STEP_US;
  }
}
