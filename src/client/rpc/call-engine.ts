// Executes the client's RPCs: picks a connection, attaches metadata, renews auth tokens and
// retries.
//
// A failed attempt is retried until the call's deadline in these cases:
//
//   any call                  the request never reached a server
//   any call                  the token was rejected, or the auth revision changed
//   any call                  a learner rejected it and there are other endpoints
//   reads, idempotent writes  Unavailable
//
// Invariant: a non-idempotent write is retried only if no server processed the earlier attempt. A
// write that got no response may have been applied, so the application must decide what to do.

import { type Clock, delay } from "../../io/io.ts";
import type { Jitter } from "../../io/jitter.ts";
import type { Connection, SocketAddresses } from "../../net/grpc/client.ts";
import type {
  ClientStream,
  CallOptions as ConnectionCallOptions,
} from "../../net/grpc/client-call.ts";
import {
  CLIENT_IS_CLOSING,
  CONTEXT_DEADLINE_EXCEEDED,
  NO_AVAILABLE_ENDPOINTS,
  Unprocessed,
  Unreachable,
} from "../../net/grpc/client-errors.ts";
import type { Metadata } from "../../net/http2/client/request-encoder.ts";
import { Errors } from "../../wire/errors.ts";
import { LeasePaths } from "../../wire/generated/paths/lease.ts";
import { ProtoError } from "../../wire/protobuf/reader.ts";
import { Code, isError, RpcError } from "../../wire/status.ts";
import { Balancer, withTimeout } from "./balancer.ts";
import type { Route } from "./health-checker.ts";

export interface UnaryMethod<Request, Response> {
  readonly path: string;
  /** A method whose effect is "read" is always safe to retry. */
  readonly effect: "read" | "write";
  encode(request: Request): Uint8Array;
  decode(bytes: Uint8Array): Response;
  /** Owns the response's reservation in `ClientOptions.receiveMemory`, and must release it. */
  readonly responseOwner?: object | undefined;
  /** Runs the attempt over a stream, for RPCs that have no unary form. */
  exchange?(stream: ClientStream, message: Uint8Array): Promise<Uint8Array>;
}

export interface StreamMethod<Request, Response> {
  readonly path: string;
  /**
   * True if the client is allowed to abort the stream to fail over from an unhealthy member. Set it
   * if the stream needs a leader and its caller reopens it after `Unavailable`.
   */
  readonly isRetryable?: true;
  encode(request: Request): Uint8Array;
  decode(bytes: Uint8Array): Response;
}

/** Options for a single RPC. */
export interface CallOptions {
  /**
   * Timeout in milliseconds for the whole call, including connecting and retries. Default: none.
   */
  readonly timeoutMs?: number | undefined;
  /** How long to wait for a reachable member, in milliseconds. Default: the client's setting. */
  readonly connectTimeoutMs?: number | undefined;
  /**
   * How long to wait for each response message, in milliseconds. It bounds a call whose total
   * duration is unknown. Default: no limit.
   */
  readonly idleTimeoutMs?: number | undefined;
  /** Cancels the call. */
  readonly signal?: AbortSignal | undefined;
  /** Fail instead of waiting when the member has no leader. */
  readonly requireLeader?: boolean | undefined;
  /** An auth token to send instead of the client's token. "" sends no token. */
  readonly token?: string | undefined;
  /** Declares that the call is safe to apply twice, so that it is retried like a read. */
  readonly idempotent?: boolean | undefined;
  /** Sends the call even while the client is closing. For cleanup, such as revoking a lease. */
  readonly allowWhileClosing?: boolean | undefined;
}

/** A bidirectional stream of messages. */
export interface MessageStream<Request, Response> {
  /** Sends a message. */
  send(request: Request): void;
  /** Half-closes the stream. Responses can still be received. */
  end(): void;
  /** Aborts the stream immediately. */
  cancel(): void;
  /** Returns the next message, or undefined after the last. @throws RpcError */
  next(): Promise<Response | undefined>;
}

/** A failed attempt. */
export interface FailedAttempt {
  readonly method: string;
  /** Zero-based. */
  readonly attempt: number;
  readonly error: RpcError;
  /** Undefined if there was no connection. */
  readonly peer: SocketAddresses | undefined;
}

