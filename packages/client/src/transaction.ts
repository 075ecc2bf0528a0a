// Optimistic transactions for stores. Adds prefixes, codecs, lock fencing, a deadline and conflict
// backoff to the software transactional memory in stm.ts. Lock fencing means that a write
// through a store obtained from a lock (a fenced store) succeeds only while the lock is still held.

import { type CompareInit, Errors, isError } from "../../../src/client/index.ts";
import { toEtcdError } from "./error-mapping.ts";
import { EtcdError } from "./etcd-error.ts";
import { checkOptions, TRANSACTION_PUT_OPTIONS } from "./options.ts";
import {
  Deadline,
  type Key,
  type LeaseId,
  parseLeaseId,
  quote,
  type Scope,
  scopes,
  type WriteOptions,
} from "./scope.ts";
import { type Isolation, type Stm, transact } from "./stm.ts";
import type { Store } from "./store.ts";
import { enterKeyQueue, Writes } from "./writes.ts";

/** Options for `Store.transaction`. */
export interface TransactionOptions extends WriteOptions {
  /** The isolation level. Default: "serializable snapshot", which is the strictest. */
  readonly isolation?: Isolation | undefined;
  /** The maximum number of attempts before failing with `Conflict`. Default: 100. */
  readonly attempts?: number | undefined;
}

/** After 100 conflicts in a row despite backoff, contention is too high for optimistic locking. */
const DEFAULT_MAX_ATTEMPTS = 100;
const CONFLICT_BACKOFF_MS = 10;
const MAX_CONFLICT_BACKOFF_MS = 200;

/** One invocation of the transaction callback. */
class Invocation {
  /**
   * Has an entry for each fenced store that the callback has used. The key is the compare that
   * succeeds only while the lock is held. The value is the store's `Scope` (its prefix, codec and
   * options).
   */
  readonly fencedScopes: Map<CompareInit, Scope<unknown, never>> = new Map();
  readonly #stm: Stm;
  #hasReturned = false;
  #pendingReads = 0;

  constructor(stm: Stm) {
    this.#stm = stm;
  }

  /** @throws EtcdError if the callback has returned, because a write would be silently lost */
  get stm(): Stm {
    if (this.#hasReturned) throw new EtcdError("Closed", `transaction: ${MISSING_AWAIT}`);
    return this.#stm;
  }

  async read(keys: readonly Uint8Array[]): Promise<(Uint8Array | undefined)[]> {
    const { stm } = this;
    this.#pendingReads++;
    try {
      return await stm.getMany(keys);
    } finally {
      this.#pendingReads--;
    }
  }

  revisionRead(key: Uint8Array): number | undefined {
    return this.#stm.revisionRead(key);
  }

  /** @throws EtcdError if the callback returned with reads still pending */
  end(): void {
    this.#hasReturned = true;
    if (this.#pendingReads > 0) {
      throw new EtcdError("Closed", `transaction: nothing was written: ${MISSING_AWAIT}`);
    }
  }
}

const MISSING_AWAIT =
  "the callback returned before its operations finished. Check for a missing `await`";

/** The argument that `Store.transaction` passes to its callback. */
export class Transaction<Value = string, Input = Value> {
  readonly #scope: Scope<Value, Input>;
  readonly #invocation: Invocation;

  constructor(scope: Scope<Value, Input>, invocation: Invocation) {
    this.#scope = scope;
    this.#invocation = invocation;
    const { guard } = scope.options;
    if (guard !== undefined) invocation.fencedScopes.set(guard.compare, scope);
  }

