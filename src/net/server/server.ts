// The client port. It serves gRPC over our own HTTP/2 implementation, and HTTP/1.1, with or without
// TLS. All of these can share one address.
//
//   const server = new ClientServer({ clock, log, methods, http, gateway?, limits, tls?, … });
//   await server.listen(["http://127.0.0.1:2379"]);    server.addresses
//   server.flush();              // after each batch of asynchronous responses
//   await server.close(graceMs); // send GOAWAY, wait for calls in flight, then close
//
// A response that is produced while input is being handled is written right after that input. Later
// responses are buffered until `flush`, which makes one write per connection. If `flush` is not
// called, they are written at the end of the event-loop iteration.

import type { Socket } from "node:net";
import type { TLSSocket } from "node:tls";
import { FairQueue } from "../../base/fair-queue.ts";
import type { Logger } from "../../base/log.ts";
import { SOCKET_BUFFER_RATIO } from "../../base/memory-plan.ts";
import { Counter } from "../../base/metrics.ts";
import { every } from "../../io/every.ts";
import type { Clock, Timer } from "../../io/io.ts";
import { JobQueue } from "../../io/job-queue.ts";
import { SharedBudget } from "../../io/shared-budget.ts";
import type { ClientInfo, HttpHandler, MethodTable } from "../../wire/rpc.ts";
import { runAcceptStep } from "../accept-step.ts";
import { GrpcMetrics } from "../grpc/metrics.ts";
import { GrpcService } from "../grpc/service.ts";
import { Http1Server } from "../http1/server.ts";
import { openExchange } from "../http1/stream-exchange.ts";
import {
  type AccessRules,
  type Gateway,
  grpcOriginError,
  openToAll,
  WebRequests,
} from "../http1/web-requests.ts";
import { Http2Connection } from "../http2/connection.ts";
import { ErrorCode, PREFACE } from "../http2/frames.ts";
import { Outbox } from "../http2/outbox.ts";
import type { Http2Context } from "../http2/receiver.ts";
import type { RequestHead } from "../http2/request-head.ts";
import { ResponseScheduler } from "../http2/response-scheduler.ts";
import type { Http2Stream, StreamSink } from "../http2/stream.ts";
import {
  defaultLimits,
  type Limits,
  MAX_WAITING_CONNECTIONS,
  PREFACE_TIMEOUT_MS,
  TICK_MS,
  TICKS_PER_SWEEP,
} from "../limits.ts";
import { clientNetworkOf, remoteAddressOf } from "../remote-address.ts";
import { TlsAcceptor, type TlsAcceptorOptions } from "../tls/acceptor.ts";
import { HandshakeQueue } from "../tls/handshake-queue.ts";
import type { TlsOptions } from "../tls/options.ts";
import { bindAll, endpointsOf, type ListenAddress, type Listener } from "./listener.ts";
import type { SocketBuffers } from "./socket-buffers.ts";

export interface ClientServerOptions {
  readonly clock: Clock;
  readonly log: Logger;
  readonly methods: MethodTable;
  readonly http: HttpHandler;
  readonly gateway?: Gateway | undefined;
  readonly limits?: Partial<Limits> | undefined;
  /** A memory budget to share with other servers. Default: a new budget. */
  readonly budget?: SharedBudget | undefined;
  /** Limits what the kernel holds for clients. Only a member has it, because it needs koffi. */
  readonly socketBuffers?: SocketBuffers | undefined;
  /** Needed for https:// and unixs:// URLs. */
  readonly tls?: TlsOptions | undefined;
  /** If true, a client's certificate must be valid for the client's source address. */
  readonly verifiesSourceAddress?: boolean | undefined;
  /** Shared by all ports of a process. */
  readonly handshakes?: HandshakeQueue | undefined;
  readonly access?: AccessRules | undefined;
  /** The call metrics for `methods`. The gateway may record its calls in the same metrics. */
  readonly grpcMetrics?: GrpcMetrics | undefined;
  /** Called for each connection that is rejected during the TLS handshake. */
  readonly onRejected?: TlsAcceptorOptions["onRejected"] | undefined;
  /** Called for each connection whose client certificate has been verified. */
  readonly onClientCertificate?: TlsAcceptorOptions["onClientCertificate"];
  /** With --listen-client-http-urls, those listeners serve "http" and the others serve "grpc". */
  readonly traffic?: "grpc+http" | "grpc" | "http" | undefined;
  /**
   * Until `admitAll` is called, only connections whose first bytes match this pattern are served.
   * The others wait. This lets status requests through while the member is joining its cluster.
   */
  readonly admitsOnly?: RegExp | undefined;
}

