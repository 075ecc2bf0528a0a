// The in-memory raft log. A single ring buffer holds all entries since the last compaction, and
// several indexes track their progress. Each label below describes the entries up to and including
// that index:
//
//        offset            applied   applying   commit      stable  persisting  last
//   ───────┼──────────────────┼──────────┼─────────┼───────────┼─────────┼───────┤
//   compacted; only its       │          │         │           │         │
//   term is retained          │          │         │           │         └ passed to the WAL
//                             │          │         │           └ known to be durable
//                             │          │         └ stored by a quorum (may exceed `stable`)
//                             │          └ passed to the state machine
//                             └ reported as applied
//
// Entry i is in slot `i & mask`, so a term lookup is O(1) and compaction moves nothing. The ring
// doubles when full and halves when mostly empty.
//
// A snapshot from the leader clears the log and stays in `pendingSnapshot` until the server has
// applied it. Meanwhile, later entries are appended but not applied.
//
// `snapshot` describes the snapshot that this member can send to followers. A follower that needs
// compacted entries gets either that snapshot, or the entries from the WAL (`CompactedLog`).

import { assert } from "../base/assert.ts";
import type { Snapshot, SnapshotMetadata } from "../wire/generated/messages/raft.ts";
import type { ConfState, Entry } from "./ready.ts";
import { TermHistory, UNKNOWN_TERM } from "./term-history.ts";

/** The minimum ring size. Shrinking further would cost more than it saves. */
const MIN_RING_SLOTS = 64;

/** The failure message for a member that has lost acknowledged entries, usually its whole disk. */
const LOST_ENTRIES_MESSAGE =
  "this member has lost log entries that it acknowledged to the leader (commit index, last index)";

export class RaftLog {
  #ring: (Entry | undefined)[];
  #mask: number;
  /** Index and term of the entry before the first one. */
  offset: number;
  #offsetTerm: number;
  /** The terms of the entries up to `offset`. */
  compactedTerms: TermHistory;
  /** For each entry, and for `offset`, a running total of the approximate memory usage. */
  #totalBytes = new Float64Array(MIN_RING_SLOTS);
  last: number;
  commit: number;
  applied: number;
  applying: number;
  persisting: number;
  stable: number;
  /** The newest snapshot that can be sent to followers; index 0 means none. */
  snapshot: SnapshotMetadata;
  pendingSnapshot: Snapshot | undefined = undefined;
  /** True once `pendingSnapshot` has been passed to the server in a Ready. */
  pendingSnapshotInProgress = false;

  /** Creates a log whose `entries` (following `snapshot`) are all durable. */
  constructor(snapshot: SnapshotMetadata, entries: readonly Entry[]) {
    this.#ring = newRing(MIN_RING_SLOTS);
    this.#mask = MIN_RING_SLOTS - 1;
    this.snapshot = snapshot;
    this.offset = this.last = this.commit = snapshot.index;
    this.#offsetTerm = snapshot.term;
    this.compactedTerms = new TermHistory(snapshot.index, snapshot.term);
    this.applied = this.applying = snapshot.index;
    this.persisting = this.stable = snapshot.index;
    for (const entry of entries) this.append(entry);
    this.persisting = this.stable = this.last;
  }

  /** The index of the first entry in the log, or of the next one when the log is empty. */
  get first(): number {
    return this.offset + 1;
  }

  get lastTerm(): number {
    return this.term(this.last);
  }

  term(index: number): number {
    if (index > this.offset && index <= this.last) return this.#ring[index & this.#mask]!.term;
    return index === this.offset ? this.#offsetTerm : UNKNOWN_TERM;
  }

  /** Like `term`, but also knows the terms of compacted entries. */
  pastTerm(index: number): number {
    return index < this.offset ? this.compactedTerms.term(index) : this.term(index);
  }

  /** The approximate memory usage of the committed entries that are waiting to be applied. */
  get unappliedBytes(): number {
    return this.#bytesBetween(this.applying, this.commit);
  }

  /** The same for all entries that are not applied, whether or not they are committed. */
  get pendingBytes(): number {
    return this.#bytesBetween(Math.max(this.applied, this.offset), this.last);
  }