  /**
   * Returns a view of this transaction for another store of the same client, for example to write a
   * record and its index atomically.
   *
   * @example
   * await users.transaction((tx) => {
   *   tx.put("17", { name: "Anna" });
   *   tx.in(idsByName).put("Anna", "17");
   * });
   */
  in<OtherValue, OtherInput>(
    store: Store<OtherValue, OtherInput>,
  ): Transaction<OtherValue, OtherInput> {
    const scope = scopeOf(store);
    if (scope.options.engine !== this.#scope.options.engine) {
      throw new TypeError("transaction: the store belongs to another client");
    }
    return new Transaction(scope, this.#invocation);
  }

  /**
   * Returns the value as this transaction sees it, including its own writes.
   * @throws EtcdError
   */
  async get(key: Key): Promise<Value | undefined> {
    return (await this.getMany([key]))[0];
  }

  /**
   * Returns any number of values, with as few requests as possible.
   * @throws EtcdError
   */
  async getMany(keys: readonly Key[]): Promise<(Value | undefined)[]> {
    const fullKeys = keys.map((key) => this.#scope.encodeKey(key));
    const values = await this.#invocation.read(fullKeys).catch((error) => {
      // `transact` catches this error and restarts the transaction.
      if (isError(error, Errors.Compacted)) throw error;
      throw toEtcdError(error, `transaction: get ${quote(keys[0]!)}`, "read");
    });
    return values.map((value, index) =>
      value === undefined
        ? undefined
        : this.#scope.decodeValue(
            fullKeys[index]!,
            value,
            this.#invocation.revisionRead(fullKeys[index]!),
          ),
    );
  }

  /** Writes a key when the transaction commits, optionally attaching it to `options.lease`. */
  put(key: Key, value: Input, options?: { readonly lease?: LeaseId | undefined }): void {
    checkOptions("put", options, TRANSACTION_PUT_OPTIONS);
    this.#invocation.stm.put(
      this.#scope.encodeKey(key),
      this.#scope.encodeValue(key, value),
      parseLeaseId(options?.lease),
    );
  }

  /** Deletes a key when the transaction commits. */
  delete(key: Key): void {
    this.#invocation.stm.delete(this.#scope.encodeKey(key));
  }
}

export async function transaction<Value, Input, Result>(
  scope: Scope<Value, Input>,
  run: (tx: Transaction<Value, Input>) => Promise<Result> | Result,
  options: TransactionOptions = {},
): Promise<Result> {
  const { engine, prefix } = scope.options;
  const maxAttempts = options.attempts ?? DEFAULT_MAX_ATTEMPTS;
  const deadline = new Deadline(scope, `transaction in ${quote(prefix)}`, options);
  let attempts = 0;
  let current: Invocation;
  let leaveQueue: () => void = () => {};
  const onConflict = async (key: Uint8Array): Promise<void> => {
    leaveQueue();
    // A lost lock also makes the commit fail like a conflict. To tell them apart, send an empty
    // write through each fenced store, which throws `LockLost` if its lock was lost.
    for (const fencedScope of current.fencedScopes.values()) {
      const writes = new Writes(fencedScope);
      await writes.write("transaction in", prefix, /* compare */ [], /* success */ [], {
        ...options,
        ...deadline.requestOptions(),
      });
    }
    if (++attempts >= maxAttempts) {
      const message = `transaction: aborted after ${attempts} consecutive conflicts with other clients`;
      throw new EtcdError("Conflict", message);
    }
    await scope.sleepWithJitter(Math.min(MAX_CONFLICT_BACKOFF_MS, CONFLICT_BACKOFF_MS * attempts));
    // Queue up with this client's other writers of the key, so that they retry one at a time.
    leaveQueue = await enterKeyQueue(
      engine,
      key,
      options.signal ?? scope.options.defaults.signal,
      deadline.leftMs,
    );
    deadline.throwIfPassed();
  };
  return scope.call("transaction in", prefix, "write", options, async (call) => {
    const { isolation } = options;
    const stmOptions = {
      ...call,
      // A getter, so that every request gets the remaining time.
      get timeoutMs() {
        return deadline.leftMs;
      },
      isolation,
      onConflict,
      guards: () => [...current.fencedScopes.keys()],
    };
    const apply = async (stm: Stm): Promise<Result> => {
      current = new Invocation(stm);
      const result = await deadline.race(run(new Transaction(scope, current)));
      current.end();
      deadline.throwIfPassed();
      return result;
    };
    try {
      return await transact({ engine }, apply, stmOptions);
    } finally {
      leaveQueue();
    }
  });
}

/**
 * Returns a store's scope. The test helper `useEtcd` returns a wrapper that has no scope of its
 * own. The wrapper forwards `namespace("")` to a real store, so the result of that call has one.
 */
function scopeOf<Value, Input>(store: Store<Value, Input>): Scope<Value, Input> {
  const scope = scopes.get(store) ?? scopes.get(store.namespace(""));
  if (scope === undefined) throw new TypeError("transaction: the argument is not a Store");
  return scope as Scope<Value, Input>;
}
