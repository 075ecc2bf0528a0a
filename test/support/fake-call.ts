// Fake calls without a transport. A stream queues its messages until the test lets the client read
// them.

import assert from "node:assert/strict";
import { ClientInfo, type StreamCall, type UnaryCall } from "../../src/wire/rpc.ts";
import { type RpcError, reportedError } from "../../src/wire/status.ts";

export class FakeStream implements StreamCall {
  readonly remoteAddress = "127.0.0.1:1";
  readonly clientInfo: ClientInfo;
  readonly transport = "grpc";
  buffer: Uint8Array = new Uint8Array(0);
  queuedBytes = 0;
  heldBytes = 0;
  isCanceled = false;
  mayHaveWritten = false;
  /** True if the client reads messages immediately. */
  readsImmediately = true;
  error: RpcError | undefined;
  hasEnded = false;
  readonly #onMessage: (bytes: Uint8Array) => void;
  readonly #metadata: Readonly<Record<string, string>>;
  /** Messages and their parts. Each has the message that reading it completes, if any. */
  readonly #queue: { sizeBytes: number; message: Uint8Array | undefined }[] = [];
  readonly #parts: Uint8Array[] = [];
  /** What is missing from the message that `beginMessage` has started. */
  #unsentBytes = 0;
  #isReserved = false;
  #drained: { lowWaterBytes: number; task: () => void } | undefined;

  /** `commonName` is the name in a verified client certificate. */
  constructor(
    onMessage: (bytes: Uint8Array) => void,
    metadata: Readonly<Record<string, string>> = {},
    commonName = "",
  ) {
    this.#onMessage = onMessage;
    this.clientInfo = new ClientInfo("127.0.0.1:1", commonName);
    this.#metadata = metadata;
  }

  metadata(name: string): string | undefined {
    return this.#metadata[name];
  }

  reserve(sizeBytes: number): number {
    assert.ok(!this.#isReserved, "reserve was called before the previous message was sent");
    assert.ok(this.isCanceled || this.#unsentBytes === 0, "a message began inside another");
    this.#isReserved = true;
    // Place the message inside a larger buffer, as the transport does: 3 bytes before, 4 after.
    this.buffer = new Uint8Array(sizeBytes + 7);
    return 3;
  }

  sendMessage(): void {
    assert.ok(this.#isReserved, "a message was sent without a reservation");
    this.#isReserved = false;
    if (this.isCanceled) return;
    const message = this.buffer.subarray(3, this.buffer.length - 4);
    this.#enqueue(message.length, message);
  }

  beginMessage(sizeBytes: number): void {
    assert.equal(this.#unsentBytes, 0, "a message began inside another");
    this.#unsentBytes = sizeBytes;
  }

  sendPart(bytes: Uint8Array): void {
    this.#unsentBytes -= bytes.length;
    assert.ok(this.#unsentBytes >= 0, "a message is longer than announced");
    if (this.isCanceled) return;
    this.#parts.push(bytes);
    const isLast = this.#unsentBytes === 0;
    this.#enqueue(bytes.length, isLast ? Buffer.concat(this.#parts.splice(0)) : undefined);
  }

  #enqueue(sizeBytes: number, message: Uint8Array | undefined): void {
    this.#queue.push({ sizeBytes, message });
    this.queuedBytes += sizeBytes;
    if (this.readsImmediately) this.read(Number.POSITIVE_INFINITY);
  }

  end(): void {
    this.hasEnded = true;
    this.isCanceled = true;
  }

  fail(error: RpcError): void {
    if (!this.isCanceled) this.error = error;
    this.isCanceled = true;
  }

  whenDrained(lowWaterBytes: number, task: () => void): void {
    assert.equal(this.#drained, undefined, "whenDrained already has a pending callback");
    this.#drained = { lowWaterBytes, task };
  }

  charge(bytes: number): void {
    this.heldBytes += bytes;
  }

  /** Lets the client read up to `count` messages or parts of a message. */
  read(count: number): void {
    for (let left = count; left > 0 && this.#queue.length > 0; left--) {
      const { sizeBytes, message } = this.#queue.shift()!;
      this.queuedBytes -= sizeBytes;
      if (message !== undefined) this.#onMessage(message);
    }
    const drained = this.#drained;
    if (drained === undefined || this.queuedBytes > drained.lowWaterBytes) return;
    this.#drained = undefined;
    drained.task();
  }
}

export class FakeUnary implements UnaryCall {
  readonly remoteAddress = "127.0.0.1:1";
  readonly clientInfo: ClientInfo;
  readonly transport = "grpc";
  readonly #metadata: Readonly<Record<string, string>>;
  buffer: Uint8Array = new Uint8Array(0);
  isCanceled = false;
  mayHaveWritten = false;
  response: Uint8Array | undefined;
  error: RpcError | undefined;

  /** `commonName` is the name in a verified client certificate. */
  constructor(metadata: Readonly<Record<string, string>> = {}, commonName = "") {
    this.#metadata = metadata;
    this.clientInfo = new ClientInfo("127.0.0.1:1", commonName);
  }

  metadata(name: string): string | undefined {
    return this.#metadata[name];
  }

  reserve(sizeBytes: number): number {
    this.buffer = new Uint8Array(sizeBytes);
    return 0;
  }

  send(): void {
    if (!this.isCanceled) this.response = this.buffer;
    this.isCanceled = true;
  }

  fail(error: RpcError): void {
    if (!this.isCanceled) this.error = reportedError(this, error);
    this.isCanceled = true;
  }

  get isDone(): boolean {
    return this.response !== undefined || this.error !== undefined;
  }
}
