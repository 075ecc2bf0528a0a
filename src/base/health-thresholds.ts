// The thresholds at which a cluster is reported as DEGRADED or CRITICAL. This is their only
// definition: members evaluate them, and `etcdctl status`, the console and alerts show the result.
//
// Memory pressure has no threshold here. Admission control decides when a member is under memory
// pressure, using its own limits (server/admission/memory-admission.ts). Health reports and alerts
// only read that decision.

export const THRESHOLDS = {
  /** Work that waits longer is a symptom. It outlasts an election, and is etcdctl's timeout. */
  maxWaitSeconds: 5,
  /** Above this usage, a burst could exhaust a resource. */
  usageWarningRatio: 0.9,
  /** A resource is projected to run out within 4 days, which covers a long weekend, or in 1 day. */
  exhaustionWarningSeconds: 345_600,
  exhaustionCriticalSeconds: 86_400,
  /** Below this usage, a projection is only a notice, because the growth may be an import. */
  exhaustionMinRatio: 0.5,
  /** 30 days before the expiry, because another team may have to issue the new certificate. */
  certificateWarningSeconds: 2_592_000,
  /** Caps that time at a fraction of the lifetime, because short-lived certificates renew late. */
  certificateWarningRatio: 0.1,
  /** 12 hours before the expiry, a renewal can no longer wait for the next working day. */
  certificateCriticalSeconds: 43_200,
  /** A sustained WAL write latency of etcd's default heartbeat interval. */
  walFsyncWarningSeconds: 0.1,
  /** The period over which lost leaders and the cluster's crashes are counted. */
  recentMinutes: 15,
  leaderChangesNoticeCount: 3,
  restartsWarningCount: 3,
  /** How long a repair is reported, so that one at night is still seen the next day. */
  repairNoticeSeconds: 86_400,
  /** The delayed probes of one peer within a minute. A single outage counts once. */
  linkDisruptionsWarningCount: 2,
  /** etcd's default heartbeat interval. */
  roundTripWarningSeconds: 0.1,
  /** The fraction of the time without a CPU. A busy host stays below it. */
  starvationWarningRatio: 0.15,
  /** etcd logs a warning at the same clock offset. */
  clockSkewWarningSeconds: 1,
  /** The fraction of failed requests. Reads and writes are evaluated separately. */
  failedRequestsWarningRatio: 0.05,
  failedRequestsCriticalRatio: 0.5,
  /** Fewer failures are not reported, because a ratio means little on an idle cluster. */
  failedRequestsMinCount: 10,
} as const;

/** A link or peer is considered down after this time without a response. */
export const SILENCE_LIMIT_MS = 5000;

/** Reports whether a value of `Waits` is long enough to be a symptom. */
export function isLongWait(durationMs: number): boolean {
  return durationMs > 1000 * THRESHOLDS.maxWaitSeconds;
}
