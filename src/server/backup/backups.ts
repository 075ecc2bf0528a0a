// Automatic full backups.
//
// A well-formed file is not necessarily a good backup. A member that has just joined has a valid
// but empty database, and a diverged member has a valid but wrong one. So an attempt has these
// steps, and the file gets its final name (backup-files.ts) only if all of them succeed:
//
//   1. Wait until the member has caught up with the cluster.
//   2. Pin a database snapshot. Compare the member's checksum with its peers' both before and after
//      the snapshot's log index, because they have no checksum at exactly that index.
//   3. Write and sync a temporary file.
//   4. Read the file back and verify it (snapshot-file.ts).
//   5. Compress the file, unless it does not shrink enough. Verification needs random access, so it
//      has to come first.
//   6. Rename the file. For S3 or encrypted backups, the file was written in the data directory
//      ("staged", see backup-store.ts), and is uploaded instead.
//
// Old backups are deleted only after a success, and only within the member's timeline, because a
// rehearsed restore or a copy of the data directory can have the same IDs (timeline.ts). A step
// that hangs, for example on NFS, is reported as a failure after a timeout, but the attempt
// continues if the step completes later, except for step 3.
//
// A second task checks that the newest backup and the segments after it still exist. It does not
// depend on the schedule, because an attempt can take an hour, or wait for a quorum indefinitely.

import { basename } from "node:path/posix";
import { type BackoffBounds, backoffMs } from "../../base/backoff.ts";
import { shortDurationText } from "../../base/duration-text.ts";
import { humanSize } from "../../base/human-size.ts";
import { KeyedSet } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import { Counter, Family } from "../../base/metrics.ts";
import { type Clock, type Disk, removeQuietly } from "../../io/io.ts";
import { supervise } from "../../io/supervise.ts";
import {
  attempt,
  Condition,
  fromSync,
  race,
  sleep,
  type Task,
  type TaskHandle,
  type TaskScope,
  waitFor,
} from "../../io/task.ts";
import type { Members } from "../../state/members.ts";
import type { ContentSummary } from "../../state/mvcc/content-summary.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { BackendSnapshot } from "../../storage/backend-snapshot.ts";
import { COMPRESSED_SUFFIX } from "../../storage/backup/compression.ts";
import { type DataDir, makeDirectoryDurably } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import type {
  BackupHealth,
  BackupListResponseInit,
} from "../../wire/generated/messages/quorate.ts";
import type { BackupOptions } from "../options.ts";
import type { EventLog } from "../usage/event-log.ts";
import type { Archiver } from "./archiver.ts";
import {
  type BackupFile,
  backupName,
  backupsOf,
  expiredBackups,
  isPartialBackup,
  oldestFirst,
  ownerName,
  parseBackupName,
} from "./backup-files.ts";
import type { BackupSource } from "./backup-source.ts";
import {
  CHECK_INTERVAL_MS,
  catchError,
  destinationOf,
  directoryStore,
  type FullBackupStore,
  fileExists,
  fileSuffix,
  isS3Location,
  type ListDirectory,
  listNames,
  type MeasureFiles,
  removeFiles,
} from "./backup-store.ts";
import type { DiskReserve } from "./disk-reserve.ts";
import { planFormerMemberCleanup } from "./former-members.ts";
import { BackupListing } from "./listing.ts";
import { compressSnapshot, verifySnapshot, writeSnapshot } from "./snapshot-file.ts";
import { StoredSizes } from "./stored-sizes.ts";
import type { MemberTimeline } from "./timeline.ts";

export interface BackupsDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly disk: Disk;
  readonly dataDir: Pick<DataDir, "records">;
  readonly log: Logger;
  readonly clusterId: bigint;
  readonly memberId: bigint;
  readonly options: BackupOptions;
  readonly mvcc: Mvcc;
  readonly members: Pick<Members, "removed">;
  readonly source: BackupSource;
  readonly timeline: MemberTimeline;
  readonly reserve: DiskReserve;
  readonly listDirectory: ListDirectory;
  readonly measureBackups?: MeasureFiles | undefined;
  /** If omitted, backups are written directly into `options.directory`. */
  readonly staging?: { readonly directory: string; readonly store: FullBackupStore } | undefined;
  /** Set if continuous backup is enabled. It archives the Raft entries between full backups. */
  readonly archiver?:
    | Pick<
        Archiver,
        | ("awaitTimeline" | "needsFullBackup" | "prune" | "pruneFormerMembers")
        | ("findMissingSegment" | "health")
      >
    | undefined;
  readonly events?: Pick<EventLog, "record">;
}

