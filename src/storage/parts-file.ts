// A file of length-prefixed byte arrays (parts). Each part's CRC continues from the previous
// part's:
//
//   length u32 │ crc32 u32 │ bytes     little-endian, repeated
//
// The file is written once and read once. It holds a checkpoint of the key index. The index can be
// rebuilt from the database, so a corrupted file is simply ignored.

import { dirname } from "node:path/posix";
import { allocUninitialized } from "../base/alloc.ts";
import { crc32 } from "../base/crc32.ts";
import type { Disk, File } from "../io/io.ts";
import { preferHugePages } from "../io/libc.ts";
import { finish, type Task } from "../io/task.ts";

const HEADER_BYTES = 8;
/**
 * Parts are read into shared blocks of this size. V8 runs a GC after each allocation of 64 MB or
 * more, so one allocation for many parts causes fewer GCs than one for each part.
 */
const BLOCK_BYTES = 256 << 20;
/** Parts are aligned so that they can be viewed as any typed array. */
const ALIGNMENT_BYTES = 8;

export class PartsWriter {
  readonly #disk: Disk;
  readonly #file: File;
  #position = 0;
  #crc = 0;

  /** Creates the file. @throws an I/O error */
  constructor(disk: Disk, path: string) {
    this.#disk = disk;
    this.#file = disk.open(path, { mode: "create" });
  }

  /** Appends a part. @throws an I/O error */
  *write(part: Uint8Array): Task {
    const bytes = this.#encodeAndAdvance(part);
    yield* finish((done) => this.#file.write(bytes, this.#position - bytes.length, done));
  }

  /** Appends a part synchronously, for use at startup. @throws an I/O error */
  writeBlocking(part: Uint8Array): void {
    const bytes = this.#encodeAndAdvance(part);
    this.#file.writeBlocking(bytes, this.#position - bytes.length);
  }

  #encodeAndAdvance(part: Uint8Array): Uint8Array {
    this.#crc = crc32(part, 0, part.length, this.#crc);
    const bytes = new Uint8Array(HEADER_BYTES + part.length);
    const view = new DataView(bytes.buffer);
    view.setUint32(0, part.length, true);
    view.setUint32(4, this.#crc, true);
    bytes.set(part, HEADER_BYTES);
    this.#position += bytes.length;
    return bytes;
  }

  /** Syncs the file and its directory. @throws an I/O error */
  *finish(): Task {
    yield* finish((done) => this.#file.sync(done));
    yield* finish((done) => this.#disk.syncDirectory(dirname(this.#file.path), done));
  }

  /** Syncs the file and its directory synchronously. @throws an I/O error */
  finishBlocking(): void {
    this.#file.syncBlocking();
    this.#disk.syncDirectory(dirname(this.#file.path));
  }

  /** Closes the file without syncing. No write may be in flight. */
  close(): void {
    this.#file.close();
  }
}

export class PartsReader {
  readonly #file: File;
  readonly #sizeBytes: number;
  #restOfBlock: Uint8Array = new Uint8Array(0);
  #position = 0;
  #crc = 0;

  /** @throws an I/O error */
  constructor(disk: Disk, path: string) {
    this.#file = disk.open(path, { mode: "read" });
    this.#sizeBytes = this.#file.sizeBytes();
  }

  /** Returns the next part, which the caller may retain, or undefined at EOF or on corruption. */
  next(): Uint8Array | undefined {
    const header = new Uint8Array(HEADER_BYTES);
    if (this.#file.read(header, this.#position) < HEADER_BYTES) return undefined;
    const view = new DataView(header.buffer);
    const length = view.getUint32(0, true);
    const start = this.#position + HEADER_BYTES;
    if (length > this.#sizeBytes - start) return undefined;
    const part = this.#allocate(length);
    if (this.#file.read(part, start) < length) return undefined;
    this.#crc = crc32(part, 0, part.length, this.#crc);
    if (this.#crc !== view.getUint32(4, true)) return undefined;
    this.#position = start + length;
    return part;
  }

  #allocate(length: number): Uint8Array {
    if (length > this.#restOfBlock.length) {
      const leftBytes = this.#sizeBytes - this.#position;
      this.#restOfBlock = allocUninitialized(Math.max(length, Math.min(leftBytes, BLOCK_BYTES)));
      preferHugePages(this.#restOfBlock);
    }
    const part = this.#restOfBlock.subarray(0, length);
    this.#restOfBlock = this.#restOfBlock.subarray(
      Math.ceil(length / ALIGNMENT_BYTES) * ALIGNMENT_BYTES,
    );
    return part;
  }

  close(): void {
    this.#file.close();
  }
}
