// The interface through which a member accesses the backup destination, a directory or an S3
// location. The server implements `BackupStore` on a worker thread (daemon/backup/), so that S3,
// encryption and a hung mount cannot delay clients.

import { assert } from "../../base/assert.ts";
import type { Disk, Done } from "../../io/io.ts";
import { type Task, waitFor } from "../../io/task.ts";
import type { BackupOptions } from "../../server/options.ts";
import { makeDirectoryDurably } from "../../storage/data-dir.ts";

/** A `BackupStore` encrypts the files whose names end with this suffix, in the age file format. */
export const ENCRYPTED_SUFFIX = ".age";

/** How often a member inspects the destination. S3 charges for every listing. */
const CHECK_INTERVAL_MS = 60_000;
/** A destination that takes longer to respond is reported. */
export const DIRECTORY_TIMEOUT_MS = 60_000;

export interface ListOptions {
  /** Return only names that sort after this one. */
  readonly after?: string;
  readonly limit?: number;
}

/** Paths are relative to the destination. A file is either complete and durable, or absent. */
export interface BackupStore {
  /** Returns the sorted names in a directory ("" is the top level); none if it does not exist. */
  list(directory: string, options: ListOptions, done: (names: string[] | Error) => void): void;
  /** Stores a segment, which the store may compress (segment.ts), or a claim, which is empty. */
  put(path: string, chunks: readonly Uint8Array[], done: Done): void;
  /**
   * Stores a local file, which must already be fsynced. The store may move the file instead of
   * copying it.
   */
  putFile(path: string, localPath: string, done: Done): void;
  /** Removes the files in this order, and any subdirectory that is empty as a result. */
  remove(paths: readonly string[], done: Done): void;
}

/**
 * Lists a local directory without blocking, because a network file system may hang. A directory
 * that does not exist has no names.
 */
export type ListDirectory = (path: string, done: (names: string[] | Error) => void) => void;

/** Returns the sizes of files at the destination's top level, with -1 for an unknown size. */
export type MeasureFiles = (
  names: readonly string[],
  done: (sizes: number[] | Error) => void,
) => void;

/** The task form of `BackupStore.list`. */
export function listNames(
  store: Pick<BackupStore, "list">,
  directory: string,
  options: ListOptions = {},
): Task<string[]> {
  return waitFor((done) => store.list(directory, options, done));
}

/** The task form of `BackupStore.remove`. */
export function* removeFiles(store: Pick<BackupStore, "remove">, paths: readonly string[]): Task {
  if (paths.length > 0) yield* waitFor<null>((done) => store.remove(paths, done));
}

export function checkIntervalOf(options: BackupOptions): number {
  return options.checkIntervalMs ?? CHECK_INTERVAL_MS;
}

export function isS3Location(location: string): boolean {
  return location.startsWith("s3://");
}

/** Returns the destination without the query parameters of an S3 URL. */
export function destinationOf({ directory }: BackupOptions): string {
  return isS3Location(directory) ? directory.split("?")[0]! : directory;
}

/** Returns the suffix that the names of new files get. */
export function fileSuffix({ ageRecipients = [] }: BackupOptions): string {
  return ageRecipients.length > 0 ? ENCRYPTED_SUFFIX : "";
}

/**
 * Reports whether full backups must be staged: written and verified in the data directory, and only
 * then stored at the destination. S3 requires this. With encryption, it keeps the unencrypted file
 * out of the destination.
 */
export function needsStaging(options: BackupOptions): boolean {
  return isS3Location(options.directory) || fileSuffix(options) !== "";
}

/**
 * Returns the store for unencrypted full backups that are written directly into the backup
 * directory, without staging. Only `list` is asynchronous.
 */
export function directoryStore(
  disk: Disk,
  listDirectory: ListDirectory,
  root: string,
): BackupStore {
  return {
    list(directory, { after = "", limit }, done) {
      listDirectory(directory === "" ? root : `${root}/${directory}`, (names) => {
        if (names instanceof Error) return done(names);
        const later = names.filter((name) => name > after);
        done(later.sort().slice(0, limit));
      });
    },
    put(path, chunks, done) {
      assert(chunks.length === 0, "a segment would be written on the main thread", path);
      const error = catchError(() => {
        if (!disk.exists(root)) makeDirectoryDurably(disk, root);
        if (!disk.exists(`${root}/${path}`))
          disk.open(`${root}/${path}`, { mode: "create" }).close();
        disk.syncDirectory(root);
      });
      done(error);
    },
    putFile(path, localPath, done) {
      const error = catchError(() => {
        disk.rename(localPath, `${root}/${path}`);
        disk.syncDirectory(root);
      });
      done(error);
    },
    remove(paths, done) {
      const errors = paths.map((path) => catchError(() => disk.remove(`${root}/${path}`)));
      done(errors.find((error) => error !== null) ?? null);
    },
  };
}

/** Returns what `task` throws, or null if it succeeds. */
export function catchError(task: () => void): Error | null {
  try {
    task();
    return null;
  } catch (error) {
    return error as Error;
  }
}
