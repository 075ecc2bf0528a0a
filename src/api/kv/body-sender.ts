// Sends a response whose KeyValues are read after the request has been executed: a transaction's,
// or the previous values of a delete (state/range/deferred-read.ts).
//
//   pin the revision ─► measure ─┬ small   read it into one buffer, and send that
//                                └ large   stream it as fast as the client reads
//
// The request may have written something by then, so no failure may look like a rejection. A
// streamed response that holds back needed space is aborted, in a way that keeps clients from
// repeating a write.

import { assert } from "../../base/assert.ts";
import { toInternalError } from "../../server/replication/internal-error.ts";
import { OutputChunk, type ResponseBody } from "../../state/range/response-body.ts";
import {
  MAX_MESSAGE_BYTES,
  type ResponseSource,
  type ResponseStream,
  type UnaryCall,
} from "../../wire/rpc.ts";
import type { ServiceContext } from "../common/context.ts";
import { type FailableCall, runJobForCall } from "../common/run-for-call.ts";
import { checkResponseSize, MAX_IN_PLACE_BYTES, sendBytes } from "../common/send.ts";

interface Response {
  readonly method: string;
  /** The encoded fields that precede the body. */
  readonly head: Uint8Array;
  readonly body: ResponseBody;
  /** Called when the response is sent, or begins to be streamed. */
  readonly onSent?: (sizeBytes: number) => void;
}

/** With the smallest KeyValues, reading this much takes about 0.5 ms. */
const COLLECTED_BYTES_PER_STEP = 16 << 10;

/** All responses share it, because a chunk is valid only until the next one is requested. */
const output = new OutputChunk();

/** Must be called before anything can compact the body's revision. */
export function sendBody(member: ServiceContext, call: UnaryCall, response: Response): void {
  new BodySender(member, call, response).start();
}

class BodySender implements ResponseSource {
  readonly #member: ServiceContext;
  readonly #call: UnaryCall;
  readonly #response: Response;
  readonly #pinnedRevision: number;
  #state: "measuring" | "collecting" | "measured" | "closed" = "measuring";
  /** The whole response, if it is not streamed. */
  #message: Uint8Array | undefined;
  #stream: ResponseStream | undefined;
  #writtenBytes = 0;
  #hasFailed = false;
  /** The transport's callback from `whenReady`, while a later range is being sorted. */
  #afterSort: (() => void) | undefined;

  constructor(member: ServiceContext, call: UnaryCall, response: Response) {
    this.#member = member;
    this.#call = call;
    this.#response = response;
    this.#pinnedRevision = response.body.oldestRevision;
    member.mvcc.pins.add(this.#pinnedRevision);
  }

  get heldBytes(): number {
    return this.#response.body.heldBytes;
  }

  get #sizeBytes(): number {
    return this.#response.head.length + this.#response.body.sizeBytes;
  }

  start(): void {
    const close = (): void => {
      if (this.#state !== "measured" || this.#call.isCanceled) this.close();
    };
    this.#run(this.#call, { step: () => this.#step(), close }, () => this.#send());
  }

  /** Runs a job that may sort, within the memory limit for all sorts. */
  #run(
    call: FailableCall,
    steps: { step: () => boolean; close?: () => void },
    done: () => void,
  ): void {
    const { method, body } = this.#response;
    const job = {
      ...steps,
      whenReady: (task: () => void) => body.whenReady(task),
      get heldBytes() {
        return body.heldBytes;
      },
    };
    runJobForCall(this.#member, call, method, job, done);
  }

  #step(): boolean {
    if (!this.#response.body.measure()) return false;
    if (this.#state === "measuring") {
      const canStream = this.#call.sendFrom !== undefined;
      if (this.#sizeBytes > (canStream ? MAX_IN_PLACE_BYTES : MAX_MESSAGE_BYTES)) {
        this.#state = "measured";
        return true;
      }
      this.#state = "collecting";
      this.#message = Buffer.allocUnsafe(this.#sizeBytes);
    }
    const at = this.#writtenBytes;
    this.#message!.set(this.#read(COLLECTED_BYTES_PER_STEP), at);
    return this.#writtenBytes === this.#sizeBytes;
  }

  #send(): void {
    const call = this.#call;
    const sizeBytes = this.#sizeBytes;
    if (sizeBytes > MAX_MESSAGE_BYTES) {
      this.close();
      checkResponseSize(call, sizeBytes);
      return;
    }
    if (this.#message !== undefined) sendBytes(call, this.#message);
    else {
      this.#member.mvcc.pins.abortCallbacks.set(this.#abort, this.#pinnedRevision);
      this.#stream = call.sendFrom!(sizeBytes, this);
      // The transport may have asked for a chunk already, and that read may have failed.
      if (this.#hasFailed) this.#stream.abort();
    }
    this.#response.onSent?.(sizeBytes);
  }

  #read(maxBytes: number): Uint8Array {
    const { head, body } = this.#response;
    output.reset(maxBytes);
    if (this.#writtenBytes === 0) output.append(head);
    if (!body.isDone && output.freeBytes > 0) body.writeNext(output);
    this.#writtenBytes += output.length;
    const isComplete = this.#writtenBytes === this.#sizeBytes;
    assert(isComplete || !body.isDone, "a response differs from its size", this.#writtenBytes);
    return output.contents;
  }

  next(maxBytes: number): Uint8Array {
    try {
      // A transport that has failed to abort may still ask, but the revision is no longer pinned.
      if (this.#state !== "closed") return this.#read(maxBytes);
    } catch (error) {
      // The message has begun, so the client cannot be given the error. This call logs it.
      toInternalError(this.#member.log, error);
      this.#abort();
    }
    return new Uint8Array(0);
  }

  whenReady(task: () => void): void {
    const { body } = this.#response;
    if (this.#state === "closed") return;
    if (body.isMeasured) {
      body.whenReady(task);
      return;
    }
    // HTTP/2 asks again after every window update.
    const isSorting = this.#afterSort !== undefined;
    this.#afterSort = task;
    if (isSorting) return;
    const { clientInfo, remoteAddress, transport } = this.#call;
    const isClosed = (): boolean => this.#state === "closed";
    // The call itself counts as complete once its response has begun.
    const stream: FailableCall = {
      clientInfo,
      remoteAddress,
      transport,
      mayHaveWritten: false,
      metadata: () => undefined,
      fail: this.#abort,
      get isCanceled() {
        return isClosed();
      },
    };
    this.#run(stream, { step: () => body.measure() }, () => {
      const resume = this.#afterSort!;
      this.#afterSort = undefined;
      resume();
    });
  }

  readonly #abort = (): void => {
    this.#hasFailed = true;
    this.close();
    this.#stream?.abort();
  };

  close(): void {
    if (this.#state === "closed") return;
    this.#state = "closed";
    this.#response.body.close();
    const { pins } = this.#member.mvcc;
    pins.remove(this.#pinnedRevision);
    pins.abortCallbacks.delete(this.#abort);
  }
}
