// Builds the health report of the cluster as this member sees it. It works without a quorum.
//
//   each member's MemberReport ─┐
//   probe results, checksums ───┼─► ClusterObservation ─► symptoms, causes ─► HealthReport
//   alarms, prefix quotas ──────┘
//
// This file only gathers facts, and symptoms.ts and problems.ts interpret them. CONTRIBUTING.md has
// the steps to report a new fact.
//
// Members exchange their reports through cluster/peer-status.ts.

import { byteText } from "../../base/byte-text.ts";
import { ETCD_VERSION, PRODUCT_VERSION } from "../../base/etcd-version.ts";
import { THRESHOLDS } from "../../base/health-thresholds.ts";
import { STEP_US, type Steps } from "../../base/job.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import { maxOf } from "../../base/lists.ts";
import type { Logger } from "../../base/log.ts";
import { labelText, printable } from "../../base/printable.ts";
import type { Clock, Network } from "../../io/io.ts";
import { PeerError } from "../../io/peer-error.ts";
import { failingTasks } from "../../io/supervise.ts";
import { all, race, runJob, sleep, type Task, type TaskScope, waitFor } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import { Column } from "../../state/accounting/prefix-tree.ts";
import { GUARANTEED_QUOTA_RATIO } from "../../state/accounting/quota.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import { checksumText } from "../../storage/checksum.ts";
import { Errors } from "../../wire/errors.ts";
import type {
  BackupHealth,
  Certificate,
  ClusterEvent,
  FollowerLag,
  HealthReport,
  MemberHealth,
  MemberReport,
  Resource,
  RestartRisk,
  Setting,
  Waits,
} from "../../wire/generated/messages/quorate.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import { displayName, LIVE_DATA_SCOPE } from "../../wire/health-report.ts";
import type { RpcError } from "../../wire/status.ts";
import type { AdmissionSubsystem } from "../admission/subsystem.ts";
import type { Lockouts } from "../auth/lockouts.ts";
import type { EvictedData } from "../auto-join/evicted-data.ts";
import {
  MAX_REPORT_GAP_MS,
  type PeerContact,
  type PeerStatus,
  STATUS_TIMEOUT_MS,
} from "../cluster/peer-status.ts";
import { fetchVersions, needsFullStop } from "../cluster/version-monitor.ts";
import type { DiskHealthSubsystem } from "../disk/subsystem.ts";
import type { ComparisonResult } from "../integrity/consistency-check.ts";
import type { IntegritySubsystem } from "../integrity/subsystem.ts";
import type { MaintenanceSubsystem } from "../maintenance/subsystem.ts";
import type { MemberOptions } from "../options.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import type { SnapshotSubsystem } from "../snapshots/subsystem.ts";
import type { EventLog } from "../usage/event-log.ts";
import { RequestWindow } from "../usage/request-window.ts";
import { hasKubernetesKeys, largestPrefixesText } from "../usage/usage.ts";
import type { UsageMonitor } from "../usage/usage-monitor.ts";
import type { Elections } from "./elections.ts";
import type { FollowerLagMeter } from "./follower-lag.ts";
import type { LinkMonitor } from "./link-monitor.ts";
import type { HistoryObservation, SpaceObservation } from "./observation.ts";
import { evaluateCluster } from "./problems.ts";
import { type Audience, redact } from "./redaction.ts";
import { evaluateMemory, evaluateResource, type ProcessStats, withoutPaths } from "./resources.ts";
import { sharedSettings } from "./settings.ts";
import type { StarvationMeter } from "./starvation-meter.ts";
import type { WaitMonitor } from "./wait-monitor.ts";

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
/** Inodes rarely run out, so they are reported only from this usage on. */
const MIN_INODE_RATIO = 0.5;

