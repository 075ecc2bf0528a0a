// The client of `quorate-client/core`, which only reads, writes and watches, for small bundles.
// It has the engine of the whole client, so it behaves the same in outages.

import type { CallEngine } from "../call-engine.ts";
import type { LoadTls } from "../dial.ts";
import {
  type ConnectOptions,
  type EtcdEvents,
  readyOrClosed,
  rootScope,
  untilReady,
} from "./connecting.ts";
import { CoreStore } from "./core-store.ts";
import { Emitter } from "./emitter.ts";

/** The options of the whole client, and one more. */
export interface CoreOptions extends ConnectOptions {
  /** Pass this module's `loadTls` to use TLS; it adds 5 kB to a bundle. */
  readonly loadTls?: LoadTls | undefined;
}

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
  options?: CoreOptions,
): Promise<CoreEtcd> {
  return await readyOrClosed(new CoreEtcd(endpoints, options));
}

/** A client that reads, writes and watches, and the store of all keys. */
export class CoreEtcd extends CoreStore<string, string | Uint8Array> {
  readonly #options: CoreOptions;
  readonly #caller: CallEngine;
  readonly #events: Emitter<EtcdEvents>;

  /** Makes a client that connects with its first call. @throws EtcdError | TypeError */
  constructor(endpoints: string | readonly string[], options: CoreOptions = {}) {
    const events = new Emitter<EtcdEvents>();
    const scope = rootScope(endpoints, options, events, options.loadTls);
    super(scope);
    this.#options = options;
    this.#caller = scope.options.caller;
    this.#events = events;
  }

  /** Resolves when a member has answered. @throws EtcdError as `connect` does */
  ready(): Promise<void> {
    return untilReady(this.#caller, this.#options);
  }

  /** Adds a listener; returns a function that removes it. */
  on<Name extends "connected" | "disconnected">(
    name: Name,
    listener: (event: EtcdEvents[Name]) => void,
  ): () => void {
    return this.#events.on(name, listener);
  }

  /** Ends all watches, lets sent calls finish and disconnects, within two seconds. */
  close(): Promise<void> {
    return this.#caller.finish();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
