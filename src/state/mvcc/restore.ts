// Rebuilds the key index from the records at start, in the order of revisions. Keys enter the hash
// table as they come. One sort at the end puts them in order, which is several times faster than
// ordered insertions.
//
// With a saved index (saved-index.ts) only the records behind it are read. It must belong to these
// records; the caller knows that from a mark in the database.

import { Job } from "../../base/job.ts";
import type { Logger } from "../../base/log.ts";
import { ReusedMemory } from "../../storage/bolt/scan.ts";
import { recordChecksum } from "../../storage/checksum.ts";
import { Bucket, MetaKey, readRevision } from "../../storage/schema.ts";
import { KeyValueView, viewKeyValue } from "../../wire/key-value.ts";
import { allCounted, type Counted } from "./compaction.ts";
import type { LeaseAttachments, Mvcc } from "./mvcc.ts";
import { recordCost } from "./record-store.ts";
import { type Attachments, IndexLoading, IndexSaving, SavedIndexError } from "./saved-index.ts";

const ATTACHED_PER_STEP = 512;
/** How many keys of a saved index are looked up in the records, to find a mistake of ours. */
const SAMPLES = 64;

/** The parts of a saved index, in order. Returns undefined at the end. @throws SavedIndexError */
export type SavedParts = () => Uint8Array | undefined;

export class Restore {
  readonly #mvcc: Mvcc;
  readonly #log: Logger;
  readonly #saved: SavedParts | undefined;
  readonly #loading: IndexLoading | undefined;
  readonly #view = new KeyValueView();
  readonly #memory = new ReusedMemory();
  readonly #record = { main: 0, sub: 0, tombstone: false, created: 0, version: 0 };
  /** Slot → lease, according to the newest record of each key. */
  readonly #leases = new LeaseIds();
  #fromMain = 1;
  #fromSub = 0;
  recordCount = 0;
  /** The size of the records read so far. */
  readBytes = 0;
  /** The sum of their checksums. Without a saved index, it ends up covering all records. */
  recordsSum = 0;
  /** Known when the restore is finished. */
  readonly unfinished: Counted[] = [];

  constructor(mvcc: Mvcc, log: Logger, saved?: SavedParts) {
    this.#mvcc = mvcc;
    this.#log = log;
    this.#saved = saved;
    this.#loading = saved && new IndexLoading(mvcc);
  }

  /**
   * Loads a part of the saved index, without a look at the records. Returns true when there is
   * nothing more to load. @throws SavedIndexError
   */
  load(): boolean {
    const loading = this.#loading;
    if (loading === undefined || loading.isDone) return true;
    const part = this.#saved!();
    if (part === undefined) throw new SavedIndexError("it has no end");
    loading.add(part, (slot, lease) => this.#leases.set(slot, lease));
    return false;
  }

  /** Reads about `budget` records, after `checkLoaded`. Returns true when there are no more. */
  step(budget: number): boolean {
    let left = budget;
    let isDone = true;
    this.#mvcc.records.scanRecords(
      this.#fromMain,
      this.#fromSub,
      (main, sub, tombstone, bytes, start, end) => {
        // A step ends with a revision if it can, because only there the index can be saved.
        if (left <= (sub === 0 ? 0 : -budget)) {
          isDone = false;
          this.#fromMain = main;
          this.#fromSub = sub;
          return false;
        }
        left -= recordCost(end - start);
        this.#add(main, sub, tombstone, bytes, start, end);
        return true;
      },
      this.#memory,
    );
    return isDone;
  }

  /** False before the first record, when nothing is new, and in the middle of a revision. */
  get canSave(): boolean {
    return this.recordCount > 0 && this.#fromMain > this.#mvcc.currentRevision;
  }

  /**
   * Passes what was read so far to `write`, in the parts of a saved index, so that a start that is
   * killed again and again makes progress.
   */
  *saving(write: (part: Uint8Array) => void): Generator<undefined, void> {
    const mvcc = this.#mvcc;
    const { index } = mvcc;
    const compaction = { counted: this.#counted, deletedTotal: 0 };
    try {
      const sort = index.finishRestore();
      while (!sort.step()) yield;
      const saving = new IndexSaving(mvcc, this.#leases, compaction, { isComplete: false });
      while (!saving.isDone) {
        for (const part of saving.step()) write(part);
        yield;
      }
    } finally {
      index.continueRestore();
    }
  }

  /** How far the keys that were read are compacted. A saved index may be ahead of the records. */
  get #counted(): Counted {
    return this.#loading?.counted ?? allCounted(this.#compactions[0]!);
  }

  /** The last finished and the last scheduled compaction according to the database; -1 for none. */
  get #compactions(): number[] {
    return [MetaKey.finishedCompactRev, MetaKey.scheduledCompactRev].map((key) => {
      const revision = this.#mvcc.records.get(Bucket.meta, key);
      return revision === undefined ? -1 : readRevision(revision).main;
    });
  }

