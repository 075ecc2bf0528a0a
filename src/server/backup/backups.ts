// Automatic backups, in the format of `etcdctl snapshot save`: the database and its SHA-256.
//
// A well-formed file is not necessarily a good backup. A member that has just joined has a valid
// but empty database, and a diverged member has a valid but wrong one. So an attempt has these
// steps, and the file gets its final name (backup-files.ts) only if all of them succeed:
//
//   1. Wait until the member has caught up with the cluster.
//   2. Pin a database snapshot, and record the member's revision, key count and checksum as of
//      that snapshot.
//   3. Compare the member's checksum with its peers'.
//   4. Write and sync a temporary file.
//   5. Restore the file as a test, and compare what it contains with the values from step 2.
//   6. Rename the file. For S3 or encrypted backups, the file was written in the data directory
//      ("staged", see backup-store.ts), and is uploaded instead.
//
// Old backups are deleted only after a success. A step that hangs, for example on NFS, cannot be
// canceled. It is reported as a failure after a timeout, but the attempt continues if the step
// completes later.

import { createHash } from "node:crypto";
import { shortDurationText } from "../../base/duration-text.ts";
import { humanSize } from "../../base/human-size.ts";
import type { Logger } from "../../base/log.ts";
import { Counter, Family } from "../../base/metrics.ts";
import { type Clock, type Disk, type File, removeQuietly, type Timer } from "../../io/io.ts";
import {
  type ContentSummary,
  loadMvccFromFile,
  summarize,
  summaryText,
} from "../../state/mvcc/content-summary.ts";
import type { BackendSnapshot } from "../../storage/backend-snapshot.ts";
import { copyBackup, openDatabase } from "../../storage/backup/backup.ts";
import { checkDiskSpace, WAL_RESERVE_BYTES } from "../../storage/disk-space.ts";
import type { BackupOptions } from "../options.ts";
import type { EventLog } from "../usage/event-log.ts";
import type { Archiver } from "./archiver.ts";
import {
  type BackupFile,
  backupName,
  expiredBackups,
  oldestFirst,
  parseBackupName,
} from "./backup-files.ts";
import type { BackupSource } from "./backup-source.ts";
import {
  catchError,
  directoryStore,
  type FullBackupStore,
  fileSuffix,
  isS3Location,
} from "./backup-store.ts";

/** Restores the backup at `path` to `<path>.restore`, checks the result, and removes it again. */
export type TestRestore = (path: string, done: (result: ContentSummary | Error) => void) => void;

/**
 * Calls `done` when the file system of a path responds. A network file system may hang, and a
 * synchronous call would then block the member.
 */
export type WhenReachable = (path: string, done: () => void) => void;

export interface BackupsDeps {
  readonly clock: Clock;
  readonly disk: Disk;
  readonly log: Logger;
  readonly clusterId: bigint;
  readonly memberId: bigint;
  readonly options: BackupOptions;
  readonly source: BackupSource;
  readonly testRestore: TestRestore;
  readonly whenReachable: WhenReachable;
  /** If omitted, backups are written directly into `options.directory`. */
  readonly staging?: { readonly directory: string; readonly store: FullBackupStore } | undefined;
  /** Set if continuous backup is enabled. It archives the Raft entries between full backups. */
  readonly archiver?: Pick<Archiver, "whenTimelineKnown" | "needsFullBackup" | "prune"> | undefined;
  readonly events?: Pick<EventLog, "record">;
}

const CHUNK_BYTES = 1 << 20;
/** How often to check whether a backup is needed ahead of schedule (see `#planEarlyBackup`). */
const POLL_MS = 10_000;
/** Exponential backoff after a failure. It never exceeds the backup interval. */
const MIN_RETRY_MS = 30_000;
const MAX_RETRY_MS = 10 * 60_000;
/** Timeouts after which a step is reported as a failure. */
const DIRECTORY_TIMEOUT_MS = 60_000;
const CATCH_UP_TIMEOUT_MS = 5 * 60_000;
const COPY_TIMEOUT_MS = 60 * 60_000;

export class Backups {
  /** Attempts by result: "good" or "failed". */
  readonly results: Family<Counter> = new Family(["result"], () => new Counter());
  /** The newest verified backup, which may be from before a restart. */
  latest: BackupFile | undefined;
  /** The size of `latest`; NaN if that backup is from before a restart. */
  latestBytes: number = Number.NaN;
  /** Why the most recent attempt failed or is stuck; null after a success. */
  lastFailure: string | null = null;
  readonly #deps: BackupsDeps;
  readonly #prefix: string;
  readonly #store: FullBackupStore;
  /** Where a backup is written and verified. */
  readonly #workDirectory: string;
  /** When `latest` was taken. Monotonic, like all times below, because the wall clock may jump. */
  #latestMs = Number.NaN;
  #dueAtMs = 0;
  #retryMs = MIN_RETRY_MS;
  /** Until `untilMs`, a backup is due as soon as the store has `keyCount` keys. */
  #earlyBackup = { untilMs: 0, keyCount: 0 };
  /** The next poll, or the timeout of the current step while an attempt is running. */
  #timer: Timer | undefined;
  #isStopped = false;

