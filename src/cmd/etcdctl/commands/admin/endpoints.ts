// Per-endpoint connections, for commands whose response depends on the member.
//
// The regular client balances over all endpoints and retries until its deadline, which hides which
// member responded and reports every connection error as "context deadline exceeded". These
// commands need the opposite: one member per connection, and the real error as soon as it occurs.

import { printable } from "../../../../base/printable.ts";
import type { CallEngine } from "../../../../client/rpc/call-engine.ts";
import type { ClientOptions } from "../../../../client/rpc/dial.ts";
import { errorText } from "../../../../client/rpc/error-text.ts";
import { Admin } from "../../../../client/rpc/generated/admin.ts";
import { Code, RpcError } from "../../../../wire/status.ts";
import { Exit, ExitCode } from "../../../common/exit.ts";
import type { CtlSession } from "../../session/ctl-session.ts";

/** The connection to an endpoint could not be established, or was lost. */
export class ConnectionError extends Error {
  override name = "ConnectionError";
}

export class EndpointClient {
  readonly endpoint: string;
  readonly #open: () => Promise<CallEngine>;
  #connection: Promise<CallEngine> | undefined;
  /** Set while the connection is down. */
  #failure: ConnectionError | undefined;
  readonly #pending = new Set<(error: ConnectionError) => void>();

  /** Connects on the first call. `options` override the command-line flags. */
  constructor(session: CtlSession, endpoint: string, options: Partial<ClientOptions> = {}) {
    this.endpoint = endpoint;
    const onState: ClientOptions["onState"] = (_, state, reason) => {
      if (state === "ready") this.#failure = undefined;
      if (state !== "failed") return;
      this.#failure = new ConnectionError(reason.replace(/^Error while dialing: /, ""));
      for (const reject of this.#pending) reject(this.#failure);
    };
    // Callers report failures themselves, so the client's retry log would only be noise.
    const clientOptions = { ...options, onState, onFailure: () => {} };
    this.#open = () => session.clientFor(endpoint, clientOptions);
  }

  /** Like `call`, on a connection of its own, so that no earlier failure or backoff affects it. */
  static once<Response>(
    session: CtlSession,
    endpoint: string,
    request: Request<Response>,
  ): Promise<Response> {
    const client = new EndpointClient(session, endpoint);
    return client.call(request).finally(() => {
      client.#connection?.then(
        (connection) => connection.close(),
        () => {},
      );
    });
  }