/** A backup that has been written to its temporary file. */
interface WrittenBackup {
  readonly file: BackupFile;
  /** After compression, and before encryption. */
  readonly sizeBytes: number;
  /** When the snapshot was taken, on the monotonic clock. */
  readonly takenMs: number;
  /** The number of other voters that had the same data. */
  readonly peerCount: number;
}

/** A backup that is verified and stored. */
interface SavedBackup {
  /** A path on the member's host, or an s3:// URL. */
  readonly path: string;
  readonly revision: number;
  readonly keyCount: number;
  readonly sizeBytes: number;
}

/** The step that an attempt is in. */
interface BackupProgress {
  readonly step: "waiting" | "copying" | "verifying" | "compressing" | "storing";
  /** Absent if the step's progress is not measured. */
  readonly doneBytes?: number;
  readonly totalBytes?: number;
}

/** Shared by all callers of `takeNow` that wait for the same attempt. */
interface BackupRequest {
  outcome?: SavedBackup | Error;
}

/** How often to look whether a backup is needed ahead of schedule, and to retry a failed check. */
const POLL_MS = 10_000;
/** A check is reported after this number of consecutive errors, because S3 has sporadic ones. */
const MAX_FAILED_CHECKS = 3;
/**
 * How long deleted backups are reported. The member replaces them within seconds, which neither an
 * operator nor Prometheus would see, but the older restore points are gone for good.
 */
const LOSS_REPORT_MS = 60 * 60_000;
/** Exponential backoff after a failure. It never exceeds the backup interval. */
const RETRY: BackoffBounds = { minRetryMs: 30_000, maxRetryMs: 10 * 60_000 };
/** Timeouts after which a step is reported as a failure. */
const DIRECTORY_TIMEOUT_MS = 60_000;
const CATCH_UP_TIMEOUT_MS = 5 * 60_000;
const COPY_TIMEOUT_MS = 60 * 60_000;

const LAGGING = "this member has not caught up with a leader";

export class Backups {
  /** Attempts by result: "good" or "failed". */
  readonly results: Family<Counter> = new Family(["result"], () => new Counter());
  /** The newest verified backup of this database, which may be from before a restart. */
  latest: BackupFile | undefined;
  progress: BackupProgress = { step: "waiting" };
  readonly #deps: BackupsDeps;
  /** Notified when a backup is requested or lost, and when an attempt ends or is stuck. */
  readonly #changed = new Condition();
  /** The request that the next attempt serves. */
  #request: BackupRequest | undefined;
  /** Set while the current step has exceeded its timeout. */
  #stuckReason: string | undefined;
  readonly #prefix: string;
  readonly #startupUnixMs: number;
  readonly #startedMs: number;
  /** This member's backups from the first listing, and those that it has stored since. */
  #knownNames: KeyedSet<string> | undefined;
  readonly #store: FullBackupStore;
  readonly #sizes: StoredSizes;
  readonly #listing: BackupListing;
  /** Where a backup is written and verified. */
  readonly #workDirectory: string;
  /** More about `latest`; undefined if that backup is from before a restart. */
  #written: WrittenBackup | undefined;
  /** Why the most recent attempt failed or is stuck; null after a success. */
  #attemptFailure: string | null = null;
  /** Why it is unknown whether `latest` still exists. */
  #checkFailure: string | null = null;
  /** True while `#attemptFailure` is a single error, which the retry may not repeat. */
  #mayBeTransient = false;
  readonly #retries: TaskHandle[] = [];
  /** When `latest` was taken. Monotonic, like all times below, because the wall clock may jump. */
  #latestMs = Number.NaN;
  /** When `latest` was last seen at the destination. */
  #seenMs = Number.NaN;
  /** When the member last found that files had disappeared. */
  #lostMs = Number.NEGATIVE_INFINITY;
  #dueAtMs = 0;
  #consecutiveFailures = 0;
  /** Until `untilMs`, a backup is due as soon as the store has `keyCount` keys. */
  #earlyBackup = { untilMs: 0, keyCount: 0 };
  /** Incremented when a snapshot from the leader replaces the database. */
  #databaseGeneration = 0;

