// The transport between members, compatible with etcd's rafthttp: it implements `Network` over
// HTTP/1.1.
//
//   PeerServer ◄── other members dial us: streams that we write, POSTed messages, other requests
//   Peer …     ──► we dial them: streams that we read, POSTed messages, snapshots, probes
//
// `send` costs one socket write per stream, because raft passes all messages of a Ready batch in
// one call.

import type { Socket } from "node:net";
import { assert } from "../../base/assert.ts";
import { FairQueue } from "../../base/fair-queue.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import type {
  Clock,
  Network,
  PeerHandlers,
  PeerRequest,
  PeerResponse,
  RequestNetwork,
  SnapshotSource,
  Timer,
} from "../../io/io.ts";
import type { PeerError } from "../../io/peer-error.ts";
import type { Message } from "../../wire/generated/messages/raft.ts";
import { clientNetworkOf, remoteAddressOf } from "../remote-address.ts";
import type { Listener } from "../server/listener.ts";
import { hexId, peerRequestHeaders } from "./compatibility.ts";
import { peerAddress } from "./dial.ts";
import { HttpClient } from "./http-client.ts";
import { Peer, Remote } from "./peer.ts";
import { DEFAULT_TIMEOUTS, type PeerContext, type PeerTimeouts } from "./peer-context.ts";
import { PeerMetrics } from "./peer-metrics.ts";
import { type PeerDirectory, PeerServer } from "./peer-server.ts";
import type { PeerTls } from "./peer-tls.ts";
import type { StreamKind } from "./stream-codecs.ts";
import { HEARTBEATS_PER_TIMEOUT } from "./stream-writer.ts";

/** Default timeout for a request to a peer. */
const REQUEST_TIMEOUT_MS = 5000;
/**
 * Limits the number of "remotes", which are senders that are not in the membership and are known
 * only from their request headers. The limit is needed because any client that can reach the peer
 * port can claim arbitrary member IDs. A cluster that is adding a member has one remote. Above the
 * limit, the oldest remote is dropped.
 */
const MAX_REMOTES = 64;

/**
 * Limits incoming connections other than streams and snapshots, to leave file descriptors for the
 * WAL and the backend. A seven-member cluster needs about 50. Above the limit, the transport closes
 * the oldest connection of the host that has the most connections. This evicts idle connections
 * rather than a member that is just connecting.
 */
const MAX_INCOMING_CONNECTIONS = 64;

export interface PeerTransportOptions {
  readonly clock: Clock;
  readonly log: Logger;
  /**
   * The bound addresses of the peer port. Incoming connections wait until `listen` or
   * `serveRequests` is called.
   */
  readonly listeners: readonly Listener[];
  readonly timeouts?: Partial<PeerTimeouts>;
  /** Needed for https:// and unixs:// URLs. */
  readonly tls?: PeerTls | undefined;
  /** The local address of outgoing connections. */
  readonly localAddress?: string | undefined;
}

export class PeerTransport implements Network, RequestNetwork, PeerDirectory {
  readonly metrics: PeerMetrics = new PeerMetrics();
  readonly #options: PeerTransportOptions;
  readonly #timeouts: PeerTimeouts;
  readonly #client: HttpClient;
  readonly #tls: PeerTls | undefined;
  readonly #peers = new KeyedMap<bigint, Peer>();
  readonly #remotes = new KeyedMap<bigint, Remote>();
  readonly #sockets = new Set<Socket>();
  /**
   * The remote addresses of the connections that count toward `MAX_INCOMING_CONNECTIONS`, grouped
   * by host (`clientNetworkOf`).
   */
  readonly #incoming = new FairQueue<string>();
  readonly #incomingSockets = new KeyedMap<string, Socket>();
  #context: PeerContext | null = null;
  #server: PeerServer | null = null;
  #timer: Timer | null = null;
  #isClosed = false;
  #wasRemoved = false;

  constructor(options: PeerTransportOptions) {
    this.#options = options;
    this.#timeouts = { ...DEFAULT_TIMEOUTS, ...options.timeouts };
    this.#tls = options.tls;
    this.#client = new HttpClient({ tls: this.#tls, localAddress: options.localAddress });
  }

