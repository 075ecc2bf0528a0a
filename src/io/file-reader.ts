import { fstatSync, readSync } from "node:fs";
import { FileError } from "../base/file-error.ts";

/**
 * Blocking reads through a descriptor that the caller keeps open. Reads name their position, so
 * several threads can share the descriptor. See `File` for the methods.
 */
export class FileReader {
  readonly path: string;
  readonly #descriptor: number;

  constructor(path: string, descriptor: number) {
    this.path = path;
    this.#descriptor = descriptor;
  }

  sizeBytes(): number {
    try {
      return fstatSync(this.#descriptor).size;
    } catch (error) {
      throw new FileError("stat", this.path, error);
    }
  }

  read(target: Uint8Array, position: number): number {
    let filled = 0;
    try {
      while (filled < target.length) {
        const rest = target.length - filled;
        const count = readSync(this.#descriptor, target, filled, rest, position + filled);
        if (count === 0) break;
        filled += count;
      }
    } catch (error) {
      throw new FileError("read", this.path, error);
    }
    return filled;
  }
}
