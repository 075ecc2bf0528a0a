// Builds WatchResponses: a header, the id of the watcher, and encoded events that are shared. For
// several watchers of a group the response is built once, and each gets a copy with its own id.
//
//   │ header: the same for all │ 0x10 id │ events: the same for the group │

import { BufferPool } from "../../base/buffer-pool.ts";
import { KeyValueView, viewKeyValue } from "../../wire/key-value.ts";
import type { HeaderTemplate } from "../../wire/kv-responses.ts";
import {
  copyRange,
  sizeDelimited,
  sizeNumber,
  writeNumber,
  writeUint32,
} from "../../wire/protobuf/writer.ts";
import type { Mvcc } from "../mvcc/mvcc.ts";
import { type Watcher, type WatchLimits, type WatchSink, WRITE_COST } from "./watcher.ts";

const WATCH_ID_TAG = 2 << 3;
const FRAGMENT_TAG = 7 << 3;
const FRAGMENT_BYTES = 2;
/** Copying this many bytes takes about as long as all else that a small response needs. */
const COST_BYTES = 512;
/**
 * A response that lies before this place is the first in an output buffer, which will be written to
 * its connection.
 */
const BUFFER_BEGIN = 64;

/** Encoded events that all watchers of a group share. */
export interface EventPieces {
  readonly pieces: Uint8Array[];
  count: number;
}

export class EventSender {
  eventsSent = 0;
  responsesSent = 0;
  readonly #header: HeaderTemplate;
  readonly #term: () => number;
  readonly #limits: WatchLimits;
  /** Templates by the size of the id. */
  readonly #templates: (Uint8Array | undefined)[] = [];
  #batch: EventBatch | undefined;
  #column: EncodedColumn | undefined;
  #places: readonly number[] = [];
  #from = 0;
  #to = 0;
  #revision = 0;
  #termNow = 0;
  #headerSize = 0;
  #eventsSize = 0;
  #isShared = false;

  constructor(parts: { header: HeaderTemplate; term: () => number; limits: WatchLimits }) {
    this.#header = parts.header;
    this.#term = parts.term;
    this.#limits = parts.limits;
  }

  /** Sets what `sendTo` sends: the encoded events at `places[from, to)` of the batch. */
  prepare(
    batch: EventBatch,
    column: EncodedColumn,
    places: readonly number[],
    from: number,
    to: number,
    revision: number,
    isShared: boolean,
  ): void {
    this.#batch = batch;
    this.#column = column;
    this.#places = places;
    this.#from = from;
    this.#to = to;
    this.#revision = revision;
    this.#termNow = this.#term();
    this.#headerSize = this.#header.size(revision, this.#termNow);
    this.#eventsSize = 0;
    for (let i = from; i < to; i++) {
      this.#eventsSize += column.ends[places[i]!]! - column.starts[places[i]!]!;
    }
    this.#isShared = isShared;
    this.#templates.length = 0;
  }

