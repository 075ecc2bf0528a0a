// Sends the messages of a streaming response through the JSON gateway, in order. A large message is
// converted to JSON in short steps, and later messages wait until it is sent. The large message's
// JSON is buffered and sent in one write, because many clients parse each HTTP/1.1 chunk as a
// complete message.

import type { Logger } from "../../base/log.ts";
import type { Clock, Timer } from "../../io/io.ts";
import type { MemoryAccount, SharedBudget } from "../../io/shared-budget.ts";
import { JsonMessagePrinter, toJson } from "../../wire/json/to-json.ts";
import type { MessageDescriptor } from "../../wire/protobuf/descriptor.ts";
import type { ResponseSource, ResponseStream } from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";
import type { ChunkGate } from "../backpressure.ts";
import { containErrors, type ErrorBoundary } from "../grpc/error-boundary.ts";
import type { LimitReports } from "../limit-reports.ts";
import { LARGE_RESPONSE_STALL_MS } from "../limits.ts";
import type { GatewayOutput } from "./http-output.ts";

/**
 * Maximum size of a message that is converted to JSON in one step. Converting a message of this
 * size takes 5 ms if it has many small fields.
 */
export const MAX_UNCHUNKED_BYTES: number = 256 * 1024;

export class GatewayMessages {
  readonly #call: ErrorBoundary;
  readonly #context: GatewayContext;
  readonly #account: MemoryAccount;
  readonly #output: GatewayOutput;
  readonly #descriptor: MessageDescriptor;
  /** Queued messages and tasks, in order. A task runs once all earlier messages have been sent. */
  readonly #waiting: (Uint8Array | (() => void))[] = [];
  #waitingBytes = 0;
  #converter: LargeMessageConverter | null = null;

  constructor(options: {
    call: ErrorBoundary;
    context: GatewayContext;
    account: MemoryAccount;
    output: GatewayOutput;
    /** The message type of the responses. */
    response: MessageDescriptor;
  }) {
    this.#call = options.call;
    this.#context = options.context;
    this.#account = options.account;
    this.#output = options.output;
    this.#descriptor = options.response;
  }

  get queuedBytes(): number {
    return this.#waitingBytes + this.#output.queuedBytes;
  }

  send(message: Uint8Array): void {
    this.#account.charge(message.length);
    this.#waitingBytes += message.length;
    this.#waiting.push(message);
    if (this.#converter === null) this.#sendQueued();
  }

  /** Runs `task` after all previously queued messages have been sent. */
  afterPending(task: () => void): void {
    this.#waiting.push(task);
    if (this.#converter === null) this.#sendQueued();
  }

  /** Called when the client disconnects. */
  close(): void {
    for (const item of this.#waiting) if (typeof item !== "function") this.#release(item);
    this.#waiting.length = 0;
    this.#converter?.close();
  }

  #sendQueued(): void {
    while (this.#converter === null && this.#waiting.length > 0) {
      const next = this.#waiting.shift()!;
      if (typeof next === "function") next();
      else if (next.length > MAX_UNCHUNKED_BYTES) this.#convertLarge(next);
      else {
        this.#release(next);
        const json = toJson(this.#descriptor, next, 0, next.length, "compact");
        this.#output.sendMessage([Buffer.from(json)]);
      }
    }
  }

  #convertLarge(message: Uint8Array): void {
    const chunks: Buffer[] = [];
    let textBytes = 0;
    const source = new BufferedResponse(message, () => {
      this.#account.charge(-textBytes);
      this.#release(message);
      this.#converter = null;
      this.#sendQueued();
    });
    this.#converter = new LargeMessageConverter({
      call: this.#call,
      context: this.#context,
      output: this.#output,
      newPrinter: () => new JsonMessagePrinter(this.#descriptor, message.length, "compact"),
      source,
      write: (text, isLast) => {
        const bytes = Buffer.from(text);
        this.#account.charge(bytes.length);
        textBytes += bytes.length;
        chunks.push(bytes);
        if (isLast) this.#output.sendMessage(chunks);
      },
    });
  }

  #release({ length }: Uint8Array): void {
    this.#account.charge(-length);
    this.#waitingBytes -= length;
  }
}

// Converts a large message to JSON incrementally, as its client reads it. All conversions share one
// job queue (io/job-queue.ts), so 100 large responses delay other requests no more than a single
// large response does.
//
//   source ─ chunk ─► JsonMessagePrinter ─ text ─► GatewayOutput ─► client
//      ▲──── next chunk once the output has drained ─────┘
//
// If the output needs the size of the JSON first, the message is converted twice, and the first
// pass only counts. Keeping its text instead would take memory in proportion to the message.

/** Input chunk size. Converting one chunk takes about 1 ms. */
const CHUNK_BYTES: number = 64 * 1024;
/** Backpressure: conversion pauses while more output than this is queued for the client. */
const MAX_QUEUED_BYTES: number = 512 * 1024;

interface CallInProgress {
  abort(error: RpcError): void;
}

