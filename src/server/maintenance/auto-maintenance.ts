// Runs all compactions that no client has requested, and other automatic maintenance. Two modules
// decide what to do:
//
// - retention.ts: etcd's retention flags. These compactions follow etcd's schedule and print etcd's
//   log lines, in every --auto-maintenance mode, because the operator asked for them explicitly.
// - policy.ts: compaction, defragmentation and disarming NOSPACE, based on space and memory. It may
//   compact ahead of the retention schedule, and cuts the retention short if it does not fit.
//
// The compactions of both are marked as automatic, so watches and reads of quiet keys survive them.
//
// Each rule of the policy has its own task, which waits until the rule gives a reason to act. The
// action is logged, recorded as an event and counted. With --auto-maintenance=observe, it is not
// executed.

import { backoffMs } from "../../base/backoff.ts";
import { formatDurationMs } from "../../base/duration-text.ts";
import { humanSize } from "../../base/human-size.ts";
import type { Logger } from "../../base/log.ts";
import { Counter, Family } from "../../base/metrics.ts";
import type { AutoMaintenanceMode } from "../../config/flags.ts";
import type { Clock } from "../../io/io.ts";
import { repeat, supervise } from "../../io/supervise.ts";
import {
  attempt,
  Condition,
  nextIteration,
  race,
  runJob,
  sleep,
  type Task,
  type TaskScope,
  waitFor,
} from "../../io/task.ts";
import type { CompactionJob } from "../../state/mvcc/compaction.ts";
import { findHistoryCut, type HistoryCut } from "../../state/mvcc/history-size.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import { Errors } from "../../wire/errors.ts";
import { encodeCompactionEntry } from "../../wire/generated/messages/quorate.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { RpcFailure } from "../../wire/status.ts";
import { type InternalWriter, proposeInternal } from "../admission/internal-write.ts";
import type { SpaceAlarm } from "../admission/space-alarm.ts";
import type { SpaceBudget } from "../admission/space-budget.ts";
import type { AutoCompaction } from "../options.ts";
import type { EventRecorder } from "../recorders.ts";
import type { Defragmenter } from "./defragmenter.ts";
import type { NeededHistory } from "./needed-history.ts";
import {
  bytesToEvict,
  bytesToExpire,
  HISTORY_WINDOW_MS,
  type HistoryNeeds,
  isStalemate,
  type PolicyInputs,
  RULES,
  type Rule,
  revisionToEvict,
  wasObstructed,
} from "./policy.ts";
import { Retention } from "./retention.ts";

/** Maximum number of events to keep. */
const MAX_EVENTS = 200;
/** Minimum time before an action that was not executed is logged again. */
const LOG_REPEAT_MS = 3600_000;

const OUTCOMES = ["done", "skipped", "observed"] as const;
/** An error means that the action has failed. */
type Outcome = (typeof OUTCOMES)[number] | Error;

interface MaintenanceEvent {
  readonly unixMs: number;
  readonly action: Rule["action"];
  readonly reason: string;
  /** The outcome as text, such as "done" or "failed: …". */
  readonly result: string;
  readonly revision: number;
  readonly bytesBefore: number;
  readonly bytesAfter: number;
  readonly tookMs: number;
}

interface AutoMaintenanceDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly state: State;
  readonly backend: Backend;
  readonly admission: InternalWriter;
  readonly defragmenter: Pick<Defragmenter, "run">;
  readonly eventLog: Pick<EventRecorder, "record">;
  readonly spaceAlarm: Pick<SpaceAlarm, "disarmObsolete">;
  readonly budget: Pick<SpaceBudget, "tryExtend">;
  readonly needs: Pick<NeededHistory, "query" | "windowRevision">;
  readonly mode: AutoMaintenanceMode;
  /** etcd's retention flags; undefined if they are not set. */
  readonly autoCompaction: AutoCompaction | undefined;
  readonly isLeader: () => boolean;
  /** Measures the disk for the next `policyInputs`. */
  readonly measure: () => void;
  readonly policyInputs: () => PolicyInputs;
}

export class AutoMaintenance {
  readonly events: MaintenanceEvent[] = [];
  readonly actions: Family<Counter> = new Family(
    ["action", "result"],
    () => new Counter(),
  ).startAtZero(
    RULES.map(({ action }) => action),
    [...OUTCOMES, "failed"],
  );
  readonly reclaimedBytes: Counter = new Counter();
  readonly #deps: AutoMaintenanceDeps;
  readonly #changed = new Condition();
  readonly #running = new Set<Rule>();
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
   * has compacted it. Compactions that clients request do not count.
   */
  get isRetentionCutShort(): boolean {
    return this.#compactedRevision > this.retainedRevision;
  }

