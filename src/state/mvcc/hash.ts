// HashKV: a hash that is equal on all members with equal stores, even if some members have deleted
// more compacted records than others.
//
//   CRC-32C over "key", then key and value of each record in order, without
//     revisions above the requested one,
//     compacted revisions that no read can return (not in the keep set), unless the keep set is
//       empty: then they are included,
//     a tombstone exactly at the compaction.
//
// A compaction hashes the state before it deletes anything, from the previous compaction's revision
// on. The last ten hashes are kept, and members compare these. One consequence is a quirk of etcd:
// a compaction at revision 0 stores a hash for revision 0, which is then also returned for "now".

import { CorruptionError } from "../../base/corruption-error.ts";
import { crc32c } from "../../base/crc32c.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import { Bucket, TOMBSTONE_BYTES, writeRevision } from "../../storage/schema.ts";
import { Errors } from "../../wire/errors.ts";
import { Reader } from "../../wire/protobuf/reader.ts";
import type { RpcError } from "../../wire/status.ts";
import type { KeyIndex } from "./key-index.ts";
import type { Mvcc } from "./mvcc.ts";
import { ALL_REVISIONS } from "./pins.ts";
import { RecordScan, type SliceVisitor } from "./record-store.ts";

/** Limits the remembered hashes: etcd's hashStorageMaxSize. */
const STORED_MAX = 10;

const KEY_TAG = (1 << 3) | 2;
const BUCKET_NAME = latin1Bytes(Bucket.key);

export interface KeyValueHash {
  readonly hash: number;
  readonly compactRevision: number;
  /** The requested revision; the current one if that was 0. */
  readonly revision: number;
}

/** Hashes records in ascending order by the rules above. */
export class Hasher {
  readonly #compactRevision: number;
  readonly #revision: number;
  readonly #isKeepEmpty: boolean;
  readonly #key = new Uint8Array(TOMBSTONE_BYTES);
  #crc: number = crc32c(BUCKET_NAME);

  constructor(compactRevision: number, revision: number, isKeepEmpty: boolean) {
    this.#compactRevision = compactRevision;
    this.#revision = revision;
    this.#isKeepEmpty = isKeepEmpty;
  }

  /** Reports whether `add` needs to know if a record of `main` is kept. */
  needsKept(main: number): boolean {
    return main <= this.#compactRevision && !this.#isKeepEmpty;
  }

