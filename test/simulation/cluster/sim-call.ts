// Unary calls that pass their response or error to a callback synchronously.

import { Errors } from "../../../src/wire/errors.ts";
import type { ResponseSource, ResponseStream } from "../../../src/wire/rpc.ts";
import type { RpcError } from "../../../src/wire/status.ts";
import { FakeUnary } from "../../support/fake-call.ts";
import { require } from "./violation.ts";

type OnResponse = (response: Uint8Array | RpcError) => void;

export class SimCall extends FakeUnary {
  readonly #done: OnResponse;

  /** `commonName` identifies the user if authentication is enabled. */
  constructor(done: OnResponse, commonName = "root") {
    super({}, commonName);
    this.#done = done;
  }

  override send(): void {
    const isFirst = !this.isCanceled;
    super.send();
    if (isFirst) this.#done(this.buffer);
  }

  override fail(error: RpcError): void {
    const isFirst = !this.isCanceled;
    super.fail(error);
    if (isFirst) this.#done(error);
  }

  /** Ends the call without a response, as a closed connection does. */
  disconnect(): void {
    this.isCanceled = true;
  }
}

/** Small enough that a response of a few keys has several chunks. */
const CHUNK_BYTES = 100;

/** A call whose client reads a streamed response slowly, which keeps its revision pinned. */
export class SlowCall extends SimCall {
  readonly #whenReadable: (task: () => void) => void;
  #source: ResponseSource | undefined;
  #receivedBytes = 0;
  #errorAfterMessage: RpcError | undefined;

  /** `whenReadable` calls its argument once the client accepts another chunk. */
  constructor(done: OnResponse, commonName: string, whenReadable: (task: () => void) => void) {
    super(done, commonName);
    this.#whenReadable = whenReadable;
  }

  sendFrom(sizeBytes: number, source: ResponseSource): ResponseStream {
    this.reserve(sizeBytes);
    this.#source = source;
    if (this.isCanceled) this.#closeSource();
    else this.#whenReadable(this.#read);
    const abort = (): void => {
      this.#closeSource();
      // The client sees a broken stream, and retries as it does after a timeout.
      this.fail(Errors.Timeout);
    };
    const failAfterMessage = (error: RpcError): void => {
      this.#errorAfterMessage = error;
    };
    return { abort, failAfterMessage };
  }

  override disconnect(): void {
    super.disconnect();
    this.#closeSource();
  }

  readonly #read = (): void => {
    const source = this.#source;
    if (source === undefined) return;
    const chunk = source.next(CHUNK_BYTES);
    if (this.isCanceled) return;
    const remainingBytes = this.buffer.length - this.#receivedBytes - chunk.length;
    require(remainingBytes >= 0, "a streamed response has the announced size", () => {
      return `${-remainingBytes} bytes too many`;
    });
    this.buffer.set(chunk, this.#receivedBytes);
    this.#receivedBytes += chunk.length;
    const readNext = (): void => this.#whenReadable(this.#read);
    if (remainingBytes === 0) {
      this.#closeSource();
      if (this.#errorAfterMessage === undefined) this.send();
      else this.fail(this.#errorAfterMessage);
    } else if (chunk.length === 0 && source.whenReady !== undefined) source.whenReady(readNext);
    else readNext();
  };

  #closeSource(): void {
    this.#source?.close();
    this.#source = undefined;
  }
}
