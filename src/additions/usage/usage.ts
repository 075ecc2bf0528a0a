// Analyzes what fills the store: totals per prefix (`etcdctl du`), the largest and most frequently
// written keys, and known wasteful usage patterns.

import { percentOf } from "../../base/english.ts";
import { Heap } from "../../base/heap.ts";
import { humanSize, percent } from "../../base/human-size.ts";
import type { Steps } from "../../base/job.ts";
import { KUBERNETES_PREFIX } from "../../base/kubernetes-prefix.ts";
import { pushAll } from "../../base/lists.ts";
import { breakDown, LARGEST_PREFIX_COUNT } from "../../base/prefix-breakdown.ts";
import {
  COLUMN_COUNT,
  Column,
  MAX_PREFIX_NODES,
  ROOT,
} from "../../state/accounting/prefix-tree.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { SpaceUsage } from "../../state/mvcc/space-usage.ts";
import { type FoldedPrefix, scanFoldedPrefixes } from "./folded-prefixes.ts";

export interface PrefixRow {
  /** The node that counts the keys directly under the prefix. */
  readonly node: number;
  readonly prefix: string;
  /** Levels below the requested prefix. */
  readonly depth: number;
  /** The usage counters (keys, bytes, writes and so on) of this prefix, indexed by `Column`. */
  readonly sums: number[];
  largestBytes: number;
  largestKey: string;
  /** True if some prefixes under this one are counted in their parent and have no row. */
  isTruncated: boolean;
}

/**
 * Returns the rows of `prefix` and up to `maxDepth` levels under it, in preorder. A row's sums
 * include all keys under its prefix, at any depth. Returns undefined if `prefix` has no node in the
 * prefix tree, and `scan` has not found it either.
 */
export function prefixRows(
  space: SpaceUsage,
  prefix: string,
  maxDepth: number,
  scan: TopKeysScan | undefined,
): PrefixRow[] | undefined {
  const node = prefix === "" ? ROOT : space.tree.findExact(prefix);
  if (node === undefined) {
    const parent = space.tree.find(prefix);
    const parentRow = newRow(space, parent, space.tree.pathOf(parent), /* depth */ -1, scan);
    const row = foldedRows(parentRow, scan).find((folded) => folded.prefix === prefix);
    return row === undefined ? undefined : [row];
  }
  const rows: PrefixRow[] = [];
  const visit = (row: PrefixRow): void => {
    if (row.depth <= maxDepth) rows.push(row);
    if (row.depth < maxDepth) pushAll(rows, foldedRows(row, scan));
    for (const child of space.tree.childrenOf(row.node)) {
      const path = row.prefix + space.tree.nameOf(child);
      const childRow = newRow(space, child, path, row.depth + 1, scan);
      visit(childRow);
      addTo(row, childRow);
    }
  };
  visit(newRow(space, node, prefix, 0, scan));
  // Some prefixes have a node even if they have never had a key. Omit those empty rows.
  return rows.filter(({ depth, sums }) => depth === 0 || sums.some((sum) => sum > 0));
}

/** Returns a row that counts only the keys directly in the node, not those in its children. */
function newRow(
  { tree }: SpaceUsage,
  node: number,
  prefix: string,
  depth: number,
  scan: TopKeysScan | undefined,
): PrefixRow {
  // A typed array of this size is allocated outside the heap, which is slow for thousands of rows.
  const sums: number[] = [];
  for (let i = 0; i < COLUMN_COUNT; i++) sums.push(tree.counters[node * COLUMN_COUNT + i]!);
  return {
    node,
    prefix,
    depth,
    sums,
    largestBytes: scan?.largestBytes[node] ?? 0,
    largestKey: scan?.largestKeyOf(node) ?? "",
    // A folded child is a prefix that has no node of its own and is counted in its parent.
    isTruncated: tree.hasFoldedChildren(node),
  };
}

/**
 * Returns rows for the largest prefixes that are folded into `parent`, which must come from
 * `newRow`. The scan may be minutes old, so their sums are capped at what the parent has now.
 */
function foldedRows(parent: PrefixRow, scan: TopKeysScan | undefined): PrefixRow[] {
  if (scan === undefined || !parent.isTruncated) return [];
  const remaining = parent.sums.slice();
  const children = scan.foldedPrefixes.filter((folded) => folded.parent === parent.prefix);
  return children.map(({ prefix, content, largestBytes, largestKey }) => {
    const sums = remaining.map((sum, column) => Math.min(sum, content[column] ?? 0));
    for (const [column, sum] of sums.entries()) remaining[column]! -= sum;
    return { ...parent, prefix, depth: parent.depth + 1, sums, largestBytes, largestKey };
  });
}