  /**
   * Returns the job that follows the last record: sorts the keys, sets the revisions and attaches
   * leases.
   */
  finishing(leases: LeaseAttachments, leaseExists: (lease: bigint) => boolean): Job {
    const mvcc = this.#mvcc;
    const sort = mvcc.index.finishRestore();
    const slots = this.#leases.slots();
    return Job.of([
      () => sort.step(),
      () => {
        this.#setRevisions();
        return true;
      },
      () => {
        for (let left = ATTACHED_PER_STEP; left > 0; left--) {
          const { value: slot, done } = slots.next();
          if (done === true) return true;
          const lease = this.#leases.leaseOf(slot)?.id;
          if (lease === undefined) continue;
          if (leaseExists(lease)) leases.attach(slot, lease, 0);
          else this.#log.warn("a key refers to a lease that does not exist", { lease });
        }
        return false;
      },
    ]);
  }

  /** Checks that what `load` has loaded belongs to the records. @throws SavedIndexError */
  checkLoaded(): void {
    const loading = this.#loading;
    if (loading === undefined) return;
    this.#fromMain = loading.revision + 1;
    const { index } = this.#mvcc;
    const [finished, scheduled] = this.#compactions;
    if (loading.counted.revision < finished! || loading.counted.revision > scheduled!) {
      throw new SavedIndexError("it belongs to another compaction");
    }
    for (let n = 0; n < Math.min(SAMPLES, index.keyCount); n++) {
      this.#checkSlot(Math.floor((n * index.keyCount) / SAMPLES) % index.keyCount);
    }
  }

  #checkSlot(slot: number): void {
    const { records, index } = this.#mvcc;
    const { history } = index;
    if (!history.findNewest(slot)) return;
    if (records.findRecord(history.foundMain, history.foundSub)) {
      const { foundBytes, foundStart, foundEnd } = records;
      viewKeyValue(foundBytes, foundStart, foundEnd, this.#view);
      if (index.find(foundBytes, this.#view.keyStart, this.#view.keyEnd) === slot) return;
    }
    throw new SavedIndexError(`revision ${history.foundMain} has another key in the database`);
  }

  #setRevisions(): void {
    const mvcc = this.#mvcc;
    const [finished, scheduled] = this.#compactions as [number, number];
    mvcc.compactRevision = finished;
    mvcc.currentRevision = Math.max(mvcc.currentRevision, finished, scheduled);
    const counted = this.#counted;
    if (counted.revision > finished) this.unfinished.push(counted);
    if (scheduled > counted.revision)
      this.unfinished.push({ revision: scheduled, main: 0, sub: 0 });
  }

  #add(
    main: number,
    sub: number,
    tombstone: boolean,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): void {
    const view = this.#view;
    viewKeyValue(bytes, start, end, view);
    const record = this.#record;
    record.main = main;
    record.sub = sub;
    record.tombstone = tombstone;
    record.created = view.createRevision;
    record.version = view.version;
    const { index, space, checksums } = this.#mvcc;
    this.#mvcc.currentRevision = main;
    this.recordCount++;
    this.readBytes += end - start;
    if (this.#loading !== undefined) {
      const known = index.find(bytes, view.keyStart, view.keyEnd);
      if (known >= 0 && index.history.isPast(known, main, sub)) {
        space.passed(known, tombstone, end - start);
        return;
      }
    }
    const slot = index.restore(bytes, view.keyStart, view.keyEnd, record);
    if (slot >= space.slotCount) space.added(slot, index.keyOf(slot));
    space.restored(slot, tombstone, end - start);
    const checksum = recordChecksum(main, sub, tombstone, bytes, start, end);
    checksums.set(slot, tombstone ? 0 : checksum);
    this.recordsSum = (this.recordsSum + checksum) | 0;
    this.#leases.set(slot, view.lease);
  }
}

const BLOCK_BITS = 12;
const BLOCK_MASK = (1 << BLOCK_BITS) - 1;

/**
 * The id of a lease for each slot, in 8 bytes. A map would take as much as the attachments that are
 * made from it, and a start must not need more memory than the member did.
 */
class LeaseIds implements Attachments {
  /** Only blocks in which a key has had a lease exist. */
  readonly #blocks: (BigInt64Array | undefined)[] = [];

  get isAnyAttached(): boolean {
    return this.#blocks.length > 0;
  }

  /** 0 stands for no lease. */
  set(slot: number, id: bigint): void {
    const at = slot >>> BLOCK_BITS;
    if (id !== 0n) this.#blocks[at] ??= new BigInt64Array(BLOCK_MASK + 1);
    const block = this.#blocks[at];
    if (block !== undefined) block[slot & BLOCK_MASK] = id;
  }

  leaseOf(slot: number): { readonly id: bigint } | undefined {
    const id = this.#blocks[slot >>> BLOCK_BITS]?.[slot & BLOCK_MASK] ?? 0n;
    return id === 0n ? undefined : { id };
  }

  /** Yields all slots that may have a lease. */
  *slots(): Generator<number, void> {
    for (const [at, block] of this.#blocks.entries()) {
      for (let n = 0; n < (block?.length ?? 0); n++) yield (at << BLOCK_BITS) + n;
    }
  }
}
