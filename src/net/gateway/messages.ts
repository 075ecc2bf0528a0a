// Sends a gateway stream's messages in order. A large message is converted to JSON in time slices,
// and later messages queue up after it. Its JSON is buffered and sent in one write, because many
// clients parse each HTTP/1.1 chunk as a complete message.

import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import type { Account, SharedBudget } from "../../io/shared-budget.ts";
import { JsonMessagePrinter, toJson } from "../../wire/json/to-json.ts";
import type { MessageDescriptor } from "../../wire/protobuf/descriptor.ts";
import type { ResponseSource, ResponseStream } from "../../wire/rpc.ts";
import type { RpcError } from "../../wire/status.ts";
import { LARGE_RESPONSE_STALL_MS } from "../limits.ts";
import type { GatewayOutput } from "./http-output.ts";

/** The largest message converted in one step, which takes 5 ms if its fields are small. */
export const WHOLE_BYTES_MAX: number = 256 * 1024;

export class GatewayMessages {
  readonly #responses: GatewayResponses;
  readonly #account: Account;
  readonly #output: GatewayOutput;
  readonly #descriptor: MessageDescriptor;
  /** Queued messages, and tasks to run when the messages before them were sent. */
  readonly #waiting: (Uint8Array | (() => void))[] = [];
  #waitingBytes = 0;
  #large: LargeMessage | null = null;

  constructor(parts: {
    responses: GatewayResponses;
    account: Account;
    output: GatewayOutput;
    response: MessageDescriptor;
  }) {
    this.#responses = parts.responses;
    this.#account = parts.account;
    this.#output = parts.output;
    this.#descriptor = parts.response;
  }

  get queuedBytes(): number {
    return this.#waitingBytes + this.#output.queuedBytes;
  }

  send(message: Uint8Array): void {
    this.#account.charge(message.length);
    this.#waitingBytes += message.length;
    this.#waiting.push(message);
    if (this.#large === null) this.#next();
  }

  /** Runs `task` after all previously queued messages have been sent. */
  afterwards(task: () => void): void {
    this.#waiting.push(task);
    if (this.#large === null) this.#next();
  }

  /** Called when the client disconnects. */
  close(): void {
    for (const one of this.#waiting) if (typeof one !== "function") this.#forget(one);
    this.#waiting.length = 0;
    this.#large?.close();
  }

  #next(): void {
    while (this.#large === null && this.#waiting.length > 0) {
      const next = this.#waiting.shift()!;
      if (typeof next === "function") next();
      else if (next.length > WHOLE_BYTES_MAX) this.#printLarge(next);
      else {
        this.#forget(next);
        const json = toJson(this.#descriptor, next, 0, next.length, "compact");
        this.#output.message([Buffer.from(json)]);
      }
    }
  }

  #printLarge(message: Uint8Array): void {
    const pieces: Buffer[] = [];
    let textBytes = 0;
    const source = new HeldResponse([message], () => {
      this.#account.charge(-textBytes);
      this.#forget(message);
      this.#large = null;
      this.#next();
    });
    this.#large = new LargeMessage({
      responses: this.#responses,
      output: this.#output,
      printer: new JsonMessagePrinter(this.#descriptor, message.length, "compact"),
      source,
      write: (text, isLast) => {
        const piece = Buffer.from(text);
        this.#account.charge(piece.length);
        textBytes += piece.length;
        pieces.push(piece);
        if (isLast) this.#output.message(pieces);
      },
    });
  }

  #forget({ length }: Uint8Array): void {
    this.#account.charge(-length);
    this.#waitingBytes -= length;
  }
}

// Converts a large message to JSON incrementally, as its client reads it. All conversions share one
// job queue (io/job-queue.ts), so 100 large responses delay other requests no more than one does.
//
//   source ─ chunk ─► JsonMessagePrinter ─ text ─► GatewayOutput ─► client
//      ▲──────────────── when drained ───────────────────┘

