// Writes frames to a connection's output buffer, and debits DATA frames from the send windows of
// the stream and the connection. Output is flushed at one of three points (see `Outbox`): after the
// input that produced it has been handled, together with the next response, or at the end of the
// event-loop iteration.

import { assert } from "../../base/assert.ts";
import { writeUint32 } from "../../base/big-endian.ts";
import { copyBytes } from "../../base/copy-bytes.ts";
import { LARGE_RESPONSE_CHUNK_BYTES } from "../limits.ts";
import { BULK_BUFFER_BYTES } from "../output-buffers.ts";
import {
  DEFAULT_MAX_FRAME_BYTES,
  DEFAULT_WINDOW_BYTES,
  Flag,
  FRAME_HEADER_BYTES,
  FrameType,
  MAX_WINDOW_BYTES,
  writeFrame,
  writeFrameHeader,
} from "./frames.ts";
import { HpackEncoder, MAX_GRPC_BLOCK_BYTES, maxFieldsBytes } from "./hpack-encoder.ts";
import type { Flushable, Outbox } from "./outbox.ts";
import type { OutputBuffer } from "./output-buffer.ts";
import type { HeaderFields, Http2Stream, StreamEnding } from "./stream.ts";

/**
 * The extra space reserved around a payload that is encoded directly into the output buffer: the
 * HEADERS frame, the DATA frame header and the trailers.
 */
const DIRECT_OVERHEAD_BYTES = 3 * FRAME_HEADER_BYTES + 2 * MAX_GRPC_BLOCK_BYTES;

export class FrameWriter implements Flushable {
  readonly output: OutputBuffer;
  readonly encoder: HpackEncoder = new HpackEncoder();
  readonly acks: PingAcks;
  /** True while input is being handled. No flush needs to be scheduled, because one follows. */
  isCorked = false;
  /** True while this writer is in the outbox's list of connections to flush. */
  isFlushScheduled = false;
  /** True while this writer is waiting for a delayed flush by the outbox. */
  isDelayed = false;
  /** The send window of the connection. */
  windowBytes: number = DEFAULT_WINDOW_BYTES;
  /**
   * The number of gRPC messages and statuses sent. `FloodGuard` uses it to tell a connection that
   * does useful work from one that only floods the server with frames.
   */
  responseCount = 0;
  /** The number of HEADERS and DATA frames sent. */
  sentFrameCount = 0;
  readonly #outbox: Outbox;

  constructor(output: OutputBuffer, outbox: Outbox) {
    this.output = output;
    this.#outbox = outbox;
    this.acks = new PingAcks(output, outbox, this);
  }

  /** Returns false if the window would exceed 2^31-1. */
  tryAddWindow(bytes: number): boolean {
    this.windowBytes += bytes;
    return this.windowBytes <= MAX_WINDOW_BYTES;
  }

  tryAddStreamWindow(stream: Http2Stream, bytes: number): boolean {
    stream.sendWindowDelta += bytes;
    return stream.sendWindowBytes <= MAX_WINDOW_BYTES;
  }

  /** Reports whether the windows and the socket can take the whole payload now. */
  fits(stream: Http2Stream, payloadBytes: number): boolean {
    return (
      payloadBytes <= stream.sendWindowBytes &&
      payloadBytes <= this.windowBytes &&
      !this.output.isBacklogged
    );
  }

  /** Returns where in `output.bytes` the payload of the stream's next DATA frame must begin. */
  reserveData(stream: Http2Stream, payloadBytes: number): number {
    const output = this.output;
    output.ensure(payloadBytes + DIRECT_OVERHEAD_BYTES);
    const dataAt = output.length + FRAME_HEADER_BYTES;
    if (stream.headersSent) return dataAt;
    return dataAt + FRAME_HEADER_BYTES + this.encoder.grpcHeadBytes;
  }

