// The receiving half of a connection (RFC 9113). It validates the client's frames and passes
// requests to `Http2Context.open`. Stream state is in open-streams.ts.
//
//   FrameReader ── onFrame ─┬─ HEADERS ── header block ── HPACK ── open() ──► StreamSink
//                           ├─ DATA ── windows ─────────────────────────────► StreamSink
//                           ├─ WINDOW_UPDATE, SETTINGS ─────────────────────► Http2Sender
//                           └─ PING, RST_STREAM, PRIORITY …
//
// A connection error throws ConnectionError, and a stream error resets the stream. `FloodGuard`
// limits frames that are cheap to send but make the server work.

import { readUint32 } from "../../base/big-endian.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import type { JobQueue } from "../../io/job-queue.ts";
import type { SharedBudget } from "../../io/shared-budget.ts";
import type { LimitReports } from "../limit-reports.ts";
import {
  CONNECTION_WINDOW_BYTES,
  HEADER_ALLOWANCE_BYTES,
  type Limits,
  MAX_CONNECTION_STREAMS,
  MAX_CONTINUATION_FRAMES,
  MAX_CONTROL_FRAMES_PER_SECOND,
  MAX_HEADER_BLOCK_BYTES,
  MAX_HEADER_LIST_BYTES,
  MAX_RESET_BURST,
  MAX_RESETS_PER_SECOND,
  MAX_WINDOW_GROWTHS_PER_SECOND,
  MIN_USEFUL_WINDOW_UPDATE_BYTES,
} from "../limits.ts";
import { HeaderBlock } from "./frame-reader.ts";
import {
  ConnectionError,
  DEFAULT_MAX_FRAME_BYTES,
  ErrorCode,
  Flag,
  FrameType,
  MAX_FRAME_PAYLOAD_BYTES,
  MAX_WINDOW_BYTES,
  SETTING_BYTES,
  Setting,
} from "./frames.ts";
import { type HeaderField, NOT_PARSED } from "./headers.ts";
import { HpackDecoder } from "./hpack-decoder.ts";
import type { OpenStreams } from "./open-streams.ts";
import type { Outbox } from "./outbox.ts";
import { RequestHead } from "./request-head.ts";
import type { ResponseScheduler } from "./response-scheduler.ts";
import type { Http2Sender } from "./sender.ts";
import type { Http2Stream, StreamSink } from "./stream.ts";

export interface PingListener {
  onPing(hasStreams: boolean): void;
  onPingAck(bytes: Uint8Array, start: number): void;
}

export class Http2Receiver {
  /** False while the connection is closing. New streams are then reset with REFUSED_STREAM. */
  acceptsStreams = true;
  hasPeerSettings = false;
  isSettingsAcked = false;
  lastStreamId = 0;
  readonly maxStreams: number;
  readonly #context: Http2Context;
  readonly #pingListener: PingListener;
  readonly #sender: Http2Sender;
  readonly #streams: OpenStreams;
  readonly #decoder = new HpackDecoder(MAX_HEADER_LIST_BYTES);
  readonly #head = new RequestHead();
  readonly #block = new HeaderBlock(MAX_HEADER_BLOCK_BYTES, MAX_CONTINUATION_FRAMES);
  readonly #flood = new FloodGuard();
  #windowBytes = CONNECTION_WINDOW_BYTES;

  constructor(
    context: Http2Context,
    pingListener: PingListener,
    sender: Http2Sender,
    streams: OpenStreams,
  ) {
    this.#context = context;
    this.#pingListener = pingListener;
    this.#sender = sender;
    this.#streams = streams;
    this.maxStreams = Math.min(context.limits.maxConcurrentStreams, MAX_CONNECTION_STREAMS);
  }

  /** Bytes of a header block that is waiting for CONTINUATION frames. */
  get bufferedBytes(): number {
    return this.#block.sizeBytes;
  }

  sweep(nowMs: number): void {
    this.#flood.onSecond(this.#sender.responseCount);
    const { requestMemory } = this.#streams;
    if (requestMemory.count > 0) requestMemory.checkStalls(nowMs);
  }

