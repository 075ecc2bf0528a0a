// The peer port, which serves HTTP/1.1 to other members. This module handles streams and snapshots
// itself, and passes raft messages and all other requests to the member's `PeerHandlers`.
//
//   GET  /raft/stream/{msgapp,message}/<id>   opens a stream on which we send messages to the peer
//   POST /raft                                one message
//   POST /raft/snapshot                       a message and a database
//   GET  /raft/probing                        health and current time
//   any path outside /raft                    PeerHandlers.onRequest
//
// Once a stream request is accepted, its socket is taken over from the HTTP server, and messages
// are written directly to the socket.

import type { Socket } from "node:net";
import type { Clock, PeerHandlers } from "../../io/io.ts";
import { SharedBudget } from "../../io/shared-budget.ts";
import { decodeMessage } from "../../wire/generated/messages/raft.ts";
import { ProtoError } from "../../wire/protobuf/reader.ts";
import type { Http1Exchange } from "../http1/connection.ts";
import { sendPlainError } from "../http1/exchange.ts";
import { Http1Server } from "../http1/server.ts";
import { checkCompatibility, hexId, parseHexId } from "./compatibility.ts";
import {
  MAX_PEER_REQUEST_BYTES,
  messageRejection,
  RequestBodies,
  sendMethodNotAllowed,
  sendResponse,
  TO_MISMATCH,
} from "./http-bodies.ts";
import type { PeerContext } from "./peer-context.ts";
import { SnapshotDownload } from "./snapshots.ts";
import { MAX_FRAME_BYTES, type StreamKind } from "./stream-codecs.ts";

/** The peer server's view of the transport's peers. */
export interface PeerDirectory {
  /** Returns false if no peer with this ID is known. */
  hasPeer(id: bigint): boolean;
  /** Hands over the socket of an accepted stream, on which this member then sends to the peer. */
  attach(id: bigint, kind: StreamKind, socket: Socket): void;
  /**
   * Exempts the connection with this remote address from being closed when there are too many
   * incoming connections.
   */
  exemptFromEviction(address: string): void;
  /**
   * Registers the URLs of a sender that is not in the member list yet (a "remote"), so that this
   * member can reply to it.
   */
  addRemote(id: bigint, urls: readonly string[]): void;
}

/**
 * The peer port's memory budget, which is mostly used for partly received request bodies. It is
 * large enough for the largest possible message.
 */
const MAX_HELD_BYTES: number = MAX_FRAME_BYTES;
/** Longer than the idle timeouts of our client and etcd's, so that the client closes first. */
const IDLE_TIMEOUT_MS = 15_000;

const STREAM_PREFIX = "/raft/stream/";

export class PeerServer {
  /** Set by `serveMember`. Raft traffic is rejected until then. */
  #context!: PeerContext;
  #handleRequest: PeerHandlers["onRequest"] | undefined;
  readonly #directory: PeerDirectory;
  readonly #bodies: RequestBodies;
  readonly #server: Http1Server;
  /** The cluster ID in hex, or "" until `serveMember` is called. */
  #clusterId = "";

  constructor(clock: Clock, directory: PeerDirectory) {
    this.#directory = directory;
    const budget = new SharedBudget(clock, MAX_HELD_BYTES);
    this.#bodies = new RequestBodies(clock, budget);
    const serve = (exchange: Http1Exchange): void => this.#onRequest(exchange);
    // The stall timeout is disabled, because a snapshot transfer enforces its own timeouts.
    const timeouts = { idleMs: IDLE_TIMEOUT_MS, stallMs: Number.POSITIVE_INFINITY };
    this.#server = new Http1Server(clock, budget, serve, timeouts);
  }

  /**
   * Sets the handler for non-Raft requests. Raft traffic is rejected until `serveMember` is called.
   */
  serveRequests(handle: PeerHandlers["onRequest"]): void {
    this.#handleRequest = handle;
  }

  /** Serves all traffic, including on the connections that are already open. */
  serveMember(context: PeerContext): void {
    this.#context = context;
    this.#clusterId = hexId(context.local.clusterId);
    this.serveRequests((request, respond) => context.local.onRequest(request, respond));
  }