  /** Writes the frame headers for a payload that was encoded at the offset from `reserveData`. */
  commitData(stream: Http2Stream, payloadBytes: number): void {
    const output = this.output;
    if (!stream.headersSent) this.#putGrpcHead(stream);
    const at = output.length;
    writeFrameHeader(output.bytes, at, payloadBytes, FrameType.Data, /* flags */ 0, stream.id);
    output.length = at + FRAME_HEADER_BYTES + payloadBytes;
    this.#debitWindows(stream, payloadBytes);
    this.responseCount++;
  }

  /** Copies `length` bytes into a DATA frame; the caller has checked windows and frame size. */
  writeData(stream: Http2Stream, from: Uint8Array, start: number, length: number): void {
    const output = this.output;
    output.ensure(FRAME_HEADER_BYTES + length);
    const { bytes } = output;
    const at = writeFrameHeader(bytes, output.length, length, FrameType.Data, 0, stream.id);
    copyBytes(from.subarray(start, start + length), bytes, at);
    output.length = at + length;
    this.#debitWindows(stream, length);
  }

  /**
   * Writes as much as the windows allow, sizing frames to fill the buffers. Returns the bytes sent.
   */
  writeLargeData(stream: Http2Stream, chunk: Uint8Array): number {
    const { output } = this;
    let sent = 0;
    for (;;) {
      const sendableBytes = Math.min(chunk.length - sent, this.windowBytes, stream.sendWindowBytes);
      if (sendableBytes <= 0) break;
      // Avoid tiny frames: get more space unless the rest of the data or half a frame fits.
      if (
        output.freeBytes <
        FRAME_HEADER_BYTES + Math.min(sendableBytes, DEFAULT_MAX_FRAME_BYTES / 2)
      ) {
        // One buffer, and so one socket write, takes a whole chunk of a streamed response.
        const dataBytes = Math.min(sendableBytes, LARGE_RESPONSE_CHUNK_BYTES);
        output.ensure(
          dataBytes + FRAME_HEADER_BYTES * Math.ceil(dataBytes / DEFAULT_MAX_FRAME_BYTES),
        );
      }
      const length = Math.min(
        sendableBytes,
        DEFAULT_MAX_FRAME_BYTES,
        output.freeBytes - FRAME_HEADER_BYTES,
      );
      this.writeData(stream, chunk, sent, length);
      sent += length;
    }
    this.responseCount++;
    return sent;
  }

  /** Copies the concatenated `parts` into full DATA frames. The caller has checked the windows. */
  writeParts(stream: Http2Stream, parts: readonly Uint8Array[], payloadBytes: number): void {
    const { output } = this;
    const headerBytes = FRAME_HEADER_BYTES * Math.ceil(payloadBytes / DEFAULT_MAX_FRAME_BYTES);
    output.ensure(Math.min(payloadBytes + headerBytes, BULK_BUFFER_BYTES));
    let unframedBytes = payloadBytes;
    let frameBytesLeft = 0;
    for (const part of parts) {
      for (let at = 0; at < part.length; ) {
        if (frameBytesLeft === 0) {
          frameBytesLeft = Math.min(unframedBytes, DEFAULT_MAX_FRAME_BYTES);
          assert(frameBytesLeft > 0, "parts are longer than their payload", payloadBytes);
          unframedBytes -= frameBytesLeft;
          output.ensure(FRAME_HEADER_BYTES + frameBytesLeft);
          const { bytes, length } = output;
          output.length = writeFrameHeader(
            bytes,
            length,
            frameBytesLeft,
            FrameType.Data,
            0,
            stream.id,
          );
          this.#debitWindows(stream, frameBytesLeft);
        }
        const count = Math.min(frameBytesLeft, part.length - at);
        copyBytes(part.subarray(at, at + count), output.bytes, output.length);
        output.length += count;
        at += count;
        frameBytesLeft -= count;
      }
    }
    assert(
      unframedBytes + frameBytesLeft === 0,
      "parts are shorter than their payload",
      payloadBytes,
    );
    this.responseCount++;
  }