interface CallEngineOptions {
  readonly endpoints: readonly string[];
  readonly connections: readonly Connection[];
  /** Creates the connection for an endpoint that is added later. See `setEndpoints`. */
  readonly connect?: ((endpoint: string) => Connection) | undefined;
  readonly clock: Clock;
  readonly random: Jitter;
  readonly onFailure?: ((failure: FailedAttempt) => void) | undefined;
  readonly checkResponse?: ((path: string, response: unknown) => void) | undefined;
  /** The default for calls that do not set `CallOptions.connectTimeoutMs`. */
  readonly connectTimeoutMs?: number | undefined;
  readonly metadata?: Metadata | undefined;
  /** A fixed token. If it is not set, `authenticate` fetches one. */
  readonly token?: string | undefined;
  readonly authenticate?: ((engine: CallEngine) => Promise<string>) | undefined;
  /** Fails over from members that have no leader or are not responding. See health-checker.ts. */
  readonly healthChecks?: boolean | undefined;
}

/** The part of `CallEngine` that the services need. */
export type Calls = Pick<CallEngine, "unary" | "stream" | "discardTokenIfRejected">;

/**
 * The maximum number of attempts per call. A call then fails even if its deadline has not passed.
 */
const MAX_ATTEMPTS = 100;

/**
 * Limits token renewals per call. Users and roles may change during a call, but a token that is
 * always rejected must not cause an endless loop.
 */
export const MAX_TOKEN_RENEWALS = 5;

/** The errors with which a server rejects a token. */
export const TOKEN_ERRORS: readonly RpcError[] = [
  Errors.InvalidAuthToken,
  Errors.AuthOldRevision,
  Errors.UserEmpty,
];

/** First attempt's timeout if `CallOptions.idempotent` is set. It doubles after each timeout. */
const ATTEMPT_TIMEOUT_MS = 1_500;

/**
 * The assumed upload speed, 1 Mbit/s. On links at least this fast, a request is never resent while
 * it is still uploading.
 */
const SLOW_LINK_BYTES_PER_MS = 125;

/** Returns the time to allow for uploading a request. */
export function uploadAllowanceMs(sizeBytes: number): number {
  return Math.floor(sizeBytes / SLOW_LINK_BYTES_PER_MS);
}

/** How long a closing client waits for in-flight calls. */
export const CLOSE_TIMEOUT_MS = 2_000;

/** The delay before retrying after every endpoint has been tried once. It has 10% jitter. */
const BACKOFF_MS = 25;

/** The etcd API version that this client implements. Servers count their clients by version. */
const CLIENT_API_VERSION = "3.7";

export class CallEngine {
  #endpoints: readonly string[];
  #connections: readonly Connection[];
  readonly #options: CallEngineOptions;
  readonly #balancer: Balancer;
  readonly clock: Clock;
  readonly random: Jitter;
  readonly #connectTimeoutMs: number;
  readonly #closing = new AbortController();
  /** Leases to revoke when the client closes. `closeGracefully` waits for their `close`. */
  readonly leases: Set<{ close(): Promise<void> }> = new Set();
  #closePromise: Promise<void> | undefined;
  /** The number of in-flight unary calls. */
  #openCallCount = 0;
  #onIdle: () => void = () => {};
  /**
   * The auth token. It is "" if calls need no token, and undefined if the next call must fetch one.
   */
  #token: string | undefined;
  #login: Promise<void> | undefined;
  #lastMetadata:
    | { token: string | undefined; requireLeader: boolean; metadata: Metadata }
    | undefined;

