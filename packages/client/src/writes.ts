// A store's write operations. A write becomes a transaction if it is conditional or if the store
// has a guard (a fencing condition that allows writes only while a lock is held). A write with a
// TTL first obtains a lease.
//
// `Scope` (scope.ts) holds what all of a store's operations share: the connection, the key prefix
// and the encoding of keys and values.

import {
  type CallEngine,
  type CallOptions,
  type CompareInit,
  CompareResult,
  CompareTarget,
  Lease,
  offAbort,
  onAbort,
  type RequestOpInit,
  type Timer,
  type TxnResponse,
} from "../../../src/client/index.ts";
import { commitOnce } from "./commit-once.ts";
import { EtcdError, isEtcdError } from "./etcd-error.ts";
import {
  Deadline,
  type Entry,
  type Key,
  type LeaseId,
  parseLeaseId,
  quote,
  type RequestOptions,
  type Scope,
  type WriteOptions,
} from "./scope.ts";
import { obtainTtlLease, wholeSeconds } from "./ttl.ts";

/** Options for writes that store a value. */
export interface PutOptions extends WriteOptions {
  /**
   * Expires the key after this number of seconds, unless the key is rewritten or renewed with
   * `touch`. Rewriting a key with the same TTL renews its lease. Mutually exclusive with `lease`.
   */
  readonly ttlSeconds?: number | undefined;
  /** Attaches the key to a lease: an `Entry.lease`, a `Registration.lease` or a `SharedLease`. */
  readonly lease?: LeaseId | undefined;
}

/** Options for `Store.update`. */
export interface UpdateOptions<Value> extends RequestOptions {
  /** Passed to the callback if the key does not exist. Without it, a missing key is an error. */
  readonly initial?: Value | undefined;
}

/** Key-value pairs, as an object, an iterable (such as a `Map`) or an async iterable. */
export type Pairs<Input> =
  | Iterable<readonly [Key, Input]>
  | AsyncIterable<readonly [Key, Input]>
  | Readonly<Record<string, Input>>;

/** The changes that `Store.writeIf` applies. */
export interface Changes<Input> {
  /** Keys to write. */
  readonly put?: Pairs<Input> | undefined;
  /** Keys to delete. */
  readonly delete?: readonly Key[] | undefined;
}

interface PutRequest {
  readonly key: Uint8Array;
  readonly value: Uint8Array;
}

/** Timeout for revoking the lease of a write that was not applied. */
const REVOKE_TIMEOUT_MS = 2_000;

/** Maximum backoff after a conflict. */
const CONFLICT_BACKOFF_MS = 20;

/** Returns the condition `mod_revision(key) == revision`. Revision 0 means that `key` is absent. */
function unchangedSince(key: Uint8Array, revision: number): CompareInit {
  const { MOD } = CompareTarget;
  return { target: MOD, result: CompareResult.EQUAL, key, modRevision: revision };
}

export class Writes<Value, Input> {
  readonly #scope: Scope<Value, Input>;

  constructor(scope: Scope<Value, Input>) {
    this.#scope = scope;
  }