  /** Like `isRetentionCutShort`, but without that flag it is about the last five minutes. */
  get isHistoryCutShort(): boolean {
    if (this.#retention !== undefined) return this.isRetentionCutShort;
    return this.#compactedRevision > this.#deps.needs.windowRevision;
  }

  /** The oldest revision that --auto-compaction-retention keeps; Infinity without the flag. */
  get retainedRevision(): number {
    const { currentRevision } = this.#deps.state.mvcc;
    return this.#retention?.oldestRetained(currentRevision) ?? Number.POSITIVE_INFINITY;
  }

  start(): void {
    const { mode, tasks } = this.#deps;
    if (this.#retention) this.#startRetention(this.#retention);
    if (mode === "off") return;
    for (const rule of RULES) tasks.spawn("auto-maintenance", this.#enforce(rule));
  }

  /** Returns the action that is due as "<action>: <reason>", or "" if there is none. */
  nextAction(): string {
    const inputs = this.#deps.policyInputs();
    const rule = RULES.find(({ evaluate }) => evaluate(inputs) !== undefined);
    return rule === undefined ? "" : `${rule.action}: ${rule.evaluate(inputs)}`;
  }

  /** Evaluates the rules that are not running or backing off. */
  check(): void {
    this.#changed.notify();
  }

  #startRetention(retention: Retention): void {
    const { mvcc } = this.#deps.state;
    const periodMs = retention.intervalMs;
    // Retries keep to the period, as in etcd, because each run also takes a sample.
    const work = { name: "auto-compaction", periodMs, minRetryMs: periodMs, maxRetryMs: periodMs };
    retention.sample(mvcc.currentRevision);
    repeat(this.#deps, work, () => {
      retention.sample(mvcc.currentRevision);
      return this.#compactIfDue(retention);
    });
  }

  *#compactIfDue(retention: Retention): Task {
    const { clock, log, isLeader } = this.#deps;
    const what = `auto ${retention.setting.mode} compaction`;
    const beganMs = clock.monotonicMs();
    const revision = isLeader() ? retention.dueRevision(beganMs) : undefined;
    if (revision === undefined) return;
    const fields = { revision, ...retention.logFields };
    log.info(`starting ${what}`, fields);
    const result = yield* attempt(this.#proposeCompaction(revision));
    if (result instanceof Error) {
      const interval = formatDurationMs(retention.intervalMs);
      log.warn(`failed ${what}`, { ...fields, "retry-interval": interval, error: result.message });
      throw result;
    }
    const nowMs = clock.monotonicMs();
    retention.markCompacted(revision, nowMs);
    log.info(`completed ${what}`, { ...fields, took: formatDurationMs(nowMs - beganMs) });
  }

  *#enforce(rule: Rule): Task {
    const { clock, measure, policyInputs } = this.#deps;
    const { minRetryMs, maxRetryMs } = rule.timing;
    const evaluate = () => this.#evaluate(rule);
    const work = {
      name: `auto-maintenance (${rule.action})`,
      periodMs: HISTORY_WINDOW_MS,
      minRetryMs,
      maxRetryMs,
    };
    if (rule.startDelayMs !== undefined) yield* sleep(clock, rule.startDelayMs);
    let futileRuns = 0;
    const logged = { atMs: Number.NEGATIVE_INFINITY };
    for (;;) {
      yield* this.#changed.until(() => evaluate() !== undefined);
      // `check` is called from the apply loop.
      yield* nextIteration(clock);
      // A measurement from the middle of the previous action would call for another one.
      measure();
      const before = policyInputs();
      const result = yield* supervise(this.#deps, work, () => this.#runIfDue(rule, logged));
      if (result === undefined) continue;
      const after = policyInputs();
      if (result === "done" && !rule.wasFutile?.(before, after)) {
        futileRuns = 0;
        if (rule.restMs !== undefined) yield* sleep(clock, rule.restMs);
      } else {
        const needsChange = result === "done" && !wasObstructed(before, after);
        yield* race([
          sleep(clock, backoffMs(rule.timing, futileRuns + 1)),
          this.#changed.until(() => rule.endsBackoff?.(after, policyInputs()) === true),
        ]);
        if (result !== "skipped") futileRuns++;
        if (needsChange) yield* this.#changed.until(() => !isStalemate(before, policyInputs()));
      }
    }
  }

  #evaluate(rule: Rule): string | undefined {
    const isBlocked =
      rule.action === "defragment" &&
      [...this.#running].some(({ action }) => action === rule.action);
    return isBlocked ? undefined : rule.evaluate(this.#deps.policyInputs());
  }

  /** Returns undefined if the rule is not due. `logged` limits how often a result is repeated. */
  *#runIfDue(
    rule: Rule,
    logged: { atMs: number },
  ): Task<"done" | "skipped" | "observed" | undefined> {
    const { clock, mode } = this.#deps;
    const reason = this.#evaluate(rule);
    if (reason === undefined) return undefined;
    const beganMs = clock.monotonicMs();
    const bytesBefore = this.#sizeFor(rule);
    this.#running.add(rule);
    const outcome = mode === "on" ? yield* attempt(this.#perform(rule)) : "observed";
    this.#running.delete(rule);
    const isDone = outcome === "done";
    if (isDone || (outcome !== "skipped" && beganMs - logged.atMs >= LOG_REPEAT_MS)) {
      logged.atMs = isDone ? Number.NEGATIVE_INFINITY : beganMs;
      const { action } = rule;
      const revision = isDone && action === "compact" ? this.#compactedRevision : 0;
      const sizes = { bytesBefore, bytesAfter: isDone ? this.#sizeFor(rule) : bytesBefore };
      const tookMs = clock.monotonicMs() - beganMs;
      this.#record(outcome, { action, reason, revision, ...sizes, tookMs });
    }
    this.check();
    if (outcome instanceof Error) throw outcome;
    return outcome;
  }

  #sizeFor({ action }: Rule): number {
    const { state, backend } = this.#deps;
    return action === "compact" ? state.mvcc.spaceUsage.recordBytes : backend.sizeBytes;
  }

  /** Returns "skipped" if another member or a client objects to the action, or has done it. */
  *#perform({ name, timing }: Rule): Task<"done" | "skipped"> {
    const { state, budget, defragmenter, spaceAlarm, policyInputs } = this.#deps;
    const { compactRevision } = state.mvcc;
    switch (name) {
      case "expire": {
        const bytes = bytesToExpire(policyInputs());
        const needs = yield* this.#queryNeeds(timing.peerTimeoutMs);
        const cut = needs.isComplete ? yield* this.#findCut(bytes) : undefined;
        if (cut === undefined || state.mvcc.compactRevision !== compactRevision) return "skipped";
        return yield* this.#compact(Math.min(cut.revision, needs.revision));
      }
      case "evict": {
        const cut = yield* this.#findCut(bytesToEvict(policyInputs()));
        const needs = yield* this.#queryNeeds(timing.peerTimeoutMs);
        if (state.mvcc.compactRevision !== compactRevision) return "skipped";
        // A single revision can make up most of the history.
        const isTooDeep = cut.freedBytes > state.mvcc.spaceUsage.historyBytes / 2;
        if (isTooDeep && budget.tryExtend()) return "skipped";
        return yield* this.#compact(revisionToEvict(cut, needs));
      }
      case "shrink":
      case "repack":
        yield* defragmenter.run(name);
        return "done";
      case "disarm":
        return (yield* spaceAlarm.disarmObsolete(timing.peerTimeoutMs)) ? "done" : "skipped";
    }
  }

  #findCut(bytes: number): Task<HistoryCut> {
    const { clock, state } = this.#deps;
    const label = { operation: "history measurement", peer: null };
    return runJob(clock.jobs.internal, findHistoryCut(state.mvcc, bytes), label);
  }