  accept(socket: Socket): void {
    this.#server.accept(socket);
  }

  /** Enforces the connection timeouts. Must be called about once a second. */
  sweep(nowMs: number): void {
    this.#server.sweep(nowMs);
  }

  /** Stops the server; the caller closes the sockets. */
  close(): void {
    this.#server.drain();
  }

  #onRequest(exchange: Http1Exchange): void {
    const target = exchange.url;
    const queryStart = target.indexOf("?");
    const path = queryStart < 0 ? target : target.slice(0, queryStart);
    // Only browsers send Origin. Without this check, a web page could promote a learner (CSRF).
    if (exchange.headers["origin"] !== undefined) {
      sendPlainError(exchange, 403, "browser requests are not allowed on the peer port");
    } else if (this.#clusterId === "" && path.startsWith("/raft")) {
      sendPlainError(exchange, 503, "the member has not joined a cluster yet");
    } else if (path === "/raft") this.#onMessage(exchange);
    else if (path.startsWith(STREAM_PREFIX)) this.#onStream(exchange, path);
    else if (path === "/raft/snapshot") this.#onSnapshot(exchange);
    else if (path === "/raft/probing") this.#onProbe(exchange);
    else if (path.startsWith("/raft/")) sendPlainError(exchange, 404, "404 page not found");
    else this.#onPeerRequest(exchange, target);
  }

  // ── Streams ──

  #onStream(exchange: Http1Exchange, path: string): void {
    const { log, local } = this.#context;
    if (exchange.method !== "GET") {
      sendMethodNotAllowed(exchange, "GET");
      return;
    }
    exchange.setHeader("X-Server-Version", local.version);
    if (!this.#isCompatible(exchange)) return;
    const [kind = "", from = "", ...rest] = path.slice(STREAM_PREFIX.length).split("/");
    if ((kind !== "msgapp" && kind !== "message") || rest.length > 0) {
      const fields = { ...this.#streamLogFields(undefined), path };
      log.debug("ignored unexpected streaming request path", fields);
      sendPlainError(exchange, 404, "invalid path");
      return;
    }
    const id = parseHexId(from);
    if (id === undefined) {
      log.warn("failed to parse path into ID", { ...this.#streamLogFields(undefined), path: from });
      sendPlainError(exchange, 404, "invalid from");
      return;
    }
    if (!this.#acceptsStreamFrom(exchange, id)) return;
    const { socket } = exchange.hijack();
    socket.write(
      "HTTP/1.1 200 OK\r\n" +
        `X-Etcd-Cluster-Id: ${this.#clusterId}\r\nX-Server-Version: ${local.version}\r\n` +
        `Date: ${new Date().toUTCString()}\r\nTransfer-Encoding: chunked\r\n\r\n`,
      "latin1",
    );
    socket.resume();
    this.#directory.attach(id, kind, socket);
  }

  #acceptsStreamFrom(exchange: Http1Exchange, id: bigint): boolean {
    const { log, local } = this.#context;
    const fields = this.#streamLogFields(id);
    if (local.isRemoved(id)) {
      log.warn("rejected stream from remote peer because it was removed", fields);
      sendPlainError(exchange, 410, "removed member");
      return false;
    }
    if (!this.#directory.hasPeer(id)) {
      // This member may be lagging and not know the sender yet, but it must be able to reply.
      this.#addSenderAsRemote(exchange, id);
      const cluster = { "cluster-id": this.#clusterId };
      log.warn("failed to find remote peer in cluster", { ...fields, ...cluster });
      sendPlainError(exchange, 404, "error sender not found");
      return false;
    }
    const to = exchange.headers["x-raft-to"] ?? "";
    if (to === hexId(local.memberId)) return true;
    log.warn("ignored streaming request; ID mismatch", {
      ...this.#streamLogFields(undefined),
      "remote-peer-id-header": to,
      "remote-peer-id-from": hexId(id),
      "cluster-id": this.#clusterId,
    });
    sendPlainError(exchange, 412, TO_MISMATCH);
    return false;
  }

  #streamLogFields(from: bigint | undefined): Record<string, string> {
    const { localId } = this.#context;
    const fields = { "local-member-id": localId, "remote-peer-id-stream-handler": localId };
    return from === undefined ? fields : { ...fields, "remote-peer-id-from": hexId(from) };
  }

  // ── Messages ──

  #onMessage(exchange: Http1Exchange): void {
    if (exchange.method !== "POST") {
      sendMethodNotAllowed(exchange, "POST");
      return;
    }
    if (!this.#isCompatible(exchange)) return;
    this.#addSenderAsRemote(exchange);
    const { log, localId, metrics, local } = this.#context;
    this.#bodies.read(exchange, MAX_FRAME_BYTES, (body) => {
      const reject = (text: string, error: Error, response: string): void => {
        log.warn(text, { "local-member-id": localId, error });
        metrics.receivedFailures.with(exchange.clientInfo.remoteAddress).add();
        sendPlainError(exchange, 400, response);
      };
      if (body instanceof Error) {
        reject("failed to read Raft message", body, "error reading raft message");
        return;
      }
      let message: ReturnType<typeof decodeMessage>;
      try {
        message = decodeMessage(body);
      } catch (error) {
        if (!(error instanceof ProtoError)) throw error;
        reject("failed to unmarshal Raft message", error, "error unmarshalling raft message");
        return;
      }
      metrics.receivedBytes.with(hexId(message.from)).add(body.length);
      // Deliver the message even if it is rejected below, because the member's message handler also
      // checks the message and logs it.
      local.onMessage(message);
      const rejection = messageRejection(local, message);
      sendResponse(exchange, rejection ?? { status: 204, headers: {}, body: new Uint8Array(0) });
    });
  }

  #onSnapshot(exchange: Http1Exchange): void {
    if (exchange.method !== "POST") {
      SnapshotDownload.countRejected(this.#context);
      sendMethodNotAllowed(exchange, "POST");
      return;
    }
    if (!this.#isCompatible(exchange)) {
      SnapshotDownload.countRejected(this.#context);
      return;
    }
    this.#addSenderAsRemote(exchange);
    this.#directory.exemptFromEviction(exchange.clientInfo.remoteAddress);
    new SnapshotDownload(this.#context, exchange).start();
  }

  #onProbe(exchange: Http1Exchange): void {
    exchange.respond(200, [], `{"OK":true,"Now":"${new Date().toISOString()}"}\n`);
  }

  // ── Other requests ──

  #onPeerRequest(exchange: Http1Exchange, path: string): void {
    const { method } = exchange;
    this.#bodies.read(exchange, MAX_PEER_REQUEST_BYTES, (body) => {
      if (body instanceof Error) {
        sendPlainError(exchange, 400, "error reading body");
        return;
      }
      const headers: Record<string, string> = {};
      for (const [name, value] of Object.entries(exchange.headers)) headers[name] = String(value);
      this.#handleRequest!({ method, path, headers, body }, (response) =>
        sendResponse(exchange, response),
      );
    });
  }

  /** Responds with 412 and returns false if the sender is incompatible with this member. */
  #isCompatible(exchange: Http1Exchange): boolean {
    const { log, local } = this.#context;
    exchange.setHeader("X-Etcd-Cluster-Id", this.#clusterId);
    const reason = checkCompatibility(local, (name) => exchange.headers[name], log);
    if (reason === null) return true;
    // Close the connection, so that the rest of the body is not transferred needlessly.
    if (exchange.method === "POST") exchange.closesConnection = true;
    sendPlainError(exchange, 412, reason);
    return false;
  }

  #addSenderAsRemote(exchange: Http1Exchange, id?: bigint): void {
    const from = id ?? parseHexId(exchange.headers["x-server-from"] ?? "");
    const urls = Buffer.from(exchange.headers["x-peerurls"] ?? "", "latin1").toString();
    if (from !== undefined && urls !== "") this.#directory.addRemote(from, urls.split(","));
  }
}