  async put(key: Key, value: Input, options: PutOptions | undefined): Promise<number> {
    const scope = this.#scope;
    const request = this.#putRequest(key, value);
    return await this.#withLease(key, [request], [], options, async (lease, options) => {
      const requestPut = { ...request, lease };
      const { header } = await (scope.options.guard === undefined
        ? scope.call("put", key, "write", options, (call) => scope.kv.put(requestPut, call))
        : this.write("put", key, [], [{ requestPut }], options));
      return header?.revision ?? 0;
    });
  }

  /** See `Store.putIf`. */
  async putIf(
    key: Key,
    value: Input,
    revision: number,
    options: PutOptions | undefined,
  ): Promise<boolean> {
    const request = this.#putRequest(key, value);
    const compare = [unchangedSince(request.key, revision)];
    return this.#withLease(key, [request], compare, options, async (lease, options) => {
      const operations = [{ requestPut: { ...request, lease } }];
      return (await this.write("putIf", key, compare, operations, options)).succeeded;
    });
  }

  /** See `Store.deleteIf`. */
  async deleteIf(
    key: Key,
    revision: number,
    options: RequestOptions | undefined,
  ): Promise<boolean> {
    const fullKey = this.#scope.encodeKey(key);
    const operations = [{ requestDeleteRange: { key: fullKey } }];
    const compare = [unchangedSince(fullKey, revision)];
    return (await this.write("deleteIf", key, compare, operations, options)).succeeded;
  }

  /** See `Store.writeIf`. */
  async writeIf(
    revisions: Pairs<number>,
    changes: Changes<Input>,
    options: PutOptions | undefined,
  ): Promise<boolean> {
    const compare: CompareInit[] = [];
    for await (const [key, revision] of iteratePairs(revisions)) {
      compare.push(unchangedSince(this.#scope.encodeKey(key), revision));
    }
    const puts: PutRequest[] = [];
    for await (const [key, value] of iteratePairs(changes.put ?? {})) {
      puts.push(this.#putRequest(key, value));
    }
    const deletes = (changes.delete ?? []).map((key) => ({
      requestDeleteRange: { key: this.#scope.encodeKey(key) },
    }));
    const { prefix } = this.#scope.options;
    return this.#withLease(prefix, puts, compare, options, async (lease, options) => {
      const operations = [...puts.map((put) => ({ requestPut: { ...put, lease } })), ...deletes];
      return (await this.write("writeIf in", prefix, compare, operations, options)).succeeded;
    });
  }

  #putRequest(key: Key, value: Input): PutRequest {
    return { key: this.#scope.encodeKey(key), value: this.#scope.encodeValue(key, value) };
  }

  /**
   * Runs `send` with the lease that the options specify. A newly granted lease is revoked if
   * `send` returns false or has definitely failed. In all other cases the lease expires after its
   * TTL, because nothing keeps it alive.
   */
  async #withLease<Result>(
    key: Key,
    puts: readonly PutRequest[],
    compare: readonly CompareInit[],
    options: PutOptions | undefined,
    send: (lease: bigint, options: WriteOptions | undefined) => Promise<Result>,
  ): Promise<Result> {
    const { ttlSeconds, lease } = options ?? {};
    if (ttlSeconds === undefined || puts.length === 0)
      return await send(parseLeaseId(lease), options);
    if (lease !== undefined) throw new TypeError('pass either "ttlSeconds" or "lease", not both');
    const scope = this.#scope;
    const { engine, guard } = scope.options;
    const deadline = new Deadline(scope, `lease for ${quote(key)}`, options);
    const { id, isNew } = await obtainTtlLease(scope, key, deadline, {
      keys: puts.map((put) => put.key),
      compare: guard === undefined ? compare : [guard.compare, ...compare],
      ttl: wholeSeconds(ttlSeconds),
    });
    const revoke = async (): Promise<void> => {
      if (isNew)
        await new Lease(engine)
          .leaseRevoke({ id }, { timeoutMs: REVOKE_TIMEOUT_MS })
          .catch(() => {});
    };
    try {
      const result = await send(id, { ...options, ...deadline.requestOptions() });
      if (result === false) await revoke();
      return result;
    } catch (error) {
      // After an abort, the error may be the signal's abort reason. That does not show whether the
      // write was applied, even if it is an EtcdError, so the lease must not be revoked.
      const signals = [options?.signal, this.#scope.options.defaults.signal];
      const isAborted = signals.some((signal) => signal?.aborted);
      if (isEtcdError(error) && !error.outcomeUnknown && !isAborted) await revoke();
      throw error;
    }
  }

  /** A read-modify-write loop that retries on conflict. See `Store.update`. */
  async update(
    key: Key,
    change: (value: Value) => Input | Promise<Input>,
    read: (options: RequestOptions) => Promise<Entry<Value> | undefined>,
    options: UpdateOptions<Value> | undefined,
  ): Promise<Value> {
    const fullKey = this.#scope.encodeKey(key);
    const { engine, defaults } = this.#scope.options;
    const deadline = new Deadline(this.#scope, `update ${quote(key)}`, options);
    const signal = options?.signal ?? defaults.signal;
    const leaveQueue = await enterKeyQueue(engine, fullKey, signal, deadline.leftMs);
    try {
      for (;;) {
        const current = await read(deadline.requestOptions());
        const value = current === undefined ? options?.initial : current.value;
        if (value === undefined) {
          throw new EtcdError("NotFound", `update ${quote(key)}: no such key`);
        }
        const changed = await deadline.race(change(value));
        const request = { key: fullKey, value: this.#scope.encodeValue(key, changed) };
        // Decode the new value again, to return what a later read would return.
        const stored = this.#scope.decodeValue(fullKey, request.value);
        if (await this.#replace(key, request, current, deadline.requestOptions())) return stored;
        await this.#scope.sleepWithJitter(CONFLICT_BACKOFF_MS);
      }
    } finally {
      leaveQueue();
    }
  }

  async #replace(
    key: Key,
    request: PutRequest,
    current: Entry<Value> | undefined,
    options: RequestOptions | undefined,
  ): Promise<boolean> {
    const compare = [unchangedSince(request.key, current?.revision ?? 0)];
    // Keep the key's current lease.
    const operations = [{ requestPut: { ...request, lease: parseLeaseId(current?.lease) } }];
    return (await this.write("update", key, compare, operations, options)).succeeded;
  }

  async delete(
    verb: string,
    key: Key,
    request: { key: Uint8Array; rangeEnd?: Uint8Array },
    options: WriteOptions | undefined,
  ): Promise<number> {
    const scope = this.#scope;
    if (scope.options.guard === undefined) {
      const send = (call: CallOptions) => scope.kv.deleteRange(request, call);
      return (await scope.call(verb, key, "write", options, send)).deleted;
    }
    const operations = [{ requestDeleteRange: request }];
    const response = await this.write(verb, key, [], operations, options);
    return response.responses[0]?.responseDeleteRange?.deleted ?? 0;
  }

  /**
   * Runs the `success` operations if `compare` and the guard hold. `verb` and `key` describe the
   * request in error messages.
   *
   * @throws EtcdError `LockLost` if the guard does not hold
   */
  async write(
    verb: string,
    key: Key,
    compare: readonly CompareInit[],
    success: readonly RequestOpInit[],
    options: WriteOptions | undefined,
  ): Promise<TxnResponse> {
    const { guard } = this.#scope.options;
    const request =
      guard === undefined
        ? { compare, success, failure: [] }
        : {
            compare: [guard.compare, ...compare],
            success,
            failure: [{ requestRange: { key: guard.key } }],
          };
    const response = await this.#scope.call(verb, key, "write", options, (call) =>
      commitOnce(this.#scope.options.engine, request, call),
    );
    if (guard !== undefined && !response.succeeded) {
      // Either the guard or `compare` failed. The failure branch has read the lock's key, whose
      // create revision is the fencing token.
      const createRevision = response.responses[0]?.responseRange?.kvs[0]?.createRevision ?? 0;
      if (createRevision !== guard.token) {
        throw new EtcdError("LockLost", `${verb} ${quote(key)}: the lock is no longer held`);
      }
    }
    return response;
  }
}

/** Normalizes `Pairs` to an iterable. */
export function iteratePairs<Input>(
  pairs: Pairs<Input>,
): Iterable<readonly [Key, Input]> | AsyncIterable<readonly [Key, Input]> {
  if (Symbol.iterator in pairs || Symbol.asyncIterator in pairs) {
    return pairs as Iterable<readonly [Key, Input]>;
  }
  return Object.entries(pairs);
}

// Per-key write queues. Writers in the same client that contend for a key run one at a time. If
// they ran concurrently, one would succeed and all the others would have to reread the key.

interface KeyQueue {
  /** Resolves when the last queued writer finishes. */
  last: Promise<void> | undefined;
  /** When a writer last finished. */
  lastAdvanceMs: number;
}

/** The queues, by client and key. */
const queues = new WeakMap<object, Map<string, KeyQueue>>();

/**
 * If a queue does not advance within this timeout, all of its waiters proceed. This breaks the
 * deadlock in which a writer's callback waits for another writer in the same queue.
 */
const STALL_TIMEOUT_MS = 2_000;

/**
 * Waits until the caller reaches the head of the key's queue, the signal aborts or the timeout
 * expires. Returns a function that leaves the queue.
 */
export async function enterKeyQueue(
  engine: Pick<CallEngine, "clock">,
  key: Uint8Array,
  signal: AbortSignal | undefined,
  timeoutMs: number = Number.POSITIVE_INFINITY,
): Promise<() => void> {
  const { clock } = engine;
  const clientQueues = queues.get(engine) ?? new Map<string, KeyQueue>();
  queues.set(engine, clientQueues);
  const name = Buffer.from(key).toString("latin1");
  const queue = clientQueues.get(name) ?? { last: undefined, lastAdvanceMs: 0 };
  clientQueues.set(name, queue);
  const predecessor = queue.last;
  let end: () => void = () => {};
  const ended = new Promise<void>((resolve) => {
    end = resolve;
  });
  const last = predecessor === undefined ? ended : predecessor.then(() => ended);
  queue.last = last;
  if (predecessor !== undefined && signal?.aborted !== true) {
    const sinceMs = clock.monotonicMs();
    await new Promise<void>((resolve) => {
      let timer: Timer | undefined;
      const proceed = (): void => {
        timer?.cancel();
        if (signal !== undefined) offAbort(signal, proceed);
        resolve();
      };
      const checkTimeout = (): void => {
        const stallDeadlineMs = Math.max(sinceMs, queue.lastAdvanceMs) + STALL_TIMEOUT_MS;
        const leftMs = Math.min(stallDeadlineMs, sinceMs + timeoutMs) - clock.monotonicMs();
        if (leftMs <= 0) proceed();
        else timer = clock.after(leftMs, checkTimeout);
      };
      checkTimeout();
      if (signal !== undefined) onAbort(signal, proceed);
      void predecessor.then(proceed);
    });
  }
  return () => {
    end();
    queue.lastAdvanceMs = clock.monotonicMs();
    if (queue.last === last) clientQueues.delete(name);
  };
}
