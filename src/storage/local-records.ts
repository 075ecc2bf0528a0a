// Stores a member's local records, which local-record-table.ts declares. Each is a separate file,
// because runbooks delete single ones, and is replaced atomically. A file has two lines:
//
//   {"version":1,"log":{"clusterId":…,"memberId":…,"index":12},"value":…}
//   crc32c 1a2b3c4d
//
// Scripts that were written for etcd copy, delete and replace `member/wal` and `member/snap`, and
// do not know that these files exist. So every record may be absent, which gives etcd's behavior,
// and a record must not outlive the data that it describes. For the second rule, a record is
// stamped with the IDs in the WAL and with the applied index. A log never loses an applied entry,
// so if it has other IDs or ends before a stamp, it has been replaced, and startup deletes the
// records. The directory's records have no stamp, because they are needed before there is a log.
//
// All operations block on the disk, which is acceptable because records rarely change.

import { assert } from "../base/assert.ts";
import { crc32c } from "../base/crc32c.ts";
import type { Logger } from "../base/log.ts";
import { UnusableDataError } from "../base/unusable-data-error.ts";
import { type Disk, removeQuietly } from "../io/io.ts";
import {
  ALL_RECORDS,
  type LocalRecord,
  RECORD_SCOPES,
  type RecordScope,
} from "./local-record-table.ts";

/**
 * The largest record lists the founders of a cluster, which take at most 16 KiB in a request.
 * @atLeast 4096 A larger record counts as corrupted.
 */
const MAX_RECORD_BYTES = 64 * 1024;
/** JSON has no 64-bit integers, so an ID is stored as an object with only this key. */
const ID_KEY = "$id";

interface Stamp {
  readonly clusterId: bigint;
  readonly memberId: bigint;
  readonly index: number;
}

/** The log in the data directory. */
export interface AttachedLog {
  readonly clusterId: bigint;
  readonly memberId: bigint;
  /** The index of the last entry when the log was opened. */
  readonly lastIndex: number;
  /** Returns the index of an entry that is committed and durable, such as the applied index. */
  readonly durableIndex: () => number;
}

type RecordFile<Value> =
  | { readonly kind: "absent" }
  | { readonly kind: "valid"; readonly value: Value; readonly stamp: Stamp | undefined }
  | { readonly kind: "corrupted"; readonly problem: string };

export class LocalRecords {
  readonly #disk: Disk;
  readonly #directory: string;
  #attached: AttachedLog | undefined;

  /** `directory` is the data directory's `member/`. */
  constructor(disk: Disk, directory: string) {
    this.#disk = disk;
    this.#directory = directory;
  }

  pathOf({ fileName }: LocalRecord<unknown>): string {
    return `${this.#directory}/${fileName}`;
  }

  /**
   * Returns the value, or undefined if there is none. `ifCorrupted` decides about a corrupted file.
   * @throws UnusableDataError if the member must not start, or an I/O error
   */
  read<Value>(record: LocalRecord<Value>): Value | undefined {
    const file = this.inspect(record);
    if (file.kind === "absent") return undefined;
    if (file.kind === "valid") return file.value;
    const policy = record.ifCorrupted;
    if (policy.action === "refuse to start") {
      throw refusal(this.pathOf(record), file.problem, policy.remedy);
    }
    return policy.action === "assume" ? policy.value : undefined;
  }

