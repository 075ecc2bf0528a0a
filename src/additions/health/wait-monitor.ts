// Measures for how long a member's commits, applies, reads and writes have been waiting or failing.
// These are the symptoms (symptoms.ts) that clients notice, whatever their cause.
//
// The measurements are passive, so an idle cluster sends and writes nothing for them. They do not
// need traffic either: no write can commit without a leader, and an entry that is stuck stays in
// the log after its client has given up. Only a disk that hangs on an idle member goes unnoticed
// until the next write.
//
// A wait ends on evidence of success, not for lack of evidence of failure. A member that has just
// started, resumed or found a leader has nothing waiting, but may be unable to serve all the same.

import { isLongWait } from "../../base/health-thresholds.ts";
import type { Clock } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import type { PeerStatus } from "../../server/cluster/peer-status.ts";
import type { MemberOptions } from "../../server/options.ts";
import type { PauseMeter } from "../../server/pause-meter.ts";
import type { Reads, ReadWaiter } from "../../server/replication/reads.ts";
import type { ServerMetrics } from "../../server/server-metrics.ts";
import type { Backend } from "../../storage/backend.ts";
import type { Waits } from "../../wire/generated/messages/quorate.ts";

/** A read that has waited this long counts as a failure, until it is served. */
const LONG_READ_MS = 1000;
/** Failures that are further apart are unrelated. Patroni writes every 10 s, and retries. */
const MAX_FAILURE_GAP_MS = 30_000;
/** A pause of this length makes requests time out, often before the member has seen them. */
const LONG_PAUSE_MS = 1000;
/** Pauses that are further apart are unrelated. */
const MAX_PAUSE_GAP_MS = 10_000;

const IGNORE_RESULT: ReadWaiter = { ready() {}, fail() {} };

interface WaitMonitorDeps {
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly options: Pick<MemberOptions, "tickMs">;
  readonly pauses: Pick<PauseMeter, "tickDelayMs">;
  readonly raft: Pick<
    Raft,
    "commit" | "lastIndex" | "term" | "termAt" | "hasActiveLeader" | "isWriteOverdue"
  >;
  readonly backend: Pick<Backend, "appliedIndex">;
  readonly metrics: Pick<ServerMetrics, "requests">;
  readonly reads: Pick<Reads, "servedCount" | "waitingSinceMs" | "wait">;
  readonly peerStatus: Pick<PeerStatus, "highestAppliedIndex">;
}

export class WaitMonitor {
  readonly #deps: WaitMonitorDeps;
  readonly #startedMs: number;
  readonly #commits = new IndexLag();
  readonly #applies = new IndexLag();
  readonly #reads = new FailureStreak(MAX_FAILURE_GAP_MS);
  readonly #writes = new FailureStreak(MAX_FAILURE_GAP_MS);
  readonly #pauses = new FailureStreak(MAX_PAUSE_GAP_MS);
  readonly #absence: Absence;
  #failedWrites = 0;

  constructor(deps: WaitMonitorDeps) {
    this.#deps = deps;
    this.#startedMs = deps.clock.monotonicMs();
    this.#absence = new Absence(deps);
  }

  get commitMs(): number {
    return this.#commits.durationMs;
  }

  /** False until there is evidence of success after a startup, an absence or an election. */
  get isCaughtUp(): boolean {
    const { clock, raft } = this.#deps;
    this.#absence.update(clock.monotonicMs());
    // A hung disk pauses the election timer, so the loss of the leader would start no absence.
    if (isLongWait(this.commitMs)) return false;
    return this.#absence.sinceMs === undefined && raft.termAt(raft.commit) === raft.term;
  }

  /** Called when the member has committed and applied its first write since startup. */
  onPublished(): void {
    this.#absence.onPublished();
  }

