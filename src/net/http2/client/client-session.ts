// The client side of an HTTP/2 connection: opens streams and dispatches incoming frames to them.
//
//   socket ─► FrameReader ─► HEADERS  ─► HpackDecoder ─► onHead of the stream
//                            DATA     ─────────────────► onData, and WINDOW_UPDATE to the server
//                            the rest ─► SETTINGS, PING, GOAWAY, WINDOW_UPDATE, RST_STREAM
//
// The connection's receive window is replenished on receipt. A stream's window is replenished only
// while its reader keeps up. A slow reader therefore blocks no other stream and buffers at most one
// window.

import type { Socket } from "node:net";
import { readUint32, writeUint32 } from "../../../base/big-endian.ts";
import { FrameReader, HeaderBlock } from "../frame-reader.ts";
import {
  ConnectionError,
  DEFAULT_MAX_FRAME_BYTES,
  DEFAULT_WINDOW_BYTES,
  ErrorCode,
  Flag,
  FRAME_HEADER_BYTES,
  FrameType,
  MAX_STREAM_ID,
  MESSAGE_PREFIX_BYTES,
  PREFACE,
  SETTING_BYTES,
  Setting,
  writeFrame,
  writeFrameHeader,
} from "../frames.ts";
import type { HeaderField } from "../headers.ts";
import { HpackDecoder } from "../hpack-decoder.ts";
import { OutputBuffer } from "../output-buffer.ts";
import { type CommonFields, RequestEncoder, type RequestHead } from "./request-encoder.ts";

/**
 * Flow-control windows that let large responses and snapshots arrive without pauses.
 * @atLeast 65_536 It must exceed HTTP/2's initial window.
 */
export const STREAM_WINDOW_BYTES: number = 4 << 20;
/** @atLeast 65_536 It must exceed HTTP/2's initial window. */
const CONNECTION_WINDOW_BYTES = 16 << 20;
/**
 * Limits a response's decoded headers, which may include a long error message.
 * @atLeast 1024 An ordinary response must fit.
 */
const MAX_HEADER_LIST_BYTES = 1 << 20;
const MAX_CONTINUATION_FRAMES = 64;

/**
 * A connection counts as exhausted if no response arrives within this timeout after a request was
 * queued behind the server's concurrent stream limit or got REFUSED_STREAM. New streams then need a
 * new connection. Waiting longer may not help, because long-lived streams may never end. This
 * timeout is shorter than a health check's.
 */
const EXHAUSTION_TIMEOUT_MS = 500;
/**
 * Limits the sum of open streams and streams that were canceled before their response began. At the
 * limit, new streams need a new connection. A server closes a connection that cancels too many
 * streams (`MAX_RESET_BURST` in net/limits.ts), which would fail all other calls.
 */
const MAX_CANCELABLE_STREAMS = 50_000;
/**
 * After every this many request bytes, the client sends an empty SETTINGS frame as a probe. Kernel
 * buffers hide whether a slow link is making progress, but the server's acknowledgments of the
 * probes reveal it. PING frames would work too, but gRPC servers respond to frequent pings with
 * GOAWAY.
 */
const PROBE_INTERVAL_BYTES = 32 * 1024;

interface SessionListener {
  /** The server has sent its first SETTINGS. */
  onReady(): void;
  /** The server accepts no new streams on this connection. Open streams may finish. */
  onGoaway(): void;
  /** New streams need a new connection, although the server is healthy. Open streams continue. */
  onNoMoreStreams(): void;
  /** The server violated the protocol. */
  onProtocolError(reason: string): void;
}

