// The finite resources of a member (backend quota, disk, memory, connections, prefix quotas): how
// much of each is used, when it is projected to run out, and how severe that is.

import { THRESHOLDS } from "../../base/health-thresholds.ts";
import type { Histogram } from "../../base/metrics.ts";
import type { MemoryStats } from "../../server/admission/memory-admission.ts";
import type { Resource, RestartRisk, TrustedCa } from "../../wire/generated/messages/quorate.ts";
import type { ResourceKind, Severity } from "../../wire/problem-table.ts";
import { timeToLimitMs } from "../usage/usage.ts";

/** Measurements of the process and its host. Absent in the simulator unless a test injects them. */
export interface ProcessStats {
  /** CPU time since startup. */
  readonly cpuMs: number;
  /** The longest event-loop stall in the last one to two minutes. */
  readonly longestStallMs: number;
  readonly rssBytes: number;
  readonly connections: number;
  readonly maxConnections: number;
  /** The client address that has the most connections. */
  readonly mostConnectedAddress?: string;
  /** Each file system that the member writes to, starting with the data directory's. */
  readonly disks: readonly DiskUsage[];
  readonly certificates: readonly CertificateInUse[];
  readonly restartRisks: readonly RestartRisk[];
  readonly trustedCas?: TrustedCa[];
  /** True if every client certificate is also accepted on the peer port. */
  readonly peerPortAdmitsClients?: boolean;
  /** The round-trip times of the probes that this member sends, with one histogram per peer. */
  readonly peerRoundTripSeconds?: readonly Histogram[];
  /** See `MemberReport.supervisor` in proto/quorate.proto. */
  readonly supervisor: string;
}

interface DiskUsage {
  readonly path: string;
  readonly usedBytes: number;
  readonly totalBytes: number;
  /** The limit is 0 if the file system has no fixed number of inodes. */
  readonly inodes?: { readonly used: number; readonly limit: number };
  /** Time since the measurement, which grows while the file system hangs. Default: 0. */
  readonly ageMs?: number;
}

/** See `Certificate` in proto/quorate.proto. */
interface CertificateInUse {
  readonly kind: "member" | "self-signed" | "ca" | "client";
  readonly subject: string;
  readonly source: string;
  readonly expiresUnixMs: number;
  readonly renewByUnixMs: number;
}

/** A usage measurement. See `Resource` for the meaning of `kind`, `scope` and `limit`. */
interface Measurement {
  readonly kind: ResourceKind;
  readonly scope?: string;
  readonly unit?: "bytes" | "count";
  readonly used: number;
  /** Infinity if there is no limit. */
  readonly limit: number;
  /** Omitted if usage does not grow steadily. */
  readonly growthPerMs?: number;
  /** Omitted if `used` is current. */
  readonly ageMs?: number;
}

/** Replaces the paths of disks, for a caller who may not know where the data and backups are. */
export function withoutPaths(resources: readonly Resource[]): Resource[] {
  const paths = resources.filter(({ kind }) => kind === "disk").map(({ scope }) => scope);
  return resources.map((resource) => {
    const at = paths.indexOf(resource.scope);
    if (at < 0) return resource;
    return { ...resource, scope: at === 0 ? "(data directory)" : `(file system ${at + 1})` };
  });
}

/** Trends are measured over at most a day, so projections beyond a year are noise. */
const MAX_PROJECTION_MS: number = 365 * 24 * 3600_000;

/** Returns the projected time until `used` reaches `limit`, or -1 if not within a year. */
function projectExhaustionMs(used: number, growthPerMs: number, limit: number): number {
  const leftMs = timeToLimitMs(used, growthPerMs, limit);
  return leftMs > MAX_PROJECTION_MS ? -1 : leftMs;
}

function severityOf({ kind, used, limit }: Measurement, exhaustedInMs: number): Severity | "" {
  const isWithin = (seconds: number): boolean =>
    exhaustedInMs >= 0 && exhaustedInMs < 1000 * seconds;
  const isNearlyFull = used >= THRESHOLDS.usageWarningRatio * limit;
  if (!isNearlyFull && !isWithin(THRESHOLDS.exhaustionWarningSeconds)) return "";
  // A full prefix affects only its own clients, which is what its quota is for.
  if (kind === "prefix-quota" || used < THRESHOLDS.exhaustionMinRatio * limit) return "NOTICE";
  return isWithin(THRESHOLDS.exhaustionCriticalSeconds) ? "CRITICAL" : "WARNING";
}

/** Evaluates a measurement against the thresholds. */
export function evaluateResource(
  measurement: Measurement,
  exhaustedInMs: number = projectExhaustionMs(
    measurement.used,
    measurement.growthPerMs ?? 0,
    measurement.limit,
  ),
): Resource {
  const { kind, scope = "", unit = "bytes", used, limit, ageMs = 0 } = measurement;
  return {
    kind,
    scope,
    unit,
    used: Math.round(used),
    limit: Number.isFinite(limit) ? Math.round(limit) : 0,
    ageMs: Math.round(ageMs),
    exhaustedInMs,
    severity: severityOf(measurement, exhaustedInMs),
  };
}

/**
 * Reports memory as RSS against the limit of the cgroup or host, so that it matches `top` and
 * `kubectl top`. The member starts rejecting writes of new keys well before that limit, so the
 * projected time and the severity refer to the point at which those rejections start.
 */
export function evaluateMemory(
  rssBytes: number,
  stats: MemoryStats,
  growthPerMs: number,
): Resource {
  const { limitBytes, headroomBytes, pressure } = stats;
  // The headroom is how much more the process can allocate before new keys are rejected. If it is
  // negative but `pressure` does not report a shortage, the excess is garbage that has not been
  // collected yet, so no exhaustion is projected (-1).
  const exhaustedInMs = headroomBytes > 0 ? projectExhaustionMs(0, growthPerMs, headroomBytes) : -1;
  const measurement = { kind: "memory", used: rssBytes, limit: limitBytes } as const;
  const resource = evaluateResource(measurement, pressure === "exhausted" ? 0 : exhaustedInMs);
  if (pressure === "exhausted") resource.severity = "CRITICAL";
  if (pressure === "high" && resource.severity !== "CRITICAL") resource.severity = "WARNING";
  return resource;
}
