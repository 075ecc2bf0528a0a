// Connects to a cluster, for the whole client and for `quorate-client/core` alike.

import type { Logger } from "../../base/log.ts";
import type { ClientTls } from "../../net/grpc/client-tls.ts";
import { ActedErrors } from "../../wire/acted-errors.ts";
import { isError } from "../../wire/status.ts";
import { BasicKv } from "../basic-kv.ts";
import type { CallEngine } from "../call-engine.ts";
import { dialWith, type LoadTls } from "../dial.ts";
import { utf8 } from "./codec.ts";
import type { Emitter } from "./emitter.ts";
import { EtcdError } from "./etcd-error.ts";
import { anySignal, loadExplain, type RequestOptions, Scope, TIMEOUT_MS } from "./scope.ts";

/** The events of a client: see `Etcd.on`. */
export interface EtcdEvents {
  /** The client has connected to a member. */
  readonly connected: { readonly endpoint: string };
  /** The client has lost the connection to a member; it reconnects automatically. */
  readonly disconnected: { readonly endpoint: string; readonly reason: string };
  /** A registration has lost its lease; the client registers the key again. */
  readonly leaseLost: { readonly key: string; readonly lease: string };
}

export interface ConnectOptions extends RequestOptions, ClientTls {
  /** The user, for clusters with authentication. */
  readonly username?: string | undefined;
  /** The user's password; the client fetches and renews the token. */
  readonly password?: string | undefined;
  /** A token instead of name and password, such as a JWT. */
  readonly token?: string | undefined;
  /** How long to wait for a reachable member. Default: 5 seconds. */
  readonly connectTimeoutMs?: number | undefined;
  /** Receives a line for each attempt to make a request that has failed. */
  readonly log?: Logger | undefined;
}

const CONNECT_TIMEOUT_MS = 5_000;

/** Returns the scope of all keys of a new client. @throws EtcdError | TypeError */
export function rootScope(
  endpoints: string | readonly string[],
  options: ConnectOptions,
  events: Emitter<EtcdEvents>,
  loadTls: LoadTls | undefined,
): Scope<string, string | Uint8Array> {
  const caller = makeCaller(endpoints, options, events, loadTls);
  const { timeoutMs, signal } = options;
  const onLeaseLost = (event: EtcdEvents["leaseLost"]): void => events.emit("leaseLost", event);
  const defaults = { timeoutMs, signal };
  return new Scope({ caller, prefix: "", codec: utf8, defaults, onLeaseLost });
}

/** Returns the client when a member has answered, and closes it if none does. @throws EtcdError */
export async function readyOrClosed<Client extends Record<"ready" | "close", () => Promise<void>>>(
  etcd: Client,
): Promise<Client> {
  try {
    await etcd.ready();
    return etcd;
  } catch (error) {
    void etcd.close();
    throw error;
  }
}

/**
 * Returns the engine of a client; it connects with its first call. @throws EtcdError | TypeError
 */
function makeCaller(
  endpoints: string | readonly string[],
  options: ConnectOptions,
  events: Emitter<EtcdEvents>,
  loadTls: LoadTls | undefined,
): CallEngine {
  const connected = new Set<string>();
  const list = typeof endpoints === "string" ? endpoints.split(",") : endpoints;
  if (!Array.isArray(list) || list.some((one) => typeof one !== "string")) {
    throw new TypeError('connect needs an endpoint, such as "localhost:2379", or an array of them');
  }
  const { username, password, token, log } = options;
  const connectTimeoutMs = options.connectTimeoutMs ?? CONNECT_TIMEOUT_MS;
  if (list.length === 0) throw new EtcdError("Unavailable", "connect needs an endpoint");
  if (username && !password) {
    throw new EtcdError("InvalidArgument", "connect has a username, but no password");
  }
  return dialWith(loadTls, {
    ...{ endpoints: list, tls: tlsOf(options), username, password, token, connectTimeoutMs },
    checksMembers: true,
    // A login may have to wait for a member, and then for an election like every other call.
    dialTimeoutMs: connectTimeoutMs + TIMEOUT_MS,
    onFailure: ({ method, attempt, error }) =>
      log?.warn("a request has failed", { method, attempt, error: error.message }),
    onState: ({ text }, state, reason) => {
      if (state === "ready") {
        connected.add(text);
        events.emit("connected", { endpoint: text });
      } else if (state === "failed" && connected.delete(text))
        events.emit("disconnected", { endpoint: text, reason });
    },
  });
}

/** Resolves when a member of the cluster has answered. @throws EtcdError */
export async function untilReady(caller: CallEngine, options: ConnectOptions): Promise<void> {
  const { signal, connectTimeoutMs = CONNECT_TIMEOUT_MS } = options;
  try {
    // Any response of the KV service, even an error, proves that the server is etcd.
    const request = { key: Uint8Array.of(0), serializable: true, countOnly: true };
    const within = anySignal(signal, AbortSignal.timeout(2 * connectTimeoutMs));
    await new BasicKv(caller).range(request, { connectTimeoutMs, signal: within });
  } catch (thrown) {
    if (isError(thrown, ActedErrors.PermissionDenied)) return;
    signal?.throwIfAborted();
    const { explainConnect } = await loadExplain();
    throw explainConnect(thrown, caller.endpoints);
  }
}

const TLS_OPTIONS = ["ca", "cert", "key", "servername", "rejectUnauthorized"] as const;

/** Returns the options if they say something about TLS. */
function tlsOf(options: ClientTls): ClientTls | undefined {
  return TLS_OPTIONS.some((name) => options[name] !== undefined) ? options : undefined;
}
