// Transactions written as functions, in the namespace and with the codec of their store: see
// ../stm.ts.

import { Errors } from "../../wire/errors.ts";
import type { CompareInit } from "../../wire/generated/messages/rpc-txn.ts";
import { isError } from "../../wire/status.ts";
import { type Isolation, type Stm, transact } from "../rpc/stm.ts";
import { EtcdError } from "./etcd-error.ts";
import { explain } from "./explain.ts";
import { checkOptions, TRANSACTION_PUT_OPTIONS } from "./options.ts";
import {
  Deadline,
  type Key,
  type LeaseId,
  leaseOf,
  type Scope,
  scopes,
  show,
  type WriteOptions,
} from "./scope.ts";
import type { Store } from "./store.ts";
import { takeTurn, Writes } from "./writes.ts";

export interface TransactionOptions extends WriteOptions {
  /** Default: the strictest, "serializable snapshot". */
  readonly isolation?: Isolation | undefined;
  /** Limits how often the function may run. Default: 100. */
  readonly attempts?: number | undefined;
}

/**
 * Default limit. More conflicts in a row, with pauses between them, mean that the keys are too
 * contended for this kind of transaction.
 */
const ATTEMPTS_MAX = 100;
const CONFLICT_PAUSE_MS = 10;
const CONFLICT_PAUSE_MAX_MS = 200;

/** One run of the function. */
class Run {
  /** A scope for each lock through whose store the function has worked. */
  readonly guarded: Map<CompareInit, Scope<unknown, never>> = new Map();
  readonly #stm: Stm;
  #isOver = false;
  #reads = 0;

  constructor(stm: Stm) {
    this.#stm = stm;
  }

  /** @throws EtcdError when the function has returned: a write would be lost now */
  get stm(): Stm {
    if (this.#isOver) throw new EtcdError("Closed", `transaction: ${FORGOTTEN}`);
    return this.#stm;
  }

  async read(keys: readonly Uint8Array[]): Promise<(Uint8Array | undefined)[]> {
    const { stm } = this;
    this.#reads++;
    try {
      return await stm.getMany(keys);
    } finally {
      this.#reads--;
    }
  }

  revisionRead(key: Uint8Array): number | undefined {
    return this.#stm.revisionRead(key);
  }

  /** @throws EtcdError when the function has not waited for all that it has read */
  end(): void {
    this.#isOver = true;
    if (this.#reads > 0) {
      throw new EtcdError("Closed", `transaction: nothing was written: ${FORGOTTEN}`);
    }
  }
}

const FORGOTTEN =
  "its function has returned before its work was done, so an `await` may be missing in it";

/** The argument of the transaction's function. */
export class Transaction<Value = string, Input = Value> {
  readonly #scope: Scope<Value, Input>;
  readonly #run: Run;

  constructor(scope: Scope<Value, Input>, run: Run) {
    this.#scope = scope;
    this.#run = run;
    const { guard } = scope.options;
    if (guard !== undefined) run.guarded.set(guard.compare, scope);
  }

  /**
   * Returns this transaction in another store of the same client, for instance to write a record
   * and its index together.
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
    if (scope.options.caller !== this.#scope.options.caller) {
      throw new TypeError("transaction: the other store belongs to another client");
    }
    return new Transaction(scope, this.#run);
  }

  /** Returns the value as this transaction sees it, including its own writes. @throws EtcdError */
  async get(key: Key): Promise<Value | undefined> {
    return (await this.getMany([key]))[0];
  }

  /** Returns any number of values, with as few requests as possible. @throws EtcdError */
  async getMany(keys: readonly Key[]): Promise<(Value | undefined)[]> {
    const names = keys.map((key) => this.#scope.key(key));
    const values = await this.#run.read(names).catch((error) => {
      // After a compaction the transaction begins again.
      if (isError(error, Errors.Compacted)) throw error;
      throw explain(error, `transaction: get ${show(keys[0]!)}`, "read");
    });
    return values.map((value, at) =>
      value === undefined
        ? undefined
        : this.#scope.decode(names[at]!, value, this.#run.revisionRead(names[at]!)),
    );
  }

  /** Writes a key when the transaction commits; `lease` is that of the key. */
  put(key: Key, value: Input, options?: { readonly lease?: LeaseId | undefined }): void {
    checkOptions("put", options, TRANSACTION_PUT_OPTIONS);
    this.#run.stm.put(
      this.#scope.key(key),
      this.#scope.encode(key, value),
      leaseOf(options?.lease),
    );
  }

  /** Deletes a key when the transaction commits. */
  delete(key: Key): void {
    this.#run.stm.delete(this.#scope.key(key));
  }
}

export async function transaction<Value, Input, Result>(
  scope: Scope<Value, Input>,
  run: (tx: Transaction<Value, Input>) => Promise<Result> | Result,
  options: TransactionOptions = {},
): Promise<Result> {
  const { caller, prefix } = scope.options;
  const attemptsMax = options.attempts ?? ATTEMPTS_MAX;
  const deadline = new Deadline(scope, `transaction in ${show(prefix)}`, options);
  let attempts = 0;
  let once: Run;
  let endTurn: () => void = () => {};
  const onConflict = async (key: Uint8Array): Promise<void> => {
    endTurn();
    // If the commit has failed because a lock is lost, even an empty write says so.
    for (const guarded of once.guarded.values()) {
      await new Writes(guarded).write("transaction in", prefix, [], [], {
        ...options,
        ...deadline.remaining(),
      });
    }
    if (++attempts >= attemptsMax) {
      const text = `transaction: other clients changed what it reads ${attempts} times in a row`;
      throw new EtcdError("Conflict", text);
    }
    await scope.pause(Math.min(CONFLICT_PAUSE_MAX_MS, CONFLICT_PAUSE_MS * attempts));
    endTurn = await takeTurn(
      caller,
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
      // Each request of each attempt gets the time that is left.
      get timeoutMs() {
        return deadline.leftMs;
      },
      isolation,
      onConflict,
      guards: () => [...once.guarded.keys()],
    };
    const apply = async (stm: Stm): Promise<Result> => {
      once = new Run(stm);
      const result = await deadline.race(run(new Transaction(scope, once)));
      once.end();
      deadline.throwIfPassed();
      return result;
    };
    try {
      return (await transact({ caller }, apply, stmOptions)).result;
    } finally {
      endTurn();
    }
  });
}

/**
 * Returns the scope of a store, or of what an object that only resembles one passes calls on to.
 */
function scopeOf<Value, Input>(store: Store<Value, Input>): Scope<Value, Input> {
  const scope = scopes.get(store) ?? scopes.get(store.namespace(""));
  if (scope === undefined) throw new TypeError("this is no store of a client");
  return scope as Scope<Value, Input>;
}
