// Runs all compactions that no client has requested, and other automatic maintenance. Two modules
// decide what to do:
//
// - retention.ts: etcd's retention flags. These compactions follow etcd's schedule and print etcd's
//   log lines, in every --auto-maintenance mode, because the operator asked for them explicitly.
// - policy.ts: compaction, defragmentation and disarming NOSPACE, based on space and memory. It may
//   compact ahead of the retention schedule, and cuts the retention short if it does not fit.
//
// Actions from policy.ts run one at a time, except that a compaction may overlap with a
// defragmentation. Each action is logged, recorded as an event and counted.
//
// `check` asks policy.ts for a decision. "none" does nothing, and "warn" is logged once an hour.
// What happens to any other action depends on the --auto-maintenance mode:
//
//   observe   The action is logged but not executed.
//   on        The action is executed. If it succeeds, `check` runs again immediately, because a
//             compaction may enable a defragmentation, and that may allow disarming the alarm.
//             If it fails, it is retried with exponential backoff.

import { assert } from "../../base/assert.ts";
import { formatDurationMs } from "../../base/duration-text.ts";
import { humanSize } from "../../base/human-size.ts";
import type { Logger } from "../../base/log.ts";
import { Counter, Family } from "../../base/metrics.ts";
import type { AutoMaintenanceMode } from "../../config/flags.ts";
import type { Clock } from "../../io/io.ts";
import { PeerError, type PeerErrorKind } from "../../io/peer-error.ts";
import {
  all,
  attempt,
  nextIteration,
  sleep,
  type Task,
  type TaskScope,
  waitFor,
} from "../../io/task.ts";
import { idText, type MemberRecord } from "../../state/members.ts";
import type { CompactionJob } from "../../state/mvcc/compaction.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import { Errors } from "../../wire/errors.ts";
import type { RetentionResponse } from "../../wire/generated/messages/peer.ts";
import { encodeCompactionEntry } from "../../wire/generated/messages/quorate.ts";
import {
  AlarmAction,
  AlarmType,
  encodeAlarmRequest,
} from "../../wire/generated/messages/rpc-maintenance.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { RpcFailure } from "../../wire/status.ts";
import { type InternalWriter, proposeInternal } from "../admission/internal-write.ts";
import type { AutoCompaction } from "../options.ts";
import { callPeer, type PeerCaller } from "../peer-rpc.ts";
import type { EventLog } from "../usage/event-log.ts";
import type { Defragmenter } from "./defragmenter.ts";
import { type Decision, decide, HISTORY_WINDOW_MS, type PolicyInputs } from "./policy.ts";
import { Retention } from "./retention.ts";

/** Maximum number of events to keep. */
const MAX_EVENTS = 200;
/** Minimum time before the same warning or observation is logged again. */
const LOG_REPEAT_MS = 3600_000;
/** Timeouts for querying peers. A member that is down must not delay an urgent compaction. */
const PEER_TIMEOUT_MS = 2000;
const URGENT_PEER_TIMEOUT_MS = 100;
const RETRY_FIRST_MS = 30_000;
/**
 * The first retry delay of an urgent compaction. It is short, because the compaction may have
 * failed in a leader change while writes are waiting for it.
 */
const URGENT_RETRY_FIRST_MS = 200;
const MAX_RETRY_MS = 3600_000;

/**
 * The key in `#backoff` for urgent compactions, which run when the quota or memory is about to run
 * out.
 */
const URGENT_BACKOFF_KEY = "compact urgently";

interface MaintenanceEvent {
  readonly unixMs: number;
  readonly action: Exclude<Decision["action"], "none">;
  readonly reason: string;
  /** "done", "failed: …", "observed", "logged". */
  readonly result: string;
  readonly revision: number;
  readonly bytesBefore: number;
  readonly bytesAfter: number;
  readonly tookMs: number;
}

/** A decision that changes something. */
type Action = Exclude<Decision, { action: "none" | "warn" }>;

