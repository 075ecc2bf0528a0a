// The names of automatic backups.
//
//   <cluster ID>-<member ID>-<UTC time>-r<revision>-k<key count>-t<timeline>-i<Raft index>-
//   c<checksum>-b<size>[-e<key label>][-standalone][-uncompared].db[.gz][.age]
//
// A timeline is one history of a cluster; a restore starts a new one (timeline.ts). Older releases
// left out the size and the key label, and 0.1.0 also the timeline, the index and the checksum
// unless continuous backup was on.
//
// The IDs and the timeline let members and clusters share a directory, because a member manages
// only the files of its timeline that have its own prefix or a removed member's
// (retention.ts). The revision and key count make an empty backup obvious in any listing.

import { isoTime, unixMsOfIso } from "../../io/system-clock.ts";

export interface BackupFile {
  readonly name: string;
  /** When the backup was taken. Names have a resolution of one second. */
  readonly unixMs: number;
  readonly revision: number;
  readonly keyCount: number;
  readonly base?: ArchiveBase;
  /** After compression, and before encryption. */
  readonly sizeBytes?: number;
  /** See encryption.ts. */
  readonly key?: string;
  /** Set if continuous backup was off, so that no segments need to follow. */
  readonly isStandalone?: true;
  /** Set if too few peers had checksums to confirm the data, which may therefore have diverged. */
  readonly isUncompared?: true;
}

/** The position of a full backup in a timeline. */
interface ArchiveBase {
  readonly timeline: string;
  /** The index of the last entry that the backup contains. */
  readonly index: number;
  /** The checksum of the backup's live keys, as computed in state/mvcc/content-summary.ts. */
  readonly checksum: number;
}

/** @fixed by the age format. The header is that of one recipient, with the nonce. */
const MIN_AGE_HEADER_BYTES = 184;
/** @fixed by the age format */
const AGE_CHUNK_BYTES = 64 << 10;
/** @fixed by the age format */
const AGE_TAG_BYTES = 16;

const NAME =
  /^(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)Z-r(\d+)-k(\d+)(?:-t([0-9a-f]+)-i(\d+)-c([0-9a-f]+)(?:-b(\d+))?(?:-e(\w+))?(-standalone)?(-uncompared)?)?\.db(?:\.gz)?(?:\.age)?$/;

/**
 * Returns the start of a member's backup names, which is also the name of its segment directory.
 */
export function ownerName(clusterId: bigint, memberId: bigint): string {
  return `${clusterId.toString(16)}-${memberId.toString(16)}`;
}

/** `prefix` contains both IDs and ends with a dash. */
export function backupName(prefix: string, file: Omit<BackupFile, "name">): string {
  const time = isoTime(file.unixMs).replace(/[-:]|\.\d+/g, "");
  const { revision, keyCount, base, sizeBytes, key } = file;
  const position = base ? `-t${base.timeline}-i${base.index}-c${base.checksum.toString(16)}` : "";
  const storage = (sizeBytes ? `-b${sizeBytes}` : "") + (key ? `-e${key}` : "");
  const marks = (file.isStandalone ? "-standalone" : "") + (file.isUncompared ? "-uncompared" : "");
  return `${prefix}${time}-r${revision}-k${keyCount}${position}${storage}${marks}.db`;
}

/** Returns undefined unless `name` is a backup with this prefix. */
export function parseBackupName(prefix: string, name: string): BackupFile | undefined {
  const match = name.startsWith(prefix) ? NAME.exec(name.slice(prefix.length)) : null;
  if (match === null) return undefined;
  const [, year, month, day, hour, minute, second, revision, keyCount, ...rest] = match;
  const [timeline, index, checksum, size, key, standalone, uncompared] = rest;
  const unixMs = unixMsOfIso(`${year}-${month}-${day}T${hour}:${minute}:${second}Z`);
  if (Number.isNaN(unixMs)) return undefined;
  const file = { name, unixMs, revision: Number(revision), keyCount: Number(keyCount) };
  if (timeline === undefined) return file;
  return {
    ...file,
    base: { timeline, index: Number(index), checksum: Number(`0x${checksum}`) },
    ...(size === undefined ? {} : { sizeBytes: Number(size) }),
    ...(key === undefined ? {} : { key }),
    ...(standalone === undefined ? {} : { isStandalone: true }),
    ...(uncompared === undefined ? {} : { isUncompared: true }),
  };
}

/** Returns the backups in `names` that have this prefix and belong to `timeline`. */
export function backupsOf(
  names: readonly string[],
  prefix: string,
  timeline: string,
): BackupFile[] {
  const files = names.flatMap((name) => parseBackupName(prefix, name) ?? []);
  return files.filter(({ base }) => base?.timeline === timeline);
}

/** Reports whether `name` is an unfinished backup with this prefix and this timeline. */
export function isPartialBackup(name: string, prefix: string, timeline: string): boolean {
  const finalName = name.replace(/\.part$/, "");
  return finalName !== name && backupsOf([finalName], prefix, timeline).length > 0;
}

/**
 * Sorts backups from oldest to newest. `wallMs` is the current time. A backup that is dated in the
 * future was taken while the clock was ahead, so it counts as older than the rest.
 */
export function oldestFirst(files: readonly BackupFile[], wallMs: number): BackupFile[] {
  const rank = ({ unixMs }: BackupFile): number => (unixMs > wallMs ? 0 : 1);
  return [...files].sort(
    (a, b) =>
      rank(a) - rank(b) ||
      a.unixMs - b.unixMs ||
      a.revision - b.revision ||
      (a.base?.index ?? 0) - (b.base?.index ?? 0),
  );
}

/**
 * Judges a backup by its size at the destination, which is -1 if it is unknown. A member verifies a
 * backup before it stores it. Reading it again would cost a download, and would need the key.
 */
export function stateOf(
  file: BackupFile,
  storedBytes: number,
): "verified" | "corrupted" | "unchecked" {
  const { sizeBytes } = file;
  if (storedBytes === 0) return "corrupted";
  if (storedBytes < 0 || sizeBytes === undefined) return "unchecked";
  // The size of an age header depends on the recipients, so only its minimum is known.
  const tagBytes = AGE_TAG_BYTES * Math.ceil(sizeBytes / AGE_CHUNK_BYTES);
  const isIntact =
    file.key === undefined
      ? storedBytes === sizeBytes
      : storedBytes >= MIN_AGE_HEADER_BYTES + sizeBytes + tagBytes;
  return isIntact ? "verified" : "corrupted";
}