  constructor(options: CallEngineOptions) {
    if (options.endpoints.length === 0) throw NO_AVAILABLE_ENDPOINTS;
    this.#endpoints = options.endpoints;
    this.#connections = options.connections;
    this.#options = options;
    this.#balancer = new Balancer(
      options.connections,
      options.clock,
      options.healthChecks ?? false,
    );
    this.clock = options.clock;
    this.random = options.random;
    this.#token = options.token ?? (options.authenticate === undefined ? "" : undefined);
    this.#connectTimeoutMs = options.connectTimeoutMs ?? Number.POSITIVE_INFINITY;
  }

  get endpoints(): readonly string[] {
    return this.#endpoints;
  }

  /** Replaces the endpoints. In-flight calls to removed endpoints have 10 seconds to finish. */
  setEndpoints(endpoints: readonly string[]): void {
    const connections = endpoints.map((endpoint) => {
      const index = this.#endpoints.indexOf(endpoint);
      return this.#connections[index] ?? this.#options.connect!(endpoint);
    });
    this.#endpoints = endpoints;
    this.#connections = connections;
    this.#balancer.replace(connections);
  }

  /**
   * A signal that is aborted when the client starts to close. Watches, sessions and other
   * background work stop then.
   */
  get closing(): AbortSignal {
    return this.#closing.signal;
  }

  /** How long all reachable members have been unhealthy, or 0 if any member is healthy. */
  get unhealthyMs(): number {
    return this.#balancer.unhealthyMs;
  }

  /** True once the connections are closed, after which no call succeeds. */
  get isDisconnected(): boolean {
    return this.#balancer.isClosed;
  }

  /** Returns an engine with the same configuration and new connections. */
  clone(): CallEngine {
    const endpoints = this.#endpoints;
    const connections = endpoints.map((endpoint) => this.#options.connect!(endpoint));
    return new CallEngine({ ...this.#options, endpoints, connections });
  }

  /** Closes all connections; pending calls fail. */
  close(): void {
    this.#closing.abort();
    this.#balancer.close();
  }

  /**
   * Waits for in-flight calls, revokes all leases and closes the connections. Takes at most
   * `CLOSE_TIMEOUT_MS`.
   */
  closeGracefully(): Promise<void> {
    this.#closePromise ??= this.#closeGracefully();
    return this.#closePromise;
  }

  async #closeGracefully(): Promise<void> {
    this.#closing.abort();
    this.#balancer.rejectWaiters();
    await withTimeout(this.clock, this.#drain(), CLOSE_TIMEOUT_MS).catch(() => {});
    this.close();
  }

  async #drain(): Promise<void> {
    // Calls started in this event-loop iteration may not have reached `unary` yet.
    await new Promise<void>((resolve) => this.clock.setImmediate(resolve));
    await this.#waitUntilIdle();
    await Promise.allSettled([...this.leases].map((lease) => lease.close()));
    await this.#waitUntilIdle();
  }

  #waitUntilIdle(): Promise<void> | undefined {
    if (this.#openCallCount === 0) return undefined;
    return new Promise((resolve) => {
      this.#onIdle = resolve;
    });
  }

  /** Fetches a token now instead of with the first call. @throws RpcError */
  async authenticate(): Promise<void> {
    if (this.#token !== undefined) return;
    this.#login ??= this.#fetchToken().finally(() => {
      this.#login = undefined;
    });
    await this.#login;
  }

  async #fetchToken(): Promise<void> {
    try {
      this.#token = await this.#options.authenticate!(this);
    } catch (error) {
      // The cluster has authentication disabled, so continue without a token.
      if (!isError(error, Errors.AuthNotEnabled)) throw error;
      this.#token = "";
    }
  }

  /** Makes a call with one request and one response. @throws RpcError */
  async unary<Request, Response>(
    method: UnaryMethod<Request, Response>,
    request: Request,
    options: CallOptions = {},
  ): Promise<Response> {
    const message = method.encode(request);
    const ambiguousErrors: RpcError[] = [];
    this.#openCallCount++;
    try {
      return await this.#callWithRetries(method, message, options, ambiguousErrors);
    } catch (error) {
      // If an earlier attempt of a write may have been applied, report that attempt's error, so
      // that the caller knows that the outcome is unknown. The exception is a lease call whose last
      // error states whether the lease exists, which settles the outcome.
      const isConclusive =
        (method.path === LeasePaths.LeaseRevoke && isError(error, Errors.LeaseNotFound)) ||
        isError(error, Errors.LeaseExist);
      throw isConclusive ? error : (ambiguousErrors[0] ?? error);
    } finally {
      if (--this.#openCallCount === 0) this.#onIdle();
    }
  }

  /**
   * The retry loop. Appends to `ambiguousErrors` the error of each write attempt whose outcome is
   * unknown.
   */
  async #callWithRetries<Request, Response>(
    method: UnaryMethod<Request, Response>,
    message: Uint8Array,
    options: CallOptions,
    ambiguousErrors: RpcError[],
  ): Promise<Response> {
    const deadlineMs = this.#deadlineMs(options);
    const isSafeToRetry = method.effect === "read" || options.idempotent === true;
    // A proposal is lost silently if it was forwarded to a leader that then fails. So if the caller
    // has declared the call idempotent, each attempt has its own timeout.
    let attemptTimeoutMs = options.idempotent
      ? ATTEMPT_TIMEOUT_MS + uploadAllowanceMs(message.length)
      : Number.POSITIVE_INFINITY;
    let renewals = 0;
    for (let attempt = 0; ; attempt++) {
      let route: Route | undefined;
      if ((options.token ?? this.#token) === undefined)
        await this.#ensureToken(deadlineMs, options);
      const token = this.#token;
      try {
        route = await this.#pickRoute(deadlineMs, options);
        const timeoutMs = Math.min(
          this.#remainingMs(deadlineMs),
          attemptTimeoutMs,
          options.idleTimeoutMs ?? Number.POSITIVE_INFINITY,
        );
        const attemptOptions = this.#attemptOptions(
          options,
          route,
          timeoutMs,
          isSafeToRetry,
          method,
        );
        const { connection } = route;
        const response =
          method.exchange?.(connection.stream(method.path, attemptOptions), message) ??
          connection.unary(method.path, message, attemptOptions);
        const decoded = method.decode(await response);
        this.#options.checkResponse?.(method.path, decoded);
        return decoded;
      } catch (thrown) {
        if (thrown instanceof Unreachable) throw thrown;
        const error = normalizeDeadlineError(toRpcError(thrown), deadlineMs);
        const reason = route === undefined ? this.#balancer.lastError : "";
        this.#options.onFailure?.({
          method: method.path,
          attempt,
          error: reason === "" ? error : new RpcError(error.code, connectionErrorMessage(reason)),
          peer: route?.connection.addresses,
        });
        if (attempt + 1 >= MAX_ATTEMPTS) throw error;
        // The server rejects a bad token before processing the call, so even a write can be
        // retried.
        if (this.discardTokenIfRejected(error, token) && renewals++ < MAX_TOKEN_RENEWALS) continue;
        if (!(thrown instanceof Unprocessed || this.isRetryableRejection(error))) {
          // If time is left, the per-attempt timeout expired rather than the call's deadline.
          const attemptTimedOut =
            error.code === Code.DeadlineExceeded && this.#remainingMs(deadlineMs) > 0;
          if (attemptTimedOut && options.idempotent) attemptTimeoutMs *= 2;
          else if (!isSafeToRetry || error.code !== Code.Unavailable) throw error;
          if (method.effect === "write") ambiguousErrors.push(error);
        }
        await this.#backOff(attempt, deadlineMs);
      }
    }
  }

  /**
   * Reports whether the server has rejected the token and the client can fetch a new one. If so,
   * also discards the token, unless another call has already replaced it. The next call then
   * fetches a new token.
   */
  discardTokenIfRejected(error: unknown, token: string | undefined = this.#token): boolean {
    if (this.#options.authenticate === undefined) return false;
    if (!TOKEN_ERRORS.some((tokenError) => isError(error, tokenError))) return false;
    if (this.#token === token) this.#token = undefined;
    return true;
  }

  /**
   * Reports whether the member rejected the call without processing it, and a retry may succeed.
   * That is the case if the member is a learner and there are other endpoints. It is also the case
   * if the auth revision changed and the client authenticates by certificate, so that it has no
   * token to renew.
   */
  isRetryableRejection(error: unknown): boolean {
    if (isError(error, Errors.NotSupportedForLearner)) return this.#balancer.size > 1;
    return this.#token === "" && isError(error, Errors.AuthOldRevision);
  }

  /** Opens a stream. @throws RpcError when no connection is ready before the timeout */
  async stream<Request, Response>(
    method: StreamMethod<Request, Response>,
    options: CallOptions = {},
  ): Promise<MessageStream<Request, Response>> {
    const deadlineMs = this.#deadlineMs(options);
    if ((options.token ?? this.#token) === undefined) await this.#ensureToken(deadlineMs, options);
    const token = this.#token;
    for (let attempt = 0; ; attempt++) {
      const route = await this.#pickRoute(deadlineMs, options);
      const remainingMs = this.#remainingMs(deadlineMs);
      try {
        const stream = route.connection.stream(
          method.path,
          this.#attemptOptions(options, route, remainingMs, method.isRetryable === true),
        );
        const { idleTimeoutMs } = options;
        return typedStream(
          idleTimeoutMs === undefined ? stream : withIdleTimeout(this.clock, stream, idleTimeoutMs),
          method,
          deadlineMs,
          (error) => void this.discardTokenIfRejected(error, token),
        );
      } catch (error) {
        if (!(error instanceof Unprocessed)) throw error;
        await this.#backOff(attempt, deadlineMs);
      }
    }
  }

  #attemptOptions(
    options: CallOptions,
    { openCalls }: Route,
    timeoutMs: number,
    isRetryable: boolean,
    unary?: Pick<UnaryMethod<unknown, unknown>, "effect" | "responseOwner">,
  ): ConnectionCallOptions {
    const metadata = this.#metadata(options);
    return {
      metadata,
      timeoutMs,
      signal: options.signal,
      openCalls,
      isRetryable,
      isWrite: unary?.effect === "write",
      responseOwner: unary?.responseOwner,
    };
  }

  async #ensureToken(deadlineMs: number, { signal }: CallOptions): Promise<void> {
    await withTimeout(this.clock, this.authenticate(), this.#remainingMs(deadlineMs), signal);
  }

  async #pickRoute(deadlineMs: number, options: CallOptions): Promise<Route> {
    const { connectTimeoutMs = this.#connectTimeoutMs, signal } = options;
    if (this.closing.aborted && options.allowWhileClosing !== true) throw CLIENT_IS_CLOSING;
    const remainingMs = this.#remainingMs(deadlineMs);
    if (connectTimeoutMs >= remainingMs) return this.#balancer.pick(remainingMs, signal);
    try {
      return await this.#balancer.pick(connectTimeoutMs, signal);
    } catch (error) {
      if (error !== CONTEXT_DEADLINE_EXCEEDED) throw error;
      const reason = this.#balancer.lastError || CONTEXT_DEADLINE_EXCEEDED.message;
      throw new Unreachable(Code.Unavailable, connectionErrorMessage(reason));
    }
  }

  /** Returns the call's deadline on the monotonic clock, or Infinity if it has no timeout. */
  #deadlineMs({ timeoutMs = Number.POSITIVE_INFINITY }: CallOptions): number {
    return this.clock.monotonicMs() + timeoutMs;
  }

  #remainingMs(deadlineMs: number): number {
    return Math.max(0, deadlineMs - this.clock.monotonicMs());
  }

  /**
   * Returns a call's metadata. Reuses the previous object if nothing has changed, because
   * connections cache the encoded form of each metadata object.
   */
  #metadata({ requireLeader = false, token = this.#token }: CallOptions): Metadata {
    const last = this.#lastMetadata;
    if (last?.token === token && last?.requireLeader === requireLeader) return last.metadata;
    const metadata = {
      ...this.#options.metadata,
      "client-api-version": CLIENT_API_VERSION,
      ...(token ? { token } : {}),
      ...(requireLeader ? { hasleader: "true" } : {}),
    };
    this.#lastMetadata = { token, requireLeader, metadata };
    return metadata;
  }

  /** Waits before a retry, but only after each full round of the endpoints. */
  async #backOff(attempt: number, deadlineMs: number): Promise<void> {
    if ((attempt + 1) % this.#balancer.size !== 0) return;
    // A random factor from 0.9 to 1.1.
    const jitter = 0.9 + this.random.below(2001) / 10_000;
    const waitMs = Math.min(BACKOFF_MS * jitter, this.#remainingMs(deadlineMs));
    await delay(this.clock, waitMs);
  }
}

