// The sending half of a connection. Messages take one of three ways to the wire:
//
//   direct  the message fits the windows, a frame and the socket: it is encoded in place, with
//           HEADERS and trailers in one go: | 9 | 88 bf | 9 | 0 length | message … | 9 | be |
//   queued  it does not fit, or earlier data of the stream waits: it gets a buffer of its own, and
//           `SendQueue` sends it frame by frame as windows allow, with the streams taking turns
//   fed     it is too large to be built at once: `PartSender` sends it part by part
//
// Header blocks are encoded when written, as HPACK requires.

import { assert } from "../../base/assert.ts";
import type { ResponseSource } from "../../wire/rpc.ts";
import { FrameWriter } from "./frame-writer.ts";
import { WINDOW_BYTES_DEFAULT } from "./frames.ts";
import type { HpackEncoder } from "./hpack-encoder.ts";
import type { Outbox } from "./outbox.ts";
import type { OutputBuffer } from "./output-buffer.ts";
import { PartSender } from "./part-sender.ts";
import type { ResponseScheduler } from "./response-scheduler.ts";
import { SendQueue } from "./send-queue.ts";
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
  sendChunks(stream: Http2Stream, pieces: readonly Uint8Array[], ending: Ending | null): void {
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