  /** Returns the approximate memory usage of the entries in (after, last]. */
  #bytesBetween(after: number, last: number): number {
    return this.#totalBytes[last & this.#mask]! - this.#totalBytes[after & this.#mask]!;
  }

  matches(index: number, term: number): boolean {
    return this.term(index) === term;
  }

  /**
   * Reports whether a log ending at (term, index) is at least as up to date as this log (Raft
   * paper, §5.4.1).
   */
  isUpToDate(term: number, index: number): boolean {
    const ownTerm = this.lastTerm;
    return term > ownTerm || (term === ownTerm && index >= this.last);
  }

  entry(index: number): Entry {
    assert(
      index > this.offset && index <= this.last,
      "entry is not in the log (index, last)",
      index,
      this.last,
    );
    return this.#ring[index & this.#mask]!;
  }

  /**
   * Returns the entries in [from, to], up to a total encoded size of `maxBytes`. The first entry is
   * returned even if it exceeds that size.
   */
  slice(from: number, to: number, maxBytes: number): Entry[] {
    if (from > to) return [];
    assert(
      from > this.offset && to <= this.last,
      "entries are not in the log (from, last)",
      from,
      this.last,
    );
    const end = this.#lastIndexThatFits(from, to, maxBytes);
    const entries = new Array<Entry>(end - from + 1);
    for (let index = from; index <= end; index++) {
      entries[index - from] = this.#ring[index & this.#mask]!;
    }
    return entries;
  }

  #lastIndexThatFits(from: number, to: number, maxBytes: number): number {
    if (maxBytes === Number.POSITIVE_INFINITY) return to;
    let bytes = 0;
    for (let index = from; index <= to; index++) {
      bytes += encodedEntryBytes(this.#ring[index & this.#mask]!);
      if (bytes > maxBytes) return index > from ? index - 1 : from;
    }
    return to;
  }

  append(entry: Entry): void {
    const index = entry.index;
    assert(index === this.last + 1, "gap in the log (index, last)", index, this.last);
    if (index - this.offset > this.#mask) this.#resize((this.#mask + 1) * 2);
    this.#ring[index & this.#mask] = entry;
    const bytesBefore = this.#totalBytes[this.last & this.#mask]!;
    this.#totalBytes[index & this.#mask] = bytesBefore + ENTRY_OVERHEAD_BYTES + entry.data.length;
    this.last = index;
  }

  /**
   * Appends `entries` from the leader. The caller must have checked that the entry before them
   * matches this log. Entries that are already present are skipped, and the first conflict
   * truncates the log.
   */
  merge(entries: readonly Entry[]): void {
    let i = 0;
    while (i < entries.length && this.matches(entries[i]!.index, entries[i]!.term)) i++;
    if (i === entries.length) return;
    const from = entries[i]!.index;
    assert(
      from > this.commit,
      "committed entry conflicts with the leader's log (index, commit)",
      from,
      this.commit,
    );
    this.#truncate(from - 1);
    for (; i < entries.length; i++) this.append(entries[i]!);
  }

  #truncate(last: number): void {
    for (let index = last + 1; index <= this.last; index++) this.#drop(index);
    this.last = Math.min(this.last, last);
    this.persisting = Math.min(this.persisting, last);
    this.stable = Math.min(this.stable, last);
  }

  #drop(index: number): void {
    this.#ring[index & this.#mask] = undefined;
  }

  /**
   * Returns the highest index at or below `index` where this log could match another log that has
   * `term` at `index`, by skipping entries with higher terms. Stops at the first unknown term.
   * Equivalent to findConflictByTerm in etcd-io/raft.
   */
  findConflictByTerm(index: number, term: number): number {
    let i = Math.min(index, this.last);
    while (i > this.offset && this.term(i) > term) i--;
    // The term at the compaction boundary is still known, so it can be ruled out too.
    return i === this.offset && i > 0 && this.#offsetTerm > term ? i - 1 : i;
  }

  /** Records that the entries up to (term, index) are durable, unless they were replaced since. */
  stableTo(term: number, index: number): void {
    if (index > this.stable && this.matches(index, term)) this.stable = index;
  }

  commitTo(index: number): void {
    if (index <= this.commit) return;
    assert(index <= this.last, LOST_ENTRIES_MESSAGE, index, this.last);
    this.commit = index;
  }

  hasCommittedToApply(): boolean {
    return this.commit > this.applying && this.pendingSnapshot === undefined;
  }

  /**
   * Records that the snapshot at `index` has been applied. A newer snapshot may still be pending.
   */
  snapshotApplied(index: number): void {
    this.applied = Math.max(this.applied, index);
    if (this.pendingSnapshot?.metadata?.index !== index) return;
    this.pendingSnapshot = undefined;
    this.pendingSnapshotInProgress = false;
  }

  /**
   * Records the applied state at `index` as the snapshot to send to followers. Returns false, and
   * does nothing, unless `index` is newer than the current snapshot.
   */
  createSnapshot(index: number, confState: ConfState): boolean {
    if (index <= this.snapshot.index) return false;
    assert(
      index <= this.applying,
      "snapshot of unapplied entries (index, applied)",
      index,
      this.applying,
    );
    this.snapshot = { index, term: this.term(index), confState };
    return true;
  }

  /** Discards all entries and restarts the log after the snapshot. */
  restore(snapshot: Snapshot, metadata: SnapshotMetadata): void {
    assert(
      metadata.index > this.commit,
      "snapshot is older than the commit index",
      metadata.index,
      this.commit,
    );
    this.#ring = newRing(MIN_RING_SLOTS);
    this.#mask = MIN_RING_SLOTS - 1;
    this.#totalBytes = new Float64Array(MIN_RING_SLOTS);
    this.compactedTerms = new TermHistory(metadata.index, metadata.term);
    this.offset = this.last = this.commit = metadata.index;
    this.#offsetTerm = metadata.term;
    this.persisting = this.stable = this.applying = metadata.index;
    this.snapshot = metadata;
    this.pendingSnapshot = snapshot;
    this.pendingSnapshotInProgress = false;
  }

  /**
   * Chooses an index for `compact`: the lowest index in [from, to] such that the entries after it
   * use at most `maxBytes` of memory, or `to` if there is no such index. Takes time linear in the
   * entries to discard.
   */
  compactIndexForSize(from: number, to: number, maxBytes: number): number {
    let i = this.offset;
    while (i < to && (i < from || this.#bytesBetween(i, this.last) > maxBytes)) i++;
    return i;
  }

  /** Discards entries up to `index`, retaining their terms. Returns false if already compacted. */
  compact(index: number): boolean {
    if (index <= this.offset) return false;
    assert(
      index <= this.applying,
      "compaction of unapplied entries (index, applied)",
      index,
      this.applying,
    );
    assert(
      index <= this.snapshot.index,
      "compaction beyond the newest snapshot (index, snapshot)",
      index,
      this.snapshot.index,
    );
    this.#offsetTerm = this.term(index);
    for (let i = this.offset + 1; i <= index; i++) {
      this.compactedTerms.append(i, this.term(i));
      this.#drop(i);
    }
    this.offset = index;
    const slots = this.#mask + 1;
    if (slots > MIN_RING_SLOTS && this.last - index < slots / 8) this.#resize(slots / 2);
    return true;
  }

  #resize(slots: number): void {
    const ring = newRing(slots);
    const totalBytes = new Float64Array(slots);
    for (let index = this.offset; index <= this.last; index++) {
      ring[index & (slots - 1)] = this.#ring[index & this.#mask];
      totalBytes[index & (slots - 1)] = this.#totalBytes[index & this.#mask]!;
    }
    this.#ring = ring;
    this.#totalBytes = totalBytes;
    this.#mask = slots - 1;
  }
}

