// Arena storage for the bytes of all keys, indexed by slot (a small integer that identifies a key).
// The keys live in a few large off-heap arrays, so they add no garbage collection work.
//
// Each block holds the keys of 8192 slots with prefix compression. It starts with a base key (the
// first key stored), and for every key it stores only the suffix after the prefix shared with the
// base key. An index checkpoint (the saved copy of the key index that a restart loads) assigns
// slots in key order, so suffixes are short after a restart. A block has three arrays:
//
//   bytes    the length of the base key (one byte), the base key, and then all suffixes
//   starts   for each slot: (offset of its suffix in `bytes`) << 8 | length of the shared prefix
//   lengths  for each slot: the length of its suffix
//
// With the base key "/pods/a-17", the key "/pods/b-03" shares 6 bytes and has the suffix "b-03".
//
// New suffixes are appended. The space of removed keys is reclaimed when the block next fills up,
// or when they take a quarter of it.

import { copyOf } from "../../base/copy-bytes.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import { copyRange } from "../../wire/protobuf/writer.ts";
import { BLOCK_BITS, BLOCK_MASK, BLOCK_SLOTS } from "./slot-blocks.ts";

/**
 * Large enough for the longest base key.
 * @fixed Part of the layout of a block.
 */
const INITIAL_BYTES = 256;
/**
 * Longer keys are stored as strings, so that a block stays small enough to copy without stalling
 * the event loop.
 */
const MAX_INLINE_KEY_BYTES = 1000;
/** A block is rewritten to release the bytes of removed keys only if they exceed both limits. */
const MAX_DEAD_RATIO = 0.25;
const MAX_DEAD_BYTES = 32 << 10;
/** Stored in place of a suffix length to mark a key that is stored as a string. */
const LONG_KEY_MARKER = 0xffff;
/** @fixed Part of the layout of a block. */
const SHARED_BITS = 8;
const MAX_SHARED_BYTES = (1 << SHARED_BITS) - 1;

/** Scratch buffer for the key that `#copyToScratch` reassembles. */
const keyScratch = new Uint8Array(MAX_INLINE_KEY_BYTES);

/** One block as stored in an index checkpoint. The keys in `longKeys` are not in the arrays. */
export interface KeyArenaBlock {
  readonly bytes: Uint8Array;
  readonly starts: Uint32Array;
  readonly lengths: Uint16Array;
  readonly longKeys: readonly (readonly [slot: number, key: string])[];
}

interface Hasher {
  hash(bytes: Uint8Array, start: number, end: number): number;
  hashText(key: string): number;
}

interface Block {
  bytes: Uint8Array;
  /** A copy of the base key, because copying a part of `bytes` would allocate a view each time. */
  base: Uint8Array;
  usedBytes: number;
  /** The part of `usedBytes` that belongs to removed keys. */
  deadBytes: number;
  /** One more than the highest slot offset ever used in this block. */
  slotCount: number;
  readonly starts: Uint32Array;
  readonly lengths: Uint16Array;
}

export class KeyArena {
  readonly #blocks: Block[] = [];
  readonly #longKeys = new Map<number, string>();
  /** The total length of the keys that are stored as strings, which `memoryBytes` excludes. */
  longKeyBytes = 0;

  /** Returns the key as a latin1 string. */
  keyOf(slot: number): string {
    const length = this.#copyToScratch(slot);
    return length === LONG_KEY_MARKER ? this.#longKeys.get(slot)! : latin1(keyScratch, 0, length);
  }

  lengthOf(slot: number): number {
    const { starts, lengths } = this.#blocks[slot >>> BLOCK_BITS]!;
    const at = slot & BLOCK_MASK;
    if (lengths[at] === LONG_KEY_MARKER) return this.#longKeys.get(slot)!.length;
    return (starts[at]! & MAX_SHARED_BYTES) + lengths[at]!;
  }