/** What the report covers. A subsystem's `report` returns its fields of `MemberReport`. */
export interface HealthSources {
  readonly admission: Pick<AdmissionSubsystem, "report" | "prefixQuotas" | "memory" | "budget">;
  readonly diskHealth: Pick<DiskHealthSubsystem, "report" | "hang" | "files">;
  readonly placement: {
    report(): Pick<MemberReport, "leaderPriority" | "gaveUpLeadership" | "failedAsLeaderAgeMs">;
  };
  readonly integrity: Pick<IntegritySubsystem, "report" | "consistency" | "quarantine">;
  readonly snapshots: Pick<SnapshotSubsystem, "report">;
  readonly maintenance: Pick<MaintenanceSubsystem, "report">;
  readonly usage: Pick<
    UsageMonitor,
    "timeSeries" | "currentSizes" | "uptimeMs" | "clients" | "scanTopKeys"
  >;
  readonly events: Pick<EventLog, "timesOf" | "list" | "exitReason">;
  readonly lockouts: Pick<Lockouts, "list">;
  readonly backups: { health(): BackupHealth } | undefined;
  readonly peerStatus: Pick<PeerStatus, "poll" | "lastContact">;
  readonly processStats: (() => ProcessStats) | undefined;
  /** Undefined without --auto-join. */
  readonly evictedData: Pick<EvictedData, "list"> | undefined;
}

interface HealthDeps extends HealthSources {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly network: Pick<Network, "request" | "activeSinceMs">;
  readonly options: MemberOptions;
  readonly memberId: bigint;
  readonly state: State;
  readonly backend: Backend;
  readonly raft: Raft;
  readonly metrics: Pick<ServerMetrics, "requests">;
  readonly waits: Pick<WaitMonitor, "report" | "isCaughtUp">;
  readonly links: Pick<LinkMonitor, "report" | "isResponding">;
  readonly followerLag: Pick<FollowerLagMeter, "report" | "notReplicatingTo">;
  readonly starvation: Pick<StarvationMeter, "starvedRatio">;
  readonly elections: Pick<Elections, "leaderId" | "unplannedCount">;
  /** Random, and different after every startup. */
  readonly instanceId: string;
}

/**
 * A report does not wait longer than this for the scan that finds the key with the most history.
 */
const MAX_KEY_SCAN_WAIT_MS = 250;

/** The results of one round of probes. */
interface Probes {
  readonly startedMs: number;
  /** The commit index at `startedMs`. */
  readonly commitIndex: number;
  readonly responses: ReadonlyMap<bigint, PeerContact | PeerError>;
  readonly comparison: ComparisonResult;
  /** Present while a member cuts the history short. */
  readonly history: HistoryObservation | undefined;
}

interface Waiter {
  readonly audience: Audience;
  readonly done: (report: HealthReport | RpcError) => void;
}

export class Health {
  readonly #settings: Setting[];
  readonly #deps: HealthDeps;
  readonly #requestWindow = new RequestWindow();
  /** Callers that are waiting for the current round of probes. Undefined between rounds. */
  #waiting: Set<Waiter> | undefined;
  /** The versions of members that run Go etcd and therefore send no report. */
  readonly #goEtcdVersions = new KeyedMap<bigint, string>();
  #probes: Probes | undefined;
  readonly #cache = new Map<Audience, { readonly atMs: number; readonly report: HealthReport }>();

  constructor(deps: HealthDeps) {
    this.#deps = deps;
    this.#settings = sharedSettings(deps.options, deps.state.quota.quotaBytes);
  }

