// Sends a MsgSnap with the whole database to a peer: POST /raft/snapshot.
//
//   | message length (8 bytes) | raftpb.Message | database file (the rest of the body) |
//
// The database is streamed in chunks with backpressure, so it is never fully in memory and a slow
// peer only makes the transfer take longer.

import { humanSize } from "../../base/human-size.ts";
import type { PeerResponse, SnapshotSink, SnapshotSource, Timer } from "../../io/io.ts";
import { type Message, MessageType } from "../../wire/generated/messages/raft.ts";
import type { Http1Exchange } from "../http1/connection.ts";
import { sendPlainError } from "../http1/exchange.ts";
import { hexId } from "./compatibility.ts";
import { peerAddress } from "./dial.ts";
import { messageRejection, sendResponse } from "./http-bodies.ts";
import { encodeHead, HttpConnection } from "./http-connection.ts";
import type { PeerActivity } from "./peer-activity.ts";
import type { PeerContext } from "./peer-context.ts";
import { UNKNOWN_SENDER } from "./peer-metrics.ts";
import { checkPostResponse } from "./pipeline.ts";
import { messageTypeName, sizeRaftMessage, writeRaftMessage } from "./raft-message.ts";
import { MessageDecoder, writeLength } from "./stream-codecs.ts";
import type { UrlPicker } from "./url-picker.ts";

/**
 * Copying and encrypting a chunk takes about a millisecond. Each chunk also takes two event-loop
 * iterations, so smaller chunks would slow the transfer to a few MB/s on a saturated leader.
 */
const SEND_CHUNK_BYTES = 1 << 20;
/** Time between two log lines about a transfer. */
const PROGRESS_LOG_MS = 5000;

/**
 * The slowest rate at which the peer is expected to verify and index the database. The timeout for
 * its response is extended accordingly.
 */
const MIN_VERIFIED_BYTES_PER_MS = 3000;

const PATH = "/raft/snapshot";

interface SnapshotUploadDeps {
  readonly context: PeerContext;
  readonly peerId: bigint;
  readonly picker: UrlPicker;
  readonly status: PeerActivity;
  readonly onDone: (isOk: boolean) => void;
}

export class SnapshotUpload {
  readonly #deps: SnapshotUploadDeps;
  readonly #peerIdHex: string;
  readonly #url: string;
  readonly #message: Message;
  readonly #database: SnapshotSource;
  readonly #totalBytes: number;
  readonly #logFields: Readonly<Record<string, unknown>>;
  readonly #beganMs: number;
  #connection: HttpConnection | null = null;
  #positionBytes = 0;
  /** Reused for every chunk. */
  readonly #chunk = Buffer.allocUnsafeSlow(SEND_CHUNK_BYTES);
  #lastLogMs: number;
  #responseDeadline: Timer | undefined;
  #isDone = false;

  constructor(deps: SnapshotUploadDeps, message: Message, database: SnapshotSource) {
    const { context, peerId, picker } = deps;
    this.#deps = deps;
    this.#peerIdHex = hexId(peerId);
    this.#url = picker.pick();
    this.#message = message;
    this.#database = database;
    this.#totalBytes = sizeRaftMessage(message) + database.sizeBytes;
    this.#beganMs = context.clock.monotonicMs();
    this.#lastLogMs = this.#beganMs;
    this.#logFields = {
      "snapshot-index": message.snapshot?.metadata?.index ?? 0,
      "remote-peer-id": this.#peerIdHex,
      bytes: this.#totalBytes,
      size: humanSize(this.#totalBytes),
    };
  }

