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
// A compaction may also hash the records as they were before that compaction. The last ten of
// these hashes are retained for members to compare. We also reproduce an etcd quirk: compacting at
// revision 0 stores a hash for revision 0. A later request for revision 0, which normally means the
// current revision, returns that stored hash.

import { assert } from "../../base/assert.ts";
import { Crc32c } from "../../base/crc32c.ts";
import { type BulkSteps, STEP_US, type Steps } from "../../base/job.ts";
import { latin1Bytes } from "../../base/latin1.ts";
import { View } from "../../storage/bolt/db.ts";
import type { Meta } from "../../storage/bolt/meta.ts";
import type { BulkJob } from "../../storage/bulk.ts";
import { scanRecords } from "../../storage/overlay.ts";
import {
  ByteBuffer,
  forEachListedRecord,
  type RecordList,
  RecordListBuilder,
} from "../../storage/record-list.ts";
import { Bucket, TOMBSTONE_KEY_BYTES, writeRevision } from "../../storage/schema.ts";
import { Errors } from "../../wire/errors.ts";
import type { RpcError } from "../../wire/status.ts";
import type { KeyIndex } from "./key-index.ts";
import type { Mvcc } from "./mvcc.ts";
import { ALL_REVISIONS, type Pin } from "./pins.ts";
import { findRecordKey, foundKey } from "./record-key.ts";
import { RecordScan, type ScannableRecords, type ScanVisitor } from "./record-store.ts";

/** etcd's hashStorageMaxSize. */
const MAX_STORED_HASHES = 10;

const BUCKET_NAME = latin1Bytes(Bucket.key);

export interface KeyValueHash {
  readonly hash: number;
  readonly compactRevision: number;
  /** The requested revision, or the current revision if 0 was requested. */
  readonly revision: number;
}

/** Hashes records in ascending revision order, by the rules at the top of this file. */
class KeyValueHasher {
  readonly #compactRevision: number;
  readonly #revision: number;
  readonly #isKeepSetEmpty: boolean;
  readonly #key = new Uint8Array(TOMBSTONE_KEY_BYTES);
  readonly #crc = new Crc32c();

  constructor(compactRevision: number, revision: number, isKeepSetEmpty: boolean) {
    this.#compactRevision = compactRevision;
    this.#revision = revision;
    this.#isKeepSetEmpty = isKeepSetEmpty;
    this.#crc.update(BUCKET_NAME);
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
    this.#crc.update(this.#key, 0, length);
    this.#crc.update(bytes, start, end);
  }

