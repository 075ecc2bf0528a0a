// The writes of a store. Conditional writes and writes under a lock become transactions with a
// comparison, and a time to live needs a lease.

import { offAbort, onAbort } from "../../base/on-abort.ts";
import type { Timer } from "../../io/io.ts";
import {
  type CompareInit,
  CompareResult,
  CompareTarget,
  type RequestOpInit,
  type TxnResponse,
} from "../../wire/generated/messages/rpc-txn.ts";
import type { CallEngine, CallOptions } from "../rpc/call-engine.ts";
import { commitOnce } from "../rpc/commit-once.ts";
import { Lease } from "../rpc/lease.ts";
import { EtcdError, isEtcdError } from "./etcd-error.ts";
import {
  Deadline,
  type Entry,
  type Key,
  type LeaseId,
  leaseOf,
  type RequestOptions,
  type Scope,
  show,
  type WriteOptions,
} from "./scope.ts";
import { ttlLease, wholeSeconds } from "./ttl.ts";

export interface PutOptions extends WriteOptions {
  /**
   * The key expires after this time, unless it is written again or touched. Rewriting a key with
   * the same value of this option renews its lease. Excludes `lease`.
   */
  readonly ttlSeconds?: number | undefined;
  /** Attaches the key to this lease: `entry.lease`, that of a registration, or a `SharedLease`. */
  readonly lease?: LeaseId | undefined;
}

export interface UpdateOptions<Value> extends RequestOptions {
  /** Passed to the function when the key does not exist. Without it, a missing key is an error. */
  readonly initial?: Value | undefined;
}

/** Keys and their values in any form that is common in JavaScript. */
export type Pairs<Input> =
  | Iterable<readonly [Key, Input]>
  | AsyncIterable<readonly [Key, Input]>
  | Readonly<Record<string, Input>>;

/** The changes of `Store.writeIf`. */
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

/** Limits how long a write that was not made waits for the revocation of its lease. */
const REVOKE_MS = 2_000;

/** Longest random pause after a conflict, so that two writers do not retry in step. */
const CONFLICT_PAUSE_MS = 20;

