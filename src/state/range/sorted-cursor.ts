// Incrementally reads a range in any order other than ascending by key:
//
//   scan all keys ──(by VALUE: load their records)──► sort ─► load records into the result
//
// A small limit uses top-k selection instead of a full sort.

import { type Compare, IncrementalSort, StepBudget } from "../../base/incremental-sort.ts";
import type { Job } from "../../base/job.ts";
import { SortOrder, SortTarget } from "../../wire/generated/messages/rpc-kv.ts";
import { KeyValueView, viewKeyValue } from "../../wire/key-value.ts";
import type { RangeView } from "../../wire/kv-requests.ts";
import type { KeyHistory } from "../mvcc/key-history.ts";
import { KeyValueList } from "../mvcc/key-value-list.ts";
import type { Mvcc } from "../mvcc/mvcc.ts";
import type { RangeResult } from "./range.ts";
import { KeyScan, KeysOnlyEncoder, RecordLoader } from "./range-cursor.ts";

/** Keys whose records are loaded together. */
const CHUNK_KEYS = 256;
/** The cost of one sort step, expressed as the number of keys that could be visited instead. */
const SORT_COST = 512;

const recordView = new KeyValueView();

export class SortedCursor extends KeyScan {
  readonly #selection = new Selection();
  readonly #loader: RecordLoader;
  readonly #keysOnlyEncoder = new KeysOnlyEncoder();
  /** The loaded records, or null unless sorting by value. */
  readonly #values: ValueColumn | null;
  readonly #scratch = new KeyValueList();
  /**
   * The phases "values" and "heads" occur only in a sort by value. They load the values and compute
   * a short numeric sort key for each (its head, see `ValueColumn`).
   */
  #phase: "scan" | "values" | "heads" | "sort" | "output" = "scan";
  #sorter: IncrementalSort | TopKSelect | null = null;
  /** The next key to load in the phases "values" and "output". */
  #next = 0;
  #resultCount = 0;

  constructor(
    mvcc: Mvcc,
    bytes: Uint8Array,
    view: RangeView,
    result: RangeResult,
    newestRevision: number,
  ) {
    super(mvcc, bytes, view, result, newestRevision);
    this.#loader = new RecordLoader(mvcc);
    this.#values = view.sortTarget === SortTarget.VALUE ? new ValueColumn() : null;
  }

  /** The size of the records that the cursor holds in addition to the result. */
  get heldBytes(): number {
    return this.#values?.sizeBytes ?? 0;
  }