  /** Samples the cumulative request counts, for the failed-request rate. */
  sampleRequests(): void {
    const { clock, metrics } = this.#deps;
    this.#requestWindow.sample(clock.monotonicMs(), metrics.requests.totals());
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
    const { clock, raft } = this.#deps;
    const { consistency } = this.#deps.integrity;
    const startedMs = clock.monotonicMs();
    const commitIndex = raft.commit;
    const [responses, comparison] = yield* all([this.#pollPeers(), consistency.compare()]);
    const history = yield* this.#observeHistory(responses);
    const probes = { startedMs, commitIndex, responses, comparison, history };
    this.#probes = probes;
    this.#cache.clear();
    this.#waiting = undefined;
    const label = { operation: "health reports", peer: null };
    yield* runJob(clock.jobs.internal, this.#respondToEach(waiting, probes), label);
  }

  /** Finds out what fills the history, if a member has had to cut it short. */
  *#observeHistory(responses: Probes["responses"]): Task<HistoryObservation | undefined> {
    const { clock, maintenance, usage, state } = this.#deps;
    const peerReports = [...responses.values()].filter(isContact).map(({ report }) => report);
    if (![maintenance.report(), ...peerReports].some((report) => report?.retentionCutShort))
      return undefined;
    let largestKey: HistoryObservation["largestKey"];
    const scanned = waitFor((resume) => {
      usage.scanTopKeys((scan) => {
        largestKey = scan.largestHistory;
        resume();
      });
    });
    yield* race([scanned, sleep(clock, MAX_KEY_SCAN_WAIT_MS)]);
    return {
      largestKey,
      largestPrefixes: largestPrefixesText(state.mvcc.spaceUsage, Column.HistoryBytes),
    };
  }

  /** Responds to one caller per step, so that many callers do not block the event loop. */
  *#respondToEach(waiting: Set<Waiter>, probes: Probes): Steps {
    for (const waiter of waiting) {
      waiting.delete(waiter);
      waiter.done(this.#cachedReport(waiter.audience, probes));
      yield STEP_US;
    }
  }

  /** Polls the peers' status, and the versions of those that run etcd. */
  *#pollPeers(): Task<Probes["responses"]> {
    const { state } = this.#deps;
    const responses = yield* this.#pollStatus();
    const members = state.members.all().filter(({ id }) => {
      const response = responses.get(id);
      return isContact(response) && response.report === undefined;
    });
    const { clusterVersion } = state.members;
    const query = { ...this.#deps, members, clusterVersion, timeoutMs: STATUS_TIMEOUT_MS };
    for (const { id, versions } of yield* fetchVersions(query)) {
      if (versions !== undefined) this.#goEtcdVersions.set(id, versions.etcdserver);
    }
    return responses;
  }

  /**
   * Polls the peers' status. One timeout does not make a peer unreachable if the link probes show
   * that it is merely slow. Its previous response is used instead.
   */
  *#pollStatus(): Task<Probes["responses"]> {
    const { clock, peerStatus, links } = this.#deps;
    const startedMs = clock.monotonicMs();
    // The link probes keep a pooled connection open, and only a new one shows that TLS still works.
    const responses = yield* peerStatus.poll({ bypassesPool: true });
    for (const [id, response] of responses) {
      if (isContact(response) || response.kind !== "timeout") continue;
      const last = peerStatus.lastContact(id);
      const isRecent = last !== undefined && startedMs - last.atMs < MAX_REPORT_GAP_MS;
      if (isRecent && links.isResponding(id, startedMs)) responses.set(id, last);
    }
    return responses;
  }

  /** Returns what this member reports about itself. */
  localReport(): MemberReport {
    const { backend, clock, processStats } = this.#deps;
    const { admission, diskHealth, integrity, snapshots, maintenance } = this.#deps;
    const stats = processStats?.();
    const { heaviestWriter } = this.#deps.usage.clients;
    return {
      version: PRODUCT_VERSION,
      etcdVersion: ETCD_VERSION,
      supervisor: stats?.supervisor ?? "",
      leaderId: this.#deps.elections.leaderId,
      appliedIndex: backend.appliedIndex,
      dbSize: backend.sizeBytes,
      dbSizeInUse: backend.sizeInUseBytes,
      resources: this.#resources(stats),
      certificates: (stats?.certificates ?? []).map((inUseCertificate) =>
        certificateOf(inUseCertificate, clock.wallMs()),
      ),
      requests: this.#requestWindow.recent(this.#deps.metrics.requests.totals()),
      waits: this.waits(),
      lockedOutClients: this.#deps.lockouts.list(),
      restartRisks: this.#restartRisks(stats),
      recentCrashes: this.#recentCrashes().length,
      trustedCas: stats?.trustedCas ?? [],
      peerPortAdmitsClients:
        stats?.peerPortAdmitsClients === true && this.#deps.state.authStore.isEnabled,
      mostConnectedAddress: stats?.mostConnectedAddress ?? "",
      links: this.#deps.links.report(),
      followerLags: this.followerLags(),
      notReplicatingTo: this.#deps.followerLag.notReplicatingTo(),
      exitReason: this.#deps.events.exitReason,
      failingTasks: failingTasks(this.#deps),
      filesDeleted: this.#areFilesMissing(),
      starvedPercent: Math.floor(100 * this.#deps.starvation.starvedRatio),
      backup: this.backup(),
      evictedDataPaths: this.#evictedDataPaths(),
      settings: this.#settings,
      ...admission.report(),
      ...diskHealth.report(),
      ...this.#deps.placement.report(),
      ...integrity.report(),
      ...snapshots.report(),
      ...maintenance.report(),
      historyAgeMs: this.#historyAgeMs(),
      heaviestWriter: heaviestWriter?.client,
      heaviestWriterBytesPerSecond: heaviestWriter?.bytesPerSecond ?? 0,
      ...this.#history(),
    };
  }

  followerLags(): FollowerLag[] {
    return this.#deps.followerLag.report();
  }

  waits(): Waits {
    return this.#deps.waits.report();
  }

  get isCaughtUp(): boolean {
    return this.#deps.waits.isCaughtUp;
  }

  #restartRisks(stats: ProcessStats | undefined): RestartRisk[] {
    // --force-new-cluster has no effect on a member without peers.
    const hasPeers = this.#deps.state.members.all().length > 1;
    return (stats?.restartRisks ?? []).filter(
      ({ kind }) => hasPeers || kind !== "force-new-cluster",
    );
  }

  /** Returns the recent startups that followed a crash, except those before a graceful restart. */
  #recentCrashes(): ClusterEvent[] {
    const { events, clock } = this.#deps;
    const nowMs = Math.round(clock.wallMs());
    const sinceMs = nowMs - 60_000 * THRESHOLDS.recentMinutes;
    const startups = events.list().filter(({ kind }) => kind === "startup");
    return startups
      .slice(startups.findLastIndex(({ failed }) => !failed) + 1)
      .filter(({ unixMs }) => sinceMs < unixMs && unixMs <= nowMs);
  }

  /** Returns this member's resources. Key prefixes and paths appear only with `includeNames`. */
  resources(includeNames: boolean): Resource[] {
    const memberResources = this.#resources(this.#deps.processStats?.());
    if (!includeNames) return withoutPaths(memberResources);
    return [...memberResources, ...this.#prefixQuotas()];
  }

  /** Returns undefined if automatic backups are off. */
  backup(): BackupHealth | undefined {
    return this.#deps.backups?.health();
  }

  #history(): Pick<MemberReport, "repairCount" | "lastRepairAgeMs"> {
    const { events, clock } = this.#deps;
    const nowMs = Math.round(clock.wallMs());
    const repairs = events.timesOf("repair");
    return {
      repairCount: repairs.length,
      lastRepairAgeMs: Math.max(0, nowMs - (repairs.at(-1) ?? nowMs)),
    };
  }

  #areFilesMissing(): boolean {
    const { tasks, diskHealth, integrity } = this.#deps;
    if (diskHealth.files.areDeleted) return true;
    // A shutdown closes the files, and a quarantine sets the database aside.
    if (tasks.isCanceled || integrity.quarantine.phase !== undefined) return false;
    return diskHealth.files.areMissing;
  }

