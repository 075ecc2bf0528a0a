// Encodes and sends WatchResponses. Watchers that receive the same events form a group (see
// watcher-index.ts). For a group with several watchers, a small response is encoded once as a
// template, and each watcher gets a copy with its own watch ID patched in.
//
//   │ header (shared) │ watch_id field (differs per watcher) │ events (shared) │

import { BufferPool } from "../../base/buffer-pool.ts";
import { KeyValueView, viewKeyValue } from "../../wire/key-value.ts";
import type { HeaderTemplate } from "../../wire/kv-responses.ts";
import {
  copyRange,
  sizeBig,
  sizeDelimited,
  sizeNumber,
  writeBig,
  writeNumber,
  writeUint32,
} from "../../wire/protobuf/writer.ts";
import type { Mvcc } from "../mvcc/mvcc.ts";
import { SOCKET_WRITE_COST, type Watcher, type WatchLimits, type WatchSink } from "./watcher.ts";

const WATCH_ID_TAG = 2 << 3;
const FRAGMENT_TAG = 7 << 3;
/** The encoded size of `fragment = true`: its tag and its value. */
const FRAGMENT_FLAG_BYTES = 2;
/**
 * The cost of sending is measured in units of one small response. Copying this many bytes takes
 * about as long as one unit.
 */
const BYTES_PER_COST_UNIT = 512;
/**
 * If a response is written at a buffer offset below this value, we assume that it is the first in a
 * new output buffer, and add the cost of a socket write to its cost.
 */
const NEW_BUFFER_OFFSET = 64;

/** A template saves a fixed amount of work per watcher, which only matters for small responses. */
const MAX_TEMPLATE_BYTES = 4096;

/**
 * A response is passed to the transport in parts, which saves a copy, if it needs several HTTP/2
 * frames and its events are large enough to be worth a view each.
 */
const MIN_PARTS_RESPONSE_BYTES = 16 * 1024;
const MIN_PARTS_EVENT_BYTES = 1024;

/** Encoded events that all watchers of a group share. */
export interface EventChunks {
  readonly chunks: Uint8Array[];
  count: number;
}

export class EventSender {
  eventsSent = 0;
  responsesSent = 0;
  readonly #header: HeaderTemplate;
  readonly #term: () => number;
  readonly #limits: WatchLimits;
  /** Response templates, indexed by the encoded size of the watch ID. */
  readonly #templates: (Uint8Array | undefined)[] = [];
  #batch: EventBatch | undefined;
  #offsets: EventOffsets | undefined;
  #eventIndexes: readonly number[] = [];
  #from = 0;
  #to = 0;
  #revision = 0;
  #preparedTerm = 0;
  #headerSize = 0;
  #eventsSize = 0;
  #usesTemplate = false;

  constructor(deps: { header: HeaderTemplate; term: () => number; limits: WatchLimits }) {
    this.#header = deps.header;
    this.#term = deps.term;
    this.#limits = deps.limits;
  }

  /**
   * Selects the events for `sendTo`: the batch entries listed in `eventIndexes[from … to)`.
   * `offsets` locates their encoded bytes, either with or without prev_kv. `isShared` is true if
   * several watchers will receive them.
   */
  prepare(
    batch: EventBatch,
    offsets: EventOffsets,
    eventIndexes: readonly number[],
    from: number,
    to: number,
    revision: number,
    isShared: boolean,
  ): void {
    this.#batch = batch;
    this.#offsets = offsets;
    this.#eventIndexes = eventIndexes;
    this.#from = from;
    this.#to = to;
    this.#revision = revision;
    this.#preparedTerm = this.#term();
    this.#headerSize = this.#header.size(revision, this.#preparedTerm);
    this.#eventsSize = 0;
    for (let i = from; i < to; i++) {
      this.#eventsSize += offsets.ends[eventIndexes[i]!]! - offsets.starts[eventIndexes[i]!]!;
    }
    this.#usesTemplate = isShared && this.#eventsSize <= MAX_TEMPLATE_BYTES;
    this.#templates.length = 0;
  }

