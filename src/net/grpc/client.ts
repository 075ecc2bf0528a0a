// A client's gRPC connection to one address.
//
//            connect()                 first SETTINGS
//   idle ─────────────► connecting ───────────────────► ready
//                         │    ▲                          │
//           attempt fails │    │ retry after a backoff    │ connection lost, or GOAWAY
//                         └─► failed ◄────────────────────┘
//
// `close()` moves the channel from any state to "closed", which is final.
//
// When a connection cannot take new streams (for example, because it has run out of stream IDs),
// the channel opens a replacement and lets the open calls finish on the old connection.
//
// A connection becomes ready only once the server has sent its first HTTP/2 frame. The channel
// therefore never uses a plaintext connection to a TLS port, or a TLS connection to a plaintext
// port. `onChange` listeners run after every state change.

import type { Socket } from "node:net";
import { systemErrorText } from "../../base/file-error.ts";
import { Code, NO_CONNECTION_ERROR, RpcError } from "../../wire/status.ts";
import { connectSocket, lookupTimeoutOf } from "../connect.ts";
import { DnsError } from "../dns-query.ts";
import { ClientSession } from "../http2/client/client-session.ts";
import { joinHostPort } from "../resolver.ts";
import { tlsErrorText } from "../tls/tls-error-text.ts";
import {
  type CallLimits,
  type CallOptions,
  type ClientStream,
  Http2Call,
  sendLimitError,
  timeoutHeader,
} from "./client-call.ts";
import { CONTEXT_DEADLINE_EXCEEDED, Unprocessed } from "./client-errors.ts";
import { type ClientTls, dialTls } from "./client-tls.ts";

export interface ChannelOptions extends CallLimits {
  readonly address: Address;
  /** The `:authority` of the calls. */
  readonly authority: string;
  /** Omit for plaintext connections. */
  readonly tls?: ClientTls | undefined;
  /** Interval between keepalive pings while calls are open. 0 disables them. */
  readonly keepaliveTimeMs?: number | undefined;
  readonly keepaliveTimeoutMs?: number | undefined;
  /**
   * The 8-byte payload of a PING to send with each connection's preface. `etcdctl status` uses it
   * to identify itself to a member that is still starting.
   */
  readonly initialPing?: Uint8Array | undefined;
  /** Receives a debug message for each connection event. */
  readonly trace?: ((event: string) => void) | undefined;
}

export type ChannelState = "idle" | "connecting" | "ready" | "failed" | "closed";

/** The local and remote addresses of a connection. */
export type SocketAddresses = Pick<
  Socket,
  "localAddress" | "localPort" | "remoteAddress" | "remotePort"
>;

/** What a client needs from a connection. Implemented by `Channel` and by test fakes. */
export interface Connection {
  readonly state: ChannelState;
  /** Why the last attempt failed, or "". */
  readonly lastError: string;
  /** The connection's addresses, or undefined unless the state is "ready". */
  readonly addresses: SocketAddresses | undefined;
  /**
   * A counter that increases while bulk data is being transferred in either direction; see
   * `ClientSession.progress`.
   */
  readonly progress?: number;
  connect(): void;
  onChange(listener: () => void): void;
  /** While `isWaiting` is true, the reconnect timer keeps the process from exiting. */
  keepProcessAlive?(isWaiting: boolean): void;
  /**
   * Replaces the connection with a new one, because the member that it leads to is unhealthy. Open
   * calls get `graceMs` to finish.
   */
  reconnect?(reason: string, graceMs: number): void;
  /**
   * Closes the old connection that `reconnect` replaced, which aborts its calls. Does nothing if
   * that connection has since acknowledged a ping.
   */
  closeReplaced?(): void;
  unary(path: string, message: Uint8Array, options: CallOptions): Promise<Uint8Array>;
  stream(path: string, options: CallOptions): ClientStream;
  close(): void;
}

