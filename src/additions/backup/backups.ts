// Carries out the plan for automatic backups (backup-plan.ts), and keeps the facts that it needs.
//
// One task takes full backups (full-backup.ts) and deletes expired ones (retention.ts). A second
// task inspects the destination every minute. It does not depend on the schedule, because an
// attempt can take an hour, or wait for a quorum indefinitely. An inspection confirms that the
// timeline has no other writer (timeline.ts), and that the newest backup is intact. One also
// precedes each full backup and each deletion.
//
// A step that hangs, for example on NFS, is reported as a failure after a timeout, but the attempt
// continues if the step completes later.

import { basename } from "node:path/posix";
import { type BackoffBounds, backoffMs } from "../../base/backoff.ts";
import { shortDurationText } from "../../base/duration-text.ts";
import { humanSize } from "../../base/human-size.ts";
import { Counter, Family } from "../../base/metrics.ts";
import { supervise } from "../../io/supervise.ts";
import {
  attempt,
  type Condition,
  fromSync,
  race,
  sleep,
  type Task,
  type TaskHandle,
  type TaskScope,
  waitFor,
} from "../../io/task.ts";
import type { Members } from "../../state/members.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import type {
  BackupHealth,
  BackupListResponseInit,
} from "../../wire/generated/messages/quorate.ts";
import type { EventLog } from "../usage/event-log.ts";
import { pruneArchive } from "./archive-directory.ts";
import type { Archiver } from "./archiver.ts";
import {
  type BackupFile,
  backupsOf,
  isPartialBackup,
  oldestFirst,
  ownerName,
  parseBackupName,
  stateOf,
} from "./backup-files.ts";
import {
  type BackupFacts,
  type BackupState,
  healthOf,
  MAX_BACKUP_DURATION_MS,
  nextAction,
  planEarlyBackup,
  recoveryPointOf,
} from "./backup-plan.ts";
import {
  checkIntervalOf,
  DIRECTORY_TIMEOUT_MS,
  destinationOf,
  isS3Location,
  listNames,
  type MeasureFiles,
  removeFiles,
} from "./backup-store.ts";
import type { PlaintextGuard } from "./encryption.ts";
import { type BackupProgress, type FullBackupDeps, writeFullBackup } from "./full-backup.ts";
import { BackupListing } from "./listing.ts";
import { planRetention } from "./retention.ts";
import type { MemberTimeline, Tenure } from "./timeline.ts";

export interface BackupsDeps extends FullBackupDeps {
  readonly tasks: TaskScope;
  readonly dataDir: Pick<DataDir, "records">;
  readonly clusterId: bigint;
  readonly members: Pick<Members, "removed">;
  readonly timeline: MemberTimeline;
  readonly plaintext: PlaintextGuard;
  readonly measureBackups: MeasureFiles;
  /** Notified whenever a task of this class or of the archiver may be able to continue. */
  readonly changed: Condition;
  /** Set if continuous backup is enabled. It archives the Raft entries between full backups. */
  readonly archiver:
    | Pick<Archiver, "chain" | "facts" | "hasRival" | "inspect" | "findMissingSegment">
    | undefined;
  readonly events?: Pick<EventLog, "record">;
}

/** A backup that is verified and stored. */
interface SavedBackup {
  /** A path on the member's host, or an s3:// URL. */
  readonly path: string;
  readonly revision: number;
  readonly keyCount: number;
  readonly sizeBytes: number;
}

/** How often to look whether a backup is needed ahead of schedule, and to retry a failed check. */
const POLL_MS = 10_000;
/** Health reports measure the newest backup at most this often. */
const MEASURE_INTERVAL_MS = 2000;
/** A check is reported after this number of consecutive errors, because S3 has sporadic ones. */
const MAX_FAILED_CHECKS = 3;
/** Exponential backoff after a failure. It never exceeds the backup interval. */
const RETRY: BackoffBounds = { minRetryMs: 30_000, maxRetryMs: 10 * 60_000 };
const CATCH_UP_TIMEOUT_MS = 5 * 60_000;