  /** Returns an array that begins with the key, and is valid until the next call to any arena. */
  borrow(slot: number): Uint8Array {
    const isLong = this.#copyToScratch(slot) === LONG_KEY_MARKER;
    return isLong ? latin1Bytes(this.#longKeys.get(slot)!) : keyScratch;
  }

  /** Reports whether the key of the slot is `bytes[start, end)`. */
  equals(slot: number, bytes: Uint8Array, start: number, end: number): boolean {
    const { bytes: blockBytes, starts, lengths } = this.#blocks[slot >>> BLOCK_BITS]!;
    const at = slot & BLOCK_MASK;
    const length = lengths[at]!;
    if (length === LONG_KEY_MARKER) return this.#longKeys.get(slot) === latin1(bytes, start, end);
    const shared = starts[at]! & MAX_SHARED_BYTES;
    if (shared + length !== end - start) return false;
    for (let i = 0; i < shared; i++) if (blockBytes[1 + i] !== bytes[start + i]) return false;
    const suffixStart = starts[at]! >>> SHARED_BITS;
    for (let i = 0; i < length; i++)
      if (blockBytes[suffixStart + i] !== bytes[start + shared + i]) return false;
    return true;
  }

  /** Returns the byte at `index` of the slot's key, or -1 after the end of the key. */
  byteAt(slot: number, index: number): number {
    const { bytes, starts, lengths } = this.#blocks[slot >>> BLOCK_BITS]!;
    const at = slot & BLOCK_MASK;
    const length = lengths[at]!;
    if (length === LONG_KEY_MARKER) return this.#longKeys.get(slot)!.codePointAt(index) ?? -1;
    const inSuffix = index - (starts[at]! & MAX_SHARED_BYTES);
    if (inSuffix < 0) return bytes[1 + index]!;
    return inSuffix < length ? bytes[(starts[at]! >>> SHARED_BITS) + inSuffix]! : -1;
  }

  /** Returns the length of two keys' common prefix, which is known to be at least `knownBytes`. */
  commonPrefixBytes(slot: number, otherSlot: number, knownBytes: number): number {
    const a = this.#blocks[slot >>> BLOCK_BITS]!;
    const b = this.#blocks[otherSlot >>> BLOCK_BITS]!;
    const lengthA = a.lengths[slot & BLOCK_MASK]!;
    const lengthB = b.lengths[otherSlot & BLOCK_MASK]!;
    let at = knownBytes;
    if (lengthA === LONG_KEY_MARKER || lengthB === LONG_KEY_MARKER) {
      const [left, right] = [this.keyOf(slot), this.keyOf(otherSlot)];
      while (at < left.length && left.charCodeAt(at) === right.charCodeAt(at)) at++;
      return at;
    }
    const startA = a.starts[slot & BLOCK_MASK]!;
    const startB = b.starts[otherSlot & BLOCK_MASK]!;
    const sharedA = startA & MAX_SHARED_BYTES;
    const sharedB = startB & MAX_SHARED_BYTES;
    const shiftA = (startA >>> SHARED_BITS) - sharedA;
    const shiftB = (startB >>> SHARED_BITS) - sharedB;
    if (a === b) at = Math.max(at, Math.min(sharedA, sharedB));
    for (const end = Math.min(sharedA + lengthA, sharedB + lengthB); at < end; at++) {
      if (a.bytes[at + (at < sharedA ? 1 : shiftA)] !== b.bytes[at + (at < sharedB ? 1 : shiftB)])
        break;
    }
    return at;
  }

  /** Hashes the slot's key with `table`'s hash function. */
  hashAt(slot: number, table: Hasher): number {
    const length = this.#copyToScratch(slot);
    return length === LONG_KEY_MARKER
      ? table.hashText(this.#longKeys.get(slot)!)
      : table.hash(keyScratch, 0, length);
  }

  /** Copies the key to `keyScratch` and returns its length, or returns LONG_KEY_MARKER. */
  #copyToScratch(slot: number): number {
    const { bytes, base, starts, lengths } = this.#blocks[slot >>> BLOCK_BITS]!;
    const at = slot & BLOCK_MASK;
    const length = lengths[at]!;
    if (length === LONG_KEY_MARKER) return LONG_KEY_MARKER;
    const shared = starts[at]! & MAX_SHARED_BYTES;
    if (shared > 0) keyScratch.set(base);
    const suffixStart = starts[at]! >>> SHARED_BITS;
    return copyRange(keyScratch, shared, bytes, suffixStart, suffixStart + length);
  }

  /** Stores the key for a new or cleared slot. New slots must be added in ascending order. */
  set(slot: number, bytes: Uint8Array, start: number, end: number): void {
    if (slot >>> BLOCK_BITS === this.#blocks.length) this.#blocks.push(newBlock());
    const block = this.#blocks[slot >>> BLOCK_BITS]!;
    const at = slot & BLOCK_MASK;
    if (block.usedBytes === 0) {
      // The base key must fit in `keyScratch`.
      block.bytes[0] = Math.min(end - start, MAX_SHARED_BYTES, MAX_INLINE_KEY_BYTES);
      block.usedBytes = copyRange(block.bytes, 1, bytes, start, start + block.bytes[0]);
      block.base = baseOf(block.bytes);
    }
    if (at >= block.slotCount) block.slotCount = at + 1;
    if (end - start > MAX_INLINE_KEY_BYTES) {
      block.lengths[at] = LONG_KEY_MARKER;
      this.#setLong(slot, latin1(bytes, start, end));
      return;
    }
    const blockBytes = block.bytes;
    const maxShared = Math.min(blockBytes[0]!, end - start);
    let shared = 0;
    while (shared < maxShared && blockBytes[1 + shared] === bytes[start + shared]) shared++;
    const length = end - start - shared;
    if (block.usedBytes + length > block.bytes.length) growBlock(block, length);
    block.starts[at] = (block.usedBytes << SHARED_BITS) | shared;
    block.lengths[at] = length;
    block.usedBytes = copyRange(block.bytes, block.usedBytes, bytes, start + shared, end);
  }

  /** Returns the number of bytes that are stored for the slot's key. */
  storedBytesOf(slot: number): number {
    const length = this.#blocks[slot >>> BLOCK_BITS]!.lengths[slot & BLOCK_MASK]!;
    return length === LONG_KEY_MARKER ? this.#longKeys.get(slot)!.length : length;
  }

  get largestBlockBytes(): number {
    return this.#blocks.reduce((max, { usedBytes }) => Math.max(max, usedBytes), 0);
  }

  get memoryBytes(): number {
    let sum = 0;
    for (const { bytes, starts, lengths } of this.#blocks) {
      sum += bytes.length + starts.byteLength + lengths.byteLength;
    }
    return sum;
  }

  /** Copies the key in `fromSlot` of the arena `from` to `slot` of this arena. */
  copy(slot: number, from: KeyArena, fromSlot: number): void {
    this.set(slot, from.borrow(fromSlot), 0, from.lengthOf(fromSlot));
  }

  /** Returns views of the block that starts at `slot`, limited to `count` slots. */
  blockAt(slot: number, count: number): KeyArenaBlock {
    const { bytes, usedBytes, starts, lengths } = this.#blocks[slot >>> BLOCK_BITS]!;
    const longKeys: [number, string][] = [];
    for (let i = 0; i < count; i++) {
      if (lengths[i] === LONG_KEY_MARKER) longKeys.push([slot + i, this.#longKeys.get(slot + i)!]);
    }
    return {
      bytes: bytes.subarray(0, usedBytes),
      starts: starts.subarray(0, count),
      lengths: lengths.subarray(0, count),
      longKeys,
    };
  }

  /** Releases the last block, which contains `slot`, after it has been checkpointed. */
  dropBlock(slot: number): void {
    this.#longKeys.clear();
    this.longKeyBytes = 0;
    this.#blocks[slot >>> BLOCK_BITS] = newBlock(/* slots */ 0);
  }

  /** Appends a checkpointed block. Every block but the last must be full. */
  loadBlock({ bytes, starts, lengths, longKeys }: KeyArenaBlock): void {
    this.#blocks.push({
      bytes,
      base: baseOf(bytes),
      usedBytes: bytes.length,
      deadBytes: 0,
      slotCount: lengths.length,
      starts: padToLength(starts, Uint32Array, BLOCK_SLOTS),
      lengths: padToLength(lengths, Uint16Array, BLOCK_SLOTS),
    });
    for (const [slot, text] of longKeys) this.#setLong(slot, text);
  }

  #setLong(slot: number, text: string): void {
    this.#longKeys.set(slot, text);
    this.longKeyBytes += text.length;
  }

  clear(slot: number): void {
    const block = this.#blocks[slot >>> BLOCK_BITS]!;
    const at = slot & BLOCK_MASK;
    if (block.lengths[at] === LONG_KEY_MARKER) {
      this.longKeyBytes -= this.#longKeys.get(slot)!.length;
      this.#longKeys.delete(slot);
    } else block.deadBytes += block.lengths[at]!;
    block.lengths[at] = block.starts[at] = 0;
    if (block.deadBytes > Math.max(MAX_DEAD_BYTES, MAX_DEAD_RATIO * block.usedBytes))
      growBlock(block, /* length */ 0);
  }
}

function baseOf(bytes: Uint8Array): Uint8Array {
  return copyOf(bytes, 1, 1 + (bytes[0] ?? 0));
}

function newBlock(slots = BLOCK_SLOTS): Block {
  return {
    bytes: new Uint8Array(INITIAL_BYTES),
    base: new Uint8Array(0),
    usedBytes: 0,
    deadBytes: 0,
    slotCount: 0,
    starts: new Uint32Array(slots),
    lengths: new Uint16Array(slots),
  };
}

type WordArray = Int32Array | Uint32Array | Uint16Array;

/** Returns `saved` if it has `length` elements, otherwise a zero-padded copy of that length. */
export function padToLength<T extends WordArray>(
  saved: T,
  Kind: new (length: number) => T,
  length: number,
): T {
  if (saved.length === length) return saved;
  const full = new Kind(length);
  full.set(saved);
  return full;
}

/** Reallocates the block so that `length` more bytes fit, dropping the bytes of removed keys. */
function growBlock(block: Block, length: number): void {
  const neededBytes = block.usedBytes - block.deadBytes + length;
  // Extrapolate the final size of a partly filled block from its average bytes per slot, and add a
  // 3% margin. Allocate at least 6% more than is needed now, and at most twice as much.
  const growth = Math.min(2, Math.max(1.06, (1.03 * BLOCK_SLOTS) / block.slotCount));
  const bytes = new Uint8Array(Math.max(INITIAL_BYTES, Math.ceil(neededBytes * growth)));
  if (block.deadBytes === 0) bytes.set(block.bytes.subarray(0, block.usedBytes));
  else {
    const { starts, lengths } = block;
    let to = copyRange(bytes, 0, block.bytes, 0, 1 + block.bytes[0]!);
    for (let i = 0; i < BLOCK_SLOTS; i++) {
      const size = lengths[i]!;
      if (size === 0 || size === LONG_KEY_MARKER) continue;
      const start = starts[i]! >>> SHARED_BITS;
      starts[i] = (to << SHARED_BITS) | (starts[i]! & MAX_SHARED_BYTES);
      to = copyRange(bytes, to, block.bytes, start, start + size);
    }
    block.usedBytes = to;
    block.deadBytes = 0;
  }
  block.bytes = bytes;
}