  /** Called once per heartbeat interval, even in quarantine. */
  tick(): void {
    const { clock, metrics, reads, pauses } = this.#deps;
    const nowMs = clock.monotonicMs();
    metrics.requests.setUptime(nowMs - this.#startedMs);
    this.#updateLags(nowMs);
    this.#absence.update(nowMs);
    this.#absence.probe();
    // Successful requests do not end a streak of pauses. Requests that arrive between two pauses
    // succeed, even while those that arrive during a pause time out.
    this.#pauses.update(nowMs, /* successCount */ 0, pauses.tickDelayMs > LONG_PAUSE_MS);

    // Track linearizable reads directly. The request counters would hide their failure, because
    // they include serializable reads, which keep succeeding.
    const { waitingSinceMs } = reads;
    this.#reads.update(nowMs, reads.servedCount, nowMs - (waitingSinceMs ?? nowMs) > LONG_READ_MS);
    // Only a successful read ends a failure streak, but the clients may have moved to other
    // members. If no read is waiting, issue one to find out whether this member has recovered.
    const needsProbe = isLongWait(this.#reads.durationMs) && waitingSinceMs === undefined;
    if (needsProbe && !this.#isBlocked) reads.wait(IGNORE_RESULT);

    const { succeededPromptly, failed } = metrics.requests.writes;
    this.#writes.update(nowMs, succeededPromptly, failed > this.#failedWrites);
    this.#failedWrites = failed;
  }

  report(): Waits {
    // Update the measurements first, because a wait or a pause may have ended since the last tick.
    const nowMs = this.#deps.clock.monotonicMs();
    this.#updateLags(nowMs);
    this.#absence.update(nowMs);
    const absentMs = nowMs - (this.#absence.sinceMs ?? nowMs);
    return {
      commitMs: Math.round(this.#commits.durationMs),
      applyMs: Math.round(this.#applies.durationMs),
      readMs: Math.round(Math.max(this.#reads.durationMs, absentMs)),
      writeMs: Math.round(this.#writes.durationMs),
      pauseMs: Math.round(this.#pauses.durationMs),
    };
  }

  /** True if the next write could not commit through this member. */
  get #isBlocked(): boolean {
    const { raft } = this.#deps;
    return !raft.hasActiveLeader || raft.isWriteOverdue;
  }

  #updateLags(nowMs: number): void {
    const { raft, backend, peerStatus } = this.#deps;
    // A blocked member counts as if the next write were already waiting.
    this.#commits.update(nowMs, raft.commit, this.#isBlocked ? raft.commit + 1 : raft.lastIndex);
    // Use the peers' applied indexes too, because the commit index of a follower that receives no
    // entries does not advance, so the follower would appear to have no lag.
    const committed = Math.max(raft.commit, peerStatus.highestAppliedIndex);
    this.#applies.update(nowMs, backend.appliedIndex, committed);
  }
}

/**
 * Tracks the time for which a member has not been able to serve a linearizable read, even if no
 * client has sent one. An absence begins with a startup, or with a period in which the member was
 * paused or had no leader. It ends when the member has proved that it has caught up.
 */
class Absence {
  sinceMs: number | undefined;
  readonly #deps: WaitMonitorDeps;
  /** When the member was last running and in contact with a leader. */
  #contactMs: number;
  /** When that contact was last found to be overdue. */
  #overdueMs = 0;
  #isPublished = false;
  #isProbing = false;

  constructor(deps: WaitMonitorDeps) {
    this.#deps = deps;
    this.sinceMs = this.#contactMs = deps.clock.monotonicMs();
  }

  onPublished(): void {
    this.#isPublished = true;
    this.sinceMs = undefined;
  }

  update(nowMs: number): void {
    const { raft, options } = this.#deps;
    if (isLongWait(nowMs - this.#contactMs - options.tickMs)) {
      this.sinceMs ??= this.#contactMs;
      this.#overdueMs = nowMs;
    }
    if (raft.hasActiveLeader) this.#contactMs = nowMs;
  }

  /** Tries to end an absence with a read. At startup, the member's first write does that. */
  probe(): void {
    const { clock, raft, reads } = this.#deps;
    if (this.sinceMs === undefined || !this.#isPublished) return;
    if (this.#isProbing || !raft.hasActiveLeader) return;
    this.#isProbing = true;
    const sentMs = clock.monotonicMs();
    reads.wait({
      ready: () => {
        this.#isProbing = false;
        // If contact was lost again after the read was sent, the read does not prove that this
        // member is up to date, because the leader may have confirmed it before that gap.
        if (sentMs >= this.#overdueMs) this.sinceMs = undefined;
      },
      fail: () => {
        this.#isProbing = false;
      },
    });
  }
}

/**
 * Measures how long an index takes to reach a goal that keeps moving. It takes the goal's current
 * value as a target, times how long the index needs to reach it, and then repeats. This detects an
 * index that advances too slowly, as well as one that is stuck.
 */
class IndexLag {
  durationMs = 0;
  /** The value that is being timed, or 0 while the index is at its goal. */
  #target = 0;
  #sinceMs = 0;
  /** How long the previous target took. Without it, a constant lag would appear as a sawtooth. */
  #previousMs = 0;

  update(nowMs: number, index: number, goal: number): void {
    if (index >= goal) {
      this.#target = 0;
      this.durationMs = 0;
      return;
    }
    // The goal moves back if a new leader truncates the log.
    this.#target = Math.min(this.#target, goal);
    if (index >= this.#target) {
      this.#previousMs = this.#target === 0 ? 0 : nowMs - this.#sinceMs;
      this.#target = goal;
      this.#sinceMs = nowMs;
    }
    this.durationMs = Math.max(this.#previousMs, nowMs - this.#sinceMs);
  }
}

/** Measures the time from the first to the latest of the failures since the last success. */
class FailureStreak {
  readonly #maxGapMs: number;
  #successCount = 0;
  #firstMs: number | undefined;
  #lastMs = 0;

  constructor(maxGapMs: number) {
    this.#maxGapMs = maxGapMs;
  }

  get durationMs(): number {
    return this.#lastMs - (this.#firstMs ?? this.#lastMs);
  }

  update(nowMs: number, successCount: number, hasFailed: boolean): void {
    const hasEnded = successCount > this.#successCount || nowMs - this.#lastMs > this.#maxGapMs;
    if (hasEnded) this.#firstMs = undefined;
    this.#successCount = successCount;
    if (!hasFailed) return;
    this.#firstMs ??= nowMs;
    this.#lastMs = nowMs;
  }
}
