// Frames a `PinnedRead` as the one message of a unary call: a large range, a transaction's reads,
// the previous values of a write, or a list. gRPC needs the message's size up front:
//
//   measure ─┬ small   read it into one buffer, and send that
//            └ large   stream it as fast as the client reads:  head │ chunk │ chunk │ … │ tail

import { assert } from "../../base/assert.ts";
import { copyOf } from "../../base/copy-bytes.ts";
import { toInternalError } from "../../server/replication/internal-error.ts";
import type { ReadBarrier } from "../../server/replication/reads.ts";
import { PinnedRead } from "../../state/range/pinned-read.ts";
import type { ResponseBody } from "../../state/range/response-body.ts";
import { Errors } from "../../wire/errors.ts";
import {
  MAX_MESSAGE_BYTES,
  type ResponseSource,
  type ResponseStream,
  type UnaryCall,
} from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";
import type { ServiceContext } from "../common/context.ts";
import { type FailableCall, runJobForCall } from "../common/run-for-call.ts";
import { checkResponseSize, fitsInPlace, sendBytes } from "../common/send.ts";

interface Response {
  readonly method: string;
  /** The encoded fields that precede the body. */
  readonly head: Uint8Array;
  readonly body: ResponseBody;
  /** Encodes the fields that follow the body, once it is measured. */
  readonly tail?: () => Uint8Array;
  /** See `PinnedRead`. */
  readonly isCompacted?: boolean;
  /**
   * Returns well-formed filler for the rest of a message whose revision has been compacted, so that
   * the client gets that error. Without it, the stream is reset, which clients take for an outage.
   */
  readonly padding?: (sizeBytes: number) => Uint8Array;
  /** Called when the response is sent, or begins to be streamed. */
  readonly onSent?: (sizeBytes: number) => void;
  /** Called when all of it has been read. `waitedMs` is the time spent between its chunks. */
  readonly onRead?: (sizeBytes: number, waitedMs: number) => void;
}

/** With the smallest KeyValues, reading this much takes about 0.5 ms. */
const COLLECTED_BYTES_PER_STEP = 16 << 10;
const EMPTY: Uint8Array = new Uint8Array(0);

/**
 * Calls `ready` as soon as no snapshot installation is waiting for readers, with `request` or, if
 * it had to wait, a copy. The reads of clients begin here, because they could starve it.
 */
export function whenPinnable(
  member: ServiceContext & { readonly reads: ReadBarrier },
  call: FailableCall,
  request: Uint8Array,
  ready: (request: Uint8Array) => void,
): void {
  if (!member.mvcc.pins.isDraining) {
    ready(request);
    return;
  }
  const copy = copyOf(request);
  const retry = (): void => whenPinnable(member, call, copy, ready);
  member.reads.postpone({ ready: retry, fail: (error) => call.fail(error) }, copy.length);
}

/** Like `runJobForCall`, for steps that measure or read `body`. */
export function runRead(
  member: ServiceContext,
  call: FailableCall,
  { method, body }: Pick<Response, "method" | "body">,
  steps: { step: () => boolean; close?: () => void },
  done: () => void,
): void {
  const job = {
    ...steps,
    whenReady: (task: () => void) => body.whenReady(task),
    get heldBytes() {
      return body.mayHoldMemory ? body.heldBytes : undefined;
    },
  };
  runJobForCall(member, call, method, job, done);
}

/** Must be called before anything can compact the body's revision. */
export function sendBody(member: ServiceContext, call: UnaryCall, response: Response): void {
  new BodySender(member, call, response).start();
}

class BodySender implements ResponseSource {
  readonly #member: ServiceContext;
  readonly #call: UnaryCall;
  readonly #response: Response;
  readonly #read: PinnedRead;
  /** In the state "padding", the call has failed, but its message must be completed. */
  #state: "measuring" | "collecting" | "streaming" | "padding" | "closed" = "measuring";
  /** The whole response, if it is not streamed. */
  #message: Uint8Array | undefined;
  #stream: ResponseStream | undefined;
  #tail = EMPTY;
  #sizeBytes = 0;
  #writtenBytes = 0;
  #hasFailed = false;
  /** True while a streamed read is being pinned again, or is sorting a later range. */
  #isPreparing = false;
  /** The transport's callback from `whenReady` during that time. */
  #afterPreparing: (() => void) | undefined;
  #lastChunkMs = 0;
  #waitedMs = 0;

  constructor(member: ServiceContext, call: UnaryCall, response: Response) {
    this.#member = member;
    this.#call = call;
    this.#response = response;
    this.#read = new PinnedRead(member.mvcc, response.body, response.isCompacted);
  }

  get heldBytes(): number {
    return this.#response.body.heldBytes;
  }

  get willRewind(): boolean {
    return this.#stream?.willRewind ?? false;
  }