  /** Processes about `budget` keys. Returns true when the result is complete. */
  step(budget: number): boolean {
    let remainingBudget = budget;
    while (remainingBudget > 0) {
      if (this.#phase !== "output") remainingBudget = this.#prepare(remainingBudget);
      else if (this.#next < this.#resultCount || !this.#loader.isEmpty)
        remainingBudget = this.#output(remainingBudget);
      else {
        this.close();
        return true;
      }
    }
    this.pinRevision();
    return false;
  }

  protected override onKeySelected(slot: number, history: KeyHistory): void {
    const { foundMainRevision, foundSubRevision, foundCreateRevision, foundVersion } = history;
    const { sortTarget } = this.view;
    // The number to sort by.
    let rank = foundMainRevision;
    if (sortTarget === SortTarget.VERSION) rank = foundVersion;
    else if (sortTarget === SortTarget.CREATE) rank = foundCreateRevision;
    this.#selection.push(slot, foundMainRevision, foundSubRevision, rank);
  }

  #prepare(remainingBudget: number): number {
    switch (this.#phase) {
      case "scan":
        if (this.nextScanKey !== undefined) return remainingBudget - this.scan(remainingBudget);
        this.#phase = this.#values === null ? "sort" : "values";
        return remainingBudget;
      case "values":
        return this.#loadValues(remainingBudget);
      case "heads":
        if (this.#values!.makeHeads(SORT_COST)) this.#phase = "sort";
        return remainingBudget - SORT_COST;
      default:
        this.#sort();
        return remainingBudget - SORT_COST;
    }
  }

  #loadValues(budget: number): number {
    const selection = this.#selection;
    if (this.#loader.isEmpty) {
      if (this.#next === selection.count) {
        this.#next = 0;
        this.#phase = "heads";
        return budget;
      }
      const end = Math.min(selection.count, this.#next + CHUNK_KEYS);
      while (this.#next < end) this.#addToLoader(this.#next++);
    }
    const remainingBudget = this.#loader.step(budget);
    // A remaining budget of 0 means that some records are not loaded yet.
    if (remainingBudget === 0) return 0;
    this.#values!.append(this.#loader.kvs);
    this.#loader.clear();
    return remainingBudget;
  }

  #addToLoader(position: number): void {
    const selection = this.#selection;
    this.#loader.add(
      selection.slotAt(position),
      selection.mainAt(position),
      selection.subAt(position),
    );
  }

  #sort(): void {
    const { limit, sortTarget } = this.view;
    const { count } = this.#selection;
    this.#resultCount = limit > 0 ? Math.min(limit, count) : count;
    if (sortTarget !== SortTarget.KEY) {
      this.#sorter ??= this.#newSorter();
      if (!this.#sorter.step()) return;
    }
    this.result.more = this.#resultCount < count;
    this.#phase = "output";
  }

  #newSorter(): IncrementalSort | TopKSelect {
    const budget = new StepBudget();
    const selection = this.#selection;
    const values = this.#values;
    const ascending: Compare =
      values === null
        ? (a, b) => selection.rankAt(a) - selection.rankAt(b)
        : (a, b) => values.compare(a, b, budget);
    // The sort is stable, so ties stay in key order in both directions.
    const isDescending = this.view.sortOrder === SortOrder.DESCEND;
    const compare: Compare = isDescending ? (a, b) => ascending(b, a) : ascending;
    const usesTopK = this.#resultCount <= MAX_TOP_K && this.#resultCount < selection.count;
    if (usesTopK) return new TopKSelect(selection.count, this.#resultCount, compare, budget);
    return new IncrementalSort(selection.count, compare, budget);
  }

  /**
   * Maps an index in the response to the key's position in `#selection`. There is no sorter for
   * descending key order, which is simply the scan order reversed.
   */
  #positionOf(index: number): number {
    return this.#sorter === null ? this.#selection.count - 1 - index : this.#sorter.order[index]!;
  }

  #output(budget: number): number {
    if (this.#values !== null) return budget - this.#outputValue();
    if (this.view.keysOnly) return budget - this.#outputKey();
    if (this.#loader.isEmpty) {
      const end = Math.min(this.#resultCount, this.#next + CHUNK_KEYS);
      while (this.#next < end) this.#addToLoader(this.#positionOf(this.#next++));
    }
    const remainingBudget = this.#loader.step(budget);
    if (remainingBudget === 0) return 0;
    this.result.kvs.moveAllFrom(this.#loader.kvs);
    this.#loader.clear();
    return remainingBudget;
  }

  #outputKey(): number {
    const slot = this.#selection.slotAt(this.#positionOf(this.#next++));
    const { index } = this.mvcc;
    const { history } = index;
    history.find(slot, this.revision);
    const { foundCreateRevision, foundMainRevision, foundVersion } = history;
    this.#keysOnlyEncoder.push(
      this.result.kvs,
      index.keyOf(slot),
      foundCreateRevision,
      foundMainRevision,
      foundVersion,
    );
    return 1;
  }

  #outputValue(): number {
    const { kvs } = this.result;
    const position = this.#positionOf(this.#next++);
    if (!this.view.keysOnly) {
      this.#values!.copyTo(position, kvs);
      return 1;
    }
    const scratch = this.#scratch;
    scratch.clear();
    this.#values!.copyTo(position, scratch);
    const record = scratch.buffers[0]!;
    viewKeyValue(record, scratch.starts[0]!, scratch.ends[0]!, recordView);
    this.#keysOnlyEncoder.pushWithoutValue(kvs, record, recordView);
    return 1;
  }
}