  /**
   * Sends the prepared response and returns an estimate of the work, in units of one small
   * response. See `WatchLimits.stepBudget`.
   */
  sendTo(watcher: Watcher): number {
    const { sink } = watcher.stream;
    const idSize = sizeOfId(watcher.id);
    const size = this.#headerSize + idSize + this.#eventsSize;
    this.eventsSent += this.#to - this.#from;
    if (watcher.wantsFragments && size >= this.#limits.fragmentBytes && this.#to - this.#from > 1) {
      return this.#sendFragments(watcher, idSize);
    }
    this.responsesSent++;
    const minBytes = MIN_PARTS_EVENT_BYTES * (this.#to - this.#from);
    if (size >= MIN_PARTS_RESPONSE_BYTES && size >= minBytes) {
      const isSent = sink.trySendParts?.(this.#partsFor(watcher.id, idSize), size);
      if (isSent === true) return responseCost(/* at */ 0, size);
    }
    const at = sink.reserve(size);
    if (this.#usesTemplate) {
      const template = (this.#templates[idSize] ??= this.#newTemplate(watcher.id, size));
      const target = sink.buffer;
      target.set(template, at);
      if (idSize > 0) writeBig(target, at + this.#headerSize + 1, watcher.id);
    } else {
      this.#write(sink.buffer, at, watcher.id, this.#from, this.#to, /* isFragment */ false);
    }
    sink.sendMessage();
    return responseCost(at, size);
  }

  /**
   * Sends one revision's pre-encoded events. If they exceed the fragment size and the watcher
   * allows fragmentation, the response is split at chunk boundaries.
   */
  sendChunks(watcher: Watcher, { chunks, count }: EventChunks, revision: number): void {
    this.eventsSent += count;
    const term = this.#term();
    const overheadBytes =
      this.#header.size(revision, term) + sizeOfId(watcher.id) + FRAGMENT_FLAG_BYTES;
    const limit = watcher.wantsFragments ? this.#limits.fragmentBytes : Number.POSITIVE_INFINITY;
    let from = 0;
    while (from < chunks.length) {
      let to = from + 1;
      let size = chunks[from]!.length;
      while (to < chunks.length && overheadBytes + size + chunks[to]!.length < limit) {
        size += chunks[to++]!.length;
      }
      const head = new Uint8Array(overheadBytes);
      const isLast = to === chunks.length;
      const headEnd = this.#writeHead(head, 0, watcher.id, revision, term, !isLast);
      sendAsOneMessage(watcher.stream.sink, [head.subarray(0, headEnd), ...chunks.slice(from, to)]);
      this.responsesSent++;
      from = to;
    }
  }

  /** Returns the prepared response as its head followed by views of the encoded events. */
  #partsFor(id: bigint, idSize: number): Uint8Array[] {
    const head = new Uint8Array(this.#headerSize + idSize);
    this.#writeHead(head, 0, id, this.#revision, this.#preparedTerm, /* isFragment */ false);
    const parts: Uint8Array[] = [head];
    const { starts, ends } = this.#offsets!;
    for (let i = this.#from; i < this.#to; i++) {
      const eventIndex = this.#eventIndexes[i]!;
      parts.push(this.#batch!.arena.subarray(starts[eventIndex], ends[eventIndex]));
    }
    return parts;
  }

  #newTemplate(id: bigint, size: number): Uint8Array {
    const template = new Uint8Array(size);
    this.#write(template, 0, id, this.#from, this.#to, /* isFragment */ false);
    return template;
  }

  /** Splits the response at event boundaries, and sets `fragment` on all parts but the last. */
  #sendFragments(watcher: Watcher, idSize: number): number {
    const { sink } = watcher.stream;
    const { fragmentBytes } = this.#limits;
    const overheadBytes = this.#headerSize + idSize + FRAGMENT_FLAG_BYTES;
    let cost = 0;
    let from = this.#from;
    while (from < this.#to) {
      let to = from + 1;
      let size = overheadBytes + this.#eventSize(from);
      while (to < this.#to && size + this.#eventSize(to) < fragmentBytes) {
        size += this.#eventSize(to++);
      }
      const isLast = to === this.#to;
      const at = sink.reserve(isLast ? size - FRAGMENT_FLAG_BYTES : size);
      this.#write(sink.buffer, at, watcher.id, from, to, !isLast);
      sink.sendMessage();
      this.responsesSent++;
      cost += responseCost(at, size);
      from = to;
    }
    return cost;
  }

  #eventSize(index: number): number {
    const eventIndex = this.#eventIndexes[index]!;
    return this.#offsets!.ends[eventIndex]! - this.#offsets!.starts[eventIndex]!;
  }

  #writeHead(
    target: Uint8Array,
    at: number,
    id: bigint,
    revision: number,
    term: number,
    isFragment: boolean,
  ): number {
    let offset = this.#header.write(target, at, revision, term);
    if (id !== 0n) {
      target[offset] = WATCH_ID_TAG;
      offset = writeBig(target, offset + 1, id);
    }
    if (isFragment) {
      target[offset++] = FRAGMENT_TAG;
      target[offset++] = 1;
    }
    return offset;
  }

  #write(
    target: Uint8Array,
    at: number,
    id: bigint,
    from: number,
    to: number,
    isFragment: boolean,
  ): void {
    let offset = this.#writeHead(target, at, id, this.#revision, this.#preparedTerm, isFragment);
    const { arena } = this.#batch!;
    const { starts, ends } = this.#offsets!;
    const eventIndexes = this.#eventIndexes;
    let i = from;
    while (i < to) {
      // Copy each run of adjacent events in one call.
      const start = starts[eventIndexes[i]!]!;
      let end = ends[eventIndexes[i]!]!;
      for (i++; i < to && starts[eventIndexes[i]!] === end; i++) end = ends[eventIndexes[i]!]!;
      offset = copyRange(target, offset, arena, start, end);
    }
  }
}