  /** Writes the HEADERS of a gRPC response. */
  writeGrpcHead(stream: Http2Stream): void {
    this.output.ensure(DIRECT_OVERHEAD_BYTES);
    this.#putGrpcHead(stream);
    this.scheduleFlush();
  }

  writeHead(stream: Http2Stream, fields: HeaderFields): void {
    stream.headersSent = true;
    writeHeaders(this.output, this.encoder, stream.id, fields, /* flags */ 0);
    this.scheduleFlush();
  }

  writeEnding(stream: Http2Stream, ending: StreamEnding): void {
    if (ending.kind === "fields") {
      stream.headersSent = true;
      this.responseCount++;
    }
    writeEnding(this.output, this.encoder, stream.id, ending);
    this.sentFrameCount++;
  }

  /** Writes a control frame with a short payload. */
  writeControl(type: number, flags: number, streamId: number, payload: Uint8Array): void {
    writeFrame(this.output, type, flags, streamId, payload);
    this.scheduleFlush();
  }

  /** Writes a frame with a single uint32 payload: RST_STREAM or WINDOW_UPDATE. */
  writeUint32Frame(type: number, streamId: number, value: number): void {
    const output = this.output;
    output.ensure(FRAME_HEADER_BYTES + 4);
    const at = writeFrameHeader(output.bytes, output.length, 4, type, /* flags */ 0, streamId);
    output.length = writeUint32(output.bytes, at, value);
    this.scheduleFlush();
  }

  /** Schedules a flush, unless one follows anyway. */
  scheduleFlush(): void {
    if (!this.isCorked && !this.isFlushScheduled) this.#outbox.add(this);
  }

  /** Schedules a flush after a complete response; see `Outbox`. */
  onResponseComplete(): void {
    if (!this.isCorked) this.#outbox.onResponseComplete(this);
  }

  flush(): void {
    this.acks.releaseIfWindowMatters();
    this.acks.unsentBytes = 0;
    this.output.flush();
  }

  #putGrpcHead(stream: Http2Stream): void {
    stream.headersSent = true;
    const { encoder, output } = this;
    const at = output.length;
    const length = encoder.grpcHeadBytes;
    writeFrameHeader(output.bytes, at, length, FrameType.Headers, Flag.EndHeaders, stream.id);
    output.length = encoder.writeGrpcHead(output.bytes, at + FRAME_HEADER_BYTES);
  }

  #debitWindows(stream: Http2Stream, bytes: number): void {
    this.windowBytes -= bytes;
    stream.sendWindowDelta -= bytes;
    this.sentFrameCount++;
  }
}

// Delayed PING acknowledgments. grpc-go estimates the bandwidth-delay product (BDP) by sending a
// ping after a response, and another after the first response that follows the acknowledgment. At
// low rates, every response thus costs the server a wakeup, a read and a second write. The client
// only wants to know whether its flow-control window is the bottleneck, so while responses are
// small, it learns nothing.
//
// The acknowledgment of such a probe, and therefore the next probe, is held back until the window
// begins to matter, or for about a second. Other pings are not held back. Once an acknowledgment is
// in the output buffer, it can share a write with a response; see `Outbox.addDelayed`.

/** The payload of grpc-go's probes (`bdpPing` in internal/transport/bdp_estimator.go). */
const BDP_PROBE = new Uint8Array([2, 4, 16, 16, 9, 14, 7, 7]);
/**
 * The window begins to matter when this much has been sent since the last acknowledgment. grpc-go
 * enlarges its window of at least 64 KiB if it receives two thirds of it during one probe.
 */
const MAX_BYTES_PER_PROBE = 32 * 1024;

class PingAcks {
  /** The size of the acknowledgments that are in the output buffer and not flushed yet. */
  unsentBytes = 0;
  readonly #output: OutputBuffer;
  readonly #outbox: Outbox;
  readonly #writer: Flushable;
  #isProbeHeld = false;
  #sentBytesAtLastAck = 0;