/** The policy inputs that `AutoMaintenance` tracks itself. */
export type TrackedInputs = Pick<
  PolicyInputs,
  | "compactionMs"
  | "retainedRevision"
  | "isCompactionBlocked"
  | "isUrgentCompactionBlocked"
  | "isDefragmentationBlocked"
>;

interface AutoMaintenanceDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly state: State;
  readonly backend: Backend;
  readonly admission: InternalWriter;
  readonly defragmenter: Pick<Defragmenter, "run">;
  readonly eventLog: Pick<EventLog, "record">;
  readonly memberId: bigint;
  readonly mode: AutoMaintenanceMode;
  /** etcd's retention flags; undefined if they are not set. */
  readonly autoCompaction: AutoCompaction | undefined;
  readonly isLeader: () => boolean;
  /** Adds the store's measurements to the policy inputs. */
  readonly policyInputs: (tracked: TrackedInputs) => PolicyInputs;
  /** Queries the peers for the history that their clients need. */
  readonly queryPeers: (timeoutMs: number) => Task<PeerRetentionNeeds>;
}

export class AutoMaintenance {
  readonly events: MaintenanceEvent[] = [];
  readonly actions: Family<Counter> = new Family(["action", "result"], () => new Counter());
  readonly reclaimedBytes: Counter = new Counter();
  readonly #deps: AutoMaintenanceDeps;
  readonly #loggedAtMs = new Map<string, number>();
  readonly #running = new Set<Decision["action"]>();
  /** Backoff state per failed action: when it may be retried, and the current delay. */
  readonly #backoff = new Map<string, { untilMs: number; retryMs: number }>();
  /** The estimated duration of a compaction; 0 until one has been measured. */
  #compactionMs = 0;
  readonly #retention: Retention | undefined;
  /** The revision of the last compaction that this process ran because of policy.ts. */
  #compactedRevision = 0;

  constructor(deps: AutoMaintenanceDeps) {
    const { autoCompaction, clock } = deps;
    this.#deps = deps;
    this.#retention = autoCompaction && new Retention(autoCompaction, clock.monotonicMs());
  }

  get mode(): AutoMaintenanceMode {
    return this.#deps.mode;
  }

  get isRunning(): boolean {
    return this.#running.size > 0;
  }

  /**
   * True while history that --auto-compaction-retention would keep is missing, because this process
   * has compacted it as the leader. Compactions that clients request do not count.
   */
  get isRetentionCutShort(): boolean {
    return this.#compactedRevision > this.#retainedRevision;
  }

