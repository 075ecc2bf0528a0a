// The server side of one gRPC call, unary or streaming. A unary request usually arrives in a single
// DATA frame, and is then passed to the handler as a view, without a MessageReader or a copy.
//
//   waiting ── request message ──► running ── send, end, fail ──► done
//      └──────────── canceled, deadline, connection lost ───────────▲

import { readUint32, writeUint32 } from "../../base/big-endian.ts";
import { bufferPool } from "../../base/buffer-pool.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { ProtoError } from "../../wire/protobuf/reader.ts";
import { NOT_WAITING, type RequestCounter } from "../../wire/request-outcomes.ts";
import {
  type ClientInfo,
  MAX_MESSAGE_BYTES,
  type Method,
  type ResponseSource,
  type ResponseStream,
  type StreamCall,
  type StreamHandler,
  type UnaryCall,
} from "../../wire/rpc.ts";
import { Code, RpcError, reportedError } from "../../wire/status.ts";
import { ConnectionError, ErrorCode, MESSAGE_PREFIX_BYTES } from "../http2/frames.ts";
import type { HeaderField } from "../http2/headers.ts";
import type { PartialMessage } from "../http2/request-memory.ts";
import { grpcOk, type HeaderFields, type Http2Stream, type StreamSink } from "../http2/stream.ts";
import { nodeZlib } from "../lazy-node.ts";
import { closeAfterError, containErrors } from "./error-boundary.ts";
import { CODE_COUNT, type GrpcMetrics } from "./metrics.ts";
import {
  compressedWithoutEncoding,
  deadlineExceeded,
  decompressedTooLarge,
  messageTooLarge,
  percentEncode,
  requestStalled,
  tooLargeToSend,
  unmarshalError,
} from "./text.ts";

/**
 * This must be a class. V8 shares hidden classes among all object literals that begin with the same
 * properties, so any `{ index, term }` that held a double would deprecate the hidden class of every
 * route. Routes are never written, so they would keep the deprecated one, and V8 would optimize and
 * deoptimize the request path in an endless loop (docs/internals/networking.md).
 */
export class Route {
  /** The method's index in the arrays of GrpcMetrics. */
  readonly index: number;
  readonly method: Method;

  constructor(index: number, method: Method) {
    this.index = index;
    this.method = method;
  }
}

/** State shared by all calls of a server. */
export interface GrpcCallContext {
  readonly clock: Clock;
  readonly log: Logger;
  readonly metrics: GrpcMetrics;
  readonly maxMessageBytes: number;
}

const GRPC_HEAD: HeaderFields = [
  [":status", "200"],
  ["content-type", "application/grpc"],
];

export class GrpcCall implements UnaryCall, StreamCall, ResponseStream, StreamSink, MessageSink {
  static {
    containErrors(GrpcCall.prototype, ["reserve", "sendFrom", "trySendParts"]);
  }

  mayHaveWritten = false;
  readonly #stream: Http2Stream;
  readonly #route: Route;
  readonly #context: GrpcCallContext;
  readonly #metadata: readonly HeaderField[];
  readonly #authority: HeaderField | null;
  readonly #isGzip: boolean;
  #reader: MessageReader | null = null;
  /** The streaming handler; null for unary calls and until the method is invoked. */
  #handler: { onCancel(): void } | null = null;
  #hasRequest = false;
  #isDone = false;
  #reservedBytes = 0;
  /** What is missing from the message that `beginMessage` has started. */
  #unsentMessageBytes = 0;
  /** Total decompressed size of the messages completed by the current frame. */
  #inflatedBytes = 0;
  /** When the call started. Set only if call durations are measured. */
  #beganMs = 0;
  /** See `RequestCounter.recordAbandoned`. */
  #waitingSince = NOT_WAITING;

  constructor(
    stream: Http2Stream,
    route: Route,
    context: GrpcCallContext,
    metadata: readonly HeaderField[],
    authority: HeaderField | null,
    isGzip: boolean,
  ) {
    this.#stream = stream;
    this.#route = route;
    this.#context = context;
    this.#metadata = metadata;
    this.#authority = authority;
    this.#isGzip = isGzip;
    context.metrics.started[route.index]!++;
    if (context.metrics.handlingSeconds !== null) this.#beganMs = stream.connection.nowMs();
  }

