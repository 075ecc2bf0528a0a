// The keys below one prefix, read and written with one codec. Namespaces, typed stores and the
// store that a lock guards are all stores, each with a different scope.
//
// Gets, plain puts and deletes are sent before the method returns, so that they reach the server
// in the order of the calls.

import type { KeyValue } from "../../wire/generated/messages/kv.ts";
import type { RangeResponse } from "../../wire/generated/messages/rpc-kv.ts";
import { type BulkOptions, type GetManyOptions, getMany, putAll } from "./bulk.ts";
import { type Codec, nothing } from "./codec.ts";
import { Leadership, Lock } from "./holding.ts";
import { Listing, type ListOptions } from "./listing.ts";
import { Mirror, type MirrorOptions } from "./mirror.ts";
import {
  BULK_OPTIONS,
  CHANGES_OPTIONS,
  checkOptions,
  describe,
  GET_MANY_OPTIONS,
  HOLD_OPTIONS,
  LIST_OPTIONS,
  MIRROR_OPTIONS,
  PUT_OPTIONS,
  READ_OPTIONS,
  REQUEST_OPTIONS,
  STORE_OPTIONS,
  TRANSACTION_OPTIONS,
  UPDATE_OPTIONS,
  WATCH_OPTIONS,
  WRITE_OPTIONS,
} from "./options.ts";
import { type RegisterOptions, Registration } from "./registration.ts";
import {
  type Entry,
  type Key,
  type ReadOptions,
  type RequestOptions,
  Scope,
  type StoreOptions,
  scopes,
  show,
  type WriteOptions,
} from "./scope.ts";
import { type Transaction, type TransactionOptions, transaction } from "./transaction.ts";
import { type HoldOptions, SharedLease, timeToLive } from "./ttl.ts";
import { Watching, type WatchOptions } from "./watching.ts";
import { type Changes, type Pairs, type PutOptions, type UpdateOptions, Writes } from "./writes.ts";

/**
 * All keys with one prefix, and a type for their values. `Store` without type arguments is a store
 * of strings. Functions that take a `Store` accept clients, namespaces, and what resembles them in
 * tests.
 */
export class Store<Value = string, Input = Value> {
  readonly #scope: Scope<Value, Input>;
  readonly #writes: Writes<Value, Input>;

  constructor(scope: Scope<Value, Input>) {
    this.#scope = scope;
    this.#writes = new Writes(scope);
    scopes.set(this, scope);
  }

  /** The prefix of all keys of this store. Callers pass and receive keys without it. */
  get prefix(): string {
    return this.#scope.options.prefix;
  }

  /** Returns the store of all keys that begin with `prefix`. */
  namespace(prefix: string): Store<Value, Input> {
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
  ): Store<Other, OtherInput> {
    if (typeof prefix !== "string")
      throw new TypeError(`a prefix must be a string, not ${describe(prefix)}`);
    const { options } = this.#scope;
    return new Store(new Scope({ ...options, codec, prefix: options.prefix + prefix }));
  }

  /**
   * Returns the same store with other default options.
   *
   * @example
   * const patient = etcd.with({ timeoutMs: 60_000, retry: "idempotent" });
   */
  with(defaults: StoreOptions): Store<Value, Input> {
    checkOptions("with", defaults, STORE_OPTIONS);
    const { options } = this.#scope;
    return new Store(new Scope({ ...options, defaults: { ...options.defaults, ...defaults } }));
  }

  /** Returns the value of a key, or undefined when it does not exist. @throws EtcdError */
  async get(key: Key, options?: ReadOptions): Promise<Value | undefined> {
    checkOptions("get", options, READ_OPTIONS);
    const kv = await this.#readKey(key, options);
    return kv === undefined ? undefined : this.#scope.decode(kv.key, kv.value, kv.modRevision);
  }

  /** Returns a key with its value and revisions. @throws EtcdError */
  async entry(key: Key, options?: ReadOptions): Promise<Entry<Value> | undefined> {
    checkOptions("entry", options, READ_OPTIONS);
    const kv = await this.#readKey(key, options);
    return kv === undefined ? undefined : this.#scope.entry(kv);
  }

