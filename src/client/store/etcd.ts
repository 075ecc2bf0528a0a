// The client: its connections and their events, the store of all keys, and the raw API.

import type { Logger } from "../../base/log.ts";
import type { ClientTls } from "../../net/grpc/client-tls.ts";
import { Errors } from "../../wire/errors.ts";
import { isError } from "../../wire/status.ts";
import type { CallEngine } from "../rpc/call-engine.ts";
import { dial, usesTls } from "../rpc/dial.ts";
import { Kv } from "../rpc/kv.ts";
import { utf8 } from "./codec.ts";
import { Emitter } from "./emitter.ts";
import { EtcdError } from "./etcd-error.ts";
import { explainConnect } from "./explain.ts";
import { CONNECT_OPTIONS, checkOptions } from "./options.ts";
import { type RawApi, rawApi } from "./raw-api.ts";
import { anySignal, type RequestOptions, Scope, TIMEOUT_MS } from "./scope.ts";
import { Store } from "./store.ts";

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

/**
 * Connects to a cluster through one or more members: `host:port`, `https://host:port` or
 * `unix:///path`. `signal` and `timeoutMs` apply to all calls of the client. @throws EtcdError when
 * no member answers, or when the server is not etcd
 *
 * @example
 * const etcd = await connect("localhost:2379");
 * await etcd.put("greeting", "hello");
 */
export async function connect(
  endpoints: string | readonly string[],
  options?: ConnectOptions,
): Promise<Etcd> {
  const etcd = new Etcd(endpoints, options);
  try {
    await etcd.ready();
    return etcd;
  } catch (error) {
    void etcd.close();
    throw error;
  }
}

/** A client, and the store of all keys. */
export class Etcd extends Store<string, string | Uint8Array> {
  readonly #options: ConnectOptions;
  readonly #caller: CallEngine;
  readonly #events: Emitter<EtcdEvents>;
  #raw: RawApi | undefined;

  /**
   * Makes a client without waiting, for modules that cannot. It connects with its first call;
   * `ready` tells earlier whether it can. @throws EtcdError | TypeError for options that cannot
   * work
   *
   * @example
   * const etcd = new Etcd("localhost:2379");
   * module.exports = { etcd };
   */
  constructor(endpoints: string | readonly string[], options: ConnectOptions = {}) {
    const events = new Emitter<EtcdEvents>();
    const caller = makeCaller(endpoints, options, events);
    const { timeoutMs, signal } = options;
    const onLeaseLost = (event: EtcdEvents["leaseLost"]): void => events.emit("leaseLost", event);
    const defaults = { timeoutMs, signal };
    super(new Scope({ caller, prefix: "", codec: utf8, defaults, onLeaseLost }));
    this.#options = options;
    this.#caller = caller;
    this.#events = events;
  }

  /** The services of etcd's own API. */
  get raw(): RawApi {
    this.#raw ??= rawApi(this.#caller);
    return this.#raw;
  }

  /** Resolves when a member has answered. @throws EtcdError as `connect` does */
  async ready(): Promise<void> {
    const { signal, connectTimeoutMs = CONNECT_TIMEOUT_MS } = this.#options;
    try {
      // Any response of the KV service, even an error, proves that the server is etcd.
      const request = { key: Uint8Array.of(0), serializable: true, countOnly: true };
      const within = anySignal(signal, AbortSignal.timeout(2 * connectTimeoutMs));
      await new Kv(this.#caller).range(request, { connectTimeoutMs, signal: within });
    } catch (thrown) {
      if (isError(thrown, Errors.PermissionDenied)) return;
      signal?.throwIfAborted();
      throw explainConnect(thrown, this.#caller.endpoints);
    }
  }

  /** Adds a listener; returns a function that removes it. */
  on<Name extends keyof EtcdEvents>(
    name: Name,
    listener: (event: EtcdEvents[Name]) => void,
  ): () => void {
    return this.#events.on(name, listener);
  }

  /** Adds a listener for the next event only; returns a function that removes it. */
  once<Name extends keyof EtcdEvents>(
    name: Name,
    listener: (event: EtcdEvents[Name]) => void,
  ): () => void;
  /** Resolves with the next event. */
  once<Name extends keyof EtcdEvents>(name: Name): Promise<EtcdEvents[Name]>;
  once<Name extends keyof EtcdEvents>(
    name: Name,
    listener?: (event: EtcdEvents[Name]) => void,
  ): (() => void) | Promise<EtcdEvents[Name]> {
    // The emitter has the same two forms.
    return this.#events.once(name, listener!);
  }

  /** Removes a listener. */
  off<Name extends keyof EtcdEvents>(
    name: Name,
    listener: (event: EtcdEvents[Name]) => void,
  ): void {
    this.#events.off(name, listener);
  }

  /** The same as `off`, for `events.once` and `events.on` of Node. */
  removeListener<Name extends keyof EtcdEvents>(
    name: Name,
    listener: (event: EtcdEvents[Name]) => void,
  ): void {
    this.#events.off(name, listener);
  }

  /**
   * Ends all watches, mirrors and loops, lets calls that were sent finish, releases locks and
   * registrations, and closes the connections. Takes at most two seconds. A function that runs
   * under a lock or leadership is signaled to stop, and keeps it until the function returns.
   */
  close(): Promise<void> {
    return this.#caller.finish();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}

/**
 * Returns the engine of a client; it connects with its first call. @throws EtcdError | TypeError
 */
function makeCaller(
  endpoints: string | readonly string[],
  options: ConnectOptions,
  events: Emitter<EtcdEvents>,
): CallEngine {
  const connected = new Set<string>();
  const list = typeof endpoints === "string" ? endpoints.split(",") : endpoints;
  if (!Array.isArray(list) || list.some((one) => typeof one !== "string")) {
    throw new TypeError('connect needs an endpoint, such as "localhost:2379", or an array of them');
  }
  checkOptions("connect", options, CONNECT_OPTIONS);
  checkSecurity(list, options);
  const { username, password, token, log } = options;
  const connectTimeoutMs = options.connectTimeoutMs ?? CONNECT_TIMEOUT_MS;
  if (list.length === 0) throw new EtcdError("Unavailable", "connect needs an endpoint");
  if (username && !password) {
    throw new EtcdError("InvalidArgument", "connect has a username, but no password");
  }
  return dial({
    endpoints: list,
    tls: tlsOf(options),
    username,
    password,
    token,
    connectTimeoutMs,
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

/** @throws TypeError for credentials or TLS options that would be ignored */
function checkSecurity(endpoints: readonly string[], options: ConnectOptions): void {
  const tls = tlsOf(options);
  for (const endpoint of endpoints) {
    if (endpoint.includes("@") && !endpoint.trim().startsWith("unix")) {
      throw new TypeError(
        'connect: an endpoint contains credentials. Use the options "username" and "password"',
      );
    }
    if (tls !== undefined && !usesTls(endpoint, tls)) {
      throw new TypeError(`connect: ${endpoint} would ignore the TLS options. Use https://`);
    }
  }
  if ((options.cert === undefined) !== (options.key === undefined)) {
    throw new TypeError('connect: "cert" and "key" must be given together');
  }
  if (options.password && !options.username) {
    throw new TypeError("connect has a password, but no username");
  }
}

const TLS_OPTIONS = ["ca", "cert", "key", "servername", "rejectUnauthorized"] as const;

/** Returns the options if they say something about TLS. */
function tlsOf(options: ClientTls): ClientTls | undefined {
  return TLS_OPTIONS.some((name) => options[name] !== undefined) ? options : undefined;
}