function addTo(row: PrefixRow, childRow: PrefixRow): void {
  for (let i = 0; i < COLUMN_COUNT; i++) row.sums[i]! += childRow.sums[i]!;
  row.isTruncated ||= childRow.isTruncated;
  if (childRow.largestBytes <= row.largestBytes) return;
  row.largestBytes = childRow.largestBytes;
  row.largestKey = childRow.largestKey;
}

/**
 * Lists the prefixes with the most live data or history, largest first, for example
 * "/registry/pods/ (120 MB), /jobs/ (3.0 MB)".
 */
export function largestPrefixesText(
  space: SpaceUsage,
  column: typeof Column.LiveBytes | typeof Column.HistoryBytes,
): string {
  const bytesOf = ({ sums }: PrefixRow): number => sums[column]!;
  const rows = prefixRows(space, "", Number.POSITIVE_INFINITY, undefined)!;
  const parts = breakDown(rows, bytesOf, ({ prefix }) => prefix === "/").map((row) => ({
    name: row.prefix,
    bytes: bytesOf(row),
  }));
  const restBytes = parts.reduce((rest, { bytes }) => rest - bytes, bytesOf(rows[0]!));
  return [...parts, { name: "(other keys)", bytes: restBytes }]
    .sort((a, b) => b.bytes - a.bytes)
    .slice(0, LARGEST_PREFIX_COUNT)
    .filter(({ bytes }) => bytes > 0)
    .map(({ name, bytes }) => `${name} (${humanSize(bytes)})`)
    .join(", ");
}

export function hasKubernetesKeys({ tree }: SpaceUsage): boolean {
  return tree.findExact(KUBERNETES_PREFIX) !== undefined;
}

// `TopKeysScan` scans all keys for the largest values, overall and per prefix, for the most
// frequently written keys, and for the key with the largest history. Maintaining these statistics
// incrementally would slow down every put. A scan of a million keys takes a few milliseconds, is
// split into short steps, and runs only on request.

/** Length of the lists of largest and most frequently written keys. */
const TOP_KEY_COUNT = 20;
/** The cost of scanning one key with a cold CPU cache. */
const KEY_COST_US = 0.1;
const KEYS_PER_YIELD = 1000;
/**
 * Keys are ranked by their writes per revision since their creation, because by version alone the
 * oldest keys would always lead. A minimum age keeps a key that was just created from leading.
 */
const MIN_AGE_REVISIONS = 10_000;

export interface ScannedKey {
  readonly key: string;
  readonly bytes: number;
  readonly version: number;
  readonly createRevision: number;
  readonly modRevision: number;
}

/**
 * One key's history is worth reporting if it has this many records and bytes, and this share of all
 * history. A single deleted value or a few updates do not indicate a runaway client.
 */
const MIN_KEY_HISTORY_RECORDS = 10;
const MIN_KEY_HISTORY_BYTES = 1_000_000;
const MIN_KEY_HISTORY_SHARE = 0.1;

/** The old values of one key. */
export interface KeyHistorySize {
  readonly key: string;
  readonly records: number;
  readonly bytes: number;
  /** The fraction of all history that they make up. */
  readonly share: number;
}

/** Returns a phrase such as "12 MB in 60 old values, 95% of all history". */
export function keyHistoryText({ records, bytes, share }: KeyHistorySize): string {
  return `${humanSize(bytes)} in ${formatCount(records)} old values, ${percentOf(share, 1)} of all history`;
}

/**
 * Returns the key with the most history, if that is worth reporting. Counting writes would miss it,
 * because a few hundred writes of a large value can fill the quota.
 */
function* findLargestHistory({ index, spaceUsage }: Mvcc): Steps<KeyHistorySize | undefined> {
  const { history } = index;
  let largest: KeyHistorySize | undefined;
  let visitedCount = 0;
  for (let slot = 0; slot < spaceUsage.slotCount; slot++) {
    if (++visitedCount % KEYS_PER_YIELD === 0) yield KEYS_PER_YIELD * KEY_COST_US;
    if (!history.isCompactable(slot)) continue;
    const { compactCount } = index;
    const totalBytes = spaceUsage.historyBytes;
    let key: string | undefined;
    let records = 0;
    let bytes = 0;
    // A compaction during a yield may free the rest of the key's history, and even its slot.
    for (let node = history.firstNode(slot); node !== 0 && index.compactCount === compactCount; ) {
      node = history.readNode(node);
      bytes += history.foundSizeBytes;
      if (++records === MIN_KEY_HISTORY_RECORDS) key = index.keyOf(slot);
      if (++visitedCount % KEYS_PER_YIELD === 0) yield KEYS_PER_YIELD * KEY_COST_US;
    }
    const minBytes = Math.max(MIN_KEY_HISTORY_BYTES, MIN_KEY_HISTORY_SHARE * totalBytes);
    if (key !== undefined && bytes >= Math.max(minBytes, largest?.bytes ?? 0))
      largest = { key, records, bytes, share: Math.min(1, bytes / totalBytes) };
  }
  return largest;
}