  /** Returns the number of keys that begin with `prefix`. @throws EtcdError */
  async count(prefix: Key = "", options?: ReadOptions): Promise<number> {
    checkOptions("count", options, READ_OPTIONS);
    return (await this.#readRange("count", prefix, this.#scope.range(prefix), options)).count;
  }

  /** Returns the values of any number of keys, all from one snapshot. @throws EtcdError */
  async getMany(
    keys: readonly Key[],
    options?: GetManyOptions,
  ): Promise<readonly (Value | undefined)[]> {
    checkOptions("getMany", options, GET_MANY_OPTIONS);
    return getMany(this.#scope, keys, options);
  }

  /**
   * Writes a key and returns the revision of the change. @throws EtcdError
   *
   * @example
   * await etcd.put("sessions/anna", "logged in", { ttlSeconds: 600 });
   */
  async put(key: Key, value: Input, options?: PutOptions): Promise<number> {
    checkOptions("put", options, PUT_OPTIONS);
    return await this.#writes.put(key, value, options);
  }

  /** Writes a key if it does not exist; reports whether it wrote. @throws EtcdError */
  async create(key: Key, value: Input, options?: PutOptions): Promise<boolean> {
    checkOptions("create", options, PUT_OPTIONS);
    return await this.#writes.putIf(key, value, 0, options);
  }

  /**
   * Writes a key if its last change was at `revision`; reports whether it wrote. 0 means that the
   * key must not exist. @throws EtcdError
   */
  async putIf(key: Key, value: Input, revision: number, options?: PutOptions): Promise<boolean> {
    checkOptions("putIf", options, PUT_OPTIONS);
    return await this.#writes.putIf(key, value, revision, options);
  }

  /**
   * Replaces a value with the result of the function; runs the function again if another client
   * changed the key meanwhile. Returns the new value, as `get` would. @throws EtcdError `NotFound`
   * when the key does not exist and there is no `initial`
   *
   * @example
   * await numbers.update("visits", (count) => count + 1, { initial: 0 });
   */
  async update(
    key: Key,
    change: (value: Value) => Input | Promise<Input>,
    options?: UpdateOptions<Value>,
  ): Promise<Value> {
    checkOptions("update", options, UPDATE_OPTIONS);
    return await this.#writes.update(
      key,
      change,
      (remaining) => this.entry(key, remaining),
      options,
    );
  }

  /**
   * Makes several changes, atomically, if the last change of each key in `revisions` was at the
   * given revision; reports whether it did. 0 means that the key must not exist. @throws EtcdError
   *
   * @example
   * const order = await etcd.entry("orders/1");
   * await etcd.writeIf(
   *   { "orders/1": order.revision, "invoices/1": 0 },
   *   { put: { "invoices/1": "10 EUR" }, delete: ["carts/1"] },
   * );
   */
  async writeIf(
    revisions: Pairs<number>,
    changes: Changes<Input>,
    options?: PutOptions,
  ): Promise<boolean> {
    checkOptions("writeIf", options, PUT_OPTIONS);
    checkOptions("writeIf", changes, CHANGES_OPTIONS);
    return await this.#writes.writeIf(revisions, changes, options);
  }

  /**
   * Returns how many seconds a key still lives: Infinity without a lease, undefined if there is no
   * such key. @throws EtcdError
   */
  async ttl(key: Key, options?: RequestOptions): Promise<number | undefined> {
    checkOptions("ttl", options, REQUEST_OPTIONS);
    return timeToLive(this.#scope, key, await this.#readKey(key, options), false, options);
  }

  /**
   * Lets a key live as long again as when it was written (`ttlSeconds`); returns the seconds, as
   * `ttl` does. All keys with the same lease live on with it. @throws EtcdError
   */
  async touch(key: Key, options?: RequestOptions): Promise<number | undefined> {
    checkOptions("touch", options, REQUEST_OPTIONS);
    return timeToLive(this.#scope, key, await this.#readKey(key, options), true, options);
  }

  /**
   * Grants a lease for several keys (`put(key, value, { lease })`), and renews it until it is
   * closed or this process ends. @throws EtcdError
   */
  async lease(options?: HoldOptions): Promise<SharedLease> {
    checkOptions("lease", options, HOLD_OPTIONS);
    return SharedLease.open(this.#scope, options);
  }

  /** Deletes a key; reports whether it existed. @throws EtcdError */
  async delete(key: Key, options?: WriteOptions): Promise<boolean> {
    checkOptions("delete", options, WRITE_OPTIONS);
    return (await this.#writes.delete("delete", key, { key: this.#scope.key(key) }, options)) > 0;
  }

  /**
   * Deletes a key if its last change was at `revision`; reports whether it did. @throws EtcdError
   */
  async deleteIf(key: Key, revision: number, options?: WriteOptions): Promise<boolean> {
    checkOptions("deleteIf", options, WRITE_OPTIONS);
    return await this.#writes.deleteIf(key, revision, options);
  }

  /** Deletes all keys that begin with `prefix`; returns how many there were. @throws EtcdError */
  async deleteAll(prefix: Key, options?: WriteOptions): Promise<number> {
    checkOptions("deleteAll", options, WRITE_OPTIONS);
    return this.#writes.delete("deleteAll", prefix, this.#scope.range(prefix), options);
  }

  /**
   * Writes any number of keys in several transactions; returns how many. Each transaction is
   * atomic; an error names the first one that failed. @throws EtcdError
   */
  async putAll(pairs: Pairs<Input>, options?: BulkOptions): Promise<number> {
    checkOptions("putAll", options, BULK_OPTIONS);
    return putAll(this.#scope, pairs, options);
  }

  /**
   * Lists all keys that begin with `prefix`, page by page, from one snapshot.
   *
   * @example
   * for await (const { key, value } of etcd.list("jobs/")) console.log(key, value);
   * const page = await etcd.list("jobs/", { after: "jobs/17", limit: 50 }).toArray();
   * const names = await etcd.list("jobs/", { keysOnly: true }).toArray();
   */
  list(prefix: Key | undefined, options: ListOptions & { keysOnly: true }): Listing<undefined>;
  list(prefix?: Key, options?: ListOptions): Listing<Value>;
  list(prefix: Key = "", options?: ListOptions): Listing<Value | undefined> {
    checkOptions("list", options, LIST_OPTIONS);
    const scope =
      options?.keysOnly === true
        ? new Scope({ ...this.#scope.options, codec: nothing })
        : this.#scope;
    return new Listing<Value | undefined>(scope, prefix, options);
  }

  /**
   * Watches all keys that begin with `prefix`, from now on or from a given revision.
   *
   * @example
   * for await (const { type, key, value } of etcd.watch("jobs/")) console.log(type, key, value);
   */
  watch(prefix: Key = "", options?: WatchOptions): Watching<Value> {
    checkOptions("watch", options, WATCH_OPTIONS);
    return new Watching(this.#scope, this.#scope.range(prefix), show(prefix), options);
  }

  /** Watches one key. */
  watchKey(key: Key, options?: WatchOptions): Watching<Value> {
    checkOptions("watchKey", options, WATCH_OPTIONS);
    return new Watching(this.#scope, { key: this.#scope.key(key) }, show(key), options);
  }

  /**
   * Returns a map of all keys that begin with `prefix`, which follows their changes. @throws
   * EtcdError
   *
   * @example
   * const config = await etcd.mirror("config/");
   * config.on("change", ({ key, value }) => console.log(key, value));
   * console.log(config.get("config/level"));
   */
  async mirror(prefix = "", options?: MirrorOptions): Promise<Mirror<Value>> {
    checkOptions("mirror", options, MIRROR_OPTIONS);
    return Mirror.open(this.#scope, prefix, options);
  }

  /**
   * Waits for a lock, runs the function while holding it, and releases it. @throws EtcdError
   *
   * @example
   * await etcd.lock("nightly", async ({ store, signal }) => {
   *   await store.put("report", await makeReport({ signal }));
   * });
   */
  lock<Result>(
    name: string,
    run: (held: Lock<Value, Input>) => Promise<Result> | Result,
    options?: HoldOptions,
  ): Promise<Result>;
  /**
   * Waits for a lock; `await using` or `release` releases it. @throws EtcdError
   *
   * @example
   * await using lock = await etcd.lock("nightly");
   */
  lock(name: string, options?: HoldOptions): Promise<Lock<Value, Input>>;
  async lock<Result>(
    name: string,
    runOrOptions?: ((held: Lock<Value, Input>) => Promise<Result> | Result) | HoldOptions,
    options?: HoldOptions,
  ): Promise<Result | Lock<Value, Input>> {
    const make = (scope: Scope<Value, Input>) => new Store(scope);
    const isScoped = typeof runOrOptions === "function";
    const given = isScoped ? options : (runOrOptions ?? options);
    checkOptions("lock", given, HOLD_OPTIONS);
    const lock = await Lock.take(this.#scope, name, make, given);
    return isScoped ? lock.use(runOrOptions) : lock;
  }

  /**
   * Takes a lock if it is free; `await using` or `release` releases it. Returns undefined while
   * another client holds it or waits for it. @throws EtcdError
   */
  async tryLock(name: string, options?: HoldOptions): Promise<Lock<Value, Input> | undefined> {
    checkOptions("tryLock", options, HOLD_OPTIONS);
    return Lock.takeIfFree(this.#scope, name, (scope) => new Store(scope), options);
  }

  /**
   * Returns the election `name`, to lead it or to observe its leader.
   *
   * @example
   * for await (const host of etcd.election("scheduler").observe()) console.log(`${host} leads`);
   */
  election(name: string): Leadership<Value, Input> {
    return new Leadership(this.#scope, name, (scope) => new Store(scope));
  }

  /**
   * Keeps a key alive for as long as this process lives. The key expires soon after the process
   * dies, and is written again if the cluster was unavailable for longer than the lease. @throws
   * EtcdError
   *
   * @example
   * const registration = await etcd.register("services/web/a", "10.0.0.1:8080");
   * await registration.close();
   */
  async register(key: Key, value: Input, options?: RegisterOptions): Promise<Registration<Input>> {
    checkOptions("register", options, HOLD_OPTIONS);
    return Registration.open(this.#scope, key, value, options);
  }

  /**
   * Runs a function that reads and writes in isolation. Its writes are committed atomically; if
   * another client changed what it has read, it runs again. @throws EtcdError
   *
   * @example
   * await accounts.transaction(async (tx) => {
   *   const balance = Number(await tx.get("anna"));
   *   tx.put("anna", String(balance - 10));
   * });
   */
  async transaction<Result>(
    run: (tx: Transaction<Value, Input>) => Promise<Result> | Result,
    options?: TransactionOptions,
  ): Promise<Result> {
    checkOptions("transaction", options, TRANSACTION_OPTIONS);
    return transaction(this.#scope, run, options);
  }

  /** Returns a key as the server stores it, without decoding its value. */
  async #readKey(key: Key, options: ReadOptions | undefined): Promise<KeyValue | undefined> {
    return (await this.#readRange("get", key, { key: this.#scope.key(key) }, options)).kvs[0];
  }

  #readRange(
    verb: "count" | "get",
    name: Key,
    { key, rangeEnd }: { key: Uint8Array; rangeEnd?: Uint8Array },
    options: ReadOptions | undefined,
  ): Promise<RangeResponse> {
    const { revision, serializable } = options ?? {};
    const request = { key, rangeEnd, revision, serializable, countOnly: verb === "count" };
    const { kv } = this.#scope;
    return this.#scope.call(verb, name, "read", options, (call) => kv.range(request, call));
  }
}
