// The high-level key-value API. A store is a view of the keys under one prefix, with one codec.
// `namespace()`, `typed()` and a lock's `store` property all provide `Store`s. These differ only in
// their `Scope`, which holds the prefix, the codec and the default options. The scope of a lock's
// store also holds the fencing condition that makes writes fail once the lock is lost.
//
// Gets, unconditional puts and deletes are sent before the method returns, so they reach the server
// in call order.

import type { KeyValue, RangeResponse } from "../../../src/client/index.ts";
import { type BulkOptions, type GetManyOptions, getMany, putAll } from "./bulk.ts";
import { ChangeStream, type WatchOptions } from "./change-stream.ts";
import { type Codec, keysOnlyCodec } from "./codec.ts";
import { Listing, type ListOptions } from "./listing.ts";
import { Election, Lock } from "./locks.ts";
import { Mirror, type MirrorOptions } from "./mirror.ts";
import {
  BULK_OPTIONS,
  CHANGES_OPTIONS,
  checkOptions,
  describeType,
  GET_MANY_OPTIONS,
  LEASE_OPTIONS,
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
  quote,
  type ReadOptions,
  type RequestOptions,
  Scope,
  type StoreOptions,
  scopes,
  type WriteOptions,
} from "./scope.ts";
import { type Transaction, type TransactionOptions, transaction } from "./transaction.ts";
import { type LeaseOptions, SharedLease, timeToLive } from "./ttl.ts";
import { type Changes, type Pairs, type PutOptions, type UpdateOptions, Writes } from "./writes.ts";

/**
 * A typed view of the keys under one prefix. Reads return `Value` and writes accept `Input`. Both
 * default to `string`. A parameter of type `Store` accepts a client, a namespace or a test double.
 */
export class Store<Value = string, Input = Value> {
  readonly #scope: Scope<Value, Input>;
  readonly #writes: Writes<Value, Input>;

  constructor(scope: Scope<Value, Input>) {
    this.#scope = scope;
    this.#writes = new Writes(scope);
    // Lets a transaction that spans several stores look up the private scope of each.
    scopes.set(this, scope);
  }

  /** This store's key prefix. Keys passed to and returned from its methods omit the prefix. */
  get prefix(): string {
    return this.#scope.options.prefix;
  }

  /** Returns a store for the keys under `prefix`, with the same codec. */
  namespace(prefix: string): Store<Value, Input> {
    return this.typed(prefix, this.#scope.options.codec);
  }

  /**
   * Returns a store for the keys under `prefix` that uses `codec` for its values.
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
      throw new TypeError(`a prefix must be a string, not ${describeType(prefix)}`);
    const { options } = this.#scope;
    return new Store(new Scope({ ...options, codec, prefix: options.prefix + prefix }));
  }

  /**
   * Returns a view of this store with different default options.
   *
   * @example
   * const batch = etcd.with({ timeoutMs: 60_000, retry: "idempotent" });
   */
  with(defaults: StoreOptions): Store<Value, Input> {
    checkOptions("with", defaults, STORE_OPTIONS);
    const { options } = this.#scope;
    return new Store(new Scope({ ...options, defaults: { ...options.defaults, ...defaults } }));
  }

  /**
   * Returns the value of a key, or undefined when it does not exist.
   * @throws EtcdError
   */
  async get(key: Key, options?: ReadOptions): Promise<Value | undefined> {
    checkOptions("get", options, READ_OPTIONS);
    const kv = await this.#readKey(key, options);
    return kv === undefined ? undefined : this.#scope.decodeValue(kv.key, kv.value, kv.modRevision);
  }

  /**
   * Returns a key's value and metadata, or undefined if it does not exist.
   * @throws EtcdError
   */
  async entry(key: Key, options?: ReadOptions): Promise<Entry<Value> | undefined> {
    checkOptions("entry", options, READ_OPTIONS);
    const kv = await this.#readKey(key, options);
    return kv === undefined ? undefined : this.#scope.entry(kv);
  }

