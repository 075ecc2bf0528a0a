// Uncommitted records of the `key` bucket. The layout is columnar, so 10,000 records take a few
// typed arrays (one per field) and a few chunks (large buffers that hold the records' bytes)
// instead of 10,000 objects. Revisions are increasing, so a lookup is O(1) if each main revision
// has one record, and a binary search otherwise. The columns are split into blocks, because growing
// a large array takes tens of milliseconds.
//
// Chunks are never moved, so a commit can fill each leaf page with a single copy. A chunk is reused
// once its records are committed, unless a reader has retained one of them (`ChunkAllocator`).
//
// A small request can write any amount, for example by deleting a prefix. The batch does not hold
// such records. One row stands for a run of them, and a `RecordGenerator` produces each whenever it
// is read or committed.

import { assert } from "../base/assert.ts";
import { bufferPool } from "../base/buffer-pool.ts";
import type { FoundRecord } from "./revision-search.ts";
import { REVISION_BYTES, TOMBSTONE_KEY_BYTES, writeRevision } from "./schema.ts";

/** The chunk size. A view of even one small record keeps its whole chunk alive. */
const CHUNK_BYTES = 256 << 10;
/**
 * The initial number of rows per column. V8 allocates typed arrays of up to 64 bytes on its
 * heap, which is cheap for small batches.
 */
const MIN_CAPACITY = 8;
/**
 * Rows per block, as a power of two. A typical batch fits in one block.
 * @atLeast 3 A block must hold `MIN_CAPACITY` rows.
 */
const BLOCK_BITS = 14;
const BLOCK_RECORDS = 1 << BLOCK_BITS;
const BLOCK_MASK = BLOCK_RECORDS - 1;
/** @fixed The range of a 32-bit column. */
const MAX_SUB_REVISION = 2 ** 32 - 1;

/** Produces the values of records in one revision. It must be usable until they are committed. */
export interface RecordGenerator {
  /**
   * Returns a new buffer that has `headBytes` for the caller to fill, followed by the record's
   * value. It may read records that precede this one.
   */
  generate(sub: number, headBytes: number): Uint8Array;
}

interface Block {
  readonly mainRevisions: Float64Array;
  /** For a generated row, the sub revision of its last record. */
  readonly subRevisions: Uint32Array;
  /** The index of the row's chunk or generator in `RecordBatch.#sources`. */
  readonly sourceIndexes: Uint32Array;
  /**
   * The record's offset in its chunk. For a generated row, the sub revision of its first record.
   */
  readonly starts: Uint32Array;
  /** 0 marks a generated row. */
  readonly ends: Uint32Array;
  /** 0 marks a deleted record. */
  readonly keySizes: Uint8Array;
  /** The checksum that the writer supplied, or 0 if the commit must compute it. */
  readonly checksums: Int32Array;
}

/**
 * Memory for records. Batches share it, so that a small batch does not waste a chunk. Readers do
 * not say when they drop a record, so a retained chunk is left to the garbage collector.
 */
export class ChunkAllocator {
  /** The chunk that is being filled. `reserve` replaces it when it is full. */
  bytes: Uint8Array = new Uint8Array(0);
  #used = 0;
  /** The main revision of the last record in `bytes`. */
  #lastRevision = 0;
  #isRetained = false;
  /** The full chunks that no reader has retained, oldest first, and their last main revisions. */
  readonly #reusable = new Map<Uint8Array, number>();

