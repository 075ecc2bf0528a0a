// The sending half of a connection. Messages take one of three ways to the wire:
//
//   direct  the message fits the windows, a frame and the socket: it is encoded in place, with
//           HEADERS and trailers in one go: | 9 | 88 bf | 9 | 0 length | message … | 9 | be |
//   queued  it does not fit, or earlier data of the stream waits: it gets a buffer of its own, and
//           `SendQueue` sends it frame by frame as windows allow, with the streams taking turns
//   fed     it is too large to be built at once: `PartSender` sends it part by part
//
// Header blocks are encoded when written, as HPACK requires.

import { writeUint32 } from "../../base/big-endian.ts";
import { assert } from "../../base/assert.ts";
import { SLICE_MS } from "../../io/job-queue.ts";
import type { ResponseSource } from "../../wire/rpc.ts";
import { QUEUED_BYTES_SOFT_MAX, QUEUED_OVERHEAD_BYTES } from "../limits.ts";
import {Flag, FRAME_HEADER_BYTES, FRAME_PAYLOAD_BYTES, FrameType, WINDOW_BYTES_DEFAULT, WINDOW_BYTES_MAX, writeControlFrame, writeFrameHeader} from "./frames.ts";
import { fieldsBytesMax, GRPC_BLOCK_BYTES_MAX, HpackEncoder } from "./hpack/encoder.ts";
import { type Flushable, type Outbox, REST_MS, type Resting } from "./outbox.ts";
import type { OutputBuffer } from "./output-buffer.ts";
import type { ResponseFeeder, ResponseScheduler } from "./response-scheduler.ts";
import type { Ending, HeaderFields, Http2Stream } from "./stream.ts";

export interface SenderOwner {
  /** Called when END_STREAM of `stream` was written. */
  onSent(stream: Http2Stream): void;
}

export class Http2Sender {
  /** The peer's SETTINGS_INITIAL_WINDOW_SIZE. */
  peerWindowBytes: number = WINDOW_BYTES_DEFAULT;
  /** Holds the bytes of the last `reserve`. */
  buffer: Uint8Array;
  readonly #owner: SenderOwner;
  readonly #frames: FrameWriter;
  readonly #queue: SendQueue;
  readonly #feed: PartSender;
  #reservedFor: Http2Stream | null = null;
  #reservedBytes = 0;
  #isDirect = false;
  /** Streams to end when all input was handled. */
  readonly #ending: Http2Stream[] = [];

  constructor(
    owner: SenderOwner,
    output: OutputBuffer,
    outbox: Outbox,
    responses: ResponseScheduler,
  ) {
    const goOn = (stream: Http2Stream): void => this.#goOn(stream);
    this.#owner = owner;
    this.#frames = new FrameWriter(output, outbox);
    this.#queue = new SendQueue(this.#frames, outbox, goOn);
    this.#feed = new PartSender(this.#frames, this.#queue, responses, goOn);
    this.buffer = output.bytes;
  }

  get encoder(): HpackEncoder {
    return this.#frames.encoder;
  }

  /** Messages and statuses sent: they show that the peer's frames are not a mere flood. */
  get responseCount(): number {
    return this.#frames.responseCount;
  }

  /** HEADERS and DATA frames sent. */
  get sentCount(): number {
    return this.#frames.sentCount;
  }

  /** True when the send queue is above its soft limit; new streams are refused until it drains. */
  get isOverloaded(): boolean {
    return this.#queue.isOverloaded;
  }

  /** Reserves room for one DATA payload in `buffer`. Fill and commit it before any other call. */
  reserve(stream: Http2Stream, payloadBytes: number): number {
    this.#reservedFor = stream;
    this.#reservedBytes = payloadBytes;
    this.#isDirect = !stream.isQueued && this.#frames.fits(stream, payloadBytes);
    if (!this.#isDirect) {
      this.buffer = Buffer.allocUnsafeSlow(payloadBytes);
      return 0;
    }
    const at = this.#frames.reserveData(stream, payloadBytes);
    this.buffer = this.#frames.output.bytes;
    return at;
  }

  /** Scratch space for a response that will be discarded. */
  reserveNothing(payloadBytes: number): number {
    this.#reservedFor = null;
    this.buffer = Buffer.allocUnsafe(payloadBytes);
    return 0;
  }