  constructor(deps: BackupsDeps) {
    this.#deps = deps;
    this.#store = deps.staging?.store ?? directoryStore(deps.disk, deps.options.directory);
    this.#workDirectory = deps.staging?.directory ?? deps.options.directory;
    // Export both counters from the start. Prometheus misses an increase if it never scraped the 0.
    for (const result of ["good", "failed"]) this.results.with(result);
    this.#prefix = `${deps.clusterId.toString(16)}-${deps.memberId.toString(16)}-`;
  }

  /** Age of `latest`; NaN if there is none. */
  get ageSeconds(): number {
    return (this.#deps.clock.monotonicMs() - this.#latestMs) / 1000;
  }

  /** Starts the schedule. The first backup is due immediately, unless a recent one exists. */
  start(): void {
    const { clock, options } = this.#deps;
    this.#listFiles((names) => {
      const wallMs = clock.wallMs();
      const files = this.#ownBackups(names, wallMs);
      const newest = files.at(-1);
      if (newest !== undefined && newest.unixMs <= wallMs) {
        this.latest = newest;
        this.#latestMs = clock.monotonicMs() - (wallMs - newest.unixMs);
        this.#dueAtMs = this.#latestMs + options.intervalMs;
        this.#planEarlyBackup(files);
        this.lastFailure = null;
      }
      this.#poll();
    });
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
    this.#deps.source.stop();
  }

  #poll(): void {
    const { clock, source, archiver } = this.#deps;
    const nowMs = clock.monotonicMs();
    const isEarlyDue =
      nowMs < this.#earlyBackup.untilMs && source.keyCount >= this.#earlyBackup.keyCount;
    // After a failure, wait for the backoff (`#dueAtMs`) even if an early backup is needed.
    const isNeeded = this.lastFailure === null && (isEarlyDue || archiver?.needsFullBackup);
    if (nowMs >= this.#dueAtMs || isNeeded) this.#beginAttempt();
    else this.#schedulePoll();
  }

  #schedulePoll(): void {
    const leftMs = this.#dueAtMs - this.#deps.clock.monotonicMs();
    this.#setTimer(Math.max(1, Math.min(POLL_MS, Math.ceil(leftMs))), () => this.#poll());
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

  #beginAttempt(): void {
    const { source, archiver } = this.#deps;
    const takeSnapshot = (timeline?: string): void => {
      this.#reportIfStuck(COPY_TIMEOUT_MS, "the backup has not finished");
      source.snapshot(
        (snapshot, expected) => this.#save(snapshot, expected, timeline),
        (error) => this.#fail(error),
      );
    };
    this.#reportIfStuck(CATCH_UP_TIMEOUT_MS, "this member has not caught up with a leader");
    source.awaitCaughtUp(() => {
      // Do not copy the database unless the destination is accessible.
      this.#listFiles((names) => {
        const error = names instanceof Error ? names : catchError(() => this.#prepareDirectory());
        if (error !== null) this.#fail(error);
        else if (archiver === undefined) takeSnapshot();
        else archiver.whenTimelineKnown(takeSnapshot);
      });
    });
  }

  /** @throws Error if the directory is not accessible or lacks space */
  #prepareDirectory(): void {
    const { disk, source } = this.#deps;
    const directory = this.#workDirectory;
    if (!disk.exists(directory)) disk.makeDirectory(directory);
    // Remove temporary files left by a crash. Other files with our prefix, such as `….db.gz`,
    // belong to the operator.
    for (const name of disk.list(directory)) {
      if (name.startsWith(this.#prefix) && /\.db\.part(\.restore)?$/.test(name)) {
        disk.remove(`${directory}/${name}`);
      }
    }
    const what = "a backup and its test restore";
    checkDiskSpace(disk, directory, what, 2 * source.sizeBytes, WAL_RESERVE_BYTES);
  }

  /**
   * Runs steps 3 to 6. With continuous backup, `timeline` identifies the cluster history that the
   * backup belongs to (a restore starts a new one).
   */
  #save(snapshot: BackendSnapshot, expected: ContentSummary, timeline?: string): void {
    const { clock, disk, log, options, source, testRestore } = this.#deps;
    const startedMs = clock.monotonicMs();
    const metadata = {
      unixMs: clock.wallMs(),
      revision: expected.revision,
      keyCount: expected.keyCount,
      ...(timeline === undefined
        ? {}
        : { base: { timeline, index: snapshot.appliedIndex, checksum: expected.checksum } }),
    };
    const name = backupName(this.#prefix, metadata);
    const file = { ...metadata, name: name + fileSuffix(options) };
    const partialPath = `${this.#workDirectory}/${name}.part`;
    const discard = (error: Error): void => {
      removeQuietly(disk, partialPath);
      this.#fail(error);
    };
    const publish = (
      restored: ContentSummary | Error,
      sizeBytes: number,
      peerCount: number,
    ): void => {
      const mismatch = checkRestored(restored, expected);
      if (mismatch !== null) {
        discard(mismatch);
        return;
      }
      this.#reportIfStuck(COPY_TIMEOUT_MS, "the upload has not finished");
      this.#store.putFile(file.name, partialPath, (error) => {
        removeQuietly(disk, partialPath);
        if (error === null) onPublished(sizeBytes, peerCount);
        else this.#fail(error);
      });
    };
    const onPublished = (sizeBytes: number, peerCount: number): void => {
      const text = `Saved a backup of revision ${file.revision} with ${file.keyCount} keys`;
      this.#deps.events?.record("backup", text);
      log.info("saved a backup and verified it", {
        path: this.#pathOf(file.name),
        revision: file.revision,
        keys: file.keyCount,
        size: humanSize(sizeBytes),
        "compared-peers": peerCount,
        took: `${Math.round(clock.monotonicMs() - startedMs)}ms`,
      });
      this.#succeed(file, sizeBytes, startedMs);
    };
    source.compareWithCluster((peerCountOrError) => {
      if (peerCountOrError instanceof Error) {
        snapshot.close();
        this.#fail(peerCountOrError);
        return;
      }
      writeSnapshot(disk, snapshot, partialPath, (sizeOrError) => {
        if (sizeOrError instanceof Error) discard(sizeOrError);
        else if (!this.#isStopped) {
          testRestore(partialPath, (restored) => {
            this.#awaitDirectory(() => publish(restored, sizeOrError, peerCountOrError));
          });
        }
      });
    });
  }

  #succeed(file: BackupFile, sizeBytes: number, startedMs: number): void {
    const { clock, options } = this.#deps;
    this.results.with("good").add();
    this.latest = file;
    this.latestBytes = sizeBytes;
    this.#latestMs = startedMs;
    this.lastFailure = null;
    this.#listFiles((names) => {
      // Sort as of the new backup's time, so that it is last even if the clock has jumped.
      const files = this.#ownBackups(names, file.unixMs);
      if (!(names instanceof Error)) this.#deleteExpired(names, files, file);
      this.#planEarlyBackup(files.length > 0 ? files : [file]);
      this.#retryMs = MIN_RETRY_MS;
      this.#dueAtMs = clock.monotonicMs() + options.intervalMs;
      this.#schedulePoll();
    });
  }

  #deleteExpired(names: string[], files: readonly BackupFile[], newest: BackupFile): void {
    const { log, options, archiver } = this.#deps;
    // With continuous backup, every gap in the archived entries triggers a full backup, and a
    // client that writes too fast can cause many gaps. Backups that are at least one interval apart
    // are therefore kept as well, so that a burst of new backups does not displace the older ones.
    const spacingMs = archiver === undefined ? 0 : options.intervalMs;
    const expired = expiredBackups(files, options.keepCount, spacingMs).filter(
      ({ name }) => name !== newest.name,
    );
    // An encrypted backup ends in ".db.age", and has the suffix ".part" while it is being stored.
    const interruptedUploads = names.filter(
      (name) => name.startsWith(this.#prefix) && name.endsWith(".db.age.part"),
    );
    this.#store.remove([...expired.map(({ name }) => name), ...interruptedUploads], (error) => {
      if (error !== null) log.warn("failed to delete an old backup", { error: error.message });
      else archiver?.prune([newest, ...files.filter((file) => !expired.includes(file))]);
    });
  }

  #fail(error: Error): void {
    const { clock, options } = this.#deps;
    this.#recordFailure(error.message);
    this.#dueAtMs = clock.monotonicMs() + Math.min(this.#retryMs, options.intervalMs);
    this.#retryMs = Math.min(2 * this.#retryMs, MAX_RETRY_MS);
    this.#schedulePoll();
  }

  #recordFailure(failure: string): void {
    const { log, options } = this.#deps;
    this.results.with("failed").add();
    this.lastFailure = failure;
    this.#deps.events?.record("backup", `Backup failed: ${failure}`, { failed: true });
    log.error("backup failed", { directory: options.directory, error: failure });
  }

  #reportIfStuck(timeoutMs: number, what: string): void {
    this.#setTimer(timeoutMs, () =>
      this.#recordFailure(`${what} within ${shortDurationText(timeoutMs)}`),
    );
  }

  #awaitDirectory(then: () => void): void {
    const { options, whenReachable } = this.#deps;
    this.#reportIfStuck(DIRECTORY_TIMEOUT_MS, `${options.directory} has not responded`);
    whenReachable(this.#workDirectory, () => {
      if (!this.#isStopped) then();
    });
  }

  #setTimer(delayMs: number, task: () => void): void {
    this.#timer?.cancel();
    if (!this.#isStopped) this.#timer = this.#deps.clock.after(delayMs, task);
  }

  #listFiles(done: (names: string[] | Error) => void): void {
    this.#awaitDirectory(() => {
      this.#store.list(/* directory */ "", /* options */ {}, (names) => {
        if (!this.#isStopped) done(names);
      });
    });
  }

  /** Returns this member's backups, oldest first; none if the listing has failed. */
  #ownBackups(names: string[] | Error, wallMs: number): BackupFile[] {
    if (names instanceof Error) return [];
    const files = names.flatMap((name) => parseBackupName(this.#prefix, name) ?? []);
    return oldestFirst(files, wallMs);
  }

  #pathOf(name: string): string {
    const { directory } = this.#deps.options;
    return `${isS3Location(directory) ? directory.split("?")[0] : directory}/${name}`;
  }
}