  result(): KeyValueHash {
    return {
      hash: this.#crc.value,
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

/** The arguments of `KeyValueHasher`. */
interface HashScope {
  readonly compactRevision: number;
  readonly revision: number;
  readonly isKeepSetEmpty: boolean;
}

/** Records per step: half a millisecond of work. */
const STEP_RECORDS = 500;
/** Keys per step of the search for a kept revision. */
const STEP_KEYS = 1024;
/** The size of the records that may wait for a reply from the main thread. */
const MAX_WAITING_BYTES = 2 << 20;
/** The approximate size of a record in a page, apart from its value. */
const RECORD_OVERHEAD_BYTES = 32;

/** Hashes a pinned state. `KeyValueHashJob` provides its scope and the replies to its messages. */
export const keyValueHashJob: BulkJob<
  HashScope & { readonly meta: Meta },
  KeyValueHash,
  RecordList,
  Uint8Array
> = {
  name: "HashKV",
  run(source, { meta, ...scope }) {
    const view = View.open(source, meta);
    const records: ScannableRecords = {
      scanRecords: (...args) => scanRecords(view, /* batches */ [], ...args),
      tryNonBlocking: (read) => view.cache.tryNonBlocking(read),
    };
    return hashRecords(records, scope, STEP_RECORDS);
  },
};

/**
 * Hashes the records without using the key index. Records whose fate depends on the keep set are
 * copied aside and listed in a message. The reply has one byte for each, which is 1 if it is kept.
 */
function* hashRecords(
  source: ScannableRecords,
  { compactRevision, revision, isKeepSetEmpty }: HashScope,
  stepRecords: number,
): BulkSteps<KeyValueHash, RecordList, Uint8Array> {
  const hasher = new KeyValueHasher(compactRevision, revision, isKeepSetEmpty);
  const scan = new RecordScan(/* fromMain */ 1);
  const list = new RecordListBuilder();
  const waiting: { main: number; sub: number; tombstone: boolean; end: number }[] = [];
  const values = new ByteBuffer();
  let readBytes = 0;
  let isCached = true;
  const records: ScannableRecords = {
    scanRecords: (...args) => source.scanRecords(...args),
    tryNonBlocking: (read) => (isCached = source.tryNonBlocking(read)),
  };
  const visit: ScanVisitor = (main, sub, tombstone, bytes, start, end) => {
    readBytes += RECORD_OVERHEAD_BYTES + end - start;
    // The hash depends on the order, so no record may overtake those that are waiting.
    if (list.isEmpty && !hasher.usesKeepSet(main)) {
      hasher.add(main, sub, tombstone, bytes, start, end, /* isKept */ false);
      return;
    }
    findRecordKey(bytes, start, end);
    list.add(main, sub, bytes.subarray(foundKey.start, foundKey.end));
    values.append(bytes.subarray(start, end));
    waiting.push({ main, sub, tombstone, end: values.length });
  };
  for (let isComplete = false; !isComplete; readBytes = 0) {
    isComplete = scan.step(records, revision, stepRecords, visit);
    if (!isCached) yield 0;
    if (readBytes > 0) yield readBytes;
    if (list.isEmpty || !(isComplete || list.isFull || values.length >= MAX_WAITING_BYTES))
      continue;
    const kept = yield list.take();
    assert(kept.length === waiting.length, "wrong number of replies", kept.length, waiting.length);
    let start = 0;
    for (const [at, { main, sub, tombstone, end }] of waiting.entries()) {
      hasher.add(main, sub, tombstone, values.bytes, start, end, kept[at] === 1);
      start = end;
    }
    waiting.length = values.length = 0;
  }
  return hasher.result();
}

/**
 * The part of a hash that needs the key index. A member calls `findScope`, and then `findKept` for
 * the messages of `keyValueHashJob`. `run` does all the work on the calling thread instead. The
 * job blocks compaction until it is done or closed.
 */
export class KeyValueHashJob {
  readonly #mvcc: Mvcc;
  readonly #compactRevision: number;
  readonly #revision: number;
  readonly #keepSet: KeepSet;
  /** Undefined for a compaction's own hash, which must block neither it nor a snapshot install. */
  #pin: Pin | undefined;
  #isClosed = false;

  /**
   * The caller must have checked the revision with `checkHashRevision`. With `compaction`, the job
   * computes the hash of the compaction to `revision`, which must not have deleted anything yet.
   */
  constructor(mvcc: Mvcc, revision: number, compaction?: { readonly previousRevision: number }) {
    const isCompaction = compaction !== undefined;
    this.#mvcc = mvcc;
    this.#compactRevision = compaction?.previousRevision ?? mvcc.compactRevision;
    this.#revision = revision === 0 && !isCompaction ? mvcc.currentRevision : revision;
    this.#keepSet = new KeepSet(mvcc.index, this.#revision, /* withTombstones */ isCompaction);
    if (!isCompaction) this.#pin = mvcc.pins.acquire(ALL_REVISIONS);
  }

  /** Computes the hash, and closes the job. */
  *run(recordsPerStep: number = STEP_RECORDS): Steps<KeyValueHash> {
    try {
      const steps = hashRecords(
        this.#mvcc.unverifiedRecords,
        yield* this.findScope(),
        recordsPerStep,
      );
      let next = steps.next();
      while (next.done !== true) {
        if (typeof next.value === "number") {
          yield STEP_US;
          next = steps.next();
        } else next = steps.next(this.findKept(next.value));
      }
      return next.value;
    } finally {
      this.close();
    }
  }

  *findScope(): Steps<HashScope> {
    const compactRevision = this.#compactRevision;
    // Without a compaction the keep set has no effect.
    const isKeepSetEmpty = compactRevision <= 0 || !(yield* this.#isAnyKept());
    return { compactRevision, revision: this.#revision, isKeepSetEmpty };
  }

  *#isAnyKept(): Steps<boolean> {
    const { index } = this.#mvcc;
    const slots = new Uint32Array(STEP_KEYS);
    for (let fromKey = ""; ; ) {
      const count = index.collect(fromKey, undefined, slots, slots.length);
      const isAnyKept = slots
        .subarray(0, count)
        .some((slot) => this.#keepSet.findKeptRevision(slot));
      if (isAnyKept || count < slots.length) return isAnyKept;
      fromKey = `${index.keyOf(slots[count - 1]!)}\0`;
      yield STEP_US;
    }
  }

  /** Replies to a message of `hashRecords`. */
  findKept(list: RecordList): Uint8Array {
    assert(!this.#isClosed, "a closed hash job uses the key index");
    const kept: number[] = [];
    forEachListedRecord(list, (main, sub, keyStart, keyEnd) => {
      kept.push(Number(this.#keepSet.has(list.keys, keyStart, keyEnd, main, sub)));
    });
    return Uint8Array.from(kept);
  }

  /**
   * Lets compactions up to the hashed revision proceed, which do not change the keep set. They do
   * delete records that the hash covers, so the records must be read from a pinned state.
   */
  allowCompaction(): void {
    assert(this.#pin?.revision === ALL_REVISIONS, "compaction is already allowed");
    this.#pin.release();
    this.#pin = this.#mvcc.pins.acquire(this.#revision);
  }

  close(): void {
    this.#isClosed = true;
    this.#pin?.release();
    this.#pin = undefined;
  }
}

/** Returns the error for hashing at `revision`, or null if the revision is valid. */
export function checkHashRevision(mvcc: Mvcc, revision: number): RpcError | null {
  if (revision > mvcc.currentRevision) return Errors.FutureRev;
  return revision > 0 && revision < mvcc.compactRevision ? Errors.Compacted : null;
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