  /**
   * Sends what was reserved, after the head of a gRPC answer if that was not sent yet, followed by
   * `ending`.
   */
  commit(stream: Http2Stream, ending: Ending | null): void {
    assert(this.#reservedFor === stream, "message committed for a stream that has reserved none");
    this.#reservedFor = null;
    const frames = this.#frames;
    if (!this.#isDirect) {
      const message = this.buffer;
      // Otherwise an idle connection would keep its last large message in memory.
      this.buffer = frames.output.bytes;
      this.#enqueue(stream, message, ending);
      return;
    }
    frames.commitData(stream, this.#reservedBytes);
    if (ending === null) frames.touch();
    else {
      this.#putEnding(stream, ending);
      frames.answered();
    }
  }

  /** Sends HEADERS with the given fields. `commit` writes a gRPC head itself. */
  sendHead(stream: Http2Stream, fields: HeaderFields): void {
    this.#frames.writeHead(stream, fields);
  }

  /** Queues `bytes`, which must not change afterwards. */
  sendData(stream: Http2Stream, bytes: Uint8Array): void {
    this.#enqueue(stream, bytes, null);
  }

  /** Queues all pieces, like `sendData`; each is released when it is sent. */
  sendPieces(stream: Http2Stream, pieces: readonly Uint8Array[], ending: Ending | null): void {
    for (const piece of pieces) this.#queue.add(stream, piece);
    stream.ending = ending;
    this.#queue.pump();
  }

  /** Sends `prefix` and then what `source` produces; see response-scheduler.ts. */
  sendFrom(
    stream: Http2Stream,
    prefix: Uint8Array,
    sizeBytes: number,
    source: ResponseSource,
    ending: Ending,
  ): void {
    this.#queue.add(stream, prefix);
    stream.ending = ending;
    this.#feed.begin(stream, source, sizeBytes);
    this.#queue.pump();
  }

  /**
   * Ends the stream after its queued data. While input is handled, the ending waits until all of it
   * was read: clients that make one request per stream send END_STREAM and RST_STREAM together, and
   * then need no ending.
   */
  end(stream: Http2Stream, ending: Ending): void {
    if (stream.isQueued) {
      stream.ending = ending;
    } else if (this.#frames.isCorked) {
      stream.ending = ending;
      this.#ending.push(stream);
    } else {
      this.#putEnding(stream, ending);
      this.#frames.touch();
    }
  }

  /** Holds output back while input is handled. */
  cork(): void {
    this.#frames.isCorked = true;
  }

  /** Continues after input has been handled. */
  uncork(): void {
    const ending = this.#ending;
    for (let i = 0; i < ending.length; i++) {
      const stream = ending[i]!;
      if (stream.ending !== null) this.#putEnding(stream, stream.ending);
    }
    ending.length = 0;
    this.#frames.isCorked = false;
  }

  /** Sends a control frame with a short payload. */
  sendFrame(type: number, flags: number, streamId: number, payload: Uint8Array): void {
    this.#frames.writeControl(type, flags, streamId, payload);
  }

  sendPingAck(payload: Uint8Array, nowMs: number): void {
    this.#frames.acks.onPing(payload, this.#frames.sentCount, this.#isHeldBack(), nowMs);
  }

  /** Sends a frame whose payload is one number: RST_STREAM, WINDOW_UPDATE. */
  sendNumber(type: number, streamId: number, value: number): void {
    this.#frames.writeNumber(type, streamId, value);
  }

  /** Returns false when the window would pass 2^31-1. */
  addWindow(bytes: number): boolean {
    if (!this.#frames.addWindow(bytes)) return false;
    this.#queue.pump();
    return true;
  }

  /** Continues with all streams after `peerWindowBytes` has grown. */
  onPeerWindowGrown(): void {
    this.#queue.openAll();
  }

  addStreamWindow(stream: Http2Stream, bytes: number): boolean {
    if (!this.#frames.addStreamWindow(stream, bytes)) return false;
    if (stream.isQueued || stream.unsentResponse !== null) {
      this.#queue.enqueue(stream);
      this.#queue.pump();
    }
    return true;
  }

  /** Sends queued data after the socket has taken some. */
  pump(): void {
    this.#queue.pump();
  }

  /** Discards the unsent data of a stream that is being closed. */
  drop(stream: Http2Stream): void {
    this.#queue.drop(stream);
    this.#feed.end(stream);
    stream.ending = null;
  }

  /** Runs `task` once at most `belowBytes` of the stream are queued, but not inside the caller. */
  whenDrained(stream: Http2Stream, belowBytes: number, task: () => void): void {
    this.#queue.whenDrained(stream, belowBytes, task);
  }

  /**
   * Lets acknowledgements wait for a response in progress, unless data waits for the client's
   * windows, which grow by what the pings measure. `isPartial`: more of the same read may follow at
   * once, and the output of all of it is to leave together.
   */
  flushAfterInput(isResponseDue: boolean, isPartial: boolean): void {
    const { acks, output } = this.#frames;
    if (isResponseDue && !this.#isHeldBack() && acks.isAlone) acks.waitForResponse();
    else if (!isPartial) this.flush();
    else if (output.length > 0) this.#frames.answered();
  }

  flush(): void {
    this.#frames.flush();
  }

  /** Releases all memory, because the connection is gone. */
  close(): void {
    this.#feed.close();
  }

  #isHeldBack(): boolean {
    return !this.#queue.isEmpty || !this.#feed.isEmpty;
  }

  #enqueue(stream: Http2Stream, bytes: Uint8Array, ending: Ending | null): void {
    this.#queue.add(stream, bytes);
    stream.ending = ending;
    this.#queue.pump();
  }

  /** Continues with a stream that has nothing queued: with its large response, or its ending. */
  #goOn(stream: Http2Stream): void {
    if (stream.unsentResponse !== null) this.#feed.want(stream);
    else if (stream.ending !== null) this.#putEnding(stream, stream.ending);
  }

  #putEnding(stream: Http2Stream, ending: Ending): void {
    this.#frames.writeEnding(stream, ending);
    stream.ending = null;
    this.#owner.onSent(stream);
  }
}

// Writes frames into the output of a connection and counts DATA against both send windows. It also
// decides when the output leaves: at the end of the input that caused it, with the next response,
// or at the end of the turn (`Outbox`).

/** Room for HEADERS, the header of DATA, and trailers. */
const DIRECT_OVERHEAD_BYTES = 3 * FRAME_HEADER_BYTES + 2 * GRPC_BLOCK_BYTES_MAX;

class FrameWriter implements Flushable {
  readonly output: OutputBuffer;
  readonly encoder: HpackEncoder = new HpackEncoder();
  readonly acks: PingAcks;
  /** True while input is being handled: the flush follows at its end. */
  isCorked = false;
  isListed = false;
  isDelayed = false;
  /** The send window of the connection. */
  windowBytes: number = WINDOW_BYTES_DEFAULT;
  /** Messages and statuses sent: they show that the peer's frames are not a mere flood. */
  responseCount = 0;
  /** HEADERS and DATA frames sent. */
  sentCount = 0;
  readonly #outbox: Outbox;