  /** Returns the state of the file, without applying `ifCorrupted`. @throws an I/O error */
  inspect<Value>(record: LocalRecord<Value>): RecordFile<Value> {
    const path = this.pathOf(record);
    if (!this.#disk.exists(path)) return { kind: "absent" };
    try {
      return decode(record, readFile(this.#disk, path));
    } catch (error) {
      // A bad sector in a dispensable record should not stop the member. That excludes the
      // directory's records, because a transient error must not make a member forget its ID.
      const isDispensable =
        record.isRewritten ||
        (record.ifCorrupted.action === "discard" && record.belongsTo !== "directory");
      if (!isDispensable) throw error;
      return { kind: "corrupted", problem: (error as Error).message };
    }
  }

  /** Creates or replaces the record atomically and durably. @throws an I/O error */
  write<Value>(record: LocalRecord<Value>, value: Value): void {
    const disk = this.#disk;
    const path = this.pathOf(record);
    const bytes = encode({ version: record.version, log: this.#stampFor(record), value });
    if (bytes.length > MAX_RECORD_BYTES) {
      throw new Error(`${path} would have ${bytes.length} bytes, more than ${MAX_RECORD_BYTES}`);
    }
    const temporary = temporaryPathOf(path);
    disk.remove(temporary);
    writeFile(disk, temporary, bytes);
    disk.rename(temporary, path);
    disk.syncDirectory(this.#directory);
  }

  /** Durably deletes the record, if it exists. @throws an I/O error */
  remove(record: LocalRecord<unknown>): void {
    const path = this.pathOf(record);
    if (!this.#disk.exists(path)) return;
    this.#disk.remove(path);
    this.#disk.syncDirectory(this.#directory);
  }

  /** Atomically and durably turns one record, if it exists, into another. @throws an I/O error */
  rename<Value>(from: LocalRecord<Value>, to: LocalRecord<Value>): void {
    const disk = this.#disk;
    if (disk.exists(this.pathOf(from))) disk.rename(this.pathOf(from), this.pathOf(to));
    // Sync even without a rename, in case the previous process was killed before its sync.
    disk.syncDirectory(this.#directory);
  }

  /** Durably deletes the records of data that is being replaced. @throws an I/O error */
  reset(scope: Exclude<RecordScope, "directory">): void {
    const replaced = RECORD_SCOPES.slice(RECORD_SCOPES.indexOf(scope));
    for (const record of ALL_RECORDS) {
      if (replaced.includes(record.belongsTo)) this.remove(record);
    }
  }

  /** Ties later writes to this log. Until then, only the directory's records can be written. */
  attach(attached: AttachedLog): void {
    this.#attached = attached;
  }

  /** Reports whether the record was written for another log. @throws an I/O error */
  isForeign(record: LocalRecord<unknown>, log: Omit<AttachedLog, "durableIndex">): boolean {
    if (record.belongsTo === "directory") return false;
    const file = this.inspect(record);
    return file.kind === "valid" && !isStampOf(log, file.stamp);
  }

  /**
   * Cleans up after interrupted writes, and applies `ifCorrupted` to every corrupted record.
   * Startup calls this once, so that a problem is reported even if the record's feature is off.
   *
   * @throws UnusableDataError if the member must not start, or an I/O error
   */
  recover(log: Logger): void {
    for (const record of ALL_RECORDS) {
      const path = this.pathOf(record);
      const temporary = temporaryPathOf(path);
      if (this.#disk.exists(temporary)) removeQuietly(this.#disk, temporary);
      const file = this.inspect(record);
      if (file.kind !== "corrupted") continue;
      const policy = record.ifCorrupted;
      if (policy.action === "refuse to start") throw refusal(path, file.problem, policy.remedy);
      log.warn("found a corrupted local record", {
        path,
        error: file.problem,
        effect: policy.effect,
      });
      if (policy.action === "discard") this.remove(record);
    }
  }

  #stampFor({ belongsTo, fileName }: LocalRecord<unknown>): Stamp | undefined {
    if (belongsTo === "directory") return undefined;
    assert(
      this.#attached !== undefined,
      "a record was written before the log was opened",
      fileName,
    );
    const { clusterId, memberId, durableIndex } = this.#attached;
    return { clusterId, memberId, index: durableIndex() };
  }
}

function isStampOf(attached: Omit<AttachedLog, "durableIndex">, stamp: Stamp | undefined): boolean {
  return (
    stamp?.clusterId === attached.clusterId &&
    stamp.memberId === attached.memberId &&
    stamp.index <= attached.lastIndex
  );
}

function refusal(path: string, problem: string, remedy: string): UnusableDataError {
  return new UnusableDataError(`cannot use ${path}: ${problem}`, remedy);
}

function temporaryPathOf(path: string): string {
  return `${path}.tmp`;
}

// The file format.

interface Contents<Value> {
  readonly version: number;
  readonly log: Stamp | undefined;
  readonly value: Value;
}

function encode(contents: Contents<unknown>): Buffer {
  const json = JSON.stringify(contents, (_, value) =>
    typeof value === "bigint" ? { [ID_KEY]: value.toString(16) } : value,
  );
  return withChecksum(Buffer.from(`${json}\n`));
}

function withChecksum(line: Buffer): Buffer {
  const checksum = crc32c(line).toString(16).padStart(8, "0");
  return Buffer.concat([line, Buffer.from(`crc32c ${checksum}\n`)]);
}

/** The value needs no validation, because the checksum shows that `write` has produced it. */
function decode<Value>(record: LocalRecord<Value>, bytes: Buffer): RecordFile<Value> {
  const line = bytes.subarray(0, bytes.indexOf("\n") + 1);
  if (!withChecksum(line).equals(bytes)) {
    const value = record.parseEdited?.(bytes.toString());
    if (value !== undefined) return { kind: "valid", value, stamp: undefined };
    return { kind: "corrupted", problem: "the checksum does not match" };
  }
  const { version, log, value }: Contents<Value> = JSON.parse(line.toString(), (_, parsed) =>
    parsed?.[ID_KEY] === undefined ? parsed : BigInt(`0x${parsed[ID_KEY]}`),
  );
  if (version === record.version) return { kind: "valid", value, stamp: log };
  const problem = `it has version ${version}, but this release reads version ${record.version}`;
  return { kind: "corrupted", problem };
}

/** Reads at most MAX_RECORD_BYTES, so a larger file fails its checksum. */
function readFile(disk: Disk, path: string): Buffer {
  const file = disk.open(path, { mode: "read" });
  try {
    const bytes = Buffer.alloc(Math.min(MAX_RECORD_BYTES, file.sizeBytes()));
    file.read(bytes, 0);
    return bytes;
  } finally {
    file.close();
  }
}

function writeFile(disk: Disk, path: string, bytes: Uint8Array): void {
  const file = disk.open(path, { mode: "create" });
  try {
    file.writeBlocking(bytes, 0);
    file.syncBlocking();
  } finally {
    file.close();
  }
}