  *#queryNeeds(timeoutMs: number): Task<HistoryNeeds> {
    const needs = yield* this.#deps.needs.query(timeoutMs);
    return { ...needs, revision: Math.min(needs.revision, this.retainedRevision) };
  }

  /** Completes when the deletions are on disk, because their pages are not free before that. */
  *#compact(revision: number): Task<"done" | "skipped"> {
    const { state, backend } = this.#deps;
    if (revision <= Math.max(1, state.mvcc.compactRevision)) return "skipped";
    const job = yield* this.#proposeCompaction(revision);
    this.#compactedRevision = revision;
    if (job !== null) yield* waitFor((resume) => job.whenDone(resume));
    yield* waitFor((resume) => backend.commit(resume));
    return "done";
  }

  /** Waits until the entry is applied. Returns the job that deletes the records, if any. */
  *#proposeCompaction(revision: number): Task<CompactionJob | null> {
    const { admission, state } = this.#deps;
    const body = encodeCompactionEntry({ revision, autoMaintenance: true });
    const outcome = yield* attempt(proposeInternal(admission, RequestField.Compaction, body));
    if (!(outcome instanceof Error)) return outcome.compaction;
    // A revision that a client has already compacted counts as success.
    if (!(outcome instanceof RpcFailure) || outcome.rpcError !== Errors.Compacted) throw outcome;
    return state.compaction.lastScheduled ?? null;
  }

  #record(outcome: Outcome, event: Omit<MaintenanceEvent, "unixMs" | "result">): void {
    const { clock, log, eventLog } = this.#deps;
    const { action, reason, bytesBefore, bytesAfter, tookMs } = event;
    const failed = outcome instanceof Error;
    const result = failed ? `failed: ${outcome.message}` : outcome;
    const reclaimed = Math.max(0, bytesBefore - bytesAfter);
    this.events.push({ unixMs: clock.wallMs(), result, ...event });
    if (this.events.length > MAX_EVENTS) this.events.shift();
    eventLog.record("maintenance", `Auto-maintenance: ${action} (${result}): ${reason}`, {
      failed,
    });
    this.actions.with(action, failed ? "failed" : outcome).add();
    this.reclaimedBytes.add(reclaimed);
    const fields = {
      action,
      reason,
      result,
      ...(event.revision === 0 ? {} : { revision: event.revision }),
      ...(outcome === "done"
        ? { "reclaimed-bytes": reclaimed, reclaimed: humanSize(reclaimed) }
        : {}),
      took: `${Math.round(tookMs)}ms`,
    };
    if (action === "compact" && this.isRetentionCutShort) {
      log.warn("auto-maintenance has cut --auto-compaction-retention short", fields);
    } else if (outcome === "done") log.info("auto-maintenance", fields);
    else log.warn("auto-maintenance", fields);
  }
}
