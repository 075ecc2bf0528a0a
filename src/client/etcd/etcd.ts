// The client: its connections and their events, the store of all keys, and the raw API.

import type { CallEngine } from "../call-engine.ts";
import { loadTls } from "../dial.ts";
import { loadErrorText } from "../watcher.ts";
import {
  type ConnectOptions,
  type EtcdEvents,
  readyOrClosed,
  rootScope,
  untilReady,
} from "./connecting.ts";
import { Emitter } from "./emitter.ts";
import { loadRare } from "./load-rare.ts";
import { type RawApi, rawApi } from "./raw-api.ts";
import { loadExplain } from "./scope.ts";
import { Store } from "./store.ts";

/** Programs that end earlier do not need the parts that load on demand. */
const LOAD_MS = 1_000;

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
  return await readyOrClosed(new Etcd(endpoints, options));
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
    const scope = rootScope(endpoints, options, events, loadTls);
    super(scope);
    const { caller } = scope.options;
    this.#options = options;
    this.#caller = caller;
    this.#events = events;
    // An update may replace the files of a program that runs: then nothing could be loaded later.
    const load = async (): Promise<void> => {
      await Promise.allSettled([loadRare(), loadExplain(), loadErrorText()]);
    };
    caller.clock.after(LOAD_MS, () => void load()).unref?.();
  }

  /** The services of etcd's own API. */
  get raw(): RawApi {
    this.#raw ??= rawApi(this.#caller);
    return this.#raw;
  }

  /** Resolves when a member has answered. @throws EtcdError as `connect` does */
  ready(): Promise<void> {
    return untilReady(this.#caller, this.#options);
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
   * Ends all watches, mirrors and loops, lets calls that were sent finish, gives locks and
   * registrations back, and closes the connections. Takes at most two seconds.
   */
  close(): Promise<void> {
    return this.#caller.finish();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