  onFrame(
    type: number,
    flags: number,
    streamId: number,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): void {
    const block = this.#block;
    if (block.isOpen && (type !== FrameType.Continuation || streamId !== block.streamId)) {
      throw protocolError("a header block is interrupted");
    }
    if (!this.hasPeerSettings && type !== FrameType.Settings) {
      throw protocolError("the first frame is not SETTINGS");
    }
    switch (type) {
      case FrameType.Data:
        this.#onData(flags, streamId, bytes, start, end);
        return;
      case FrameType.Headers:
        this.#onHeaders(flags, streamId, bytes, start, end);
        return;
      case FrameType.WindowUpdate:
        this.#onWindowUpdate(streamId, bytes, start, end);
        return;
      case FrameType.Ping:
        this.#onPing(flags, streamId, bytes, start, end);
        return;
      case FrameType.RstStream:
        this.#onRstStream(streamId, end - start);
        return;
      case FrameType.Settings:
        this.#onSettings(flags, streamId, bytes, start, end);
        return;
      case FrameType.Continuation:
        this.#onContinuation(flags, bytes, start, end);
        return;
      case FrameType.Priority:
        this.#onPriority(streamId, bytes, start, end);
        return;
      case FrameType.GoAway:
        if (streamId !== 0) throw protocolError("GOAWAY on a stream");
        return;
      case FrameType.PushPromise:
        throw protocolError("PUSH_PROMISE from a client");
      default:
        this.#countControlFrame();
    }
  }

