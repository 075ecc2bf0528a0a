// One HTTP/1.1 connection. Requests are handled sequentially: the next request head is parsed only
// after the previous response has been written.
//
//   socket ─► HttpReader ─► Http1Exchange ─► serve() ─► response ─► socket ─► next request
//
// In the meantime, up to MAX_PIPELINED_BYTES of further input is buffered, so that a disconnect is
// still detected. Responses have the same headers, in the same order, as Go's net/http.

import type { Socket } from "node:net";
import type { Clock } from "../../io/io.ts";
import type { JobQueue } from "../../io/job-queue.ts";
import type { Account, Holder, SharedBudget } from "../../io/shared-budget.ts";
import { stallMeter } from "../../io/stall-meter.ts";
import { ClientInfo } from "../../wire/rpc.ts";
import { LINGER_MS } from "../limits.ts";
import { clientNameOf, networkOf, remoteAddressOf } from "../remote-address.ts";
import {
  type BodySink,
  DrainWatch,
  type HeaderList,
  type HttpExchange,
  ignoreBody,
  withDate,
  withLength,
} from "./exchange.ts";
import {
  HttpFault,
  type HttpHeaders,
  HttpReader,
  type HttpReaderHooks,
  type Unannounced,
} from "./http-reader.ts";

/** Bytes parsed per step, because one socket read may contain thousands of JSON values. */
const PART_BYTES = 4 * 1024;
/** A smaller read is charged by the next sweep, which saves work for ordinary requests. */
const LARGE_READ_BYTES = 1024;
/** Limits buffered pipelined requests. */
const PIPELINED_BYTES_MAX = 64 * 1024;
/**
 * Limits how much of an unwanted body is discarded to keep the connection reusable. Go uses the
 * same value.
 */
const DROPPED_BYTES_MAX = 256 * 1024;

const nothing = new Uint8Array(0);
const LINE_END: Uint8Array = Buffer.from("\r\n");
const LAST_CHUNK: Uint8Array = Buffer.from("0\r\n\r\n");

export interface Http1Timeouts {
  /** Timeout for receiving a complete request head. */
  readonly headMs: number;
  /** Limits the time between two requests. */
  readonly idleMs: number;
  /** Timeout for a client that reads none of its response. */
  readonly stallMs: number;
}

export interface Http1Owner {
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly timeouts: Http1Timeouts;
  /** Shares the thread fairly among connections with pending input. */
  readonly input: JobQueue;
  /** The budget for memory held on behalf of clients. */
  readonly held: SharedBudget;
  serve(exchange: Http1Exchange): void;
  onClosed(connection: Http1Connection): void;
}

export class Http1Connection implements HttpReaderHooks, Holder {
  readonly socket: Socket;
  readonly origin: ClientInfo;
  readonly isSecure: boolean;
  readonly #owner: Http1Owner;
  readonly #account: Account;
  readonly #reader = new HttpReader(this);
  /** Input not yet passed to the reader. */
  #unread: Uint8Array = nothing;
  #exchange: Http1Exchange | null = null;
  /** The deadline for the next request head, or for closing a lingering connection. */
  #endMs: number;
  /** Whether `#endMs` applies to a head that has begun to arrive. */
  #isInHead = false;
  /** Set when no further request is read. */
  #isLast = false;
  #isOver = false;
  /** Set once the socket has been handed to another protocol. */
  #isTaken = false;
  #droppedBytes = 0;
  /** Total bytes written, the total accepted by the kernel, and when the latter last changed. */
  #writtenBytes = 0;
  #takenBytes = 0;
  #takenSinceMs: number;

