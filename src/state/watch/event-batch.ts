// A batch of events awaiting delivery, stored as parallel arrays that point into the store's
// records. Each event is encoded lazily as an element of `WatchResponse.events`, and the bytes are
// shared by all its watchers.
//
//   put:      EVENTS_TAG, length │ kv (the stored KeyValue)               │ prev_kv (optional)
//   deletion: EVENTS_TAG, length │ type = DELETE │ kv (key, mod_revision) │ prev_kv (optional)
//
// An event has at most two encodings, without and with prev_kv. They are appended to one buffer
// (the arena), so one watcher group's events are usually contiguous.

import { bufferPool } from "../../base/buffer-pool.ts";
import { endLoan } from "../../base/loans.ts";
import { KeyValueView, viewKeyValue } from "../../wire/key-value.ts";
import {
  copyRange,
  sizeDelimited,
  sizeNumber,
  writeNumber,
  writeUint32,
} from "../../wire/protobuf/writer.ts";
import type { Mvcc } from "../mvcc/mvcc.ts";
import type { PreviousRecordCache, RecordView } from "./previous-record-cache.ts";

const EVENTS_TAG = (11 << 3) | 2;
const TYPE_TAG = 1 << 3;
const TYPE_DELETE = 1;
const KV_TAG = (2 << 3) | 2;
const PREV_KV_TAG = (3 << 3) | 2;
const MOD_REVISION_TAG = 3 << 3;

const ARENA_BYTES = 64 * 1024;
/**
 * If a batch has at most this many events and its records are small, `clear` does not truncate the
 * arrays that refer to the records. The stale references keep little memory alive, and the next
 * batch overwrites them.
 */
const MAX_STALE_REFS = 64;

/**
 * The arena offsets of one encoding (with or without prev_kv) of each event, by event index. A
 * start of -1 means that the event is not encoded yet.
 */
export class EventOffsets {
  readonly starts: number[] = [];
  readonly ends: number[] = [];
}

export class EventBatch {
  count = 0;
  /** The total size of the records. */
  sizeBytes = 0;
  /**
   * The newest revision of an event that was encoded without its prev_kv because an automatic
   * compaction has removed that record, or 0. Such an event must not be sent.
   */
  incompleteRevision = 0;
  readonly revisions: number[] = [];
  readonly withoutPrevious: EventOffsets = new EventOffsets();
  readonly withPrevious: EventOffsets = new EventOffsets();
  readonly #defaultArena = new Uint8Array(ARENA_BYTES);
  arena: Uint8Array = this.#defaultArena;
  readonly #mvcc: Mvcc;
  readonly #pinnedRevision: number;
  readonly #keys: string[] = [];
  readonly #buffers: Uint8Array[] = [];
  readonly #starts: number[] = [];
  readonly #ends: number[] = [];
  readonly #tombstones: boolean[] = [];
  /** Each event's previous record: null if there is none, undefined if not looked up yet. */
  readonly #previous: (RecordView | null | undefined)[] = [];
  readonly #view = new KeyValueView();
  #arenaUsedBytes = 0;

  /** The caller's pin keeps `pinnedRevision` readable even if a compaction has passed it. */
  constructor(mvcc: Mvcc, pinnedRevision: number = Number.POSITIVE_INFINITY) {
    this.#mvcc = mvcc;
    this.#pinnedRevision = pinnedRevision;
  }

  /** Adds an event and returns its index. `previousCache` speeds up prev_kv lookups. */
  add(
    revision: number,
    key: string,
    tombstone: boolean,
    bytes: Uint8Array,
    start: number,
    end: number,
    previousCache: PreviousRecordCache | null,
  ): number {
    const at = this.count++;
    this.sizeBytes += end - start;
    this.revisions[at] = revision;
    this.#keys[at] = key;
    this.#buffers[at] = bytes;
    this.#starts[at] = start;
    this.#ends[at] = end;
    this.#tombstones[at] = tombstone;
    this.#previous[at] = previousCache?.find(key, revision);
    this.withoutPrevious.starts[at] = -1;
    this.withPrevious.starts[at] = -1;
    return at;
  }

