// A client's gRPC connection to one address.
//
//            connect()                 first SETTINGS
//   idle ─────────────► connecting ───────────────────► ready
//    ▲                    │    ▲                          │
//    │ close()      fails │    │ after a growing pause    │ lost, or GOAWAY
//    └── closed           └────┴──────────────────────────┘
//
// An exhausted connection (see `ClientSession`) is replaced while its open calls continue.
//
// The connection is ready when the server has spoken HTTP/2, so a plain connection to a TLS port
// (or the other way round) never counts. `onChange` is called after every change of the state.

import { connect as connectSocket, type Socket } from "node:net";
import { Code, RpcError } from "../../wire/status.ts";
import { ClientSession } from "../http2/client/client-session.ts";
import { joinHostPort } from "../resolver.ts";
import { configureSocket, tcpOptions } from "../tcp.ts";
import {
  type CallLimits,
  type CallOptions,
  type ClientStream,
  Http2Call,
  timeoutHeader,
  tooLarge,
} from "./client-call.ts";
import { CONTEXT_DEADLINE_EXCEEDED, Unprocessed } from "./client-errors.ts";
import { type ClientTls, TlsDialer } from "./client-tls.ts";

export interface ChannelOptions extends CallLimits {
  readonly address: Address;
  /** The `:authority` of the calls. */
  readonly authority: string;
  /** Without it, connections are plaintext. */
  readonly tls?: ClientTls | undefined;
  /** After how long without a ping a server with open calls gets one. 0: never. */
  readonly keepaliveTimeMs?: number | undefined;
  readonly keepaliveTimeoutMs?: number | undefined;
  /** Eight bytes for a ping that leaves with the first bytes of each connection. */
  readonly greeting?: Uint8Array | undefined;
  /** Receives one sentence for each event of the connection. */
  readonly trace?: ((event: string) => void) | undefined;
}

export type ChannelState = "idle" | "connecting" | "ready" | "failed" | "closed";

/** The socket of a connection, which knows the addresses of both ends. */
export type Peer = Pick<Socket, "localAddress" | "localPort" | "remoteAddress" | "remotePort">;

/** What a client needs from a connection. `Channel` implements it; tests have their own. */
export interface Connection {
  readonly state: ChannelState;
  /** Why the last attempt failed, or "". */
  readonly lastError: string;
  /** Undefined unless ready. */
  readonly peer: Peer | undefined;
  /** Grows while data moves on the connection: see `ClientSession.progress`. */
  readonly progress?: number;
  connect(): void;
  onChange(listener: () => void): void;
  /** While a call waits, an attempt to connect keeps the process alive. */
  hold?(isWaiting: boolean): void;
  /**
   * Connects again, as the member behind this connection is of no use. Calls that are open have
   * `graceMs` to end.
   */
  renew?(reason: string, graceMs: number): void;
  /** Ends the calls of the connection before `renew`, unless it has come to life again. */
  endRenewed?(): void;
  unary(path: string, message: Uint8Array, options: CallOptions): Promise<Uint8Array>;
  stream(path: string, options: CallOptions): ClientStream;
  close(): void;
}

const KEEPALIVE_TIME_MS = 10_000;
const KEEPALIVE_TIMEOUT_MS = 6_000;
/** Servers close connections that ping more often; grpc-go has the same minimum. */
const KEEPALIVE_TIME_MIN_MS = 10_000;

/** Limits the time for a new connection, so that a silent host does not block for minutes. */
const CONNECT_TIMEOUT_MS = 20_000;

/**
 * Pause between attempts: short at first, because members restart within seconds. The longest one
 * limits how long a client stays away after an outage.
 */
const RECONNECT_FIRST_MS = 100;
const RECONNECT_FACTOR = 1.6;
const RECONNECT_MAX_MS = 1_000;

/** Go's words before an error between the handshake and the server's first frame. */
const NO_PREFACE = "error reading server preface: ";

export class Channel implements Connection {
  readonly #options: ChannelOptions;
  readonly #dialer: TlsDialer | undefined;
  readonly #listeners: (() => void)[] = [];
  #state: ChannelState = "idle";
  #session: ClientSession | undefined;
  /** Connections that take no new calls, but have some that may end. */
  readonly #leaving = new Set<ClientSession>();
  /** The last of them that `renew` has replaced, until it answers a ping. */
  #renewed: ClientSession | undefined;
  #socket: Socket | undefined;
  #lastError = "";
  #pauseMs = RECONNECT_FIRST_MS;
  #pause: NodeJS.Timeout | undefined;
  /** Ends an attempt to connect. */
  #deadline: NodeJS.Timeout | undefined;
  #keepalive: NodeJS.Timeout | undefined;
  #isHeld = false;

  constructor(options: ChannelOptions) {
    this.#options = options;
    this.#dialer = options.tls && new TlsDialer(options.tls);
  }