  /** Reserves `lengthBytes` for a record of revision `main`. Returns their offset in `bytes`. */
  reserve(main: number, lengthBytes: number): number {
    if (this.#used + lengthBytes > this.bytes.length) {
      if (!this.#isRetained) this.#reusable.set(this.bytes, this.#lastRevision);
      this.bytes = bufferPool.acquire(Math.max(CHUNK_BYTES, lengthBytes));
      this.#used = 0;
      this.#isRetained = false;
    }
    this.#lastRevision = main;
    const at = this.#used;
    this.#used += lengthBytes;
    return at;
  }

  /** Keeps the records in `chunk` valid for as long as they are referenced. */
  retain(chunk: Uint8Array): void {
    if (chunk === this.bytes) this.#isRetained = true;
    else this.#reusable.delete(chunk);
  }

  retainAll(): void {
    this.#isRetained = true;
    this.#reusable.clear();
  }

  /**
   * Forgets the full chunks that end before `uncommittedRevision`, and reuses those of them that
   * also end before `lentRevision`.
   */
  releaseCommitted(uncommittedRevision: number, lentRevision: number): void {
    for (const [chunk, lastRevision] of this.#reusable) {
      if (lastRevision >= uncommittedRevision) return;
      this.#reusable.delete(chunk);
      if (lastRevision < lentRevision) bufferPool.release(chunk);
    }
  }
}

export class RecordBatch {
  readonly #allocator: ChunkAllocator;
  /** The chunks and generators of the rows, oldest first. */
  readonly #sources: (Uint8Array | RecordGenerator)[] = [];
  /** Only the first block grows. The others are allocated at full size. */
  readonly #blocks: Block[] = [newBlock(MIN_CAPACITY)];
  #capacity = MIN_CAPACITY;
  rowCount = 0;
  /** The number of records and their size, including the generated ones. */
  count = 0;
  sizeBytes = 0;
  /** The main revision of the first generated record, or Infinity. */
  firstGeneratedRevision: number = Number.POSITIVE_INFINITY;

  constructor(allocator: ChunkAllocator) {
    this.#allocator = allocator;
  }

  /** Appends a record. Returns the offset in `ChunkAllocator.bytes` at which to write its value. */
  reserve(main: number, sub: number, tombstone: boolean, valueBytes: number): number {
    const keySize = this.#countRecord(main, sub, tombstone, valueBytes);
    const start = this.#allocator.reserve(main, keySize + valueBytes);
    const { bytes } = this.#allocator;
    this.#addRow(main, sub, keySize, bytes, start, start + keySize + valueBytes);
    return writeRevision(bytes, start, main, sub, tombstone);
  }

  /** Appends a record whose value `generator` produces. All its records must be of one kind. */
  addGenerated(
    main: number,
    sub: number,
    tombstone: boolean,
    valueBytes: number,
    generator: RecordGenerator,
  ): void {
    const keySize = this.#countRecord(main, sub, tombstone, valueBytes);
    const last = this.rowCount - 1;
    this.firstGeneratedRevision = Math.min(this.firstGeneratedRevision, main);
    if (this.#sources.at(-1) === generator && this.lastSubAt(last) === sub - 1) {
      this.#blocks[last >>> BLOCK_BITS]!.subRevisions[last & BLOCK_MASK] = sub;
    } else this.#addRow(main, sub, keySize, generator, /* start */ sub, /* end */ 0);
  }

  /** Returns the size of the record's key. */
  #countRecord(main: number, sub: number, tombstone: boolean, valueBytes: number): number {
    assert(sub <= MAX_SUB_REVISION, "transaction has too many changes", sub);
    if (this.rowCount > 0) {
      const row = this.rowCount - 1;
      const last = this.mainAt(row);
      const isIncreasing = main > last || (main === last && sub > this.lastSubAt(row));
      assert(isIncreasing, "record revision is not increasing (main, previous main)", main, last);
    }
    const keySize = tombstone ? TOMBSTONE_KEY_BYTES : REVISION_BYTES;
    this.count++;
    this.sizeBytes += keySize + valueBytes;
    return keySize;
  }