  #onData(flags: number, streamId: number, bytes: Uint8Array, start: number, end: number): void {
    const length = end - start;
    const stream = this.#streams.find(streamId);
    this.#consumeConnectionWindow(length);
    if (stream === undefined) {
      this.#onDataWithoutStream(streamId);
      return;
    }
    if (stream.remoteEnded) {
      this.#failStream(streamId, ErrorCode.StreamClosed);
      return;
    }
    if (!this.#streams.consumeWindow(stream, length)) {
      this.#failStream(streamId, ErrorCode.FlowControlError);
      return;
    }
    let dataStart = start;
    let dataEnd = end;
    if ((flags & Flag.Padded) !== 0) {
      dataStart++;
      // The first byte is the padding length. An empty frame lacks it and fails the check below.
      dataEnd -= length > 0 ? bytes[start]! : 1;
      if (dataEnd < dataStart) throw protocolError("padding larger than the frame");
    }
    const isEnd = (flags & Flag.EndStream) !== 0;
    // `remainingBodyBytes` is -1 if the request has no content-length.
    if (stream.remainingBodyBytes >= 0) {
      stream.remainingBodyBytes -= dataEnd - dataStart;
      if (stream.remainingBodyBytes < 0 || (isEnd && stream.remainingBodyBytes > 0)) {
        this.#failStream(streamId, ErrorCode.ProtocolError);
        return;
      }
    }
    if (dataEnd === dataStart && !isEnd) this.#countControlFrame();
    if (isEnd) this.#streams.endRemote(stream);
    if (dataEnd > dataStart) stream.sink.onData(bytes, dataStart, dataEnd);
    if (isEnd && !stream.isClosed) stream.sink.onEnd();
  }

  #onDataWithoutStream(streamId: number): void {
    if (this.#isIdle(streamId)) throw protocolError("DATA on an idle stream");
    if (!this.#streams.wasReset(streamId)) this.#failStream(streamId, ErrorCode.StreamClosed);
  }

  /**
   * Debits DATA from the connection window, and replenishes the window once half is used. This
   * window therefore does not limit how much data is buffered; RequestMemory does. A frame is
   * smaller than half the window, so the client cannot overrun the window.
   */
  #consumeConnectionWindow(length: number): void {
    this.#windowBytes -= length;
    if (this.#windowBytes * 2 > CONNECTION_WINDOW_BYTES) return;
    this.#sender.sendUint32Frame(
      FrameType.WindowUpdate,
      /* streamId */ 0,
      CONNECTION_WINDOW_BYTES - this.#windowBytes,
    );
    this.#windowBytes = CONNECTION_WINDOW_BYTES;
  }

  #onHeaders(flags: number, streamId: number, bytes: Uint8Array, start: number, end: number): void {
    if ((streamId & 1) === 0) throw protocolError("HEADERS with an even stream id");
    let blockStart = start;
    let blockEnd = end;
    if ((flags & Flag.Padded) !== 0) {
      blockStart++;
      blockEnd -= end > start ? bytes[start]! : 1;
    }
    let isSelfDependent = false;
    if ((flags & Flag.Priority) !== 0) {
      isSelfDependent = (readUint32(bytes, blockStart) & 0x7fff_ffff) === streamId;
      blockStart += 5; // Skip the stream dependency (4 bytes) and the weight (1 byte).
    }
    if (blockEnd < blockStart) throw protocolError("padding larger than the frame");
    if ((flags & Flag.EndHeaders) === 0) {
      this.#block.begin(streamId, flags, bytes, blockStart, blockEnd);
    } else {
      this.#onHeaderBlock(flags, streamId, bytes, blockStart, blockEnd);
    }
    if (isSelfDependent) this.#failStream(streamId, ErrorCode.ProtocolError);
  }

  #onContinuation(flags: number, bytes: Uint8Array, start: number, end: number): void {
    const block = this.#block;
    if (!block.isOpen) throw protocolError("CONTINUATION without HEADERS");
    block.append(bytes, start, end);
    if ((flags & Flag.EndHeaders) === 0) return;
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
    const head = this.#head;
    head.reset();
    head.isTooLarge = !this.#decoder.decode(bytes, start, end, head);
    head.endsStream = (flags & Flag.EndStream) !== 0;
    if (streamId > this.lastStreamId) this.#onRequest(streamId, head);
    else this.#onLaterHeaders(streamId, head);
    if (head.memoryBytes > HEADER_ALLOWANCE_BYTES) head.dropFields();
  }

  /** Handles HEADERS that do not open a stream. */
  #onLaterHeaders(streamId: number, head: RequestHead): void {
    const stream = this.#streams.find(streamId);
    if (stream !== undefined) {
      this.#onTrailers(stream, head);
      return;
    }
    if (this.#streams.wasReset(streamId)) return;
    if (streamId === this.lastStreamId) {
      throw new ConnectionError(ErrorCode.StreamClosed, "HEADERS on a closed stream");
    }
    throw protocolError("HEADERS with an old stream id");
  }

  #onRequest(streamId: number, head: RequestHead): void {
    this.lastStreamId = streamId;
    if (
      !this.acceptsStreams ||
      this.#streams.size >= this.maxStreams ||
      this.#sender.isOverloaded
    ) {
      if (this.acceptsStreams) this.#context.limitReports?.recordTransport("streams");
      this.#failStream(streamId, ErrorCode.RefusedStream);
      return;
    }
    if (head.isTooLarge) this.#context.limitReports?.recordTransport("headers");
    if (!head.isTooLarge && !head.isWellFormedRequest()) {
      this.#failStream(streamId, ErrorCode.ProtocolError);
      return;
    }
    let contentLength = -1;
    if (head.contentLength !== null) {
      contentLength = cachedContentLength(head.contentLength);
      if (contentLength < 0 || (head.endsStream && contentLength > 0)) {
        this.#failStream(streamId, ErrorCode.ProtocolError);
        return;
      }
    }
    const stream = this.#streams.open(streamId, head.memoryBytes);
    stream.remainingBodyBytes = contentLength;
    if (head.endsStream) this.#streams.endRemote(stream);
    const sink = this.#context.open(stream, head);
    stream.sink = sink;
    if (stream.isClosed) sink.onClosed();
    else if (stream.remoteEnded) sink.onEnd();
  }

  #onTrailers(stream: Http2Stream, head: RequestHead): void {
    if (stream.remoteEnded) {
      this.#failStream(stream.id, ErrorCode.StreamClosed);
      return;
    }
    if (!head.endsStream || head.isTooLarge || !head.areWellFormedTrailers()) {
      this.#failStream(stream.id, ErrorCode.ProtocolError);
      return;
    }
    if (stream.remainingBodyBytes > 0) {
      this.#failStream(stream.id, ErrorCode.ProtocolError);
      return;
    }
    this.#streams.endRemote(stream);
    stream.sink.onEnd();
  }

  #onWindowUpdate(streamId: number, bytes: Uint8Array, start: number, end: number): void {
    if (end - start !== 4) throw sizeError("WINDOW_UPDATE");
    const increment = readUint32(bytes, start) & 0x7fff_ffff;
    if (increment < MIN_USEFUL_WINDOW_UPDATE_BYTES) this.#countControlFrame();
    if (streamId === 0) {
      if (increment === 0) throw protocolError("WINDOW_UPDATE with an increment of 0");
      if (this.#sender.tryAddWindow(increment)) return;
      throw new ConnectionError(ErrorCode.FlowControlError, "connection window too large");
    }
    const stream = this.#streams.find(streamId);
    if (stream === undefined) {
      if (this.#isIdle(streamId)) throw protocolError("WINDOW_UPDATE on an idle stream");
      this.#countControlFrame();
      return;
    }
    if (increment === 0) {
      this.#failStream(streamId, ErrorCode.ProtocolError);
      return;
    }
    if (!this.#sender.tryAddStreamWindow(stream, increment)) {
      this.#failStream(streamId, ErrorCode.FlowControlError);
    }
  }

  #onSettings(
    flags: number,
    streamId: number,
    bytes: Uint8Array,
    start: number,
    end: number,
  ): void {
    if (streamId !== 0) throw protocolError("SETTINGS on a stream");
    if ((flags & Flag.Ack) !== 0) {
      if (end > start) throw sizeError("SETTINGS acknowledgement");
      this.isSettingsAcked = true;
      return;
    }
    this.#countControlFrame();
    this.hasPeerSettings = true;
    const sender = this.#sender;
    const oldWindowBytes = sender.peerInitialWindowBytes;
    applySettings(sender, bytes, start, end);
    // Acknowledge first, so that the client applies the new window before data that needs it
    // arrives.
    sender.sendFrame(FrameType.Settings, Flag.Ack, /* streamId */ 0, new Uint8Array(0));
    if (sender.peerInitialWindowBytes <= oldWindowBytes) return;
    if (!this.#flood.allowWindowGrowth()) throw floodError("too many window size changes");
    sender.onPeerWindowGrown();
  }

  #onPing(flags: number, streamId: number, bytes: Uint8Array, start: number, end: number): void {
    if (streamId !== 0) throw protocolError("PING on a stream");
    if (end - start !== 8) throw sizeError("PING");
    this.#countControlFrame();
    if ((flags & Flag.Ack) !== 0) {
      this.#pingListener.onPingAck(bytes, start);
      return;
    }
    this.#sender.sendPingAck(bytes.subarray(start, end));
    this.#pingListener.onPing(this.#streams.size > 0);
  }

  #onRstStream(streamId: number, length: number): void {
    if (length !== 4) throw sizeError("RST_STREAM");
    if (this.#isIdle(streamId)) throw protocolError("RST_STREAM on an idle stream");
    const stream = this.#streams.find(streamId);
    // Resetting is the normal way to end a watch. A reset therefore counts toward the flood limit
    // only if the server has never responded on the stream.
    const wasServed = stream?.headersSent === true;
    if (stream !== undefined) this.#streams.remove(stream);
    if (!wasServed) this.#countReset();
  }

  #onPriority(streamId: number, bytes: Uint8Array, start: number, end: number): void {
    if (streamId === 0) throw protocolError("PRIORITY without a stream");
    this.#countControlFrame();
    if (end - start !== 5) {
      this.#failStream(streamId, ErrorCode.FrameSizeError);
      return;
    }
    if ((readUint32(bytes, start) & 0x7fff_ffff) === streamId) {
      this.#failStream(streamId, ErrorCode.ProtocolError);
    }
  }

  /** Reports whether the client has not opened this stream yet ("idle" in RFC 9113, 5.1). */
  #isIdle(streamId: number): boolean {
    return streamId > this.lastStreamId || (streamId & 1) === 0;
  }

  /** Resets a stream because of a stream error, and counts the reset toward the flood limit. */
  #failStream(streamId: number, code: ErrorCode): void {
    this.#streams.reset(streamId, code);
    this.#countReset();
  }

  #countReset(): void {
    if (!this.#flood.allowReset(this.#sender.responseCount)) throw floodError("too many resets");
  }

  #countControlFrame(): void {
    if (!this.#flood.allowControlFrame(this.#sender.responseCount))
      throw floodError("too many frames");
  }
}

