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
  /** The usage ratio that triggers a warning, because a burst could exhaust the resource. */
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
   * The remaining certificate lifetime that triggers a warning. It is long because another team may
   * have to issue the new certificate.
   */
  readonly certificateWarningSeconds: number;
  /** The remaining certificate lifetime at which renewal cannot wait for the next working day. */
  readonly certificateCriticalSeconds: number;
  /** The follower lag that triggers a warning. Catching up on it takes about a second. */
  readonly raftLagWarningEntries: number;
  /**
   * The sustained p99 WAL write latency that triggers a warning. It equals etcd's default heartbeat
   * interval.
   */
  readonly walFsyncWarningSeconds: number;
  /** The duration of the longest event-loop stall that triggers a warning if it is sustained. */
  readonly stallWarningSeconds: number;
  /**
   * The maximum number of leader changes in the window that does not trigger a warning. A rolling
   * restart causes up to 3.
   */
  readonly leaderChangesWarningCount: number;
  readonly leaderChangesWindowMinutes: number;
  /** Thresholds for the fraction of failed requests. Reads and writes are evaluated separately. */
  readonly failedRequestsWarningRatio: number;
  readonly failedRequestsCriticalRatio: number;
  /** The minimum number of failures to report, because a ratio means little on an idle cluster. */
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