  clear(): void {
    if (this.count > MAX_STALE_REFS || this.sizeBytes > ARENA_BYTES) {
      this.#keys.length = 0;
      this.#buffers.length = 0;
      this.#previous.length = 0;
    }
    this.count = 0;
    this.sizeBytes = 0;
    this.incompleteRevision = 0;
    endLoan(this.arena, this.#arenaUsedBytes);
    this.#arenaUsedBytes = 0;
    if (this.arena !== this.#defaultArena) bufferPool.release(this.arena);
    this.arena = this.#defaultArena;
  }

  get encodedBytes(): number {
    return this.#arenaUsedBytes;
  }

  /** Frees the arena for other events. Those that are needed again must be encoded again. */
  forgetEncodings(): void {
    this.withoutPrevious.starts.fill(-1, 0, this.count);
    this.withPrevious.starts.fill(-1, 0, this.count);
    this.#arenaUsedBytes = 0;
  }

  /** Encodes the event if necessary and returns its size. */
  encode(at: number, withPrevious: boolean): number {
    const { starts, ends } = withPrevious ? this.withPrevious : this.withoutPrevious;
    if (starts[at]! < 0) {
      const previous = withPrevious ? this.#previousOf(at) : null;
      if (withPrevious && previous === null) {
        // Without a previous record, both encodings are the same, so they share their bytes.
        this.encode(at, /* withPrevious */ false);
        starts[at] = this.withoutPrevious.starts[at]!;
        ends[at] = this.withoutPrevious.ends[at]!;
      } else {
        starts[at] = this.#arenaUsedBytes;
        ends[at] = this.#arenaUsedBytes = this.#write(at, previous);
      }
    }
    return ends[at]! - starts[at]!;
  }

  #write(at: number, previous: RecordView | null): number {
    const revision = this.revisions[at]!;
    const tombstone = this.#tombstones[at]!;
    const start = this.#starts[at]!;
    const end = this.#ends[at]!;
    // Each tag takes one byte. A deletion adds mod_revision to its kv, and a two-byte type field.
    const kvSize = end - start + (tombstone ? 1 + sizeNumber(revision) : 0);
    let size = 1 + sizeDelimited(kvSize) + (tombstone ? 2 : 0);
    if (previous !== null) size += 1 + sizeDelimited(previous.end - previous.start);
    this.#ensureArenaSpace(1 + sizeDelimited(size));
    const target = this.arena;
    let offset = this.#arenaUsedBytes;
    target[offset++] = EVENTS_TAG;
    offset = writeUint32(target, offset, size);
    if (tombstone) {
      target[offset++] = TYPE_TAG;
      target[offset++] = TYPE_DELETE;
    }
    target[offset++] = KV_TAG;
    offset = writeUint32(target, offset, kvSize);
    offset = copyRange(target, offset, this.#buffers[at]!, start, end);
    if (tombstone) {
      target[offset++] = MOD_REVISION_TAG;
      offset = writeNumber(target, offset, revision);
    }
    if (previous === null) return offset;
    target[offset++] = PREV_KV_TAG;
    offset = writeUint32(target, offset, previous.end - previous.start);
    return copyRange(target, offset, previous.bytes, previous.start, previous.end);
  }

  #ensureArenaSpace(sizeBytes: number): void {
    const needed = this.#arenaUsedBytes + sizeBytes;
    if (needed <= this.arena.length) return;
    const old = this.arena;
    this.arena = bufferPool.grow(old, this.#arenaUsedBytes, needed);
    if (old !== this.#defaultArena) bufferPool.release(old);
  }

  /**
   * Returns the key's previous record, or null if this event created the key or the previous record
   * is compacted. The bytes are valid until the next read from the store.
   */
  #previousOf(at: number): RecordView | null {
    if (this.#isCreation(at)) return null;
    const before = this.revisions[at]! - 1;
    if (before < this.#mvcc.compactRevision && before < this.#pinnedRevision) {
      if (this.#mvcc.isAutoCompacted(before))
        this.incompleteRevision = Math.max(this.incompleteRevision, before + 1);
      return null;
    }
    const cached = this.#previous[at];
    if (cached !== undefined) return cached;
    const slot = this.#mvcc.index.findLatin1(this.#keys[at]!);
    if (!this.#mvcc.findRecordOf(slot, before, "borrow")) return null;
    const { foundBytes, foundStart, foundEnd } = this.#mvcc.records;
    return { bytes: foundBytes, start: foundStart, end: foundEnd };
  }

  #isCreation(at: number): boolean {
    if (this.#tombstones[at]!) return false;
    viewKeyValue(this.#buffers[at]!, this.#starts[at]!, this.#ends[at]!, this.#view);
    return this.#view.createRevision === this.#view.modRevision;
  }
}