function protocolError(message: string): ConnectionError {
  return new ConnectionError(ErrorCode.ProtocolError, message);
}

function sizeError(frame: string): ConnectionError {
  return new ConnectionError(ErrorCode.FrameSizeError, `${frame} has an invalid size`);
}

function floodError(message: string): ConnectionError {
  return new ConnectionError(ErrorCode.EnhanceYourCalm, message);
}

/** Returns -1 if the value is not a decimal number. */
function cachedContentLength(field: HeaderField): number {
  const { value } = field;
  if (field.parsed === NOT_PARSED) field.parsed = /^[0-9]{1,15}$/.test(value) ? Number(value) : -1;
  return field.parsed;
}

// State shared by all HTTP/2 connections of a server.

export interface Http2Context {
  readonly clock: Clock;
  readonly log: Logger;
  readonly limits: Limits;
  readonly outbox: Outbox;
  readonly inputJobs: JobQueue;
  /** The budget for memory held on behalf of clients. */
  readonly budget: SharedBudget;
  readonly responses: ResponseScheduler;
  /** The number of GOAWAY frames with an error, indexed by error code. */
  readonly goAwayCounts: Float64Array;
  readonly limitReports?: LimitReports | undefined;
  /** Handles a new request; `head` is valid only during the call. */
  open(stream: Http2Stream, head: RequestHead): StreamSink;
}

