// Manages the files in the snap directory:
//
//   <term>-<index>.snap     one per raft snapshot; the names sort chronologically
//   <index>.snap.db         a database received with the leader's snapshot; later renamed to `db`
//   tmp…                    a database that is still being received
//   ….broken                an unreadable `.snap` file that was renamed

import { crc32c } from "../../base/crc32c.ts";
import { isPermissionError } from "../../base/file-error.ts";
import { STEP_US, type Steps } from "../../base/job.ts";
import type { Logger } from "../../base/log.ts";
import { type Disk, type Done, removeQuietly } from "../../io/io.ts";
import {
  type ConfState,
  type ConfStateInit,
  decodeSnapshot,
  encodeSnapshot,
} from "../../wire/generated/messages/raft.ts";
import {
  decodeSnapshot as decodeEnvelope,
  encodeSnapshot as encodeEnvelope,
} from "../../wire/generated/messages/snap.ts";
import { hex16 } from "../wal/segment.ts";
import { encodeV2Store, type V2Membership } from "./v2-store.ts";

const DATABASE_NAME = /^([0-9a-f]{16})\.snap\.db$/;
/**
 * Permissions of the files that `etcdutl snapshot restore` creates, as in etcd. They are safe,
 * because the umask applies and other users cannot enter the directory. Files that a member writes
 * have mode 0600.
 */
export const RESTORED_PERMISSIONS = 0o666;

/** Returns the names of the `.snap` files, newest first. */
export function listSnapshots(disk: Disk, directory: string): string[] {
  const names = disk.list(directory).filter((name) => parseSnapName(name) !== undefined);
  return names.reverse();
}

/** Writes a `.snap` file atomically, through a temporary file. Calls `done` once it is durable. */
export function writeSnapshot(
  disk: Disk,
  directory: string,
  snapshot: LogSnapshot,
  membership: V2Membership | Uint8Array,
  done: Done,
  permissions?: number,
): void {
  const name = snapName(snapshot);
  const temporary = `${directory}/tmp-${name}`;
  const bytes = encodeSnapFile(snapshot, membership);
  const fail = (error: Error): void => {
    removeQuietly(disk, temporary);
    done(error);
  };
  try {
    disk.remove(temporary);
    const options = { mode: "create", durable: true } as const;
    const file = disk.open(
      temporary,
      permissions === undefined ? options : { ...options, permissions },
    );
    file.write(bytes, 0, (error) => {
      file.close();
      if (error !== null) fail(error);
      else renameIntoPlace(disk, directory, temporary, name, done, fail);
    });
  } catch (error) {
    fail(error as Error);
  }
}

function renameIntoPlace(
  disk: Disk,
  directory: string,
  temporary: string,
  name: string,
  done: Done,
  fail: (error: Error) => void,
): void {
  try {
    disk.rename(temporary, `${directory}/${name}`);
    disk.syncDirectory(directory, done);
  } catch (error) {
    fail(error as Error);
  }
}

/** @throws SnapError if the file is corrupted */
export function readSnapshot(disk: Disk, path: string): LoadedSnapshot {
  const file = disk.open(path, { mode: "read" });
  try {
    const bytes = new Uint8Array(file.sizeBytes());
    file.read(bytes, 0);
    return decodeSnapFile(path, bytes);
  } finally {
    file.close();
  }
}

/**
 * Returns an error for each `.snap` file that is corrupted or belongs to another user. A member can
 * start without them.
 */
export function findBrokenSnapshots(disk: Disk, directory: string): SnapError[] {
  return listSnapshots(disk, directory)
    .map((name) => {
      const path = `${directory}/${name}`;
      try {
        return tryReadSnapshot(disk, path);
      } catch (error) {
        if (isPermissionError(error)) return new SnapError(path, undefined, "permission denied");
        throw error;
      }
    })
    .filter((result) => result instanceof SnapError);
}

function tryReadSnapshot(disk: Disk, path: string): LoadedSnapshot | SnapError {
  try {
    return readSnapshot(disk, path);
  } catch (error) {
    if (error instanceof SnapError) return error;
    throw error;
  }
}

export function snapshotDbFileName(index: number): string {
  return `${hex16(index)}.snap.db`;
}

/** Removes received databases older than `index`, which have been superseded. */
export function removeReceivedDbsBefore(
  disk: Disk,
  log: Logger,
  directory: string,
  index: number,
): void {
  for (const name of disk.list(directory)) {
    const match = DATABASE_NAME.exec(name);
    if (match === null || Number.parseInt(match[1]!, 16) >= index) continue;
    const path = `${directory}/${name}`;
    disk.remove(path);
    log.info("found orphaned .snap.db file; deleting", { path });
  }
}

