// The sending end of a Raft message stream, on a connection that the peer dialed. A new connection
// replaces the old one. Messages are encoded directly into the buffer that the next `flush` writes.
// Output that the kernel does not accept is queued in the socket, bounded by message count and
// size.

import type { Socket } from "node:net";
import { bufferPool } from "../../base/buffer-pool.ts";
import type { Counter } from "../../base/metrics.ts";
import type { Message } from "../../wire/generated/messages/raft.ts";
import { acquireOutputBuffer } from "../output-buffers.ts";
import { hexId } from "./compatibility.ts";
import { networkErrorText } from "./network-error.ts";
import type { PeerActivity } from "./peer-activity.ts";
import type { PeerContext } from "./peer-context.ts";
import { linkHeartbeat } from "./raft-message.ts";
import {
  type FrameOutput,
  newEncoder,
  type StreamEncoder,
  type StreamKind,
  streamNames,
} from "./stream-codecs.ts";

/** etcd's streamBufSize. */
const MAX_QUEUED_MESSAGES = 4096;
/** Keeps a stalled follower from exhausting the leader's memory. Raft resends dropped messages. */
const MAX_QUEUED_BYTES = 64 * 1024 * 1024;
/**
 * The number of keepalive messages ("link heartbeats") to send in each read timeout period. Two of
 * the three can be late without causing a timeout.
 */
export const HEARTBEATS_PER_TIMEOUT = 3;

interface StreamWriterDeps {
  readonly context: PeerContext;
  readonly kind: StreamKind;
  readonly peerId: bigint;
  readonly status: PeerActivity;
}

export class StreamWriter {
  readonly #deps: StreamWriterDeps;
  readonly #peerIdHex: string;
  readonly #logFields: Readonly<Record<string, string>>;
  readonly #sentBytes: Counter;
  #link: Link | null = null;

