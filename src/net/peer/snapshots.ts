// Sends a MsgSnap with the whole database to a peer: POST /raft/snapshot.
//
//   | 8 bytes length | raftpb.Message | the database file, to the end |
//
// The database is streamed in chunks with backpressure, so it is never fully in memory and a slow
// peer only makes the transfer take longer.

import type { ClientRequest } from "node:http";
import { humanSize } from "../../base/human-size.ts";
import { PREFETCH_BYTES, type SnapshotSink, type SnapshotSource, type Timer } from "../../io/io.ts";
import { type Message, MessageType } from "../../wire/generated/messages/raft.ts";
import type { Http1Exchange } from "../http1/connection.ts";
import { sendPlainError } from "../http1/exchange.ts";
import { hexId } from "./compatibility.ts";
import { peerAddress } from "./dial.ts";
import { messageRefusal, sendResponse } from "./http-bodies.ts";
import { collect, networkErrorText } from "./http-client.ts";
import type { PeerContext } from "./peer-context.ts";
import type { PeerStatus } from "./peer-status.ts";
import { postError } from "./pipeline.ts";
import { messageTypeName, sizeRaftMessage, writeRaftMessage } from "./raft-message.ts";
import { MessageDecoder, writeLength } from "./stream-codecs.ts";
import type { UrlPicker } from "./url-picker.ts";

/** Chunk size. Reading and writing one chunk takes a fraction of a millisecond. */
const SEND_BYTES = 128 * 1024;
/** Time between two log lines about a transfer. */
const PROGRESS_LOG_MS = 5000;
/**
 * Abort if the peer reads nothing for this long, or takes this long to respond after the last byte
 * while it syncs its disk.
 */
const STUCK_MS = 60_000;

/** The slowest expected rate at which the peer verifies the database. It extends the timeout. */
const VERIFIED_BYTES_PER_MS_MIN = 10_000;

const PATH = "/raft/snapshot";

interface SnapshotUploadParts {
  readonly context: PeerContext;
  readonly peerId: bigint;
  readonly picker: UrlPicker;
  readonly status: PeerStatus;
  readonly onOver: (isOk: boolean) => void;
}

export class SnapshotUpload {
  readonly #parts: SnapshotUploadParts;
  readonly #id: string;
  readonly #url: string;
  readonly #message: Message;
  readonly #database: SnapshotSource;
  readonly #totalBytes: number;
  readonly #fields: Readonly<Record<string, unknown>>;
  readonly #beganMs: number;
  #request: ClientRequest | null = null;
  #positionBytes = 0;
  #fetchedBytes = 0;
  /** Reused for every chunk. */
  readonly #piece = Buffer.allocUnsafeSlow(SEND_BYTES);
  #loggedMs: number;
  #isOver = false;

  constructor(parts: SnapshotUploadParts, message: Message, database: SnapshotSource) {
    const { context, peerId, picker } = parts;
    this.#parts = parts;
    this.#id = hexId(peerId);
    this.#url = picker.pick();
    this.#message = message;
    this.#database = database;
    this.#totalBytes = sizeRaftMessage(message) + database.sizeBytes;
    this.#beganMs = context.clock.monotonicMs();
    this.#loggedMs = this.#beganMs;
    this.#fields = {
      "snapshot-index": message.snapshot?.metadata?.index ?? 0,
      "remote-peer-id": this.#id,
      bytes: this.#totalBytes,
      size: humanSize(this.#totalBytes),
    };
  }