/** How often `close` checks whether all connections have ended. */
const CLOSE_POLL_MS = 20;
/** How long `startShedding` lets clients act on the GOAWAY before it closes their connections. */
const SHED_GRACE_MS = 250;

export class ClientServer {
  readonly acceptedConnections: Counter = new Counter();
  /** GOAWAYs with an error that we sent, by HTTP/2 error code. */
  readonly goAwayCounts: Float64Array = new Float64Array(Object.keys(ErrorCode).length);
  readonly #options: ClientServerOptions;
  readonly #limits: Limits;
  readonly #context: Http2Context;
  readonly #grpc: GrpcService;
  readonly #web: WebRequests;
  readonly #http1: Http1Server;
  readonly #tls: TlsAcceptor | null;
  readonly #outbox: Outbox;
  /** Every job queue that gets a time slice in each event-loop iteration. */
  readonly #queues: readonly JobQueue[];
  readonly #listeners: Listener[] = [];
  readonly #connections = new Set<Http2Connection>();
  /**
   * Every accepted connection, including those in a TLS handshake or speaking HTTP/1.1. They are
   * grouped by client network (an IPv4 address or an IPv6 /64 prefix).
   */
  readonly #sockets = new FairQueue<Socket>();
  /** Sockets whose protocol is not known yet, with their deadlines. */
  readonly #sniffDeadlines = new Map<Socket, number>();
  #admitsOnly: RegExp | undefined;
  /** Connections that wait for `admitAll`, with the function that serves each. */
  readonly #waiting = new Map<Socket, () => void>();
  /** Set while shedding. Matches the first bytes of the HTTP/2 connections to serve anyway. */
  #exemptFromShedding: RegExp | undefined;
  #isClosing = false;
  #timer: Timer | null = null;
  #ticks = 0;

