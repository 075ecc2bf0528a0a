// The part of a response that is read from the store while it is being sent.

import { allocUninitialized } from "../../base/alloc.ts";
import type { Steps } from "../../base/job.ts";
import type { RpcError } from "../../wire/status.ts";
import type { RangeSource } from "../mvcc/mvcc.ts";

/** A body pins nothing itself. A `PinnedRead` does that. */
export interface ResponseBody {
  /** The revision to pin at the end of the request's execution. */
  readonly oldestRevision: number;
  /** Does a step of computing the size and sorting keys. Returns `isMeasured`. */
  measure(): boolean;
  /** It turns false again when `writeNext` reaches a range whose sorted keys were not kept. */
  readonly isMeasured: boolean;
  readonly sizeBytes: number;
  /** The memory that the body holds for sorted keys. */
  readonly heldBytes: number;
  /** False if `heldBytes` is always 0, so that the body never has to wait for memory. */
  readonly mayHoldMemory: boolean;
  /**
   * Appends the next bytes, until `output` is about full. It may append none, in which case the
   * caller should wait for `whenReady`. @throws CorruptionError, or an I/O error
   */
  writeNext(output: OutputChunk): void;
  /** True once everything has been written. */
  readonly isDone: boolean;
  /** Calls `task`, possibly synchronously, when `measure` or `writeNext` can continue. */
  whenReady(task: () => void): void;
  /** Makes `writeNext` start over, with the same bytes. */
  rewind(): void;
  /**
   * After a time without a pin, makes the unwritten part readable again, or the whole body if it
   * `willRewind`. Returns the revision to pin, or the error if a record may have changed.
   */
  resume(willRewind: boolean): Steps<number | RpcError>;
  /**
   * Drops what was read ahead, and continues on `source`. Returns false if the body can read only
   * the current store, as does one without this method.
   */
  moveTo?(source: RangeSource): boolean;
  close(): void;
}

/** @fixed More than the tags, lengths and numbers around an operation's KeyValues. */
const MAX_FIELDS_BYTES = 128;
/** A buffer that has grown beyond this size for a large value is not kept. */
const MAX_KEPT_BYTES = 512 << 10;

/** A reusable buffer for one chunk of a response. It grows for a KeyValue that does not fit. */
export class OutputChunk {
  length = 0;
  #bytes: Uint8Array = new Uint8Array(0);
  /** The contents, while they are only what was passed to `lend`. */
  #lent: Uint8Array | undefined;
  #wantedBytes = 0;

  /** Starts a chunk of about `wantedBytes`. */
  reset(wantedBytes: number): void {
    if (this.#bytes.length > MAX_KEPT_BYTES) this.#bytes = new Uint8Array(0);
    this.length = 0;
    this.#lent = undefined;
    this.#wantedBytes = wantedBytes;
  }

  /** Not positive once the chunk is full. */
  get freeBytes(): number {
    return this.#wantedBytes - this.length;
  }

  /** Valid until the next `reset`. */
  get contents(): Uint8Array {
    return this.#lent ?? this.#bytes.subarray(0, this.length);
  }

  /** Returns the buffer, with space for a few small fields at `length`. */
  spaceForFields(): Uint8Array {
    return this.withSpace(MAX_FIELDS_BYTES);
  }

  append(bytes: Uint8Array): void {
    this.withSpace(bytes.length).set(bytes, this.length);
    this.length += bytes.length;
  }

  /** Like `append`, but copies the bytes only if the chunk has or gets any others. */
  lend(bytes: Uint8Array): void {
    if (this.length > 0) this.append(bytes);
    else {
      this.#lent = bytes;
      this.length = bytes.length;
    }
  }

  /** Returns the buffer, with space for `sizeBytes` at `length`. */
  withSpace(sizeBytes: number): Uint8Array {
    if (this.length + sizeBytes > this.#bytes.length) {
      const neededBytes = Math.max(this.length + sizeBytes, this.#wantedBytes);
      const grown = allocUninitialized(neededBytes + 2 * MAX_FIELDS_BYTES);
      grown.set(this.contents);
      this.#bytes = grown;
    } else if (this.#lent !== undefined) this.#bytes.set(this.#lent);
    this.#lent = undefined;
    return this.#bytes;
  }
}
