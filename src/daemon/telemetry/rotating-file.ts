// A log file that is rotated when it reaches its size limit. Rotated files have the same names as
// in etcd, so that scripts that collect or remove them keep working:
//
//   etcd.log   etcd-2026-01-31T23-59-59.999.log   etcd-2026-01-30T08-15-00.123.log.gz
//
// Old files are removed and compressed in the background. If a rename fails, logging continues in
// the same file, because an oversized log is better than no log.

import {
  close,
  constants,
  createReadStream,
  createWriteStream,
  existsSync,
  fstatSync,
  mkdirSync,
  openSync,
  renameSync,
  statSync,
  write,
  writeSync,
} from "node:fs";
import { readdir, rename, rm } from "node:fs/promises";
import { createRequire } from "node:module";
import { basename, dirname, extname, join } from "node:path";
import { pipeline } from "node:stream/promises";
import type { RotationConfig } from "../config/rotation.ts";

const PERMISSIONS = 0o600;
const DAY_MS = 24 * 3600 * 1000;
const GZIP_SUFFIX = ".gz";

interface Backup {
  readonly name: string;
  readonly wallMs: number;
}

export class RotatingFile {
  readonly #path: string;
  readonly #config: RotationConfig | undefined;
  readonly #wallMs: () => number;
  #descriptor: number;
  #sizeBytes: number;
  #tidying: Promise<void> = Promise.resolve();

  /** Without a `config`, only other tools rotate the file. @throws Error if it cannot be opened */
  constructor(path: string, config: RotationConfig | undefined, wallMs: () => number = Date.now) {
    this.#path = path;
    this.#config = config;
    this.#wallMs = wallMs;
    if (config !== undefined) mkdirSync(dirname(path), { recursive: true });
    this.#descriptor = this.#open(PERMISSIONS);
    this.#sizeBytes = fstatSync(this.#descriptor).size;
    this.#tidyLater();
  }

  /** Appends whole lines. @throws Error from the file system */
  write(bytes: Uint8Array): number {
    this.#rotateIfFull(bytes.length);
    const written = writeSync(this.#descriptor, bytes);
    this.#sizeBytes += written;
    return written;
  }

  /** Like `write`, but in the thread pool. Only one such write may be in flight. */
  writeAsync(bytes: Uint8Array, done: (error: Error | null, writtenBytes: number) => void): void {
    this.#rotateIfFull(bytes.length);
    write(this.#descriptor, bytes, (error, writtenBytes) => {
      if (error === null) this.#sizeBytes += writtenBytes;
      done(error, writtenBytes);
    });
  }