  add(
    main: number,
    sub: number,
    tombstone: boolean,
    bytes: Uint8Array,
    start: number,
    end: number,
    isKept: boolean,
  ): void {
    if (main > this.#revision) return;
    if (this.needsKept(main) && !isKept) return;
    if (tombstone && main === this.#compactRevision) return;
    const length = writeRevision(this.#key, 0, main, sub, tombstone);
    this.#crc = crc32c(bytes, start, end, crc32c(this.#key, 0, length, this.#crc));
  }

  result(): KeyValueHash {
    return {
      hash: this.#crc >>> 0,
      compactRevision: this.#compactRevision,
      revision: this.#revision,
    };
  }
}

/** The hashes of the last compactions since the process started. */
export class StoredHashes {
  #hashes: KeyValueHash[] = [];

  store(hash: KeyValueHash): void {
    this.#hashes.push(hash);
    this.#hashes.sort((a, b) => a.revision - b.revision);
    if (this.#hashes.length > STORED_MAX) this.#hashes = this.#hashes.slice(-STORED_MAX);
  }

  find(revision: number): KeyValueHash | undefined {
    return this.#hashes.find((hash) => hash.revision === revision);
  }

  /** Returns the hashes sorted by revision. */
  all(): readonly KeyValueHash[] {
    return this.#hashes;
  }
}

/** Hashes the store at a revision in steps. Compaction waits until `step` returns true. */
export class KeyValueHashJob {
  readonly #mvcc: Mvcc;
  readonly #compactRevision: number;
  readonly #revision: number;
  readonly #kept: Kept;
  readonly #slots = new Uint32Array(1024);
  /** Undefined until it is known whether any revision is kept. */
  #hasher: Hasher | undefined;
  #fromKey = "";
  readonly #records = new RecordScan(1);
  #isOpen = true;

  /** `hashError` must have accepted the revision. */
  constructor(mvcc: Mvcc, revision: number) {
    this.#mvcc = mvcc;
    this.#compactRevision = mvcc.compactRevision;
    this.#revision = revision === 0 ? mvcc.currentRevision : revision;
    this.#kept = new Kept(mvcc.index, this.#revision, false);
    // Without a compaction the keep set has no effect.
    if (this.#compactRevision <= 0) this.#begin(true);
    mvcc.pins.add(ALL_REVISIONS);
  }

  /** Processes about `budget` keys or records. Returns true when done. */
  step(budget: number): boolean {
    if (!this.#isOpen) return true;
    const isDone = this.#hasher === undefined ? this.#lookForKept(budget) : this.#scan(budget);
    if (isDone) this.close();
    return isDone;
  }

  result(): KeyValueHash {
    return this.#hasher!.result();
  }

  close(): void {
    if (this.#isOpen) this.#mvcc.pins.remove(ALL_REVISIONS);
    this.#isOpen = false;
  }

  #begin(isKeepEmpty: boolean): void {
    this.#hasher = new Hasher(this.#compactRevision, this.#revision, isKeepEmpty);
  }

  #lookForKept(budget: number): false {
    const index = this.#mvcc.index;
    const slots = this.#slots;
    for (let left = budget; left > 0; left -= slots.length) {
      const count = index.collect(this.#fromKey, undefined, slots, slots.length);
      for (let i = 0; i < count; i++) {
        if (!this.#kept.hasAnyOf(slots[i]!)) continue;
        this.#begin(false);
        return false;
      }
      if (count < slots.length) {
        this.#begin(true);
        return false;
      }
      this.#fromKey = `${index.keyOf(slots[count - 1]!)}\0`;
    }
    return false;
  }

  #scan(budget: number): boolean {
    const hasher = this.#hasher!;
    const visit: SliceVisitor = (main, sub, tombstone, bytes, start, end) => {
      const isKept =
        hasher.needsKept(main) && isRecordKept(this.#kept, main, sub, bytes, start, end);
      hasher.add(main, sub, tombstone, bytes, start, end, isKept);
    };
    return this.#records.step(this.#mvcc.records, this.#revision, budget, visit);
  }
}

/** Returns why the store cannot be hashed at `revision`, or null. */
export function hashError(mvcc: Mvcc, revision: number): RpcError | null {
  if (revision > mvcc.currentRevision) return Errors.FutureRev;
  return revision > 0 && revision < mvcc.compactRevision ? Errors.Compacted : null;
}

const reader = new Reader(new Uint8Array(0), 0, 0);

/** Calls `Kept.has` for the key inside an encoded KeyValue. */
export function isRecordKept(
  kept: Kept,
  main: number,
  sub: number,
  bytes: Uint8Array,
  start: number,
  end: number,
): boolean {
  const keyEnd = findKey(bytes, start, end);
  return kept.has(bytes, foundKeyStart, keyEnd, main, sub);
}

/** Returns the key inside an encoded KeyValue as text. */
export function keyOfRecord(bytes: Uint8Array, start: number, end: number): string {
  const keyEnd = findKey(bytes, start, end);
  return latin1(bytes, foundKeyStart, keyEnd);
}

let foundKeyStart = 0;

/** Finds the key, which is the first field; without one the key is empty. Returns its end. */
function findKey(bytes: Uint8Array, start: number, end: number): number {
  foundKeyStart = start;
  if (start === end || bytes[start] !== KEY_TAG) return start;
  const shortLength = bytes[start + 1]!;
  if (shortLength < 128 && start + 2 + shortLength <= end) {
    foundKeyStart = start + 2;
    return foundKeyStart + shortLength;
  }
  reader.reset(bytes, start + 1, end);
  try {
    const length = reader.length();
    foundKeyStart = reader.at;
    return foundKeyStart + length;
  } catch {
    throw new CorruptionError("the key of a record is longer than the record");
  }
}

// Tells which old revisions a compaction keeps: of each key the newest one not after the
// compaction. It is asked record by record while the store is scanned, so no set of millions is
// built. Long walks through a key's history are remembered.

/** Remember the result of walks longer than this. */
const LONG_WALK = 64;

export class Kept {
  readonly #index: KeyIndex;
  readonly #atMain: number;
  readonly #withTombstones: boolean;
  /** Slot → main and sub of the kept revision; main 0 means none. */
  readonly #longWalks = new Map<number, { main: number; sub: number }>();

  /** `withTombstones` also keeps a deletion exactly at the revision. */
  constructor(index: KeyIndex, atMain: number, withTombstones: boolean) {
    this.#index = index;
    this.#atMain = atMain;
    this.#withTombstones = withTombstones;
  }

  /** Reports whether this revision, which is not after the compaction, is kept for its key. */
  has(key: Uint8Array, start: number, end: number, main: number, sub: number): boolean {
    const slot = this.#index.find(key, start, end);
    if (slot < 0) return false;
    const known = this.#longWalks.get(slot);
    if (known !== undefined) return known.main === main && known.sub === sub;
    const history = this.#index.history;
    const isAny = this.hasAnyOf(slot);
    const isThis = isAny && history.foundMain === main && history.foundSub === sub;
    if (history.walked > LONG_WALK) {
      this.#longWalks.set(slot, { main: isAny ? history.foundMain : 0, sub: history.foundSub });
    }
    return isThis;
  }

  /**
   * Reports whether a revision of the key is kept; it is then in the found fields of the history.
   */
  hasAnyOf(slot: number): boolean {
    const history = this.#index.history;
    history.search(slot, this.#atMain);
    return history.foundMain !== 0 && (this.#withTombstones || history.foundVersion > 0);
  }
}