  constructor(output: OutputBuffer, outbox: Outbox) {
    this.output = output;
    this.#outbox = outbox;
    this.acks = new PingAcks(output, outbox, this);
  }

  /** Returns false when the window would pass 2^31-1. */
  addWindow(bytes: number): boolean {
    this.windowBytes += bytes;
    return this.windowBytes <= WINDOW_BYTES_MAX;
  }

  addStreamWindow(stream: Http2Stream, bytes: number): boolean {
    stream.windowChange += bytes;
    return stream.sendWindowBytes <= WINDOW_BYTES_MAX;
  }

  /** Reports whether one DATA frame can take the whole payload now. */
  fits(stream: Http2Stream, payloadBytes: number): boolean {
    return (
      payloadBytes <= stream.sendWindowBytes &&
      payloadBytes <= this.windowBytes &&
      payloadBytes <= FRAME_PAYLOAD_BYTES &&
      !this.output.isBacklogged
    );
  }

  /** Returns where in `output.bytes` the payload of the stream's next DATA frame must begin. */
  reserveData(stream: Http2Stream, payloadBytes: number): number {
    const output = this.output;
    output.ensure(payloadBytes + DIRECT_OVERHEAD_BYTES);
    const dataAt = output.length + FRAME_HEADER_BYTES;
    if (stream.headSent) return dataAt;
    return dataAt + FRAME_HEADER_BYTES + this.encoder.grpcHeadBytes;
  }

  /** Writes the headers around a payload that lies where `reserveData` said. */
  commitData(stream: Http2Stream, payloadBytes: number): void {
    const output = this.output;
    if (!stream.headSent) this.#putGrpcHead(stream);
    const at = output.length;
    writeFrameHeader(output.bytes, at, payloadBytes, FrameType.Data, 0, stream.id);
    output.length = at + FRAME_HEADER_BYTES + payloadBytes;
    this.#countData(stream, payloadBytes);
    this.responseCount++;
  }