  start(): void {
    const { context } = this.#parts;
    context.log.info("sending database snapshot", this.#fields);
    context.metrics.snapshotsSending.with(this.#id).add(1);
    try {
      this.#send();
    } catch (error) {
      this.#finish((error as Error).message);
    }
  }

  cut(): void {
    this.#finish("stopped");
  }

  #send(): void {
    const { context } = this.#parts;
    const envelope = this.#envelope();
    const headers = {
      ...context.ownHeaders(),
      "Content-Type": "application/octet-stream",
      "Content-Length": String(envelope.length + this.#database.sizeBytes),
    };
    const call = { method: "POST", url: this.#url, path: PATH, headers, timeoutMs: 0 } as const;
    const request = context.client.open({ ...call, isAlone: true }, headers);
    this.#request = request;
    const address = peerAddress(this.#url).text;
    request.setTimeout(STUCK_MS, () => this.#finish("i/o timeout"));
    request.on("error", (error) => this.#finish(networkErrorText(error, address)));
    request.on("response", (response) =>
      collect(response, (body) => {
        if (body instanceof Error) this.#finish(body.message);
        else this.#onResponse(body);
      }),
    );
    request.write(envelope, () => this.#writePiece());
  }

  #envelope(): Uint8Array {
    const size = sizeRaftMessage(this.#message);
    const bytes = Buffer.allocUnsafeSlow(8 + size);
    writeRaftMessage(this.#message, bytes, writeLength(bytes, 0, size));
    return bytes;
  }

  #writePiece(): void {
    if (this.#isOver) return;
    const leftBytes = this.#database.sizeBytes - this.#positionBytes;
    if (leftBytes === 0) {
      this.#request!.setTimeout(STUCK_MS + this.#positionBytes / VERIFIED_BYTES_PER_MS_MIN);
      this.#request!.end();
      return;
    }
    if (this.#positionBytes >= this.#fetchedBytes) {
      this.#fetchedBytes = this.#positionBytes + PREFETCH_BYTES;
      this.#database.prefetch(this.#positionBytes, PREFETCH_BYTES, () => this.#writePiece());
      return;
    }
    const piece = this.#piece.subarray(0, leftBytes);
    let count: number;
    try {
      count = this.#database.read(this.#positionBytes, piece);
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
    // Yield between chunks, so that other work can run.
    const { clock } = this.#parts.context;
    const next = (): void => clock.jobs.own.take(() => this.#writePiece());
    this.#request!.write(piece.subarray(0, count), next);
  }

  #logProgress(): void {
    const { clock, log } = this.#parts.context;
    const nowMs = clock.monotonicMs();
    if (nowMs - this.#loggedMs < PROGRESS_LOG_MS) return;
    this.#loggedMs = nowMs;
    log.info("sending database snapshot: progress", {
      ...this.#fields,
      "sent-bytes": this.#positionBytes,
      sent: humanSize(this.#positionBytes),
    });
  }

  #onResponse(response: Parameters<typeof postError>[3]): void {
    const { context, peerId } = this.#parts;
    this.#finish(postError(context, peerId, `${this.#url}${PATH}`, response));
  }

  #finish(error: string | null): void {
    if (this.#isOver) return;
    this.#isOver = true;
    const { context, peerId, onOver } = this.#parts;
    const { clock, log, metrics, self } = context;
    this.#database.close();
    if (error !== null) this.#request?.destroy();
    metrics.snapshotsSending.with(this.#id).add(-1);
    if (error === null) {
      this.#parts.status.activate();
      log.info("sent database snapshot", this.#fields);
      metrics.sentBytes.with(this.#id).add(this.#totalBytes);
      metrics.snapshotsSent.with(this.#id).add();
      const seconds = (clock.monotonicMs() - this.#beganMs) / 1000;
      metrics.snapshotSendSeconds.with(this.#id).observe(seconds);
    } else {
      log.warn("failed to send database snapshot", { ...this.#fields, error });
      this.#parts.picker.unreachable(this.#url);
      this.#parts.status.deactivate("sendMsgSnap", "post", error);
      metrics.sentFailures.with(this.#id).add();
      metrics.snapshotSendFailures.with(this.#id).add();
      self.unreachable(peerId);
    }
    onOver(error === null);
  }
}

// Receives a snapshot from the leader. The body of POST /raft/snapshot is the MsgSnap followed by
// the database file, which is streamed to the server's sink. Reading pauses while the sink is busy.
// Raft receives the message once the file is durable.
//
// Input is coalesced into larger chunks, because most of a write's cost is the fixed handoff to the
// thread pool. Each chunk has its own buffer, because the next one fills while it is being written.

/** etcd's snapshotLimitByte. It applies only to the MsgSnap, which includes the member list. */
const ENVELOPE_BYTES_MAX = 64 * 1024 * 1024;
/** Size of the chunks written to the sink. */
const WRITE_BYTES = 512 * 1024;
const UNKNOWN_SENDER = "UNKNOWN_SNAPSHOT_SENDER";

const NO_BYTES = Buffer.alloc(0);

export class SnapshotDownload {
  readonly #context: PeerContext;
  readonly #exchange: Http1Exchange;
  readonly #decoder = new MessageDecoder(ENVELOPE_BYTES_MAX);
  readonly #beganMs: number;
  #loggedMs: number;
  /** The sender's ID in hex. */
  #from = "0";
  #fields: Readonly<Record<string, unknown>> = {};
  #sink: SnapshotSink | null = null;
  #receivedBytes = 0;
  #databaseBytes = 0;
  #timer: Timer | null = null;
  #piece: Buffer = NO_BYTES;
  #pieceBytes = 0;
  /** True while a sink operation is in flight. */
  #isBusy = false;
  #hasEnded = false;
  #isOver = false;

  constructor(context: PeerContext, exchange: Http1Exchange) {
    this.#context = context;
    this.#exchange = exchange;
    this.#beganMs = context.clock.monotonicMs();
    this.#loggedMs = this.#beganMs;
  }

  static countRefused(context: PeerContext): void {
    context.metrics.snapshotReceiveFailures.with(UNKNOWN_SENDER).add();
  }

  start(): void {
    this.#exchange.body = {
      onData: (chunk) => this.#onData(chunk),
      onEnd: () => {
        this.#hasEnded = true;
        if (!this.#isBusy) this.#onEnd();
      },
      onClosed: () => {
        this.#timer?.cancel();
        this.#abort(500, new Error("unexpected EOF"));
      },
    };
    this.#watch();
  }

  /** Times out a stalled sender. Time spent waiting for the sink does not count. */
  #watch(): void {
    const { clock, timeouts } = this.#context;
    const before = this.#receivedBytes;
    this.#timer = clock.after(timeouts.readMs, () => {
      if (this.#isOver || this.#hasEnded) return;
      if (!this.#isBusy && this.#receivedBytes === before) {
        this.#abort(500, new Error("i/o timeout"));
      } else this.#watch();
    });
  }

  #onData(chunk: Uint8Array): void {
    if (this.#isOver) return;
    this.#receivedBytes += chunk.length;
    if (this.#sink !== null) {
      this.#gather(chunk);
      return;
    }
    this.#decoder.append(chunk);
    let message: Message | undefined;
    try {
      message = this.#decoder.next();
    } catch (error) {
      this.#refuseEnvelope(error as Error);
      return;
    }
    if (message !== undefined) this.#begin(message);
  }

  #begin(message: Message): void {
    const context = this.#context;
    const { input } = this.#decoder;
    const messageBytes = input.at - 8;
    const index = message.snapshot?.metadata?.index ?? 0;
    this.#from = hexId(message.from);
    this.#fields = {
      "local-member-id": context.localId,
      "remote-snapshot-sender-id": this.#from,
      "incoming-snapshot-index": index,
    };
    context.metrics.receivedBytes.with(this.#from).add(messageBytes);
    if (message.type !== MessageType.MsgSnap) {
      this.#refuseType(message.type);
      return;
    }
    const refused = messageRefusal(context.self, message);
    if (refused !== null) {
      // Let the sender finish, so that it reads the response.
      context.self.message(message);
      this.#isOver = true;
      const { body } = this.#exchange;
      this.#exchange.body = { ...body, onEnd: () => sendResponse(this.#exchange, refused) };
      return;
    }
    context.metrics.snapshotsReceiving.with(this.#from).add(1);
    context.log.info("receiving database snapshot", {
      ...this.#fields,
      "incoming-snapshot-message-size-bytes": messageBytes,
      "incoming-snapshot-message-size": humanSize(messageBytes),
    });
    this.#sink = context.self.snapshot(message);
    if (input.available > 0) this.#gather(input.bytes.subarray(input.at, input.end));
  }

  #gather(chunk: Uint8Array): void {
    if (this.#pieceBytes + chunk.length > this.#piece.length) {
      this.#write();
      this.#piece = Buffer.allocUnsafeSlow(Math.max(WRITE_BYTES, chunk.length));
    }
    this.#piece.set(chunk, this.#pieceBytes);
    this.#pieceBytes += chunk.length;
    this.#databaseBytes += chunk.length;
    this.#logProgress();
  }

  /** Writes the gathered bytes, if any. */
  #write(): void {
    if (this.#pieceBytes === 0) return;
    const piece = this.#piece.subarray(0, this.#pieceBytes);
    this.#piece = NO_BYTES;
    this.#pieceBytes = 0;
    this.#isBusy = true;
    this.#exchange.pause();
    this.#sink!.write(piece, (error) => {
      this.#isBusy = false;
      if (this.#isOver) return;
      if (error !== null) this.#abort(500, error);
      else if (this.#hasEnded) this.#onEnd();
      else this.#exchange.resume();
    });
  }

  #logProgress(): void {
    const { clock, log } = this.#context;
    const nowMs = clock.monotonicMs();
    if (nowMs - this.#loggedMs < PROGRESS_LOG_MS) return;
    this.#loggedMs = nowMs;
    log.info("receiving database snapshot: progress", {
      ...this.#fields,
      "received-bytes": this.#databaseBytes,
      received: humanSize(this.#databaseBytes),
    });
  }

  #onEnd(): void {
    if (this.#isOver) return;
    if (this.#sink === null) {
      this.#refuseEnvelope(new Error("unexpected EOF"));
      return;
    }
    this.#write();
    if (this.#isBusy || this.#isOver) return;
    const sink = this.#sink;
    this.#isBusy = true;
    this.#context.metrics.receivedBytes.with(this.#from).add(this.#databaseBytes);
    sink.end((error) => {
      this.#isBusy = false;
      if (error === null) this.#onSaved();
      else {
        // The sink has closed itself.
        this.#sink = null;
        this.#fail(500, error);
      }
    });
  }

  #onSaved(): void {
    const { clock, log, metrics } = this.#context;
    const tookMs = clock.monotonicMs() - this.#beganMs;
    log.info("received and saved database snapshot", {
      ...this.#fields,
      "incoming-snapshot-size-bytes": this.#databaseBytes,
      "incoming-snapshot-size": humanSize(this.#databaseBytes),
      "download-took": `${tookMs}ms`,
    });
    this.#isOver = true;
    metrics.snapshotsReceiving.with(this.#from).add(-1);
    metrics.snapshotsReceived.with(this.#from).add();
    metrics.snapshotReceiveSeconds.with(this.#from).observe(tookMs / 1000);
    sendResponse(this.#exchange, { status: 204, headers: {}, body: new Uint8Array(0) });
  }

  #abort(status: number, error: Error): void {
    if (this.#isOver || (this.#hasEnded && this.#isBusy)) return;
    if (this.#sink === null) this.#refuseEnvelope(error);
    else this.#fail(status, error);
  }

  #fail(status: number, error: Error): void {
    const { log, metrics } = this.#context;
    if (this.#isOver) return;
    this.#isOver = true;
    this.#sink?.abort(error);
    metrics.snapshotsReceiving.with(this.#from).add(-1);
    metrics.snapshotReceiveFailures.with(this.#from).add();
    log.warn("failed to save incoming database snapshot", {
      ...this.#fields,
      error: error.message,
    });
    this.#responseText(status, `failed to save KV snapshot (${error.message})`);
  }

  #refuseEnvelope(error: Error): void {
    const { log, localId, metrics } = this.#context;
    this.#isOver = true;
    log.warn("failed to decode Raft message", {
      "local-member-id": localId,
      "remote-snapshot-sender-id": this.#from,
      error: error.message,
    });
    metrics.receivedFailures.with(this.#exchange.origin.remoteAddress).add();
    metrics.snapshotReceiveFailures.with(this.#from).add();
    this.#responseText(400, `failed to decode raft message (${error.message})`);
  }

  #refuseType(type: number): void {
    const { log, metrics } = this.#context;
    this.#isOver = true;
    const { "incoming-snapshot-index": _, ...fields } = this.#fields;
    log.warn("unexpected Raft message type", {
      ...fields,
      "message-type": messageTypeName(type),
    });
    metrics.snapshotReceiveFailures.with(this.#from).add();
    this.#responseText(400, "wrong raft message type");
  }

  /** Sends an error response, and closes the connection if part of the body is still unread. */
  #responseText(status: number, text: string): void {
    if (!this.#hasEnded) this.#exchange.isLast = true;
    sendPlainError(this.#exchange, status, text);
  }
}