// The keys to sort, possibly millions, stored as columns. Each column is split into blocks, because
// growing an array of a million elements blocks the event loop.

const BLOCK_BITS = 12;
const BLOCK_MASK = (1 << BLOCK_BITS) - 1;

interface KeyBlock {
  readonly slots: number[];
  readonly mainRevisions: number[];
  readonly subRevisions: number[];
  readonly ranks: number[];
}

class Selection {
  count = 0;
  readonly #blocks: KeyBlock[] = [];

  /**
   * Appends a key. `slot` is its ID in the key index, and `main` and `sub` are its revision. `rank`
   * is the number to sort by; a sort by value ignores it.
   */
  push(slot: number, main: number, sub: number, rank: number): void {
    const at = this.count++;
    if (at >>> BLOCK_BITS === this.#blocks.length) {
      this.#blocks.push({ slots: [], mainRevisions: [], subRevisions: [], ranks: [] });
    }
    const { slots, mainRevisions, subRevisions, ranks } = this.#blocks[at >>> BLOCK_BITS]!;
    slots.push(slot);
    mainRevisions.push(main);
    subRevisions.push(sub);
    ranks.push(rank);
  }

  slotAt(at: number): number {
    return this.#blocks[at >>> BLOCK_BITS]!.slots[at & BLOCK_MASK]!;
  }

  mainAt(at: number): number {
    return this.#blocks[at >>> BLOCK_BITS]!.mainRevisions[at & BLOCK_MASK]!;
  }

  subAt(at: number): number {
    return this.#blocks[at >>> BLOCK_BITS]!.subRevisions[at & BLOCK_MASK]!;
  }

  rankAt(at: number): number {
    return this.#blocks[at >>> BLOCK_BITS]!.ranks[at & BLOCK_MASK]!;
  }
}

// Incremental, stable top-k selection over the indexes 0 … n-1. It avoids sorting a million keys
// for a small limit.

/**
 * The largest k for top-k selection. It is limited because the candidates are sorted in one step.
 */
const MAX_TOP_K = 1000;

class TopKSelect implements Job {
  readonly #count: number;
  readonly #limit: number;
  readonly #compare: Compare;
  readonly #budget: StepBudget;
  /** The best `limit` indexes so far, sorted, followed by unsorted candidates. */
  #best: number[] = [];
  #isFull = false;
  #next = 0;

  constructor(count: number, limit: number, compare: Compare, budget: StepBudget) {
    this.#count = count;
    this.#limit = limit;
    this.#compare = compare;
    this.#budget = budget;
  }

  /** Up to `limit` indexes in order. Valid once `step` has returned true. */
  get order(): readonly number[] {
    return this.#best;
  }