const KEEPALIVE_TIME_MS = 10_000;
const KEEPALIVE_TIMEOUT_MS = 6_000;
/** Servers close connections that ping more often; grpc-go has the same minimum. */
const MIN_KEEPALIVE_TIME_MS = 10_000;

/** Bounds a connection attempt, so that an unresponsive host does not block for minutes. */
const CONNECT_TIMEOUT_MS = 20_000;

/**
 * Exponential backoff for reconnects. It starts short because members restart within seconds, and
 * the cap bounds how long a client takes to recover after an outage.
 */
const RECONNECT_FIRST_MS = 100;
const RECONNECT_FACTOR = 1.6;
const MAX_RECONNECT_MS = 1_000;

/** grpc-go's prefix for errors that occur between the handshake and the server's first frame. */
const PREFACE_ERROR_PREFIX = "error reading server preface: ";

export class Channel implements Connection {
  readonly #options: ChannelOptions;
  readonly #listeners: (() => void)[] = [];
  #state: ChannelState = "idle";
  #session: ClientSession | undefined;
  /** Connections that accept no new calls but still have calls in flight. */
  readonly #draining = new Set<ClientSession>();
  /** The connection most recently replaced by `reconnect`, until it acknowledges a ping. */
  #replacedSession: ClientSession | undefined;
  #socket: Socket | undefined;
  #lastError = "";
  #backoffMs = RECONNECT_FIRST_MS;
  #backoffTimer: NodeJS.Timeout | undefined;
  /** Times out the current connection attempt. */
  #connectTimer: NodeJS.Timeout | undefined;
  #keepaliveTimer: NodeJS.Timeout | undefined;
  #keepsProcessAlive = false;

  constructor(options: ChannelOptions) {
    this.#options = options;
  }

  get state(): ChannelState {
    return this.#state;
  }

  get lastError(): string {
    return this.#lastError;
  }

  get addresses(): SocketAddresses | undefined {
    return this.#state === "ready" ? this.#socket : undefined;
  }

  get progress(): number {
    return this.#session?.progress ?? 0;
  }

  onChange(listener: () => void): void {
    this.#listeners.push(listener);
  }

  keepProcessAlive(isWaiting: boolean): void {
    this.#keepsProcessAlive = isWaiting;
    if (isWaiting) this.#backoffTimer?.ref();
    else this.#backoffTimer?.unref();
  }

