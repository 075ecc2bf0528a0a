// HashKV, compatible with etcd's server/storage/mvcc/hash.go. Members with the same logical content
// compute the same hash, even if some have deleted more compacted records than others.
//
// The hash is a CRC-32C over the bucket name "key", followed by each record's key and value in
// revision order. It skips:
//
// - revisions above the requested revision;
// - compacted revisions outside the keep set, unless the keep set is empty;
// - a tombstone exactly at the compact revision.
//
// The keep set contains each key's newest revision at or below the requested revision (see
// `KeepSet`).
//
// Each compaction also hashes the records as they were before that compaction. The last ten of
// these hashes are retained for members to compare. We also reproduce an etcd quirk: compacting at
// revision 0 stores a hash for revision 0. A later request for revision 0, which normally means the
// current revision, returns that stored hash.

import { CorruptionError } from "../../base/corruption-error.ts";
import { crc32c } from "../../base/crc32c.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import { Bucket, TOMBSTONE_KEY_BYTES, writeRevision } from "../../storage/schema.ts";
import { Errors } from "../../wire/errors.ts";
import { Reader } from "../../wire/protobuf/reader.ts";
import type { RpcError } from "../../wire/status.ts";
import type { KeyIndex } from "./key-index.ts";
import type { Mvcc } from "./mvcc.ts";
import { ALL_REVISIONS } from "./pins.ts";
import { RecordScan, type ScanVisitor } from "./record-store.ts";

/** etcd's hashStorageMaxSize. */
const MAX_STORED_HASHES = 10;

/** The protobuf tag of `KeyValue.key`. */
const KEY_TAG = (1 << 3) | 2;
const BUCKET_NAME = latin1Bytes(Bucket.key);

export interface KeyValueHash {
  readonly hash: number;
  readonly compactRevision: number;
  /** The requested revision, or the current revision if 0 was requested. */
  readonly revision: number;
}

/** Hashes records in ascending revision order, by the rules at the top of this file. */
export class KeyValueHasher {
  readonly #compactRevision: number;
  readonly #revision: number;
  readonly #isKeepSetEmpty: boolean;
  readonly #key = new Uint8Array(TOMBSTONE_KEY_BYTES);
  #crc: number = crc32c(BUCKET_NAME);

  constructor(compactRevision: number, revision: number, isKeepSetEmpty: boolean) {
    this.#compactRevision = compactRevision;
    this.#revision = revision;
    this.#isKeepSetEmpty = isKeepSetEmpty;
  }