/** Input chunk size. Converting one chunk takes about 1 ms. */
const PART_BYTES: number = 64 * 1024;
/** Backpressure: conversion pauses while more output than this is queued for the client. */
const QUEUED_BYTES_MAX: number = 512 * 1024;

interface CallInProgress {
  abort(error: RpcError): void;
}

export interface GatewayResponses {
  readonly clock: Clock;
  readonly log: Logger;
  /** The budget for memory held on behalf of clients. */
  readonly held: SharedBudget;
  readonly calls: Set<CallInProgress>;
}

/** Receives a chunk of a message's JSON. */
type PartWriter = (text: string, isLast: boolean) => void;

export class LargeMessage implements ResponseStream {
  readonly #responses: GatewayResponses;
  readonly #output: GatewayOutput;
  readonly #printer: JsonMessagePrinter;
  readonly #source: ResponseSource;
  readonly #write: PartWriter;
  #printedMs: number;
  #isOver = false;

  constructor(parts: {
    responses: GatewayResponses;
    output: GatewayOutput;
    printer: JsonMessagePrinter;
    source: ResponseSource;
    write: PartWriter;
  }) {
    this.#responses = parts.responses;
    this.#output = parts.output;
    this.#printer = parts.printer;
    this.#source = parts.source;
    this.#write = parts.write;
    this.#printedMs = this.#responses.clock.monotonicMs();
    this.#takeTurn();
    this.#watch();
  }

  /** Aborts the response because its source failed or the client stopped reading. */
  abort(): void {
    if (this.#isOver) return;
    this.close();
    this.#output.abandon();
  }

  /** Called when the client disconnects or the message is complete. */
  close(): void {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#source.close();
  }

  readonly #print = (): void => {
    if (this.#isOver) return;
    this.#printedMs = this.#responses.clock.monotonicMs();
    const part = this.#source.next(PART_BYTES);
    // The source failed, and the response was abandoned.
    if (this.#isOver) return;
    if (part.length === 0 && this.#source.whenReady !== undefined) {
      this.#source.whenReady(this.#takeTurn);
      return;
    }
    const text = this.#textOf(part);
    if (text === undefined) {
      this.abort();
      return;
    }
    const isLast = this.#printer.isDone;
    if (text !== "" || isLast) this.#write(text, isLast);
    if (isLast) this.close();
    else this.#output.whenDrained(QUEUED_BYTES_MAX, this.#takeTurn);
  };

  /**
   * Returns undefined on failure, such as a 400 MB value that exceeds the maximum string length.
   */
  #textOf(part: Uint8Array): string | undefined {
    try {
      return this.#printer.push(part);
    } catch (error) {
      const { message, stack } = error as Error;
      const fields = { error: message, stacktrace: stack };
      this.#responses.log.error("failed to encode response as JSON", fields);
      return undefined;
    }
  }

  readonly #takeTurn = (): void => this.#responses.clock.jobs.clients.take(this.#print);

  /**
   * Aborts the response if the client stops reading, because it pins a revision against compaction.
   */
  #watch(): void {
    const { clock } = this.#responses;
    clock.after(LARGE_RESPONSE_STALL_MS, () => {
      if (this.#isOver) return;
      if (clock.monotonicMs() - this.#printedMs >= LARGE_RESPONSE_STALL_MS) this.abort();
      else this.#watch();
    });
  }
}

/** A `ResponseSource` for a response that is already fully in memory. */
export class HeldResponse implements ResponseSource {
  readonly #pieces: readonly Uint8Array[];
  readonly #onClose: () => void;
  #index = 0;
  #at = 0;

  constructor(pieces: readonly Uint8Array[], onClose: () => void) {
    this.#pieces = pieces;
    this.#onClose = onClose;
  }

  next(maxBytes: number): Uint8Array {
    const piece = this.#pieces[this.#index]!;
    const part = piece.subarray(this.#at, this.#at + maxBytes);
    this.#at += part.length;
    if (this.#at === piece.length) {
      this.#index++;
      this.#at = 0;
    }
    return part;
  }

  close(): void {
    this.#onClose();
  }
}