  connect(): void {
    if (this.#state !== "idle") return;
    this.#tryConnect();
  }

  /** @throws RpcError | Unprocessed */
  async unary(path: string, message: Uint8Array, options: CallOptions): Promise<Uint8Array> {
    const error = sendLimitError(message, this.#options);
    if (error !== undefined) throw error;
    return this.stream(path, options).exchange(message);
  }

  /** @throws Unprocessed when the channel is not ready; RpcError when the call cannot be sent */
  stream(path: string, options: CallOptions): Http2Call {
    const session = this.#session;
    if (this.#state !== "ready" || session?.isOpen !== true) {
      throw new Unprocessed(NO_CONNECTION_ERROR);
    }
    const { metadata, timeoutMs = Number.POSITIVE_INFINITY } = options;
    if (timeoutMs <= 0) throw CONTEXT_DEADLINE_EXCEEDED;
    const head = { path, metadata, timeout: timeoutHeader(timeoutMs) };
    if (session.headerListBytes(head) > session.maxHeaderListBytes) {
      // grpc-go's error message, with the code that the server would have returned.
      const limit = `the maximum size (${session.maxHeaderListBytes} bytes) set by server`;
      throw new RpcError(Code.ResourceExhausted, `header list size to send violates ${limit}`);
    }
    this.#scheduleKeepalive();
    // Returns why the call's connection was lost, or "" if that connection is still current.
    const lostReason = (): string => (this.#session === session ? "" : this.#lastError || "EOF");
    return new Http2Call(session, head, this.#options, options, lostReason);
  }

  reconnect(reason: string, graceMs: number): void {
    const session = this.#session;
    if (session === undefined || this.#state !== "ready") return;
    this.#replacedSession = session;
    session.ping(() => {
      if (this.#replacedSession === session) this.#replacedSession = undefined;
    });
    this.#onFailure(session, reason, /* isGraceful */ true);
    setTimeout(() => session.destroy(), graceMs).unref();
  }

  closeReplaced(): void {
    this.#replacedSession?.destroy();
    this.#replacedSession = undefined;
  }

  close(): void {
    if (this.#state === "closed") return;
    clearTimeout(this.#backoffTimer);
    clearTimeout(this.#connectTimer);
    clearTimeout(this.#keepaliveTimer);
    this.#lastError = "the client was closed";
    const session = this.#session;
    this.#session = undefined;
    session?.destroy();
    for (const draining of this.#draining) draining.destroy();
    this.#setState("closed");
  }

  #setState(state: ChannelState): void {
    this.#state = state;
    this.#options.trace?.(`${this.#options.authority}: ${state}`);
    for (const listener of this.#listeners) listener();
  }

  #tryConnect(): void {
    this.#setState("connecting");
    const { address } = this.#options;
    if (address.kind === "bad") this.#onFailure(undefined, address.reason);
    else this.#dial(address);
  }

  #dial(address: ValidAddress): void {
    const { authority, initialPing, tls } = this.#options;
    const options = { onData: (bytes: Uint8Array): void => session.receive(bytes) };
    const socket =
      tls === undefined ? connectSocket(address, options) : dialTls(address, tls, options);
    const scheme = tls === undefined ? "http" : "https";
    const session: ClientSession = new ClientSession(
      socket,
      { scheme, authority },
      {
        onReady: () => this.#onReady(session),
        // Calls that the server has accepted may finish; new ones use a new connection.
        onGoaway: () => this.#onFailure(session, "the server is going away", /* isGraceful */ true),
        onNoMoreStreams: () => this.#replace(session),
        onProtocolError: (reason) =>
          this.#onFailure(
            session,
            this.#state === "ready" ? reason : PREFACE_ERROR_PREFIX + reason,
          ),
      },
    );
    if (initialPing) session.ping(() => {}, initialPing);
    this.#session = session;
    this.#socket = socket;
    this.#connectTimer = setTimeout(
      () => this.#onFailure(session, lookupTimeoutOf(socket)?.message ?? "i/o timeout"),
      CONNECT_TIMEOUT_MS,
    );
    this.#watchErrors(session, socket, address);
  }

  #replace(session: ClientSession): void {
    if (this.#session !== session || this.#state !== "ready") return;
    this.#session = undefined;
    this.#draining.add(session);
    session.drain();
    this.#tryConnect();
  }

  #onReady(session: ClientSession): void {
    if (this.#session !== session) return;
    clearTimeout(this.#connectTimer);
    this.#backoffMs = RECONNECT_FIRST_MS;
    this.#lastError = "";
    this.#setState("ready");
  }

  #watchErrors(session: ClientSession, socket: Socket, address: ValidAddress): void {
    // Translate errors after the handshake too, because a TLS 1.3 server verifies the client
    // certificate only after the client considers the handshake complete.
    let errorPrefix = "";
    socket.once(this.#options.tls === undefined ? "connect" : "secureConnect", () => {
      errorPrefix = PREFACE_ERROR_PREFIX;
    });
    const fail = (text: string): void =>
      this.#onFailure(session, this.#state === "ready" ? text : errorPrefix + text);
    socket.on("error", (error) =>
      fail(dialErrorText(error, address, /* isConnecting */ errorPrefix === "")),
    );
    socket.on("close", () => {
      fail("EOF");
      // After a GOAWAY the session is no longer current, but its remaining calls must still fail.
      session.destroy();
      this.#draining.delete(session);
    });
  }

  #onFailure(session: ClientSession | undefined, reason: string, isGraceful = false): void {
    if (this.#session !== session || this.#state === "closed" || this.#state === "failed") return;
    clearTimeout(this.#connectTimer);
    this.#lastError = reason;
    this.#session = undefined;
    if (isGraceful && session !== undefined) {
      this.#draining.add(session);
      session.drain();
    } else session?.destroy();
    this.#options.trace?.(`${this.#options.authority}: ${reason}`);
    const wasReady = this.#state === "ready";
    this.#setState("failed");
    // Reconnect immediately if the connection was working. Back off only on repeated failures.
    this.#backoffTimer = setTimeout(() => this.#tryConnect(), wasReady ? 0 : this.#backoffMs);
    if (!this.#keepsProcessAlive) this.#backoffTimer.unref();
    this.#backoffMs = Math.min(MAX_RECONNECT_MS, this.#backoffMs * RECONNECT_FACTOR);
  }

  /** Sends pings while calls are open, so that a dead server is noticed. */
  #scheduleKeepalive(): void {
    const { keepaliveTimeMs = KEEPALIVE_TIME_MS } = this.#options;
    if (this.#keepaliveTimer !== undefined || keepaliveTimeMs <= 0) return;
    const everyMs = Math.max(MIN_KEEPALIVE_TIME_MS, keepaliveTimeMs);
    this.#keepaliveTimer = setTimeout(() => {
      this.#keepaliveTimer = undefined;
      for (const session of [this.#session, ...this.#draining]) {
        if (session?.hasStreams) this.#ping(session);
      }
    }, everyMs);
    this.#keepaliveTimer.unref();
  }

  #ping(session: ClientSession): void {
    let { progress } = session;
    const timer = setTimeout(() => {
      if (session.progress === progress) {
        this.#onFailure(session, "keepalive ping failed to receive ACK within timeout");
        session.destroy();
      } else {
        // The ping or its acknowledgment is queued behind data on a slow link.
        progress = session.progress;
        timer.refresh();
      }
    }, this.#options.keepaliveTimeoutMs ?? KEEPALIVE_TIMEOUT_MS);
    timer.unref();
    session.ping(() => {
      clearTimeout(timer);
      this.#scheduleKeepalive();
    });
  }
}

// Server addresses and dial errors. The errors use the wording of Go's net and crypto/tls packages,
// because operators search their logs for it.

export type Address =
  | { readonly kind: "tcp"; readonly host: string; readonly port: number }
  | { readonly kind: "unix"; readonly path: string }
  /** An invalid address. Every attempt fails with `reason`. */
  | { readonly kind: "bad"; readonly reason: string };

type ValidAddress = Exclude<Address, { kind: "bad" }>;

/**
 * Translates a socket error into Go's wording. `isConnecting` is true until the connection is
 * established, including its TLS handshake.
 */
export function dialErrorText(error: Error, address: ValidAddress, isConnecting: boolean): string {
  // Node may have tried both address families of a name.
  const first = error instanceof AggregateError ? (error.errors[0] as Error) : error;
  const { syscall } = first as NodeJS.ErrnoException;
  const tls = first.message.startsWith("tls: ") ? first.message : tlsErrorText(first);
  if (tls !== undefined) return isConnecting ? `authentication handshake failed: ${tls}` : tls;
  if (first instanceof DnsError) return `Error while dialing: dial tcp: ${first.message}`;
  const target =
    address.kind === "tcp"
      ? `tcp ${joinHostPort(address.host, address.port)}`
      : `unix ${address.path}`;
  const text = systemErrorText(first);
  if (text === undefined) return first.message;
  return syscall === "read" || syscall === "write"
    ? `${syscall} ${target}: ${text}`
    : `Error while dialing: dial ${target}: ${syscall ?? "connect"}: ${text}`;
}