  /** Returns the cost of the response: see `WatchLimits.stepCost`. */
  sendTo(watcher: Watcher): number {
    const { sink } = watcher.stream;
    const idSize = sizeOfId(watcher.id);
    const size = this.#headerSize + idSize + this.#eventsSize;
    this.eventsSent += this.#to - this.#from;
    if (watcher.wantsFragments && size >= this.#limits.fragmentBytes && this.#to - this.#from > 1) {
      return this.#sendFragments(watcher, idSize);
    }
    this.responsesSent++;
    const at = sink.reserve(size);
    if (this.#isShared) {
      const template = (this.#templates[idSize] ??= this.#newTemplate(watcher.id, size));
      const target = sink.buffer;
      target.set(template, at);
      if (idSize > 0) writeNumber(target, at + this.#headerSize + 1, watcher.id);
    } else {
      this.#write(sink.buffer, at, watcher.id, this.#from, this.#to, false);
    }
    sink.sendMessage();
    return costOf(at, size);
  }

  /**
   * Sends events of one revision that were encoded before, in one response or, where that is too
   * large and the watcher allows it, in several of whole pieces.
   */
  sendChunks(watcher: Watcher, { pieces, count }: EventPieces, revision: number): void {
    this.eventsSent += count;
    const term = this.#term();
    const fixed = this.#header.size(revision, term) + sizeOfId(watcher.id) + FRAGMENT_BYTES;
    const limit = watcher.wantsFragments ? this.#limits.fragmentBytes : Number.POSITIVE_INFINITY;
    let from = 0;
    while (from < pieces.length) {
      let to = from + 1;
      let size = pieces[from]!.length;
      while (to < pieces.length && fixed + size + pieces[to]!.length < limit) {
        size += pieces[to++]!.length;
      }
      const head = new Uint8Array(fixed);
      const isLast = to === pieces.length;
      const headEnd = this.#writeHead(head, 0, watcher.id, revision, term, !isLast);
      sendChunks(watcher.stream.sink, [head.subarray(0, headEnd), ...pieces.slice(from, to)]);
      this.responsesSent++;
      from = to;
    }
  }

  #newTemplate(id: number, size: number): Uint8Array {
    const template = new Uint8Array(size);
    this.#write(template, 0, id, this.#from, this.#to, false);
    return template;
  }

  /**
   * Sends pieces below the limit, each with at least one event; all but the last are marked as
   * fragments.
   */
  #sendFragments(watcher: Watcher, idSize: number): number {
    const { sink } = watcher.stream;
    const { fragmentBytes } = this.#limits;
    const fixed = this.#headerSize + idSize + FRAGMENT_BYTES;
    let cost = 0;
    let from = this.#from;
    while (from < this.#to) {
      let to = from + 1;
      let size = fixed + this.#sizeOf(from);
      while (to < this.#to && size + this.#sizeOf(to) < fragmentBytes) {
        size += this.#sizeOf(to++);
      }
      const isLast = to === this.#to;
      const at = sink.reserve(isLast ? size - FRAGMENT_BYTES : size);
      this.#write(sink.buffer, at, watcher.id, from, to, !isLast);
      sink.sendMessage();
      this.responsesSent++;
      cost += costOf(at, size);
      from = to;
    }
    return cost;
  }

  #sizeOf(index: number): number {
    const place = this.#places[index]!;
    return this.#column!.ends[place]! - this.#column!.starts[place]!;
  }

  #writeHead(
    target: Uint8Array,
    at: number,
    id: number,
    revision: number,
    term: number,
    isFragment: boolean,
  ): number {
    let offset = this.#header.write(target, at, revision, term);
    if (id !== 0) {
      target[offset] = WATCH_ID_TAG;
      offset = writeNumber(target, offset + 1, id);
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
    id: number,
    from: number,
    to: number,
    isFragment: boolean,
  ): void {
    let offset = this.#writeHead(target, at, id, this.#revision, this.#termNow, isFragment);
    const { arena } = this.#batch!;
    const { starts, ends } = this.#column!;
    const places = this.#places;
    let i = from;
    while (i < to) {
      // Events that were encoded one after the other are adjacent.
      const start = starts[places[i]!]!;
      let end = ends[places[i]!]!;
      for (i++; i < to && starts[places[i]!] === end; i++) end = ends[places[i]!]!;
      offset = copyRange(target, offset, arena, start, end);
    }
  }
}

function sendChunks(sink: WatchSink, pieces: readonly Uint8Array[]): void {
  let sizeBytes = 0;
  for (const piece of pieces) sizeBytes += piece.length;
  if (sink.sendMessageChunks !== undefined) {
    sink.sendMessageChunks(pieces, sizeBytes);
    return;
  }
  let at = sink.reserve(sizeBytes);
  for (const piece of pieces) {
    sink.buffer.set(piece, at);
    at += piece.length;
  }
  sink.sendMessage();
}

function costOf(at: number, sizeBytes: number): number {
  return 1 + Math.floor(sizeBytes / COST_BYTES) + (at < BUFFER_BEGIN ? WRITE_COST : 0);
}

function sizeOfId(id: number): number {
  return id === 0 ? 0 : 1 + sizeNumber(id);
}

