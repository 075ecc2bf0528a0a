// Opens every outgoing connection of the server, the proxies and the client, with the behavior of
// Go's dialer.
//
// Go reports each failure to connect as an error. Node throws some of them instead, from
// `tls.connect`, from a DNS callback or from a certificate's getters, and an uncaught exception
// stops the process. Since the other side chooses its URL and its certificate, this module is the
// error boundary for dialing: an exception in any step becomes the socket's "error" event.
// accept-step.ts does the same for incoming connections.

import type { X509Certificate } from "node:crypto";
import { isIP, type LookupFunction, type OnReadOpts, Socket } from "node:net";
import type { SecureContext, TLSSocket } from "node:tls";
import { allocUninitialized } from "../base/alloc.ts";
import { externalError } from "../base/assert.ts";
import { endLoan } from "../base/loans.ts";
import { DnsError, TIMED_OUT } from "./dns-query.ts";
import { nodeTls } from "./lazy-node.ts";
import { certificateFromDer } from "./pem.ts";
import { type NameResolver, systemResolver } from "./resolver.ts";
import { serverChainError } from "./tls/chains.ts";

/** Idle time before TCP keepalive probes detect a host that has vanished. etcd uses the same. */
export const TCP_KEEPALIVE_DELAY_MS = 30_000;

/**
 * How long to wait for one address of a host before trying the next. Go lets the earlier attempt
 * continue in parallel, but Node abandons it, so Node's default of 250 ms fails on high-latency
 * links.
 */
const ADDRESS_ATTEMPT_MS = 1000;

/**
 * The events whose listeners set up a connection. Node emits "secureConnect" from within "secure".
 * Events such as "data" are excluded, because their listeners change the member's state, which an
 * exception could leave inconsistent.
 */
const SETUP_EVENTS: readonly (string | symbol)[] = ["lookup", "connect", "secure"];

export type Target =
  | { readonly host: string; readonly port: number; readonly resolver?: NameResolver }
  | { readonly path: string };

export interface DialTls {
  /** Default: no client certificate. */
  readonly secureContext?: SecureContext;
  /** The name to send as SNI, on which load balancers route. An IP address is not sent. */
  readonly serverName: string;
  readonly alpnProtocols?: string[];
  /** "skip" accepts every certificate. */
  readonly verify: ServerChecks | "skip";
}

interface ServerChecks {
  /** The CAs that `secureContext` trusts. */
  readonly cas: readonly X509Certificate[];
  /**
   * Returns why the server's certificate is rejected, or null. It is called once the chain has been
   * verified, and before any application data is sent.
   */
  nameError(certificate: X509Certificate): string | null;
}

export interface ConnectOptions {
  /** Omit for a plaintext connection. This is a function because reading certificates can fail. */
  readonly tls?: (() => DialTls) | undefined;
  /** The source address of a TCP connection. By default, the kernel chooses it. */
  readonly localAddress?: string | undefined;
  /**
   * If true, the lookup of the host continues after the socket has closed, so that a later attempt
   * can use its result. By default it is canceled, so that it does not keep the process alive.
   */
  readonly completesLookup?: boolean;
  readonly allowHalfOpen?: boolean;
  /**
   * Replaces the socket's "data" event, and is much cheaper. The bytes are valid only during the
   * call.
   */
  readonly onData?: ((bytes: Uint8Array) => void) | undefined;
}

/** Node's own reads take at most 64 KiB. Larger ones save system calls on large responses. */
const READ_BUFFER_BYTES = 256 << 10;

/** Only Node.js is known to implement `onread` for both TCP and TLS. */
const SUPPORTS_ONREAD = !("bun" in process.versions || "deno" in process.versions);

/**
 * All sockets with `onData` read into this buffer. Otherwise Node.js would allocate a buffer for
 * each read, and pass it through a stream, which costs more than handling a small message.
 */
let readBuffer: Uint8Array | undefined;

function onreadOptions(onData: (bytes: Uint8Array) => void): OnReadOpts {
  const buffer = (readBuffer ??= allocUninitialized(READ_BUFFER_BYTES));
  const callback = (length: number): boolean => {
    onData(buffer.subarray(0, length));
    endLoan(buffer, length);
    return true;
  };
  return { buffer, callback };
}

/** The host that each socket is waiting to have resolved. */
const unresolvedHosts = new WeakMap<Socket, string>();

/** Returns Go's error for a connection that times out now, if it is still waiting for DNS. */
export function lookupTimeoutOf(socket: Socket): DnsError | undefined {
  const host = unresolvedHosts.get(socket);
  return host === undefined ? undefined : new DnsError(host, TIMED_OUT);
}

/**
 * Returns a socket that emits "connect" and, with TLS, "secureConnect". Every failure is reported
 * later, as its "error" event. TLS sessions are never resumed, so each connection's certificate is
 * verified in full.
 * @throws InvariantError if a step breaks one of our own invariants
 */
