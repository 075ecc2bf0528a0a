// Transports on 127.0.0.1 for tests.

import { type IncomingMessage, request } from "node:http";
import { connect } from "node:net";
import { type Logger, silentLogger } from "../../../src/base/log.ts";
import type {
  Done,
  PeerHandlers,
  PeerRequest,
  PeerResponse,
  SnapshotSink,
} from "../../../src/io/io.ts";
import { NodeClock } from "../../../src/io/node-clock.ts";
import { hexId } from "../../../src/net/peer/compatibility.ts";
import type { PeerTimeouts } from "../../../src/net/peer/peer-context.ts";
import { PeerTls, type PeerTlsOptions } from "../../../src/net/peer/peer-tls.ts";
import { PeerTransport } from "../../../src/net/peer/transport.ts";
import { bindAll } from "../../../src/net/server/listener.ts";
import type { Message } from "../../../src/wire/generated/messages/raft.ts";

const CLUSTER_ID = 0xabcdef0123456789n;

export interface Node {
  readonly id: bigint;
  readonly url: string;
  readonly transport: PeerTransport;
  readonly handlers: RecordingHandlers;
}

export interface NodeOptions {
  readonly clusterId?: bigint;
  readonly timeouts?: Partial<PeerTimeouts>;
  readonly tls?: PeerTlsOptions;
  /** The URL to listen on and advertise, instead of a free TCP port. */
  readonly url?: string;
  readonly log?: Logger;
  readonly configureHandlers?: (handlers: RecordingHandlers) => void;
}

const startedTransports: PeerTransport[] = [];

/** Closes every node that `startNode` has started. Call it after a file's last test. */
export function closeNodes(): void {
  for (const transport of startedTransports.splice(0)) transport.close();
}

/** Starts a transport. Pass `port` to reuse an earlier node's port; the default is a free one. */
export async function startNode(id: bigint, options: NodeOptions = {}, port = 0): Promise<Node> {
  const scheme = options.tls === undefined ? "http" : "https";
  const log = options.log ?? silentLogger;
  const listeners = await bindAll([options.url ?? `${scheme}://127.0.0.1:${port}`]);
  const url = options.url ?? `${scheme}://${listeners[0]!.address}`;
  const clock = new NodeClock();
  const transport = new PeerTransport({
    clock,
    log,
    listeners,
    // This also lifts the timeout of POSTs, which would lose a message if the host stalled.
    timeouts: { dialMs: WAIT_MS, ...options.timeouts },
    tls: options.tls === undefined ? undefined : new PeerTls(options.tls, { clock, log }),
  });
  const handlers = new RecordingHandlers(id, options.clusterId ?? CLUSTER_ID);
  handlers.urls = [url];
  options.configureHandlers?.(handlers);
  transport.listen(handlers);
  startedTransports.push(transport);
  return { id, url, transport, handlers };
}

/** Adds each node as a peer of the other. */
export function introduce(a: Node, b: Node): void {
  a.transport.addPeer(b.id, [b.url]);
  b.transport.addPeer(a.id, [a.url]);
}

/** A log that tests can read and wait for. */
export class RecordingLog implements Logger {
  readonly lines: { level: string; message: string; fields: Record<string, unknown> }[] = [];
  readonly #waiting: { text: string; resolve: () => void }[] = [];

  debug(message: string, fields = {}): void {
    this.#add("debug", message, fields);
  }

  info(message: string, fields = {}): void {
    this.#add("info", message, fields);
  }

  warn(message: string, fields = {}): void {
    this.#add("warn", message, fields);
  }

  error(message: string, fields = {}): void {
    this.#add("error", message, fields);
  }

  named(): Logger {
    return this;
  }

  has(text: string): boolean {
    return this.lines.some((line) => line.message.includes(text));
  }

  until(text: string): Promise<void> {
    if (this.has(text)) return Promise.resolve();
    return new Promise((resolve, reject) => {
      const timer = setTimeout(() => reject(new Error(`not logged: ${text}`)), WAIT_MS);
      this.#waiting.push({
        text,
        resolve: () => {
          clearTimeout(timer);
          resolve();
        },
      });
    });
  }

  #add(level: string, message: string, fields: Record<string, unknown>): void {
    this.lines.push({ level, message, fields });
    for (const { text, resolve } of this.#waiting) if (message.includes(text)) resolve();
  }
}

export function portOf({ url }: Node): number {
  return Number(new URL(url).port);
}

/** Timeout for waiting on a condition. */
const WAIT_MS = 180_000;

/** Fake `PeerHandlers` that record their calls, so that tests can wait for them. */
export class RecordingHandlers implements PeerHandlers {
  readonly memberId: bigint;
  readonly clusterId: bigint;
  version = "3.7.5";
  minClusterVersion = "3.0.0";
  urls: readonly string[] = ["http://127.0.0.1:1"];
  readonly removedIds: Set<bigint> = new Set();
  readonly messages: Message[] = [];
  readonly sent: boolean[] = [];
  readonly unreachableIds: bigint[] = [];
  readonly refusedIds: bigint[] = [];
  readonly requests: PeerRequest[] = [];
  removedCount = 0;
  response: PeerResponse = { status: 404, headers: {}, body: new Uint8Array(0) };
  sink: RecordingSink = new RecordingSink();
  readonly #waiting: { condition: () => boolean; resolve: () => void }[] = [];