  start(): void {
    const close = (): void => {
      if (this.#state !== "streaming" || this.#call.isCanceled) this.close();
    };
    const steps = { step: () => this.#step(), close };
    runRead(this.#member, this.#call, this.#response, steps, () => this.#send());
  }

  #step(): boolean {
    if (!this.#read.prepare()) return false;
    const { head, body } = this.#response;
    if (this.#message === undefined) {
      const call = this.#call;
      const tail = (this.#tail = this.#response.tail?.() ?? EMPTY);
      const sizeBytes = (this.#sizeBytes = head.length + body.sizeBytes + tail.length);
      const isStreamed =
        call.sendFrom === undefined ? sizeBytes > MAX_MESSAGE_BYTES : !fitsInPlace(call, sizeBytes);
      this.#state = isStreamed ? "streaming" : "collecting";
      if (isStreamed) return true;
      this.#message = Buffer.allocUnsafe(sizeBytes);
      this.#message.set(head);
      this.#message.set(tail, sizeBytes - tail.length);
      this.#writtenBytes = head.length;
    }
    const chunk = this.#readBody(COLLECTED_BYTES_PER_STEP);
    this.#message.set(chunk, this.#writtenBytes);
    this.#writtenBytes += chunk.length;
    return body.isDone;
  }

  #readBody(maxBytes: number): Uint8Array {
    const chunk = this.#read.next(maxBytes);
    const missingBytes = this.#sizeBytes - this.#tail.length - this.#writtenBytes - chunk.length;
    const { isDone } = this.#response.body;
    assert(missingBytes === 0 || !isDone, "a response differs from its size by", missingBytes);
    return chunk;
  }

  #send(): void {
    const call = this.#call;
    const sizeBytes = this.#sizeBytes;
    if (!checkResponseSize(call, sizeBytes)) {
      this.close();
      return;
    }
    if (this.#message !== undefined) {
      sendBytes(call, this.#message);
      this.#response.onRead?.(sizeBytes, /* waitedMs */ 0);
    } else {
      this.#read.beginStreaming(this);
      this.#lastChunkMs = this.#member.clock.monotonicMs();
      this.#stream = call.sendFrom!(sizeBytes, this);
      // The transport may have asked for a chunk already, and that read may have failed.
      if (this.#hasFailed) this.#stream.abort();
    }
    this.#response.onSent?.(sizeBytes);
  }

  next(maxBytes: number): Uint8Array {
    // A transport that has failed to abort may still ask.
    if (this.#state === "closed") return EMPTY;
    const { clock, log } = this.#member;
    this.#waitedMs += clock.monotonicMs() - this.#lastChunkMs;
    let chunk: Uint8Array;
    try {
      chunk = this.#nextChunk(maxBytes);
    } catch (error) {
      // The message has begun, so the client cannot be given the error. This call logs it.
      this.#fail(toInternalError(log, error));
      return EMPTY;
    }
    this.#lastChunkMs = clock.monotonicMs();
    this.#writtenBytes += chunk.length;
    if (this.#writtenBytes === this.#sizeBytes && this.#state === "streaming" && !this.willRewind)
      this.#response.onRead?.(this.#sizeBytes, this.#waitedMs);
    return chunk;
  }

  #nextChunk(maxBytes: number): Uint8Array {
    const { head, body, padding } = this.#response;
    if (this.#writtenBytes < head.length) return head;
    if (this.#state !== "padding") return body.isDone ? this.#tail : this.#readBody(maxBytes);
    const remainingBytes = this.#sizeBytes - this.#writtenBytes;
    // Do not leave a single byte, because no field is that short.
    return padding!(remainingBytes <= maxBytes + 1 ? remainingBytes : maxBytes);
  }

  rewind(): void {
    this.#writtenBytes = 0;
    this.#response.body.rewind();
  }

  whenReady(task: () => void): void {
    if (this.#state === "closed") return;
    if (this.#state === "padding") task();
    else if (this.#read.isPrepared && !this.#isPreparing) this.#response.body.whenReady(task);
    else {
      // This replaces an earlier task, because HTTP/2 asks again after every window update.
      this.#afterPreparing = task;
      this.#prepare();
    }
  }

  onRevoked(revision: number): void {
    const { mvcc, clock } = this.#member;
    if (this.#response.body.isDone && !this.willRewind) return;
    // A snapshot installation needs the store to stay unpinned until this call has returned.
    if (mvcc.isAutoCompacted(revision)) clock.jobs.clients.enqueue(() => this.#prepare());
    else this.#fail(mvcc.revisionError(revision));
  }

  #prepare(): void {
    if (this.#isPreparing) return;
    this.#isPreparing = true;
    const { clientInfo, remoteAddress, transport } = this.#call;
    const hasEnded = (): boolean => this.#state !== "streaming";
    // The call itself counts as complete once its response has begun.
    const stream: FailableCall = {
      clientInfo,
      remoteAddress,
      transport,
      mayHaveWritten: false,
      metadata: () => undefined,
      fail: (error) => this.#fail(error),
      get isCanceled() {
        return hasEnded();
      },
    };
    const steps = { step: () => this.#read.prepare() };
    runRead(this.#member, stream, this.#response, steps, () => this.#wakeTransport());
  }

  #wakeTransport(): void {
    const task = this.#afterPreparing;
    this.#afterPreparing = undefined;
    this.#isPreparing = false;
    task?.();
  }

  /** Ends a streamed response that cannot be completed. */
  #fail(error: RpcError | null): void {
    const stream = this.#stream;
    this.close();
    if (error === Errors.Compacted && this.#response.padding && stream?.failAfterMessage) {
      this.#state = "padding";
      stream.failAfterMessage(error);
      this.#wakeTransport();
    } else {
      this.#hasFailed = true;
      stream?.abort();
    }
  }

  close(): void {
    this.#state = "closed";
    this.#read.close();
  }
}