export function connectSocket(target: Target, options: ConnectOptions = {}): Socket {
  const { tls, localAddress, completesLookup = false, onData, ...streamOptions } = options;
  const closed = new AbortController();
  let socket: Socket | undefined;
  const fail = (thrown: unknown): void => {
    const error = externalError(thrown);
    socket ??= new Socket();
    socket.destroy(error);
  };
  try {
    const resolver = "host" in target ? target.resolver : undefined;
    const lookup = socketLookup({ resolver, signal: closed.signal, onThrow: fail });
    const route =
      "path" in target ? { path: target.path } : tcpOptions(target, localAddress, lookup);
    const input = onData !== undefined && SUPPORTS_ONREAD ? { onread: onreadOptions(onData) } : {};
    const all = { ...streamOptions, ...input, ...route };
    socket = tls === undefined ? new Socket(all).connect(all) : connectTls(all, tls());
    containSetupErrors(socket, fail);
    if (onData !== undefined && !SUPPORTS_ONREAD) socket.on("data", onData);
    if ("host" in target && isIP(target.host) === 0) {
      unresolvedHosts.set(socket, target.host);
      socket.once("lookup", () => unresolvedHosts.delete(socket!));
      if (!completesLookup) socket.once("close", () => closed.abort());
    }
    // As in Go, Nagle's algorithm is off and keepalive is on. `tls.connect` ignores those options.
    socket.setNoDelay(true).setKeepAlive(true, TCP_KEEPALIVE_DELAY_MS);
  } catch (error) {
    fail(error);
  }
  // An "error" event without a listener is thrown, even after the caller has dropped the socket.
  return socket!.on("error", () => {});
}

interface LookupOptions {
  /** Default: the resolver for this host's files. */
  readonly resolver?: NameResolver | undefined;
  readonly signal?: AbortSignal;
  /** Receives the exceptions of Node's callback, which goes on to connect. */
  readonly onThrow?: (error: unknown) => void;
}

/** Returns the `lookup` option for a socket, or for a library that opens its own sockets. */
export function socketLookup({ resolver, signal, onThrow }: LookupOptions = {}): LookupFunction {
  return (name, { all, family }, done) => {
    const useAddresses = (addresses: readonly string[]): void => {
      const found = addresses.map((address) => ({ address, family: isIP(address) }));
      // When a local address is set, Node asks for a single remote address of the same IP family.
      const first = found.find((candidate) => candidate.family === family) ?? found[0]!;
      if (all === true) done(null, found);
      else done(null, first.address, first.family);
    };
    const lookup = async () => (resolver ?? systemResolver()).lookupHostOrStale(name, signal);
    // Without `onThrow`, the exception is as fatal as it would be in a callback of Node's own.
    void lookup()
      .then(useAddresses, (error: Error) => done(externalError(error), ""))
      .catch(onThrow);
  };
}

function tcpOptions(
  { host, port }: Extract<Target, { host: string }>,
  localAddress: string | undefined,
  lookup: LookupFunction,
) {
  const options = { host, port, lookup, autoSelectFamilyAttemptTimeout: ADDRESS_ATTEMPT_MS };
  if (localAddress === undefined) return options;
  return { ...options, localAddress, family: isIP(localAddress) };
}

function connectTls(route: Target, tls: DialTls): Socket {
  const { secureContext, alpnProtocols, verify } = tls;
  const socket: TLSSocket = nodeTls().connect({
    ...route,
    secureContext,
    ALPNProtocols: alpnProtocols,
    rejectUnauthorized: verify !== "skip",
    checkServerIdentity: (_, linked) => {
      if (verify === "skip") return undefined;
      const reason =
        serverChainError({ linked, socket, cas: verify.cas }) ??
        verify.nameError(certificateFromDer(Buffer.from(linked.raw)));
      return reason === null ? undefined : new Error(reason);
    },
  });
  // RFC 6066 allows neither IP addresses nor a trailing dot.
  const name = tls.serverName.replace(/\.$/, "");
  if (name === "" || isIP(name) !== 0) return socket;
  // With the `servername` option, `tls.connect` throws if the attempt has already failed, as it can
  // on a Unix socket. That socket would then emit its error, and nobody could listen to it.
  const named = socket as typeof socket & { setServername(name: string): void };
  return socket.prependOnceListener("connect", () => named.setServername(name));
}

/** Passes the exceptions from all listeners of `SETUP_EVENTS`, including Node's own, to `fail`. */
function containSetupErrors(socket: Socket, fail: (error: unknown) => void): void {
  const emit: (event: string | symbol, ...args: unknown[]) => boolean = socket.emit.bind(socket);
  socket.emit = (...args: Parameters<typeof emit>): boolean => {
    try {
      return emit(...args);
    } catch (error) {
      if (!SETUP_EVENTS.includes(args[0])) throw error;
      fail(error);
      return true;
    }
  };
}