  /** @throws Error when the certificate files cannot be used */
  constructor(options: ClientServerOptions) {
    const { clock, log, tls } = options;
    const limits = { ...defaultLimits, ...options.limits };
    this.#options = options;
    this.#limits = limits;
    this.#admitsOnly = options.admitsOnly;
    const grpcMetrics = options.grpcMetrics ?? new GrpcMetrics(options.methods);
    this.#grpc = new GrpcService(options.methods, {
      clock: options.clock,
      log: options.log,
      maxMessageBytes: limits.maxMessageBytes,
      metrics: grpcMetrics,
    });
    this.#outbox = new Outbox(clock);
    this.#web = new WebRequests({
      clock,
      log,
      handler: options.http,
      gateway: options.gateway,
      access: options.access ?? openToAll,
    });
    const budget = options.budget ?? new SharedBudget(clock, limits.maxHeldBytes);
    this.#http1 = new Http1Server(clock, budget, (exchange) => this.#web.handle(exchange));
    const { limitReports } = grpcMetrics;
    this.#http1.limitReports = limitReports;
    this.#context = {
      limitReports,
      clock,
      log,
      limits,
      outbox: this.#outbox,
      inputJobs: new JobQueue(clock),
      budget,
      responses: new ResponseScheduler(clock),
      goAwayCounts: this.goAwayCounts,
      open: (stream, head) => this.#openStream(stream, head),
    };
    const { internal, clients } = clock.jobs;
    this.#queues = [this.#context.inputJobs, this.#http1.inputJobs, internal, clients];
    this.#tls =
      tls === undefined
        ? null
        : new TlsAcceptor({
            clock,
            log,
            tls,
            endpoint: "client",
            // `admitsOnly` matches HTTP/1.1 request text, and shedding rejects HTTP/2, so steer
            // browsers, probes and scrapers away from HTTP/2 while either applies.
            prefersHttp1: () =>
              this.#admitsOnly !== undefined || this.#exemptFromShedding !== undefined,
            verifiesSourceAddress: options.verifiesSourceAddress === true,
            handshakes: options.handshakes ?? new HandshakeQueue(clock),
            onSecure: (socket) => this.#onSecure(socket),
            onClientCertificate: options.onClientCertificate,
            onRejected: options.onRejected ?? (() => {}),
          });
  }

  /** The bound addresses, such as "127.0.0.1:2379" or a Unix socket path. */
  get addresses(): string[] {
    return this.#listeners.map((listener) => listener.address);
  }

  get connectionCount(): number {
    return this.#sockets.size;
  }

  /** Yields the client of each connection whose protocol is known. */
  *clients(): Iterable<ClientInfo> {
    for (const { clientInfo } of this.#connections) yield clientInfo;
    for (const { clientInfo } of this.#http1.connections) yield clientInfo;
  }

  /** Returns the client network that has the most connections. */
  mostConnected(): { readonly network: string; readonly count: number } {
    const [network, sockets] = this.#sockets.longest();
    return { network, count: sockets.size };
  }

  /** The budget for memory held on behalf of clients. */
  get budget(): SharedBudget {
    return this.#context.budget;
  }

  /** Schedules the responses that are too large to encode in one step, and are sent in chunks. */
  get responseScheduler(): ResponseScheduler {
    return this.#context.responses;
  }

  /** @throws Error (rejects) for an invalid URL or an unavailable address, leaving nothing bound */
  async listen(urls: readonly string[]): Promise<void> {
    this.#checkTls(endpointsOf(urls));
    this.serve(await bindAll(urls));
  }

  /** Serves listeners that are already bound. */
  serve(listeners: readonly Listener[]): void {
    this.#checkTls(listeners.map((listener) => listener.endpoint));
    for (const listener of listeners) {
      this.#listeners.push(listener);
      listener.serve(this.#options.log, (socket) => this.#onSocket(socket, listener.endpoint));
    }
  }

  /** Lifts the `admitsOnly` restriction and serves the waiting connections. */
  admitAll(): void {
    this.#admitsOnly = undefined;
    for (const serve of this.#waiting.values()) this.#context.inputJobs.enqueue(serve);
    this.#waiting.clear();
  }

  /**
   * Moves gRPC clients to other members: ends all connections and calls, and closes each new HTTP/2
   * connection unless its first bytes match `exempt`. That happens before the server's SETTINGS, so
   * a client's balancer never sees the connection as ready. New HTTP/1.1 connections are served,
   * because health probes and scrapers need them. Does nothing if the server is already shedding.
   */
  startShedding(exempt: RegExp): void {
    if (this.#exemptFromShedding !== undefined) return;
    this.#exemptFromShedding = exempt;
    const connections = [...this.#connections];
    for (const connection of connections) connection.drain();
    this.#http1.drain();
    this.#options.gateway?.abortAll?.();
    this.flush();
    // A GOAWAY alone would leave watches and keep-alive streams where they are.
    this.#options.clock.after(SHED_GRACE_MS, () => {
      for (const connection of connections) connection.destroy();
    });
  }

  stopShedding(): void {
    this.#exemptFromShedding = undefined;
  }

  /** See `Outbox.cork`. */
  cork(): void {
    this.#outbox.cork();
  }

  flush(): void {
    this.#outbox.flush();
  }

  /** Gives open calls `graceMs` to finish, then closes all connections. */
  close(graceMs: number): Promise<void> {
    this.#closeListeners();
    this.#isClosing = true;
    for (const socket of [...this.#sniffDeadlines.keys(), ...this.#waiting.keys()])
      socket.destroy();
    this.#tls?.close();
    for (const connection of this.#connections) connection.drain();
    this.#http1.drain();
    this.flush();
    const { clock } = this.#options;
    const endMs = clock.monotonicMs() + graceMs;
    let isGatewayAborted = false;
    return new Promise((resolve) => {
      const poll = (): void => {
        const nowMs = clock.monotonicMs();
        if (!isGatewayAborted && nowMs >= endMs - CLOSE_POLL_MS) {
          // Abort before closing the sockets, because the error responses still have to be sent.
          this.#options.gateway?.abortAll?.();
          isGatewayAborted = true;
        } else if (this.#sockets.size > 0 && nowMs >= endMs) this.#destroyAll();
        if (this.#sockets.size > 0) {
          clock.after(CLOSE_POLL_MS, poll);
          return;
        }
        this.#timer?.cancel();
        resolve();
      };
      poll();
    });
  }

  // ── Connections ──

  #onSocket(socket: Socket, endpoint: ListenAddress): void {
    const network = clientNetworkOf(socket.remoteAddress);
    this.#sockets.add(network, socket);
    if (this.#sockets.size > this.#limits.maxConnections) {
      // Drop the newest connection of the network that has the most connections. In a tie, this
      // socket's network loses.
      const newest = this.#sockets.evictNewest(network)!;
      this.#context.limitReports?.recordTransport("connections", {
        "remote-addr": newest.remoteAddress,
      });
      newest.destroy();
      if (newest === socket) return;
    }
    this.acceptedConnections.add();
    this.#options.socketBuffers?.limit(socket);
    // Node accepts one connection per event-loop iteration, so keep the next iterations short.
    for (const queue of this.#queues) queue.shortenSlices();
    socket.on("close", () => this.#sockets.delete(network, socket));
    this.#timer ??= every(this.#options.clock, TICK_MS, () => this.#tick());
    if (!endpoint.acceptsPlain && this.#tls !== null) {
      this.#tls.accept(socket);
      return;
    }
    this.#sniff(socket, (protocol, bytes) => {
      if (protocol === "tls") this.#acceptTls(socket, endpoint, bytes);
      else this.#serve(socket, protocol, bytes);
    });
  }

  #acceptTls(socket: Socket, endpoint: ListenAddress, bytes: Buffer): void {
    if (!endpoint.acceptsTls || this.#tls === null) {
      socket.destroy();
      return;
    }
    const tls = this.#tls;
    runAcceptStep(socket, this.#options.log, () => tls.accept(socket, bytes));
  }

  /** Called after the TLS handshake. The protocol is sniffed because not every client uses ALPN. */
  #onSecure(socket: TLSSocket): void {
    this.#sniff(socket, (protocol, bytes) => this.#serve(socket, protocol, bytes));
  }

  #sniff(socket: Socket, onProtocol: (protocol: Protocol, bytes: Buffer) => void): void {
    this.#sniffDeadlines.set(socket, this.#options.clock.monotonicMs() + PREFACE_TIMEOUT_MS);
    socket.on("close", () => this.#sniffDeadlines.delete(socket));
    sniffProtocol(socket, (protocol, bytes) => {
      this.#sniffDeadlines.delete(socket);
      onProtocol(protocol, bytes);
    });
  }

  #serve(socket: Socket, protocol: Protocol, bytes: Buffer): void {
    const traffic = this.#options.traffic ?? "grpc+http";
    if (this.#isClosing || socket.destroyed) {
      socket.destroy();
    } else if (
      protocol === "http2" &&
      this.#exemptFromShedding?.test(bytes.toString("latin1")) === false
    ) {
      socket.destroy();
    } else if (this.#admitsOnly?.test(bytes.toString("latin1")) === false) {
      this.#queueUntilAdmitted(socket, () => this.#serve(socket.resume(), protocol, bytes));
    } else if (protocol === "http2") {
      const address = remoteAddressOf(socket);
      const connection = new Http2Connection(this.#context, socket, address, this.#onHttp2Closed);
      this.#connections.add(connection);
      connection.receive(bytes);
    } else if (protocol === "http1" && traffic !== "grpc") {
      this.#http1.accept(socket, bytes);
    } else {
      socket.destroy();
    }
  }

  /**
   * This callback is a field because a closure created in `#serve` would capture `bytes`, and so
   * keep the connection's first input buffer in memory.
   */
  readonly #onHttp2Closed = (connection: Http2Connection): void => {
    this.#connections.delete(connection);
  };

  #queueUntilAdmitted(socket: Socket, serve: () => void): void {
    this.#waiting.set(socket.pause(), serve);
    socket.on("close", () => this.#waiting.delete(socket));
    if (this.#waiting.size > MAX_WAITING_CONNECTIONS) socket.destroy();
  }

  #openStream(stream: Http2Stream, head: RequestHead): StreamSink {
    const traffic = this.#options.traffic ?? "grpc+http";
    if (this.#grpc.isGrpc(head)) {
      if (traffic === "http") return this.#grpc.rejectHttpOnly(stream);
      const reason =
        head.origin && grpcOriginError(this.#options.access ?? openToAll, head.origin.value);
      return reason === null
        ? this.#grpc.open(stream, head)
        : this.#grpc.rejectOrigin(stream, reason);
    }
    // Reject a request with a wrong content type if it can only have been meant as a gRPC call.
    if (traffic === "grpc" || this.#grpc.looksLikeGrpc(head))
      return this.#grpc.rejectContentType(stream, head);
    return openExchange(stream, head, (exchange) => this.#web.handle(exchange));
  }

  // ── Timers ──

  #tick(): void {
    if (this.#sockets.size === 0) {
      this.#timer?.cancel();
      this.#timer = null;
      return;
    }
    const nowMs = this.#options.clock.monotonicMs();
    // A sweep is the once-a-second pass that refills rate limits and detects stalled transfers.
    const isSweep = ++this.#ticks % TICKS_PER_SWEEP === 0;
    for (const connection of this.#connections) connection.tick(nowMs, isSweep);
    if (isSweep) {
      this.#context.responses.sweep(nowMs, this.#context.limitReports);
      this.#http1.sweep(nowMs);
      this.#evictSocketBuffers();
      for (const [socket, untilMs] of this.#sniffDeadlines) if (nowMs >= untilMs) socket.destroy();
    }
    this.flush();
  }

  /** The kernel may hold half as much for clients as the process may. */
  #evictSocketBuffers(): void {
    const { budget } = this.#context;
    const sockets = this.#sockets.items();
    const maxBytes = SOCKET_BUFFER_RATIO * budget.limitBytes;
    budget.evictionCount += this.#options.socketBuffers?.evict(sockets, maxBytes) ?? 0;
  }

  #checkTls(endpoints: readonly ListenAddress[]): void {
    if (this.#tls !== null || !endpoints.some((endpoint) => endpoint.acceptsTls)) return;
    throw new Error("TLS key/cert must be provided for https and unixs listen URLs");
  }

  #closeListeners(): void {
    for (const listener of this.#listeners) listener.close();
    this.#listeners.length = 0;
  }

  #destroyAll(): void {
    for (const connection of this.#connections) connection.destroy();
    this.#http1.destroy();
    for (const socket of this.#sockets.items()) socket.destroy();
  }
}

// Protocol sniffing on a new connection: TLS begins with 0x16, HTTP/2 with a fixed preface, and
// HTTP/1.1 with a method. Anything else is closed without a response.

type Protocol = "tls" | "http2" | "http1" | "unknown";

const TLS_HANDSHAKE_RECORD = 0x16;
const METHODS: ReadonlySet<string> = new Set([
  "GET",
  "HEAD",
  "POST",
  "PUT",
  "DELETE",
  "OPTIONS",
  "PATCH",
  "CONNECT",
  "TRACE",
]);
/** @fixed The length of the longest HTTP method. */
const MAX_METHOD_CHARS = 7;

/**
 * Calls `onProtocol` once with the bytes read so far, excluding an HTTP/2 preface. The socket is
 * left flowing, so `onProtocol` must attach a listener or pause it.
 */
function sniffProtocol(
  socket: Socket,
  onProtocol: (protocol: Protocol, bytes: Buffer) => void,
): void {
  let pending: Buffer | null = null;
  const onData = (chunk: Buffer): void => {
    const bytes = pending === null ? chunk : Buffer.concat([pending, chunk]);
    const protocol = protocolOf(bytes);
    pending = bytes;
    if (protocol === null) return;
    socket.removeListener("data", onData);
    onProtocol(protocol, protocol === "http2" ? bytes.subarray(PREFACE.length) : bytes);
  };
  socket.on("data", onData);
}

/** Returns null if more bytes are needed. */
function protocolOf(bytes: Uint8Array): Protocol | null {
  if (bytes[0] === TLS_HANDSHAKE_RECORD) return "tls";
  if (isPrefix(bytes, PREFACE)) return bytes.length < PREFACE.length ? null : "http2";
  const start = Buffer.from(bytes.subarray(0, MAX_METHOD_CHARS + 1)).toString("latin1");
  const space = start.indexOf(" ");
  if (space >= 0) return METHODS.has(start.slice(0, space)) ? "http1" : "unknown";
  return start.length > MAX_METHOD_CHARS || /[^A-Z]/.test(start) ? "unknown" : null;
}

function isPrefix(bytes: Uint8Array, whole: Uint8Array): boolean {
  const length = Math.min(bytes.length, whole.length);
  for (let at = 0; at < length; at++) if (bytes[at] !== whole[at]) return false;
  return true;
}
