// Automatic backups of a member: a copy of the database followed by its SHA-256, in the format of
// `etcdctl snapshot save`. A backup gets its final name only after a trial restore, so every file
// with such a name can be restored.
//
//   due ─► directory is ours? ─► image ─► …db.part ─► synced ─► trial restore ─► …db ─► purge
//               │                            │                      │
//               └──────── failed: the part is removed, the failure logged and counted, then a retry
//
//   <cluster>-<member>-<UTC>-r<revision>.db          members of one cluster may share a directory
//   quorate-cluster                                  names the cluster that owns the directory

import { createHash } from "node:crypto";
import { humanSize } from "../../base/human-size.ts";
import type { Logger } from "../../base/log.ts";
import { Counter, Family } from "../../base/metrics.ts";
import {
  type Clock,
  type Disk,
  type File,
  readSmall,
  removeQuietly,
  type Timer,
  writeSmall,
} from "../../io/io.ts";
import { isoTime, unixMsOfIso } from "../../io/system-clock.ts";
import type { Backend } from "../../storage/backend.ts";
import type { BackendSnapshot } from "../../storage/backend-snapshot.ts";
import { checkDiskRoom, KEPT_FOR_LOG_BYTES } from "../../storage/data-dir.ts";
import type { BackupOptions } from "../options.ts";

export type TryRestore = (path: string, done: (failure: string | null) => void) => void;

/**
 * Calls `done` when the file system of a path responds. One behind a network may hang, and any
 * other call would then block the member as well.
 */
export type WhenReachable = (path: string, done: () => void) => void;

interface BackupParts {
  readonly clock: Clock;
  readonly disk: Disk;
  readonly log: Logger;
  readonly backend: Backend;
  readonly clusterId: bigint;
  readonly memberId: bigint;
  readonly revision: () => number;
  readonly options: BackupOptions;
  /** Restores the file to a temporary place and checks the result. */
  readonly tryRestore: TryRestore;
  readonly whenReachable: WhenReachable;
}

const MARKER = "quorate-cluster";
const PIECE_BYTES = 1 << 20;
/** Delay before retrying a failed backup; shorter if the backup interval is shorter. */
const RETRY_MS = 10 * 60_000;

export class Backups {
  readonly results: Family<Counter> = new Family(["result"], () => new Counter());
  lastGoodBytes = 0;
  /** Why the last attempt failed; null if it did not. */
  lastFailure: string | null = null;
  readonly #parts: BackupParts;
  readonly #prefix: string;
  /**
   * When the newest good backup was made, on the monotonic clock, because the wall clock may be
   * corrected; undefined if that is unknown.
   */
  #lastGoodMs: number | undefined;
  #timer: Timer | undefined;
  #isRunning = false;
  #isStopped = false;

  constructor(parts: BackupParts) {
    this.#parts = parts;
    // Prometheus sees the first failure as an increase only if it has seen the zero before.
    for (const result of ["good", "failed"]) this.results.with(result);
    this.#prefix = `${parts.clusterId.toString(16)}-${parts.memberId.toString(16)}-`;
  }

  /** Starts the schedule. The first backup is made at once, unless a recent one exists. */
  start(): void {
    const { options, whenReachable } = this.#parts;
    whenReachable(options.directory, () => this.#resume());
  }

  #resume(): void {
    const { clock, options } = this.#parts;
    const wallMs = clock.wallMs();
    const madeMs = this.#own(wallMs).at(-1)?.unixMs ?? Number.POSITIVE_INFINITY;
    const ageMs = madeMs > wallMs ? Number.POSITIVE_INFINITY : wallMs - madeMs;
    if (Number.isFinite(ageMs)) this.#lastGoodMs = clock.monotonicMs() - ageMs;
    this.#schedule(Math.max(0, options.intervalMs - ageMs));
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  /** Age of the newest good backup in seconds; NaN if there is none or its age is unknown. */
  get ageSeconds(): number {
    if (this.#lastGoodMs === undefined) return Number.NaN;
    return (this.#parts.clock.monotonicMs() - this.#lastGoodMs) / 1000;
  }

  /** Makes a backup now. Calls `done` with the reason if it fails, else with null. */
  run(done: (failure: string | null) => void): void {
    if (this.#isRunning) {
      done("another backup is under way");
      return;
    }
    this.#isRunning = true;
    const beganMs = this.#parts.clock.monotonicMs();
    const revision = this.#parts.revision();
    const unixMs = this.#parts.clock.wallMs();
    const name = backupName(this.#prefix, unixMs, revision);
    this.#make(name, (failure, sizeBytes) => {
      this.#isRunning = false;
      const tookMs = this.#parts.clock.monotonicMs() - beganMs;
      this.#end(name, failure, { unixMs, beganMs, sizeBytes, tookMs });
      done(failure);
    });
  }

  #schedule(delayMs: number): void {
    if (this.#isStopped) return;
    const { clock, options } = this.#parts;
    this.#timer = clock.after(delayMs, () => {
      this.run((failure) => {
        const { intervalMs } = options;
        this.#schedule(failure === null ? intervalMs : Math.min(RETRY_MS, intervalMs));
      });
    });
  }

