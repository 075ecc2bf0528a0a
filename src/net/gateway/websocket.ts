// WebSocket transport for the gateway, built on the `ws` package, which is loaded on first use.

import type { IncomingMessage } from "node:http";
import type { Duplex } from "node:stream";
import type { WebSocket, WebSocketServer } from "ws";
import { STEP_US, type Steps } from "../../base/job.ts";
import type { JobQueue } from "../../io/job-queue.ts";
import type { MemoryAccount } from "../../io/shared-budget.ts";
import { type Requester, stallMeter } from "../../io/stall-meter.ts";
import type { JsonDialect } from "../../wire/json/message-reader.ts";
import type { RpcError } from "../../wire/status.ts";
import type { Http1Exchange } from "../http1/connection.ts";
import { DrainWatcher } from "../http1/exchange.ts";
import { WRITE_STALL_MS } from "../limits.ts";
import {
  errorJson,
  type GatewayOutput,
  MESSAGE_BEGIN,
  MESSAGE_END,
  streamErrorJson,
} from "./http-output.ts";

/** Bytes parsed per step, because one message may contain millions of JSON values. */
const CHUNK_BYTES = 16 * 1024;

const CLOSE_NORMAL = 1000;
const LINE_END: Uint8Array = Uint8Array.of(10);

interface WebSocketSink {
  /** Receives a chunk of a message. */
  onText(bytes: Uint8Array): void;
  /** The client disconnected or violated the protocol. */
  onClose(): void;
}

let serverPromise: Promise<WebSocketServer> | undefined;

async function loadServer(): Promise<WebSocketServer> {
  return (await import("./websocket-server.ts")).createWebSocketServer();
}

/** Completes the handshake as a task on `queue`, and calls `onAccepted` if it succeeds. */
export function acceptWebSocket(
  exchange: Http1Exchange,
  queue: JobQueue,
  dialect: JsonDialect,
  onAccepted: (webSocket: WebSocketOutput) => void,
): void {
  const { socket, head } = exchange.hijack();
  serverPromise ??= loadServer();
  const upgrade = (server: WebSocketServer): void => {
    // `ws` reads only the request's method and headers.
    const { method, headers } = exchange;
    const request = { method, headers } as unknown as IncomingMessage;
    server.handleUpgrade(request, socket, head, (webSocket) => {
      // Apply the same write stall timeout as for other connections.
      socket.setTimeout(WRITE_STALL_MS, () => {
        if (webSocket.bufferedAmount > 0) webSocket.terminate();
      });
      onAccepted(new WebSocketOutput(webSocket, socket, dialect));
      socket.resume();
    });
  };
  // A failure here affects only this connection.
  const fail = (): void => void socket.destroy();
  serverPromise
    .then((server) => {
      queue.enqueue(() => {
        try {
          upgrade(server);
        } catch {
          fail();
        }
      });
    })
    .catch(fail);
}

/** Converts "Sec-WebSocket-Protocol: Bearer, <token>" to an Authorization header value. */
export function bearerAuthorization(protocol: string | undefined): string | undefined {
  const prefix = "Bearer,";
  if (protocol?.startsWith(prefix) !== true) return undefined;
  return `Bearer ${protocol.slice(prefix.length).trim()}`;
}

export class WebSocketOutput implements GatewayOutput {
  readonly #webSocket: WebSocket;
  readonly #socket: Duplex;
  readonly #dialect: JsonDialect;
  readonly #drain: DrainWatcher;
  #account: MemoryAccount | null = null;
  /** Output bytes currently charged to the account. */
  #chargedBytes = 0;

  constructor(webSocket: WebSocket, socket: Duplex, dialect: JsonDialect) {
    this.#dialect = dialect;
    this.#webSocket = webSocket;
    this.#socket = socket;
    this.#drain = new DrainWatcher({
      get writableLength() {
        return webSocket.bufferedAmount;
      },
    });
    // After an error, `ws` closes the connection itself and emits "close".
    webSocket.on("error", () => {});
  }

  /**
   * Starts passing messages to `sink`, in chunks, as a job on `queue`. The memory held by unparsed
   * input and unsent output is counted against `account`.
   */
  listen(sink: WebSocketSink, account: MemoryAccount, queue: JobQueue, peer: Requester): void {
    this.#account = account;
    const webSocket = this.#webSocket;
    let receivedBytes = 0;
    this.#socket.on("data", ({ length }: Buffer) => {
      receivedBytes += length;
      account.charge(length);
    });
    const pendingInput: Uint8Array[] = [];
    function* passInput(): Steps {
      while (pendingInput.length > 0) {
        const text = pendingInput[0]!;
        if (text.length > CHUNK_BYTES) pendingInput[0] = text.subarray(CHUNK_BYTES);
        else pendingInput.shift();
        sink.onText(text.subarray(0, CHUNK_BYTES));
        if (pendingInput.length > 0) yield STEP_US;
      }
    }
    const done = (): void => {
      account.charge(-receivedBytes);
      receivedBytes = 0;
      webSocket.resume();
    };
    webSocket.on("message", (data: Buffer) => {
      pendingInput.push(data, LINE_END);
      // Each message adds two items. If earlier items are still queued, the job that is passing
      // them to `sink` will also pass this message.
      if (pendingInput.length > 2) return;
      webSocket.pause();
      const label = { operation: "WebSocket", peer };
      // `stallMeter` times this callback, in order to report event-loop stalls.
      stallMeter.run(() => queue.runSteps(passInput(), label, done));
    });
    webSocket.on("error", () => sink.onClose());
    webSocket.on("close", () => sink.onClose());
  }

  get queuedBytes(): number {
    return this.#drain.queuedBytes;
  }

  whenDrained(lowWaterBytes: number, task: () => void): void {
    this.#drain.whenDrained(lowWaterBytes, task);
  }

  respond(json: string): void {
    this.sendResponseChunk(json, /* isLast */ true);
  }

  sendResponseChunk(text: string, isLast: boolean): void {
    this.#send(text, isLast);
    if (isLast) this.end();
  }

  fail(error: RpcError): void {
    this.respond(errorJson(error, this.#dialect));
  }

  sendMessage(json: readonly Uint8Array[]): void {
    // MESSAGE_END is "}\n". A WebSocket message needs no newline as a delimiter.
    const chunks = [MESSAGE_BEGIN, ...json, MESSAGE_END.subarray(0, 1)];
    // A large message is sent in fragments, because concatenating its chunks would be slow.
    const frames = json.length === 1 ? [Buffer.concat(chunks)] : chunks;
    for (const [at, frame] of frames.entries()) this.#send(frame, at === frames.length - 1);
  }

  failStream(error: RpcError): void {
    this.respond(streamErrorJson(error, this.#dialect));
  }

  end(): void {
    this.#webSocket.close(CLOSE_NORMAL);
    // Close the socket without waiting for the client's close frame.
    this.#socket.end();
  }

  abort(): void {
    this.#webSocket.terminate();
  }

  /** Sends a fragment of a message. */
  #send(text: string | Uint8Array, isLast: boolean): void {
    this.#webSocket.send(text, { fin: isLast, binary: false }, this.#updateCharge);
    this.#updateCharge();
  }

  readonly #updateCharge = (): void => {
    const { queuedBytes } = this;
    this.#account?.charge(queuedBytes - this.#chargedBytes);
    this.#chargedBytes = queuedBytes;
    this.#drain.check();
  };
}
