// The thresholds at which a cluster is reported as DEGRADED or CRITICAL. This is their only
// definition: the server evaluates them, `etcdctl status` and the console display the result, and
// test/integration/operate/alerts.test.ts generates the numbers in deploy/alerts.yml from them.
//
// Memory pressure has no threshold here. Admission control decides when a member is under memory
// pressure, using its own limits (server/admission/memory-admission.ts). Health reports and alerts
// only read that decision.

const HOUR_SECONDS = 3600;
const DAY_SECONDS = 24 * HOUR_SECONDS;

interface HealthThresholds {
  /**
   * How long commits, applies, reads or writes may wait or fail before that is a symptom. It
   * outlasts an election, and equals etcdctl's default timeout.
   */
  readonly maxWaitSeconds: number;
  /** The usage ratio that triggers a warning, because a burst could exhaust the resource. */
  readonly usageWarningRatio: number;
  /**
   * Triggers a warning if a resource is projected to run out within this time. The value is long
   * enough to cover a long weekend.
   */
  readonly exhaustionWarningSeconds: number;
  /**
   * The status is critical if a resource is projected to run out within this time, and its usage is
   * above `exhaustionMinRatio`.
   */
  readonly exhaustionCriticalSeconds: number;
  /**
   * Projected exhaustion is only a notice below this usage, so that a short burst, such as an
   * import into an empty store, does not alert anyone.
   */
  readonly exhaustionMinRatio: number;
  /**
   * The remaining certificate lifetime that triggers a warning. It is long because another team may
   * have to issue the new certificate.
   */
  readonly certificateWarningSeconds: number;
  /**
   * The remaining certificate lifetime that is critical, because renewal can no longer wait for the
   * next working day.
   */
  readonly certificateCriticalSeconds: number;
  /**
   * The follower lag that triggers a warning. A follower needs about a second to catch up by this
   * many entries.
   */
  readonly raftLagWarningEntries: number;
  /**
   * The sustained WAL write latency that triggers a warning. It equals etcd's default heartbeat
   * interval.
   */
  readonly walFsyncWarningSeconds: number;
  /** Triggers a warning if the longest recent event-loop stall stays above this duration. */
  readonly stallWarningSeconds: number;
  /**
   * More than this number of leader changes within `leaderChangesWindowMinutes` is a notice.
   * The health report does not count leadership transfers.
   */
  readonly leaderChangesNoticeCount: number;
  readonly leaderChangesWindowMinutes: number;
  /**
   * More than this number of crashes in the cluster within `restartsWindowMinutes` triggers a
   * warning for each member that has crashed more than once.
   */
  readonly restartsWarningCount: number;
  readonly restartsWindowMinutes: number;
  /** How long a repair is reported, so that one at night is still seen the next day. */
  readonly repairNoticeSeconds: number;
  /**
   * More than this number of delayed probes of one peer within a minute triggers a warning. A
   * single outage counts once.
   */
  readonly linkDisruptionsWarningCount: number;
  /** The round-trip time that triggers a warning. It equals etcd's default heartbeat interval. */
  readonly roundTripWarningSeconds: number;
  /** The fraction of the time without a CPU that triggers a warning. A busy host stays below it. */
  readonly starvationWarningRatio: number;
  /** The clock offset that triggers a warning. etcd logs a warning at the same offset. */
  readonly clockSkewWarningSeconds: number;
  /** Thresholds for the fraction of failed requests. Reads and writes are evaluated separately. */
  readonly failedRequestsWarningRatio: number;
  readonly failedRequestsCriticalRatio: number;
  /**
   * Failed requests are reported only if there are at least this many, because a ratio means little
   * on an idle cluster.
   */
  readonly failedRequestsMinCount: number;
}

export const THRESHOLDS: HealthThresholds = {
  maxWaitSeconds: 5,
  usageWarningRatio: 0.9,
  exhaustionWarningSeconds: 4 * DAY_SECONDS,
  exhaustionCriticalSeconds: DAY_SECONDS,
  exhaustionMinRatio: 0.5,
  certificateWarningSeconds: 30 * DAY_SECONDS,
  certificateCriticalSeconds: 12 * HOUR_SECONDS,
  raftLagWarningEntries: 10_000,
  walFsyncWarningSeconds: 0.1,
  stallWarningSeconds: 0.25,
  leaderChangesNoticeCount: 3,
  leaderChangesWindowMinutes: 15,
  restartsWarningCount: 3,
  restartsWindowMinutes: 15,
  repairNoticeSeconds: DAY_SECONDS,
  linkDisruptionsWarningCount: 2,
  roundTripWarningSeconds: 0.1,
  starvationWarningRatio: 0.15,
  clockSkewWarningSeconds: 1,
  failedRequestsWarningRatio: 0.05,
  failedRequestsCriticalRatio: 0.5,
  failedRequestsMinCount: 10,
};