export class ClientSession {
  readonly #socket: Socket;
  readonly #listener: SessionListener;
  readonly #encoder: RequestEncoder;
  readonly #output: OutputBuffer;
  /** Streams blocked by flow control. */
  readonly #blocked = new Set<RequestStream>();
  #sendWindowBytes = DEFAULT_WINDOW_BYTES;
  #isFlushScheduled = false;
  readonly #flush = (): void => {
    this.#isFlushScheduled = false;
    this.#output.flush();
  };
  readonly #frames = new FrameReader(this);
  readonly #decoder = new HpackDecoder(MAX_HEADER_LIST_BYTES);
  readonly #headerBlock = new HeaderBlock(MAX_HEADER_LIST_BYTES, MAX_CONTINUATION_FRAMES);
  /** Reused for every header block. */
  readonly #responseHead: ResponseHead = resetHead({});
  readonly #streams = new Map<number, RequestStream>();
  /** Requests waiting for a slot under the server's concurrent stream limit. */
  readonly #waiting = new Set<RequestStream>();
  #maxStreams = Number.POSITIVE_INFINITY;
  #maxHeaderListBytes = Number.POSITIVE_INFINITY;
  #exhaustionTimer: NodeJS.Timeout | undefined;
  /**
   * Streams canceled before their response began. Each completed call subtracts one, because the
   * server tolerates one more cancellation for each response that it sends.
   */
  #canceledCount = 0;
  #headerBlockCount = 0;
  #settingsAckCount = 0;
  /** The total size of the reads that ended in the middle of a frame. See `progress`. */
  #backlogBytes = 0;
  #unprobedBytes = 0;
  /** The server's SETTINGS_INITIAL_WINDOW_SIZE, which is the send window of a new stream. */
  #initialSendWindowBytes = DEFAULT_WINDOW_BYTES;
  #nextId = 1;
  /** Bytes received since the last connection-level WINDOW_UPDATE. */
  #unackedBytes = 0;
  #pongCallbacks: (() => void)[] = [];
  #isReady = false;
  #isDraining = false;
  #isClosed = false;

  constructor(socket: Socket, common: CommonFields, listener: SessionListener) {
    this.#socket = socket;
    this.#listener = listener;
    this.#encoder = new RequestEncoder(common);
    this.#output = new OutputBuffer(socket);
    socket.on("drain", () => {
      this.#output.onDrain();
      this.#sendQueuedData();
    });
    this.#output.ensure(PREFACE.length);
    this.#output.bytes.set(PREFACE, this.#output.length);
    this.#output.length += PREFACE.length;
    // Each setting is a 16-bit ID and a 32-bit value. EnablePush keeps the value 0.
    const settings = new Uint8Array(2 * SETTING_BYTES);
    settings[1] = Setting.EnablePush;
    settings[SETTING_BYTES + 1] = Setting.InitialWindowSize;
    writeUint32(settings, SETTING_BYTES + 2, STREAM_WINDOW_BYTES);
    this.#writeFrame(FrameType.Settings, 0, 0, settings);
    const increment = CONNECTION_WINDOW_BYTES - DEFAULT_WINDOW_BYTES;
    this.#writeUint32Frame(FrameType.WindowUpdate, 0, increment);
  }

  get hasStreams(): boolean {
    return this.#streams.size > 0 || this.#waiting.size > 0;
  }

  /** False once the connection is draining or closed. */
  get isOpen(): boolean {
    return !this.#isDraining && !this.#isClosed;
  }

  /**
   * A counter that increases with each response header block, each acknowledged probe and each full
   * frame's worth of backlog. Callers use it to recognize that a ping or health check is only
   * queued behind data.
   *
   * A read is part of a backlog if it ends in the middle of a frame, because more data is then in
   * transit. Messages that arrive whole delay nothing. They must not count, because a server that
   * no longer receives our requests may keep sending watch events.
   *
   * TLS delivers whole records, so it can hide a backlog of small messages on a slow link. The
   * client then reconnects. Watches resume, but non-retryable calls in flight may fail.
   */
  get progress(): number {
    const frames = Math.floor(this.#backlogBytes / DEFAULT_MAX_FRAME_BYTES);
    return this.#headerBlockCount + this.#settingsAckCount + frames;
  }

  /** The server's SETTINGS_MAX_HEADER_LIST_SIZE. Exceeding it may close the connection. */
  get maxHeaderListBytes(): number {
    return this.#maxHeaderListBytes;
  }

  headerListBytes(head: RequestHead): number {
    return this.#encoder.headerListBytes(head);
  }

  open(head: RequestHead, sink: ResponseSink): RequestStream {
    const stream = new RequestStream(head, sink);
    // Only requests keep the process alive, not the connection by itself.
    if (!this.hasStreams) this.#socket.ref();
    if (this.#streams.size < this.#maxStreams) this.#beginStream(stream);
    else {
      this.#waiting.add(stream);
      this.#watchForExhaustion(/* wasRefused */ false);
    }
    return stream;
  }

  /** Sends a message; `isLast` ends the request. */
  send(stream: RequestStream, message: Uint8Array, isLast: boolean): void {
    const length = MESSAGE_PREFIX_BYTES + message.length;
    // An ID of 0 means that the stream is still in `#waiting`.
    if (stream.id === 0 || stream.queue.length > 0 || !this.#canSendNow(stream, length)) {
      const framed = new Uint8Array(length);
      writeUint32(framed, 1, message.length);
      framed.set(message, MESSAGE_PREFIX_BYTES);
      stream.queue.push(framed);
      stream.isEnding = isLast;
      if (stream.id === 0) return;
      this.#blocked.add(stream);
      this.#sendQueuedData();
      return;
    }
    const output = this.#output;
    output.ensure(FRAME_HEADER_BYTES + length);
    const { bytes } = output;
    const flags = isLast ? Flag.EndStream : 0;
    const at = writeFrameHeader(bytes, output.length, length, FrameType.Data, flags, stream.id);
    // The message prefix: a compression flag (0 means uncompressed), and the length.
    bytes[at] = 0;
    bytes.set(message, writeUint32(bytes, at + 1, message.length));
    output.length = at + length;
    this.#onDataSent(stream, length, isLast);
  }

  end(stream: RequestStream): void {
    if (stream.id === 0 || stream.queue.length > 0) stream.isEnding = true;
    else if (!stream.hasSentEnd) {
      const nothing = new Uint8Array(0);
      writeFrame(this.#output, FrameType.Data, Flag.EndStream, stream.id, nothing);
      this.#onDataSent(stream, /* bytes */ 0, /* isLast */ true);
    }
  }

  /** Cancels a stream whose caller does not need the response any more. */
  cancel(stream: RequestStream): void {
    if (stream.id === 0) {
      this.#waiting.delete(stream);
      this.#discardQueuedData(stream);
      this.#closeOrUnrefIfIdle();
    } else if (this.#streams.has(stream.id)) {
      if (!stream.hasResponse) this.#canceledCount++;
      this.#writeUint32Frame(FrameType.RstStream, stream.id, ErrorCode.Cancel);
      this.#closeStream(stream.id, ErrorCode.Cancel);
    }
  }

  /** Pauses or resumes the stream by withholding window updates. */
  setPaused(stream: RequestStream, isPaused: boolean): void {
    stream.isPaused = isPaused;
    if (!isPaused) this.#replenishStreamWindow(stream);
  }

  /** Sends a PING with an 8-byte payload, and calls `onPong` when it is acknowledged. */
  ping(onPong: () => void, payload: Uint8Array = new Uint8Array(8)): void {
    this.#pongCallbacks.push(onPong);
    this.#writeFrame(FrameType.Ping, 0, 0, payload);
  }

  /**
   * Fails the queued requests with REFUSED_STREAM, and closes the connection when its last stream
   * has ended.
   */
  drain(): void {
    this.#isDraining = true;
    this.#rejectWaitingStreams();
    this.#closeOrUnrefIfIdle();
  }

  /** Closes the connection and fails all its streams. */
  destroy(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#output.flush();
    this.#output.close();
    this.#socket.destroy();
    const lost = [...this.#streams.values(), ...this.#waiting];
    this.#streams.clear();
    this.#waiting.clear();
    for (const stream of lost) stream.sink.onClosed(undefined);
  }

  onFrame(
    type: number,
    flags: number,
    streamId: number,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): void {
    if (this.#headerBlock.isOpen && type !== FrameType.Continuation) {
      throw new ConnectionError(ErrorCode.ProtocolError, "a header block was interrupted");
    }
    if (!this.#isReady && type !== FrameType.Settings) {
      throw new ConnectionError(ErrorCode.ProtocolError, "the server did not begin with SETTINGS");
    }
    // DATA and HEADERS may be padded.
    const contentStart = start + (flags & Flag.Padded ? 1 : 0);
    const contentEnd = end - (flags & Flag.Padded ? bytes[start]! : 0);
    switch (type) {
      case FrameType.Data:
        this.#onData(flags, streamId, bytes.subarray(contentStart, contentEnd), end - start);
        break;
      case FrameType.Headers: {
        // Skip the 5 bytes of priority fields, if present.
        const blockStart = contentStart + (flags & Flag.Priority ? 5 : 0);
        if (flags & Flag.EndHeaders)
          this.#onHeaderBlock(flags, streamId, bytes, blockStart, contentEnd);
        else this.#headerBlock.begin(streamId, flags, bytes, blockStart, contentEnd);
        break;
      }
      case FrameType.Continuation:
        this.#onContinuation(flags, bytes, start, end);
        break;
      case FrameType.RstStream: {
        const code = readUint32(bytes, start);
        if (code === ErrorCode.RefusedStream) this.#watchForExhaustion(/* wasRefused */ true);
        this.#closeStream(streamId, code);
        break;
      }
      case FrameType.Settings:
        this.#onSettings(flags, bytes, start, end);
        break;
      case FrameType.Ping:
        if (flags & Flag.Ack) this.#pongCallbacks.shift()?.();
        else this.#writeFrame(type, Flag.Ack, 0, bytes.slice(start, end));
        break;
      case FrameType.GoAway:
        this.#onGoaway(readUint32(bytes, start) & MAX_STREAM_ID);
        break;
      case FrameType.WindowUpdate: {
        // Like a stream ID, the increment has 31 bits.
        const increment = readUint32(bytes, start) & MAX_STREAM_ID;
        const stream = this.#streams.get(streamId);
        if (streamId === 0) this.#sendWindowBytes += increment;
        else if (stream !== undefined) stream.sendWindowBytes += increment;
        if (streamId === 0 || this.#blocked.has(stream!)) this.#sendQueuedData();
        break;
      }
      // Ignore PRIORITY and unknown frame types (RFC 9113, 4.1). Server push is disabled.
    }
  }

  onField({ name, value }: HeaderField): void {
    if (name === ":status") this.#responseHead.status = value;
    else if (name === "content-type") this.#responseHead.contentType = value;
    else if (name === "grpc-status") this.#responseHead.grpcStatus = value;
    else if (name === "grpc-message") this.#responseHead.grpcMessage = value;
  }

  /** Handles input. The owner of the socket calls this, and may reuse `chunk` afterward. */
  receive(chunk: Uint8Array): void {
    if (this.#isClosed) return;
    try {
      this.#frames.push(chunk);
      if (this.#frames.bufferedBytes > 0) this.#backlogBytes += chunk.length;
    } catch (error) {
      if (!(error instanceof ConnectionError)) throw error;
      this.#listener.onProtocolError(
        this.#isReady ? error.message : prefaceErrorText(chunk, error),
      );
    }
  }

  #beginStream(stream: RequestStream): void {
    stream.id = this.#nextId;
    this.#nextId += 2;
    stream.sendWindowBytes = this.#initialSendWindowBytes;
    this.#streams.set(stream.id, stream);
    this.#writeHead(stream);
    // Send any data that was queued while the stream waited for the concurrent stream limit.
    if (stream.queue.length > 0 || stream.isEnding) {
      this.#blocked.add(stream);
      this.#sendQueuedData();
    }
    // Stream IDs run out after a billion requests.
    const needsNewConnection =
      this.#nextId > MAX_STREAM_ID ||
      this.#streams.size + this.#canceledCount >= MAX_CANCELABLE_STREAMS;
    if (needsNewConnection) this.#listener.onNoMoreStreams();
  }

  #beginWaitingStreams(): void {
    for (const stream of this.#waiting) {
      if (this.#streams.size >= this.#maxStreams) return;
      this.#waiting.delete(stream);
      this.#beginStream(stream);
    }
  }

  #rejectWaitingStreams(): void {
    const refused = [...this.#waiting];
    this.#waiting.clear();
    for (const stream of refused) stream.sink.onClosed(ErrorCode.RefusedStream);
  }

  /** Reports the connection as exhausted unless a response arrives soon. */
  #watchForExhaustion(wasRefused: boolean): void {
    if (this.#exhaustionTimer !== undefined) return;
    const before = this.#headerBlockCount;
    this.#exhaustionTimer = setTimeout(() => {
      this.#exhaustionTimer = undefined;
      const isQueued = this.#waiting.size > 0;
      if (this.#headerBlockCount === before && (wasRefused || isQueued)) {
        this.#listener.onNoMoreStreams();
      } else if (isQueued) this.#watchForExhaustion(/* wasRefused */ false);
    }, EXHAUSTION_TIMEOUT_MS).unref();
  }

  /** `sizeBytes` is the frame's payload length, including padding. */
  #onData(flags: number, streamId: number, data: Uint8Array, sizeBytes: number): void {
    this.#unackedBytes += sizeBytes;
    if (this.#unackedBytes >= CONNECTION_WINDOW_BYTES / 2) {
      this.#writeUint32Frame(FrameType.WindowUpdate, 0, this.#unackedBytes);
      this.#unackedBytes = 0;
    }
    const stream = this.#streams.get(streamId);
    // A canceled stream may still receive data that was in flight.
    if (stream === undefined) return;
    stream.unackedBytes += sizeBytes;
    if (data.length > 0) stream.sink.onData(data);
    if (flags & Flag.EndStream) this.#finish(stream);
    else this.#replenishStreamWindow(stream);
  }

  #replenishStreamWindow(stream: RequestStream): void {
    if (stream.isPaused || stream.unackedBytes < STREAM_WINDOW_BYTES / 2) return;
    if (!this.#streams.has(stream.id)) return;
    this.#writeUint32Frame(FrameType.WindowUpdate, stream.id, stream.unackedBytes);
    stream.unackedBytes = 0;
  }

  #onContinuation(flags: number, bytes: Uint8Array, start: number, end: number): void {
    const block = this.#headerBlock;
    if (!block.isOpen) {
      throw new ConnectionError(ErrorCode.ProtocolError, "CONTINUATION without HEADERS");
    }
    block.append(bytes, start, end);
    if (!(flags & Flag.EndHeaders)) return;
    const all = block.finish();
    this.#onHeaderBlock(block.flags, block.streamId, all, 0, all.length);
  }

  #onHeaderBlock(
    flags: number,
    streamId: number,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): void {
    const head = resetHead(this.#responseHead);
    // Decode even for canceled streams, because the HPACK table is per connection.
    this.#decoder.decode(bytes, start, end, this);
    this.#headerBlockCount++;
    const stream = this.#streams.get(streamId);
    // A 1xx response is informational. The final response follows.
    if (stream === undefined || head.status?.startsWith("1") === true) return;
    stream.hasResponse = true;
    stream.sink.onHead(head);
    if (flags & Flag.EndStream) this.#finish(stream);
  }

  /**
   * Handles the server's END_STREAM, which completes a gRPC call even if our side is still open.
   */
  #finish(stream: RequestStream): void {
    if (!this.#streams.has(stream.id)) return;
    if (!stream.hasSentEnd)
      this.#writeUint32Frame(FrameType.RstStream, stream.id, ErrorCode.NoError);
    else if (this.#canceledCount > 0) this.#canceledCount--;
    this.#closeStream(stream.id, ErrorCode.NoError);
  }

  #closeStream(streamId: number, code: number): void {
    const stream = this.#streams.get(streamId);
    if (stream === undefined) return;
    this.#streams.delete(streamId);
    this.#discardQueuedData(stream);
    if (this.#waiting.size > 0) this.#beginWaitingStreams();
    this.#closeOrUnrefIfIdle();
    stream.sink.onClosed(code);
  }

  /** When no streams remain, closes a draining connection or lets the process exit. */
  #closeOrUnrefIfIdle(): void {
    if (this.hasStreams) return;
    if (this.#isDraining) this.destroy();
    else this.#socket.unref();
  }

  #onSettings(flags: number, bytes: Uint8Array, start: number, end: number): void {
    if (flags & Flag.Ack) {
      this.#settingsAckCount++;
      return;
    }
    for (let at = start; at + SETTING_BYTES <= end; at += SETTING_BYTES) {
      const id = (bytes[at]! << 8) | bytes[at + 1]!;
      const value = readUint32(bytes, at + 2);
      if (id === Setting.HeaderTableSize) this.#encoder.setPeerLimit(value);
      else if (id === Setting.MaxConcurrentStreams) this.#maxStreams = value;
      else if (id === Setting.MaxHeaderListSize) this.#maxHeaderListBytes = value;
      else if (id === Setting.InitialWindowSize) {
        const change = value - this.#initialSendWindowBytes;
        this.#initialSendWindowBytes = value;
        for (const stream of this.#streams.values()) stream.sendWindowBytes += change;
      }
    }
    this.#writeFrame(FrameType.Settings, Flag.Ack, 0, new Uint8Array(0));
    this.#beginWaitingStreams();
    this.#sendQueuedData();
    if (this.#isReady) return;
    this.#isReady = true;
    this.#socket.unref();
    this.#listener.onReady();
  }

  #onGoaway(lastId: number): void {
    // Fail the queued requests first. Otherwise, closing a stream below would start one of them,
    // and the server would ignore it.
    this.#rejectWaitingStreams();
    // The server has not processed streams above `lastId`, so they get REFUSED_STREAM.
    for (const stream of [...this.#streams.values()]) {
      if (stream.id > lastId) this.#closeStream(stream.id, ErrorCode.RefusedStream);
    }
    this.#listener.onGoaway();
  }

  // Sending. All requests issued in the same tick are coalesced into one write.
  //
  //   send ─► window free? ─► output ─► flush on the next tick
  //              │ no                          ▲
  //              └─► queue of the stream ──────┘ on WINDOW_UPDATE, SETTINGS or socket "drain"

  #writeHead(stream: RequestStream): void {
    const output = this.#output;
    output.ensure(FRAME_HEADER_BYTES + this.#encoder.headerListBytes(stream.head));
    const at = output.length;
    const { bytes } = output;
    const end = this.#encoder.write(bytes, at + FRAME_HEADER_BYTES, stream.head);
    const length = end - at - FRAME_HEADER_BYTES;
    if (length <= DEFAULT_MAX_FRAME_BYTES) {
      writeFrameHeader(bytes, at, length, FrameType.Headers, Flag.EndHeaders, stream.id);
      output.length = end;
      this.#scheduleFlush();
      return;
    }
    // Split the block into CONTINUATION frames (RFC 9113, 6.10). Copy it first, because the frames
    // overwrite it.
    const block = Uint8Array.from(bytes.subarray(end - length, end));
    for (let from = 0; from < length; from += DEFAULT_MAX_FRAME_BYTES) {
      const to = from + DEFAULT_MAX_FRAME_BYTES;
      const type = from === 0 ? FrameType.Headers : FrameType.Continuation;
      const flags = to >= length ? Flag.EndHeaders : 0;
      this.#writeFrame(type, flags, stream.id, block.subarray(from, to));
    }
  }

  /** Discards the queued data of a stream that has ended. */
  #discardQueuedData(stream: RequestStream): void {
    stream.queue.length = 0;
    this.#blocked.delete(stream);
  }

  #writeFrame(type: number, flags: number, streamId: number, payload: Uint8Array): void {
    writeFrame(this.#output, type, flags, streamId, payload);
    this.#scheduleFlush();
  }

  /** Writes a frame with a single uint32 payload: RST_STREAM or WINDOW_UPDATE. */
  #writeUint32Frame(type: number, streamId: number, value: number): void {
    const payload = new Uint8Array(4);
    writeUint32(payload, 0, value);
    this.#writeFrame(type, 0, streamId, payload);
  }

  /** Sends queued data as far as the windows allow, round-robin with one frame per stream. */
  #sendQueuedData(): void {
    let sentAny = this.#blocked.size > 0;
    while (sentAny) {
      sentAny = false;
      for (const stream of this.#blocked) sentAny = this.#sendFrame(stream) || sentAny;
    }
  }

  /** Sends one frame of the stream's queue. Returns false if nothing can be sent now. */
  #sendFrame(stream: RequestStream): boolean {
    const part = stream.queue[0];
    if (part === undefined) {
      this.#blocked.delete(stream);
      if (stream.isEnding) this.end(stream);
      return false;
    }
    const windowBytes = Math.min(
      this.#sendWindowBytes,
      stream.sendWindowBytes,
      DEFAULT_MAX_FRAME_BYTES,
    );
    const length = Math.min(part.length - stream.sentBytes, windowBytes);
    if (length <= 0 || this.#output.isBacklogged) return false;
    const start = stream.sentBytes;
    stream.sentBytes += length;
    if (stream.sentBytes === part.length) {
      stream.queue.shift();
      stream.sentBytes = 0;
    }
    const isLast = stream.isEnding && stream.queue.length === 0;
    const payload = part.subarray(start, start + length);
    const flags = isLast ? Flag.EndStream : 0;
    writeFrame(this.#output, FrameType.Data, flags, stream.id, payload);
    this.#onDataSent(stream, length, isLast);
    return true;
  }

  #canSendNow(stream: RequestStream, bytes: number): boolean {
    return (
      bytes <= this.#sendWindowBytes &&
      bytes <= stream.sendWindowBytes &&
      bytes <= DEFAULT_MAX_FRAME_BYTES &&
      !this.#output.isBacklogged
    );
  }

  #onDataSent(stream: RequestStream, bytes: number, isLast: boolean): void {
    this.#sendWindowBytes -= bytes;
    stream.sendWindowBytes -= bytes;
    if (isLast) stream.hasSentEnd = true;
    this.#unprobedBytes += bytes;
    if (this.#unprobedBytes >= PROBE_INTERVAL_BYTES) {
      this.#unprobedBytes = 0;
      this.#writeFrame(FrameType.Settings, 0, 0, new Uint8Array(0));
    }
    this.#scheduleFlush();
  }

  /** Schedules a flush after the current callbacks, which may send more. */
  #scheduleFlush(): void {
    if (this.#isFlushScheduled) return;
    this.#isFlushScheduled = true;
    process.nextTick(this.#flush);
  }
}