  constructor(owner: Http1Owner, socket: Socket) {
    this.#owner = owner;
    this.socket = socket;
    this.isSecure = "encrypted" in socket;
    this.origin = new ClientInfo(remoteAddressOf(socket), clientNameOf(socket));
    this.#account = owner.held.open(networkOf(socket.remoteAddress), this);
    this.#takenSinceMs = owner.clock.monotonicMs();
    this.#endMs = this.#takenSinceMs + owner.timeouts.headMs;
    socket.on("data", this.#onData);
    socket.on("close", this.#onClose);
    socket.on("end", this.#onClose);
  }

  get network(): string {
    return this.#account.network;
  }

  get isIdle(): boolean {
    return this.#exchange === null && !this.#reader.isInHead;
  }

  /** Parses input, immediately or in a later time slice. */
  receive(bytes: Uint8Array): void {
    const isWaiting = this.#unread.length > 0;
    this.#unread = isWaiting ? Buffer.concat([this.#unread, bytes]) : bytes;
    if (isWaiting) return;
    const { clock, input } = this.#owner;
    const nowMs = clock.monotonicMs();
    if (input.isOpen(nowMs)) this.#read(nowMs + input.sliceMs);
    else this.#postpone();
  }

  #read(untilMs: number): void {
    const isLarge = this.#unread.buffer.byteLength >= LARGE_READ_BYTES;
    do {
      const part = this.#unread.subarray(0, PART_BYTES);
      // An empty view would pin the whole socket read.
      this.#unread =
        part.length < this.#unread.length ? this.#unread.subarray(part.length) : nothing;
      if (this.#isOver) this.#drop(part);
      else this.#guard(() => this.#reader.receive(part));
    } while (this.#unread.length > 0 && this.#owner.clock.monotonicMs() < untilMs);
    if (isLarge) this.#settle();
    if (this.#unread.length > 0) this.#postpone();
    else this.#flow();
  }

  #postpone(): void {
    this.#flow();
    this.#owner.input.take((untilMs) => this.#read(untilMs));
  }

  /**
   * Pauses the socket while any input is pending, and resumes it otherwise. All reasons to pause
   * are checked here, because resuming when only one of them clears would let `#unread` grow
   * unbounded.
   */
  #flow(): void {
    if (this.#isTaken) return;
    const { isPaused, unreadBytes } = this.#reader;
    const isFull = !this.#isOver && (isPaused || unreadBytes > PIPELINED_BYTES_MAX);
    if (isFull || this.#unread.length > 0) this.socket.pause();
    else this.socket.resume();
  }

  /** Closes the connection after the current request, or immediately if it is idle. */
  drain(): void {
    this.#isLast = true;
    if (this.isIdle) this.#finish();
  }

  destroy(): void {
    this.socket.destroy();
  }

  /** Frees memory for `SharedBudget` by closing the connection. */
  giveUp(): void {
    this.#account.close();
    this.socket.destroy();
  }

  /** Enforces the timeouts. Called about once a second. */
  sweep(nowMs: number): void {
    const { headMs, stallMs } = this.#owner.timeouts;
    const queuedBytes = this.socket.writableLength;
    this.#settle();
    const takenBytes = this.#writtenBytes - queuedBytes;
    // With a full pipeline buffer the socket is paused, so a disconnect would go unnoticed.
    const isBlind = this.#reader.unreadBytes > PIPELINED_BYTES_MAX;
    if ((queuedBytes === 0 && !isBlind) || takenBytes !== this.#takenBytes) {
      this.#takenBytes = takenBytes;
      this.#takenSinceMs = nowMs;
    } else if (nowMs - this.#takenSinceMs >= stallMs) this.socket.destroy();
    if (this.#exchange !== null) return;
    if (this.#reader.isInHead && !this.#isInHead) {
      this.#isInHead = true;
      this.#endMs = Math.min(this.#endMs, nowMs + headMs);
    }
    if (nowMs < this.#endMs) return;
    if (this.#isOver || !this.#reader.isInHead) this.socket.destroy();
    else this.#refuse(new HttpFault(408, "timed out reading the request headers"));
  }

  // ── Called by the reader ──

  onHead(firstLine: string, headers: HttpHeaders): Unannounced {
    const exchange = new Http1Exchange(this, firstLine, headers);
    this.#exchange = exchange;
    this.#owner.serve(exchange);
    const isAwaited = exchange.body !== ignoreBody && !exchange.hasBegun && !this.#reader.isWhole;
    if (headers["expect"] !== undefined && isAwaited) {
      this.write([Buffer.from("HTTP/1.1 100 Continue\r\n\r\n")]);
    }
    return "nothing";
  }

  onBody(bytes: Uint8Array): void {
    const exchange = this.#exchange;
    if (exchange === null || exchange.isEnded) this.#drop(bytes);
    else exchange.body.onData(bytes);
  }

  onEnd(): void {
    const exchange = this.#exchange;
    if (exchange === null) return;
    exchange.isRequestOver = true;
    if (!exchange.isEnded) exchange.body.onEnd();
    this.goOn();
  }

  // ── Called by the exchange ──

  get isRequestWhole(): boolean {
    return this.#reader.isWhole;
  }

  get isLast(): boolean {
    return this.#isLast;
  }

  write(pieces: readonly Uint8Array[], done?: () => void): void {
    const { socket } = this;
    if (socket.destroyed || socket.writableEnded) return;
    socket.cork();
    pieces.forEach((piece, at) => {
      this.#writtenBytes += piece.length;
      socket.write(piece, at === pieces.length - 1 ? done : undefined);
    });
    socket.uncork();
    this.#settle();
  }

  /** Advances to the next request once the current request and its response are both complete. */
  goOn(): void {
    const exchange = this.#exchange;
    if (exchange === null || !exchange.isSent) return;
    if (exchange.isLast) {
      this.#finish();
      return;
    }
    if (!exchange.isRequestOver) return;
    this.#exchange = null;
    exchange.close();
    this.#endMs = this.#owner.clock.monotonicMs() + this.#owner.timeouts.idleMs;
    this.#isInHead = false;
    this.#droppedBytes = 0;
    if (this.#isLast) this.#finish();
    else if (this.#reader.unreadBytes === 0) this.#next();
    else this.#owner.input.take(this.#next);
  }

  pauseBody(): void {
    this.#reader.pause();
    this.#flow();
  }

  resumeBody(): void {
    this.#guard(() => this.#reader.resume());
    this.#flow();
  }

  /** Charges unsent output, unparsed input and the current request's headers. */
  #settle(): void {
    if (this.#isTaken) return;
    // Headers count as long-lived memory, because a watch holds them for as long as it runs.
    this.#account.keep(this.#reader.headMemoryBytes);
    const unreadBytes = this.#unread.length + this.#reader.bufferBytes;
    const heldBytes = this.socket.writableLength + unreadBytes;
    this.#account.charge(heldBytes - this.#account.heldBytes);
  }

  /** Hands the paused socket and its unread bytes to another protocol, like Go's Hijack. */
  takeSocket(): { socket: Socket; head: Buffer } {
    const { socket } = this;
    socket.off("data", this.#onData);
    socket.off("close", this.#onClose);
    socket.off("end", this.#onClose);
    this.#isOver = this.#isTaken = true;
    this.#exchange = null;
    // The new owner of the socket still refers to the request, so its headers stay charged.
    this.#account.charge(-this.#account.heldBytes);
    this.#account.keep(this.#reader.headMemoryBytes);
    socket.once("close", () => this.#account.close());
    this.#owner.onClosed(this);
    socket.pause();
    const head = Buffer.concat([this.#reader.takeRest(), this.#unread]);
    this.#unread = nothing;
    return { socket, head };
  }

  readonly #next = (): void => {
    if (this.#isOver) return;
    this.#guard(() => this.#reader.next());
    this.#settle();
    this.#flow();
  };

  readonly #onData = (bytes: Buffer): void => stallMeter.run(() => this.receive(bytes));

  readonly #onClose = (): void => stallMeter.run(() => this.#close());

  #guard(read: () => void): void {
    try {
      read();
    } catch (error) {
      if (!(error instanceof HttpFault)) throw error;
      this.#refuse(error);
    }
  }

  /** Rejects a malformed request with Go's response text. */
  #refuse({ status, message }: HttpFault): void {
    if (this.#exchange === null || !this.#exchange.hasBegun) {
      const reason = status === 400 ? `: ${message}` : "";
      const text = `${status} ${httpStatusText(status)}${reason}`;
      const headers = "Content-Type: text/plain; charset=utf-8\r\nConnection: close";
      this.write([Buffer.from(`HTTP/1.1 ${text}\r\n${headers}\r\n\r\n${text}`)]);
    }
    this.#finish();
  }

  /**
   * Closes gracefully. Further input is discarded, so that the client can still read the response.
   */
  #finish(): void {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#endMs = this.#owner.clock.monotonicMs() + LINGER_MS;
    this.#closeExchange();
    this.socket.end();
    this.#flow();
  }

  /** Discards unwanted input, and destroys the connection if there is too much. */
  #drop({ length }: Uint8Array): void {
    this.#droppedBytes += length;
    if (this.#droppedBytes > DROPPED_BYTES_MAX) this.socket.destroy();
  }

  #close(): void {
    this.#isOver = true;
    this.#closeExchange();
    if (!this.socket.destroyed) return;
    this.#account.close();
    this.#owner.onClosed(this);
  }

  #closeExchange(): void {
    const exchange = this.#exchange;
    this.#exchange = null;
    exchange?.close();
  }
}

export class Http1Exchange implements HttpExchange {
  readonly method: string;
  readonly url: string;
  readonly headers: HttpHeaders;
  body: BodySink = ignoreBody;
  hasBegun = false;
  /** The whole response has been written to the socket. */
  isEnded = false;
  /** The kernel has accepted the whole response. */
  isSent = false;
  isRequestOver = false;
  /** The connection ends with this response. */
  isLast: boolean;
  readonly #connection: Http1Connection;
  readonly #isOld: boolean;
  readonly #own = new Map<string, string>();
  readonly #drain: DrainWatch;
  #isChunked = false;
  #isClosed = false;

  /** @throws HttpFault */
  constructor(connection: Http1Connection, firstLine: string, headers: HttpHeaders) {
    const match = /^([!#$%&'*+\-.^_`|~0-9A-Za-z]+) ([!-~\x80-\xff]+) HTTP\/(\d\.\d)$/.exec(
      firstLine,
    );
    if (match === null) throw new HttpFault(400, "malformed HTTP request");
    const [, method = "", target = "", version] = match;
    if (version !== "1.1" && version !== "1.0") throw new HttpFault(505, "unsupported version");
    this.#connection = connection;
    this.#isOld = version === "1.0";
    this.method = method;
    // An absolute-form target, as sent to a proxy, overrides the Host header.
    const [, host, path] = /^https?:\/\/([^/?#]+)(.*)$/i.exec(target) ?? [];
    this.url = path === undefined ? target : path.startsWith("/") ? path : `/${path}`;
    this.headers = host === undefined ? headers : { ...headers, host };
    const { host: named, connection: options = "" } = this.headers;
    if (named === undefined && !this.#isOld)
      throw new HttpFault(400, "missing required Host header");
    if (named?.includes(",")) throw new HttpFault(400, "too many Host headers");
    this.isLast = this.#isOld || /(^|,)\s*close\s*(,|$)/i.test(options);
    this.#drain = new DrainWatch(connection.socket);
  }

  get isSecure(): boolean {
    return this.#connection.isSecure;
  }

  get origin(): ClientInfo {
    return this.#connection.origin;
  }

  get network(): string {
    return this.#connection.network;
  }

  get queuedBytes(): number {
    return this.#drain.queuedBytes;
  }

  whenDrained(belowBytes: number, task: () => void): void {
    this.#drain.whenDrained(belowBytes, task);
  }

  setHeader(name: string, value: string): void {
    this.#own.set(name, value);
  }

  respond(status: number, headers: HeaderList, body: string | Uint8Array): void {
    if (this.hasBegun || this.#isClosed) return;
    const bytes = typeof body === "string" ? Buffer.from(body) : body;
    const head = this.#head(status, headers, withLength(status, headers, bytes.length), []);
    this.#end(this.method === "HEAD" ? [head] : [head, bytes]);
  }

  begin(status: number, headers: HeaderList): void {
    if (this.hasBegun || this.#isClosed) return;
    this.#isChunked = !this.#isOld && this.method !== "HEAD";
    const encoding: HeaderList = this.#isChunked ? [["Transfer-Encoding", "chunked"]] : [];
    this.#connection.write([this.#head(status, headers, [], encoding)]);
  }

  write(pieces: readonly Uint8Array[]): void {
    if (this.isEnded || this.#isClosed || this.method === "HEAD") return;
    const sizeBytes = pieces.reduce((sum, { length }) => sum + length, 0);
    if (sizeBytes === 0) return;
    const size = Buffer.from(`${sizeBytes.toString(16)}\r\n`);
    const all = this.#isChunked ? [size, ...pieces, LINE_END] : pieces;
    this.#connection.write(all, this.#drain.check);
  }

  end(): void {
    if (!this.hasBegun) this.respond(200, [], "");
    else this.#end(this.#isChunked ? [LAST_CHUNK] : []);
  }

  abandon(): void {
    this.#connection.socket.destroy();
  }

  /** Stops reading the body until `resume`. */
  pause(): void {
    this.#connection.pauseBody();
  }

  resume(): void {
    this.#connection.resumeBody();
  }

  /** Hands the socket and its unread bytes to another protocol, like Go's Hijack. */
  takeSocket(): { socket: Socket; head: Buffer } {
    this.#isClosed = true;
    return this.#connection.takeSocket();
  }

  /** Called once by the connection, when nothing more can be sent. */
  close(): void {
    this.#isClosed = true;
    this.body.onClosed();
  }

  #head(status: number, headers: HeaderList, length: HeaderList, encoding: HeaderList): Buffer {
    this.hasBegun = true;
    const connection = this.#connection;
    // Responding before the request is complete makes the connection unusable for another request.
    if (!connection.isRequestWhole && this.body !== ignoreBody) this.isLast = true;
    if (connection.isLast) this.isLast = true;
    const isNamed = this.isLast && !this.#isOld;
    const close: HeaderList = isNamed ? [["Connection", "close"]] : [];
    const lines = [...withDate(this.#own, headers), ...length, ...close, ...encoding];
    const text = lines.map(([name, value]) => `${name}: ${value}\r\n`).join("");
    const version = this.#isOld ? "HTTP/1.0" : "HTTP/1.1";
    return Buffer.from(`${version} ${status} ${httpStatusText(status)}\r\n${text}\r\n`, "latin1");
  }

  #end(last: readonly Uint8Array[]): void {
    if (this.isEnded || this.#isClosed) return;
    this.isEnded = true;
    this.#connection.write(last.length > 0 ? last : [new Uint8Array(0)], () => {
      this.#drain.check();
      this.isSent = true;
      this.#connection.goOn();
    });
  }
}

/** Reason phrases for the status line. */
const TEXTS: Readonly<Record<number, string>> = {
  200: "OK",
  204: "No Content",
  307: "Temporary Redirect",
  400: "Bad Request",
  401: "Unauthorized",
  403: "Forbidden",
  404: "Not Found",
  405: "Method Not Allowed",
  408: "Request Timeout",
  409: "Conflict",
  410: "Gone",
  412: "Precondition Failed",
  417: "Expectation Failed",
  421: "Misdirected Request",
  429: "Too Many Requests",
  431: "Request Header Fields Too Large",
  500: "Internal Server Error",
  501: "Not Implemented",
  503: "Service Unavailable",
  504: "Gateway Timeout",
  505: "HTTP Version Not Supported",
};

function httpStatusText(status: number): string {
  return TEXTS[status] ?? `status code ${status}`;
}
