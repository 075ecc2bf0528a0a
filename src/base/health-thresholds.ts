// The thresholds at which a cluster is reported as DEGRADED or CRITICAL. This is their only
// definition: the server evaluates them, `etcdctl status` and the console display the result, and
// the numbers in deploy/alerts.yml are generated from them
// (test/integration/operate/alerts.test.ts).
//
// Memory pressure is not listed because it is a state of admission control, which has its own
// watermarks (server/admission/memory-admission.ts). Health reports and alerts read that state.

const HOUR_SECONDS = 3600;
const DAY_SECONDS = 24 * HOUR_SECONDS;

interface HealthThresholds {
  /** Warning if a resource is at least this full, because a burst could exhaust it. */
  readonly usageWarningRatio: number;
  /** Warning if exhaustion is projected within this time, which covers a long weekend. */
  readonly exhaustionWarningSeconds: number;
  /** Critical if exhaustion is projected within this time. See `exhaustionCriticalMinRatio`. */
  readonly exhaustionCriticalSeconds: number;
  /**
   * Projected exhaustion is critical only above this usage, so that a short burst, such as an
   * import into an empty store, does not page anyone.
   */
  readonly exhaustionCriticalMinRatio: number;
  /**
   * Warning this long before expiry, because another team may have to issue the new certificate.
   */
  readonly certificateWarningSeconds: number;
  /** Critical this long before expiry, because renewal cannot wait for the next working day. */
  readonly certificateCriticalSeconds: number;
  /** A follower that is further behind needs more than about a second to catch up. */
  readonly raftLagWarningEntries: number;
  /** Sustained p99 latency of WAL writes. This is etcd's default heartbeat interval. */
  readonly walFsyncWarningSeconds: number;
  /** Warning if the longest event-loop stall stays this long. */
  readonly stallWarningSeconds: number;
  /** Warning above this many leader changes in the window. A rolling restart causes up to 3. */
  readonly leaderChangesWarningCount: number;
  readonly leaderChangesWindowMinutes: number;
  /** Share of reads, or of writes, that failed. */
  readonly failedRequestsWarningRatio: number;
  readonly failedRequestsCriticalRatio: number;
  /** Fewer failures are ignored, because a ratio means little on an idle cluster. */
  readonly failedRequestsMinCount: number;
}

export const THRESHOLDS: HealthThresholds = {
  usageWarningRatio: 0.9,
  exhaustionWarningSeconds: 4 * DAY_SECONDS,
  exhaustionCriticalSeconds: DAY_SECONDS,
  exhaustionCriticalMinRatio: 0.5,
  certificateWarningSeconds: 30 * DAY_SECONDS,
  certificateCriticalSeconds: 12 * HOUR_SECONDS,
  raftLagWarningEntries: 10_000,
  walFsyncWarningSeconds: 0.1,
  stallWarningSeconds: 0.25,
  leaderChangesWarningCount: 3,
  leaderChangesWindowMinutes: 15,
  failedRequestsWarningRatio: 0.05,
  failedRequestsCriticalRatio: 0.5,
  failedRequestsMinCount: 10,
};