function sendAsOneMessage(sink: WatchSink, chunks: readonly Uint8Array[]): void {
  let sizeBytes = 0;
  for (const chunk of chunks) sizeBytes += chunk.length;
  if (sink.sendMessageChunks !== undefined) {
    sink.sendMessageChunks(chunks, sizeBytes);
    return;
  }
  let at = sink.reserve(sizeBytes);
  for (const chunk of chunks) {
    sink.buffer.set(chunk, at);
    at += chunk.length;
  }
  sink.sendMessage();
}

function responseCost(at: number, sizeBytes: number): number {
  return (
    1 +
    Math.floor(sizeBytes / BYTES_PER_COST_UNIT) +
    (at < NEW_BUFFER_OFFSET ? SOCKET_WRITE_COST : 0)
  );
}

function sizeOfId(id: bigint): number {
  return id === 0n ? 0 : 1 + sizeBig(id);
}

// A batch of events awaiting delivery, stored as parallel arrays that point into the store's
// records. Each event is encoded lazily as an element of `WatchResponse.events`, and the bytes are
// shared by all its watchers.
//
//   put:      EVENTS_TAG, length │ kv (the stored KeyValue)               │ prev_kv (optional)
//   deletion: EVENTS_TAG, length │ type = DELETE │ kv (key, mod_revision) │ prev_kv (optional)
//
// An event has at most two encodings, without and with prev_kv. They are appended to one buffer
// (the arena), so one watcher group's events are usually contiguous.

const EVENTS_TAG = (11 << 3) | 2;
const TYPE_TAG = 1 << 3;
const TYPE_DELETE = 1;
const KV_TAG = (2 << 3) | 2;
const PREV_KV_TAG = (3 << 3) | 2;
const MOD_REVISION_TAG = 3 << 3;

const ARENA_BYTES = 64 * 1024;
const largerArenas = new BufferPool();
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
class EventOffsets {
  readonly starts: number[] = [];
  readonly ends: number[] = [];
}