  /** Invokes the handler of a bidirectional stream before the first message arrives. */
  open(): void {
    const method = this.#route.method;
    if (method.kind === "bidi-stream") this.#handler = method.open(this);
  }

  // ── Called by the API layer ──

  get transport(): "grpc" {
    return "grpc";
  }

  get remoteAddress(): string {
    return this.#stream.connection.remoteAddress;
  }

  get clientInfo(): ClientInfo {
    return this.#stream.connection.clientInfo;
  }

  get isCanceled(): boolean {
    // A completed call also counts as canceled, because any further response would be dropped.
    return this.#isDone;
  }

  get isCongested(): boolean {
    return this.#stream.connection.account.budget.isCongested;
  }

  get buffer(): Uint8Array {
    return this.#stream.sender.buffer;
  }

  get queuedAtMs(): number | undefined {
    return this.#stream.backlog?.first?.queuedAtMs;
  }

  get queuedBytes(): number {
    return this.#stream.queuedBytes;
  }

  metadata(name: string): string | undefined {
    if (name === ":authority") return this.#authority?.value;
    for (const field of this.#metadata) if (field.name === name) return field.value;
    return undefined;
  }

  reserve(sizeBytes: number): number {
    const sender = this.#stream.sender;
    if (this.#isDone) return sender.reserveScratch(sizeBytes);
    const at = sender.reserve(this.#stream, sizeBytes + MESSAGE_PREFIX_BYTES);
    const bytes = sender.buffer;
    bytes[at] = 0; // The compressed flag of the message prefix.
    this.#reservedBytes = sizeBytes;
    return writeUint32(bytes, at + 1, sizeBytes);
  }

  send(): void {
    if (this.#isDone) return;
    this.#isDone = true;
    this.#stream.sender.commit(this.#stream, grpcOk);
    this.#countResponse(this.#reservedBytes);
  }

  sendFrom(sizeBytes: number, source: ResponseSource): ResponseStream {
    if (this.#isDone) {
      source.close();
      return this;
    }
    if (sizeBytes > MAX_MESSAGE_BYTES) {
      source.close();
      this.fail(tooLargeToSend(sizeBytes, MAX_MESSAGE_BYTES));
      return this;
    }
    this.#isDone = true;
    const prefix = messagePrefix(sizeBytes);
    this.#stream.sender.sendFrom(this.#stream, prefix, sizeBytes, source, grpcOk);
    this.#countResponse(sizeBytes);
    return this;
  }

  abort(): void {
    // gRPC clients report REFUSED_STREAM as Unavailable. It promises that the request had no effect
    // (RFC 9113, section 8.7), so they may also send the request again without being asked to.
    // After a write, `OpenStreams.resetStream` therefore replaces the code.
    this.#stream.reset(ErrorCode.RefusedStream);
  }

  failAfterMessage(error: RpcError): void {
    this.#stream.ending = { kind: "fields", fields: this.#statusFields(error) };
  }

  /** Records the metrics for a successful unary response. */
  #countResponse(sizeBytes: number): void {
    this.#countMessage(sizeBytes);
    this.#countCall(Code.OK);
    this.#outcomes?.recordResponse(null, this.#waitingSince);
  }

  beginMessage(sizeBytes: number): void {
    if (this.#isDone) return;
    this.#unsentMessageBytes = sizeBytes;
    this.#stream.sender.sendData(this.#stream, messagePrefix(sizeBytes));
    this.#countMessage(sizeBytes);
  }

  sendPart(bytes: Uint8Array): void {
    if (this.#isDone) return;
    this.#unsentMessageBytes -= bytes.length;
    this.#stream.sender.sendData(this.#stream, bytes);
  }

  trySendParts(parts: readonly Uint8Array[], sizeBytes: number): boolean {
    if (this.#isDone) return true;
    const message = [messagePrefix(sizeBytes), ...parts];
    const payloadBytes = MESSAGE_PREFIX_BYTES + sizeBytes;
    if (!this.#stream.sender.trySendParts(this.#stream, message, payloadBytes)) return false;
    this.#countMessage(sizeBytes);
    return true;
  }

  sendMessage(): void {
    if (this.#isDone) return;
    this.#stream.sender.commit(this.#stream, /* ending */ null);
    this.#countMessage(this.#reservedBytes);
  }

  end(): void {
    if (this.#isDone) return;
    this.#isDone = true;
    this.#countCall(Code.OK);
    this.#outcomes?.recordResponse(null, this.#waitingSince);
    const stream = this.#stream;
    if (stream.headersSent) {
      stream.sender.end(stream, grpcOk);
      return;
    }
    const fields: HeaderFields = [...GRPC_HEAD, ["grpc-status", "0"]];
    stream.sender.end(stream, { kind: "fields", fields });
  }

  fail(error: RpcError): void {
    if (this.#isDone) return;
    this.#isDone = true;
    this.#outcomes?.recordResponse(error, this.#waitingSince);
    this.#sendErrorStatus(error);
  }

  whenDrained(lowWaterBytes: number, task: () => void): void {
    if (!this.#isDone) this.#stream.whenDrained(lowWaterBytes, task);
  }

  /** Counts `bytes` toward the client's memory budget. A negative value releases them. */
  charge(bytes: number): void {
    this.#stream.charge(bytes);
  }

  // ── Called by the HTTP/2 stream ──

  onData(bytes: Uint8Array, start: number, end: number): void {
    if (this.#isDone) return;
    if (this.#reader === null) {
      const length = end - start - MESSAGE_PREFIX_BYTES;
      const isWhole = length >= 0 && bytes[start] === 0 && readUint32(bytes, start + 1) === length;
      if (isWhole && length <= this.#context.maxMessageBytes) {
        this.#deliver(bytes, start + MESSAGE_PREFIX_BYTES, end);
        if (this.#route.method.kind === "bidi-stream") this.#stream.topUpWindow();
        return;
      }
      this.#reader = new MessageReader(this.#stream, this, this.#context.maxMessageBytes);
    }
    this.#inflatedBytes = 0;
    this.#reader.push(bytes, start, end);
  }

  onEnd(): void {
    if (this.#isDone) return;
    if (this.#reader?.isMidMessage) {
      this.#cancel(new RpcError(Code.Internal, "unexpected EOF"));
      return;
    }
    const method = this.#route.method;
    if (method.kind === "bidi-stream") (this.#handler as StreamHandler).onEnd();
    else if (!this.#hasRequest) this.#cancel(new RpcError(Code.Unknown, "EOF"));
  }

  onDeadline(): void {
    // If the call is done, its response is complete but still blocked by the client's flow-control
    // window, so the only way to end the stream is to reset it.
    if (this.#isDone) this.#stream.reset(ErrorCode.Cancel);
    else this.#cancel(deadlineExceeded);
  }

  onClosed(): void {
    this.#reader?.drop();
    if (this.#isDone) return;
    this.#isDone = true;
    this.#countCall(Code.Canceled);
    this.#outcomes?.recordAbandoned(this.#waitingSince);
    this.#handler?.onCancel();
  }

  onError(error: unknown): void {
    // The connection handles the client's protocol violations.
    if (error instanceof ConnectionError) throw error;
    const wasRunning = !this.#isDone;
    this.#isDone = true;
    if (wasRunning) {
      this.#countCall(Code.Internal);
      this.#outcomes?.recordAbandoned(this.#waitingSince);
    }
    closeAfterError(this.#context, error, [
      () => this.#stream.reset(ErrorCode.InternalError),
      () => wasRunning && this.#handler?.onCancel(),
    ]);
  }

  onReadError(error: RpcError): void {
    if (!this.#isDone) this.#cancel(error);
  }

  onMessage(isCompressed: boolean, bytes: Uint8Array, start: number, end: number): void {
    if (this.#isDone) return;
    if (!isCompressed) {
      this.#deliver(bytes, start, end);
      return;
    }
    if (!this.#isGzip) {
      this.#cancel(compressedWithoutEncoding);
      return;
    }
    // The size limit applies to all messages of a frame together, because a 16 KiB frame can hold
    // eight messages that decompress to 2 MiB each.
    const max = this.#context.maxMessageBytes;
    const maxOutputLength = Math.max(1, max - this.#inflatedBytes);
    let message: Uint8Array;
    try {
      message = nodeZlib().gunzipSync(bytes.subarray(start, end), { maxOutputLength });
      this.#inflatedBytes += message.length;
    } catch (error) {
      const { code, message: reason } = error as Error & { code?: string };
      if (code === "ERR_BUFFER_TOO_LARGE") {
        this.#cancel(decompressedTooLarge(max));
        return;
      }
      const text = `grpc: failed to decompress the message: ${reason}`;
      this.#cancel(new RpcError(Code.Internal, text));
      return;
    }
    this.#deliver(message, 0, message.length);
  }

  // ── Helpers ──

  #deliver(bytes: Uint8Array, start: number, end: number): void {
    const { metrics } = this.#context;
    const method = this.#route.method;
    // Only a bidirectional stream takes more than one request. Other calls ignore extra messages.
    if (this.#hasRequest && method.kind !== "bidi-stream") return;
    this.#hasRequest = true;
    this.#waitingSince = this.#outcomes?.now ?? NOT_WAITING;
    metrics.messagesReceived[this.#route.index]!++;
    metrics.receivedBytes.value += end - start;
    try {
      if (method.kind === "unary") method.handle(this, bytes, start, end);
      else if (method.kind === "server-stream")
        this.#handler = method.handle(this, bytes, start, end);
      else (this.#handler as StreamHandler).onMessage(bytes, start, end);
    } catch (error) {
      if (!(error instanceof ProtoError)) throw error;
      this.#cancel(unmarshalError(error));
    }
  }

  /** Fails the call from the transport side. The handler sees a cancellation. */
  #cancel(error: RpcError): void {
    if (this.#isDone) return;
    this.#isDone = true;
    this.#outcomes?.recordAbandoned(this.#waitingSince);
    this.#sendErrorStatus(error);
    this.#handler?.onCancel();
  }

  #sendErrorStatus(error: RpcError): void {
    const { methods, limitReports } = this.#context.metrics;
    limitReports?.recordError(methods[this.#route.index]!.method, error);
    if (error === requestStalled) limitReports?.recordTransport("stall");
    this.#countCall(reportedError(this, error).code);
    // Clients would report a status in the middle of a message as a protocol error, and not retry.
    if (this.#unsentMessageBytes > 0) {
      this.abort();
      return;
    }
    const stream = this.#stream;
    const status = this.#statusFields(error);
    const fields = stream.headersSent ? status : [...GRPC_HEAD, ...status];
    stream.sender.end(stream, { kind: "fields", fields });
  }

  #statusFields(error: RpcError): HeaderFields {
    const { code, message } = reportedError(this, error);
    return [
      ["grpc-status", String(code)],
      ["grpc-message", percentEncode(message)],
    ];
  }

  get #outcomes(): RequestCounter | undefined {
    return this.#context.metrics.outcomes[this.#route.index];
  }

  #countMessage(sizeBytes: number): void {
    const { metrics } = this.#context;
    this.#waitingSince = NOT_WAITING;
    metrics.messagesSent[this.#route.index]!++;
    metrics.sentBytes.value += sizeBytes;
  }

  #countCall(code: Code): void {
    const { metrics } = this.#context;
    const { index } = this.#route;
    metrics.handled[index * CODE_COUNT + code]!++;
    const histograms = metrics.handlingSeconds;
    if (histograms !== null)
      histograms[index]!.observe((this.#stream.connection.nowMs() - this.#beganMs) / 1000);
  }
}

/** Returns the prefix of an uncompressed message. */
function messagePrefix(sizeBytes: number): Uint8Array {
  const prefix = new Uint8Array(MESSAGE_PREFIX_BYTES);
  writeUint32(prefix, 1, sizeBytes);
  return prefix;
}

// Reassembles gRPC messages that do not map one-to-one to DATA frames:
//
//   | compressed flag (1 byte) | length (4 bytes) | message | compressed flag | length | …
//
// Complete messages within a frame are passed on as views. A partial message's buffer grows as data
// arrives, so a client that declares 2 MB and sends one byte costs little memory. To bound the
// memory of partial messages, a large message gets no more flow-control window until it is admitted
// by the connection's queue in http2/request-memory.ts.

interface MessageSink {
  /** The bytes are valid only until this method returns. */
  onMessage(isCompressed: boolean, bytes: Uint8Array, start: number, end: number): void;
  onReadError(error: RpcError): void;
}

const EMPTY = new Uint8Array(0);
/** The buffer grows to this multiple of the bytes received, to keep recopying cheap. */
const GROWTH_FACTOR = 4;
const MIN_BUFFER_BYTES = 1024;

class MessageReader implements PartialMessage {
  totalBytes = 0;
  receivedBytes = 0;
  readonly #stream: Http2Stream;
  readonly #sink: MessageSink;
  readonly #maxMessageBytes: number;
  readonly #prefix = new Uint8Array(MESSAGE_PREFIX_BYTES);
  #prefixBytes = 0;
  #body: Uint8Array = EMPTY;
  #isAdmitted = false;
  #isClosed = false;

  constructor(stream: Http2Stream, sink: MessageSink, maxMessageBytes: number) {
    this.#stream = stream;
    this.#sink = sink;
    this.#maxMessageBytes = maxMessageBytes;
  }

  /** True while a message is partially received. */
  get isMidMessage(): boolean {
    return this.#prefixBytes > 0;
  }

  push(bytes: Uint8Array, start: number, end: number): void {
    let at = start;
    while (at < end && !this.#isClosed) {
      if (this.#prefixBytes < MESSAGE_PREFIX_BYTES) at = this.#readPrefix(bytes, at, end);
      else at = this.#readBody(bytes, at, end);
    }
    if (this.#isClosed) return;
    const missingBytes = this.totalBytes - this.receivedBytes;
    // Between messages, restore the full window. Within a message, grant only what it needs.
    if (this.#prefixBytes < MESSAGE_PREFIX_BYTES) this.#stream.topUpWindow();
    else if (this.#isAdmitted) this.#stream.ensureWindow(missingBytes);
  }

  /** Releases the buffer when the stream closes. */
  drop(): void {
    this.#isClosed = true;
    this.#stream.connection.requestMemory.end(this);
    this.#setBody(EMPTY);
  }

  onAdmitted(): void {
    this.#isAdmitted = true;
    this.#stream.ensureWindow(this.totalBytes - this.receivedBytes);
  }

  onStalled(): void {
    this.#sink.onReadError(requestStalled);
  }

  #readPrefix(bytes: Uint8Array, start: number, end: number): number {
    let at = start;
    while (at < end && this.#prefixBytes < MESSAGE_PREFIX_BYTES) {
      this.#prefix[this.#prefixBytes++] = bytes[at++]!;
    }
    if (this.#prefixBytes < MESSAGE_PREFIX_BYTES) return at;
    const format = this.#prefix[0]!;
    if (format > 1) {
      const text = `grpc: received unexpected payload format ${format}`;
      return this.#fail(new RpcError(Code.Internal, text), end);
    }
    const length = readUint32(this.#prefix, 1);
    if (length > this.#maxMessageBytes) {
      return this.#fail(messageTooLarge(length, this.#maxMessageBytes), end);
    }
    if (at + length > end) {
      this.totalBytes = length;
      this.receivedBytes = 0;
      this.#isAdmitted = false;
      const { connection } = this.#stream;
      connection.requestMemory.begin(this, connection.nowMs());
      return at;
    }
    this.#prefixBytes = 0;
    this.#sink.onMessage(format === 1, bytes, at, at + length);
    return at + length;
  }

  #readBody(bytes: Uint8Array, start: number, end: number): number {
    const count = Math.min(end - start, this.totalBytes - this.receivedBytes);
    const receivedBytes = this.receivedBytes + count;
    if (receivedBytes > this.#body.length) {
      const capacityBytes = Math.max(receivedBytes * GROWTH_FACTOR, MIN_BUFFER_BYTES);
      const old = this.#body;
      const body = bufferPool.acquire(Math.min(capacityBytes, this.totalBytes));
      body.set(old.subarray(0, this.receivedBytes));
      this.#setBody(body);
      bufferPool.release(old);
    }
    this.#body.set(bytes.subarray(start, start + count), this.receivedBytes);
    this.receivedBytes = receivedBytes;
    if (receivedBytes === this.totalBytes) {
      const body = this.#body;
      this.#stream.connection.requestMemory.end(this);
      this.#setBody(EMPTY);
      this.#prefixBytes = 0;
      this.#sink.onMessage(this.#prefix[0] === 1, body, 0, receivedBytes);
      bufferPool.release(body);
    }
    return start + count;
  }

  #setBody(body: Uint8Array): void {
    this.#stream.charge(body.length - this.#body.length);
    this.#body = body;
  }

  #fail(error: RpcError, end: number): number {
    this.#isClosed = true;
    this.#sink.onReadError(error);
    return end;
  }
}