  /** Reports whether `add` uses its `isKept` argument for records with this main revision. */
  usesKeepSet(main: number): boolean {
    return main <= this.#compactRevision && !this.#isKeepSetEmpty;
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
    if (this.usesKeepSet(main) && !isKept) return;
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

/** The hashes of the most recent compactions. They are not persisted. */
export class HashStorage {
  #hashes: KeyValueHash[] = [];

  store(hash: KeyValueHash): void {
    this.#hashes.push(hash);
    this.#hashes.sort((a, b) => a.revision - b.revision);
    if (this.#hashes.length > MAX_STORED_HASHES)
      this.#hashes = this.#hashes.slice(-MAX_STORED_HASHES);
  }

  find(revision: number): KeyValueHash | undefined {
    return this.#hashes.find((hash) => hash.revision === revision);
  }

  /** Returns the hashes sorted by revision. */
  all(): readonly KeyValueHash[] {
    return this.#hashes;
  }
}

/** Hashes the store at a revision, incrementally. Blocks compaction until it is done or closed. */
export class KeyValueHashJob {
  readonly #mvcc: Mvcc;
  readonly #compactRevision: number;
  readonly #revision: number;
  readonly #keepSet: KeepSet;
  readonly #slots = new Uint32Array(1024);
  /** Undefined until we know whether the keep set is empty. */
  #hasher: KeyValueHasher | undefined;
  #fromKey = "";
  readonly #records = new RecordScan(/* fromMain */ 1);
  #isOpen = true;

  /** The caller must have checked the revision with `checkHashRevision`. */
  constructor(mvcc: Mvcc, revision: number) {
    this.#mvcc = mvcc;
    this.#compactRevision = mvcc.compactRevision;
    this.#revision = revision === 0 ? mvcc.currentRevision : revision;
    this.#keepSet = new KeepSet(mvcc.index, this.#revision, /* withTombstones */ false);
    // Without a compaction the keep set has no effect.
    if (this.#compactRevision <= 0) this.#createHasher(/* isKeepSetEmpty */ true);
    mvcc.pins.add(ALL_REVISIONS);
  }

  /** Processes about `budget` keys or records. Returns true when done. */
  step(budget: number): boolean {
    if (!this.#isOpen) return true;
    const isDone = this.#hasher === undefined ? this.#probeKeepSet(budget) : this.#scan(budget);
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

  #createHasher(isKeepSetEmpty: boolean): void {
    this.#hasher = new KeyValueHasher(this.#compactRevision, this.#revision, isKeepSetEmpty);
  }

  /**
   * Searches the index for any kept revision, and creates the hasher once it knows whether the keep
   * set is empty. Always returns false ("not done"), because the records must still be hashed.
   */
  #probeKeepSet(budget: number): false {
    const index = this.#mvcc.index;
    const slots = this.#slots;
    for (let remaining = budget; remaining > 0; remaining -= slots.length) {
      const count = index.collect(this.#fromKey, undefined, slots, slots.length);
      for (let i = 0; i < count; i++) {
        if (!this.#keepSet.findKeptRevision(slots[i]!)) continue;
        this.#createHasher(/* isKeepSetEmpty */ false);
        return false;
      }
      if (count < slots.length) {
        this.#createHasher(/* isKeepSetEmpty */ true);
        return false;
      }
      this.#fromKey = `${index.keyOf(slots[count - 1]!)}\0`;
    }
    return false;
  }

  #scan(budget: number): boolean {
    const hasher = this.#hasher!;
    const visit: ScanVisitor = (main, sub, tombstone, bytes, start, end) => {
      const isKept =
        hasher.usesKeepSet(main) && isRecordKept(this.#keepSet, main, sub, bytes, start, end);
      hasher.add(main, sub, tombstone, bytes, start, end, isKept);
    };
    return this.#records.step(this.#mvcc.records, this.#revision, budget, visit);
  }
}

/** Returns the error for hashing at `revision`, or null if the revision is valid. */
export function checkHashRevision(mvcc: Mvcc, revision: number): RpcError | null {
  if (revision > mvcc.currentRevision) return Errors.FutureRev;
  return revision > 0 && revision < mvcc.compactRevision ? Errors.Compacted : null;
}

const reader = new Reader(new Uint8Array(0), 0, 0);

/** Calls `KeepSet.has` for the key inside an encoded KeyValue. */
export function isRecordKept(
  keepSet: KeepSet,
  main: number,
  sub: number,
  bytes: Uint8Array,
  start: number,
  end: number,
): boolean {
  const keyEnd = findKey(bytes, start, end);
  return keepSet.has(bytes, foundKeyStart, keyEnd, main, sub);
}

/** Returns the key of an encoded KeyValue as a latin1 string. */
export function keyOfRecord(bytes: Uint8Array, start: number, end: number): string {
  const keyEnd = findKey(bytes, start, end);
  return latin1(bytes, foundKeyStart, keyEnd);
}

let foundKeyStart = 0;

/**
 * Locates the key field, which comes first if present. Stores the key's start offset in
 * `foundKeyStart` and returns its end offset.
 */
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
    throw new CorruptionError("a record's key length exceeds the record size");
  }
}

// The keep set of a compaction: for each key, the newest revision at or below `atMain`.
// etcd materializes this set, which can have millions of entries. We instead answer each membership
// query from the key index during the scan, and cache a result only if finding it required a long
// search through the key's revisions.

/** A lookup is cached if it visited more than this number of revisions in the key's history. */
const LONG_WALK_NODES = 64;

export class KeepSet {
  readonly #index: KeyIndex;
  readonly #atMain: number;
  readonly #withTombstones: boolean;
  /**
   * Maps a slot (a key's ID in the key index) to the key's kept revision. `main` is 0 if none is
   * kept.
   */
  readonly #cachedKeptRevisions = new Map<number, { main: number; sub: number }>();

  /** With `withTombstones`, the set also includes tombstones exactly at `atMain`. */
  constructor(index: KeyIndex, atMain: number, withTombstones: boolean) {
    this.#index = index;
    this.#atMain = atMain;
    this.#withTombstones = withTombstones;
  }

  /**
   * Reports whether the key's revision (`main`, `sub`) is kept. `main` must not exceed `atMain`.
   */
  has(key: Uint8Array, start: number, end: number, main: number, sub: number): boolean {
    const slot = this.#index.find(key, start, end);
    if (slot < 0) return false;
    const cached = this.#cachedKeptRevisions.get(slot);
    if (cached !== undefined) return cached.main === main && cached.sub === sub;
    const history = this.#index.history;
    const hasKeptRevision = this.findKeptRevision(slot);
    const isKept =
      hasKeptRevision && history.foundMainRevision === main && history.foundSubRevision === sub;
    if (history.visitedNodeCount > LONG_WALK_NODES) {
      this.#cachedKeptRevisions.set(slot, {
        main: hasKeptRevision ? history.foundMainRevision : 0,
        sub: history.foundSubRevision,
      });
    }
    return isKept;
  }

  /**
   * Reports whether the key has a kept revision, and leaves that revision in the `found*` fields of
   * `index.history`.
   */
  findKeptRevision(slot: number): boolean {
    const history = this.#index.history;
    history.findKeptByCompaction(slot, this.#atMain);
    // `foundVersion` is negative for a tombstone.
    return history.foundMainRevision !== 0 && (this.#withTombstones || history.foundVersion > 0);
  }
}