export class EventBatch {
  count = 0;
  /** The total size of the records. */
  sizeBytes = 0;
  readonly revisions: number[] = [];
  readonly withoutPrevious: EventOffsets = new EventOffsets();
  readonly withPrevious: EventOffsets = new EventOffsets();
  readonly #defaultArena = new Uint8Array(ARENA_BYTES);
  arena: Uint8Array = this.#defaultArena;
  readonly #mvcc: Mvcc;
  readonly #keys: string[] = [];
  readonly #buffers: Uint8Array[] = [];
  readonly #starts: number[] = [];
  readonly #ends: number[] = [];
  readonly #tombstones: boolean[] = [];
  /** Each event's previous record: null if there is none, undefined if not looked up yet. */
  readonly #previous: (RecordView | null | undefined)[] = [];
  readonly #view = new KeyValueView();
  #arenaUsedBytes = 0;

  constructor(mvcc: Mvcc) {
    this.#mvcc = mvcc;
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
    this.#arenaUsedBytes = 0;
    if (this.arena !== this.#defaultArena) largerArenas.release(this.arena);
    this.arena = this.#defaultArena;
  }

  /** Returns a copy of the bytes encoded so far. */
  copyEncodedBytes(): Uint8Array {
    return this.arena.slice(0, this.#arenaUsedBytes);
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
    this.arena = largerArenas.grow(this.arena, this.#arenaUsedBytes, needed);
  }

  /**
   * Returns the key's previous record, or null if this event created the key or the previous record
   * is compacted. The bytes are valid until the next read from the store.
   */
  #previousOf(at: number): RecordView | null {
    const before = this.revisions[at]! - 1;
    if (before < this.#mvcc.compactRevision || this.#isCreation(at)) return null;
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

// Caches each key's last record during a history scan, for prev_kv. Without it, each lookup would
// walk the key's history from the newest revision, so catching up on n revisions of one key would
// be O(n²).

interface RecordView {
  readonly bytes: Uint8Array;
  readonly start: number;
  readonly end: number;
}

interface CacheEntry {
  revision: number;
  /** null for a tombstone. */
  record: RecordView | null;
  /** The key's record before `revision`; undefined when unknown. */
  before: RecordView | null | undefined;
}

/** The maximum number of keys in the cache. The cache is cleared when it is full. */
const MAX_CACHED_KEYS = 4096;
/** The cache is also cleared when the buffers that its records keep alive exceed this size. */
const MAX_RETAINED_BYTES = 16 * 1024 * 1024;

export class PreviousRecordCache {
  readonly #entries = new Map<string, CacheEntry>();
  #throughRevision = 0;
  /** The total size of the buffers that cached records refer to. */
  #retainedBytes = 0;
  /** The buffer that was last added to `#retainedBytes`, so that it is counted only once. */
  #lastBytes: Uint8Array | undefined;

  clear(): void {
    this.#entries.clear();
    this.#retainedBytes = 0;
    this.#lastBytes = undefined;
  }

  /** Clears the cache unless the scan continues exactly where it stopped. */
  continueAt(fromRevision: number): void {
    if (fromRevision !== this.#throughRevision + 1) this.clear();
  }

  /** Records that everything up to this revision was read. */
  markScanned(revision: number): void {
    this.#throughRevision = revision;
  }

  /** Returns the key's record before `revision`, null if there is none, or undefined on a miss. */
  find(key: string, revision: number): RecordView | null | undefined {
    const entry = this.#entries.get(key);
    if (entry === undefined) return undefined;
    return entry.revision < revision ? entry.record : entry.before;
  }

  /** Caches a scanned record. Call it after `find` for the same event. */
  add(key: string, revision: number, record: RecordView | null): void {
    if (record !== null && record.bytes !== this.#lastBytes) {
      if (this.#retainedBytes > MAX_RETAINED_BYTES) this.clear();
      this.#retainedBytes += record.bytes.length;
      this.#lastBytes = record.bytes;
    }
    const entry = this.#entries.get(key);
    if (entry === undefined) {
      if (this.#entries.size >= MAX_CACHED_KEYS) this.clear();
      this.#entries.set(key, { revision, record, before: undefined });
      return;
    }
    if (entry.revision < revision) entry.before = entry.record;
    entry.revision = revision;
    entry.record = record;
  }
}