  step(): boolean {
    const budget = this.#budget;
    budget.reset();
    for (; this.#next < this.#count; this.#next++) {
      if (budget.remaining-- <= 0) return false;
      const worst = this.#best[this.#limit - 1];
      if (this.#isFull && this.#compare(worst!, this.#next) <= 0) continue;
      this.#best.push(this.#next);
      if (this.#best.length === 2 * this.#limit) this.#keepBest();
    }
    this.#keepBest();
    return true;
  }

  #keepBest(): void {
    this.#best.sort(this.#compare);
    this.#isFull = this.#best.length >= this.#limit;
    if (this.#isFull) this.#best.length = this.#limit;
  }
}

// The records of a range that is sorted by value. To speed up comparisons, each value is
// abbreviated to a head: the six bytes after the prefix shared by all values, packed into an
// order-preserving number. Most comparisons need only the heads, which are contiguous in memory,
// whereas the values are scattered.

const HEAD_BYTES = 6;
/** The number of bytes that cost about as much to compare as one move in the sort. */
const BYTES_PER_COST_UNIT = 256;

interface ValueBlock {
  readonly records: Uint8Array[];
  readonly starts: number[];
  readonly ends: number[];
  /** Where the values begin and end in the records. */
  readonly valueStarts: number[];
  readonly valueEnds: number[];
}

class ValueColumn {
  count = 0;
  /** The size of all records. */
  sizeBytes = 0;
  /** The length of the common prefix of all values. */
  #commonPrefixLength = Number.POSITIVE_INFINITY;
  #heads = new Float64Array(0);
  #headCount = 0;
  readonly #blocks: ValueBlock[] = [];
  readonly #view = new KeyValueView();

  /** Appends the records. They are views, so they pin their pages in memory. */
  append({ buffers, starts, ends, count }: KeyValueList): void {
    for (let at = 0; at < count; at++) this.#push(buffers[at]!, starts[at]!, ends[at]!);
  }

  /** Computes up to `maxCount` heads, after all records are appended. Returns true when done. */
  makeHeads(maxCount: number): boolean {
    if (this.#headCount === 0) this.#heads = new Float64Array(this.count);
    const end = Math.min(this.count, this.#headCount + maxCount);
    for (; this.#headCount < end; this.#headCount++) {
      this.#heads[this.#headCount] = this.#headOf(this.#headCount);
    }
    return end === this.count;
  }

  compare(a: number, b: number, budget: StepBudget): number {
    return this.#heads[a]! - this.#heads[b]! || this.#compareRest(a, b, budget);
  }

  /** Appends record `at` to `target`. */
  copyTo(at: number, target: KeyValueList): void {
    const { records, starts, ends } = this.#blocks[at >>> BLOCK_BITS]!;
    const index = at & BLOCK_MASK;
    target.push(records[index]!, starts[index]!, ends[index]!);
  }

  #push(record: Uint8Array, start: number, end: number): void {
    const view = this.#view;
    viewKeyValue(record, start, end, view);
    const { valueStart, valueEnd } = view;
    if (this.count > 0)
      this.#commonPrefixLength = this.#sharedWithFirst(record, valueStart, valueEnd);
    else this.#commonPrefixLength = valueEnd - valueStart;
    this.sizeBytes += end - start;
    const at = this.count++;
    if (at >>> BLOCK_BITS === this.#blocks.length) {
      this.#blocks.push({ records: [], starts: [], ends: [], valueStarts: [], valueEnds: [] });
    }
    const block = this.#blocks[at >>> BLOCK_BITS]!;
    block.records.push(record);
    block.starts.push(start);
    block.ends.push(end);
    block.valueStarts.push(valueStart);
    block.valueEnds.push(valueEnd);
  }

  #sharedWithFirst(record: Uint8Array, valueStart: number, valueEnd: number): number {
    const { records, valueStarts } = this.#blocks[0]!;
    const first = records[0]!;
    const firstStart = valueStarts[0]!;
    const length = Math.min(this.#commonPrefixLength, valueEnd - valueStart);
    let shared = 0;
    while (shared < length && first[firstStart + shared] === record[valueStart + shared]) shared++;
    return shared;
  }

  #headOf(at: number): number {
    const { records, valueStarts, valueEnds } = this.#blocks[at >>> BLOCK_BITS]!;
    const index = at & BLOCK_MASK;
    const record = records[index]!;
    const start = valueStarts[index]! + this.#commonPrefixLength;
    let head = 0;
    for (let i = start; i < start + HEAD_BYTES; i++) {
      head = head * 256 + (i < valueEnds[index]! ? record[i]! : 0);
    }
    return head;
  }

  /**
   * Compares two values whose heads are equal. It includes the bytes of the heads again, because a
   * short value's head is padded with zeros, which look the same as real zero bytes.
   */
  #compareRest(a: number, b: number, budget: StepBudget): number {
    const restA = this.#restOf(a);
    const restB = this.#restOf(b);
    budget.remaining -= Math.floor(Math.min(restA.length, restB.length) / BYTES_PER_COST_UNIT);
    return Buffer.compare(restA, restB);
  }

  #restOf(at: number): Uint8Array {
    const { records, valueStarts, valueEnds } = this.#blocks[at >>> BLOCK_BITS]!;
    const index = at & BLOCK_MASK;
    return records[index]!.subarray(
      valueStarts[index]! + this.#commonPrefixLength,
      valueEnds[index]!,
    );
  }
}