  constructor(memberId: bigint, clusterId: bigint) {
    this.memberId = memberId;
    this.clusterId = clusterId;
  }

  peerUrls(): readonly string[] {
    return this.urls;
  }

  isRemoved(id: bigint): boolean {
    return this.removedIds.has(id);
  }

  onMessage(message: Message): void {
    if (message.to === this.memberId && !this.isRemoved(message.from)) this.messages.push(message);
    this.#wakeWaiters();
  }

  onSnapshot(message: Message): SnapshotSink {
    this.sink.message = message;
    this.sink.onChange = () => this.#wakeWaiters();
    this.#wakeWaiters();
    return this.sink;
  }

  /** The completion callback to pass to `sendSnapshot`. */
  readonly onSent = (isOk: boolean): void => {
    this.sent.push(isOk);
    this.#wakeWaiters();
  };

  onUnreachable(id: bigint): void {
    this.unreachableIds.push(id);
    this.#wakeWaiters();
  }

  onRefused(id: bigint): void {
    this.refusedIds.push(id);
    this.#wakeWaiters();
  }

  onRemoved(): void {
    this.removedCount++;
    this.#wakeWaiters();
  }

  onRequest(request: PeerRequest, respond: (response: PeerResponse) => void): void {
    this.requests.push(request);
    respond(this.response);
  }

  /** Resolves when a recorded call makes the condition true. */
  until(condition: () => boolean): Promise<void> {
    if (condition()) return Promise.resolve();
    return new Promise((resolve, reject) => {
      const timer = setTimeout(
        () => reject(new Error(`timed out waiting for ${condition}`)),
        WAIT_MS,
      );
      this.#waiting.push({
        condition,
        resolve: () => {
          clearTimeout(timer);
          resolve();
        },
      });
    });
  }

  #wakeWaiters(): void {
    for (const one of [...this.#waiting]) {
      if (!one.condition()) continue;
      this.#waiting.splice(this.#waiting.indexOf(one), 1);
      one.resolve();
    }
  }
}

class RecordingSink implements SnapshotSink {
  message: Message | undefined;
  bytes = 0;
  checksum = 0;
  hasEnded = false;
  aborted: Error | undefined;
  /** Errors to return. */
  writeError: Error | null = null;
  endError: Error | null = null;
  onChange: () => void = () => {};

  write(bytes: Uint8Array, done: Done): void {
    this.bytes += bytes.length;
    for (const byte of bytes) this.checksum = (this.checksum * 31 + byte) >>> 0;
    // Asynchronously, like a disk.
    setImmediate(() => done(this.writeError));
  }

  end(done: Done): void {
    this.hasEnded = true;
    this.onChange();
    setImmediate(() => done(this.endError));
  }

  abort(error: Error): void {
    this.aborted = error;
    this.onChange();
  }
}

// Raw requests to a peer port.

interface RawResponse {
  readonly status: number;
  readonly headers: IncomingMessage["headers"];
  readonly body: string;
}

interface RawRequest {
  readonly method?: string;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: Uint8Array | string;
}

export function peerHeaders(
  from: bigint,
  changes: Record<string, string> = {},
): Record<string, string> {
  return {
    "X-Server-From": hexId(from),
    "X-Server-Version": "3.7.5",
    "X-Min-Cluster-Version": "3.0.0",
    "X-Etcd-Cluster-ID": hexId(CLUSTER_ID),
    ...changes,
  };
}

/** Sends a request and resolves with the complete response. */
export function rawRequest(to: Node, path: string, options: RawRequest = {}): Promise<RawResponse> {
  const { method = "GET", headers = {}, body } = options;
  return new Promise((resolve, reject) => {
    const outgoing = request(`${to.url}${path}`, { method, headers, agent: false }, (response) => {
      const chunks: Buffer[] = [];
      response.on("data", (chunk) => chunks.push(chunk));
      response.on("error", reject);
      response.on("end", () =>
        resolve({
          status: response.statusCode ?? 0,
          headers: response.headers,
          body: Buffer.concat(chunks).toString(),
        }),
      );
    });
    outgoing.on("error", reject);
    outgoing.end(body);
  });
}

/** Sends raw bytes, then disconnects if `isCut`. Resolves with a function that disconnects. */
export function sendBytes(
  to: Node,
  bytes: Uint8Array | string,
  isCut: boolean,
): Promise<() => void> {
  const { port } = new URL(to.url);
  return new Promise((resolve) => {
    const socket = connect(Number(port), "127.0.0.1", () => {
      socket.write(bytes, () => {
        if (isCut) socket.destroy();
        resolve(() => socket.destroy());
      });
    });
    socket.on("error", () => {});
    socket.resume();
  });
}