/** V8's memory overhead per entry, in addition to the payload. */
const ENTRY_OVERHEAD_BYTES = 200;

function newRing(slots: number): (Entry | undefined)[] {
  return new Array<Entry | undefined>(slots).fill(undefined);
}

export function payloadBytes(entries: readonly Entry[]): number {
  let bytes = 0;
  for (let i = 0; i < entries.length; i++) bytes += entries[i]!.data.length;
  return bytes;
}

/** Returns the entry's encoded protobuf size, which is what the batch size limits count. */
export function encodedEntryBytes(entry: Entry): number {
  const length = entry.data.length;
  // Each field has a one-byte tag. The type and the data are omitted if zero or empty, and the
  // constant 2 in the sum is for the tags of the term and the index.
  const typeBytes = entry.type === 0 ? 0 : 2;
  const dataBytes = length === 0 ? 0 : 1 + varintBytes(length) + length;
  return 2 + typeBytes + varintBytes(entry.term) + varintBytes(entry.index) + dataBytes;
}

function varintBytes(value: number): number {
  if (value < 0x80) return 1;
  if (value < 0x4000) return 2;
  if (value < 0x200000) return 3;
  if (value < 0x10000000) return 4;
  let bytes = 4;
  for (let rest = Math.floor(value / 0x10000000); rest > 0; rest = Math.floor(rest / 128)) bytes++;
  return bytes;
}