// Events on their way to watchers, in columns: views of the store's records, and the bytes of field
// 11 of WatchResponse, which are encoded when first needed and then shared.
//
//   WatchResponse.events, of a put:            0x5a length │ 0x12 length KeyValue │ 0x1a len prev
//                         of a deletion: 0x5a length │ 08 01 │ 0x12 length key 18 mod │ 0x1a …
//
// Each event has at most two forms, without and with the previous KeyValue. They lie in an arena in
// the order of encoding, so the events of one group are usually adjacent.

const EVENTS_TAG = (11 << 3) | 2;
const TYPE_TAG = 1 << 3;
const TYPE_DELETE = 1;
const KV_TAG = (2 << 3) | 2;
const PREV_KV_TAG = (3 << 3) | 2;
const MOD_REVISION_TAG = 3 << 3;

const ARENA_BYTES = 64 * 1024;
const largerArenas = new BufferPool();
/** Up to this many references to small records may stay until the next batch overwrites them. */
const KEPT_MAX = 64;

/** Positions of the encoded events in the arena; -1 means not encoded yet. */
class EncodedColumn {
  readonly starts: number[] = [];
  readonly ends: number[] = [];
}

export class EventBatch {
  count = 0;
  /** Size of the records. */
  sizeBytes = 0;
  readonly revisions: number[] = [];
  readonly plain: EncodedColumn = new EncodedColumn();
  readonly withPrevious: EncodedColumn = new EncodedColumn();
  readonly #usualArena = new Uint8Array(ARENA_BYTES);
  arena: Uint8Array = this.#usualArena;
  readonly #mvcc: Mvcc;
  readonly #keys: string[] = [];
  readonly #buffers: Uint8Array[] = [];
  readonly #starts: number[] = [];
  readonly #ends: number[] = [];
  readonly #tombstones: boolean[] = [];
  /** null: there is none; undefined: not looked up yet. */
  readonly #previous: (RecordView | null | undefined)[] = [];
  readonly #view = new KeyValueView();
  #used = 0;

  constructor(mvcc: Mvcc) {
    this.#mvcc = mvcc;
  }

  /**
   * Adds an event and returns its position. `before` is the previous record, if reading in order
   * has passed it.
   */
  add(
    revision: number,
    key: string,
    tombstone: boolean,
    bytes: Uint8Array,
    start: number,
    end: number,
    before: PreviousRecords | null,
  ): number {
    const at = this.count++;
    this.sizeBytes += end - start;
    this.revisions[at] = revision;
    this.#keys[at] = key;
    this.#buffers[at] = bytes;
    this.#starts[at] = start;
    this.#ends[at] = end;
    this.#tombstones[at] = tombstone;
    this.#previous[at] = before?.find(key, revision);
    this.plain.starts[at] = -1;
    this.withPrevious.starts[at] = -1;
    return at;
  }