// Rate limits for frames that cause work without producing a response. Legitimate clients send
// thousands of PINGs and WINDOW_UPDATEs (grpc-go sends one of each per response), so a plain rate
// limit would reject them. Instead, every response clears the count of control frames and allows
// the client one more stream reset (one token in a token bucket).

export class FloodGuard {
  #controlFrames = 0;
  #responsesAtLastFrame = 0;
  #resetTokens = MAX_RESET_BURST;
  #responsesAtLastRefill = 0;
  #windowGrowths = 0;

  /** Counts a control frame. Returns false above the limit. */
  allowControlFrame(responseCount: number): boolean {
    if (responseCount !== this.#responsesAtLastFrame) {
      this.#responsesAtLastFrame = responseCount;
      this.#controlFrames = 0;
    }
    return ++this.#controlFrames <= MAX_CONTROL_FRAMES_PER_SECOND;
  }

  /**
   * Counts a stream that the peer reset or that had a stream error. Returns false above the limit.
   */
  allowReset(responseCount: number): boolean {
    this.#refillResets(responseCount, /* extraTokens */ 0);
    return --this.#resetTokens >= 0;
  }

  /** Counts a SETTINGS frame that enlarges all stream windows. Returns false above the limit. */
  allowWindowGrowth(): boolean {
    return ++this.#windowGrowths <= MAX_WINDOW_GROWTHS_PER_SECOND;
  }

  onSecond(responseCount: number): void {
    this.#windowGrowths = 0;
    this.#controlFrames = 0;
    this.#refillResets(responseCount, MAX_RESETS_PER_SECOND);
  }

  #refillResets(responseCount: number, extraTokens: number): void {
    const earned = responseCount - this.#responsesAtLastRefill + extraTokens;
    this.#responsesAtLastRefill = responseCount;
    this.#resetTokens = Math.min(MAX_RESET_BURST, this.#resetTokens + earned);
  }
}

// Applies the peer's SETTINGS (RFC 9113, 6.5). A new initial window size shifts the windows of all
// open streams, possibly below zero. One SETTINGS frame can contain 2,730 such changes, and each
// can affect 65,536 streams, so this code does not visit the streams to check their windows. A
// stream's window may therefore exceed 2^31-1. The RFC forbids that, but the only effect is that
// the server may send more.

/** @throws ConnectionError for a value that the protocol does not allow */
function applySettings(sender: Http2Sender, bytes: Uint8Array, start: number, end: number): void {
  if ((end - start) % SETTING_BYTES !== 0) {
    throw new ConnectionError(ErrorCode.FrameSizeError, "SETTINGS has an invalid size");
  }
  for (let at = start; at < end; at += SETTING_BYTES) {
    const id = (bytes[at]! << 8) | bytes[at + 1]!;
    const value = readUint32(bytes, at + 2);
    if (id === Setting.HeaderTableSize) sender.encoder.setPeerLimit(value);
    else if (id === Setting.InitialWindowSize) {
      if (value > MAX_WINDOW_BYTES) {
        throw new ConnectionError(ErrorCode.FlowControlError, "window too large");
      }
      sender.peerInitialWindowBytes = value;
    } else if (id === Setting.EnablePush) checkSetting(value <= 1, "ENABLE_PUSH");
    else if (id === Setting.MaxFrameSize) {
      // Keep sending 16 KiB frames regardless, so that streams interleave fairly.
      checkSetting(
        value >= DEFAULT_MAX_FRAME_BYTES && value <= MAX_FRAME_PAYLOAD_BYTES,
        "MAX_FRAME_SIZE",
      );
    }
  }
}

function checkSetting(isLegal: boolean, name: string): void {
  if (!isLegal) throw new ConnectionError(ErrorCode.ProtocolError, `invalid value for ${name}`);
}
