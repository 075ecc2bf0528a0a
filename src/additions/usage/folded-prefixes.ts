// Finds the largest prefixes that have no node in the prefix tree (state/accounting).
//
// The tree folds a prefix while it is small, and cannot take it out of its parent when it grows,
// because it does not know the prefix's share of the parent's counters. Without this scan, one
// burst of directories would hide from `etcdctl du` whatever fills that parent in later years.
// The scan reads only the key index, in key order, so it sums one prefix at a time.

import { Heap } from "../../base/heap.ts";
import { STEP_US, type Steps } from "../../base/job.ts";
import { Column } from "../../state/accounting/prefix-tree.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import { CONTENT_COLUMNS, tombstoneRecordBytes } from "../../state/mvcc/space-usage.ts";

const MAX_PREFIXES = 20;
/** Each takes about 0.5 ms. */
const KEYS_PER_STEP = 1000;
const OLD_RECORDS_PER_STEP = 4000;

export interface FoldedPrefix {
  /** The prefix whose node counts these keys. */
  readonly parent: string;
  /** One level under `parent`. */
  readonly prefix: string;
  /** Indexed by `Column`, without the write counters. */
  readonly content: number[];
  largestBytes: number;
  largestKey: string;
}

/** Returns the prefixes, largest first. The sizes are approximate if the keys change meanwhile. */
export function* scanFoldedPrefixes({ index, spaceUsage }: Mvcc): Steps<FoldedPrefix[]> {
  const { tree } = spaceUsage;
  const { history } = index;
  const nodes = Array.from({ length: tree.nodeIdLimit }, (_, node) => node);
  if (!nodes.some((node) => tree.hasFoldedChildren(node))) return [];
  const largest = new LargestPrefixes();
  const slots = new Uint32Array(KEYS_PER_STEP);
  let oldRecordCount = 0;
  for (let from = ""; ; yield STEP_US) {
    const count = index.collect(from, undefined, slots, slots.length);
    if (count === 0) return largest.finish();
    from = `${index.keyOf(slots[count - 1]!)}\0`;
    const { compactCount } = index;
    for (const slot of slots.subarray(0, count)) {
      const node = spaceUsage.nodeOf(slot);
      if (!tree.hasFoldedChildren(node)) continue;
      const key = index.keyOf(slot);
      const folded = largest.prefixOf(key, () => tree.pathOf(node));
      if (folded === undefined) continue;
      countNewestRecord(folded, key, spaceUsage.sizeOf(slot));
      for (
        let next = history.firstNode(slot);
        next !== 0 && index.compactCount === compactCount;
      ) {
        next = history.readNode(next);
        countOldRecord(folded, key, history.foundSizeBytes);
        if (++oldRecordCount % OLD_RECORDS_PER_STEP === 0) yield STEP_US;
      }
      // If a compaction ran during a yield, it may have freed the rest of this key's history and
      // the remaining slots of this batch. Start a new batch after this key.
      if (index.compactCount !== compactCount) {
        from = `${key}\0`;
        break;
      }
    }
  }
}

/** `sizeBytes` is 0 for a tombstone. */
function countNewestRecord(folded: FoldedPrefix, key: string, sizeBytes: number): void {
  if (sizeBytes === 0) {
    countOldRecord(folded, key, sizeBytes);
    return;
  }
  folded.content[Column.Keys]!++;
  folded.content[Column.LiveBytes]! += sizeBytes;
  if (sizeBytes <= folded.largestBytes) return;
  folded.largestBytes = sizeBytes;
  folded.largestKey = key;
}

/** `sizeBytes` is 0 for a tombstone. */
function countOldRecord({ content }: FoldedPrefix, key: string, sizeBytes: number): void {
  content[Column.HistoryRecords]!++;
  content[Column.HistoryBytes]! += sizeBytes || tombstoneRecordBytes(key);
  if (sizeBytes === 0) content[Column.Tombstones]!++;
}

function bytesOf({ content }: FoldedPrefix): number {
  return content[Column.LiveBytes]! + content[Column.HistoryBytes]!;
}

/** Groups keys, which arrive in order, by prefix, and keeps the largest groups. */
class LargestPrefixes {
  readonly #heap = new Heap<FoldedPrefix>((a, b) => bytesOf(a) < bytesOf(b));
  #current: FoldedPrefix | undefined;

  /** Returns undefined if the key is directly under its parent. */
  prefixOf(key: string, parentOf: () => string): FoldedPrefix | undefined {
    if (this.#current !== undefined && key.startsWith(this.#current.prefix)) return this.#current;
    this.#rankCurrent();
    const parent = parentOf();
    const slash = key.indexOf("/", parent.length);
    if (slash < 0) return undefined;
    const content = new Array<number>(CONTENT_COLUMNS).fill(0);
    const prefix = key.slice(0, slash + 1);
    this.#current = { parent, prefix, content, largestBytes: 0, largestKey: "" };
    return this.#current;
  }

  finish(): FoldedPrefix[] {
    this.#rankCurrent();
    return Array.from({ length: this.#heap.size }, () => this.#heap.pop()!).reverse();
  }

  #rankCurrent(): void {
    if (this.#current !== undefined) this.#heap.push(this.#current);
    if (this.#heap.size > MAX_PREFIXES) this.#heap.pop();
    this.#current = undefined;
  }
}