function resetHead(head: Partial<ResponseHead>): ResponseHead {
  head.status = undefined;
  head.contentType = undefined;
  head.grpcStatus = undefined;
  head.grpcMessage = undefined;
  return head as ResponseHead;
}

/** Returns Go's error message for a server that does not speak HTTP/2. */
function prefaceErrorText(chunk: Uint8Array, error: ConnectionError): string {
  const isHttp1 = Buffer.from(chunk.subarray(0, 5)).toString("latin1") === "HTTP/";
  if (!isHttp1) return error.message;
  return (
    "http2: failed reading the frame payload: http2: frame too large, " +
    "note that the frame header looked like an HTTP/1.1 header"
  );
}

/** The response headers that gRPC uses. */
export interface ResponseHead {
  status: string | undefined;
  contentType: string | undefined;
  grpcStatus: string | undefined;
  grpcMessage: string | undefined;
}

/** Receives a stream's response. */
export interface ResponseSink {
  /** Called for the headers and for the trailers. `head` is valid only during the call. */
  onHead(head: ResponseHead): void;
  /** The bytes are valid only during the call. */
  onData(bytes: Uint8Array): void;
  /**
   * The stream has closed. `code` is 0 for a normal end, an HTTP/2 error code for a reset, or
   * undefined if the connection was lost.
   */
  onClosed(code: number | undefined): void;
}

/** The state of one request: its flow-control windows, and the data waiting to be sent. */
export class RequestStream {
  readonly head: RequestHead;
  readonly sink: ResponseSink;
  /** 0 while the request is waiting for a slot under the server's concurrent stream limit. */
  id = 0;
  sendWindowBytes = 0;
  /** True once END_STREAM has been sent. */
  hasSentEnd = false;
  /** True when response headers have arrived. */
  hasResponse = false;
  /** Bytes received since the stream's last WINDOW_UPDATE. */
  unackedBytes = 0;
  /** While true, no WINDOW_UPDATE is sent. */
  isPaused = false;
  /** Data blocked by flow control. The first `sentBytes` of the first element have been sent. */
  readonly queue: Uint8Array[] = [];
  sentBytes = 0;
  /** True if END_STREAM follows the queued data. */
  isEnding = false;

  constructor(head: RequestHead, sink: ResponseSink) {
    this.head = head;
    this.sink = sink;
  }
}
