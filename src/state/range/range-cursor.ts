// Building blocks for multi-key reads: RangeRequest option handling, the index scan, the record
// loader, and the cursor for key order. A read runs in steps of bounded work, so that it does not
// block the event loop. See range.ts for an overview.

import { SortOrder, SortTarget } from "../../wire/generated/messages/rpc-kv.ts";
import { KeyValueView, viewKeyValue, writeKeyValueOf } from "../../wire/key-value.ts";
import type { RangeView } from "../../wire/kv-requests.ts";
import { checksumOfFound } from "../mvcc/found-record.ts";
import type { KeyHistory } from "../mvcc/key-history.ts";
import { KeyValueList } from "../mvcc/key-value-list.ts";
import { keyRangeOf, type Mvcc } from "../mvcc/mvcc.ts";
import type { Pin } from "../mvcc/pins.ts";
import type { RangeResult } from "./range.ts";

export interface ReadView extends RangeView {
  /** Set for a read in mid-transaction: the number of changes in `revision` that it sees. */
  endSub?: number | undefined;
}

/**
 * Reports whether a read at `revision` sees exactly the keys that are live now. Only then can it
 * use the index's counts of live keys, and skip deleted keys without visiting them.
 */
export function seesLiveKeys(mvcc: Mvcc, revision: number, { endSub }: ReadView): boolean {
  // The counts are inconsistent while a write transaction is paused between steps.
  return revision === mvcc.readRevision && !mvcc.isTxnPaused && endSub === undefined;
}

/**
 * The fewest keys that a scan looks up at a time if some may be deleted. Each lookup seeks in the
 * index, which costs as much as visiting dozens of keys.
 */
export const MIN_KEYS_PER_SEEK = 64;

/** Reports whether a key with these revisions passes the filters. */
export function passesFilters(
  filter: RangeFilter,
  modRevision: number,
  createRevision: number,
): boolean {
  return (
    (filter.minModRevision === 0 || modRevision >= filter.minModRevision) &&
    (filter.maxModRevision === 0 || modRevision <= filter.maxModRevision) &&
    (filter.minCreateRevision === 0 || createRevision >= filter.minCreateRevision) &&
    (filter.maxCreateRevision === 0 || createRevision <= filter.maxCreateRevision)
  );
}

type RangeFilter = Pick<
  RangeView,
  "minModRevision" | "maxModRevision" | "minCreateRevision" | "maxCreateRevision"
>;

/**
 * Reports whether the result is in ascending key order. A sort target other than KEY causes sorting
 * even if the sort order is NONE.
 */
export function isKeyOrder(view: RangeView): boolean {
  return view.sortTarget === SortTarget.KEY && view.sortOrder !== SortOrder.DESCEND;
}

/**
 * Returns the number of keys that a scan must select. It is normally the limit plus one, to
 * determine `more`. A result that is not in key order needs all keys, with one exception: as in
 * etcd, a request with sort order NONE and no filters is limited first and sorted afterward.
 */
function scanLimitOf(view: RangeView): number {
  if (view.limit <= 0) return Number.POSITIVE_INFINITY;
  if (isKeyOrder(view)) return view.limit + 1;
  const isFiltered =
    view.minModRevision !== 0 ||
    view.maxModRevision !== 0 ||
    view.minCreateRevision !== 0 ||
    view.maxCreateRevision !== 0;
  const isAllNeeded = view.sortOrder !== SortOrder.NONE || isFiltered;
  return isAllNeeded ? Number.POSITIVE_INFINITY : view.limit + 1;
}

// `KeyScan` is an incremental, index-only scan of a range at one revision. It applies the limit and
// the filters and counts the keys in the range. Subclasses handle each selected key.

/**
 * Scratch space for slots (the numeric IDs of keys in the key index). It is used only within a
 * step, so all scans share it.
 */
const slotScratch = new Uint32Array(1024);
/**
 * Work is budgeted in units of one visited key. Walking this many nodes of a key's revision history
 * costs about one unit.
 */
export const NODES_PER_COST_UNIT = 64;

