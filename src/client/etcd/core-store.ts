// The methods of a store that take one plain request or a watch. `quorate-client/core` offers only
// these, and `Store` adds all others. This file must not import ./load-rare.ts, because a bundle in
// one file contains everything that it can load.

import type { KeyValue } from "../../wire/generated/messages/kv.ts";
import type { RangeResponse } from "../../wire/generated/messages/rpc-kv.ts";
import type { Codec } from "./codec.ts";
import {
  type Entry,
  type Key,
  type LeaseId,
  leaseOf,
  type RequestOptions,
  Scope,
  type StoreOptions,
  show,
  type WriteOptions,
} from "./scope.ts";
import { Watching, type WatchOptions } from "./watching.ts";

export interface ReadOptions extends RequestOptions {
  /** Reads the store as of this revision. */
  readonly revision?: number | undefined;
  /**
   * Allows any member to answer without asking the leader: faster and available without a quorum,
   * but possibly slightly stale.
   */
  readonly serializable?: boolean | undefined;
}

/** Reads, writes and watches all keys with one prefix. Every `Store` is also a `CoreStore`. */
export class CoreStore<Value = string, Input = Value> {
  readonly #scope: Scope<Value, Input>;

  constructor(scope: Scope<Value, Input>) {
    this.#scope = scope;
  }

  /** The prefix of all keys of this store. Callers pass and receive keys without it. */
  get prefix(): string {
    return this.#scope.options.prefix;
  }

  /** Returns the store of all keys that begin with `prefix`. */
  namespace(prefix: string): CoreStore<Value, Input> {
    return this.typed(prefix, this.#scope.options.codec);
  }

  /**
   * Returns the store of all keys that begin with `prefix`, with another codec for their values.
   *
   * @example
   * const users = etcd.typed("users/", json<{ name: string }>());
   * await users.put("17", { name: "Anna" });
   */
  typed<Other, OtherInput = Other>(
    prefix: string,
    codec: Codec<Other, OtherInput>,
  ): CoreStore<Other, OtherInput> {
    const { options } = this.#scope;
    return new CoreStore(new Scope({ ...options, codec, prefix: options.prefix + prefix }));
  }

  /**
   * Returns the same store with other default options.
   *
   * @example
   * const patient = etcd.with({ timeoutMs: 60_000, retry: "idempotent" });
   */
  with(defaults: StoreOptions): CoreStore<Value, Input> {
    const { options } = this.#scope;
    return new CoreStore(new Scope({ ...options, defaults: { ...options.defaults, ...defaults } }));
  }

  /** Returns the value of a key, or undefined when it does not exist. @throws EtcdError */
  async get(key: Key, options?: ReadOptions): Promise<Value | undefined> {
    const kv = await readKey(this.#scope, key, options);
    return kv === undefined ? undefined : this.#scope.decode(kv.key, kv.value, kv.modRevision);
  }

  /** Returns a key with its value and revisions. @throws EtcdError */
  async entry(key: Key, options?: ReadOptions): Promise<Entry<Value> | undefined> {
    const kv = await readKey(this.#scope, key, options);
    return kv === undefined ? undefined : this.#scope.entry(kv);
  }

  /** Returns the number of keys that begin with `prefix`. @throws EtcdError */
  async count(prefix: Key = "", options?: ReadOptions): Promise<number> {
    return (await readRange(this.#scope, "count", prefix, this.#scope.range(prefix), options))
      .count;
  }

  /** Writes a key and returns the revision of the change. @throws EtcdError */
  async put(key: Key, value: Input, options?: WriteOptions): Promise<number> {
    // The types do not stop every caller, and the key would silently stay for ever.
    if ((options as { ttlSeconds?: number } | undefined)?.ttlSeconds !== undefined) {
      throw new TypeError("ttlSeconds needs the whole client, not quorate-client/core");
    }
    return await putKey(this.#scope, key, value, options);
  }

  /** Deletes a key; reports whether it existed. @throws EtcdError */
  async delete(key: Key, options?: WriteOptions): Promise<boolean> {
    return (
      (await deleteKeys(this.#scope, "delete", key, { key: this.#scope.key(key) }, options)) > 0
    );
  }

  /** Deletes all keys that begin with `prefix`; returns how many there were. @throws EtcdError */
  async deleteAll(prefix: Key, options?: WriteOptions): Promise<number> {
    return deleteKeys(this.#scope, "deleteAll", prefix, this.#scope.range(prefix), options);
  }

  /**
   * Watches all keys that begin with `prefix`, from now on or from a given revision.
   *
   * @example
   * for await (const { type, key, value } of etcd.watch("jobs/")) console.log(type, key, value);
   */
  watch(prefix: Key = "", options?: WatchOptions): Watching<Value> {
    return new Watching(this.#scope, this.#scope.range(prefix), show(prefix), options);
  }

  /** Watches one key. */
  watchKey(key: Key, options?: WatchOptions): Watching<Value> {
    return new Watching(this.#scope, { key: this.#scope.key(key) }, show(key), options);
  }
}

/** Sends a put without a condition; returns its revision. */
export async function putKey<Input>(
  scope: Scope<unknown, Input>,
  key: Key,
  value: Input,
  options?: WriteOptions & { readonly lease?: LeaseId | undefined },
): Promise<number> {
  const lease = leaseOf(options?.lease);
  const request = { key: scope.key(key), value: scope.encode(key, value), lease };
  const { header } = await scope.call("put", key, "write", options, (call) =>
    scope.kv.put(request, call),
  );
  return header?.revision ?? 0;
}

/** Sends a delete without a condition; returns the number of deleted keys. */
export async function deleteKeys(
  scope: Scope<unknown, never>,
  verb: string,
  key: Key,
  request: { key: Uint8Array; rangeEnd?: Uint8Array },
  options: WriteOptions | undefined,
): Promise<number> {
  const response = await scope.call(verb, key, "write", options, (call) =>
    scope.kv.deleteRange(request, call),
  );
  return response.deleted;
}

/** Returns a key as the server has it, without decoding its value. */
export async function readKey(
  scope: Scope<unknown, never>,
  key: Key,
  options?: ReadOptions,
): Promise<KeyValue | undefined> {
  return (await readRange(scope, "get", key, { key: scope.key(key) }, options)).kvs[0];
}

function readRange(
  scope: Scope<unknown, never>,
  verb: "count" | "get",
  name: Key,
  { key, rangeEnd }: { key: Uint8Array; rangeEnd?: Uint8Array },
  options: ReadOptions | undefined,
): Promise<RangeResponse> {
  const { revision, serializable } = options ?? {};
  const request = { key, rangeEnd, revision, serializable, countOnly: verb === "count" };
  return scope.call(verb, name, "read", options, (call) => scope.kv.range(request, call));
}