  start(): void {
    const { context } = this.#deps;
    context.log.info("sending database snapshot", this.#logFields);
    context.metrics.snapshotsSending.with(this.#peerIdHex).add(1);
    try {
      this.#send();
    } catch (error) {
      this.#finish((error as Error).message);
    }
  }

  abort(): void {
    this.#finish("stopped");
  }

  #send(): void {
    const { context } = this.#deps;
    const envelope = this.#envelope();
    const headers = { ...context.requestHeaders(), "Content-Type": "application/octet-stream" };
    const address = peerAddress(this.#url);
    const bodyBytes = envelope.length + this.#database.sizeBytes;
    const head = encodeHead(address, { method: "POST", path: PATH, headers }, bodyBytes);
    const connection = new HttpConnection(address, context.client);
    this.#connection = connection;
    connection.socket.setTimeout(context.timeouts.snapshotMs, () => this.#finish("i/o timeout"));
    connection.onResponseBegun = () => this.#awaitResponse();
    connection.send(
      Buffer.concat([head, envelope]),
      (response) => this.#onResponse(response),
      () => this.#writeChunk(),
    );
  }

  #envelope(): Uint8Array {
    const size = sizeRaftMessage(this.#message);
    const bytes = Buffer.allocUnsafeSlow(8 + size);
    writeRaftMessage(this.#message, bytes, writeLength(bytes, 0, size));
    return bytes;
  }

  #writeChunk(): void {
    // After a failed write, the connection reports the error.
    if (this.#isDone || !this.#connection!.isOpen) return;
    const remainingBytes = this.#database.sizeBytes - this.#positionBytes;
    if (remainingBytes === 0) {
      this.#awaitResponse();
      return;
    }
    const buffer = this.#chunk.subarray(0, remainingBytes);
    this.#database.prefetch(this.#positionBytes, buffer.length, () => this.#readAndWrite(buffer));
  }

  /** Replaces the socket's timeout, which every byte of a response restarts, with a deadline. */
  #awaitResponse(): void {
    const { clock, timeouts } = this.#deps.context;
    const timeoutMs = timeouts.snapshotMs + this.#database.sizeBytes / MIN_VERIFIED_BYTES_PER_MS;
    this.#connection!.socket.setTimeout(0);
    this.#responseDeadline ??= clock.after(timeoutMs, () => this.#finish("i/o timeout"));
  }

  #readAndWrite(buffer: Uint8Array): void {
    if (this.#isDone) return;
    let count: number;
    try {
      count = this.#database.read(this.#positionBytes, buffer);
    } catch (error) {
      this.#finish((error as Error).message);
      return;
    }
    if (count === 0) {
      this.#finish("unexpected EOF");
      return;
    }
    this.#positionBytes += count;
    this.#logProgress();
    this.#connection!.socket.write(buffer.subarray(0, count), () => this.#writeChunk());
  }

  #logProgress(): void {
    const { clock, log } = this.#deps.context;
    const nowMs = clock.monotonicMs();
    if (nowMs - this.#lastLogMs < PROGRESS_LOG_MS) return;
    this.#lastLogMs = nowMs;
    log.info("sending database snapshot: progress", {
      ...this.#logFields,
      "sent-bytes": this.#positionBytes,
      sent: humanSize(this.#positionBytes),
    });
  }

  #onResponse(response: PeerResponse | Error): void {
    const { context, peerId } = this.#deps;
    if (response instanceof Error) {
      this.#finish(response.message);
      return;
    }
    const isSent = this.#positionBytes === this.#database.sizeBytes;
    const error = checkPostResponse(context, peerId, `${this.#url}${PATH}`, response);
    this.#finish(error ?? (isSent ? null : "the peer responded before it had the whole snapshot"));
  }

  #finish(error: string | null): void {
    if (this.#isDone) return;
    this.#isDone = true;
    const { context, peerId, onDone } = this.#deps;
    const { clock, log, metrics, local } = context;
    this.#responseDeadline?.cancel();
    this.#database.close();
    this.#connection?.close();
    metrics.snapshotsSending.with(this.#peerIdHex).add(-1);
    if (error === null) {
      this.#deps.status.activate();
      log.info("sent database snapshot", this.#logFields);
      metrics.sentBytes.with(this.#peerIdHex).add(this.#totalBytes);
      metrics.snapshotsSent.with(this.#peerIdHex).add();
      const seconds = (clock.monotonicMs() - this.#beganMs) / 1000;
      metrics.snapshotSendSeconds.with(this.#peerIdHex).observe(seconds);
    } else {
      log.warn("failed to send database snapshot", { ...this.#logFields, error });
      this.#deps.picker.markUnreachable(this.#url);
      this.#deps.status.deactivate("sendMsgSnap", "post", error);
      metrics.sentFailures.with(this.#peerIdHex).add();
      metrics.snapshotSendFailures.with(this.#peerIdHex).add();
      local.onUnreachable(peerId);
    }
    onDone(error === null);
  }
}

// Receives a snapshot from the leader. The body of POST /raft/snapshot is the length-prefixed
// MsgSnap (the envelope) followed by the database file. The file is streamed to a `SnapshotSink`,
// which writes it to disk. Raft receives the message once the file is durable.
//
// Input is coalesced into larger chunks, because most of a write's cost is the fixed handoff to the
// thread pool. Two buffers alternate: one fills while the other is being written, and reading
// pauses when both are full. A new buffer for each chunk would keep the garbage collector busy.

/**
 * etcd's snapshotLimitByte. It applies only to the MsgSnap, which includes the member list.
 * @atLeast 16_384 An ordinary member list must fit.
 */
const MAX_ENVELOPE_BYTES = 64 * 1024 * 1024;
/** A chunk is written to the sink once it has this size. */
const WRITE_CHUNK_BYTES = 512 * 1024;

const NO_BYTES = Buffer.alloc(0);

export class SnapshotDownload {
  readonly #context: PeerContext;
  readonly #exchange: Http1Exchange;
  readonly #decoder = new MessageDecoder(MAX_ENVELOPE_BYTES);
  readonly #beganMs: number;
  #lastLogMs: number;
  /** The sender's ID in hex. */
  #from = "0";
  #logFields: Readonly<Record<string, unknown>> = {};
  #sink: SnapshotSink | null = null;
  #receivedBytes = 0;
  #databaseBytes = 0;
  #timer: Timer | null = null;
  #fillingBuffer: Buffer = NO_BYTES;
  #writingBuffer: Buffer = NO_BYTES;
  #bufferedBytes = 0;
  /** True while a sink operation is in flight. */
  #isSinkBusy = false;
  #hasWholeBody = false;
  #isDone = false;

  constructor(context: PeerContext, exchange: Http1Exchange) {
    this.#context = context;
    this.#exchange = exchange;
    this.#beganMs = context.clock.monotonicMs();
    this.#lastLogMs = this.#beganMs;
  }

  static countRejected(context: PeerContext): void {
    context.metrics.snapshotReceiveFailures.with(UNKNOWN_SENDER).add();
  }

  start(): void {
    this.#exchange.body = {
      onData: (chunk) => this.#onData(chunk),
      onEnd: () => {
        this.#hasWholeBody = true;
        if (!this.#isSinkBusy) this.#onEnd();
      },
      onClosed: () => {
        this.#timer?.cancel();
        this.#abort(new Error("unexpected EOF"));
      },
    };
    this.#watchForStall();
  }

  /** Times out a stalled sender. Time spent waiting for the sink does not count. */
  #watchForStall(): void {
    const { clock, timeouts } = this.#context;
    const before = this.#receivedBytes;
    this.#timer = clock.after(timeouts.readMs, () => {
      if (this.#isDone || this.#hasWholeBody) return;
      if (!this.#isSinkBusy && this.#receivedBytes === before) {
        this.#abort(new Error("i/o timeout"));
      } else this.#watchForStall();
    });
  }

  #onData(chunk: Uint8Array): void {
    if (this.#isDone) return;
    this.#receivedBytes += chunk.length;
    if (this.#sink !== null) {
      this.#append(chunk);
      return;
    }
    this.#decoder.append(chunk);
    let message: Message | undefined;
    try {
      message = this.#decoder.next();
    } catch (error) {
      this.#rejectEnvelope(error as Error);
      return;
    }
    if (message !== undefined) this.#begin(message);
  }

  #begin(message: Message): void {
    const context = this.#context;
    const { input } = this.#decoder;
    const messageBytes = input.at - /* length prefix */ 8;
    const index = message.snapshot?.metadata?.index ?? 0;
    this.#from = hexId(message.from);
    this.#logFields = {
      "local-member-id": context.localId,
      "remote-snapshot-sender-id": this.#from,
      "incoming-snapshot-index": index,
    };
    context.metrics.receivedBytes.with(this.#from).add(messageBytes);
    if (message.type !== MessageType.MsgSnap) {
      this.#rejectType(message.type);
      return;
    }
    const rejection = messageRejection(context.local, message);
    if (rejection !== null) {
      // Deliver the rejected message anyway, because the member's handler also checks and logs it.
      context.local.onMessage(message);
      this.#isDone = true;
      // Discard the rest of the body before responding, so that the sender reads the response.
      const { body } = this.#exchange;
      this.#exchange.body = { ...body, onEnd: () => sendResponse(this.#exchange, rejection) };
      return;
    }
    context.metrics.snapshotsReceiving.with(this.#from).add(1);
    context.log.info("receiving database snapshot", {
      ...this.#logFields,
      "incoming-snapshot-message-size-bytes": messageBytes,
      "incoming-snapshot-message-size": humanSize(messageBytes),
    });
    this.#sink = context.local.onSnapshot(message);
    if (input.available > 0) this.#append(input.bytes.subarray(input.at, input.end));
  }

  #append(chunk: Uint8Array): void {
    const neededBytes = this.#bufferedBytes + chunk.length;
    if (neededBytes > this.#fillingBuffer.length) {
      const grown = Buffer.allocUnsafeSlow(neededBytes + WRITE_CHUNK_BYTES);
      this.#fillingBuffer.copy(grown, 0, 0, this.#bufferedBytes);
      this.#fillingBuffer = grown;
    }
    this.#fillingBuffer.set(chunk, this.#bufferedBytes);
    this.#bufferedBytes = neededBytes;
    this.#databaseBytes += chunk.length;
    if (neededBytes < WRITE_CHUNK_BYTES) return;
    if (this.#isSinkBusy) this.#exchange.pause();
    else this.#flush();
  }

  /** Writes the gathered bytes, if any. */
  #flush(): void {
    if (this.#bufferedBytes === 0) return;
    const chunk = this.#fillingBuffer.subarray(0, this.#bufferedBytes);
    [this.#fillingBuffer, this.#writingBuffer] = [this.#writingBuffer, this.#fillingBuffer];
    this.#bufferedBytes = 0;
    this.#isSinkBusy = true;
    this.#logProgress();
    this.#sink!.write(chunk, (error) => {
      this.#isSinkBusy = false;
      if (this.#isDone) return;
      if (error !== null) this.#abort(error);
      else if (this.#hasWholeBody) this.#onEnd();
      else if (this.#bufferedBytes >= WRITE_CHUNK_BYTES) {
        this.#flush();
        this.#exchange.resume();
      }
    });
  }

  #logProgress(): void {
    const { clock, log } = this.#context;
    const nowMs = clock.monotonicMs();
    if (nowMs - this.#lastLogMs < PROGRESS_LOG_MS) return;
    this.#lastLogMs = nowMs;
    log.info("receiving database snapshot: progress", {
      ...this.#logFields,
      "received-bytes": this.#databaseBytes,
      received: humanSize(this.#databaseBytes),
    });
  }

  #onEnd(): void {
    if (this.#isDone) return;
    if (this.#sink === null) {
      this.#rejectEnvelope(new Error("unexpected EOF"));
      return;
    }
    this.#flush();
    if (this.#isSinkBusy || this.#isDone) return;
    const sink = this.#sink;
    this.#isSinkBusy = true;
    this.#context.metrics.receivedBytes.with(this.#from).add(this.#databaseBytes);
    sink.end((error) => {
      this.#isSinkBusy = false;
      if (error === null) this.#onSaved();
      else {
        // The sink has closed itself.
        this.#sink = null;
        this.#fail(error);
      }
    });
  }

  #onSaved(): void {
    const { clock, log, metrics } = this.#context;
    const tookMs = clock.monotonicMs() - this.#beganMs;
    log.info("received and saved database snapshot", {
      ...this.#logFields,
      "incoming-snapshot-size-bytes": this.#databaseBytes,
      "incoming-snapshot-size": humanSize(this.#databaseBytes),
      "download-took": `${tookMs}ms`,
    });
    this.#isDone = true;
    metrics.snapshotsReceiving.with(this.#from).add(-1);
    metrics.snapshotsReceived.with(this.#from).add();
    metrics.snapshotReceiveSeconds.with(this.#from).observe(tookMs / 1000);
    sendResponse(this.#exchange, { status: 204, headers: {}, body: new Uint8Array(0) });
  }

  /** Fails the download, unless the whole body has arrived and the sink is still saving it. */
  #abort(error: Error): void {
    if (this.#isDone || (this.#hasWholeBody && this.#isSinkBusy)) return;
    if (this.#sink === null) this.#rejectEnvelope(error);
    else this.#fail(error);
  }

  #fail(error: Error): void {
    const { log, metrics } = this.#context;
    if (this.#isDone) return;
    this.#isDone = true;
    this.#sink?.abort(error);
    metrics.snapshotsReceiving.with(this.#from).add(-1);
    metrics.snapshotReceiveFailures.with(this.#from).add();
    log.warn("failed to save incoming database snapshot", {
      ...this.#logFields,
      error: error.message,
    });
    this.#respondWithError(500, `failed to save KV snapshot (${error.message})`);
  }

  #rejectEnvelope(error: Error): void {
    const { log, localId, metrics } = this.#context;
    this.#isDone = true;
    log.warn("failed to decode Raft message", {
      "local-member-id": localId,
      "remote-snapshot-sender-id": this.#from,
      error: error.message,
    });
    metrics.receivedFailures.with(this.#exchange.clientInfo.remoteAddress).add();
    metrics.snapshotReceiveFailures.with(this.#from).add();
    this.#respondWithError(400, `failed to decode raft message (${error.message})`);
  }

  #rejectType(type: number): void {
    const { log, metrics } = this.#context;
    this.#isDone = true;
    const { "incoming-snapshot-index": _, ...fields } = this.#logFields;
    log.warn("unexpected Raft message type", {
      ...fields,
      "message-type": messageTypeName(type),
    });
    metrics.snapshotReceiveFailures.with(this.#from).add();
    this.#respondWithError(400, "wrong raft message type");
  }

  /** Sends an error response, and closes the connection if part of the body is still unread. */
  #respondWithError(status: number, text: string): void {
    if (!this.#hasWholeBody) this.#exchange.closesConnection = true;
    sendPlainError(this.#exchange, status, text);
  }
}