export abstract class KeyScan {
  protected readonly mvcc: Mvcc;
  protected readonly view: Readonly<ReadView>;
  readonly result: RangeResult;
  protected readonly revision: number;
  /** The next key to scan, or undefined once the scan is complete. */
  protected nextScanKey: string | undefined;
  readonly #to: string | undefined;
  /** The number of keys to select, or Infinity for all. */
  readonly #scanLimit: number;
  /**
   * True if the number of keys in the range is known in advance, so the scan may stop at the limit.
   */
  readonly #isTotalKnown: boolean;
  readonly #isKeyOrder: boolean;
  #selectedCount = 0;
  #pin: Pin | undefined;
  /** The estimated cost of loading the keys selected in this step. Subclasses add to it. */
  protected loadCost = 0;

  /**
   * The caller must have checked the revision with `Mvcc.revisionError`. `newestRevision` is the
   * newest revision that the read may see.
   */
  constructor(
    mvcc: Mvcc,
    bytes: Uint8Array,
    view: ReadView,
    result: RangeResult,
    newestRevision: number,
  ) {
    this.mvcc = mvcc;
    this.view = { ...view };
    this.result = result;
    result.clear();
    mvcc.metrics.ranges.value++;
    result.revision = newestRevision;
    this.revision = view.revision > 0 ? view.revision : newestRevision;
    const { from, to } = keyRangeOf(bytes, view);
    this.#to = to;
    this.#scanLimit = scanLimitOf(view);
    this.#isKeyOrder = isKeyOrder(view);
    this.#isTotalKnown = seesLiveKeys(mvcc, this.revision, view);
    if (this.#isTotalKnown) result.total = mvcc.index.countLive(from, this.#to);
    this.nextScanKey = this.#isTotalKnown && view.countOnly ? undefined : from;
  }

  /** Handles a selected key. The `found*` fields of `history` describe the key as of `revision`. */
  protected abstract onKeySelected(slot: number, history: KeyHistory): void;

  /** Visits up to `budget` keys. Returns the budget used. */
  protected scan(budget: number): number {
    const { index } = this.mvcc;
    const { history } = index;
    const { view, result } = this;
    const wanted = this.#isTotalKnown
      ? this.#scanLimit - this.#selectedCount
      : Number.POSITIVE_INFINITY;
    const isLive = seesLiveKeys(this.mvcc, this.revision, view);
    const limit = Math.min(
      slotScratch.length,
      Math.max(wanted, isLive ? 1 : MIN_KEYS_PER_SEEK),
      budget,
    );
    const count = isLive
      ? index.collectLive(this.nextScanKey!, this.#to, slotScratch, limit)
      : index.collect(this.nextScanKey!, this.#to, slotScratch, limit);
    let walked = 0;
    let at = 0;
    this.loadCost = 0;
    for (; at < count && this.loadCost < budget && walked < NODES_PER_COST_UNIT * budget; at++) {
      const slot = slotScratch[at]!;
      const exists = history.find(slot, this.revision, view.endSub);
      walked += history.visitedNodeCount;
      if (!exists) continue;
      if (!this.#isTotalKnown) result.total++;
      if (view.countOnly || this.#selectedCount >= this.#scanLimit) continue;
      if (!passesFilters(view, history.foundMainRevision, history.foundCreateRevision)) continue;
      this.#selectedCount++;
      if (this.#isKeyOrder && view.limit > 0 && this.#selectedCount > view.limit)
        result.more = true;
      else this.onKeySelected(slot, history);
    }
    const isEnough = this.#isTotalKnown && this.#selectedCount >= this.#scanLimit;
    if (isEnough || (at === count && count < limit)) this.nextScanKey = undefined;
    else this.nextScanKey = `${index.keyOf(slotScratch[at - 1]!)}\0`;
    return 1 + at + Math.floor(walked / NODES_PER_COST_UNIT);
  }

  /** Protects the records of the revision from compaction until `close`. */
  protected pinRevision(): void {
    this.#pin ??= this.mvcc.pins.acquire(this.revision);
  }

  /** Releases the pinned revision. No further steps are allowed. */
  close(): void {
    this.#pin?.release();
  }
}

// `KeysOnlyEncoder` encodes the KeyValues of keys-only responses. Such responses omit the values,
// so they cannot reuse the stored records.

/** The minimum size of every chunk but the first, which is smaller to suit short responses. */
const CHUNK_BYTES = 16 * 1024;
const FIRST_CHUNK_BYTES = 512;
/** An upper bound on the tags, lengths and numbers of a KeyValue without a value. */
const OVERHEAD_BYTES = 64;
/** Scratch space, which is used only within a call. */
const recordView = new KeyValueView();

export class KeysOnlyEncoder {
  #bytes = new Uint8Array(0);
  #at = 0;

  /**
   * Appends the KeyValue of a record without reading the record. Returns false if its lease is not
   * in memory. The caller must then load the record, and call `pushLoaded`.
   */
  tryPushFromMemory(
    kvs: KeyValueList,
    mvcc: Mvcc,
    slot: number,
    main: number,
    sub: number,
  ): boolean {
    const lease = mvcc.leaseInMemory(slot, main, sub);
    if (lease === undefined) return false;
    const { history } = mvcc.index;
    history.findNewest(slot);
    const { foundCreateRevision, foundVersion } = history;
    const keyLength = mvcc.index.keyLengthOf(slot);
    const key = mvcc.index.borrowKey(slot);
    const start = this.#reserve(keyLength + OVERHEAD_BYTES);
    const target = this.#bytes;
    // biome-ignore format: twelve arguments are easier to read on two lines
    this.#at = writeKeyValueOf(
      target, start, key, 0, keyLength, foundCreateRevision, main, foundVersion,
      key, /* valueStart */ 0, /* valueEnd */ 0, lease,
    );
    kvs.push(target, start, this.#at);
    return true;
  }

  /** Appends the KeyValue of the record that was loaded last, without its value. */
  pushLoaded(kvs: KeyValueList, { records }: Mvcc): void {
    const record = records.foundBytes;
    const view = recordView;
    viewKeyValue(record, records.foundStart, records.foundEnd, view);
    const start = this.#reserve(view.keyEnd - view.keyStart + OVERHEAD_BYTES);
    const target = this.#bytes;
    // biome-ignore format: twelve arguments are easier to read on two lines
    this.#at = writeKeyValueOf(
      target, start, record, view.keyStart, view.keyEnd, view.createRevision, view.modRevision,
      view.version, record, /* valueStart */ 0, /* valueEnd */ 0, view.lease,
    );
    kvs.push(target, start, this.#at);
  }

  #reserve(size: number): number {
    if (this.#at + size > this.#bytes.length) {
      const chunkBytes = this.#bytes.length === 0 ? FIRST_CHUNK_BYTES : CHUNK_BYTES;
      this.#bytes = new Uint8Array(Math.max(chunkBytes, size));
      this.#at = 0;
    }
    return this.#at;
  }
}

// `RecordLoader` loads a batch of records in revision order, for page locality, and returns them in
// the order in which they were added. It can pause after any record, because values may be large.

/** The number of value bytes that cost about as much to read as visiting one key. */
export const BYTES_PER_COST_UNIT = 1024;
/** Smaller batches are not worth sorting. */
const MIN_SORTED_BATCH = 64;

class RecordLoader {
  /** The KeyValues; complete once all are loaded. */
  readonly kvs: KeyValueList = new KeyValueList();
  readonly #mvcc: Mvcc;
  readonly #keysOnlyEncoder: KeysOnlyEncoder | null;
  readonly #slots: number[] = [];
  readonly #mainRevisions: number[] = [];
  readonly #subRevisions: number[] = [];
  readonly #checksums: number[] = [];
  #count = 0;
  /**
   * Positions in the arrays above, sorted by revision. If undefined, records are loaded in the
   * order in which they were added.
   */
  #loadOrder: number[] | undefined;
  #next = 0;

  constructor(mvcc: Mvcc, { keysOnly }: RangeView) {
    this.#keysOnlyEncoder = keysOnly ? new KeysOnlyEncoder() : null;
    this.#mvcc = mvcc;
  }

  get isEmpty(): boolean {
    return this.#count === 0;
  }

  /** Adds a record, which must exist. */
  add(slot: number, main: number, sub: number, checksum: number): void {
    this.#slots[this.#count] = slot;
    this.#checksums[this.#count] = checksum;
    this.#mainRevisions[this.#count] = main;
    this.#subRevisions[this.#count++] = sub;
  }

  clear(): void {
    this.#count = this.#next = 0;
    this.#loadOrder = undefined;
    this.kvs.clear();
  }

  /**
   * Loads records until `budget` is exhausted or a record is not in the page cache. With an
   * infinite budget, this method waits for the disk instead of stopping. Returns the remaining
   * budget, which is 0 if and only if some records are not loaded yet.
   */
  step(budget: number): number {
    if (budget === Number.POSITIVE_INFINITY) return this.#load(budget);
    let remainingBudget = 0;
    this.#mvcc.records.tryNonBlocking(() => {
      remainingBudget = this.#load(budget);
    });
    return remainingBudget;
  }

  #load(budget: number): number {
    const count = this.#count;
    const encoder = this.#keysOnlyEncoder;
    // A keys-only range reads few records, and its encoder can only append.
    if (encoder === null && this.#next === 0 && count >= MIN_SORTED_BATCH)
      this.#loadOrder = this.#positionsByRevision();
    const { records } = this.#mvcc;
    let remainingBudget = budget;
    while (this.#next < count) {
      if (remainingBudget <= 0) return 0;
      const at = this.#loadOrder?.[this.#next] ?? this.#next;
      const main = this.#mainRevisions[at]!;
      const sub = this.#subRevisions[at]!;
      if (encoder?.tryPushFromMemory(this.kvs, this.#mvcc, this.#slots[at]!, main, sub)) {
        // Do not charge the budget, because no record was read and the scan has counted this key.
        this.#next++;
        continue;
      }
      this.#mvcc.loadRecord(main, sub, this.#checksums[at]!);
      this.#next++;
      const { foundBytes, foundStart, foundEnd } = records;
      if (encoder === null) this.kvs.put(at, foundBytes, foundStart, foundEnd);
      else encoder.pushLoaded(this.kvs, this.#mvcc);
      remainingBudget -= 1 + Math.floor((foundEnd - foundStart) / BYTES_PER_COST_UNIT);
    }
    return Math.max(1, remainingBudget);
  }

  /** Returns the positions sorted by revision, or undefined if they are already in that order. */
  #positionsByRevision(): number[] | undefined {
    const mainRevisions = this.#mainRevisions;
    const subRevisions = this.#subRevisions;
    let isSorted = true;
    const positions: number[] = [];
    for (let at = 0; at < this.#count; at++) {
      positions.push(at);
      if (at > 0 && mainRevisions[at]! < mainRevisions[at - 1]!) isSorted = false;
    }
    if (isSorted) return undefined;
    return positions.sort(
      (a, b) => mainRevisions[a]! - mainRevisions[b]! || subRevisions[a]! - subRevisions[b]!,
    );
  }
}

// `RangeCursor` reads a range in key order, alternating between scanning the index and loading
// records. Between steps, it pins its revision against compaction.

export class RangeCursor extends KeyScan {
  readonly #loader: RecordLoader;

  constructor(
    mvcc: Mvcc,
    bytes: Uint8Array,
    view: RangeView,
    result: RangeResult,
    newestRevision: number,
  ) {
    super(mvcc, bytes, view, result, newestRevision);
    this.#loader = new RecordLoader(mvcc, view);
  }

  /** See `RangeReader.step`. */
  step(budget: number): boolean {
    let remainingBudget = budget;
    while (remainingBudget > 0) {
      if (!this.#loader.isEmpty) {
        remainingBudget = this.#load(remainingBudget);
      } else if (this.nextScanKey !== undefined) {
        remainingBudget -= this.scan(remainingBudget);
      } else {
        this.close();
        return true;
      }
    }
    if (this.#loader.isEmpty && this.nextScanKey === undefined) {
      this.close();
      return true;
    }
    this.pinRevision();
    return false;
  }

  protected override onKeySelected(slot: number, history: KeyHistory): void {
    const { foundMainRevision, foundSubRevision } = history;
    this.#loader.add(slot, foundMainRevision, foundSubRevision, checksumOfFound(this.mvcc, slot));
    // Sizes are known only for each key's newest record, so older records add no load cost.
    if (!this.view.keysOnly && history.isFoundNewest)
      this.loadCost += this.mvcc.spaceUsage.sizeOf(slot) / BYTES_PER_COST_UNIT;
  }

  #load(budget: number): number {
    const remainingBudget = this.#loader.step(budget);
    if (remainingBudget === 0) return 0;
    this.result.kvs.moveAllFrom(this.#loader.kvs);
    this.#loader.clear();
    return remainingBudget;
  }
}