  // ── Network ──

  listen(handlers: PeerHandlers): void {
    assert(this.#context === null, "transport listens twice");
    const { clock, log } = this.#options;
    const localId = hexId(handlers.memberId);
    const context: PeerContext = {
      clock,
      log,
      localId,
      metrics: this.metrics,
      timeouts: this.#timeouts,
      client: this.#client,
      local: handlers,
      requestHeaders: () => peerRequestHeaders(handlers),
      onRemoved: () => this.#onRemoved(),
    };
    this.#context = context;
    // etcd counts every member as known to itself.
    this.metrics.knownPeers.with(context.localId, context.localId).set(1);
    this.#ensureServer().serveMember(context);
  }

  serveRequests(handle: PeerHandlers["onRequest"]): void {
    this.#ensureServer().serveRequests(handle);
  }

  /** Returns the server, and starts accepting connections on the first call. */
  #ensureServer(): PeerServer {
    if (this.#server !== null) return this.#server;
    const { clock, log, listeners } = this.#options;
    const server = new PeerServer(clock, this);
    this.#server = server;
    this.#tls?.serve((socket) => server.accept(socket));
    for (const listener of listeners) {
      const { acceptsTls } = listener.endpoint;
      listener.serve(log, (socket) => this.#onSocket(socket, acceptsTls));
    }
    this.#scheduleTick();
    return server;
  }

  addPeer(id: bigint, urls: readonly string[]): void {
    const context = this.#context!;
    if (this.#isClosed || this.#peers.has(id)) return;
    this.#remotes.get(id)?.stop();
    this.#remotes.delete(id);
    this.#warnOfInvalidUrls(id, urls);
    this.#peers.set(id, new Peer(context, id, urls));
    this.metrics.addPeer(context.localId, hexId(id));
    context.log.info("added remote peer", {
      "local-member-id": context.localId,
      "remote-peer-id": hexId(id),
      "remote-peer-urls": urls,
    });
  }

  addRemote(id: bigint, urls: readonly string[]): void {
    const context = this.#context!;
    if (this.#isClosed || id === context.local.memberId) return;
    if (this.#peers.has(id) || this.#remotes.has(id) || urls.some(isInvalidUrl)) return;
    if (this.#remotes.size >= MAX_REMOTES) this.#dropOldestRemote();
    this.#remotes.set(id, new Remote(context, id, urls));
    context.log.info("added new remote peer", {
      "local-member-id": context.localId,
      "remote-peer-id": hexId(id),
      "remote-peer-urls": urls,
    });
  }

  #dropOldestRemote(): void {
    for (const [id, remote] of this.#remotes) {
      remote.stop();
      this.#remotes.delete(id);
      return;
    }
  }

  updatePeer(id: bigint, urls: readonly string[]): void {
    const peer = this.#peers.get(id);
    if (peer === undefined) return;
    this.#warnOfInvalidUrls(id, urls);
    peer.update(urls);
    this.#context!.log.info("updated remote peer", {
      "local-member-id": this.#context!.localId,
      "updated-remote-peer-id": hexId(id),
      "updated-remote-peer-urls": urls,
    });
  }

  removePeer(id: bigint): void {
    const { localId, log } = this.#context!;
    const fields = { "local-member-id": localId, "removed-remote-peer-id": hexId(id) };
    const peer = this.#peers.get(id);
    if (peer === undefined) {
      log.warn("skipped removing already removed peer", fields);
      return;
    }
    this.#peers.delete(id);
    peer.stop();
    const currentIds = [...this.#peers.keys(), ...this.#remotes.keys()].map(hexId);
    this.metrics.removePeer(localId, hexId(id), currentIds);
    log.info("removed remote peer", fields);
  }

  send(messages: readonly Message[]): void {
    for (const message of messages) {
      if (message.to === 0n) continue;
      const peer = this.#peers.get(message.to);
      if (peer !== undefined) peer.send(message);
      else this.#remotes.get(message.to)?.send(message);
    }
    for (const peer of this.#peers.values()) peer.flush();
  }

  sendSnapshot(message: Message, database: SnapshotSource, done: (isOk: boolean) => void): void {
    const peer = this.#peers.get(message.to);
    if (peer === undefined) {
      database.close();
      done(false);
    } else {
      peer.sendSnapshot(message, database, done);
    }
  }

  request(
    url: string,
    request: PeerRequest,
    done: (response: PeerResponse | PeerError) => void,
  ): void {
    const { timeoutMs = REQUEST_TIMEOUT_MS } = request;
    this.#client.call({ ...request, url, timeoutMs }, done);
  }

  activeSinceMs(id: bigint): number | undefined {
    return this.#peers.get(id)?.status.activeSinceMs;
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#timer?.cancel();
    for (const listener of this.#options.listeners) listener.close();
    for (const remote of this.#remotes.values()) remote.stop();
    for (const peer of this.#peers.values()) peer.stop();
    this.#remotes.clear();
    this.#peers.clear();
    this.#server?.close();
    this.#client.close();
    // Close once pending output has been written.
    for (const socket of this.#sockets) socket.destroySoon();
  }

  // ── PeerDirectory ──

  hasPeer(id: bigint): boolean {
    return this.#peers.has(id);
  }

  attach(id: bigint, kind: StreamKind, socket: Socket): void {
    this.exemptFromEviction(remoteAddressOf(socket));
    this.#peers.get(id)!.attach(kind, socket);
  }

  exemptFromEviction(address: string): void {
    const socket = this.#incomingSockets.get(address);
    if (socket === undefined) return;
    this.#incomingSockets.delete(address);
    this.#incoming.delete(clientNetworkOf(socket.remoteAddress), address);
  }

  /** Tracks a connection by its remote address, because with TLS it has two socket objects. */
  #trackIncoming(socket: Socket): void {
    const address = remoteAddressOf(socket);
    const network = clientNetworkOf(socket.remoteAddress);
    this.#incoming.add(network, address);
    this.#incomingSockets.set(address, socket);
    socket.on("close", () => {
      if (this.#incomingSockets.get(address) !== socket) return;
      this.#incomingSockets.delete(address);
      this.#incoming.delete(network, address);
    });
    if (this.#incoming.size <= MAX_INCOMING_CONNECTIONS) return;
    // Evict the oldest connection of the host that has the most connections.
    const oldest = this.#incoming.evictOldest()!;
    this.#incomingSockets.get(oldest)!.destroy();
    this.#incomingSockets.delete(oldest);
  }

  #onSocket(socket: Socket, isSecure: boolean): void {
    if (this.#isClosed) {
      socket.destroy();
      return;
    }
    this.#sockets.add(socket);
    socket.on("close", () => this.#sockets.delete(socket));
    this.#trackIncoming(socket);
    if (!isSecure) this.#server!.accept(socket);
    else if (this.#tls === undefined) socket.destroy();
    else this.#tls.accept(socket);
  }

  /** Logs a warning for each invalid URL of a peer. An empty list counts as one invalid URL. */
  #warnOfInvalidUrls(id: bigint, urls: readonly string[]): void {
    for (const url of urls.length === 0 ? [""] : urls) {
      const { invalidReason: error } = peerAddress(url);
      if (error === null) continue;
      const fields = { "remote-peer-id": hexId(id), "remote-peer-url": url, error };
      this.#context!.log.warn("peer cannot be reached at its URL", fields);
    }
  }

  #scheduleTick(): void {
    const periodMs = this.#timeouts.readMs / HEARTBEATS_PER_TIMEOUT;
    this.#timer = this.#options.clock.after(periodMs, () => {
      for (const peer of this.#peers.values()) peer.tick();
      // Enforce the timeouts of incoming connections.
      this.#server?.sweep(this.#options.clock.monotonicMs());
      this.#scheduleTick();
    });
  }

  #onRemoved(): void {
    if (this.#wasRemoved || this.#isClosed) return;
    this.#wasRemoved = true;
    this.#context!.local.onRemoved();
  }
}

function isInvalidUrl(url: string): boolean {
  return peerAddress(url).invalidReason !== null;
}
