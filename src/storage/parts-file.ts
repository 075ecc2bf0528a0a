// A file of parts, each with a checksum that also covers those before it:
//
//   length u32 │ crc32 u32 │ bytes     little-endian, one part after the other
//
// Such a file is written once, by this process, and read once. It is a cache, so any damage only
// means that it is of no use.

import { dirname } from "node:path/posix";
import { crc32 } from "node:zlib";
import { allocUninitialized } from "../base/alloc.ts";
import type { Disk, Done, File } from "../io/io.ts";
import { preferHugePages } from "../io/libc.ts";

const HEADER_BYTES = 8;
/** Parts share memory of this size: V8 collects garbage after each allocation of 64 MB or more. */
const BLOCK_BYTES = 256 << 20;
/** The largest element of an array in a part. */
const ALIGNMENT_BYTES = 8;

export class PartsWriter {
  readonly #disk: Disk;
  readonly #file: File;
  #position = 0;
  #crc = 0;

  /** Creates the file. @throws what the disk throws */
  constructor(disk: Disk, path: string) {
    this.#disk = disk;
    this.#file = disk.open(path, { mode: "create" });
  }

  get path(): string {
    return this.#file.path;
  }

  /** Writes a part. Call it again only after `done`. */
  write(part: Uint8Array, done: Done): void {
    const bytes = this.#encode(part);
    this.#file.write(bytes, this.#position - bytes.length, done);
  }

  /** Writes a part on this thread, at a start. @throws what the disk throws */
  writeNow(part: Uint8Array): void {
    const bytes = this.#encode(part);
    this.#file.writeNow(bytes, this.#position - bytes.length);
  }

  #encode(part: Uint8Array): Uint8Array {
    this.#crc = crc32(part, this.#crc);
    const bytes = new Uint8Array(HEADER_BYTES + part.length);
    const view = new DataView(bytes.buffer);
    view.setUint32(0, part.length, true);
    view.setUint32(4, this.#crc, true);
    bytes.set(part, HEADER_BYTES);
    this.#position += bytes.length;
    return bytes;
  }

  /** Closes the file. `done` follows when it is durable under its name. */
  finish(done: Done): void {
    this.#file.sync((error) => {
      this.#file.close();
      if (error !== null) {
        done(error);
        return;
      }
      try {
        this.#disk.syncDirectory(dirname(this.#file.path), done);
      } catch (failure) {
        done(failure as Error);
      }
    });
  }

  /** Makes the file durable on this thread. @throws what the disk throws */
  finishNow(): void {
    this.#file.syncNow();
    this.#disk.syncDirectory(dirname(this.#file.path));
  }

  /** Closes an incomplete file. No write may be under way. */
  close(): void {
    this.#file.close();
  }
}

export class PartsReader {
  readonly #file: File;
  readonly #sizeBytes: number;
  #unused: Uint8Array = new Uint8Array(0);
  #position = 0;
  #crc = 0;

  /** @throws what the disk throws */
  constructor(disk: Disk, path: string) {
    this.#file = disk.open(path, { mode: "read" });
    this.#sizeBytes = this.#file.sizeBytes();
  }

  /**
   * Returns the next part, which the caller may keep, or undefined if there is none that is sound.
   */
  next(): Uint8Array | undefined {
    const header = new Uint8Array(HEADER_BYTES);
    if (this.#file.read(header, this.#position) < HEADER_BYTES) return undefined;
    const view = new DataView(header.buffer);
    const length = view.getUint32(0, true);
    const start = this.#position + HEADER_BYTES;
    if (length > this.#sizeBytes - start) return undefined;
    const part = this.#take(length);
    if (this.#file.read(part, start) < length) return undefined;
    this.#crc = crc32(part, this.#crc);
    if (this.#crc !== view.getUint32(4, true)) return undefined;
    this.#position = start + length;
    return part;
  }

  #take(length: number): Uint8Array {
    if (length > this.#unused.length) {
      const leftBytes = this.#sizeBytes - this.#position;
      this.#unused = allocUninitialized(Math.max(length, Math.min(leftBytes, BLOCK_BYTES)));
      preferHugePages(this.#unused);
    }
    const part = this.#unused.subarray(0, length);
    this.#unused = this.#unused.subarray(Math.ceil(length / ALIGNMENT_BYTES) * ALIGNMENT_BYTES);
    return part;
  }

  close(): void {
    this.#file.close();
  }
}