  get #retainedRevision(): number {
    const { currentRevision } = this.#deps.state.mvcc;
    return this.#retention?.oldestRetained(currentRevision) ?? Number.POSITIVE_INFINITY;
  }

  start(): void {
    if (this.#retention === undefined) return;
    this.#deps.tasks.spawn("auto-compaction", this.#compactForRetention(this.#retention));
  }

  /** Returns what auto-maintenance would do now, for status requests. */
  nextDecision(): Decision {
    return decide(this.policyInputs());
  }

  policyInputs(): PolicyInputs {
    return this.#deps.policyInputs({
      retainedRevision: this.#retainedRevision,
      compactionMs: this.#compactionMs,
      isCompactionBlocked: this.#isBackingOff("compact"),
      isUrgentCompactionBlocked: this.#isBackingOff(URGENT_BACKOFF_KEY),
      isDefragmentationBlocked: this.#isBackingOff("defragment"),
    });
  }

  /** Evaluates the policy and starts the resulting action, unless a conflicting one is running. */
  check(): void {
    const { mode, tasks } = this.#deps;
    if (mode === "off" || tasks.isCanceled) return;
    const isDefragmenting = this.#running.has("defragment");
    // Return if any action other than a defragmentation is running.
    if (this.#running.size > (isDefragmenting ? 1 : 0)) return;
    const policyInputs = isDefragmenting
      ? { ...this.policyInputs(), isDefragmenting }
      : this.policyInputs();
    const decision = decide(policyInputs);
    if (decision.action === "none" || this.#isBackingOff(backoffKeyOf(decision))) return;
    if (decision.action === "warn") this.#logThrottled(decision, "logged");
    else if (mode === "observe") this.#logThrottled(decision, "observed");
    else tasks.spawn("auto-maintenance", this.#execute(decision, policyInputs));
  }

  *#compactForRetention(retention: Retention): Task {
    const { clock, log, state, isLeader } = this.#deps;
    const what = `auto ${retention.setting.mode} compaction`;
    retention.sample(state.mvcc.currentRevision);
    for (;;) {
      yield* sleep(clock, retention.intervalMs);
      retention.sample(state.mvcc.currentRevision);
      const beganMs = clock.monotonicMs();
      const revision = isLeader() ? retention.dueRevision(beganMs) : undefined;
      if (revision === undefined) continue;
      const fields = { revision, ...retention.logFields };
      log.info(`starting ${what}`, fields);
      const result = yield* attempt(this.#proposeCompaction({ revision }));
      const nowMs = clock.monotonicMs();
      if (result instanceof Error) {
        const interval = formatDurationMs(retention.intervalMs);
        log.warn(`failed ${what}`, {
          ...fields,
          "retry-interval": interval,
          error: result.message,
        });
      } else {
        retention.markCompacted(revision, nowMs);
        log.info(`completed ${what}`, { ...fields, took: formatDurationMs(nowMs - beganMs) });
      }
    }
  }

  *#execute(decision: Action, policyInputs: PolicyInputs): Task {
    const { clock, backend } = this.#deps;
    assert(!this.#running.has(decision.action), "an action overlaps itself", decision.action);
    const beganMs = clock.monotonicMs();
    const isCompaction = decision.action === "compact";
    const bytesBefore = isCompaction ? policyInputs.inUseBytes : policyInputs.fileBytes;
    this.#running.add(decision.action);
    const error = yield* attempt(this.#perform(decision));
    this.#running.delete(decision.action);
    const tookMs = clock.monotonicMs() - beganMs;
    const bytesAfter = isCompaction ? backend.sizeInUseBytes : backend.sizeBytes;
    const result = error instanceof Error ? `failed: ${error.message}` : "done";
    this.#record({ ...eventOf(decision), result, bytesBefore, bytesAfter, tookMs });
    // A snapshot that is being sent can keep pages at the end of the file in use, so that the file
    // cannot shrink. Therefore back off if a defragmentation reclaimed less than half of the free
    // space.
    const isEffective =
      decision.action !== "defragment" ||
      2 * (bytesBefore - bytesAfter) >= policyInputs.fileBytes - policyInputs.inUseBytes;
    if (result === "done" && isEffective) this.#backoff.delete(backoffKeyOf(decision));
    else this.#backOff(backoffKeyOf(decision));
    if (error instanceof Error) return;
    // Update the estimate of how long a compaction takes. After a fast compaction, lower it by at
    // most half, because the host may become busy again.
    if (isCompaction) this.#compactionMs = Math.max(tookMs, this.#compactionMs / 2);
    yield* nextIteration(clock);
    this.check();
  }

  #backOff(key: string): void {
    const last = this.#backoff.get(key);
    const firstMs = key === URGENT_BACKOFF_KEY ? URGENT_RETRY_FIRST_MS : RETRY_FIRST_MS;
    const retryMs = last === undefined ? firstMs : Math.min(2 * last.retryMs, MAX_RETRY_MS);
    this.#backoff.set(key, { untilMs: this.#deps.clock.monotonicMs() + retryMs, retryMs });
  }

  #isBackingOff(key: string): boolean {
    const backoff = this.#backoff.get(key);
    return backoff !== undefined && this.#deps.clock.monotonicMs() < backoff.untilMs;
  }

  *#perform(decision: Action): Task {
    const { defragmenter, memberId, admission } = this.#deps;
    switch (decision.action) {
      case "compact":
        yield* this.#compact(decision);
        return;
      case "defragment":
        yield* defragmenter.run("auto-maintenance");
        return;
      case "disarm": {
        const alarm = { action: AlarmAction.DEACTIVATE, alarm: AlarmType.NOSPACE };
        const body = encodeAlarmRequest({ ...alarm, memberID: memberId });
        yield* proposeInternal(admission, RequestField.Alarm, body);
      }
    }
  }

  /**
   * Runs a compaction. It completes when all deletions are committed to disk, because the reclaimed
   * space is not known before that.
   */
  *#compact(decision: Extract<Decision, { action: "compact" }>): Task {
    const { state, backend, queryPeers } = this.#deps;
    const { revision: target, minRevision, isUrgent } = decision;
    const needs = yield* queryPeers(isUrgent ? URGENT_PEER_TIMEOUT_MS : PEER_TIMEOUT_MS);
    if (needs.unknownReason !== null && !isUrgent) throw new Error(needs.unknownReason);
    // A normal compaction keeps all history that the peers' clients need (`needs.revision`). An
    // urgent compaction keeps only what their watchers need (`needs.watched`). If that revision is
    // below `minRevision`, the compaction would reclaim too little, so it ignores the watchers too.
    const watched = needs.watched < minRevision ? target : needs.watched;
    const needed = isUrgent ? watched : needs.revision;
    const revision = Math.min(target, needed);
    if (revision <= state.mvcc.compactRevision) {
      throw new Error(
        needed < target
          ? `clients of another member need the history since revision ${needed}`
          : `revision ${target} has already been compacted`,
      );
    }
    const job = yield* this.#proposeCompaction({ revision, autoMaintenance: true });
    this.#compactedRevision = revision;
    if (job === null) return;
    yield* waitFor((resume) => job.whenDone(resume));
    yield* waitFor((resume) => backend.commit(resume));
  }

  /** Waits until the entry is applied. Returns the job that deletes the records, if any. */
  *#proposeCompaction(entry: {
    revision: number;
    autoMaintenance?: true;
  }): Task<CompactionJob | null> {
    const { admission, state } = this.#deps;
    const body = encodeCompactionEntry(entry);
    const outcome = yield* attempt(proposeInternal(admission, RequestField.Compaction, body));
    if (!(outcome instanceof Error)) return outcome.compaction;
    // A revision that a client has already compacted counts as success.
    if (!(outcome instanceof RpcFailure) || outcome.rpcError !== Errors.Compacted) throw outcome;
    return state.compaction.lastScheduled ?? null;
  }

  /** Logs a decision, unless the same one was logged recently. */
  #logThrottled(
    decision: Exclude<Decision, { action: "none" }>,
    result: "logged" | "observed",
  ): void {
    const { clock, backend } = this.#deps;
    const nowMs = clock.monotonicMs();
    const last = this.#loggedAtMs.get(decision.action);
    if (last !== undefined && nowMs - last < LOG_REPEAT_MS) return;
    this.#loggedAtMs.set(decision.action, nowMs);
    const bytes = backend.sizeBytes;
    const sizes = { bytesBefore: bytes, bytesAfter: bytes, tookMs: 0 };
    this.#record({ ...eventOf(decision), result, ...sizes });
  }

  #record(event: Omit<MaintenanceEvent, "unixMs">): void {
    const { clock, log, eventLog } = this.#deps;
    const { action, reason, result, bytesBefore, bytesAfter, tookMs } = event;
    const reclaimed = Math.max(0, bytesBefore - bytesAfter);
    this.events.push({ unixMs: clock.wallMs(), ...event });
    if (this.events.length > MAX_EVENTS) this.events.shift();
    const failed = result.startsWith("failed");
    eventLog.record("maintenance", `Auto-maintenance: ${action} (${result}): ${reason}`, {
      failed,
    });
    this.actions.with(action, failed ? "failed" : result).add();
    this.reclaimedBytes.add(reclaimed);
    const fields = {
      action,
      reason,
      result,
      ...(event.revision === 0 ? {} : { revision: event.revision }),
      ...(result === "done"
        ? { "reclaimed-bytes": reclaimed, reclaimed: humanSize(reclaimed) }
        : {}),
      took: `${Math.round(tookMs)}ms`,
    };
    const cutsRetention = action === "compact" && this.isRetentionCutShort;
    if (result === "done" && !cutsRetention) log.info("auto-maintenance", fields);
    else log.warn("auto-maintenance", fields);
  }
}