/**
 * Deletes all but the newest `maxCount` `.snap` files and received databases. It deletes one file
 * per step, because with `--snapshot-count=50` there may be a thousand files to delete.
 */
export function* purgeSnapshots(
  disk: Disk,
  log: Logger,
  directory: string,
  maxCount: number,
): Steps {
  const names = disk.list(directory);
  const obsolete = [(name: string) => parseSnapName(name) !== undefined, isDatabase].flatMap(
    (matches) => names.filter(matches).slice(0, -maxCount),
  );
  for (const name of obsolete) {
    const path = `${directory}/${name}`;
    disk.remove(path);
    log.info("purged", { path });
    yield STEP_US;
  }
}

function isDatabase(name: string): boolean {
  return DATABASE_NAME.test(name);
}

// The `.snap` file format. The name is `<term>-<index>.snap`, each as 16 hexadecimal digits. The
// file contains only the membership, because the keys are in the database.
//
//   snappb.snapshot { crc = CRC-32C of data, data = raftpb.Snapshot {
//       data = membership as a v2 store, metadata { conf_state, index, term } } }

const SNAP_NAME = /^([0-9a-f]{16})-([0-9a-f]{16})\.snap$/;

/** Thrown for a corrupted `.snap` file. */
export class SnapError extends Error {
  override readonly name: string = "SnapError";
  readonly path: string;

  constructor(path: string, offset: number | undefined, what: string) {
    const where = offset === undefined ? path : `${path} at byte ${offset}`;
    super(`snapshot file ${where}: ${what}`);
    this.path = path;
  }
}

/** The position of a raft snapshot, and the configuration at that index. */
export interface LogSnapshot {
  readonly index: number;
  readonly term: number;
  readonly confState: ConfStateInit;
}

interface LoadedSnapshot extends LogSnapshot {
  readonly confState: ConfState;
  /** The v2 store, as JSON. */
  readonly data: Uint8Array;
}

function snapName({ term, index }: { term: number; index: number }): string {
  return `${hex16(term)}-${hex16(index)}.snap`;
}

export function parseSnapName(name: string): { term: number; index: number } | undefined {
  const match = SNAP_NAME.exec(name);
  if (match === null) return undefined;
  return { term: Number.parseInt(match[1]!, 16), index: Number.parseInt(match[2]!, 16) };
}

/** `membership` may be an already encoded v2 store, as received from another member. */
export function encodeSnapFile(
  snapshot: LogSnapshot,
  membership: V2Membership | Uint8Array,
): Uint8Array {
  const { index, term, confState } = snapshot;
  const data = encodeSnapshot({
    data: membership instanceof Uint8Array ? membership : encodeV2Store(membership),
    metadata: { confState, index, term },
  });
  return encodeEnvelope({ crc: crc32c(data), data });
}

/** @throws SnapError */
export function decodeSnapFile(path: string, bytes: Uint8Array): LoadedSnapshot {
  if (bytes.length === 0) throw new SnapError(path, 0, "it is empty");
  const envelope = decode(path, "its envelope", () => decodeEnvelope(bytes));
  const { crc, data } = envelope;
  if (data.length === 0 || crc === 0) throw new SnapError(path, 0, "it has no data or no checksum");
  if (crc32c(data) !== crc) {
    const offset = data.byteOffset - bytes.byteOffset;
    throw new SnapError(path, offset, "the checksum of the data does not match");
  }
  // Compare with a re-encoding, to detect bit flips that the decoder would ignore.
  if (Buffer.compare(encodeEnvelope({ crc, data }), bytes) !== 0) {
    throw new SnapError(path, 0, "its envelope is not canonically encoded");
  }
  const snapshot = decode(path, "its content", () => decodeSnapshot(data));
  const metadata = snapshot.metadata;
  if (metadata?.confState === undefined) throw new SnapError(path, 0, "it has no metadata");
  const { index, term, confState } = metadata;
  return { index, term, confState, data: snapshot.data };
}

function decode<T>(path: string, what: string, attempt: () => T): T {
  try {
    return attempt();
  } catch (error) {
    throw new SnapError(path, undefined, `${what} is not valid: ${(error as Error).message}`);
  }
}

/**
 * Returns the dump of the v2 store in the `.snap` file for a raft index, or undefined if there is
 * none or it is corrupted.
 */
export function readV2Dump(disk: Disk, directory: string, index: number): Uint8Array | undefined {
  const name = listSnapshots(disk, directory).find(
    (candidate) => parseSnapName(candidate)!.index === index,
  );
  if (name === undefined) return undefined;
  const snapshot = tryReadSnapshot(disk, `${directory}/${name}`);
  return snapshot instanceof SnapError || snapshot.data.length === 0 ? undefined : snapshot.data;
}