  /**
   * Follows a rotation by another tool, which has renamed, removed or truncated the file. No write
   * may be in flight. @throws Error if a new file cannot be created; the old one then stays in use
   */
  followExternalRotation(): void {
    const { ino } = fstatSync(this.#descriptor);
    if (statSync(this.#path, { throwIfNoEntry: false })?.ino !== ino) this.#reopen(PERMISSIONS);
    this.#sizeBytes = fstatSync(this.#descriptor).size;
  }

  /** Closes asynchronously, because closing the last reference to a large file can be slow. */
  close(): void {
    close(this.#descriptor, () => {});
  }

  /** Resolves when old files have been removed and compressed. */
  tidied(): Promise<void> {
    return this.#tidying;
  }

  #open(permissions: number): number {
    const flags = constants.O_WRONLY | constants.O_APPEND | constants.O_CREAT;
    return openSync(this.#path, flags, permissions);
  }

  #reopen(permissions: number): void {
    const descriptor = this.#open(permissions);
    this.close();
    this.#descriptor = descriptor;
  }

  #rotateIfFull(nextBytes: number): void {
    const config = this.#config;
    if (config === undefined) return;
    if (this.#sizeBytes === 0 || this.#sizeBytes + nextBytes <= config.maxBytes) return;
    try {
      renameSync(this.#path, this.#unusedBackupPath(config));
      this.#reopen(fstatSync(this.#descriptor).mode & 0o777);
    } catch {
      return;
    }
    this.#sizeBytes = 0;
    this.#tidyLater();
  }

  #unusedBackupPath({ isLocalTime }: RotationConfig): string {
    for (let wallMs = this.#wallMs(); ; wallMs++) {
      const path = backupPath(this.#path, wallMs, isLocalTime);
      if (!existsSync(path) && !existsSync(path + GZIP_SUFFIX)) return path;
    }
  }

  /**
   * Schedules a cleanup of old files. It starts after any cleanup in progress. If it fails, the
   * next cleanup retries.
   */
  #tidyLater(): void {
    const config = this.#config;
    if (config === undefined) return;
    this.#tidying = this.#tidying.then(() => this.#tidy(config)).catch(() => {});
  }

  async #tidy({
    maxAgeDays,
    maxBackups,
    isCompressed,
    isLocalTime,
  }: RotationConfig): Promise<void> {
    const folder = dirname(this.#path);
    // List the files before reading the clock, because a file can be rotated in the meantime.
    const names = await readdir(folder);
    const nowMs = this.#wallMs();
    // A backup dated in the future was written while the clock was ahead, so treat it as oldest.
    const ageMs = ({ wallMs }: Backup): number =>
      wallMs > nowMs ? Number.MAX_SAFE_INTEGER - wallMs : nowMs - wallMs;
    const backups = names
      .map((name) => ({ name, wallMs: backupTime(this.#path, name, isLocalTime) }))
      .filter((entry): entry is Backup => entry.wallMs !== undefined)
      .sort((left, right) => ageMs(left) - ageMs(right));
    const oldestMs = maxAgeDays > 0 ? nowMs - maxAgeDays * DAY_MS : -Infinity;
    const maxCount = maxBackups > 0 ? maxBackups : Infinity;
    for (const [at, { name, wallMs }] of backups.entries()) {
      const path = join(folder, name);
      if (at >= maxCount || wallMs < oldestMs) await rm(path, { force: true });
      else if (isCompressed && !name.endsWith(GZIP_SUFFIX)) await compress(path);
    }
  }
}

/** Compresses a file. The .gz name appears only when the file is complete. */
async function compress(path: string): Promise<void> {
  // Load zlib only when it is needed.
  const { createGzip } = createRequire(import.meta.url)("node:zlib") as typeof import("node:zlib");
  const partial = `${path}${GZIP_SUFFIX}.tmp`;
  // Never write through an existing name, which may be a link to another file.
  await rm(partial, { force: true });
  const target = createWriteStream(partial, { flags: "wx", mode: PERMISSIONS });
  await pipeline(createReadStream(path), createGzip(), target);
  await rename(partial, path + GZIP_SUFFIX);
  await rm(path);
}

/** Returns the name of a backup: `etcd.log` → `etcd-2026-01-31T23-59-59.999.log` */
function backupPath(path: string, wallMs: number, isLocalTime: boolean): string {
  const extension = extname(path);
  const stem = basename(path, extension);
  const offsetMs = isLocalTime ? new Date(wallMs).getTimezoneOffset() * 60_000 : 0;
  const time = new Date(wallMs - offsetMs).toISOString().slice(0, -1).replaceAll(":", "-");
  return join(dirname(path), `${stem}-${time}${extension}`);
}

/** Returns the time in the name of a backup of `path`, or undefined for any other name. */
function backupTime(path: string, name: string, isLocalTime: boolean): number | undefined {
  const extension = extname(path);
  const stem = `${basename(path, extension)}-`;
  const plain = name.endsWith(GZIP_SUFFIX) ? name.slice(0, -GZIP_SUFFIX.length) : name;
  if (!plain.startsWith(stem) || !plain.endsWith(extension)) return undefined;
  const time = /^(\d{4}-\d\d-\d\dT)(\d\d)-(\d\d)-(\d\d\.\d{3})$/.exec(
    plain.slice(stem.length, plain.length - extension.length),
  );
  if (time === null) return undefined;
  const zone = isLocalTime ? "" : "Z";
  return Date.parse(`${time[1]}${time[2]}:${time[3]}:${time[4]}${zone}`) || undefined;
}