  /** Copies `length` bytes into a DATA frame; the caller has checked windows and frame size. */
  writeData(stream: Http2Stream, from: Uint8Array, start: number, length: number): void {
    const output = this.output;
    output.ensure(FRAME_HEADER_BYTES + length);
    const { bytes } = output;
    const at = writeFrameHeader(bytes, output.length, length, FrameType.Data, 0, stream.id);
    bytes.set(from.subarray(start, start + length), at);
    output.length = at + length;
    this.#countData(stream, length);
  }

  /** Writes as much as the windows allow, in frames that fill the buffers. Returns the size. */
  writeLargeData(stream: Http2Stream, part: Uint8Array): number {
    const { output } = this;
    let sent = 0;
    for (;;) {
      const windowBytes = Math.min(this.windowBytes, stream.sendWindowBytes, FRAME_PAYLOAD_BYTES);
      let length = Math.min(part.length - sent, windowBytes);
      if (length <= 0) break;
      const room = output.bytes.length - output.length - FRAME_HEADER_BYTES;
      if (room >= FRAME_PAYLOAD_BYTES / 2) length = Math.min(length, room);
      this.writeData(stream, part, sent, length);
      sent += length;
    }
    this.responseCount++;
    return sent;
  }

  /** Writes the HEADERS of a gRPC response. */
  writeGrpcHead(stream: Http2Stream): void {
    this.output.ensure(DIRECT_OVERHEAD_BYTES);
    this.#putGrpcHead(stream);
    this.touch();
  }

  writeHead(stream: Http2Stream, fields: HeaderFields): void {
    stream.headSent = true;
    writeHeaders(this.output, this.encoder, stream.id, fields, 0);
    this.touch();
  }

  writeEnding(stream: Http2Stream, ending: Ending): void {
    if (ending.kind === "fields") {
      stream.headSent = true;
      this.responseCount++;
    }
    writeEnding(this.output, this.encoder, stream.id, ending);
    this.sentCount++;
  }

  /** Writes a control frame with a short payload. */
  writeControl(type: number, flags: number, streamId: number, payload: Uint8Array): void {
    writeControlFrame(this.output, type, flags, streamId, payload);
    this.touch();
  }

  /** Writes a frame whose payload is one number: RST_STREAM, WINDOW_UPDATE. */
  writeNumber(type: number, streamId: number, value: number): void {
    const output = this.output;
    output.ensure(FRAME_HEADER_BYTES + 4);
    const at = writeFrameHeader(output.bytes, output.length, 4, type, 0, streamId);
    output.length = writeUint32(output.bytes, at, value);
    this.touch();
  }

  /** Schedules a flush, unless one follows anyway. */
  touch(): void {
    if (!this.isCorked && !this.isListed) this.#outbox.add(this);
  }

  /** Schedules a flush after a complete response; see `Outbox`. */
  answered(): void {
    if (!this.isCorked) this.#outbox.answered(this);
  }

  flush(): void {
    this.acks.unsentBytes = 0;
    this.output.flush();
  }

  #putGrpcHead(stream: Http2Stream): void {
    stream.headSent = true;
    const { encoder, output } = this;
    const at = output.length;
    const length = encoder.grpcHeadBytes;
    writeFrameHeader(output.bytes, at, length, FrameType.Headers, Flag.EndHeaders, stream.id);
    output.length = encoder.writeGrpcHead(output.bytes, at + FRAME_HEADER_BYTES);
  }

  #countData(stream: Http2Stream, bytes: number): void {
    this.windowBytes -= bytes;
    stream.windowChange -= bytes;
    this.sentCount++;
  }
}

// Decides when pings are acknowledged. gRPC clients measure the link: after a response they send a
// ping, and after its acknowledgement the next one follows the next response. Each costs both sides
// frames, and often a write and a wake-up. It tells the client nothing while responses are small,
// because the client wants to know whether more than its window could be in flight.
//
//   ping ─► a measurement soon after the last one, little was sent since, and no data waits?
//            │ no                  │ yes
//            ▼                     ▼
//          output              rests, 20 ms at most, or until data waits ─► output
//
// From the output it leaves with the next response; see `Outbox.addDelayed`. (Measured, put by 100
// clients: a fifth of our writes and of the client's reads less, 7 % less CPU of both together.)

