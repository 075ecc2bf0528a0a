// One HTTP/1.1 connection. Requests are handled sequentially: the next request's head (its request
// line and headers) is parsed only after the previous response has been written.
//
//   socket ─► HttpReader ─► Http1Exchange ─► serve() ─► response ─► socket ─► next request
//
// An exchange is one request and its response. While an exchange is in progress, the connection
// keeps reading and buffers up to MAX_PIPELINED_BYTES of further input, because a paused socket
// would not detect a disconnect. Responses have the same headers, in the same order, as Go's
// net/http.

import type { Socket } from "node:net";
import { assert } from "../../base/assert.ts";
import type { Clock } from "../../io/io.ts";
import type { JobQueue } from "../../io/job-queue.ts";
import type { Evictable, MemoryAccount, SharedBudget } from "../../io/shared-budget.ts";
import { stallMeter } from "../../io/stall-meter.ts";
import { ClientInfo } from "../../wire/rpc.ts";
import { ReadMeter } from "../backpressure.ts";
import type { LimitReports, TransportLimit } from "../limit-reports.ts";
import { LINGER_MS } from "../limits.ts";
import { MIN_TRACKED_BACKLOG_BYTES } from "../output-buffers.ts";
import { clientNameOf, clientNetworkOf, remoteAddressOf } from "../remote-address.ts";
import {
  type BodySink,
  DrainWatcher,
  type HeaderList,
  type HttpExchange,
  ignoreBody,
  lengthAndTypeHeaders,
  mergeHeadersAndAddDate,
} from "./exchange.ts";
import { headerLine } from "./header-line.ts";
import {
  type BodyFraming,
  type HttpHeaders,
  HttpParseError,
  HttpReader,
  type HttpReaderHooks,
} from "./http-reader.ts";

/** Bytes parsed per step. One socket read can hold thousands of JSON requests for the gateway. */
const CHUNK_BYTES = 4 * 1024;
/**
 * Socket reads below this size are not charged to the memory budget until the next periodic
 * `sweep`, which saves work.
 */
const LARGE_READ_BYTES = 1024;
/** Limits buffered pipelined requests. */
const MAX_PIPELINED_BYTES = 64 * 1024;
/**
 * The maximum number of bytes of an unwanted request body that are read and discarded so that the
 * connection can be reused. Beyond this limit, the connection is destroyed. Go uses the same value.
 */
const MAX_DROPPED_BYTES = 256 * 1024;

const EMPTY = new Uint8Array(0);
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
  readonly inputJobs: JobQueue;
  /** The budget for memory held on behalf of clients. */
  readonly budget: SharedBudget;
  readonly limitReports?: LimitReports | undefined;
  serve(exchange: Http1Exchange): void;
  onClosed(connection: Http1Connection): void;
}

export class Http1Connection implements HttpReaderHooks, Evictable {
  readonly socket: Socket;
  readonly clientInfo: ClientInfo;
  readonly isSecure: boolean;
  readonly #owner: Http1Owner;
  readonly #account: MemoryAccount;
  readonly #reader = new HttpReader(this);
  /** Input not yet passed to the reader. */
  #pendingInput: Uint8Array = EMPTY;
  #exchange: Http1Exchange | null = null;
  /**
   * The deadline for the next request head, or, after `#closeGracefully` has ended our side of the
   * connection, for destroying the socket.
   */
  #deadlineMs: number;
  /** True once `#deadlineMs` has been shortened for a request head that has begun to arrive. */
  #hasHeadDeadline = false;
  /** Set when the connection accepts no further requests. */
  #isDraining = false;
  /** Set once no more HTTP is exchanged. The socket may still be open, and input is discarded. */
  #isClosed = false;
  /** Set once the socket has been handed to another protocol. */
  #isHijacked = false;
  #droppedBytes = 0;
  /** The total number of bytes written to the socket. */
  #writtenBytes = 0;
  /** How many of those bytes the kernel had accepted at the last `sweep`. */
  #kernelAcceptedBytes = 0;
  /** The last time at which the connection was known not to be stalled. */
  #lastProgressMs: number;
  readonly #readMeter = new ReadMeter();

