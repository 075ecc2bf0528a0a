// Creates a CallEngine from the user's endpoints, TLS settings and credentials. The engine sends
// and retries RPCs.

import type { Clock } from "../../io/io.ts";
import { type Jitter, systemJitter } from "../../io/jitter.ts";
import { SystemClock } from "../../io/system-clock.ts";
import { Channel, type ChannelState, type Connection } from "../../net/grpc/client.ts";
import { Unreachable } from "../../net/grpc/client-errors.ts";
import type { ClientTls } from "../../net/grpc/client-tls.ts";
import type { ReceiveMemory } from "../../net/grpc/receive-memory.ts";
import { Code } from "../../wire/status.ts";
import { withTimeout } from "./balancer.ts";
import { CallEngine, type FailedAttempt } from "./call-engine.ts";
import { type Endpoint, parseEndpoint, usesTls } from "./endpoint.ts";
import { Auth } from "./generated/auth.ts";

export interface ClientOptions {
  /** Member addresses, as `host:port`, `http://…`, `https://…` or `unix://…`. */
  readonly endpoints: readonly string[];
  /** TLS for endpoints whose URL does not begin with `http:`. */
  readonly tls?: ClientTls | undefined;
  readonly username?: string | undefined;
  /** A function is called for every login. */
  readonly password?: string | (() => string | Promise<string>) | undefined;
  /** An auth token, such as a JWT, to use instead of `username` and `password`. */
  readonly token?: string | undefined;
  /** Additional gRPC metadata for every call, by lowercase name. */
  readonly metadata?: Readonly<Record<string, string>> | undefined;
  /** Timeout for fetching a token. Default: 2 s. */
  readonly dialTimeoutMs?: number | undefined;
  readonly keepaliveTimeMs?: number | undefined;
  readonly keepaliveTimeoutMs?: number | undefined;
  /** Maximum request size. Larger requests fail before they are sent. Default: 2 MiB. */
  readonly maxSendBytes?: number | undefined;
  /** Maximum response size. A larger response fails the call. Default: 2 GiB - 1. */
  readonly maxReceiveBytes?: number | undefined;
  /** Limits the total size of the large responses in transit. Default: no limit. */
  readonly receiveMemory?: ReceiveMemory | undefined;
  /** Called with each decoded unary response. It may throw an RpcError, which fails the call. */
  readonly checkResponse?: ((path: string, response: unknown) => void) | undefined;
  /** How long a call waits for a reachable member. Default: until the deadline of the call. */
  readonly connectTimeoutMs?: number | undefined;
  /** Fails over from unhealthy members (see health-checker.ts). Default: false. */
  readonly healthChecks?: boolean | undefined;
  /** Called for each failed attempt, even if a retry succeeds. */
  readonly onFailure?: ((failure: FailedAttempt) => void) | undefined;
  /** Called when a connection changes its state, with the last connection error or "". */
  readonly onState?:
    | ((endpoint: Endpoint, state: ChannelState, reason: string) => void)
    | undefined;
  /** Receives connection events, one sentence each. */
  readonly trace?: ((event: string) => void) | undefined;
  /**
   * The 8-byte payload of an HTTP/2 PING that is sent when a connection opens. `etcdctl status`
   * uses it to identify itself to a member that is still starting.
   */
  readonly initialPing?: Uint8Array | undefined;
  /** For tests: a simulated clock and random source. */
  readonly clock?: Clock | undefined;
  readonly random?: Jitter | undefined;
  /** Opens the connections instead, for tests and for addresses that are no etcd endpoints. */
  readonly connect?: ((endpoint: Endpoint) => Connection) | undefined;
}

const DIAL_TIMEOUT_MS = 2_000;
/** All calls share one login, so a password function that hangs would block them for good. */
const PASSWORD_TIMEOUT_MS = 5_000;

function connectTo(endpoint: Endpoint, options: ClientOptions): Connection {
  if (options.connect !== undefined) return options.connect(endpoint);
  const tls = usesTls(endpoint.text, options.tls) ? (options.tls ?? {}) : undefined;
  return new Channel({ ...options, ...endpoint, tls });
}

/**
 * Calls the application's function. A failure counts as an outage, which watches and sessions
 * outlast, because a secret store can be down and a file can be in the middle of a rewrite.
 * @throws Unreachable
 */
async function fetchPassword(
  clock: Clock,
  provide: () => string | Promise<string>,
  timeoutMs: number,
): Promise<string> {
  try {
    const password: unknown = await withTimeout(clock, Promise.resolve(provide()), timeoutMs);
    if (typeof password === "string" && password !== "") return password;
    throw new Error("it must return a string that is not empty");
  } catch (error) {
    const reason = error instanceof Error ? error.message : String(error);
    throw new Unreachable(Code.Unavailable, `the password function failed: ${reason}`);
  }
}

async function fetchToken(engine: CallEngine, options: ClientOptions): Promise<string> {
  const { username: name = "", password: source = "" } = options;
  const timeoutMs = options.dialTimeoutMs ?? DIAL_TIMEOUT_MS;
  const password =
    typeof source === "string"
      ? source
      : await fetchPassword(engine.clock, source, PASSWORD_TIMEOUT_MS);
  const response = await new Auth(engine).authenticate(
    { name, password },
    // A dial timeout of 0 means no timeout. Authenticate is safe to retry, but etcd's own clients
    // do not retry it, so it is marked idempotent only if `healthChecks` is on.
    {
      timeoutMs: timeoutMs > 0 ? timeoutMs : undefined,
      token: "", // Send no token with this call.
      idempotent: options.healthChecks,
      // Cleanup calls made while the client is closing may need a token.
      allowWhileClosing: true,
    },
  );
  return response.token;
}

/**
 * Creates an engine, which connects on its first call. @throws RpcError if there are no endpoints
 */
export function dial(options: ClientOptions): CallEngine {
  // Like etcd's clients, ignore a user name without a password and send calls unauthenticated.
  const hasUser = options.username && options.password;
  const connect = (text: string): Connection => {
    const endpoint = parseEndpoint(text);
    const connection = connectTo(endpoint, options);
    const { onState } = options;
    connection.onChange(() => onState?.(endpoint, connection.state, connection.lastError));
    return connection;
  };
  return new CallEngine({
    ...options,
    connections: options.endpoints.map(connect),
    connect,
    clock: options.clock ?? new SystemClock(),
    random: options.random ?? systemJitter,
    authenticate:
      hasUser && options.token === undefined ? (engine) => fetchToken(engine, options) : undefined,
  });
}
