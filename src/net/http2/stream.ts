// One HTTP/2 stream: its flow-control windows, half-close state and queued data. The layer above
// calls these methods and receives events through its `StreamSink`.
//
//            HEADERS                  END_STREAM received          END_STREAM sent
//   (idle) ───────────► open ──────────► remoteEnded ─────────────────► closed
//                         └──── END_STREAM sent, then RST_STREAM(NO_ERROR) ───▲
//                         └──── RST_STREAM, deadline, connection lost ────────▲

import type { MemoryAccount } from "../../io/shared-budget.ts";
import type { ClientInfo, ResponseSource } from "../../wire/rpc.ts";
import type { ChunkGate } from "../backpressure.ts";
import type { Backlog } from "./backlog.ts";
import { DEFAULT_WINDOW_BYTES, type ErrorCode } from "./frames.ts";
import type { RequestMemory } from "./request-memory.ts";

/** Receives a stream's events. `bytes` is valid only until `onData` returns. */
export interface StreamSink {
  /** See `Caller.mayHaveWritten`. */
  readonly mayHaveWritten?: boolean;
  onData(bytes: Uint8Array, start: number, end: number): void;
  /** The client has half-closed the stream. */
  onEnd(): void;
  /** `deadlineMs` has passed. */
  onDeadline(): void;
  /** The stream is closed: nothing can be sent any more. */
  onClosed(): void;
  /** Sending a streamed response has thrown `error`. Required for sinks that use `sendFrom`. */
  onError?(error: unknown): void;
}

/** What a stream needs from its connection's receiving half. */
export interface StreamConnection {
  readonly remoteAddress: string;
  readonly clientInfo: ClientInfo;
  readonly isSecure: boolean;
  readonly account: MemoryAccount;
  readonly requestMemory: RequestMemory;
  /** Gives the peer `bytes` more of the stream's window. */
  extendWindow(stream: Http2Stream, bytes: number): void;
  resetStream(stream: Http2Stream, code: ErrorCode): void;
  setDeadline(stream: Http2Stream, deadlineMs: number): void;
  nowMs(): number;
}

/** What a stream and its sink need from the connection's sending half. See sender.ts. */
export interface StreamSender {
  readonly peerInitialWindowBytes: number;
  readonly buffer: Uint8Array;
  reserve(stream: Http2Stream, payloadBytes: number): number;
  reserveScratch(payloadBytes: number): number;
  commit(stream: Http2Stream, ending: StreamEnding | null): void;
  sendHead(stream: Http2Stream, fields: HeaderFields): void;
  trySendParts(stream: Http2Stream, parts: readonly Uint8Array[], payloadBytes: number): boolean;
  sendData(stream: Http2Stream, bytes: Uint8Array): void;
  sendFrom(
    stream: Http2Stream,
    prefix: Uint8Array,
    sizeBytes: number,
    source: ResponseSource,
    ending: StreamEnding,
  ): void;
  end(stream: Http2Stream, ending: StreamEnding): void;
  whenDrained(stream: Http2Stream, lowWaterBytes: number, task: () => void): void;
}

/** The remainder of a streamed response, which `source` produces on demand. */
interface UnsentResponse {
  readonly source: ResponseSource;
  /** The source's memory, which is charged to the stream. */
  readonly heldBytes: number;
  remainingBytes: number;
  readonly gate: ChunkGate;
}

export type HeaderFields = readonly (readonly [string, string])[];

/**
 * The frame that ends a stream, after all its queued data: gRPC trailers with status OK
 * ("grpc-ok"), an empty DATA frame ("empty-data"), or a HEADERS frame with the given fields.
 */
export type StreamEnding =
  | { readonly kind: "grpc-ok" }
  | { readonly kind: "empty-data" }
  | { readonly kind: "fields"; readonly fields: HeaderFields };

export const grpcOk: StreamEnding = { kind: "grpc-ok" };
export const emptyData: StreamEnding = { kind: "empty-data" };

/** A sink that ignores all events, for a stream that already has its response. */
export const discardSink: StreamSink = { onData() {}, onEnd() {}, onDeadline() {}, onClosed() {} };

export class Http2Stream implements TableEntry {
  readonly id: number;
  /** The next stream in the same hash bucket of the `StreamTable` (see below). */
  nextInSlot: TableEntry | null = null;
  readonly connection: StreamConnection;
  readonly sender: StreamSender;
  sink: StreamSink = discardSink;

  // Each field below is written by one class only; others may read it.

  // Written by OpenStreams.
  isClosed = false;
  remoteEnded = false;
  receiveWindowBytes: number = DEFAULT_WINDOW_BYTES;
  deadlineMs: number = Number.POSITIVE_INFINITY;
  /**
   * The memory that the request headers use in excess of the standard allowance for each stream
   * (`HEADER_ALLOWANCE_BYTES` in net/limits.ts).
   */
  extraHeaderBytes = 0;

  /**
   * The number of body bytes still expected according to the "content-length" header, or -1 if the
   * request has no such header. Written by the Http2Receiver.
   */
  remainingBodyBytes = -1;

  /** Memory used by this stream's partial request and unsent responses. Written by `charge`. */
  heldBytes = 0;

  // Written by the FrameWriter.
  /** The client's window updates minus the data sent. */
  sendWindowDelta = 0;
  headersSent = false;