/** Formats a connection error as grpc-go does. */
function connectionErrorMessage(reason: string): string {
  const text = reason.startsWith("error reading") ? reason : `transport: ${reason}`;
  return `latest balancer error: connection error: desc = "${text}"`;
}

function toRpcError(thrown: unknown): RpcError {
  if (thrown instanceof RpcError) return thrown;
  if (thrown instanceof Unprocessed) return thrown.error;
  if (thrown instanceof ProtoError) {
    const text = `grpc: failed to unmarshal the received message: ${thrown.message}`;
    return new RpcError(Code.Internal, text);
  }
  throw thrown;
}

/** Maps the server's DeadlineExceeded to the error that the client's own timer throws. */
function normalizeDeadlineError(error: RpcError, deadlineMs: number): RpcError {
  return deadlineMs < Number.POSITIVE_INFINITY && error.code === Code.DeadlineExceeded
    ? CONTEXT_DEADLINE_EXCEEDED
    : error;
}

function withIdleTimeout(clock: Clock, stream: ClientStream, timeoutMs: number): ClientStream {
  return {
    send: (message) => stream.send(message),
    end: () => stream.end(),
    cancel: () => stream.cancel(),
    next: () => withTimeout(clock, stream.next(), timeoutMs),
  };
}

function typedStream<Request, Response>(
  stream: ClientStream,
  method: StreamMethod<Request, Response>,
  deadlineMs: number,
  onError: (error: RpcError) => void,
): MessageStream<Request, Response> {
  return {
    send: (request) => stream.send(method.encode(request)),
    end: () => stream.end(),
    cancel: () => stream.cancel(),
    async next() {
      try {
        const message = await stream.next();
        return message === undefined ? undefined : method.decode(message);
      } catch (thrown) {
        // The stream is still open if a message was malformed or overdue.
        stream.cancel();
        const error = normalizeDeadlineError(toRpcError(thrown), deadlineMs);
        onError(error);
        throw error;
      }
    },
  };
}