export class Backups {
  /** Attempts by result: "good" or "failed". */
  readonly results: Family<Counter> = new Family(["result"], () => new Counter()).startAtZero([
    "good",
    "failed",
  ]);
  progress: BackupProgress = { step: "waiting" };
  readonly #deps: BackupsDeps;
  readonly #state: BackupState = {
    seenMs: 0,
    dueAtMs: 0,
    early: { untilMs: 0, keyCount: 0 },
    isRetentionDue: false,
  };
  readonly #listing: BackupListing;
  readonly #startedMs: number;
  /** Shared by all callers of `takeNow` that wait for the next attempt. */
  #request: { outcome?: SavedBackup | Error } | undefined;
  /** Set while the current step has exceeded its timeout. */
  #stuckReason: string | undefined;
  #isInspecting = false;
  /** The steps after the latest backup that are being retried. The next attempt cancels them. */
  readonly #retries: TaskHandle[] = [];
  #archivePruning: TaskHandle | undefined;
  #databaseGeneration = 0;
  #measureAtMs = 0;

  constructor(deps: BackupsDeps) {
    this.#deps = deps;
    this.#listing = new BackupListing(deps);
    this.#startedMs = deps.clock.monotonicMs();
    // Export both counters from the start. Prometheus misses an increase if it never scraped the 0.
  }

  /** The backup that `health` describes. */
  get latest(): BackupFile | undefined {
    return this.#state.latest?.file;
  }

  /** Also measures the newest backup, so that the next report does not count a truncated one. */
  health(): BackupHealth {
    const { clock, tasks } = this.#deps;
    if (clock.monotonicMs() >= this.#measureAtMs && !tasks.isCanceled) {
      // One measurement at a time, because each would block a thread on a hung mount.
      this.#measureAtMs = Number.POSITIVE_INFINITY;
      tasks.spawn("backup size check", this.#measureInBackground());
    }
    return healthOf(this.#facts());
  }

  #facts(): BackupFacts {
    const { archiver, clock, options, plaintext, source, timeline } = this.#deps;
    return {
      ...this.#state,
      options,
      nowMs: clock.monotonicMs(),
      startedMs: this.#startedMs,
      timeline: timeline.id,
      mayDelete: timeline.tenure?.phase === "established",
      isRequested: this.#request !== undefined,
      keyCount: source.keyCount,
      suspicion: source.suspicion,
      objection: plaintext.objection,
      archive: archiver?.facts(),
    };
  }

  /** Starts the schedule. The first backup is due immediately, unless a recent one exists. */
  start(): void {
    this.#deps.tasks.spawn("backups", this.#run());
  }

  /** Called when a snapshot from the leader has replaced the database and the key index. */
  onSnapshotInstalled(): void {
    this.#databaseGeneration++;
  }

  /**
   * Takes a backup that contains every write that was acknowledged before this call. An attempt in
   * progress may lack some, so concurrent callers share the attempt that follows it. Canceling the
   * task does not cancel the attempt.
   * @throws Error if the attempt fails, or if a step exceeds its timeout
   */
  *takeNow(): Task<SavedBackup> {
    this.#request ??= {};
    const request = this.#request;
    this.#deps.changed.notify();
    yield* this.#deps.changed.until(() => (request.outcome ?? this.#stuckReason) !== undefined);
    const outcome = request.outcome ?? new Error(this.#stuckReason);
    if (outcome instanceof Error) throw outcome;
    return outcome;
  }

  /** Lists the backups of all members at this destination. Throws like `BackupListing.read`. */
  *list(): Task<BackupListResponseInit> {
    const listing = yield* this.#listing.read();
    // The health report must not count a backup that this response calls corrupted.
    const listed = listing.backups.find(({ name }) => name === this.latest?.name);
    if (listed?.state === "corrupted") this.#onCorrupted(listed.name);
    return { ...listing, location: this.#pathOf("") };
  }

  *#run(): Task {
    const { changed, clock, options, tasks, timeline } = this.#deps;
    const state = this.#state;
    if (timeline.tenure !== undefined) yield* attempt(this.#inspect());
    tasks.spawn("backup check", this.#checkPeriodically());
    for (let failureCount = 0; ; ) {
      const action = nextAction(this.#facts());
      if (action.kind === "withdraw") this.#withdraw(action.reason);
      else if (action.kind === "prune") {
        state.isRetentionDue = false;
        yield* this.#runOrRetry("deletion of old backups", () => this.#deleteExpired());
      } else if (action.kind === "take") {
        // A deletion would rest on a listing that lacks the new backup.
        for (const retry of this.#retries.splice(0)) retry.cancel();
        const request = this.#request ?? {};
        this.#request = undefined;
        const outcome = yield* attempt(this.#takeBackup());
        this.progress = { step: "waiting" };
        this.#stuckReason = undefined;
        failureCount = outcome instanceof Error ? failureCount + 1 : 0;
        const delayMs = failureCount > 0 ? backoffMs(RETRY, failureCount) : Infinity;
        state.dueAtMs = clock.monotonicMs() + Math.min(delayMs, options.intervalMs);
        if (outcome instanceof Error)
          this.#recordFailure(outcome.message, !this.health().lastError);
        request.outcome = outcome;
        changed.notify();
      } else {
        const { dueAtMs } = state;
        const leftMs = Math.ceil(dueAtMs - clock.monotonicMs());
        const isUrgent = (): boolean => this.#request !== undefined || state.dueAtMs !== dueAtMs;
        const delayMs = leftMs > 0 ? Math.min(POLL_MS, leftMs) : POLL_MS;
        yield* race([sleep(clock, delayMs), changed.until(isUrgent)]);
      }
    }
  }

  *#runOrRetry(name: string, step: () => Task): Task {
    if (!((yield* attempt(step())) instanceof Error)) return;
    this.#retries.push(this.#deps.tasks.spawn(name, supervise(this.#deps, { name }, step)));
  }

  // Inspecting the destination

  *#checkPeriodically(): Task {
    const { archiver, changed, clock, options, timeline } = this.#deps;
    const intervalMs = checkIntervalOf(options);
    const isUrgent = (): boolean => !timeline.isClaimed || archiver?.hasRival === true;
    const report = (reason: string, isLasting = true): void => {
      this.#state.checkFailure = { reason, isLasting };
    };
    for (let failureCount = 0; ; ) {
      if (failureCount > 0) yield* sleep(clock, Math.min(intervalMs, POLL_MS));
      else yield* race([sleep(clock, intervalMs), changed.until(isUrgent)]);
      yield* timeline.choose();
      changed.notify();
      const error = yield* attempt(this.#awaitDestination(this.#check(), report));
      failureCount = error instanceof Error ? failureCount + 1 : 0;
      if (error instanceof Error) report(error.message, failureCount >= MAX_FAILED_CHECKS);
      else this.#state.checkFailure = undefined;
    }
  }

  /** @throws Error if the destination fails */
  *#check(): Task {
    const { archiver, clock } = this.#deps;
    yield* this.#inspectInTurn(/* renewsClaim */ false);
    const { latest } = this;
    if (latest === undefined || (yield* this.#withdrawIfTruncated())) return;
    const point = recoveryPointOf(this.#facts());
    // The segments that precede a newer full backup may be pruned during the search.
    const isCurrent = (): boolean => this.latest === latest;
    const loss = point && (yield* archiver!.findMissingSegment(latest, point.toIndex, isCurrent));
    if (loss !== undefined) {
      this.#state.lostMs = clock.monotonicMs();
      this.#requireBackup(loss);
    }
    this.#state.seenMs = clock.monotonicMs();
  }

  *#measureInBackground(): Task {
    // The periodic check reports a destination that fails.
    yield* attempt(this.#withdrawIfTruncated());
    this.#measureAtMs = this.#deps.clock.monotonicMs() + MEASURE_INTERVAL_MS;
  }

  /** @throws Error if the destination fails */
  *#withdrawIfTruncated(): Task<boolean> {
    const { measureBackups, options } = this.#deps;
    const { latest } = this;
    // An S3 object cannot be truncated, and measuring it would cost another listing.
    if (latest === undefined || isS3Location(options.directory)) return false;
    const [sizeBytes = -1] = yield* waitFor<number[]>((done) =>
      measureBackups([latest.name], done),
    );
    if (stateOf(latest, sizeBytes) !== "corrupted") return false;
    this.#onCorrupted(latest.name);
    return true;
  }

  /**
   * Returns the destination's top level, or undefined if this member has no timeline there. Success
   * also shows that the destination is responding, so a synchronous call is unlikely to hang next.
   */
  #inspect({ renewsClaim = false } = {}): Task<string[] | undefined> {
    return this.#awaitDestination(this.#inspectInTurn(renewsClaim));
  }

  *#inspectInTurn(renewsClaim: boolean): Task<string[] | undefined> {
    const { archiver, changed, clock, store, timeline } = this.#deps;
    yield* changed.until(() => !this.#isInspecting);
    const { tenure } = timeline;
    if (tenure === undefined) return undefined;
    this.#isInspecting = true;
    try {
      const [{ latest }, { phase }, listedMs] = [this, tenure, clock.monotonicMs()];
      const names = yield* listNames(store, "");
      const segments = archiver && (yield* archiver.inspect(tenure, names));
      yield* timeline.confirm({ names, listedMs, segments }, renewsClaim);
      if (timeline.tenure !== tenure) return undefined;
      if (phase === "starting") {
        this.#resumeSchedule(names);
        // Free the space now, because the next backup may be a day away.
        yield* attempt(this.#removePartialFiles(names));
      } else if (latest && latest === this.latest && !names.includes(latest.name)) {
        this.#onLost(latest.name);
      }
      return names;
    } finally {
      if (timeline.tenure !== tenure) this.#onClosed(tenure);
      this.#isInspecting = false;
      changed.notify();
    }
  }

  /**
   * Continues the schedule from the backup that was taken before this member started. A local
   * record names that backup, because a repaired member keeps its timeline, and so finds backups
   * under its own prefix that come from another database.
   */
  #resumeSchedule(names: readonly string[]): void {
    const { clock, dataDir, options, owner, timeline } = this.#deps;
    const lastPath = dataDir.records.read(Records.lastBackup) ?? "";
    const lastName = basename(lastPath);
    const hasBackups = names.some((name) => parseBackupName(`${owner}-`, name) !== undefined);
    // Nothing was lost if the destination has changed, or if retention has replaced that backup.
    if (!hasBackups && lastPath === this.#pathOf(lastName)) this.#onLost(lastName);
    const [file] = names.includes(lastName) ? backupsOf([lastName], `${owner}-`, timeline.id) : [];
    const [nowMs, wallMs] = [clock.monotonicMs(), clock.wallMs()];
    if (file !== undefined && file.unixMs <= wallMs) {
      this.#setLatest(
        { file, takenMs: nowMs - (wallMs - file.unixMs), isSinceStartup: false },
        names,
      );
      this.#state.dueAtMs = this.#state.latest!.takenMs + options.intervalMs;
    }
  }

  #setLatest(latest: NonNullable<BackupState["latest"]>, names: readonly string[]): void {
    const { clock, options, owner, timeline } = this.#deps;
    const [nowMs, wallMs] = [clock.monotonicMs(), clock.wallMs()];
    const files = oldestFirst(backupsOf(names, `${owner}-`, timeline.id), wallMs);
    this.#state.latest = latest;
    this.#state.seenMs = nowMs;
    this.#state.early = planEarlyBackup(files, { nowMs, wallMs, intervalMs: options.intervalMs });
    this.#state.failure = this.#state.checkFailure = undefined;
  }

  #onClosed({ id }: Tenure): void {
    const { clock, events } = this.#deps;
    events?.record("backup", `Left the backup timeline ${id}, because it has had another writer`);
    this.#state.closed = { timeline: id, atMs: clock.monotonicMs() };
    this.#state.latest = undefined;
    this.#state.dueAtMs = 0;
  }

  #onLost(name: string): void {
    this.#state.lostMs = this.#deps.clock.monotonicMs();
    this.#withdraw(`the backup ${name} has disappeared from the destination`);
  }

  #onCorrupted(name: string): void {
    if (name !== this.latest?.name) return;
    this.#withdraw(`the backup ${name} has been truncated or overwritten`);
  }

  /** Stops reporting the newest backup, because a restore can no longer rely on it. */
  #withdraw(reason: string): void {
    this.#state.latest = undefined;
    this.#requireBackup(reason);
  }

  #requireBackup(reason: string): void {
    this.#recordFailure(reason);
    this.#state.dueAtMs = 0;
    this.#deps.changed.notify();
  }

  // Taking a backup

  /** @throws Error if no backup was stored */
  *#takeBackup(): Task<SavedBackup> {
    const { archiver, changed, clock, dataDir, events, log } = this.#deps;
    const { plaintext, source, timeline } = this.#deps;
    function* awaitCluster(): Task {
      // A member that has just joined has a valid but empty database.
      yield* source.awaitCaughtUp();
      yield* plaintext.check();
      yield* changed.until(() => timeline.tenure !== undefined);
    }
    let names: string[] | undefined;
    while (names === undefined) {
      const lagging = "this member has not caught up with a leader";
      yield* this.#reportIfStuck(awaitCluster(), CATCH_UP_TIMEOUT_MS, lagging);
      names = yield* this.#inspect();
    }
    const { id } = timeline;
    yield* this.#awaitDestination(this.#removePartialFiles(names));
    const writing = writeFullBackup({
      ...this.#deps,
      timeline: id,
      databaseGeneration: () => this.#databaseGeneration,
      beforeStore: () => this.#renewClaim(id),
      onProgress: (progress) => void (this.progress = progress),
      onStuck: (reason) => this.#recordStuck(reason),
    });
    const unfinished = "the backup has not finished";
    const { file, takenMs, peerCount } = yield* this.#reportIfStuck(
      writing,
      MAX_BACKUP_DURATION_MS,
      unfinished,
    );
    if (timeline.id !== id) throw closedError(id);
    const { revision, keyCount, sizeBytes = 0 } = file;
    const path = this.#pathOf(file.name);
    this.results.with("good").add();
    this.#setLatest({ file, takenMs, isSinceStartup: true }, [...names, file.name]);
    this.#state.isRetentionDue = true;
    events?.record("backup", `Saved a backup of revision ${revision} with ${keyCount} keys`);
    log.info("saved a backup and verified it", {
      path,
      revision,
      keys: keyCount,
      size: humanSize(sizeBytes),
      "compared-peers": peerCount,
      took: `${Math.round(clock.monotonicMs() - takenMs)}ms`,
    });
    const chain = archiver?.chain;
    const record = (): void => {
      // The archiver removes the record when it abandons its chain.
      if (this.latest === file && archiver?.chain === chain)
        dataDir.records.write(Records.lastBackup, path);
    };
    yield* this.#runOrRetry("record of the last backup", () => fromSync(record));
    return { path, revision, keyCount, sizeBytes };
  }

  /**
   * A copy of the data directory that knows the new claim has all the data of the new backup. Of
   * two writers that store a claim concurrently, at least one sees the other's in the second
   * listing.
   */
  *#renewClaim(id: string): Task {
    yield* this.#inspect({ renewsClaim: true });
    yield* this.#inspect();
    if (this.#deps.timeline.id !== id) throw closedError(id);
    yield* this.#deps.plaintext.check();
  }

  /** Removes what a crash left behind. Another timeline's file may still be in progress. */
  *#removePartialFiles(names: readonly string[]): Task {
    const { disk, options, owner, store, timeline, workDirectory } = this.#deps;
    // The staging directory is inside the data directory, so no other member writes to it.
    if (workDirectory !== options.directory && disk.exists(workDirectory)) {
      for (const name of disk.list(workDirectory)) disk.remove(`${workDirectory}/${name}`);
    }
    yield* removeFiles(
      store,
      names.filter((name) => isPartialBackup(name, `${owner}-`, timeline.id)),
    );
  }

  // Deleting

  *#deleteExpired(): Task {
    const { clusterId, log, members, options, owner, store, tasks, timeline } = this.#deps;
    const names = yield* this.#inspect();
    const { tenure } = timeline;
    // The older backups are all that is left if the destination has lost the new one.
    const newest = this.latest;
    if (names === undefined || newest === undefined || tenure?.phase !== "established") return;
    const formerOwners = members.removed().map((id) => ownerName(clusterId, id));
    const claim = tenure.claim!.name;
    const plan = planRetention({ names, newest, claim, owner, formerOwners, options });
    yield* removeFiles(store, [...plan.expiredNames, ...plan.formerNames]);
    if (plan.formerNames.length > 0) {
      log.info("deleted expired backups of removed members", { names: plan.formerNames });
    }
    if (!options.isContinuous || plan.archives.length === 0) return;
    const inspect = (): Task<unknown> => this.#inspect();
    function* prune(): Task {
      // A retry can come much later.
      yield* inspect();
      if (timeline.tenure === tenure) yield* pruneArchive(store, plan.archives);
    }
    const work = { name: "deletion of old backup segments", periodMs: options.intervalMs };
    this.#archivePruning?.cancel();
    this.#archivePruning = tasks.spawn(work.name, supervise(this.#deps, work, prune));
  }

  // Reporting failures

  #recordFailure(reason: string, isFirst = false): void {
    const { events, log, options } = this.#deps;
    this.results.with("failed").add();
    this.#state.failure = { reason, isFirst };
    events?.record("backup", `Backup failed: ${reason}`, { failed: true });
    log.error("backup failed", { directory: options.directory, error: reason });
  }

  #recordStuck(reason: string): void {
    this.#recordFailure(reason);
    this.#stuckReason = reason;
    this.#deps.changed.notify();
  }

  /** Runs `task` to its end, but reports a failure if that takes longer than `timeoutMs`. */
  *#reportIfStuck<T>(
    task: Task<T>,
    timeoutMs: number,
    what: string,
    report = (failure: string): void => this.#recordStuck(failure),
  ): Task<T> {
    const failure = `${what} within ${shortDurationText(timeoutMs)}`;
    const { clock } = this.#deps;
    // Wait in two halves, so that a pause of this process cannot use up the whole timeout.
    let timer = clock.after(timeoutMs / 2, () => {
      timer = clock.after(timeoutMs / 2, () => report(failure));
    });
    try {
      return yield* task;
    } finally {
      timer.cancel();
      if (this.#stuckReason === failure) this.#stuckReason = undefined;
    }
  }

  #awaitDestination<T>(task: Task<T>, report?: (failure: string) => void): Task<T> {
    const what = `${this.#deps.options.directory} has not responded`;
    return this.#reportIfStuck(task, DIRECTORY_TIMEOUT_MS, what, report);
  }

  #pathOf(name: string): string {
    return `${destinationOf(this.#deps.options)}/${name}`;
  }
}

function closedError(timeline: string): Error {
  return new Error(`timeline ${timeline} was closed during the backup, because of another writer`);
}