/**
 * Returns a condition that holds while the last change of the key is at `revision`; 0: while the
 * key does not exist.
 */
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

  /** Writes a key whose last change was at `revision`; see `Store.putIf`. */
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

  /** Deletes a key whose last change was at `revision`. */
  async deleteIf(
    key: Key,
    revision: number,
    options: RequestOptions | undefined,
  ): Promise<boolean> {
    const name = this.#scope.key(key);
    const operations = [{ requestDeleteRange: { key: name } }];
    const compare = [unchangedSince(name, revision)];
    return (await this.write("deleteIf", key, compare, operations, options)).succeeded;
  }

  /** Makes several changes under several conditions; see `Store.writeIf`. */
  async writeIf(
    revisions: Pairs<number>,
    changes: Changes<Input>,
    options: PutOptions | undefined,
  ): Promise<boolean> {
    const compare: CompareInit[] = [];
    for await (const [key, revision] of pairsOf(revisions)) {
      compare.push(unchangedSince(this.#scope.key(key), revision));
    }
    const puts: PutRequest[] = [];
    for await (const [key, value] of pairsOf(changes.put ?? {})) {
      puts.push(this.#putRequest(key, value));
    }
    const deletes = (changes.delete ?? []).map((key) => ({
      requestDeleteRange: { key: this.#scope.key(key) },
    }));
    const { prefix } = this.#scope.options;
    return this.#withLease(prefix, puts, compare, options, async (lease, options) => {
      const operations = [...puts.map((put) => ({ requestPut: { ...put, lease } })), ...deletes];
      return (await this.write("writeIf in", prefix, compare, operations, options)).succeeded;
    });
  }

  #putRequest(key: Key, value: Input): PutRequest {
    return { key: this.#scope.key(key), value: this.#scope.encode(key, value) };
  }

  /**
   * Runs a write with the lease that the options ask for. Revokes a new lease if the write returns
   * false or has certainly failed. The client never renews it, so otherwise it expires.
   */
  async #withLease<Result>(
    key: Key,
    puts: readonly PutRequest[],
    compare: readonly CompareInit[],
    options: PutOptions | undefined,
    write: (lease: bigint, options: WriteOptions | undefined) => Promise<Result>,
  ): Promise<Result> {
    const { ttlSeconds, lease } = options ?? {};
    if (ttlSeconds === undefined || puts.length === 0) return await write(leaseOf(lease), options);
    if (lease !== undefined) throw new TypeError('pass either "ttlSeconds" or "lease", not both');
    const scope = this.#scope;
    const { caller, guard } = scope.options;
    const deadline = new Deadline(scope, `lease for ${show(key)}`, options);
    const { id, isNew } = await ttlLease(scope, key, deadline, {
      keys: puts.map((put) => put.key),
      compare: guard === undefined ? compare : [guard.compare, ...compare],
      ttl: wholeSeconds(ttlSeconds),
    });
    const revoke = async (): Promise<void> => {
      if (isNew)
        await new Lease(caller).leaseRevoke({ id }, { timeoutMs: REVOKE_MS }).catch(() => {});
    };
    try {
      const result = await write(id, { ...options, ...deadline.remaining() });
      if (result === false) await revoke();
      return result;
    } catch (error) {
      // The reason of a signal says nothing about the write, even if it is an EtcdError.
      const signals = [options?.signal, this.#scope.options.defaults.signal];
      const isAborted = signals.some((signal) => signal?.aborted);
      if (isEtcdError(error) && !error.mayHaveHappened && !isAborted) await revoke();
      throw error;
    }
  }

  /** Replaces a value until no other client interferes; see `Store.update`. */
  async update(
    key: Key,
    change: (value: Value) => Input | Promise<Input>,
    read: (options: RequestOptions) => Promise<Entry<Value> | undefined>,
    options: UpdateOptions<Value> | undefined,
  ): Promise<Value> {
    const name = this.#scope.key(key);
    const { caller, defaults } = this.#scope.options;
    const deadline = new Deadline(this.#scope, `update ${show(key)}`, options);
    const signal = options?.signal ?? defaults.signal;
    const endTurn = await takeTurn(caller, name, signal, deadline.leftMs);
    try {
      for (;;) {
        const now = await read(deadline.remaining());
        const value = now === undefined ? options?.initial : now.value;
        if (value === undefined) {
          throw new EtcdError("NotFound", `update ${show(key)}: no such key`);
        }
        const changed = await deadline.race(change(value));
        const request = { key: name, value: this.#scope.encode(key, changed) };
        const next = this.#scope.decode(name, request.value);
        if (await this.#replace(key, request, now, deadline.remaining())) return next;
        await this.#scope.pause(CONFLICT_PAUSE_MS);
      }
    } finally {
      endTurn();
    }
  }

  async #replace(
    key: Key,
    request: PutRequest,
    now: Entry<Value> | undefined,
    options: RequestOptions | undefined,
  ): Promise<boolean> {
    const compare = [unchangedSince(request.key, now?.revision ?? 0)];
    // Keep the key's present lease.
    const operations = [{ requestPut: { ...request, lease: leaseOf(now?.lease) } }];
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

  /** Applies the changes if all conditions hold. @throws EtcdError `LockLost` */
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
      commitOnce(this.#scope.options.caller, request, call),
    );
    if (guard !== undefined && !response.succeeded) {
      const created = response.responses[0]?.responseRange?.kvs[0]?.createRevision ?? 0;
      if (created !== guard.token) {
        throw new EtcdError("LockLost", `${verb} ${show(key)}: the lock is no longer held`);
      }
    }
    return response;
  }
}

/** Returns the pairs of any of their three forms. */
export function pairsOf<Input>(
  pairs: Pairs<Input>,
): Iterable<readonly [Key, Input]> | AsyncIterable<readonly [Key, Input]> {
  if (Symbol.iterator in pairs || Symbol.asyncIterator in pairs) {
    return pairs as Iterable<readonly [Key, Input]>;
  }
  return Object.entries(pairs);
}

// The writers of one client that compete for a key try one after the other. If all tried at the
// same time, one would succeed, and all others would have to read the key again.

interface KeyQueue {
  /** Resolves when the last writer has had its turn. */
  last: Promise<void> | undefined;
  /** When a turn has ended last. */
  movedMs: number;
}

/** The queue before each key, by client. */
const queues = new WeakMap<object, Map<string, KeyQueue>>();

/**
 * A writer may wait for another one that waits for it. So all go on when the queue has not moved
 * for this long.
 */
const STANDSTILL_MS = 2_000;

/**
 * Waits until it is the caller's turn to write the key, the signal aborts, or the timeout
 * passes. Returns the function that ends the turn.
 */
export async function takeTurn(
  caller: Pick<CallEngine, "clock">,
  key: Uint8Array,
  signal: AbortSignal | undefined,
  timeoutMs: number = Number.POSITIVE_INFINITY,
): Promise<() => void> {
  const { clock } = caller;
  const own = queues.get(caller) ?? new Map<string, KeyQueue>();
  queues.set(caller, own);
  const name = Buffer.from(key).toString("latin1");
  const queue = own.get(name) ?? { last: undefined, movedMs: 0 };
  own.set(name, queue);
  const before = queue.last;
  let end: () => void = () => {};
  const ended = new Promise<void>((resolve) => {
    end = resolve;
  });
  const last = before === undefined ? ended : before.then(() => ended);
  queue.last = last;
  if (before !== undefined && signal?.aborted !== true) {
    const sinceMs = clock.monotonicMs();
    await new Promise<void>((resolve) => {
      let timer: Timer | undefined;
      const go = (): void => {
        timer?.cancel();
        if (signal !== undefined) offAbort(signal, go);
        resolve();
      };
      const look = (): void => {
        const standstillMs = Math.max(sinceMs, queue.movedMs) + STANDSTILL_MS;
        const leftMs = Math.min(standstillMs, sinceMs + timeoutMs) - clock.monotonicMs();
        if (leftMs <= 0) go();
        else timer = clock.after(leftMs, look);
      };
      look();
      if (signal !== undefined) onAbort(signal, go);
      void before.then(go);
    });
  }
  return () => {
    end();
    queue.movedMs = clock.monotonicMs();
    if (queue.last === last) own.delete(name);
  };
}