function checkRestored(restored: ContentSummary | Error, expected: ContentSummary): Error | null {
  if (restored instanceof Error) return new Error(`the test restore failed: ${restored.message}`);
  const [found, wanted] = [summaryText(restored), summaryText(expected)];
  return found === wanted
    ? null
    : new Error(`the backup has ${found}, but the member had ${wanted}`);
}

/**
 * Writes and syncs a snapshot and its hash, and closes the snapshot. `done` receives the size in
 * bytes.
 */
export function writeSnapshot(
  disk: Disk,
  snapshot: BackendSnapshot,
  path: string,
  done: (result: number | Error) => void,
): void {
  let file: File;
  try {
    file = disk.open(path, { mode: "create" });
  } catch (error) {
    snapshot.close();
    done(error as Error);
    return;
  }
  const finish = (result: number | Error): void => {
    snapshot.close();
    // A network file system may report that it is full only when the file is closed.
    const closeError = catchError(() => file.close());
    done(result instanceof Error ? result : (closeError ?? result));
  };
  const hash = createHash("sha256");
  const writeHash = (at: number): void => {
    const digest = Uint8Array.from(hash.digest());
    file.write(digest, at, (error) => {
      if (error !== null) finish(error);
      else file.sync((syncError) => finish(syncError ?? at + digest.length));
    });
  };
  const copyFrom = (at: number): void => {
    snapshot.prefetch(at, CHUNK_BYTES, () => {
      const chunk = new Uint8Array(Math.min(CHUNK_BYTES, snapshot.sizeBytes - at));
      const readError = catchError(() => snapshot.read(at, chunk));
      if (readError !== null) {
        finish(readError);
        return;
      }
      hash.update(chunk);
      const end = at + chunk.length;
      file.write(chunk, at, (error) => {
        if (error !== null) finish(error);
        else if (end < snapshot.sizeBytes) copyFrom(end);
        else writeHash(end);
      });
    });
  };
  copyFrom(0);
}

/**
 * A test restore on the calling thread, for the simulator and embedded members. It blocks until it
 * is done, so the server runs `etcdutl` in a child process instead (daemon/test-restore.ts).
 */
export function testRestoreInProcess(disk: Disk, path: string): ContentSummary | Error {
  const target = `${path}.restore`;
  try {
    const source = disk.open(path, { mode: "read" });
    try {
      copyBackup(disk, source, target, { skipHashCheck: false });
    } finally {
      source.close();
    }
    const store = openDatabase(disk.open(target, { mode: "read" }));
    try {
      const [problem] = store.checkIntegrity();
      if (problem !== undefined) return new Error(problem);
      return summarize(loadMvccFromFile(store, /* hashKey */ { low: 0, high: 0 }).mvcc);
    } finally {
      store.closeWhenUnused();
    }
  } catch (error) {
    return error as Error;
  } finally {
    removeQuietly(disk, target);
  }
}
