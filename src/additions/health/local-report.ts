// Builds what a member reports about itself: the core's fields (server/member/report.ts), and the
// measurements of the additions. CONTRIBUTING.md has the steps to report a new fact.

import { byteText } from "../../base/byte-text.ts";
import { THRESHOLDS } from "../../base/health-thresholds.ts";
import { labelText, printable } from "../../base/printable.ts";
import { failingTasks } from "../../io/supervise.ts";
import type { AdmissionSubsystem } from "../../server/admission/subsystem.ts";
import type { Lockouts } from "../../server/auth/lockouts.ts";
import type { MemberCore } from "../../server/core.ts";
import type { DiskHealthSubsystem } from "../../server/disk/subsystem.ts";
import type { IntegritySubsystem } from "../../server/integrity/subsystem.ts";
import type { CoreReport } from "../../server/member/report.ts";
import { GUARANTEED_QUOTA_RATIO } from "../../state/accounting/quota.ts";
import type {
  BackupHealth,
  Certificate,
  ClusterEvent,
  MemberReport,
  Resource,
  RestartRisk,
} from "../../wire/generated/messages/quorate.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import { LIVE_DATA_SCOPE } from "../../wire/health-report.ts";
import type { EvictedData } from "../auto-join/evicted-data.ts";
import type { EventLog } from "../usage/event-log.ts";
import type { UsageMonitor } from "../usage/usage-monitor.ts";
import type { FollowerLagMeter } from "./follower-lag.ts";
import type { LinkMonitor } from "./link-monitor.ts";
import { RequestWindow } from "./request-window.ts";
import { evaluateMemory, evaluateResource, type ProcessStats, withoutPaths } from "./resources.ts";
import type { StarvationMeter } from "./starvation-meter.ts";
import type { WaitMonitor } from "./wait-monitor.ts";

/** Inodes rarely run out, so they are reported only from this usage on. */
const MIN_INODE_RATIO = 0.5;

interface LocalReportDeps
  extends Pick<MemberCore, "clock" | "tasks" | "log" | "state" | "metrics"> {
  readonly coreReport: () => CoreReport;
  readonly auth: { readonly lockouts: Pick<Lockouts, "list"> };
  readonly admission: Pick<AdmissionSubsystem, "prefixQuotas" | "memory">;
  readonly diskHealth: Pick<DiskHealthSubsystem, "hang" | "files">;
  readonly integrity: Pick<IntegritySubsystem, "quarantine">;
  readonly usage: Pick<UsageMonitor, "timeSeries" | "currentSizes" | "clients">;
  readonly events: Pick<EventLog, "timesOf" | "list" | "exitReason">;
  readonly waits: Pick<WaitMonitor, "report">;
  readonly links: Pick<LinkMonitor, "report">;
  readonly followerLag: Pick<FollowerLagMeter, "report" | "notReplicatingTo">;
  readonly starvation: Pick<StarvationMeter, "starvedRatio">;
  readonly backups: { health(): BackupHealth } | undefined;
  readonly processStats: (() => ProcessStats) | undefined;
  /** Undefined without --auto-join. */
  readonly evictedData: Pick<EvictedData, "list"> | undefined;
}

export class LocalReport {
  readonly #deps: LocalReportDeps;
  readonly #requestWindow = new RequestWindow();

  constructor(deps: LocalReportDeps) {
    this.#deps = deps;
  }

  /** Samples the cumulative request counts, for the failed-request rate. */
  sampleRequests(): void {
    const { clock, metrics } = this.#deps;
    this.#requestWindow.sample(clock.monotonicMs(), metrics.requests.totals());
  }

  /** Returns what this member reports about itself. */
  report(): MemberReport {
    const { clock, processStats, coreReport, waits, followerLag, backups } = this.#deps;
    const stats = processStats?.();
    const { heaviestWriter } = this.#deps.usage.clients;
    return {
      ...coreReport(),
      supervisor: stats?.supervisor ?? "",
      resources: this.#resources(stats),
      certificates: (stats?.certificates ?? []).map((inUseCertificate) =>
        certificateOf(inUseCertificate, clock.wallMs()),
      ),
      requests: this.#requestWindow.recent(this.#deps.metrics.requests.totals()),
      waits: waits.report(),
      lockedOutClients: this.#deps.auth.lockouts.list(),
      restartRisks: this.#restartRisks(stats),
      recentCrashes: this.#recentCrashes().length,
      trustedCas: stats?.trustedCas ?? [],
      peerPortAdmitsClients:
        stats?.peerPortAdmitsClients === true && this.#deps.state.authStore.isEnabled,
      mostConnectedAddress: stats?.mostConnectedAddress ?? "",
      links: this.#deps.links.report(),
      followerLags: followerLag.report(),
      notReplicatingTo: followerLag.notReplicatingTo(),
      exitReason: this.#deps.events.exitReason,
      failingTasks: failingTasks(this.#deps),
      filesDeleted: this.#areFilesMissing(),
      starvedPercent: Math.floor(100 * this.#deps.starvation.starvedRatio),
      backup: backups?.health(),
      evictedDataPaths: this.#evictedDataPaths(),
      historyAgeMs: this.#historyAgeMs(),
      heaviestWriter: heaviestWriter?.client,
      heaviestWriterBytesPerSecond: heaviestWriter?.bytesPerSecond ?? 0,
      ...this.#history(),
    };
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
    return [...memberResources, ...this.prefixQuotas()];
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

  prefixQuotas(): Resource[] {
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