  /** How the stream ends once its data is sent. Written by the Http2Sender. */
  ending: StreamEnding | null = null;
  /** Written by the SendQueue. */
  backlog: Backlog<Http2Stream> | null = null;
  /** Written by the ChunkSender. */
  unsentResponse: UnsentResponse | null = null;

  constructor(id: number, connection: StreamConnection, sender: StreamSender) {
    this.id = id;
    this.connection = connection;
    this.sender = sender;
  }

  /** Computed rather than stored, because one SETTINGS frame shifts the windows of all streams. */
  get sendWindowBytes(): number {
    return this.sender.peerInitialWindowBytes + this.sendWindowDelta;
  }

  /** Reports whether the stream has data blocked by flow control or by the socket. */
  get hasQueuedData(): boolean {
    return this.backlog !== null && this.backlog.first !== null;
  }

  get queuedBytes(): number {
    return this.backlog === null ? 0 : this.backlog.sizeBytes;
  }

  /**
   * Adds `bytes` to the memory usage recorded for the stream and for its connection. A negative
   * value records that memory was released.
   */
  charge(bytes: number): void {
    this.heldBytes += bytes;
    this.connection.account.charge(bytes);
  }

  /**
   * Restores the receive window to its default size if at least half of it has been used. Called
   * when the sink holds no partial message.
   */
  topUpWindow(): void {
    const missing = DEFAULT_WINDOW_BYTES - this.receiveWindowBytes;
    if (missing * 2 < DEFAULT_WINDOW_BYTES || this.remoteEnded || this.isClosed) return;
    this.connection.extendWindow(this, missing);
  }

  /** Lets the peer send at least `bytes` more. */
  ensureWindow(bytes: number): void {
    const missing = bytes - this.receiveWindowBytes;
    if (missing > 0 && !this.remoteEnded && !this.isClosed)
      this.connection.extendWindow(this, missing);
  }

  /** Runs `task` asynchronously once at most `lowWaterBytes` of the stream's data are queued. */
  whenDrained(lowWaterBytes: number, task: () => void): void {
    this.sender.whenDrained(this, lowWaterBytes, task);
  }

  reset(code: ErrorCode): void {
    if (!this.isClosed) this.connection.resetStream(this, code);
  }
}

// `StreamTable` is a hash table of a connection's open streams by ID. Each slot (hash bucket) holds
// a linked list. Client stream IDs increase by two, so nearly every stream gets its own slot, even
// when old streams such as watches remain. In this example, □ is an empty slot, and the streams
// with IDs 63 and 4001 share a slot:
//
//   slots   … □ │ 61 │ 63 ─► 4001 │ 65 │ □ …
//
// The high bits of an ID are mixed with a secret, because a client could otherwise choose thousands
// of IDs that collide.
//
// A Map is unsuitable. Under constant insertion and deletion, V8 keeps reallocating a Map's backing
// table, and each old table points to its successor. Once an old table is promoted to the old
// generation, it keeps the whole chain and its streams alive. With a Map, several seconds' worth of
// requests survived young-generation garbage collections.

const MIN_SLOTS = 16;
/** @fixed A parameter of the hash function. */
const LOW_BITS = 16;
const SECRET = Math.floor(Math.random() * 2 ** 31) | 1;

interface TableEntry {
  readonly id: number;
  /** The next stream in the same slot; only the table uses it. */
  nextInSlot: TableEntry | null;
}

export class StreamTable<Stream extends TableEntry> {
  #slots: (Stream | null)[] = new Array<Stream | null>(MIN_SLOTS).fill(null);
  #mask = MIN_SLOTS - 1;
  #size = 0;

  get size(): number {
    return this.#size;
  }

  get(id: number): Stream | undefined {
    let stream: Stream | null = this.#slots[this.#slotOf(id)]!;
    while (stream !== null && stream.id !== id) stream = stream.nextInSlot as Stream | null;
    return stream ?? undefined;
  }

  /** Adds a stream whose id is not in the table. */
  add(stream: Stream): void {
    if (this.#size === this.#slots.length) this.#grow();
    this.#put(stream);
    this.#size++;
  }

  delete(id: number): void {
    const slot = this.#slotOf(id);
    let before: Stream | null = null;
    let stream: Stream | null = this.#slots[slot]!;
    while (stream !== null && stream.id !== id) {
      before = stream;
      stream = stream.nextInSlot as Stream | null;
    }
    if (stream === null) return;
    if (before === null) this.#slots[slot] = stream.nextInSlot as Stream | null;
    else before.nextInSlot = stream.nextInSlot;
    stream.nextInSlot = null;
    this.#size--;
  }

  /** Returns a copy, because the table may change while the caller visits the streams. */
  all(): Stream[] {
    const streams: Stream[] = [];
    for (let stream of this.#slots) {
      for (; stream !== null; stream = stream.nextInSlot as Stream | null) streams.push(stream);
    }
    return streams;
  }

  #slotOf(id: number): number {
    const number = id >>> 1;
    return (number ^ Math.imul(number >>> LOW_BITS, SECRET)) & this.#mask;
  }

  #put(stream: Stream): void {
    const slot = this.#slotOf(stream.id);
    stream.nextInSlot = this.#slots[slot]!;
    this.#slots[slot] = stream;
  }

  #grow(): void {
    const streams = this.all();
    const length = this.#slots.length * 2;
    this.#slots = new Array<Stream | null>(length).fill(null);
    this.#mask = length - 1;
    for (const stream of streams) this.#put(stream);
  }
}