  /**
   * Returns the number of keys that begin with `prefix`.
   * @throws EtcdError
   */
  async count(prefix: Key = "", options?: ReadOptions): Promise<number> {
    checkOptions("count", options, READ_OPTIONS);
    return (await this.#readRange("count", prefix, this.#scope.range(prefix), options)).count;
  }

  /**
   * Returns the values of any number of keys, in the order of `keys` and from a single revision. An
   * element is undefined if its key does not exist, or if its value cannot be decoded and the
   * `onInvalid` option skips such values.
   * @throws EtcdError
   */
  async getMany(
    keys: readonly Key[],
    options?: GetManyOptions,
  ): Promise<readonly (Value | undefined)[]> {
    checkOptions("getMany", options, GET_MANY_OPTIONS);
    return getMany(this.#scope, keys, options);
  }

  /**
   * Writes a key and returns the revision of the change.
   * @throws EtcdError
   *
   * @example
   * await etcd.put("sessions/anna", "logged in", { ttlSeconds: 600 });
   */
  async put(key: Key, value: Input, options?: PutOptions): Promise<number> {
    checkOptions("put", options, PUT_OPTIONS);
    return await this.#writes.put(key, value, options);
  }

  /**
   * Creates a key. Returns false if it already exists.
   * @throws EtcdError
   */
  async create(key: Key, value: Input, options?: PutOptions): Promise<boolean> {
    checkOptions("create", options, PUT_OPTIONS);
    return await this.#writes.putIf(key, value, /* revision */ 0, options);
  }

  /**
   * Compare-and-swap: writes a key only if it was last modified at `revision`, and returns whether
   * it did. A `revision` of 0 requires that the key does not exist.
   * @throws EtcdError
   */
  async putIf(key: Key, value: Input, revision: number, options?: PutOptions): Promise<boolean> {
    checkOptions("putIf", options, PUT_OPTIONS);
    return await this.#writes.putIf(key, value, revision, options);
  }

  /**
   * Atomically replaces a value with the result of `change`, and returns the new value. `change`
   * runs again if another client modifies the key concurrently.
   * @throws EtcdError `NotFound` if the key does not exist and `options.initial` is not set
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
      (readOptions) => this.entry(key, readOptions),
      options,
    );
  }

  /**
   * Applies `changes` atomically if every key in `revisions` was last modified at the given
   * revision, and returns whether it did. A revision of 0 requires that the key does not exist.
   * @throws EtcdError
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
   * Returns a key's remaining time to live in seconds: Infinity if it has no lease, or undefined if
   * it does not exist.
   * @throws EtcdError
   */
  async ttl(key: Key, options?: RequestOptions): Promise<number | undefined> {
    checkOptions("ttl", options, REQUEST_OPTIONS);
    const kv = await this.#readKey(key, options);
    return timeToLive(this.#scope, key, kv, /* shouldRenew */ false, options);
  }

  /**
   * Renews a key's lease, which resets the TTL of all keys attached to that lease. Returns the new
   * TTL in the same form as `ttl`.
   * @throws EtcdError
   */
  async touch(key: Key, options?: RequestOptions): Promise<number | undefined> {
    checkOptions("touch", options, REQUEST_OPTIONS);
    const kv = await this.#readKey(key, options);
    return timeToLive(this.#scope, key, kv, /* shouldRenew */ true, options);
  }

  /**
   * Grants a lease and keeps it alive until it is closed or the process exits. Attach keys with
   * `put(key, value, { lease })`.
   * @throws EtcdError
   */
  async lease(options?: LeaseOptions): Promise<SharedLease> {
    checkOptions("lease", options, LEASE_OPTIONS);
    return SharedLease.open(this.#scope, options);
  }

  /**
   * Deletes a key and returns whether it existed.
   * @throws EtcdError
   */
  async delete(key: Key, options?: WriteOptions): Promise<boolean> {
    checkOptions("delete", options, WRITE_OPTIONS);
    return (
      (await this.#writes.delete("delete", key, { key: this.#scope.encodeKey(key) }, options)) > 0
    );
  }

  /**
   * Deletes a key only if it was last modified at `revision`, and returns whether it did.
   * @throws EtcdError
   */
  async deleteIf(key: Key, revision: number, options?: WriteOptions): Promise<boolean> {
    checkOptions("deleteIf", options, WRITE_OPTIONS);
    return await this.#writes.deleteIf(key, revision, options);
  }

  /**
   * Deletes all keys under `prefix` and returns the number deleted.
   * @throws EtcdError
   */
  async deleteAll(prefix: Key, options?: WriteOptions): Promise<number> {
    checkOptions("deleteAll", options, WRITE_OPTIONS);
    return this.#writes.delete("deleteAll", prefix, this.#scope.rangeToDelete(prefix), options);
  }

  /**
   * Writes any number of keys in batches and returns the number written. Each batch is atomic, but
   * the call as a whole is not.
   * @throws EtcdError that names the first key of the batch that failed
   */
  async putAll(pairs: Pairs<Input>, options?: BulkOptions): Promise<number> {
    checkOptions("putAll", options, BULK_OPTIONS);
    return putAll(this.#scope, pairs, options);
  }

  /**
   * Lists the keys under `prefix` from a single revision, fetching them as they are iterated.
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
        ? new Scope({ ...this.#scope.options, codec: keysOnlyCodec })
        : this.#scope;
    return new Listing<Value | undefined>(scope, prefix, options);
  }

  /**
   * Watches the keys under `prefix`, starting now or at the revision `options.from`.
   *
   * @example
   * for await (const { type, key, value } of etcd.watch("jobs/")) console.log(type, key, value);
   */
  watch(prefix: Key = "", options?: WatchOptions): ChangeStream<Value> {
    checkOptions("watch", options, WATCH_OPTIONS);
    return new ChangeStream(this.#scope, this.#scope.range(prefix), quote(prefix), options);
  }

  /** Watches one key. */
  watchKey(key: Key, options?: WatchOptions): ChangeStream<Value> {
    checkOptions("watchKey", options, WATCH_OPTIONS);
    return new ChangeStream(this.#scope, { key: this.#scope.encodeKey(key) }, quote(key), options);
  }

  /**
   * Loads the keys under `prefix` into an in-memory map that stays up to date.
   * @throws EtcdError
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
   * Acquires the lock `name`, calls `run` while holding it, and then releases it.
   * @throws EtcdError
   *
   * @example
   * await etcd.lock("nightly", async ({ store, signal }) => {
   *   await store.put("report", await makeReport({ signal }));
   * });
   */
  lock<Result>(
    name: string,
    run: (lock: Lock<Value, Input>) => Promise<Result> | Result,
    options?: LeaseOptions,
  ): Promise<Result>;
  /**
   * Acquires the lock `name`. Release it with `await using` or `release`.
   * @throws EtcdError
   *
   * @example
   * await using lock = await etcd.lock("nightly");
   */
  lock(name: string, options?: LeaseOptions): Promise<Lock<Value, Input>>;
  async lock<Result>(
    name: string,
    runOrOptions?: ((lock: Lock<Value, Input>) => Promise<Result> | Result) | LeaseOptions,
    options?: LeaseOptions,
  ): Promise<Result | Lock<Value, Input>> {
    const makeStore = (scope: Scope<Value, Input>) => new Store(scope);
    const hasCallback = typeof runOrOptions === "function";
    const leaseOptions = hasCallback ? options : (runOrOptions ?? options);
    checkOptions("lock", leaseOptions, LEASE_OPTIONS);
    const lock = await Lock.acquire(this.#scope, name, makeStore, leaseOptions);
    return hasCallback ? lock.use(runOrOptions) : lock;
  }

  /**
   * Acquires the lock `name` without waiting. Returns undefined if another client holds it or is
   * queued for it. Release it with `await using` or `release`.
   * @throws EtcdError
   */
  async tryLock(name: string, options?: LeaseOptions): Promise<Lock<Value, Input> | undefined> {
    checkOptions("tryLock", options, LEASE_OPTIONS);
    return Lock.tryAcquire(this.#scope, name, (scope) => new Store(scope), options);
  }

  /**
   * Returns a handle for campaigning in or observing the election `name`.
   *
   * @example
   * for await (const host of etcd.election("scheduler").observe()) console.log(`${host} leads`);
   */
  election(name: string): Election<Value, Input> {
    return new Election(this.#scope, name, (scope) => new Store(scope));
  }

  /**
   * Writes a key that exists for as long as this process runs. The key expires `ttlSeconds` after
   * the process exits. The client recreates it if it is deleted or expires during an outage.
   * @throws EtcdError
   *
   * @example
   * const registration = await etcd.register("services/web/a", "10.0.0.1:8080");
   * await registration.close();
   */
  async register(key: Key, value: Input, options?: RegisterOptions): Promise<Registration<Input>> {
    checkOptions("register", options, LEASE_OPTIONS);
    return Registration.open(this.#scope, key, value, options);
  }

  /**
   * Runs `run` as an optimistic transaction and commits its writes atomically. `run` is called
   * again if another client modifies a key that it read, so it should have no other side effects.
   * @throws EtcdError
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

  /** Returns a key's raw `KeyValue`, without decoding its value, or undefined if it is missing. */
  async #readKey(key: Key, options: ReadOptions | undefined): Promise<KeyValue | undefined> {
    return (await this.#readRange("get", key, { key: this.#scope.encodeKey(key) }, options)).kvs[0];
  }

  /** Sends a Range request. `name` is the caller's key or prefix, for error messages. */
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