  /** `writer` flushes `output`. */
  constructor(output: OutputBuffer, outbox: Outbox, writer: Flushable) {
    this.#output = output;
    this.#outbox = outbox;
    this.#writer = writer;
  }

  /** True when the output contains nothing but acknowledgments. */
  get hasOnlyAcks(): boolean {
    return this.#output.length === this.unsentBytes;
  }

  /** Delays the flush so that it can be coalesced with a pending response. */
  delayFlush(): void {
    if (this.unsentBytes > 0) this.#outbox.addDelayed(this.#writer);
  }

  /** `hasBlockedData` is true if data is blocked by flow control. */
  acknowledge(payload: Uint8Array, hasBlockedData: boolean): void {
    // Acknowledgments keep the order of their pings.
    this.release();
    if (hasBlockedData || Buffer.compare(payload, BDP_PROBE) !== 0) {
      this.#put(payload);
      return;
    }
    this.#isProbeHeld = true;
    this.releaseIfWindowMatters();
  }

  /** Releases the held acknowledgment after `MAX_BYTES_PER_PROBE` of output. */
  releaseIfWindowMatters(): void {
    if (this.#sentBytes - this.#sentBytesAtLastAck >= MAX_BYTES_PER_PROBE) this.release();
  }

  /** Writes the held acknowledgment, if there is one, to the output buffer. */
  release(): void {
    if (!this.#isProbeHeld) return;
    this.#isProbeHeld = false;
    this.#put(BDP_PROBE);
  }

  get #sentBytes(): number {
    return this.#output.writtenBytes + this.#output.length;
  }

  #put(payload: Uint8Array): void {
    writeFrame(this.#output, FrameType.Ping, Flag.Ack, /* streamId */ 0, payload);
    this.unsentBytes += FRAME_HEADER_BYTES + payload.length;
    this.#sentBytesAtLastAck = this.#sentBytes;
  }
}

const TRAILER_FLAGS = Flag.EndHeaders | Flag.EndStream;

/** Writes END_STREAM with the trailers, if any. */
function writeEnding(
  output: OutputBuffer,
  encoder: HpackEncoder,
  streamId: number,
  ending: StreamEnding,
): void {
  switch (ending.kind) {
    case "grpc-ok": {
      output.ensure(FRAME_HEADER_BYTES + MAX_GRPC_BLOCK_BYTES);
      const { bytes, length: at } = output;
      const end = encoder.writeGrpcOk(bytes, at + FRAME_HEADER_BYTES);
      writeFrameHeader(
        bytes,
        at,
        end - at - FRAME_HEADER_BYTES,
        FrameType.Headers,
        TRAILER_FLAGS,
        streamId,
      );
      output.length = end;
      break;
    }
    case "fields":
      writeHeaders(output, encoder, streamId, ending.fields, Flag.EndStream);
      break;
    case "empty-data": {
      output.ensure(FRAME_HEADER_BYTES);
      const { bytes, length: at } = output;
      output.length = writeFrameHeader(bytes, at, 0, FrameType.Data, Flag.EndStream, streamId);
      break;
    }
  }
}

/** Writes HEADERS with the given fields. */
function writeHeaders(
  output: OutputBuffer,
  encoder: HpackEncoder,
  streamId: number,
  fields: HeaderFields,
  flags: number,
): void {
  output.ensure(FRAME_HEADER_BYTES + maxFieldsBytes(fields));
  const { bytes, length: at } = output;
  const end = encoder.writeFields(bytes, at + FRAME_HEADER_BYTES, fields);
  const length = end - at - FRAME_HEADER_BYTES;
  writeFrameHeader(bytes, at, length, FrameType.Headers, Flag.EndHeaders | flags, streamId);
  output.length = end;
}