  constructor(deps: BackupsDeps) {
    const { disk, listDirectory, options, staging } = deps;
    this.#deps = deps;
    this.#store = staging?.store ?? directoryStore(disk, listDirectory, options.directory);
    this.#sizes = new StoredSizes(deps);
    this.#listing = new BackupListing({ ...deps, store: this.#store, sizes: this.#sizes });
    this.#workDirectory = staging?.directory ?? options.directory;
    // Export both counters from the start. Prometheus misses an increase if it never scraped the 0.
    for (const result of ["good", "failed"]) this.results.with(result);
    this.#startupUnixMs = deps.clock.wallMs();
    this.#startedMs = deps.clock.monotonicMs();
    this.#prefix = `${ownerName(deps.clusterId, deps.memberId)}-`;
  }

  /** The ID of the timeline that new backups belong to, or "" if there is none yet. */
  get timeline(): string {
    return this.#deps.timeline.id ?? "";
  }

  /** Age of `latest`; NaN if there is none. */
  get ageSeconds(): number {
    return (this.#deps.clock.monotonicMs() - this.#latestMs) / 1000;
  }

  /** The size of `latest`; NaN if that backup is from before a restart. */
  get latestBytes(): number {
    return this.#written?.sizeBytes ?? Number.NaN;
  }

  /** True if `latest` was taken since this member started. */
  get isLatestSinceStartup(): boolean {
    return this.#written !== undefined;
  }

  /** What is wrong with backups, or null. */
  get lastFailure(): string | null {
    return this.#attemptFailure ?? this.#checkFailure;
  }

  get isFailing(): boolean {
    return this.#checkFailure !== null || (this.#attemptFailure !== null && !this.#mayBeTransient);
  }

  /** If the checks are failing, the time since `latest` was last seen. Otherwise 0. */
  get uncheckedMs(): number {
    if (this.#checkFailure === null || this.latest === undefined) return 0;
    return Math.ceil(this.#deps.clock.monotonicMs() - this.#seenMs);
  }

  /** If files have disappeared within `LOSS_REPORT_MS`, the time since then. Otherwise 0. */
  get lostAgoMs(): number {
    const agoMs = Math.ceil(this.#deps.clock.monotonicMs() - this.#lostMs);
    return agoMs < LOSS_REPORT_MS ? Math.max(1, agoMs) : 0;
  }

  health(): BackupHealth {
    const { clock, options, archiver } = this.#deps;
    const ageMs = this.latest === undefined ? -1 : Math.round(1000 * this.ageSeconds);
    const unprotectedMs = ageMs < 0 ? clock.monotonicMs() - this.#startedMs : ageMs;
    return {
      ageMs,
      lastError: this.lastFailure ?? "",
      failing: this.isFailing || unprotectedMs > 2 * options.intervalMs + COPY_TIMEOUT_MS,
      revision: this.latest?.revision ?? 0,
      keyCount: this.latest?.keyCount ?? 0,
      archive: archiver?.health(),
      uncheckedMs: this.uncheckedMs,
      lostAgoMs: this.lostAgoMs,
      timeline: this.timeline,
    };
  }

  /** Starts the schedule. The first backup is due immediately, unless a recent one exists. */
  start(): void {
    this.#deps.tasks.spawn("backups", this.#run());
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
    this.#changed.notify();
    yield* this.#changed.until(() => (request.outcome ?? this.#stuckReason) !== undefined);
    const outcome = request.outcome ?? new Error(this.#stuckReason);
    if (outcome instanceof Error) throw outcome;
    return outcome;
  }

  *#run(): Task {
    const { clock, tasks } = this.#deps;
    yield* attempt(this.#findLatest());
    tasks.spawn("backup check", this.#checkPeriodically());
    const isUrgent = (): boolean => this.#request !== undefined || this.#dueAtMs === 0;
    for (;;) {
      this.#withdrawLatestIfSuspect();
      if (isUrgent() || this.#isDue()) yield* this.#runAttempt();
      const leftMs = Math.ceil(this.#dueAtMs - clock.monotonicMs());
      const delayMs = Math.max(1, Math.min(POLL_MS, leftMs));
      yield* race([sleep(clock, delayMs), this.#changed.until(isUrgent)]);
    }
  }

  /** Takes a backup, responds to the callers of `takeNow`, and schedules the next attempt. */
  *#runAttempt(): Task {
    const { clock, options } = this.#deps;
    // A deletion would mistake the new upload for an interrupted one.
    for (const retry of this.#retries.splice(0)) retry.cancel();
    const request = this.#request ?? {};
    this.#request = undefined;
    const result = yield* attempt(this.#takeBackup());
    this.progress = { step: "waiting" };
    this.#stuckReason = undefined;
    const hasFailed = result instanceof Error;
    this.#consecutiveFailures = hasFailed ? this.#consecutiveFailures + 1 : 0;
    const delayMs = hasFailed ? backoffMs(RETRY, this.#consecutiveFailures) : options.intervalMs;
    this.#dueAtMs = clock.monotonicMs() + Math.min(delayMs, options.intervalMs);
    if (hasFailed)
      this.#recordFailure(result.message, /* mayBeTransient */ this.lastFailure === null);
    request.outcome = hasFailed ? result : this.#summarize(result);
    this.#changed.notify();
    if (hasFailed) return;
    const error = yield* attempt(this.#deleteExpired(result));
    if (error instanceof Error)
      this.#retry("deletion of old backups", () => this.#deleteExpired(result));
  }

  /** Retries a step that follows a backup, until the next attempt begins. */
  #retry(name: string, step: () => Task): void {
    this.#retries.push(this.#deps.tasks.spawn(name, supervise(this.#deps, { name }, step)));
  }

  #summarize({ file: { name, revision, keyCount }, sizeBytes }: WrittenBackup): SavedBackup {
    return { path: this.#pathOf(name), revision, keyCount, sizeBytes };
  }

  /**
   * Continues the schedule from the backup that was taken before this member started. A local
   * record names that backup, because a restored, forced or repaired member keeps its IDs, and so
   * finds backups under its own prefix that come from another database.
   */
  *#findLatest(): Task {
    const { clock, dataDir, options } = this.#deps;
    const names = yield* this.#listFiles();
    // Free the space now, because the next backup may be a day away.
    this.#removePartialFiles();
    const wallMs = clock.wallMs();
    const files = this.#ownBackups(names, wallMs);
    const hasBackups = names.some((name) => parseBackupName(this.#prefix, name) !== undefined);
    const lastPath = dataDir.records.read(Records.lastBackup) ?? "";
    const lastName = basename(lastPath);
    // Nothing was lost if the destination has changed, or if retention has replaced that backup.
    if (!hasBackups && lastPath === this.#pathOf(lastName)) this.#onLatestLost(lastName);
    const last = files.find(({ name }) => name === lastName);
    if (last === undefined || last.unixMs > wallMs) return;
    this.latest = last;
    this.#seenMs = clock.monotonicMs();
    this.#latestMs = clock.monotonicMs() - (wallMs - last.unixMs);
    this.#dueAtMs = this.#latestMs + options.intervalMs;
    this.#planEarlyBackup(files);
    this.#attemptFailure = null;
  }

  #isDue(): boolean {
    const { clock, source, archiver } = this.#deps;
    const nowMs = clock.monotonicMs();
    if (nowMs >= this.#dueAtMs) return true;
    // After a failure, wait for the backoff even if an early backup is needed.
    if (this.#attemptFailure !== null) return false;
    const { untilMs, keyCount } = this.#earlyBackup;
    return (nowMs < untilMs && source.keyCount >= keyCount) || archiver?.needsFullBackup === true;
  }

  /**
   * The first backup of a new cluster is empty or nearly so, and the backup interval (a day by
   * default) is too long to wait for the next. So another backup is taken whenever the key count
   * has doubled, until the oldest backup that has keys is one interval old. Doubling bounds the
   * extra work. Without the time limit, a runaway client that creates keys could trigger so many
   * backups that an established cluster's older backups would be deleted.
   */
  #planEarlyBackup(files: readonly BackupFile[]): void {
    const { clock, options } = this.#deps;
    const oldest = files.find(({ keyCount }) => keyCount > 0);
    const ageMs = oldest === undefined ? 0 : Math.abs(clock.wallMs() - oldest.unixMs);
    this.#earlyBackup = {
      untilMs: clock.monotonicMs() - ageMs + options.intervalMs,
      keyCount: files.reduce((max, { keyCount }) => Math.max(max, 2 * keyCount), 1),
    };
  }

  *#checkPeriodically(): Task {
    const { clock, options } = this.#deps;
    const intervalMs = options.checkIntervalMs ?? CHECK_INTERVAL_MS;
    const report = (failure: string): void => {
      this.#checkFailure = `failed to check that the newest backup exists: ${failure}`;
    };
    for (let failureCount = 0; ; ) {
      yield* sleep(clock, failureCount === 0 ? intervalMs : Math.min(intervalMs, POLL_MS));
      const error = yield* attempt(this.#awaitDestination(this.#checkFilesExist(), report));
      failureCount = error instanceof Error ? failureCount + 1 : 0;
      if (!(error instanceof Error)) this.#checkFailure = null;
      else if (failureCount >= MAX_FAILED_CHECKS) report(error.message);
    }
  }

  /** @throws Error if the destination fails */
  *#checkFilesExist(): Task {
    const { clock, archiver, options } = this.#deps;
    const { latest } = this;
    if (latest === undefined) return;
    const exists = yield* fileExists(this.#store, latest.name);
    // An S3 object cannot be truncated, and measuring it would cost another listing.
    const [size] = isS3Location(options.directory) ? [] : yield* this.#sizes.check([latest.name]);
    // Retention may have deleted the file in favor of a newer one.
    if (this.latest !== latest) return;
    if (!exists) return this.#onLatestLost(latest.name);
    if (size?.state === "corrupted") {
      this.#withdrawLatest();
      return this.#requireNewBackup(`the backup ${latest.name} has been truncated or overwritten`);
    }
    const loss = archiver && (yield* archiver.findMissingSegment());
    if (loss !== undefined) this.#recordLoss(loss);
    this.#seenMs = clock.monotonicMs();
  }

  #onLatestLost(name: string): void {
    this.#withdrawLatest();
    this.#recordLoss(`the backup ${name} has disappeared from the destination`);
  }

  #recordLoss(loss: string): void {
    this.#lostMs = this.#deps.clock.monotonicMs();
    this.#requireNewBackup(loss);
  }

  #requireNewBackup(reason: string): void {
    this.#recordFailure(reason);
    this.#dueAtMs = 0;
    this.#changed.notify();
  }

  #withdrawLatestIfSuspect(): void {
    const { suspicion } = this.#deps.source;
    if (this.latest === undefined || suspicion === undefined) return;
    if (this.isLatestSinceStartup && !this.latest.isUncompared) return;
    const reason = `the backup ${this.latest.name} may contain diverged data: ${suspicion}`;
    this.#withdrawLatest();
    this.#requireNewBackup(reason);
  }

  /** Stops reporting `latest`, because a restore can no longer rely on it. */
  #withdrawLatest(): void {
    this.latest = this.#written = undefined;
    this.#latestMs = Number.NaN;
  }

  /** @throws Error if no backup was stored */
  *#takeBackup(): Task<WrittenBackup> {
    const { clock, dataDir, log, source, events } = this.#deps;
    yield* this.#reportIfStuck(source.awaitCaughtUp(), CATCH_UP_TIMEOUT_MS, LAGGING);
    // Do not copy the database unless the destination is accessible.
    const names = yield* this.#listFiles();
    // Report now if the previous backup has disappeared. The periodic check looks only for the
    // newest backup, so it would miss the loss once this attempt has succeeded.
    if (this.latest && !names.includes(this.latest.name)) this.#onLatestLost(this.latest.name);
    this.#prepareDirectory();
    const timeline = yield* this.#awaitTimeline(names);
    const unfinished = "the backup has not finished";
    const written = yield* this.#reportIfStuck(this.#save(timeline), COPY_TIMEOUT_MS, unfinished);
    const { file, sizeBytes, takenMs, peerCount } = written;
    this.results.with("good").add();
    this.latest = file;
    this.#written = written;
    this.#latestMs = takenMs;
    this.#seenMs = clock.monotonicMs();
    this.#attemptFailure = this.#checkFailure = null;
    // Until the listing below, assume that no further early backup is needed.
    this.#earlyBackup.untilMs = 0;
    events?.record(
      "backup",
      `Saved a backup of revision ${file.revision} with ${file.keyCount} keys`,
    );
    log.info("saved a backup and verified it", {
      path: this.#pathOf(file.name),
      revision: file.revision,
      keys: file.keyCount,
      size: humanSize(sizeBytes),
      "compared-peers": peerCount,
      took: `${Math.round(clock.monotonicMs() - takenMs)}ms`,
    });
    const record = (): void => dataDir.records.write(Records.lastBackup, this.#pathOf(file.name));
    const retry = (): void => {
      // The archiver removes the record when it abandons its chain.
      if (this.latest === file && !this.#deps.archiver?.needsFullBackup) record();
    };
    if (catchError(record) !== null)
      this.#retry("record of the last backup", () => fromSync(retry));
    return written;
  }

  /** `names` is the destination's top level. */
  #awaitTimeline(names: readonly string[]): Task<string> {
    const { archiver, timeline } = this.#deps;
    if (archiver !== undefined) {
      const waiting =
        "continuous backup, which needs a quorum and the destination, has not started";
      return this.#reportIfStuck(archiver.awaitTimeline(), CATCH_UP_TIMEOUT_MS, waiting);
    }
    timeline.checkBackups(names);
    return this.#reportIfStuck(timeline.establish(), CATCH_UP_TIMEOUT_MS, LAGGING);
  }

  /** @throws Error if the directory is not accessible or lacks space */
  #prepareDirectory(): void {
    const { disk, source, reserve } = this.#deps;
    if (!disk.exists(this.#workDirectory)) makeDirectoryDurably(disk, this.#workDirectory);
    this.#removePartialFiles();
    reserve.check(this.#workDirectory, "a backup", source.sizeBytes);
  }

  /** Removes what a crash left behind. Another timeline's file may still be in progress. */
  #removePartialFiles(): void {
    const { disk, staging } = this.#deps;
    const directory = this.#workDirectory;
    for (const name of disk.exists(directory) ? disk.list(directory) : []) {
      // The staging directory is inside the data directory, so no other member writes to it.
      const isOwn = staging === undefined ? this.#isPartial(name) : name.endsWith(".part");
      if (isOwn) disk.remove(`${directory}/${name}`);
    }
  }

  #isPartial(name: string): boolean {
    return isPartialBackup(name, this.#prefix, this.timeline);
  }

  /** Runs steps 2 to 6. */
  *#save(timeline: string): Task<WrittenBackup> {
    const { clock, disk, options, source, reserve } = this.#deps;
    yield* source.confirmWithPeers();
    const generation = this.#databaseGeneration;
    const { snapshot, content } = yield* source.openSnapshot();
    const takenMs = clock.monotonicMs();
    const { appliedIndex } = snapshot;
    const metadata = this.#describe(content, appliedIndex, timeline);
    const name = backupName(this.#prefix, metadata);
    const path = `${this.#workDirectory}/${name}.part`;
    const compressedPath = `${this.#workDirectory}/${name}${COMPRESSED_SUFFIX}.part`;
    try {
      const { isConfirmed, peerCount } = yield* source.confirmWithPeers(appliedIndex);
      const plainBytes = yield* this.#write(snapshot, path);
      // Let the database reuse the snapshot's pages during the remaining steps.
      snapshot.close();
      this.progress = { step: "verifying" };
      const { revision } = content;
      const error = yield* attempt(verifySnapshot(this.#deps, path, { appliedIndex, revision }));
      if (generation !== this.#databaseGeneration) {
        throw new Error("a snapshot from the leader replaced the database during the backup");
      }
      if (error instanceof Error) throw new Error(`verification failed: ${error.message}`);
      const compressedBytes = yield* this.#compress(path, compressedPath, plainBytes);
      const isCompressed = compressedBytes !== undefined;
      const sizeBytes = compressedBytes ?? plainBytes;
      const suffix = (isCompressed ? COMPRESSED_SUFFIX : "") + fileSuffix(options);
      const described = isConfirmed ? metadata : { ...metadata, isUncompared: true as const };
      const file = { ...described, name: backupName(this.#prefix, described) + suffix };
      removeQuietly(disk, isCompressed ? path : compressedPath);
      this.progress = { step: "storing" };
      yield* this.#listFiles();
      if (source.suspicion !== undefined) throw new Error(source.suspicion);
      // Encryption makes a second copy, which may be on the member's disk too.
      if (this.#workDirectory !== options.directory && !isS3Location(options.directory)) {
        disk.makeDirectory(options.directory);
        reserve.check(options.directory, "an encrypted backup", sizeBytes);
      }
      const localPath = isCompressed ? compressedPath : path;
      this.#knownNames!.add(file.name);
      yield* waitFor<null>((done) => this.#store.putFile(file.name, localPath, done));
      const sizeError = yield* attempt(this.#sizes.record(file.name));
      if (sizeError instanceof Error) {
        this.#deps.log.warn("failed to record the size of the backup", {
          error: sizeError.message,
        });
      }
      return { file, sizeBytes, takenMs, peerCount };
    } finally {
      snapshot.close();
      removeQuietly(disk, path);
      removeQuietly(disk, compressedPath);
    }
  }

  /**
   * Returns the size of the compressed copy, or undefined if there is none. A failure, such as a
   * lack of space for the copy, is no reason to discard a verified backup.
   */
  *#compress(path: string, compressedPath: string, totalBytes: number): Task<number | undefined> {
    const { log, reserve } = this.#deps;
    const begin = (estimatedBytes: number) => {
      const checkReserve = reserve.check(this.#workDirectory, "a compressed copy", estimatedBytes);
      return (doneRatio: number): void => {
        checkReserve((1 - doneRatio) * estimatedBytes);
        const doneBytes = Math.round(doneRatio * totalBytes);
        this.progress = { step: "compressing", doneBytes, totalBytes };
      };
    };
    const result = yield* attempt(compressSnapshot(this.#deps, { path, compressedPath, begin }));
    if (!(result instanceof Error)) return result;
    log.warn("failed to compress the backup; storing it uncompressed", { error: result.message });
    return undefined;
  }

  /**
   * Copies the snapshot to `path`, and returns the file's size. Closes the snapshot if a write
   * hangs, because its pages can be neither reused nor reclaimed by a defragmentation.
   * @throws Error, but only once that write has ended
   */
  #write(snapshot: BackendSnapshot, path: string): Task<number> {
    const { clock, disk, reserve } = this.#deps;
    const checkReserve = reserve.check(this.#workDirectory, "a backup", snapshot.sizeBytes);
    let deadlineMs = clock.monotonicMs() + DIRECTORY_TIMEOUT_MS;
    const beforeWrite = (leftBytes: number): void => {
      deadlineMs = clock.monotonicMs() + DIRECTORY_TIMEOUT_MS;
      checkReserve(leftBytes);
      const totalBytes = snapshot.sizeBytes;
      this.progress = { step: "copying", doneBytes: totalBytes - leftBytes, totalBytes };
    };
    const giveUp = (): Error => {
      const timeout = shortDurationText(DIRECTORY_TIMEOUT_MS);
      const failure = `${this.#workDirectory} has not responded within ${timeout}`;
      snapshot.close();
      this.#recordStuck(failure);
      return new Error(failure);
    };
    function* watchdog(): Task<never> {
      while (clock.monotonicMs() < deadlineMs) yield* sleep(clock, POLL_MS);
      throw giveUp();
    }
    return race([writeSnapshot(disk, snapshot, { path, beforeWrite }), watchdog()]);
  }

  /** Called when a snapshot from the leader has replaced the database and the key index. */
  onSnapshotInstalled(): void {
    this.#databaseGeneration++;
  }

  #describe(
    { revision, keyCount, checksum }: ContentSummary,
    index: number,
    timeline: string,
  ): Omit<BackupFile, "name"> {
    const { clock, archiver } = this.#deps;
    const file = {
      unixMs: clock.wallMs(),
      revision,
      keyCount,
      base: { timeline, index, checksum },
    };
    return archiver === undefined ? { ...file, isStandalone: true } : file;
  }

  *#deleteExpired({ file: newest }: WrittenBackup): Task {
    const { options, archiver, clusterId, members } = this.#deps;
    const names = yield* this.#listFiles();
    // Sort as of the new backup's time, so that it is last even if the clock has jumped.
    const files = this.#ownBackups(names, newest.unixMs);
    // The older backups are all that is left if the destination has lost the new one.
    if (!names.includes(newest.name)) return;
    this.#planEarlyBackup(files);
    // Operators can request any number of backups, and with continuous backup, every gap in the
    // archived entries triggers one. Backups that are at least one interval apart are therefore
    // kept as well, so that a burst of new backups does not displace the older ones.
    const spacingMs = options.intervalMs;
    // If the peers could not confirm the new backup, keep one extra old backup until the next one
    // is taken. That gives the periodic HashKV comparison time to find a divergence.
    const keepCount =
      options.keepCount + Number(newest.isUncompared === true && options.keepCount > 0);
    // A clone of this member's disk has the same timeline, and may be storing backups too.
    const knownNames = this.#knownNames!;
    const own = files.filter(
      ({ name, unixMs }) => knownNames.has(name) || unixMs < this.#startupUnixMs,
    );
    const expired = expiredBackups(own, keepCount, spacingMs).filter(
      ({ name }) => name !== newest.name,
    );
    // An encrypted backup has the suffix ".part" while it is being stored.
    const interruptedUploads = names.filter((name) => this.#isPartial(name));
    yield* removeFiles(this.#store, [...expired.map(({ name }) => name), ...interruptedUploads]);
    for (const { name } of expired) knownNames.delete(name);
    const retained = files.filter((file) => !expired.includes(file));
    // Prune segments only if a backup has expired, which proves that the listing had enough newer
    // backups to span the retention period. Otherwise, an incomplete listing could omit a retained
    // backup and make its segments look unneeded.
    if (expired.length > 0) archiver?.prune(retained);
    const owners = members.removed().map((id) => ownerName(clusterId, id));
    const period = { timeline: this.timeline, keepCount, spacingMs, wallMs: newest.unixMs };
    const former = planFormerMemberCleanup({ ...period, names, owners, own: retained });
    if (former === undefined) return;
    archiver?.pruneFormerMembers(former);
    if (former.expiredNames.length === 0) return;
    yield* removeFiles(this.#store, former.expiredNames);
    this.#deps.log.info("deleted expired backups of removed members", {
      names: former.expiredNames,
    });
  }

  #recordFailure(failure: string, mayBeTransient = false): void {
    const { log, options } = this.#deps;
    this.results.with("failed").add();
    this.#attemptFailure = failure;
    this.#mayBeTransient = mayBeTransient;
    this.#deps.events?.record("backup", `Backup failed: ${failure}`, { failed: true });
    log.error("backup failed", { directory: options.directory, error: failure });
  }

  #recordStuck(reason: string): void {
    this.#recordFailure(reason);
    this.#stuckReason = reason;
    this.#changed.notify();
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

  /** Lists the backups of all members at this destination. Throws like `BackupListing.read`. */
  *list(): Task<BackupListResponseInit> {
    return { ...(yield* this.#listing.read()), location: this.#pathOf("") };
  }

  /**
   * Lists the destination's top level. Success also shows that the destination is responding, so
   * that a synchronous call that follows is unlikely to hang.
   */
  *#listFiles(): Task<string[]> {
    const names = yield* this.#awaitDestination(listNames(this.#store, ""));
    this.#knownNames ??= new KeyedSet(names.filter((name) => name.startsWith(this.#prefix)));
    return names;
  }

  /** Returns the backups with this member's prefix and timeline, oldest first. */
  #ownBackups(names: readonly string[], wallMs: number): BackupFile[] {
    return oldestFirst(backupsOf(names, this.#prefix, this.timeline), wallMs);
  }

  #pathOf(name: string): string {
    return `${destinationOf(this.#deps.options)}/${name}`;
  }
}