  #addRow(
    main: number,
    sub: number,
    keySize: number,
    source: Uint8Array | RecordGenerator,
    start: number,
    end: number,
  ): void {
    const row = this.rowCount++;
    if (row === this.#capacity) this.#grow();
    const sources = this.#sources;
    if (sources.length === 0 || sources[sources.length - 1] !== source) sources.push(source);
    const block = this.#blocks[row >>> BLOCK_BITS]!;
    const at = row & BLOCK_MASK;
    block.mainRevisions[at] = main;
    block.subRevisions[at] = sub;
    block.sourceIndexes[at] = sources.length - 1;
    block.starts[at] = start;
    block.ends[at] = end;
    block.keySizes[at] = keySize;
  }

  /** The last record must have a row of its own. */
  setLastChecksum(checksum: number): void {
    const row = this.rowCount - 1;
    this.#blocks[row >>> BLOCK_BITS]!.checksums[row & BLOCK_MASK] = checksum;
  }

  get firstRevision(): number {
    return this.rowCount === 0 ? Infinity : this.mainAt(0);
  }

  get lastRevision(): number {
    return this.rowCount === 0 ? 0 : this.mainAt(this.rowCount - 1);
  }

  /** Returns the row of the record, deleted or not, or -1. */
  find(main: number, sub: number): number {
    const row = this.lowerBound(main, sub);
    if (row === this.rowCount) return -1;
    return this.mainAt(row) === main && this.firstSubAt(row) <= sub ? row : -1;
  }

  /** Returns the first row that has a record at or after the given revision. */
  lowerBound(main: number, sub: number): number {
    const guess = main - this.mainAt(0);
    const isInside = guess >= 0 && guess < this.rowCount;
    if (isInside && this.mainAt(guess) === main && this.lastSubAt(guess) === sub) return guess;
    let low = 0;
    let high = this.rowCount;
    while (low < high) {
      const middle = (low + high) >> 1;
      const other = this.mainAt(middle);
      if (other < main || (other === main && this.lastSubAt(middle) < sub)) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  mainAt(row: number): number {
    return this.#blocks[row >>> BLOCK_BITS]!.mainRevisions[row & BLOCK_MASK]!;
  }

  firstSubAt(row: number): number {
    const { starts, subRevisions } = this.#blocks[row >>> BLOCK_BITS]!;
    return (this.isGenerated(row) ? starts : subRevisions)[row & BLOCK_MASK]!;
  }

  lastSubAt(row: number): number {
    return this.#blocks[row >>> BLOCK_BITS]!.subRevisions[row & BLOCK_MASK]!;
  }

  isGenerated(row: number): boolean {
    return this.#blocks[row >>> BLOCK_BITS]!.ends[row & BLOCK_MASK] === 0;
  }

  /** Fills `found` with one of the row's records. Returns false if the record was deleted. */
  load(row: number, sub: number, found: FoundRecord): boolean {
    const block = this.#blocks[row >>> BLOCK_BITS]!;
    const at = row & BLOCK_MASK;
    const keySize = block.keySizes[at]!;
    if (keySize === 0) return false;
    const tombstone = keySize === TOMBSTONE_KEY_BYTES;
    const source = this.#sources[block.sourceIndexes[at]!]!;
    if (block.ends[at] === 0) {
      // The generator may itself read into `found`, so it has to run first.
      const bytes = (source as RecordGenerator).generate(sub, keySize);
      writeRevision(bytes, 0, block.mainRevisions[at]!, sub, tombstone);
      found.bytes = bytes;
      found.keyStart = 0;
      found.end = bytes.length;
    } else {
      found.bytes = source as Uint8Array;
      found.keyStart = block.starts[at]!;
      found.end = block.ends[at]!;
    }
    found.start = found.keyStart + keySize;
    found.tombstone = tombstone;
    return true;
  }

  /** Keeps the record that `load` has put into `found` valid after the commit. */
  retain(found: FoundRecord): void {
    this.#allocator.retain(found.bytes);
  }

  /** Returns the checksum that was supplied for the row's record, or 0. */
  checksumAt(row: number): number {
    return this.#blocks[row >>> BLOCK_BITS]!.checksums[row & BLOCK_MASK]!;
  }

  deleteAt(row: number): void {
    assert(!this.isGenerated(row), "deletion of a generated record", this.mainAt(row));
    this.#blocks[row >>> BLOCK_BITS]!.keySizes[row & BLOCK_MASK] = 0;
  }

  #grow(): void {
    if (this.#capacity >= BLOCK_RECORDS) {
      this.#blocks.push(newBlock(BLOCK_RECORDS));
      this.#capacity += BLOCK_RECORDS;
      return;
    }
    const old = this.#blocks[0]!;
    this.#capacity *= 2;
    const block = newBlock(this.#capacity);
    block.mainRevisions.set(old.mainRevisions);
    block.subRevisions.set(old.subRevisions);
    block.sourceIndexes.set(old.sourceIndexes);
    block.starts.set(old.starts);
    block.ends.set(old.ends);
    block.keySizes.set(old.keySizes);
    block.checksums.set(old.checksums);
    this.#blocks[0] = block;
  }
}

function newBlock(capacity: number): Block {
  return {
    mainRevisions: new Float64Array(capacity),
    subRevisions: new Uint32Array(capacity),
    sourceIndexes: new Uint32Array(capacity),
    starts: new Uint32Array(capacity),
    ends: new Uint32Array(capacity),
    keySizes: new Uint8Array(capacity),
    checksums: new Int32Array(capacity),
  };
}