  /** @throws ConnectionError, RpcError, or Exit if the login failed */
  call<Response>(request: Request<Response>): Promise<Response> {
    if (this.#failure !== undefined) return Promise.reject(this.#failure);
    return new Promise((resolve, reject) => {
      this.#pending.add(reject);
      this.#connection ??= this.#open();
      this.#connection
        .then((connection) => request(new Admin(connection), connection))
        .then(resolve, reject)
        .finally(() => this.#pending.delete(reject));
    });
  }
}

/** Returns the gRPC code of a failed call or login, if it has one. */
export function codeOf(error: unknown): Code | undefined {
  const cause = error instanceof Exit ? error.cause : error;
  return cause instanceof RpcError ? cause.code : undefined;
}

/** Reports whether a query of several endpoints failed because those that responded run etcd. */
export function isOnlyEtcd(error: unknown): boolean {
  return error instanceof Exit && error.code === ExitCode.BadFeature;
}

/** Returns a client for each of --endpoints. */
export async function endpointClients(session: CtlSession): Promise<EndpointClient[]> {
  const { endpoints } = await session.config();
  return endpoints.map((endpoint) => new EndpointClient(session, endpoint));
}

/** How long to wait for an endpoint before the request is also sent to the next endpoint. */
const HEDGE_AFTER_MS = 1000;

type Request<Response> = (admin: Admin, connection: CallEngine) => Promise<Response>;

/**
 * Tries the endpoints in order, moving on when one fails or takes longer than `HEDGE_AFTER_MS`.
 * Returns the first response and the client that received it.
 * @throws Exit or RpcError if every endpoint fails
 */
export async function queryAny<Response>(
  session: CtlSession,
  clients: readonly EndpointClient[],
  request: Request<Response>,
): Promise<{ readonly client: EndpointClient; readonly response: Response }> {
  const errors = new Map<EndpointClient, unknown>();
  const attempts: Promise<{ client: EndpointClient; response: Response }>[] = [];
  for (const client of clients) {
    const attempt = client.call(request).then((response) => ({ client, response }));
    attempts.push(attempt);
    const failed = attempt.then(undefined, (error) => void errors.set(client, error));
    const succeeded = Promise.any(attempts).catch(() => undefined);
    const hedge = client === clients.at(-1) ? [] : [session.deps.sleep(HEDGE_AFTER_MS)];
    // Only a success resolves to a value. After a failure or the hedge delay, try the next one.
    if ((await Promise.race([failed, succeeded, ...hedge])) !== undefined) break;
  }
  const result = await Promise.any(attempts).catch(() => {
    throw combinedError(errors);
  });
  for (const skipped of clients.slice(0, clients.indexOf(result.client))) {
    const reason = errors.has(skipped) ? failureText(errors.get(skipped)) : "no response";
    session.console.err(
      `warning: using ${result.client.endpoint} instead of ${skipped.endpoint}: ${reason}\n`,
    );
  }
  return result;
}

/** Returns the response from the first working endpoint in --endpoints. Throws like `queryAny`. */
export async function queryWithFailover<Response>(
  session: CtlSession,
  request: Request<Response>,
): Promise<Response> {
  return (await queryAny(session, await endpointClients(session), request)).response;
}

/**
 * Sends a write to exactly one member, because a write whose outcome is unknown must not be
 * repeated elsewhere. To choose the member, it first sends a read that requires a leader, and takes
 * the first Quorate endpoint on which that read succeeds.
 * @throws Exit or RpcError
 */
export async function writeToOneMember<Response>(
  session: CtlSession,
  request: Request<Response>,
): Promise<Response> {
  const { client } = await queryAny(session, await endpointClients(session), (admin) =>
    admin.maintenanceLog({}, { ...session.callOptions, requireLeader: true }),
  );
  return client.call(request).catch((error: unknown) => {
    throw combinedError(new Map([[client, error]]));
  });
}

/**
 * Tries the endpoints one at a time until a request succeeds, with a warning for each that fails.
 * Unlike `queryAny`, it never has two requests in flight, which suits slow and expensive ones.
 * @throws Exit or RpcError if every endpoint fails
 */
export async function tryInOrder<Response>(
  session: CtlSession,
  request: Request<Response>,
): Promise<{ readonly client: EndpointClient; readonly response: Response }> {
  const clients = await endpointClients(session);
  const errors = new Map<EndpointClient, unknown>();
  for (const client of clients) {
    try {
      return { client, response: await client.call(request) };
    } catch (error) {
      errors.set(client, error);
      if (clients.length > 1) {
        session.console.err(`warning: ${client.endpoint}: ${printable(failureText(error))}\n`);
      }
    }
  }
  throw combinedError(errors);
}

/**
 * Queries all endpoints concurrently. Endpoints that fail are omitted, with a warning.
 * @throws Exit or RpcError if every endpoint fails
 */
export async function queryAll<Response>(
  session: CtlSession,
  clients: readonly EndpointClient[],
  request: Request<Response>,
): Promise<Map<EndpointClient, Response>> {
  const results = await Promise.allSettled(clients.map((client) => client.call(request)));
  const responses = new Map<EndpointClient, Response>();
  const errors = new Map<EndpointClient, unknown>();
  for (const [at, result] of results.entries()) {
    if (result.status === "fulfilled") responses.set(clients[at]!, result.value);
    else errors.set(clients[at]!, result.reason);
  }
  if (responses.size === 0) throw combinedError(errors);
  for (const [{ endpoint }, error] of errors) {
    session.console.err(`warning: ${endpoint} is not included: ${failureText(error)}\n`);
  }
  return responses;
}

export function failureText(error: unknown): string {
  return codeOf(error) === Code.Unimplemented ? "not a Quorate server" : errorText(error);
}

/**
 * Returns the error to exit with. If a running member rejected the request, its error takes
 * precedence over connection errors.
 */
function combinedError(errors: ReadonlyMap<EndpointClient, unknown>): unknown {
  const unavailable = [Code.Unimplemented, Code.Unavailable, Code.DeadlineExceeded, undefined];
  const rejection = [...errors.values()].find(
    (error) => !unavailable.some((code) => code === codeOf(error)),
  );
  if (rejection !== undefined) return rejection;
  const reasons = [...errors].map(([{ endpoint }, error]) => `${endpoint}: ${failureText(error)}`);
  return [...errors.values()].some((error) => codeOf(error) === Code.Unimplemented)
    ? new Exit(
        ExitCode.BadFeature,
        `this command requires a Quorate server (${reasons.join("; ")})`,
      )
    : new Exit(
        ExitCode.BadConnection,
        `no endpoint could serve the request (${reasons.join("; ")})`,
      );
}