  #end(
    name: string,
    failure: string | null,
    about: { unixMs: number; beganMs: number; sizeBytes: number; tookMs: number },
  ): void {
    const { log, options } = this.#parts;
    const path = `${options.directory}/${name}`;
    const took = `${Math.round(about.tookMs)}ms`;
    this.results.with(failure === null ? "good" : "failed").add();
    this.lastFailure = failure;
    if (failure !== null) {
      log.error("backup failed", { path, error: failure, took });
      return;
    }
    this.#lastGoodMs = about.beganMs;
    this.lastGoodBytes = about.sizeBytes;
    log.info("saved a backup, and restored it as a test", {
      path,
      size: humanSize(about.sizeBytes),
      took,
    });
    this.#removeOld(about.unixMs);
  }

  #make(name: string, done: (failure: string | null, sizeBytes: number) => void): void {
    const { disk, backend, options, tryRestore, whenReachable } = this.#parts;
    const path = `${options.directory}/${name}`;
    const part = `${path}.part`;
    const fail = (reason: string): void => {
      removeQuietly(disk, part);
      done(reason, 0);
    };
    const publish = (bad: string | null, sizeBytes: number): void => {
      const reason = bad ?? attempt(() => this.#publish(part, path));
      if (reason === null) done(null, sizeBytes);
      else fail(bad === null ? reason : `the trial restore failed: ${bad}`);
    };
    const write = (image: BackendSnapshot): void => {
      writeImage(disk, image, part, (failure, sizeBytes) => {
        if (failure !== null) fail(failure);
        else
          tryRestore(part, (bad) =>
            whenReachable(options.directory, () => publish(bad, sizeBytes)),
          );
      });
    };
    whenReachable(options.directory, () => {
      const problem = attempt(() => this.#prepare());
      if (problem === null) backend.snapshot(write);
      else fail(problem);
    });
  }

  #publish(part: string, path: string): void {
    const { disk, options } = this.#parts;
    disk.rename(part, path);
    disk.syncDirectory(options.directory);
  }

  /**
   * Prepares the directory for a backup. @throws Error if the directory belongs to another cluster,
   * is not writable or lacks space
   */
  #prepare(): void {
    const { disk, options, clusterId, backend } = this.#parts;
    const { directory } = options;
    if (!disk.exists(directory)) disk.makeDirectory(directory);
    const marker = `${directory}/${MARKER}`;
    const own = `${clusterId.toString(16)}\n`;
    if (!disk.exists(marker)) {
      writeSmall(disk, marker, own);
      disk.syncDirectory(directory);
    }
    const found = readSmall(disk, marker);
    if (found !== own) {
      throw new Error(
        `the backup directory ${directory} is that of cluster ${found.trim() || "(unreadable)"}, ` +
          "this is another: give each cluster its own --backup-dir",
      );
    }
    // Remove partial files that a crash has left.
    for (const name of disk.list(directory)) {
      if (name.startsWith(this.#prefix) && !name.endsWith(".db")) {
        disk.remove(`${directory}/${name}`);
      }
    }
    const what = "a backup and its trial restore";
    checkDiskRoom(disk, directory, what, 2 * backend.sizeBytes, KEPT_FOR_LOG_BYTES);
  }

  /**
   * Returns this member's backups, oldest first. `wallMs` is the time now or that of the newest
   * backup. A backup with a later date was made while the clock was ahead, so it is in fact older
   * than the others. Without access to the directory there are none: the next backup tells why it
   * fails, and the member goes on.
   */
  #own(wallMs: number): BackupFile[] {
    const { disk, options } = this.#parts;
    let names: readonly string[] = [];
    attempt(() => {
      names = disk.list(options.directory);
    });
    const rankOf = ({ unixMs }: BackupFile): number => (unixMs > wallMs ? 0 : 1);
    return names
      .map((name) => readBackupName(name, this.#prefix))
      .filter((file) => file !== undefined)
      .sort((a, b) => rankOf(a) - rankOf(b) || a.unixMs - b.unixMs || a.revision - b.revision);
  }

  /** Removes old backups after one was made at `wallMs`, but never that one. */
  #removeOld(wallMs: number): void {
    const { disk, log, options } = this.#parts;
    for (const { name } of this.#own(wallMs).slice(0, -options.keepCount)) {
      const path = `${options.directory}/${name}`;
      const failure = attempt(() => disk.remove(path));
      if (failure !== null) log.warn("cannot remove an old backup", { path, error: failure });
    }
  }
}