  constructor(owner: Http1Owner, socket: Socket) {
    this.#owner = owner;
    this.socket = socket;
    this.isSecure = "encrypted" in socket;
    this.clientInfo = new ClientInfo(remoteAddressOf(socket), clientNameOf(socket));
    this.#account = owner.budget.open(clientNetworkOf(socket.remoteAddress), this);
    this.#lastProgressMs = owner.clock.monotonicMs();
    this.#deadlineMs = this.#lastProgressMs + owner.timeouts.headMs;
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
    const isWaiting = this.#pendingInput.length > 0;
    this.#pendingInput = isWaiting ? Buffer.concat([this.#pendingInput, bytes]) : bytes;
    if (isWaiting) return;
    const { clock, inputJobs } = this.#owner;
    const nowMs = clock.monotonicMs();
    if (inputJobs.canRunInline(nowMs)) this.#read(nowMs + inputJobs.sliceMs);
    else this.#defer();
  }

  #read(untilMs: number): void {
    const isLarge = this.#pendingInput.buffer.byteLength >= LARGE_READ_BYTES;
    do {
      const part = this.#pendingInput.subarray(0, CHUNK_BYTES);
      // Use EMPTY, because an empty subarray would keep the socket's whole read buffer in memory.
      this.#pendingInput =
        part.length < this.#pendingInput.length ? this.#pendingInput.subarray(part.length) : EMPTY;
      if (this.#isClosed) this.#drop(part);
      else this.#catchParseError(() => this.#reader.receive(part));
    } while (this.#pendingInput.length > 0 && this.#owner.clock.monotonicMs() < untilMs);
    if (isLarge) this.#updateCharge();
    if (this.#pendingInput.length > 0) this.#defer();
    else this.#pauseOrResumeSocket();
  }

  #defer(): void {
    this.#pauseOrResumeSocket();
    this.#owner.inputJobs.enqueue((untilMs) => this.#read(untilMs));
  }

  /**
   * Pauses the socket while input is waiting to be parsed, the reader is paused or the buffer for
   * pipelined requests is full. Resumes it otherwise. All reasons to pause are checked here,
   * because resuming when only one of them clears would let `#pendingInput` grow unbounded.
   */
  #pauseOrResumeSocket(): void {
    if (this.#isHijacked) return;
    const { isPaused, unreadBytes } = this.#reader;
    const isReaderBlocked = !this.#isClosed && (isPaused || unreadBytes > MAX_PIPELINED_BYTES);
    if (isReaderBlocked || this.#pendingInput.length > 0) this.socket.pause();
    else this.socket.resume();
  }

  /** Closes the connection after the current request, or immediately if it is idle. */
  drain(): void {
    this.#isDraining = true;
    if (this.isIdle) this.#closeGracefully();
  }

  destroy(): void {
    this.socket.destroy();
  }

  /** Frees memory for `SharedBudget` by closing the connection. */
  evict(): void {
    this.#account.close();
    this.socket.destroy();
  }

  /** Enforces the timeouts. Called about once a second. */
  sweep(nowMs: number): void {
    const { headMs, stallMs } = this.#owner.timeouts;
    const queuedBytes = this.socket.writableLength;
    this.#updateCharge();
    const acceptedBytes = this.#writtenBytes - queuedBytes;
    const { budget } = this.#account;
    if (this.#readMeter.hasStopped(acceptedBytes, queuedBytes) && budget.waitingCount > 0) {
      budget.evictionCount++;
      this.evict();
      return;
    }
    // With a full pipeline buffer the socket is paused, so a disconnect would go unnoticed. The
    // stall timeout therefore also applies in that state.
    const isPipelineFull = this.#reader.unreadBytes > MAX_PIPELINED_BYTES;
    if ((queuedBytes === 0 && !isPipelineFull) || acceptedBytes !== this.#kernelAcceptedBytes) {
      this.#kernelAcceptedBytes = acceptedBytes;
      this.#lastProgressMs = nowMs;
    } else if (nowMs - this.#lastProgressMs >= stallMs) {
      this.#report("stall");
      this.socket.destroy();
    }
    if (this.#exchange !== null) return;
    if (this.#reader.isInHead && !this.#hasHeadDeadline) {
      this.#hasHeadDeadline = true;
      this.#deadlineMs = Math.min(this.#deadlineMs, nowMs + headMs);
    }
    if (nowMs < this.#deadlineMs) return;
    if (this.#isClosed || !this.#reader.isInHead) this.socket.destroy();
    else this.#reject(new HttpParseError(408, "timed out reading the request headers"));
  }

  // ── Called by the reader ──

  onHead(firstLine: string, headers: HttpHeaders): BodyFraming {
    const exchange = new Http1Exchange(this, firstLine, headers);
    this.#exchange = exchange;
    this.#owner.serve(exchange);
    const wantsBody =
      exchange.body !== ignoreBody && !exchange.hasResponseBegun && !this.#reader.isComplete;
    if (headers["expect"] !== undefined && wantsBody) {
      this.write([Buffer.from("HTTP/1.1 100 Continue\r\n\r\n")]);
    }
    // The reader uses this result only if the request declares no body length.
    return "no-body";
  }

  onBody(bytes: Uint8Array): void {
    const exchange = this.#exchange;
    if (exchange === null || exchange.isEnded) this.#drop(bytes);
    else exchange.body.onData(bytes);
  }

  onEnd(): void {
    const exchange = this.#exchange;
    if (exchange === null) return;
    exchange.isRequestComplete = true;
    if (!exchange.isEnded) exchange.body.onEnd();
    this.advance();
  }

  // ── Called by the exchange ──

  /** True if the whole request has arrived, even if its body has not been passed on yet. */
  get isRequestReceived(): boolean {
    return this.#reader.isComplete;
  }

  get isDraining(): boolean {
    return this.#isDraining;
  }

  write(chunks: readonly Uint8Array[], done?: () => void): void {
    const { socket } = this;
    if (socket.destroyed || socket.writableEnded) return;
    const backlogBytes = chunks.reduce((sum, { length }) => sum + length, socket.writableLength);
    const onWritten =
      backlogBytes < MIN_TRACKED_BACKLOG_BYTES
        ? done
        : (): void => {
            this.#updateCharge();
            done?.();
          };
    socket.cork();
    chunks.forEach((chunk, at) => {
      this.#writtenBytes += chunk.length;
      socket.write(chunk, at === chunks.length - 1 ? onWritten : undefined);
    });
    socket.uncork();
    this.#updateCharge();
  }

  /** Advances to the next request once the current request and its response are both complete. */
  advance(): void {
    const exchange = this.#exchange;
    if (exchange === null || !exchange.isSent) return;
    if (exchange.closesConnection) {
      this.#closeGracefully();
      return;
    }
    if (!exchange.isRequestComplete) return;
    this.#exchange = null;
    exchange.close();
    this.#deadlineMs = this.#owner.clock.monotonicMs() + this.#owner.timeouts.idleMs;
    this.#hasHeadDeadline = false;
    this.#droppedBytes = 0;
    if (this.#isDraining) this.#closeGracefully();
    else if (this.#reader.unreadBytes === 0) this.#readNextRequest();
    else this.#owner.inputJobs.enqueue(this.#readNextRequest);
  }

  pauseBody(): void {
    this.#reader.pause();
    this.#pauseOrResumeSocket();
  }

  resumeBody(): void {
    this.#catchParseError(() => this.#reader.resume());
    this.#pauseOrResumeSocket();
  }

  /**
   * Charges unsent output, unparsed input and the current request's headers to the memory budget.
   */
  #updateCharge(): void {
    if (this.#isHijacked) return;
    // Headers count as long-lived memory, because a watch holds them for as long as it runs.
    this.#account.setLongLivedBytes(this.#reader.headMemoryBytes);
    const unreadBytes = this.#pendingInput.length + this.#reader.bufferBytes;
    const unsentBytes = this.socket.writableLength;
    this.#account.charge(unsentBytes + unreadBytes - this.#account.chargedBytes);
    this.#account.countUnsent(unsentBytes - this.#account.unsentBytes);
  }

  /**
   * Hands the paused socket to another protocol, like Go's Hijack. The result's `head` is not a
   * request head. As in Node's "upgrade" event, it is the input that was received but not parsed.
   */
  hijack(): { socket: Socket; head: Buffer } {
    const { socket } = this;
    socket.off("data", this.#onData);
    socket.off("close", this.#onClose);
    socket.off("end", this.#onClose);
    this.#isClosed = this.#isHijacked = true;
    this.#exchange = null;
    // The new owner of the socket still refers to the request, so its headers stay charged.
    this.#account.charge(-this.#account.chargedBytes);
    this.#account.countUnsent(-this.#account.unsentBytes);
    this.#account.setLongLivedBytes(this.#reader.headMemoryBytes);
    socket.once("close", () => this.#account.close());
    this.#owner.onClosed(this);
    socket.pause();
    const head = Buffer.concat([this.#reader.takeRest(), this.#pendingInput]);
    this.#pendingInput = EMPTY;
    return { socket, head };
  }

  readonly #readNextRequest = (): void => {
    if (this.#isClosed) return;
    this.#catchParseError(() => this.#reader.next());
    this.#updateCharge();
    this.#pauseOrResumeSocket();
  };

  readonly #onData = (bytes: Buffer): void => stallMeter.run(() => this.receive(bytes));

  readonly #onClose = (): void => stallMeter.run(() => this.#handleSocketClosed());

  #catchParseError(read: () => void): void {
    try {
      read();
    } catch (error) {
      if (!(error instanceof HttpParseError)) throw error;
      this.#reject(error);
    }
  }

  #report(limit: TransportLimit): void {
    this.#owner.limitReports?.recordTransport(limit, { "remote-addr": this.socket.remoteAddress });
  }

  /** Rejects a malformed request with Go's response text. */
  #reject({ status, message }: HttpParseError): void {
    if (status === 408) this.#report("stall");
    else if (status === 431) this.#report("headers");
    if (this.#exchange === null || !this.#exchange.hasResponseBegun) {
      const reason = status === 400 ? `: ${message}` : "";
      const text = `${status} ${httpStatusText(status)}${reason}`;
      const headers = "Content-Type: text/plain; charset=utf-8\r\nConnection: close";
      this.write([Buffer.from(`HTTP/1.1 ${text}\r\n${headers}\r\n\r\n${text}`)]);
    }
    this.#closeGracefully();
  }

  /**
   * Closes gracefully: ends our side of the connection, but keeps reading and discarding input for
   * up to LINGER_MS, so that the client can still read the response.
   */
  #closeGracefully(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#deadlineMs = this.#owner.clock.monotonicMs() + LINGER_MS;
    this.#closeExchange();
    this.socket.end();
    this.#pauseOrResumeSocket();
  }

  /** Discards unwanted input, and destroys the connection if there is too much. */
  #drop({ length }: Uint8Array): void {
    this.#droppedBytes += length;
    if (this.#droppedBytes > MAX_DROPPED_BYTES) this.socket.destroy();
  }

  #handleSocketClosed(): void {
    this.#isClosed = true;
    this.#closeExchange();
    // This method runs for both "end" and "close". After "end", the socket can still be open.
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
  /** The response's head has been written. */
  hasResponseBegun = false;
  /** The whole response has been written to the socket. */
  isEnded = false;
  /** The kernel has accepted the whole response. */
  isSent = false;
  /** The whole request body has been read. */
  isRequestComplete = false;
  /** The connection ends with this response. */
  closesConnection: boolean;
  readonly #connection: Http1Connection;
  readonly #isHttp10: boolean;
  readonly #extraHeaders: [string, string][] = [];
  readonly #drainWatcher: DrainWatcher;
  #isChunked = false;
  /** The bytes that the open chunk still lacks. */
  #chunkRestBytes = 0;
  /** The line with the open chunk's size, until it has been written. */
  #chunkHead: Uint8Array[] = [];
  #isClosed = false;

  /** @throws HttpParseError */
  constructor(connection: Http1Connection, firstLine: string, headers: HttpHeaders) {
    const match = /^([!#$%&'*+\-.^_`|~0-9A-Za-z]+) ([!-~\x80-\xff]+) HTTP\/(\d\.\d)$/.exec(
      firstLine,
    );
    if (match === null) throw new HttpParseError(400, "malformed HTTP request");
    const [, method = "", target = "", version] = match;
    if (version !== "1.1" && version !== "1.0")
      throw new HttpParseError(505, "unsupported version");
    this.#connection = connection;
    this.#isHttp10 = version === "1.0";
    this.method = method;
    // An absolute-form target, as sent to a proxy, overrides the Host header.
    const [, host, path] = /^https?:\/\/([^/?#]+)(.*)$/i.exec(target) ?? [];
    this.url = path === undefined ? target : path.startsWith("/") ? path : `/${path}`;
    this.headers = host === undefined ? headers : { ...headers, host };
    const { host: hostHeader, connection: options = "" } = this.headers;
    if (hostHeader === undefined && !this.#isHttp10)
      throw new HttpParseError(400, "missing required Host header");
    if (hostHeader?.includes(",")) throw new HttpParseError(400, "too many Host headers");
    this.closesConnection = this.#isHttp10 || /(^|,)\s*close\s*(,|$)/i.test(options);
    this.#drainWatcher = new DrainWatcher(connection.socket);
  }

  get isSecure(): boolean {
    return this.#connection.isSecure;
  }

  get clientInfo(): ClientInfo {
    return this.#connection.clientInfo;
  }

  get network(): string {
    return this.#connection.network;
  }

  get queuedBytes(): number {
    return this.#drainWatcher.queuedBytes;
  }

  whenDrained(lowWaterBytes: number, task: () => void): void {
    this.#drainWatcher.whenDrained(lowWaterBytes, task);
  }

  setHeader(name: string, value: string): void {
    this.#extraHeaders.push([name, value]);
  }

  respond(status: number, headers: HeaderList, body: string | Uint8Array): void {
    if (this.hasResponseBegun || this.#isClosed) return;
    const bytes = typeof body === "string" ? Buffer.from(body) : body;
    const head = this.#encodeHead(
      status,
      headers,
      lengthAndTypeHeaders(status, headers, bytes.length),
      [],
    );
    this.#end(this.method === "HEAD" ? [head] : [head, bytes]);
  }

  begin(status: number, headers: HeaderList): void {
    if (this.hasResponseBegun || this.#isClosed) return;
    this.#isChunked = !this.#isHttp10 && this.method !== "HEAD";
    const encoding: HeaderList = this.#isChunked ? [["Transfer-Encoding", "chunked"]] : [];
    this.#connection.write([this.#encodeHead(status, headers, [], encoding)]);
  }

  write(chunks: readonly Uint8Array[]): void {
    if (this.isEnded || this.#isClosed || this.method === "HEAD") return;
    const sizeBytes = chunks.reduce((sum, { length }) => sum + length, 0);
    if (sizeBytes === 0) return;
    if (this.#chunkRestBytes === 0) this.beginChunk(sizeBytes);
    this.#chunkRestBytes -= sizeBytes;
    assert(this.#chunkRestBytes >= 0, "a chunk exceeds its size by", -this.#chunkRestBytes);
    const end = this.#chunkRestBytes === 0 ? [LINE_END] : [];
    const all = this.#isChunked ? [...this.#chunkHead.splice(0), ...chunks, ...end] : chunks;
    this.#connection.write(all, this.#drainWatcher.check);
  }

  beginChunk(sizeBytes: number): void {
    this.#chunkRestBytes = sizeBytes;
    this.#chunkHead = [Buffer.from(`${sizeBytes.toString(16)}\r\n`)];
  }

  end(): void {
    if (!this.hasResponseBegun) this.respond(200, [], "");
    else this.#end(this.#isChunked ? [LAST_CHUNK] : []);
  }

  abort(): void {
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
  hijack(): { socket: Socket; head: Buffer } {
    this.#isClosed = true;
    return this.#connection.hijack();
  }

  /** Called once by the connection, when nothing more can be sent. */
  close(): void {
    this.#isClosed = true;
    this.body.onClosed();
  }

  #encodeHead(
    status: number,
    headers: HeaderList,
    length: HeaderList,
    encoding: HeaderList,
  ): Buffer {
    this.hasResponseBegun = true;
    const connection = this.#connection;
    // If we respond while the handler is still receiving the request body, the connection cannot be
    // reused. A body that the handler ignores is discarded instead, up to MAX_DROPPED_BYTES.
    if (!connection.isRequestReceived && this.body !== ignoreBody) this.closesConnection = true;
    if (connection.isDraining) this.closesConnection = true;
    const sendsClose = this.closesConnection && !this.#isHttp10;
    const close: HeaderList = sendsClose ? [["Connection", "close"]] : [];
    const lines = [
      ...mergeHeadersAndAddDate(this.#extraHeaders, headers),
      ...length,
      ...close,
      ...encoding,
    ];
    const text = lines.map(([name, value]) => headerLine(name, value)).join("");
    const version = this.#isHttp10 ? "HTTP/1.0" : "HTTP/1.1";
    return Buffer.from(`${version} ${status} ${httpStatusText(status)}\r\n${text}\r\n`, "latin1");
  }

  #end(last: readonly Uint8Array[]): void {
    if (this.isEnded || this.#isClosed) return;
    this.isEnded = true;
    // Write even if nothing is left, because the callback reports when all output has been sent.
    this.#connection.write(last.length > 0 ? last : [new Uint8Array(0)], () => {
      this.#drainWatcher.check();
      this.isSent = true;
      this.#connection.advance();
    });
  }
}

/** Reason phrases for the status line. */
const STATUS_TEXTS: Readonly<Record<number, string>> = {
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

export function httpStatusText(status: number): string {
  return STATUS_TEXTS[status] ?? `status code ${status}`;
}