  constructor(deps: StreamWriterDeps) {
    const { context, kind, peerId } = deps;
    this.#deps = deps;
    this.#peerIdHex = hexId(peerId);
    this.#sentBytes = context.metrics.sentBytes.with(this.#peerIdHex);
    const ids = { "local-member-id": context.localId, "remote-peer-id": this.#peerIdHex };
    this.#logFields = { "stream-writer-type": streamNames[kind], ...ids };
    context.log.info("started stream writer with remote peer", ids);
  }

  get isAttached(): boolean {
    return this.#link !== null;
  }

  /** Starts writing to `socket`, on which the HTTP response head has already been sent. */
  attach(socket: Socket): void {
    const { context, kind, status } = this.#deps;
    const { log } = context;
    const hadConnection = this.#detach();
    this.#link = new Link(socket, context, newEncoder(kind), (error) => this.#onBroken(error));
    log.info("set message encoder", {
      from: context.localId,
      to: this.#peerIdHex,
      "stream-type": streamNames[kind],
    });
    status.activate();
    if (hadConnection)
      log.warn("closed TCP streaming connection with remote peer", this.#logFields);
    log.info("established TCP streaming connection with remote peer", this.#logFields);
  }

  /** Returns false when the queue is full. Call it only while attached. */
  send(message: Message): boolean {
    const link = this.#link!;
    if (link.isFull) return false;
    this.#sentBytes.add(link.encode(message));
    return true;
  }

  flush(): void {
    this.#link?.flush();
  }

  /**
   * Sends a keepalive message, or closes the connection if writes have stalled for the write
   * timeout. Called three times per read timeout.
   */
  tick(): void {
    const link = this.#link;
    if (link === null) return;
    const { timeouts } = this.#deps.context;
    const tickMs = timeouts.readMs / HEARTBEATS_PER_TIMEOUT;
    if (link.updateStuckTicks() * tickMs >= timeouts.writeMs) {
      this.#onBroken("i/o timeout");
      return;
    }
    if (!link.isFull) this.#sentBytes.add(link.encode(linkHeartbeat));
    link.flush();
  }

  stop(): void {
    const { log } = this.#deps.context;
    if (this.#detach()) {
      log.warn("closed TCP streaming connection with remote peer", this.#logFields);
    }
    log.info("stopped TCP streaming connection with remote peer", this.#logFields);
  }

  #onBroken(error: string): void {
    const { context, kind, peerId, status } = this.#deps;
    if (this.#link === null) return;
    this.#detach();
    status.deactivate(streamNames[kind], "write", error);
    context.log.warn("lost TCP streaming connection with remote peer", this.#logFields);
    context.metrics.sentFailures.with(this.#peerIdHex).add();
    context.local.onUnreachable(peerId);
  }

  /** Closes the current connection. Returns false if there was none. */
  #detach(): boolean {
    const link = this.#link;
    if (link === null) return false;
    this.#link = null;
    // `close` returns true if messages may have been lost, and Raft must then be told.
    if (link.close()) this.#deps.context.local.onUnreachable(this.#deps.peerId);
    return true;
  }
}

/** One attached connection. */
class Link {
  readonly #socket: Socket;
  readonly #encoder: StreamEncoder;
  readonly #output: ChunkedOutput;
  readonly #closeTimeoutMs: number;
  #stuckTicks = 0;
  #acceptedBytesAtLastTick = 0;
  #isClosed = false;

  constructor(
    socket: Socket,
    context: PeerContext,
    encoder: StreamEncoder,
    onBroken: (error: string) => void,
  ) {
    this.#socket = socket;
    this.#encoder = encoder;
    this.#output = new ChunkedOutput(socket);
    this.#closeTimeoutMs = context.timeouts.writeMs;
    // Disable the HTTP request timeouts. `tick` detects a peer that does not read.
    socket.setTimeout(0);
    socket.on("error", (error) => {
      if (!this.#isClosed) onBroken(networkErrorText(error, /* address */ ""));
    });
    socket.on("close", () => {
      if (!this.#isClosed) onBroken("EOF");
    });
  }

  get isFull(): boolean {
    const { unwrittenFrames, unwrittenBytes } = this.#output;
    return unwrittenFrames >= MAX_QUEUED_MESSAGES || unwrittenBytes > MAX_QUEUED_BYTES;
  }

  encode(message: Message): number {
    const size = this.#encoder.encode(message, this.#output);
    this.#output.endFrame();
    return size;
  }

  flush(): void {
    this.#output.flush();
  }

  /**
   * Call this once per tick. Returns the number of consecutive ticks in which pending output made
   * no progress.
   */
  updateStuckTicks(): number {
    const { unwrittenFrames, acceptedBytes } = this.#output;
    const isStuck = unwrittenFrames > 0 && acceptedBytes === this.#acceptedBytesAtLastTick;
    this.#stuckTicks = isStuck ? this.#stuckTicks + 1 : 0;
    this.#acceptedBytesAtLastTick = acceptedBytes;
    return this.#stuckTicks;
  }

  /** Closes the connection. Returns true if messages may have been lost. */
  close(): boolean {
    const socket = this.#socket;
    this.#isClosed = true;
    const isLossy = this.#output.unwrittenFrames > 0;
    // Flush first, because the last message of a stopping leader may be a leadership transfer.
    this.#output.flush();
    socket.end(LAST_CHUNK);
    socket.setTimeout(this.#closeTimeoutMs, () => socket.destroy());
    return isLossy;
  }
}

// The chunked body of an outgoing stream. All frames (encoded messages) since the last flush form
// one HTTP/1.1 chunk and one write.
//
//   | size in 8 hex digits, CR LF | frames … | CR LF |
//     └ filled in when the chunk is written
//
// The socket's backlog shows which writes are complete. A completion callback would cost a task in
// Node's tick queue for every message.

/** The part of a socket that this file needs. */
interface ChunkSink {
  write(bytes: Uint8Array): boolean;
  /** Bytes passed to `write` that the kernel has not accepted yet. */
  readonly writableLength: number;
}

const SIZE_DIGITS = 8;
const HEAD_BYTES = SIZE_DIGITS + 2;
const TAIL_BYTES = 2;
const CR = 13;
const LF = 10;
const HEX = Buffer.from("0123456789abcdef", "latin1");

const TAIL = Buffer.from("\r\n", "latin1");

const EMPTY = Buffer.alloc(0);

/** The end of a chunked body. */
const LAST_CHUNK: Uint8Array = Buffer.from("0\r\n\r\n", "latin1");

/** A write that the kernel has not accepted yet. It owns its buffer until then. */
interface PendingWrite {
  /** The offset in the stream at which the write ends. */
  readonly endOffset: number;
  readonly frameCount: number;
  readonly buffer: Uint8Array;
}

export class ChunkedOutput implements FrameOutput {
  bytes: Uint8Array = EMPTY;
  length = 0;
  readonly #sink: ChunkSink;
  /** Oldest first. */
  readonly #pendingWrites: PendingWrite[] = [];
  /** Total bytes passed to the socket. */
  #writtenBytes = 0;
  #queuedFrames = 0;
  #unflushedFrames = 0;

  constructor(sink: ChunkSink) {
    this.#sink = sink;
  }

  /** Frames that the kernel has not accepted yet. */
  get unwrittenFrames(): number {
    this.#releaseCompletedWrites();
    return this.#queuedFrames + this.#unflushedFrames;
  }

  /** Increases whenever a write completes. */
  get acceptedBytes(): number {
    return this.#writtenBytes - this.#sink.writableLength;
  }

  get unwrittenBytes(): number {
    return this.#sink.writableLength + Math.max(0, this.length - HEAD_BYTES);
  }

  /** Ensures space for `sizeBytes`, flushing earlier frames if necessary. */
  ensure(sizeBytes: number): void {
    if (this.length > 0) {
      if (this.length + sizeBytes + TAIL_BYTES <= this.bytes.length) return;
      this.flush();
    }
    this.#releaseCompletedWrites();
    this.bytes = acquireOutputBuffer(HEAD_BYTES + sizeBytes + TAIL_BYTES);
    this.length = HEAD_BYTES;
  }

  /** Writes the buffered bytes and then `data`, without copying it, and starts a new buffer. */
  appendZeroCopy(data: Uint8Array): void {
    const remainingBytes = this.bytes.length - this.length - TAIL_BYTES;
    this.#write(data);
    this.ensure(remainingBytes);
  }

  /** Marks the bytes up to `length` as a complete frame. */
  endFrame(): void {
    this.#unflushedFrames++;
  }

  flush(): void {
    if (this.length > 0) this.#write(EMPTY);
  }

  /** Writes the buffered bytes, followed by `data`, as one chunk. */
  #write(data: Uint8Array): void {
    const { bytes, length } = this;
    this.bytes = EMPTY;
    this.length = 0;
    const frameCount = this.#unflushedFrames;
    this.#unflushedFrames = 0;
    let size = length - HEAD_BYTES + data.length;
    for (let at = SIZE_DIGITS - 1; at >= 0; at--) {
      bytes[at] = HEX[size & 15]!;
      size >>>= 4;
    }
    bytes[SIZE_DIGITS] = CR;
    bytes[SIZE_DIGITS + 1] = LF;
    if (data.length === 0) {
      bytes[length] = CR;
      bytes[length + 1] = LF;
      this.#sink.write(bytes.subarray(0, length + TAIL_BYTES));
    } else {
      this.#sink.write(bytes.subarray(0, length));
      this.#sink.write(data);
      this.#sink.write(TAIL);
    }
    this.#writtenBytes += length + data.length + TAIL_BYTES;
    if (this.#sink.writableLength === 0) {
      bufferPool.release(bytes);
      return;
    }
    this.#queuedFrames += frameCount;
    this.#pendingWrites.push({ endOffset: this.#writtenBytes, frameCount, buffer: bytes });
  }

  #releaseCompletedWrites(): void {
    const writes = this.#pendingWrites;
    while (writes.length > 0 && writes[0]!.endOffset <= this.acceptedBytes) {
      const { frameCount, buffer } = writes.shift()!;
      this.#queuedFrames -= frameCount;
      bufferPool.release(buffer);
    }
  }
}