  #evictedDataPaths(): string[] {
    // Listing a directory is synchronous.
    if (this.#deps.diskHealth.hang.isSuspected) return [];
    try {
      return this.#deps.evictedData?.list() ?? [];
    } catch {
      // A member must be able to report its health while its disk is failing.
      return [];
    }
  }

  #cachedReport(audience: Audience, probes: Probes): HealthReport {
    const atMs = this.#deps.clock.monotonicMs();
    let cached = this.#cache.get(audience);
    if (cached === undefined || atMs - cached.atMs >= REPORT_CACHE_MS) {
      cached = { atMs, report: this.#buildReport(audience, probes) };
      this.#cache.set(audience, cached);
    }
    return cached.report;
  }

  #buildReport(audience: Audience, probes: Probes): HealthReport {
    const { state, usage, clock, elections, options, memberId } = this.#deps;
    const { leaderId } = elections;
    const prefixQuotas = this.#prefixQuotas();
    const unixMs = Math.round(clock.wallMs());
    const evaluation = evaluateCluster({
      reporterId: memberId,
      leaderId,
      unixMs,
      uptimeMs: usage.uptimeMs,
      members: this.#members(probes).map((member) => redact(member, audience)),
      isMigratingFrom34: needsFullStop(state.members.clusterVersion),
      isDivergenceDecided: probes.comparison.isDecided,
      // A full quota must raise its alert even for a scraper that may not see the prefix.
      prefixQuotas:
        audience === "admin"
          ? prefixQuotas
          : prefixQuotas.map((quota) => ({ ...quota, scope: "" })),
      alarms: state.alarms.list(AlarmType.NONE), // NONE selects all types.
      space: state.alarms.isActive(AlarmType.NOSPACE) ? this.#space(audience) : undefined,
      history: audience === "admin" ? probes.history : undefined,
      isKubernetes: audience === "admin" && hasKubernetesKeys(state.mvcc.spaceUsage),
      leaderChanges: elections.unplannedCount,
      heartbeatMs: options.tickMs,
    });
    return {
      ...evaluation,
      header: undefined,
      reporterId: memberId,
      leaderId,
      unixMs,
      prefixQuotas: audience === "admin" ? prefixQuotas : [],
      endpoints: [],
      reporterInstance: this.#deps.instanceId,
      autoMaintenance: this.#deps.options.autoMaintenance,
    };
  }

  #members({ startedMs, commitIndex, responses, comparison }: Probes): MemberHealth[] {
    const { state, memberId, clock, peerStatus, raft, network, elections } = this.#deps;
    const records = state.members.all().sort((a, b) => (displayName(a) < displayName(b) ? -1 : 1));
    const local = this.localReport();
    // A lagging follower does not know the cluster's commit index, but its peers have applied more.
    const peerIndexes = [...responses.values()]
      .filter(isContact)
      .map(({ report }) => report?.appliedIndex ?? 0);
    const newestIndex = maxOf(peerIndexes, raft.commit);
    return records.map((record): MemberHealth => {
      const { id, isLearner } = record;
      const isLocal = id === memberId;
      const last = peerStatus.lastContact(id);
      const response = responses.get(id);
      const reachable = isLocal || isContact(response);
      const report = isLocal ? local : last?.report;
      const silentMs = last === undefined ? -1 : Math.round(clock.monotonicMs() - last.atMs);
      // A peer's report can be a second old, and entries committed since then are not its lag.
      const expectedIndex = isLocal ? newestIndex : commitIndex;
      const isStale = report === undefined || (last !== undefined && last.atMs < startedMs);
      const lag = isStale ? this.#matchLag(id) : expectedIndex - report.appliedIndex;
      const sample = comparison.samples.get(id);
      const isDisputed = reachable && report !== undefined && report.disputedBy.length > 0;
      return {
        id,
        name: printable(record.name),
        peerUrls: record.peerUrls.map(printable),
        clientUrls: record.clientUrls.map(printable),
        role: isLearner ? "learner" : id === elections.leaderId ? "leader" : "follower",
        status: "", // Set by `evaluateCluster`.
        reachable,
        probeError: response instanceof PeerError ? printable(response.message) : "",
        probeErrorKind: response instanceof PeerError ? response.kind : "",
        raftConnected: isLocal || network.activeSinceMs(id) !== undefined,
        lastContactMs: isLocal ? 0 : silentMs,
        etcdVersion: printable(report?.etcdVersion ?? this.#goEtcdVersions.get(id) ?? ""),
        raftLag: reachable && lag !== undefined ? Math.max(0, lag) : -1,
        revision: sample?.revision ?? 0,
        checksum: sample === undefined ? "" : checksumText(sample.fingerprint),
        comparedIndex: sample?.index ?? 0,
        // A member's own report of a dispute may be older than a comparison that has decided it.
        diverged: comparison.suspects.has(id) || (isDisputed && !comparison.isDecided),
        report,
      };
    });
  }

  /**
   * Returns the lag of a member that has sent no current report, as the commit index minus the
   * member's Raft match index. Only the leader knows the match index, so other members get
   * undefined.
   */
  #matchLag(id: bigint): number | undefined {
    const { commit, progress } = this.#deps.raft.status();
    const match = progress.get(id)?.match;
    return match === undefined ? undefined : commit - match;
  }

  #resources(stats: ProcessStats | undefined): Resource[] {
    const { timeSeries } = this.#deps.usage;
    const resources = [this.#backendQuota()];
    if (stats === undefined) return resources;
    for (const [at, disk] of stats.disks.entries()) {
      const { path: scope, usedBytes: used, totalBytes: limit, ageMs = 0 } = disk;
      // Only the data directory's file system has a time series.
      const growthPerMs = at === 0 ? timeSeries.trend("disk_used_bytes") : 0;
      resources.push(evaluateResource({ kind: "disk", scope, used, limit, growthPerMs, ageMs }));
      const { inodes } = disk;
      if (
        inodes !== undefined &&
        inodes.limit > 0 &&
        inodes.used >= MIN_INODE_RATIO * inodes.limit
      ) {
        resources.push(
          evaluateResource({ kind: "inodes", scope, unit: "count", ...inodes, ageMs }),
        );
      }
    }
    const memory = this.#deps.admission.memory.stats();
    if (memory !== undefined) {
      // The key index grows steadily, whereas RSS rises and falls with garbage collection.
      resources.push(evaluateMemory(stats.rssBytes, memory, timeSeries.trend("index_bytes")));
    }
    const { connections: used, maxConnections: limit } = stats;
    resources.push(evaluateResource({ kind: "connections", unit: "count", used, limit }));
    return resources;
  }

  #historyAgeMs(): number {
    const { usage, state } = this.#deps;
    const now = usage.currentSizes();
    const sinceMs = usage.timeSeries.endOfRevisionMs(state.mvcc.compactRevision, now);
    return sinceMs === undefined ? 0 : Math.max(1, Math.round(now.atMs - sinceMs));
  }

  #backendQuota(): Resource {
    const { usage, state } = this.#deps;
    const now = usage.currentSizes();
    // If the store gets compacted, history does not accumulate, so project only the live data.
    const isCompacted = !state.quota.countsFile || state.mvcc.compactRevision > 0;
    const growthPerMs = isCompacted
      ? usage.timeSeries.liveBytesPerMs(now)
      : usage.timeSeries.inUseBytesPerMs(now);
    const { countsFile, usedBytes: used, quotaBytes: limit } = state.quota;
    const scope = countsFile ? "" : LIVE_DATA_SCOPE;
    // The write that raises the alarm is rejected, so the usage can stay below the limit.
    const isExhausted =
      state.alarms.isActive(AlarmType.NOSPACE) && used >= GUARANTEED_QUOTA_RATIO * limit;
    const measurement = { kind: "backend-quota", scope, used, limit, growthPerMs } as const;
    return evaluateResource(measurement, isExhausted ? 0 : undefined);
  }

  #space(audience: Audience): SpaceObservation | undefined {
    const { quota, mvcc } = this.#deps.state;
    if (!Number.isFinite(quota.quotaBytes)) return undefined;
    return {
      liveBytes: mvcc.spaceUsage.liveBytes,
      quotaBytes: quota.quotaBytes,
      largestPrefixes:
        audience === "admin" ? largestPrefixesText(mvcc.spaceUsage, Column.LiveBytes) : "",
      reclaimsAutomatically: !quota.countsFile,
    };
  }

  #prefixQuotas(): Resource[] {
    const { prefixQuotas } = this.#deps.admission;
    return prefixQuotas.states.flatMap(({ prefix, quota, tracker }): Resource[] => {
      // A string is the reason why the quota is not enforced.
      if (quota instanceof Error) return [];
      const scope = labelText(byteText(Buffer.from(prefix, "latin1")));
      const evaluate = (measure: "bytes" | "keys", limit: number): Resource[] => {
        if (!Number.isFinite(limit)) return [];
        const used = tracker[measure]();
        const growthPerMs = tracker.growthPerMs(measure, used);
        const unit = measure === "bytes" ? "bytes" : "count";
        return [evaluateResource({ kind: "prefix-quota", scope, unit, used, limit, growthPerMs })];
      };
      return [...evaluate("bytes", quota.maxBytes), ...evaluate("keys", quota.maxKeys)];
    });
  }
}

function certificateOf(inUse: ProcessStats["certificates"][number], nowMs: number): Certificate {
  const { kind, subject, source, expiresUnixMs, renewByUnixMs } = inUse;
  const leftSeconds = (expiresUnixMs - nowMs) / 1000;
  let severity = leftSeconds < THRESHOLDS.certificateCriticalSeconds ? "CRITICAL" : "WARNING";
  // A client's certificate affects only that client, and peers do not verify self-signed ones.
  if (kind === "client" || kind === "self-signed") severity = "NOTICE";
  if (!(nowMs >= renewByUnixMs)) severity = "";
  return { kind, subject: printable(subject), source: printable(source), expiresUnixMs, severity };
}

function isContact(response: PeerContact | PeerError | undefined): response is PeerContact {
  return response !== undefined && !(response instanceof PeerError);
}