/** Writes the image and its hash and syncs them. The caller renames or removes the file. */
function writeImage(
  disk: Disk,
  image: BackendSnapshot,
  path: string,
  done: (failure: string | null, sizeBytes: number) => void,
): void {
  let file: File | undefined;
  const end = (failure: string | null, sizeBytes = 0): void => {
    image.close();
    // A file system behind a network may report only now that it is full.
    const unclosed = attempt(() => file?.close());
    done(failure ?? unclosed, sizeBytes);
  };
  const problem = attempt(() => {
    file = disk.open(path, { mode: "create" });
  });
  if (problem !== null || file === undefined) {
    end(problem);
    return;
  }
  const target = file;
  const hash = createHash("sha256");
  const next = (at: number): void => {
    const isImage = at < image.sizeBytes;
    const piece = isImage
      ? new Uint8Array(Math.min(PIECE_BYTES, image.sizeBytes - at))
      : Uint8Array.from(hash.digest());
    if (isImage) {
      const unreadable = attempt(() => image.read(at, piece));
      if (unreadable !== null) {
        end(unreadable);
        return;
      }
      hash.update(piece);
    }
    target.write(piece, at, (error) => {
      if (error !== null) end(error.message);
      else if (isImage) fetch(at + piece.length);
      else target.sync((failed) => end(failed?.message ?? null, at + piece.length));
    });
  };
  const fetch = (at: number): void => image.prefetch(at, PIECE_BYTES, () => next(at));
  fetch(0);
}

function attempt(task: () => void): string | null {
  try {
    task();
    return null;
  } catch (error) {
    return (error as Error).message;
  }
}

// Names of the backups that a member makes automatically:
//
//   <cluster>-<member>-<UTC>-r<revision>.db      cdf8…-8e9e…-20261128T031500Z-r4711.db

/** Returns the name of a backup. `prefix` contains both ids and ends with a dash. */
export function backupName(prefix: string, unixMs: number, revision: number): string {
  return `${prefix}${isoTime(unixMs).replace(/[-:]|\.\d+/g, "")}-r${revision}.db`;
}

interface BackupFile {
  readonly name: string;
  /** The date in the name. */
  readonly unixMs: number;
  readonly revision: number;
}

/** Reads the name of a file; undefined if it is not a backup with this prefix. */
export function readBackupName(name: string, prefix: string): BackupFile | undefined {
  if (!name.startsWith(prefix)) return undefined;
  const [, year, month, day, hour, minute, second, revision] =
    /^(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)Z-r(\d+)\.db$/.exec(name.slice(prefix.length)) ?? [];
  if (revision === undefined) return undefined;
  const unixMs = unixMsOfIso(`${year}-${month}-${day}T${hour}:${minute}:${second}Z`);
  return Number.isNaN(unixMs) ? undefined : { name, unixMs, revision: Number(revision) };
}