interface Candidate {
  /** The integer that identifies the key in the key index. */
  readonly slot: number;
  /** The number by which keys are ranked: the size or the write frequency. */
  readonly weight: number;
}

export class TopKeysScan {
  /** Indexed by prefix tree node: the size of the largest value directly in that node. */
  readonly largestBytes: Uint32Array = new Uint32Array(MAX_PREFIX_NODES);
  foldedPrefixes: readonly FoldedPrefix[] = [];
  largestHistory: KeyHistorySize | undefined;
  readonly #largestSlot = new Uint32Array(MAX_PREFIX_NODES);
  readonly #mvcc: Mvcc;
  readonly #largest = new Heap<Candidate>((a, b) => a.weight < b.weight);
  readonly #mostWritten = new Heap<Candidate>((a, b) => a.weight < b.weight);

  constructor(mvcc: Mvcc) {
    this.#mvcc = mvcc;
  }

  /** Scans all keys. The other methods return the result afterward. */
  *run(): Steps {
    this.foldedPrefixes = yield* scanFoldedPrefixes(this.#mvcc);
    this.largestHistory = yield* findLargestHistory(this.#mvcc);
    for (let next = 0; next < this.#mvcc.spaceUsage.slotCount; ) {
      const end = Math.min(this.#mvcc.spaceUsage.slotCount, next + KEYS_PER_YIELD);
      this.#scanSlots(next, end);
      yield (end - next) * KEY_COST_US;
      next = end;
    }
  }

  #scanSlots(start: number, end: number): void {
    const { spaceUsage, index, currentRevision } = this.#mvcc;
    for (let slot = start; slot < end; slot++) {
      const bytes = spaceUsage.sizeOf(slot);
      if (bytes === 0) continue;
      const node = spaceUsage.nodeOf(slot);
      if (bytes > this.largestBytes[node]!) {
        this.largestBytes[node] = bytes;
        this.#largestSlot[node] = slot;
      }
      offer(this.#largest, slot, bytes);
      if (index.history.findNewest(slot)) {
        const { foundVersion, foundCreateRevision } = index.history;
        const ageRevisions = currentRevision - foundCreateRevision;
        offer(this.#mostWritten, slot, foundVersion / Math.max(MIN_AGE_REVISIONS, ageRevisions));
      }
    }
  }

  /** Returns the keys with the largest values, largest first. */
  largest(): ScannedKey[] {
    return this.#resolve(this.#largest);
  }

  mostWritten(): ScannedKey[] {
    return this.#resolve(this.#mostWritten);
  }

  largestKeyOf(node: number): string {
    const slot = this.#largestSlot[node]!;
    return this.largestBytes[node] === 0 ? "" : this.#mvcc.index.keyOf(slot);
  }

  #resolve(heap: Heap<Candidate>): ScannedKey[] {
    const { spaceUsage, index } = this.#mvcc;
    const result: ScannedKey[] = [];
    for (const candidate of sortedCandidates(heap)) {
      const { slot } = candidate;
      // The key may have been deleted after the scan passed it.
      if (spaceUsage.sizeOf(slot) === 0 || !index.history.findNewest(slot)) continue;
      const { foundVersion, foundCreateRevision, foundMainRevision } = index.history;
      result.push({
        key: index.keyOf(slot),
        bytes: spaceUsage.sizeOf(slot),
        version: foundVersion,
        createRevision: foundCreateRevision,
        modRevision: foundMainRevision,
      });
    }
    return result;
  }
}

function offer(heap: Heap<Candidate>, slot: number, weight: number): void {
  if (heap.size === TOP_KEY_COUNT) {
    if (weight <= heap.peek()!.weight) return;
    heap.pop();
  }
  heap.push({ slot, weight });
}

/** Returns the candidates by descending weight, leaving the heap's contents unchanged. */
function sortedCandidates(heap: Heap<Candidate>): Candidate[] {
  const result: Candidate[] = [];
  for (let candidate = heap.pop(); candidate !== undefined; candidate = heap.pop())
    result.push(candidate);
  for (const candidate of result) heap.push(candidate);
  return result.reverse();
}

// Detects common usage patterns that fill a store:
//
//   rewritten-key      one key is rewritten constantly, and its history fills the store
//                      (for example by Patroni, the PostgreSQL failover manager)
//   polled-lock        `prefix/leaseid` keys are created and deleted rapidly (TryLock in a loop)
//   empty-leases       many leases have no keys
//   unexpired-events   keys are created without a lease and are never updated or deleted

interface Finding {
  readonly pattern: "rewritten-key" | "polled-lock" | "empty-leases" | "unexpired-events";
  readonly subject: string;
  readonly text: string;
  readonly advice: string;
}

/** Minimum number of writes to report a rewritten key. */
const MIN_REWRITES = 1000;
/**
 * A key is reported only if its last write is among the newest 5% of all revisions, or among the
 * newest 100, and has not been passed by a compaction.
 */
const RECENT_REVISIONS_RATIO = 0.05;
/** Minimum share of the revisions, because given enough time every key reaches `MIN_REWRITES`. */
const MIN_REWRITE_SHARE = 0.01;
const MAX_REWRITTEN_KEYS = 5;
/** Within about 10 minutes (see `PatternInput.recentLockAttempts`). */
const MIN_LOCK_ATTEMPTS = 100;
/** A prefix is a polled lock only if at most this fraction of its created keys still exists. */
const MAX_REMAINING_LOCKS_RATIO = 0.1;
const MIN_EMPTY_LEASES = 100;
const MIN_EVENTS = 1000;
/**
 * A prefix is reported as unexpired-events only if at most this fraction of its keys is updated,
 * deleted or leased.
 */
const MAX_MODIFIED_EVENTS_RATIO = 0.05;
/**
 * A prefix is reported as unexpired-events only if keys were created under it in this many
 * consecutive minutes. That excludes one-time imports.
 */
const MIN_EVENT_STREAM_MINUTES = 30;

interface PatternInput {
  readonly space: SpaceUsage;
  readonly currentRevision: number;
  readonly compactRevision: number;
  /** True if auto-maintenance keeps the history within the quota. */
  readonly isAutoCompacted: boolean;
  readonly mostWritten: readonly ScannedKey[];
  readonly largestHistory: KeyHistorySize | undefined;
  readonly leaseCount: number;
  readonly emptyLeaseCount: number;
  /**
   * Returns the number of consecutive minutes in which keys were created under a prefix tree node.
   */
  readonly consecutiveGrowthMinutes: (node: number) => number;
  /** Returns the number of lock keys that were created under a node in about 10 minutes. */
  readonly recentLockAttempts: (node: number) => number;
}

export function findPatterns(input: PatternInput): Finding[] {
  const largest = largestHistory(input);
  return [
    ...largest,
    ...rewrittenKeys(input).filter(({ subject }) => subject !== largest[0]?.subject),
    ...prefixPatterns(input),
    ...emptyLeases(input.leaseCount, input.emptyLeaseCount),
  ];
}

function largestHistory({ largestHistory: size, isAutoCompacted }: PatternInput): Finding[] {
  if (size === undefined) return [];
  const advice = rewriteAdvice(size.key, isAutoCompacted);
  return [{ pattern: "rewritten-key", subject: size.key, text: keyHistoryText(size), advice }];
}

function rewriteAdvice(key: string, isAutoCompacted: boolean): string {
  const isObject = key.startsWith(KUBERNETES_PREFIX);
  const remedy = isObject
    ? "fix or scale down the controller that updates this object (see kubectl get --show-managed-fields -o yaml)"
    : "write this key less often";
  if (isAutoCompacted)
    return `no action is needed, because auto-maintenance compacts this history; to keep more history of other keys, ${remedy}`;
  return isObject
    ? `${remedy}; --auto-compaction-retention=1h would not help, because the API server compacts every five minutes`
    : `${remedy}, or let history be compacted (--auto-compaction-retention)`;
}

function rewrittenKeys(input: PatternInput): Finding[] {
  const { mostWritten, currentRevision, compactRevision } = input;
  const recentRevisions = Math.max(100, currentRevision * RECENT_REVISIONS_RATIO);
  const minRevision = Math.max(compactRevision, currentRevision - recentRevisions);
  const shareOf = ({ version, createRevision, modRevision }: ScannedKey): number =>
    Math.min(1, version / Math.max(1, modRevision - createRevision + 1));
  return mostWritten
    .filter(({ version, modRevision }) => version >= MIN_REWRITES && modRevision >= minRevision)
    .filter((scanned) => shareOf(scanned) >= MIN_REWRITE_SHARE)
    .slice(0, MAX_REWRITTEN_KEYS)
    .map((scanned) => {
      const { key, version, createRevision } = scanned;
      const oldestRevision = Math.max(createRevision, compactRevision);
      return {
        pattern: "rewritten-key" as const,
        subject: key,
        text:
          `written ${formatCount(version)} times since revision ${createRevision}, ` +
          `${percent(shareOf(scanned))} of all revisions since then; history starts at revision ${oldestRevision}`,
        advice: rewriteAdvice(key, input.isAutoCompacted),
      };
    });
}

function prefixPatterns(input: PatternInput): Finding[] {
  const { space, consecutiveGrowthMinutes, recentLockAttempts } = input;
  const { tree } = space;
  const findings: Finding[] = [];
  const visit = (node: number): void => {
    const at = node * COLUMN_COUNT;
    const counterOf = (column: number): number => tree.counters[at + column]!;
    if (recentLockAttempts(node) >= MIN_LOCK_ATTEMPTS && isPolledLock(counterOf)) {
      findings.push({
        pattern: "polled-lock",
        subject: tree.pathOf(node),
        text:
          `${formatCount(counterOf(Column.LockCreates))} keys named after leases were created and ` +
          `${formatCount(counterOf(Column.Deletes))} deleted, ${formatCount(counterOf(Column.Keys))} remain: ` +
          "a client is polling for a lock",
        advice: "wait with Lock instead of TryLock in a loop, or poll by reading the key",
      });
    } else if (
      isEventStream(counterOf) &&
      consecutiveGrowthMinutes(node) >= MIN_EVENT_STREAM_MINUTES
    ) {
      findings.push({
        pattern: "unexpired-events",
        subject: tree.pathOf(node),
        text:
          `${formatCount(counterOf(Column.Creates))} keys were created, ${formatCount(counterOf(Column.Deletes))} deleted, ` +
          `${formatCount(counterOf(Column.Updates))} updated; ${formatCount(counterOf(Column.Keys))} remain ` +
          `and hold ${formatCount(counterOf(Column.LiveBytes))} bytes`,
        advice: tree.pathOf(node).startsWith(KUBERNETES_PREFIX)
          ? "delete old objects with kubectl, and fix the controller that creates them"
          : "attach the keys to a lease so that they expire, or delete old keys",
      });
    }
    for (const child of tree.childrenOf(node)) visit(child);
  };
  visit(ROOT);
  return findings;
}

function isPolledLock(counterOf: (column: number) => number): boolean {
  const lockAttempts = counterOf(Column.LockCreates);
  return (
    lockAttempts >= 0.5 * counterOf(Column.Creates) &&
    counterOf(Column.Deletes) >= (1 - MAX_REMAINING_LOCKS_RATIO) * counterOf(Column.Creates) &&
    counterOf(Column.Keys) <= MAX_REMAINING_LOCKS_RATIO * lockAttempts
  );
}

function isEventStream(counterOf: (column: number) => number): boolean {
  const created = counterOf(Column.Creates);
  const others =
    counterOf(Column.Updates) + counterOf(Column.Deletes) + counterOf(Column.LeasedCreates);
  return created >= MIN_EVENTS && others <= MAX_MODIFIED_EVENTS_RATIO * created;
}

function emptyLeases(leaseCount: number, emptyCount: number): Finding[] {
  if (emptyCount < MIN_EMPTY_LEASES || emptyCount < leaseCount / 2) return [];
  return [
    {
      pattern: "empty-leases",
      subject: "",
      text: `${formatCount(emptyCount)} of ${formatCount(leaseCount)} leases have no key`,
      advice: "use one lease per session instead of one per request, and revoke unused leases",
    },
  ];
}

function formatCount(value: number): string {
  return value.toLocaleString("en-US");
}

/** Returns the milliseconds until `bytes` reaches `limit`: -1 for never, 0 if it already has. */
export function timeToLimitMs(bytes: number, bytesPerMs: number, limit: number): number {
  if (!Number.isFinite(limit)) return -1;
  if (bytes >= limit) return 0;
  return bytesPerMs > 0 ? Math.ceil((limit - bytes) / bytesPerMs) : -1;
}