/**
 * Sending this much since the last acknowledgement is no longer little: a quarter of the usual
 * window.
 */
const LITTLE_BYTES = 16 * 1024;
/** A client measures with one ping at a time; beyond this number they are acknowledged at once. */
const RESTING_MAX = 4;

class PingAcks implements Resting {
  /** Bytes of acknowledgements in the output. */
  unsentBytes = 0;
  readonly #output: OutputBuffer;
  readonly #outbox: Outbox;
  readonly #owner: Flushable;
  #resting: Uint8Array[] = [];
  #lastPingMs = Number.NEGATIVE_INFINITY;
  /** The value of `sentCount` at the last ping. */
  #sentCount = 0;
  #sentBytes = 0;

  /** `owner` flushes `output`. */
  constructor(output: OutputBuffer, outbox: Outbox, owner: Flushable) {
    this.#output = output;
    this.#outbox = outbox;
    this.#owner = owner;
  }

  /** True when the output contains nothing but acknowledgements. */
  get isAlone(): boolean {
    return this.#output.length === this.unsentBytes;
  }

  /** Lets the output wait for a response in progress. */
  waitForResponse(): void {
    if (this.unsentBytes > 0) this.#outbox.addDelayed(this.#owner);
  }

  /**
   * `sentCount` grows with everything sent on streams; `isHeldBack` means that data waits for
   * windows.
   */
  onPing(payload: Uint8Array, sentCount: number, isHeldBack: boolean, nowMs: number): void {
    const sentBytes = this.#output.writtenBytes + this.#output.length;
    const isMeasurement = sentCount !== this.#sentCount;
    const isLittle = sentBytes - this.#sentBytes < LITTLE_BYTES;
    // Otherwise no response would come in time, and the timers would cost two more wake-ups.
    const isSoon = nowMs - this.#lastPingMs < REST_MS;
    this.#lastPingMs = nowMs;
    this.#sentCount = sentCount;
    this.#sentBytes = sentBytes;
    const mayRest = isMeasurement && isSoon && isLittle && !isHeldBack;
    if (mayRest && this.#resting.length < RESTING_MAX) {
      this.#resting.push(payload.slice());
      if (this.#resting.length === 1) this.#outbox.rest(this);
    } else {
      this.release();
      this.#put(payload);
    }
  }

  /**
   * Moves resting acknowledgements into the output, in order, for instance because the windows must
   * grow.
   */
  release(): void {
    if (this.#resting.length === 0) return;
    for (const payload of this.#resting) this.#put(payload);
    this.#resting = [];
  }

  onRested(): void {
    if (this.#resting.length === 0) return;
    this.release();
    this.waitForResponse();
  }

  #put(payload: Uint8Array): void {
    writeControlFrame(this.#output, FrameType.Ping, Flag.Ack, 0, payload);
    this.unsentBytes += FRAME_HEADER_BYTES + payload.length;
  }
}

const LAST = Flag.EndHeaders | Flag.EndStream;

/** Writes END_STREAM with the trailers, if any. */
function writeEnding(
  output: OutputBuffer,
  encoder: HpackEncoder,
  streamId: number,
  ending: Ending,
): void {
  switch (ending.kind) {
    case "grpc-ok": {
      output.ensure(FRAME_HEADER_BYTES + GRPC_BLOCK_BYTES_MAX);
      const { bytes, length: at } = output;
      const end = encoder.writeGrpcOk(bytes, at + FRAME_HEADER_BYTES);
      writeFrameHeader(bytes, at, end - at - FRAME_HEADER_BYTES, FrameType.Headers, LAST, streamId);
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
  output.ensure(FRAME_HEADER_BYTES + fieldsBytesMax(fields));
  const { bytes, length: at } = output;
  const end = encoder.writeFields(bytes, at + FRAME_HEADER_BYTES, fields);
  const length = end - at - FRAME_HEADER_BYTES;
  writeFrameHeader(bytes, at, length, FrameType.Headers, Flag.EndHeaders | flags, streamId);
  output.length = end;
}

// Data that waits for a window or for the socket. The streams of a connection take turns: the first
// one sends one frame and goes to the end, as long as the windows and the socket have room.
// A stream whose own window is shut waits in a second queue. After a slice of time the others go on
// in a later turn, in turn with other long work.

class SendQueue {
  readonly #frames: FrameWriter;
  readonly #outbox: Outbox;
  readonly #onEmpty: (stream: Http2Stream) => void;
  readonly #ready = new StreamQueue();
  /** Streams that wait for their own windows. */
  readonly #shut = new StreamQueue();
  /** What the queued data of all streams costs. */
  #heldBytes = 0;
  /** True inside `pump`, and while the rest of its work waits for a later turn. */
  #isPumping = false;

  /** Calls `onEmpty` when it is a stream's turn and it has nothing queued (any more). */
  constructor(frames: FrameWriter, outbox: Outbox, onEmpty: (stream: Http2Stream) => void) {
    this.#frames = frames;
    this.#outbox = outbox;
    this.#onEmpty = onEmpty;
  }

  get isEmpty(): boolean {
    return this.#heldBytes === 0;
  }

  /** True above the soft limit; new streams are refused until the queue drains. */
  get isOverloaded(): boolean {
    return this.#heldBytes > QUEUED_BYTES_SOFT_MAX;
  }

  /** Queues `bytes`, which must not change afterwards, until the next `pump`. */
  add(stream: Http2Stream, bytes: Uint8Array): void {
    this.#charge(stream, bytes.length + QUEUED_OVERHEAD_BYTES);
    // The windows must grow, and clients enlarge them by what their pings measure.
    this.#frames.acks.release();
    if (!stream.headSent) this.#frames.writeGrpcHead(stream);
    const backlog = backlogOf(stream);
    const data: QueuedData = { bytes, offset: 0, next: null };
    if (backlog.last === null) backlog.first = data;
    else backlog.last.next = data;
    backlog.last = data;
    backlog.sizeBytes += bytes.length;
    this.enqueue(stream);
  }

  /** Puts a stream that can send at the end of the queue. */
  enqueue(stream: Http2Stream): void {
    const backlog = backlogOf(stream);
    if (backlog.isWaiting) {
      if (!backlog.isShut) return;
      backlog.leave();
    }
    backlog.isShut = false;
    this.#ready.add(backlog);
  }

  /** Lets a stream wait until its own window opens. */
  shut(stream: Http2Stream): void {
    const backlog = backlogOf(stream);
    backlog.leave();
    backlog.isShut = true;
    this.#shut.add(backlog);
  }

  /** The windows of all streams have grown. */
  openAll(): void {
    this.#ready.append(this.#shut);
    this.pump();
  }

  /** Sends queued data until a window or the socket is full. */
  pump(): void {
    if (this.#isPumping) return;
    this.#isPumping = true;
    const { clock } = this.#outbox;
    let untilMs = 0;
    while (this.#frames.windowBytes > 0 && !this.#frames.output.isBacklogged) {
      const backlog = this.#ready.takeFirst();
      if (backlog === null) break;
      untilMs ||= clock.monotonicMs() + SLICE_MS;
      this.#sendSome(backlog.stream, backlog);
      if (clock.monotonicMs() >= untilMs) {
        clock.jobs.clients.take(this.#goOn);
        return;
      }
    }
    this.#isPumping = false;
  }

  readonly #goOn = (): void => {
    this.#isPumping = false;
    this.pump();
  };

  /** Discards the data of a stream that is being closed. */
  drop(stream: Http2Stream): void {
    const { backlog } = stream;
    if (backlog === null) return;
    for (let data = backlog.first; data !== null; data = data.next) {
      this.#charge(stream, -data.bytes.length - QUEUED_OVERHEAD_BYTES);
    }
    backlog.leave();
    backlog.first = null;
    backlog.last = null;
    backlog.sizeBytes = 0;
    backlog.drainedTask = null;
  }

  /** Runs `task` once at most `belowBytes` are queued, but not inside the caller. */
  whenDrained(stream: Http2Stream, belowBytes: number, task: () => void): void {
    const backlog = backlogOf(stream);
    backlog.drainedBelowBytes = belowBytes;
    backlog.drainedTask = task;
    this.#checkDrained(backlog);
  }

  /** Sends one frame of the stream. */
  #sendSome(stream: Http2Stream, backlog: Backlog): void {
    const data = backlog.first;
    if (data === null) {
      this.#onEmpty(stream);
      return;
    }
    const length = Math.min(
      data.bytes.length - data.offset,
      FRAME_PAYLOAD_BYTES,
      this.#frames.windowBytes,
      stream.sendWindowBytes,
    );
    if (length <= 0 && data.bytes.length > 0) {
      this.shut(stream);
      return;
    }
    this.#frames.writeData(stream, data.bytes, data.offset, length);
    data.offset += length;
    backlog.sizeBytes -= length;
    if (data.offset === data.bytes.length) {
      this.#frames.responseCount++;
      this.#charge(stream, -data.bytes.length - QUEUED_OVERHEAD_BYTES);
      backlog.first = data.next;
      if (data.next === null) backlog.last = null;
    }
    this.#frames.touch();
    if (backlog.first !== null) this.enqueue(stream);
    else this.#onEmpty(stream);
    this.#checkDrained(backlog);
  }

  #charge(stream: Http2Stream, bytes: number): void {
    this.#heldBytes += bytes;
    stream.charge(bytes);
  }

  /** The tasks take turns, because one frame of a client can drain thousands of streams. */
  #checkDrained(backlog: Backlog): void {
    if (!isDrained(backlog)) return;
    this.#outbox.clock.jobs.clients.take(() => {
      const task = backlog.drainedTask;
      if (!isDrained(backlog)) return;
      backlog.drainedTask = null;
      task!();
    });
  }
}

function isDrained({ drainedTask, sizeBytes, drainedBelowBytes }: Backlog): boolean {
  return drainedTask !== null && sizeBytes <= drainedBelowBytes;
}

function backlogOf(stream: Http2Stream): Backlog {
  return (stream.backlog ??= new Backlog(stream));
}

// The queued data of a stream, and queues of streams that wait. A queue is a ring with one fixed
// member, so a stream leaves its queue, and a whole queue joins another one, in a few steps: a
// client may have 65,536 streams wait, and change all their windows with one frame.
//
//   ┌─► queue ◄─► stream 7 ◄─► stream 3 ◄─► stream 9 ◄─┐
//   └─────────────────────────────────────────────────┘

interface QueuedData {
  readonly bytes: Uint8Array;
  offset: number;
  next: QueuedData | null;
}

class Place {
  previous: Place = this;
  next: Place = this;

  get isWaiting(): boolean {
    return this.next !== this;
  }

  leave(): void {
    this.previous.next = this.next;
    this.next.previous = this.previous;
    this.previous = this.next = this;
  }
}

/** The queued data of one stream. Most streams never have any, and so no such object. */
export class Backlog extends Place {
  readonly stream: Http2Stream;
  first: QueuedData | null = null;
  last: QueuedData | null = null;
  sizeBytes = 0;
  /** The stream waits for its own window; after a change of SETTINGS possibly no more. */
  isShut = false;
  drainedBelowBytes = 0;
  drainedTask: (() => void) | null = null;

  constructor(stream: Http2Stream) {
    super();
    this.stream = stream;
  }
}

class StreamQueue extends Place {
  add(one: Backlog): void {
    one.previous = this.previous;
    one.next = this;
    this.previous.next = one;
    this.previous = one;
  }

  takeFirst(): Backlog | null {
    if (!this.isWaiting) return null;
    const first = this.next as Backlog;
    first.leave();
    return first;
  }

  /** Moves all streams of `other` to the end of this queue. */
  append(other: StreamQueue): void {
    if (!other.isWaiting) return;
    const { next: first, previous: last } = other;
    other.next = other.previous = other;
    first.previous = this.previous;
    this.previous.next = first;
    last.next = this;
    this.previous = last;
  }
}

// Memory of the large responses of one connection: bytes written to its socket and not yet taken by
// the kernel. Streams that would add too much wait here.

class ResponseAccount {
  readonly #responses: ResponseScheduler;
  readonly #output: OutputBuffer;
  readonly #unblock: (streams: readonly Http2Stream[]) => void;
  readonly #blocked: Http2Stream[] = [];
  /** Large responses in progress. */
  count = 0;
  #chargedBytes = 0;
  #isOver = false;

  constructor(
    responses: ResponseScheduler,
    output: OutputBuffer,
    unblock: (streams: readonly Http2Stream[]) => void,
  ) {
    this.#responses = responses;
    this.#output = output;
    this.#unblock = unblock;
  }

  begin(stream: Http2Stream): void {
    this.#responses.begin(stream);
    if (this.count++ === 0) this.#output.onTaken = this.#onTaken;
  }

  end(stream: Http2Stream): void {
    this.#responses.end(stream);
    this.count--;
    this.settle();
  }

  /** Reports whether the socket's backlog is too large. If it is, `unblock` is called later. */
  isBlocked(stream: Http2Stream): boolean {
    if (this.#output.pendingBytes <= this.#responses.backlogBytes) return false;
    this.#blocked.push(stream);
    return true;
  }

  /** Updates the account after every change of the socket's backlog. */
  settle(): void {
    if (this.#isOver) return;
    const isConcerned = this.count > 0 || this.#chargedBytes > 0;
    const bytes = isConcerned ? this.#output.pendingBytes : 0;
    if (this.count === 0 && bytes === 0) this.#output.onTaken = undefined;
    const change = bytes - this.#chargedBytes;
    this.#chargedBytes = bytes;
    if (change !== 0) this.#responses.charge(change);
  }

  /** Releases everything, because the connection is gone. */
  close(): void {
    this.#isOver = true;
    this.#responses.charge(-this.#chargedBytes);
    this.#chargedBytes = 0;
  }

  readonly #onTaken = (): void => {
    if (this.#isOver) return;
    this.settle();
    if (this.#blocked.length === 0) return;
    if (this.#output.pendingBytes <= this.#responses.backlogBytes) {
      this.#unblock(this.#blocked.splice(0));
    }
  };
}

// Sends the large responses of one connection part by part, whenever response-scheduler.ts gives it
// a turn and windows and socket have room.

/** The rest of a large response, which `source` produces as it is sent. */
export interface UnsentResponse {
  readonly source: ResponseSource;
  leftBytes: number;
}

class PartSender implements ResponseFeeder {
  readonly #frames: FrameWriter;
  readonly #queue: SendQueue;
  readonly #responses: ResponseScheduler;
  readonly #account: ResponseAccount;
  readonly #onComplete: (stream: Http2Stream) => void;

  /** Calls `onComplete` when all of a response has been written: the stream can end. */
  constructor(
    frames: FrameWriter,
    queue: SendQueue,
    responses: ResponseScheduler,
    onComplete: (stream: Http2Stream) => void,
  ) {
    this.#frames = frames;
    this.#queue = queue;
    this.#responses = responses;
    this.#onComplete = onComplete;
    this.#account = new ResponseAccount(responses, frames.output, (streams) => {
      for (const stream of streams) queue.enqueue(stream);
      queue.pump();
    });
  }

  get isEmpty(): boolean {
    return this.#account.count === 0;
  }

  begin(stream: Http2Stream, source: ResponseSource, sizeBytes: number): void {
    stream.unsentResponse = { source, leftBytes: sizeBytes };
    this.#account.begin(stream);
  }

  /** Asks for a turn, unless the socket has too much; then the stream is queued later. */
  want(stream: Http2Stream): void {
    if (!this.#account.isBlocked(stream)) this.#responses.want(this, stream);
  }

  feed(stream: Http2Stream, maxBytes: number): number {
    const response = stream.unsentResponse;
    if (response === null || this.#account.isBlocked(stream)) return -1;
    if (stream.sendWindowBytes <= 0) {
      this.#queue.shut(stream);
      return -1;
    }
    const frames = this.#frames;
    if (frames.windowBytes <= 0) {
      this.#queue.enqueue(stream);
      return -1;
    }
    const windowBytes = Math.min(frames.windowBytes, stream.sendWindowBytes);
    const wanted = Math.min(maxBytes, Math.max(windowBytes, FRAME_PAYLOAD_BYTES));
    const part = response.source.next(wanted);
    // It could not be made, and the stream was reset.
    if (stream.unsentResponse === null) return -1;
    if (part.length === 0 && response.source.whenReady !== undefined) {
      response.source.whenReady(() => this.#responses.want(this, stream));
      return 0;
    }
    response.leftBytes -= part.length;
    const { leftBytes } = response;
    assert(leftBytes >= 0, "source of a large response produced too much: bytes left", leftBytes);
    const sent = frames.writeLargeData(stream, part);
    if (leftBytes === 0) this.end(stream);
    if (sent < part.length) this.#queue.add(stream, part.slice(sent));
    else if (leftBytes > 0) this.#queue.enqueue(stream);
    else this.#onComplete(stream);
    frames.flush();
    this.#account.settle();
    this.#queue.pump();
    return part.length;
  }

  /** Ends the stream's large response, if it has one, complete or not. */
  end(stream: Http2Stream): void {
    const response = stream.unsentResponse;
    if (response === null) return;
    response.source.close();
    stream.unsentResponse = null;
    this.#account.end(stream);
  }

  /** Releases all memory, because the connection is gone. */
  close(): void {
    this.#account.close();
  }
}