  get state(): ChannelState {
    return this.#state;
  }

  get lastError(): string {
    return this.#lastError;
  }

  get peer(): Peer | undefined {
    return this.#state === "ready" ? this.#socket : undefined;
  }

  get progress(): number {
    return this.#session?.progress ?? 0;
  }

  onChange(listener: () => void): void {
    this.#listeners.push(listener);
  }

  hold(isWaiting: boolean): void {
    this.#isHeld = isWaiting;
    if (isWaiting) this.#pause?.ref();
    else this.#pause?.unref();
  }

  connect(): void {
    if (this.#state !== "idle") return;
    this.#attempt();
  }

  /** @throws RpcError | Unprocessed */
  async unary(path: string, message: Uint8Array, options: CallOptions): Promise<Uint8Array> {
    const error = tooLarge(message, this.#options);
    if (error !== undefined) throw error;
    return this.stream(path, options).exchange(message);
  }

  /** @throws Unprocessed when the channel is not ready; RpcError when the call cannot be sent */
  stream(path: string, options: CallOptions): Http2Call {
    const session = this.#session;
    if (this.#state !== "ready" || session?.isOpen !== true) {
      throw new Unprocessed(new RpcError(Code.Unavailable, "there is no connection available"));
    }
    const { metadata, timeoutMs = Number.POSITIVE_INFINITY } = options;
    if (timeoutMs <= 0) throw CONTEXT_DEADLINE_EXCEEDED;
    const head = { path, metadata, timeout: timeoutHeader(timeoutMs) };
    if (session.headerListBytes(head) > session.headerListBytesMax) {
      // grpc-go's text, with the code that the server would have returned.
      const limit = `the maximum size (${session.headerListBytesMax} bytes) set by server`;
      throw new RpcError(Code.ResourceExhausted, `header list size to send violates ${limit}`);
    }
    this.#scheduleKeepalive();
    const lost = (): string => (this.#session === session ? "" : this.#lastError || "EOF");
    return new Http2Call(session, head, this.#options, options, lost);
  }

  renew(reason: string, graceMs: number): void {
    const session = this.#session;
    if (session === undefined || this.#state !== "ready") return;
    this.#renewed = session;
    session.ping(() => {
      if (this.#renewed === session) this.#renewed = undefined;
    });
    this.#failed(session, reason, true);
    setTimeout(() => session.destroy(), graceMs).unref();
  }

  endRenewed(): void {
    this.#renewed?.destroy();
    this.#renewed = undefined;
  }

  close(): void {
    if (this.#state === "closed") return;
    clearTimeout(this.#pause);
    clearTimeout(this.#deadline);
    clearTimeout(this.#keepalive);
    this.#lastError = "the client was closed";
    const session = this.#session;
    this.#session = undefined;
    session?.destroy();
    for (const one of this.#leaving) one.destroy();
    this.#change("closed");
  }

  #change(state: ChannelState): void {
    this.#state = state;
    this.#options.trace?.(`${this.#options.authority}: ${state}`);
    for (const listener of this.#listeners) listener();
  }

  #attempt(): void {
    this.#change("connecting");
    const { address } = this.#options;
    if (address.kind === "bad") this.#failed(undefined, address.reason);
    else this.#dial(address);
  }

  #dial(address: ReachableAddress): void {
    let socket: Socket;
    try {
      socket = this.#openSocket(address);
    } catch (error) {
      this.#failed(undefined, (error as Error).message);
      return;
    }
    const { authority, greeting } = this.#options;
    const scheme = this.#dialer ? "https" : "http";
    const session = new ClientSession(
      socket,
      { scheme, authority },
      {
        onReady: () => this.#onReady(session),
        // Calls that the server has accepted may finish; new ones use a new connection.
        onGoaway: () => this.#failed(session, "the server is going away", true),
        onExhausted: () => this.#replace(session),
        onBroken: (reason) =>
          this.#failed(session, this.#state === "ready" ? reason : NO_PREFACE + reason),
      },
    );
    if (greeting) session.ping(() => {}, greeting);
    this.#session = session;
    this.#socket = socket;
    this.#deadline = setTimeout(() => this.#failed(session, "i/o timeout"), CONNECT_TIMEOUT_MS);
    this.#watchErrors(session, socket, address);
  }

  #replace(session: ClientSession): void {
    if (this.#session !== session || this.#state !== "ready") return;
    this.#session = undefined;
    this.#leaving.add(session);
    session.leave();
    this.#attempt();
  }

  #onReady(session: ClientSession): void {
    if (this.#session !== session) return;
    clearTimeout(this.#deadline);
    this.#pauseMs = RECONNECT_FIRST_MS;
    this.#lastError = "";
    this.#change("ready");
  }

  #watchErrors(session: ClientSession, socket: Socket, address: ReachableAddress): void {
    // Errors after the handshake get Go's texts, too: a TLS 1.3 server checks the client's
    // certificate only after the client has finished its handshake.
    let before = "";
    socket.once(this.#dialer ? "secureConnect" : "connect", () => {
      before = NO_PREFACE;
    });
    const fail = (text: string): void =>
      this.#failed(session, this.#state === "ready" ? text : before + text);
    socket.on("error", (error) =>
      fail(dialErrorText(error, address, before === "", this.#dialer?.errorText)),
    );
    socket.on("close", () => {
      fail("EOF");
      // After GOAWAY the session is no longer ours, but its last calls must still end.
      session.destroy();
      this.#leaving.delete(session);
    });
  }

  /** @throws Error when certificates cannot be used */
  #openSocket(address: ReachableAddress): Socket {
    if (this.#dialer !== undefined) return configureSocket(this.#dialer.connect(address));
    const target = address.kind === "tcp" ? tcpOptions(address.host, address.port) : address;
    return configureSocket(connectSocket(target));
  }

  #failed(session: ClientSession | undefined, reason: string, isGraceful = false): void {
    if (this.#session !== session || this.#state === "closed" || this.#state === "failed") return;
    clearTimeout(this.#deadline);
    this.#lastError = reason;
    this.#session = undefined;
    if (isGraceful && session !== undefined) {
      this.#leaving.add(session);
      session.leave();
    } else session?.destroy();
    this.#options.trace?.(`${this.#options.authority}: ${reason}`);
    const wasReady = this.#state === "ready";
    this.#change("failed");
    // Reconnect at once after a working connection; the pause is for addresses that fail
    // repeatedly.
    this.#pause = setTimeout(() => this.#attempt(), wasReady ? 0 : this.#pauseMs);
    if (!this.#isHeld) this.#pause.unref();
    this.#pauseMs = Math.min(RECONNECT_MAX_MS, this.#pauseMs * RECONNECT_FACTOR);
  }

  /** Sends pings while calls are open, so that a dead server is noticed. */
  #scheduleKeepalive(): void {
    const { keepaliveTimeMs = KEEPALIVE_TIME_MS } = this.#options;
    if (this.#keepalive !== undefined || keepaliveTimeMs <= 0) return;
    const everyMs = Math.max(KEEPALIVE_TIME_MIN_MS, keepaliveTimeMs);
    this.#keepalive = setTimeout(() => {
      this.#keepalive = undefined;
      for (const session of [this.#session, ...this.#leaving]) {
        if (session?.hasStreams) this.#ping(session);
      }
    }, everyMs);
    this.#keepalive.unref();
  }

  #ping(session: ClientSession): void {
    let { progress } = session;
    const timer = setTimeout(() => {
      if (session.progress === progress) {
        this.#failed(session, "keepalive ping failed to receive ACK within timeout");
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

// The address of a server, and why connecting failed, in the words of Go's dialer and TLS:
// operators search their logs for them.

export type Address =
  | { readonly kind: "tcp"; readonly host: string; readonly port: number }
  | { readonly kind: "unix"; readonly path: string }
  /** An address that cannot be connected to; every attempt fails with `reason`. */
  | { readonly kind: "bad"; readonly reason: string };

type ReachableAddress = Exclude<Address, { kind: "bad" }>;

const systemErrors: Readonly<Record<string, string>> = {
  ECONNREFUSED: "connection refused",
  ECONNRESET: "connection reset by peer",
  EHOSTUNREACH: "no route to host",
  ENETUNREACH: "network is unreachable",
  ENOENT: "no such file or directory",
  ETIMEDOUT: "i/o timeout",
  EPIPE: "broken pipe",
};

/**
 * `isConnecting`: no connection was made yet, with TLS none that is secured. `tlsErrorText` returns
 * the text of an error of TLS.
 */
export function dialErrorText(
  error: Error,
  address: ReachableAddress,
  isConnecting: boolean,
  tlsErrorText: (error: Error) => string | undefined = () => undefined,
): string {
  // Node may have tried both address families of a name.
  const first = error instanceof AggregateError ? (error.errors[0] as Error) : error;
  const { code = "", syscall } = first as NodeJS.ErrnoException;
  const tls = first.message.startsWith("tls: ") ? first.message : tlsErrorText(first);
  if (tls !== undefined) return isConnecting ? `authentication handshake failed: ${tls}` : tls;
  if (code === "ENOTFOUND" && address.kind === "tcp") {
    return `Error while dialing: dial tcp: lookup ${address.host}: no such host`;
  }
  const target =
    address.kind === "tcp"
      ? `tcp ${joinHostPort(address.host, address.port)}`
      : `unix ${address.path}`;
  const text = systemErrors[code];
  if (text === undefined) return first.message;
  return syscall === "read" || syscall === "write"
    ? `${syscall} ${target}: ${text}`
    : `Error while dialing: dial ${target}: ${syscall ?? "connect"}: ${text}`;
}