/**
 * Returns the backoff key of a decision. Urgent compactions have their own key, so that the failure
 * of a normal compaction does not delay them.
 */
function backoffKeyOf(decision: Exclude<Decision, { action: "none" }>): string {
  return decision.action === "compact" && decision.isUrgent ? URGENT_BACKOFF_KEY : decision.action;
}

function eventOf(decision: Exclude<Decision, { action: "none" }>) {
  const revision = decision.action === "compact" ? decision.revision : 0;
  return { action: decision.action, reason: decision.reason, revision };
}

// `WriteRate` measures the current write rate over a sliding window, to predict when the quota will
// be exhausted. Unlike the hourly rates used for forecasts, this rate decays quickly after a burst.

/** Samples per window. */
const SAMPLES_PER_WINDOW = 20;

export class WriteRate {
  /** Bytes written within the window, counted from the last sample before the window's start. */
  writtenBytes = 0;
  readonly #windowMs: number;
  readonly #samples: { readonly atMs: number; readonly bytes: number }[] = [];

  constructor(windowMs: number) {
    this.#windowMs = windowMs;
  }

  /** Records the cumulative bytes written and returns the rate in bytes per millisecond. */
  record(bytes: number, atMs: number): number {
    const samples = this.#samples;
    // Keep one sample from before the window, because sampling pauses during a compaction while
    // clients keep writing.
    while (samples.length > 1 && atMs - samples[1]!.atMs >= this.#windowMs) samples.shift();
    const oldest = samples[0];
    const newest = samples.at(-1);
    const stepMs = this.#windowMs / SAMPLES_PER_WINDOW;
    if (newest === undefined || atMs - newest.atMs >= stepMs) samples.push({ atMs, bytes });
    this.writtenBytes = Math.max(0, bytes - (oldest?.bytes ?? bytes));
    if (oldest === undefined || atMs - oldest.atMs < stepMs) return 0;
    return this.writtenBytes / (atMs - oldest.atMs);
  }
}

// Before the leader compacts, it queries its peers for the history that their clients still need. A
// compaction is urgent if the quota or memory is about to run out.
//
// The table shows how far each kind of compaction goes, depending on the state of a peer:
//
//   peer                          normal compaction          urgent compaction
//   reports its needs             keeps what clients need    keeps what unsynced watchers need
//   runs etcd                     does not run               ignores the peer
//   unreachable for < 5 minutes   does not run               ignores the peer
//   unreachable for longer        ignores the peer           ignores the peer
//   is a learner (no watchers)    ignores the peer           ignores the peer
//
// Accepting writes takes priority over keeping history, so a full quota overrides what a peer might
// need. After five minutes, an unreachable peer's clients have moved to other members. If the peer
// was only paused, its watchers still receive every event, because it applies the compaction later.

/** Stands for Infinity in a `RetentionResponse`. */
const NO_REVISION = -1;

/** The oldest revisions that a member's clients need; Infinity if they need none. */
interface RetentionNeeds {
  /** The oldest revision that any client needs, including watchers and recent readers. */
  readonly revision: number;
  /** The oldest revision that an unsynced watcher has not received yet. */
  readonly watched: number;
}

/** The combined needs of all peers that reported them. */
export interface PeerRetentionNeeds extends RetentionNeeds {
  /** The reason why the needs of some peer are unknown, or null if every peer is accounted for. */
  readonly unknownReason: string | null;
}

interface RetentionQuery extends PeerCaller {
  readonly members: readonly MemberRecord[];
  readonly timeoutMs: number;
  readonly clock: Pick<Clock, "monotonicMs">;
  /** When each unreachable peer first failed to respond. The caller keeps it between queries. */
  readonly unreachableSinceMs: Map<bigint, number>;
}

export function retentionResponse({ revision, watched }: RetentionNeeds): RetentionResponse {
  const encode = (value: number): number => (Number.isFinite(value) ? value : NO_REVISION);
  return { neededRevision: encode(revision), watchedRevision: encode(watched) };
}

/** Queries all peers and returns the oldest revisions that any of them needs. */
export function* queryRetention(query: RetentionQuery): Task<PeerRetentionNeeds> {
  const others = query.members.filter(({ id, isLearner }) => id !== query.memberId && !isLearner);
  for (const id of query.unreachableSinceMs.keys()) {
    if (!others.some((peer) => peer.id === id)) query.unreachableSinceMs.delete(id);
  }
  const needs = yield* all(others.map((peer) => queryNeeds(query, peer)));
  return needs.reduce(mergeNeeds, NO_NEEDS);
}

function* queryNeeds(query: RetentionQuery, peer: MemberRecord): Task<PeerRetentionNeeds> {
  const { timeoutMs } = query;
  const response = yield* callPeer(query, { peer, method: "Retention", request: {}, timeoutMs });
  return needsOf(query, peer.id, response);
}

function mergeNeeds(left: PeerRetentionNeeds, right: PeerRetentionNeeds): PeerRetentionNeeds {
  return {
    revision: Math.min(left.revision, right.revision),
    watched: Math.min(left.watched, right.watched),
    unknownReason: left.unknownReason ?? right.unknownReason,
  };
}

const NO_NEEDS: PeerRetentionNeeds = {
  revision: Number.POSITIVE_INFINITY,
  watched: Number.POSITIVE_INFINITY,
  unknownReason: null,
};

/** A peer that fails in these ways may still be serving clients. */
const RUNNING_PEER_ERRORS: readonly PeerErrorKind[] = [
  "unsupported",
  "rejected",
  "invalid-response",
];

function needsOf(
  { clock, unreachableSinceMs }: RetentionQuery,
  id: bigint,
  response: RetentionResponse | PeerError,
): PeerRetentionNeeds {
  if (!(response instanceof PeerError) || RUNNING_PEER_ERRORS.includes(response.kind)) {
    unreachableSinceMs.delete(id);
    const unknownReason = `member ${idText(id)} cannot report which history its watchers need`;
    const needs = response instanceof PeerError ? undefined : parseNeeds(response);
    return needs ?? { ...NO_NEEDS, unknownReason };
  }
  const nowMs = clock.monotonicMs();
  const sinceMs = unreachableSinceMs.get(id) ?? nowMs;
  unreachableSinceMs.set(id, sinceMs);
  // The five-minute limit from the table above.
  if (nowMs - sinceMs >= HISTORY_WINDOW_MS) return NO_NEEDS;
  const reason = `member ${idText(id)} is not responding, and its watchers may need all history`;
  return { ...NO_NEEDS, unknownReason: reason };
}

/** Returns undefined if the response is invalid. */
function parseNeeds(response: RetentionResponse): PeerRetentionNeeds | undefined {
  const { neededRevision, watchedRevision } = response;
  // These can become the revision of a compaction.
  const isValid = (value: number): boolean => Number.isSafeInteger(value) && value >= NO_REVISION;
  if (!isValid(neededRevision) || !isValid(watchedRevision)) return undefined;
  const decode = (value: number): number =>
    value === NO_REVISION ? Number.POSITIVE_INFINITY : value;
  return {
    revision: decode(neededRevision),
    watched: decode(watchedRevision),
    unknownReason: null,
  };
}
