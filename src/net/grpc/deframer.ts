// Splits the bytes of a client's response stream into gRPC messages.
//
// The input is borrowed from the connection's read buffer. Each byte is copied once, into a buffer
// of the size that the message's prefix announces.

import { readUint32 } from "../../base/big-endian.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { MESSAGE_PREFIX_BYTES } from "../http2/frames.ts";

export class Deframer {
  readonly #maxMessageBytes: number;
  readonly #maxEagerBytes: number;
  readonly #prefix = new Uint8Array(MESSAGE_PREFIX_BYTES);
  #prefixBytes = 0;
  /** The size of the incomplete message, and how much of it has arrived. */
  #sizeBytes = 0;
  #receivedBytes = 0;
  /** The incomplete message's buffer. Until it is allocated, `#chunks` holds what has arrived. */
  #message: Uint8Array | undefined;
  #chunks: Uint8Array[] = [];

  /** A message larger than `maxEagerBytes` gets its buffer from `allocate`, or when complete. */
  constructor(maxMessageBytes: number, maxEagerBytes: number) {
    this.#maxMessageBytes = maxMessageBytes;
    this.#maxEagerBytes = maxEagerBytes;
  }

  /** The size of the incomplete message, or 0 if none has begun. */
  get pendingBytes(): number {
    return this.#sizeBytes;
  }

  /** Returns the buffer of the incomplete message, which it allocates if necessary. */
  allocate(): Uint8Array {
    if (this.#message !== undefined) return this.#message;
    const message = allocateMessage(this.#sizeBytes);
    let at = 0;
    for (const chunk of this.#chunks) {
      message.set(chunk, at);
      at += chunk.length;
    }
    if (at > 0) this.#chunks = [];
    this.#message = message;
    return message;
  }

  /** `chunk` is not used after the call. @throws RpcError */
  push(chunk: Uint8Array, emit: (message: Uint8Array) => void): void {
    for (let at = 0; at < chunk.length; ) {
      if (this.#prefixBytes < MESSAGE_PREFIX_BYTES) {
        this.#prefix[this.#prefixBytes++] = chunk[at++]!;
        if (this.#prefixBytes < MESSAGE_PREFIX_BYTES) continue;
        this.#beginMessage();
      }
      const count = Math.min(this.#sizeBytes - this.#receivedBytes, chunk.length - at);
      const part = count === chunk.length ? chunk : chunk.subarray(at, at + count);
      if (this.#message === undefined) this.#chunks.push(new Uint8Array(part));
      else this.#message.set(part, this.#receivedBytes);
      at += count;
      this.#receivedBytes += count;
      if (this.#receivedBytes < this.#sizeBytes) return;
      const message = this.allocate();
      this.#message = undefined;
      this.#prefixBytes = this.#sizeBytes = this.#receivedBytes = 0;
      emit(message);
    }
  }

  #beginMessage(): void {
    if (this.#prefix[0] !== 0) {
      throw new RpcError(
        Code.Internal,
        "grpc: compressed flag set with identity or empty encoding",
      );
    }
    const length = readUint32(this.#prefix, 1);
    if (length > this.#maxMessageBytes) {
      throw new RpcError(
        Code.ResourceExhausted,
        `grpc: received message larger than max (${length} vs. ${this.#maxMessageBytes})`,
      );
    }
    this.#sizeBytes = length;
    if (length > this.#maxEagerBytes) return;
    try {
      this.allocate();
    } catch (error) {
      if (!(error instanceof RangeError)) throw error;
      throw new RpcError(
        Code.ResourceExhausted,
        `grpc: no memory for a message of ${length} bytes`,
      );
    }
  }
}

/**
 * Takes a small message from Node's pool. Returns a plain Uint8Array, because the decoder creates a
 * view of the message for each bytes field, and creating a view is slower for a Buffer.
 */
function allocateMessage(sizeBytes: number): Uint8Array {
  const { buffer, byteOffset } = Buffer.allocUnsafe(sizeBytes);
  return new Uint8Array(buffer, byteOffset, sizeBytes);
}