  clear(): void {
    if (this.count > KEPT_MAX || this.sizeBytes > ARENA_BYTES) {
      this.#keys.length = 0;
      this.#buffers.length = 0;
      this.#previous.length = 0;
    }
    this.count = 0;
    this.sizeBytes = 0;
    this.#used = 0;
    if (this.arena !== this.#usualArena) largerArenas.release(this.arena);
    this.arena = this.#usualArena;
  }

  /** What was encoded so far, in memory that is not used again. */
  takeArena(): Uint8Array {
    return this.arena.slice(0, this.#used);
  }

  /** Encodes the event if necessary and returns its size. */
  encode(at: number, withPrevious: boolean): number {
    const { starts, ends } = withPrevious ? this.withPrevious : this.plain;
    if (starts[at]! < 0) {
      const previous = withPrevious ? this.#previousOf(at) : null;
      if (withPrevious && previous === null) {
        this.encode(at, false);
        starts[at] = this.plain.starts[at]!;
        ends[at] = this.plain.ends[at]!;
      } else {
        starts[at] = this.#used;
        ends[at] = this.#used = this.#write(at, previous);
      }
    }
    return ends[at]! - starts[at]!;
  }

  #write(at: number, previous: RecordView | null): number {
    const revision = this.revisions[at]!;
    const tombstone = this.#tombstones[at]!;
    const start = this.#starts[at]!;
    const end = this.#ends[at]!;
    const kvSize = end - start + (tombstone ? 1 + sizeNumber(revision) : 0);
    let size = 1 + sizeDelimited(kvSize) + (tombstone ? 2 : 0);
    if (previous !== null) size += 1 + sizeDelimited(previous.end - previous.start);
    this.#ensure(1 + sizeDelimited(size));
    const target = this.arena;
    let offset = this.#used;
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

  #ensure(sizeBytes: number): void {
    const needed = this.#used + sizeBytes;
    if (needed <= this.arena.length) return;
    this.arena = largerArenas.grow(this.arena, this.#used, needed);
  }

  /**
   * Returns the key's previous record, unless this event created the key or the record is
   * compacted.
   */
  #previousOf(at: number): RecordView | null {
    const before = this.revisions[at]! - 1;
    if (before < this.#mvcc.compactRevision || this.#isCreation(at)) return null;
    const known = this.#previous[at];
    if (known !== undefined) return known;
    const slot = this.#mvcc.index.findText(this.#keys[at]!);
    if (!this.#mvcc.findRecordOf(slot, before)) return null;
    const { foundBytes, foundStart, foundEnd } = this.#mvcc.records;
    return { bytes: foundBytes, start: foundStart, end: foundEnd };
  }

  #isCreation(at: number): boolean {
    if (this.#tombstones[at]!) return false;
    viewKeyValue(this.#buffers[at]!, this.#starts[at]!, this.#ends[at]!, this.#view);
    return this.#view.createRevision === this.#view.modRevision;
  }
}

// The last record of each key that a reader of history has passed. Without it each previous
// KeyValue would be searched from the newest revision of the key backwards: for a watcher half a
// million revisions of one key behind, that is half a million steps for every event.

interface RecordView {
  readonly bytes: Uint8Array;
  readonly start: number;
  readonly end: number;
}

interface Passed {
  revision: number;
  /** null for a tombstone. */
  record: RecordView | null;
  /** The key's record before `revision`; undefined when unknown. */
  before: RecordView | null | undefined;
}

/** Limits the remembered keys; above it all are dropped and looked up again. */
const KEYS_MAX = 4096;
/** The same for the memory that their records lie in, which stays as long as one is remembered. */
const PASSED_BYTES_MAX = 16 * 1024 * 1024;

export class PreviousRecords {
  readonly #passed = new Map<string, Passed>();
  #throughRevision = 0;
  /** The size of all arrays that records have come from, and the last of them. */
  #passedBytes = 0;
  #lastBytes: Uint8Array | undefined;

  clear(): void {
    this.#passed.clear();
    this.#passedBytes = 0;
    this.#lastBytes = undefined;
  }

  /** Keeps what is remembered only if reading continues where it ended. */
  continueAt(fromRevision: number): void {
    if (fromRevision !== this.#throughRevision + 1) this.clear();
  }

  /** Records that everything up to this revision was read. */
  passedThrough(revision: number): void {
    this.#throughRevision = revision;
  }

  /** Returns the KeyValue before `revision`: null for none, undefined if it is unknown here. */
  find(key: string, revision: number): RecordView | null | undefined {
    const passed = this.#passed.get(key);
    if (passed === undefined) return undefined;
    return passed.revision < revision ? passed.record : passed.before;
  }

  /** Remembers a record that was read; call it after `find` for its event. */
  note(key: string, revision: number, record: RecordView | null): void {
    if (record !== null && record.bytes !== this.#lastBytes) {
      if (this.#passedBytes > PASSED_BYTES_MAX) this.clear();
      this.#passedBytes += record.bytes.length;
      this.#lastBytes = record.bytes;
    }
    const passed = this.#passed.get(key);
    if (passed === undefined) {
      if (this.#passed.size >= KEYS_MAX) this.clear();
      this.#passed.set(key, { revision, record, before: undefined });
      return;
    }
    if (passed.revision < revision) passed.before = passed.record;
    passed.revision = revision;
    passed.record = record;
  }
}