/** State shared by all gateway calls of a server. */
export interface GatewayContext {
  readonly clock: Clock;
  readonly log: Logger;
  /** The budget for memory held on behalf of clients. */
  readonly budget: SharedBudget;
  readonly calls: Set<CallInProgress>;
  readonly limitReports?: LimitReports | undefined;
}

/** Receives a chunk of a message's JSON. */
type ChunkWriter = (text: string, isLast: boolean) => void;

export class LargeMessageConverter implements ResponseStream {
  static {
    containErrors(LargeMessageConverter.prototype);
  }

  readonly #call: ErrorBoundary;
  readonly #context: GatewayContext;
  readonly #output: GatewayOutput;
  readonly #newPrinter: () => JsonMessagePrinter;
  #printer: JsonMessagePrinter;
  readonly #source: ResponseSource;
  readonly #gate: ChunkGate | undefined;
  readonly #write: ChunkWriter;
  /** Set during the pass that counts. */
  #announceSize: ((sizeBytes: number) => void) | undefined;
  #countedBytes = 0;
  #lastChunkMs: number;
  #stallTimer: Timer | undefined;
  #isClosed = false;

  constructor(options: {
    call: ErrorBoundary;
    context: GatewayContext;
    output: GatewayOutput;
    newPrinter: () => JsonMessagePrinter;
    source: ResponseSource;
    /** Makes the response wait for memory. The messages of a stream are in memory already. */
    gate?: ChunkGate;
    announceSize?: GatewayOutput["announceSize"];
    write: ChunkWriter;
  }) {
    this.#call = options.call;
    this.#context = options.context;
    this.#output = options.output;
    this.#newPrinter = options.newPrinter;
    this.#printer = options.newPrinter();
    if (options.source.rewind !== undefined) this.#announceSize = options.announceSize;
    this.#source = options.source;
    this.#gate = options.gate;
    this.#write = options.write;
    this.#lastChunkMs = this.#context.clock.monotonicMs();
    this.#schedule();
    this.#watchForStall();
  }

  get willRewind(): boolean {
    return this.#announceSize !== undefined;
  }

  /** Aborts the response because its source failed or the client stopped reading. */
  abort(): void {
    if (this.#isClosed) return;
    // Abort the output first, because closing the source would send the stream's next message.
    this.#output.abort();
    this.close();
  }

  /** Called when the client disconnects or the message is complete. */
  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#stallTimer?.cancel();
    this.#gate?.close();
    this.#source.close();
  }

  onError(error: unknown): void {
    this.#call.onError(error);
  }

  /** Public only so that `containErrors` covers it. */
  convertNextChunk(): void {
    if (this.#isClosed) return;
    this.#lastChunkMs = this.#context.clock.monotonicMs();
    // The pass that counts keeps nothing, so it does not wait.
    const gate = this.willRewind ? undefined : this.#gate;
    if (gate?.tryPass(() => this.convertNextChunk()) === false) return;
    const chunk = this.#source.next(CHUNK_BYTES);
    gate?.recordChunk(chunk.length, CHUNK_BYTES);
    // If the source failed during `next`, it has aborted this response.
    if (this.#isClosed) return;
    if (chunk.length === 0 && this.#source.whenReady !== undefined) {
      this.#source.whenReady(this.#schedule);
      return;
    }
    const text = this.#printer.push(chunk);
    if (this.willRewind) {
      this.#count(text);
      return;
    }
    const isLast = this.#printer.isDone;
    if (text !== "" || isLast) this.#write(text, isLast);
    if (isLast) this.close();
    else this.#output.whenDrained(MAX_QUEUED_BYTES, this.#schedule);
  }

  #count(text: string): void {
    this.#countedBytes += Buffer.byteLength(text);
    if (this.#printer.isDone) {
      this.#announceSize!(this.#countedBytes);
      this.#announceSize = undefined;
      this.#printer = this.#newPrinter();
      this.#source.rewind!();
    }
    this.#schedule();
  }

  readonly #schedule = (): void =>
    this.#context.clock.jobs.clients.enqueue(() => this.convertNextChunk());

  /**
   * Aborts the response if the client stops reading, because an unfinished response keeps its
   * revision from being compacted.
   */
  #watchForStall(): void {
    const { clock } = this.#context;
    this.#stallTimer = clock.after(LARGE_RESPONSE_STALL_MS, () => {
      const isRecent = clock.monotonicMs() - this.#lastChunkMs < LARGE_RESPONSE_STALL_MS;
      if (isRecent || this.#gate?.isWaiting === true) this.#watchForStall();
      else {
        this.#context.limitReports?.recordTransport("stall");
        this.abort();
      }
    });
  }
}

/** A `ResponseSource` for a response that is already fully in memory. */
export class BufferedResponse implements ResponseSource {
  readonly #message: Uint8Array;
  readonly #onClose: () => void;
  #at = 0;

  constructor(message: Uint8Array, onClose: () => void) {
    this.#message = message;
    this.#onClose = onClose;
  }

  next(maxBytes: number): Uint8Array {
    const chunk = this.#message.subarray(this.#at, this.#at + maxBytes);
    this.#at += chunk.length;
    return chunk;
  }

  rewind(): void {
    this.#at = 0;
  }

  close(): void {
    this.#onClose();
  }
}
