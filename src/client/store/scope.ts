// The context of a store: its connection, key prefix, codec and default options. All operations of
// a store go through `call`, which converts the server's errors.

import { CombinedAbort } from "../../base/on-abort.ts";
import type { Clock } from "../../io/io.ts";
import { CONTEXT_DEADLINE_EXCEEDED } from "../../net/grpc/client-errors.ts";
import { Errors } from "../../wire/errors.ts";
import type { KeyValue } from "../../wire/generated/messages/kv.ts";
import type { CompareInit } from "../../wire/generated/messages/rpc-txn.ts";
import { concatBytes } from "../../wire/protobuf/writer.ts";
import { isError } from "../../wire/status.ts";
import { within } from "../rpc/balancer.ts";
import type { CallEngine, CallOptions } from "../rpc/call-engine.ts";
import { EVERYTHING_AFTER, prefixEnd } from "../rpc/key-range.ts";
import { Kv } from "../rpc/kv.ts";
import { type Codec, decodeText, toBytes } from "./codec.ts";
import { EtcdError, type EtcdErrorOptions, isEtcdError } from "./etcd-error.ts";
import { explain } from "./explain.ts";

/** A string stands for its UTF-8 bytes. */
export type Key = string | Uint8Array;

/** Options of a single call, or defaults for all calls of a store: see `Store.with`. */
export interface RequestOptions {
  /** Timeout including retries. Default: 10 seconds; 0: none. */
  readonly timeoutMs?: number | undefined;
  /** Cancels the call, which then throws the signal's reason. */
  readonly signal?: AbortSignal | undefined;
}

export interface ReadOptions extends RequestOptions {
  /** Reads the store as of this revision. */
  readonly revision?: number | undefined;
  /**
   * Allows any member to answer without asking the leader: faster and available without a quorum,
   * but possibly slightly stale.
   */
  readonly serializable?: boolean | undefined;
}

/** An entry whose key is not UTF-8, or whose value the codec cannot read. */
export interface InvalidEntry {
  /** As bytes if it is not UTF-8; `store.delete` and all other methods take both. */
  readonly key: Key;
  /** The bytes that cannot be read. */
  readonly value: Uint8Array;
  /** The revision of the key's last change. */
  readonly revision: number;
}

/**
 * What to do with an entry that cannot be read, as any program may write one: throw its
 * `InvalidValue`, leave it out, or pass it to a function and leave it out.
 */
export type OnInvalid = "throw" | "skip" | ((entry: InvalidEntry, error: EtcdError) => void);

/** Options of everything that reads many keys. */
export interface ManyOptions {
  /** What to do with an entry that cannot be read. Default: "throw". */
  readonly onInvalid?: OnInvalid | undefined;
}

/** Default options of a store: see `Store.with`. */
export interface StoreOptions extends WriteOptions, ManyOptions {}

/** Options of writes. */
export interface WriteOptions extends RequestOptions {
  /**
   * The client never repeats a write whose outcome is unknown, for instance because the leader has
   * changed, unless a condition makes it safe (`create`, `putIf`, `update` and the like). With
   * "idempotent" you allow that this write is made twice, so it survives such changes.
   */
  readonly retry?: "idempotent" | undefined;
}

/** A key with its value and revisions. */
export interface Entry<Value = string> {
  /** Without the prefix of the namespace. */
  readonly key: string;
  /** The value as the codec reads it. */
  readonly value: Value;
  /** The revision of the key's last change: pass it to `putIf` and `deleteIf`. */
  readonly revision: number;
  /** The revision at which the key was created. */
  readonly createRevision: number;
  /** The number of changes since the key was created: 1 for a new key. */
  readonly version: number;
  /** The lease id in hexadecimal, as etcdctl prints it; undefined without a lease. */
  readonly lease: string | undefined;
}

/** Default timeout. Long enough to survive a leader election, which takes about three seconds. */
export const TIMEOUT_MS = 10_000;

/**
 * A read at a revision that another member reported fails with `FutureRev` until the responding
 * member has applied it. Followers lag by a few milliseconds under load, so such reads are retried.
 */
const LAG_PAUSE_MS = 100;
const LAG_ATTEMPTS_MAX = 10;

/** Requires that `key` still is the one created at revision `token`. */
interface Guard {
  readonly key: Uint8Array;
  readonly token: number;
  readonly compare: CompareInit;
}

interface ScopeOptions<Value, Input> {
  readonly caller: CallEngine;
  readonly prefix: string;
  readonly codec: Codec<Value, Input>;
  readonly defaults: StoreOptions;
  /** A condition for every write, such as holding a lock. */
  readonly guard?: Guard | undefined;
  /** Notifies the client's listeners that a lease was lost. */
  readonly onLeaseLost: (event: { key: string; lease: string }) => void;
}

export class Scope<Value, Input> {
  readonly options: ScopeOptions<Value, Input>;
  readonly kv: Kv;
  readonly #prefixBytes: Uint8Array;

  constructor(options: ScopeOptions<Value, Input>) {
    this.options = options;
    this.kv = new Kv(options.caller);
    this.#prefixBytes = toBytes(options.prefix, "the prefix");
  }

  /** Returns the full key with the prefix. @throws TypeError | EtcdError for an empty one */
  key(key: Key): Uint8Array {
    const bytes = toBytes(key, "a key");
    if (this.#prefixBytes.length > 0) return concatBytes([this.#prefixBytes, bytes]);
    if (bytes.length === 0) throw new EtcdError("EmptyKey", "a key must not be empty");
    return bytes;
  }

  /** Returns the range of all keys that begin with `prefix`; "" selects the whole namespace. */
  range(prefix: Key): { key: Uint8Array; rangeEnd: Uint8Array } {
    const key = concatBytes([this.#prefixBytes, toBytes(prefix, "a prefix")]);
    return { key: key.length === 0 ? EVERYTHING_AFTER : key, rangeEnd: prefixEnd(key) };
  }

  /**
   * Returns the key without the prefix. @throws EtcdError `InvalidValue` when it is not UTF-8;
   * `revision` is for this error
   */
  name(key: Uint8Array, revision?: number): string {
    const own = this.#ownPart(key);
    try {
      return decodeText(own);
    } catch (cause) {
      const hex = Buffer.from(key).toString("hex");
      const text = `the key ${hex} is not UTF-8: read it with etcd.raw`;
      throw new EtcdError("InvalidValue", text, about(cause, new Uint8Array(own), revision));
    }
  }

  #ownPart(key: Uint8Array): Uint8Array {
    return this.#prefixBytes.length === 0 ? key : key.subarray(this.#prefixBytes.length);
  }

  encode(key: Key, value: Input): Uint8Array {
    try {
      return toBytes(this.options.codec.encode(value), "a value");
    } catch (cause) {
      throw new EtcdError("InvalidValue", `${show(key)} cannot have this value: ${text(cause)}`, {
        cause,
      });
    }
  }

  /** @throws EtcdError `InvalidValue`, for which `revision` is */
  decode(key: Uint8Array, value: Uint8Array, revision?: number): Value {
    try {
      return this.options.codec.decode(value);
    } catch (cause) {
      const name = this.name(key, revision);
      const message = `the value of ${show(name)} cannot be read: ${text(cause)}`;
      throw new EtcdError("InvalidValue", message, about(cause, name, revision));
    }
  }

  /**
   * Handles the error of an entry that cannot be read as the caller's or the store's `onInvalid`
   * says. If it returns, the caller leaves the entry out. @throws EtcdError
   */
  tolerate(error: unknown, kv: KeyValue, { onInvalid }: ManyOptions = {}): void {
    const handle = onInvalid ?? this.options.defaults.onInvalid ?? "throw";
    if (handle === "throw" || !isEtcdError(error, "InvalidValue")) throw error;
    if (handle === "skip") return;
    const key = error.key ?? new Uint8Array(this.#ownPart(kv.key));
    handle({ key, value: new Uint8Array(kv.value), revision: kv.modRevision }, error);
  }

  entry(kv: KeyValue): Entry<Value> {
    return {
      key: this.name(kv.key, kv.modRevision),
      value: this.decode(kv.key, kv.value, kv.modRevision),
      revision: kv.modRevision,
      createRevision: kv.createRevision,
      version: kv.version,
      lease: kv.lease === 0n ? undefined : leaseText(kv.lease),
    };
  }

  /** Yields the entries that can be read, and handles the others: see `tolerate`. */
  *entries(kvs: readonly KeyValue[], options: ManyOptions): Generator<Entry<Value>, void> {
    for (const kv of kvs) {
      let entry: Entry<Value>;
      try {
        entry = this.entry(kv);
      } catch (error) {
        this.tolerate(error, kv, options);
        continue;
      }
      yield entry;
    }
  }

  /** Waits for a random time, so that two conflicting clients do not retry in step. */
  pause(maxMs: number): Promise<void> {
    const { clock, random } = this.options.caller;
    return new Promise((resolve) => void clock.after(random.below(maxMs) + 1, resolve));
  }

  /**
   * Runs one call of the protocol. @throws EtcdError, or the reason of the caller's signal. The
   * error is created here, after the await, so that its stack shows the caller.
   */
  async call<Result>(
    verb: string,
    key: Key,
    effect: "read" | "write",
    options: WriteOptions | undefined,
    run: (options: CallOptions) => Promise<Result>,
  ): Promise<Result> {
    const { defaults } = this.options;
    const timeoutMs = options?.timeoutMs ?? defaults.timeoutMs ?? TIMEOUT_MS;
    const joined = joinSignals(options?.signal, defaults.signal);
    const signal = joined?.signal ?? options?.signal ?? defaults.signal;
    signal?.throwIfAborted();
    const isRepeatable = (options?.retry ?? defaults.retry) === "idempotent";
    const merged = { timeoutMs: timeoutMs > 0 ? timeoutMs : undefined, signal, isRepeatable };
    try {
      for (let attempt = 1; ; attempt++) {
        try {
          return await run(merged);
        } catch (thrown) {
          signal?.throwIfAborted();
          const isLagging = effect === "read" && isError(thrown, Errors.FutureRev);
          if (!isLagging || attempt === LAG_ATTEMPTS_MAX) {
            throw explain(thrown, `${verb} ${show(key)}`, effect);
          }
          await this.pause(LAG_PAUSE_MS);
        }
      }
    } finally {
      joined?.release();
    }
  }
}

/** The timeout of an operation that consists of several requests. */
export class Deadline {
  readonly #clock: Clock;
  readonly #operation: string;
  readonly #signal: AbortSignal | undefined;
  readonly #endMs: number;

  constructor(
    { options: { caller, defaults } }: Scope<unknown, never>,
    operation: string,
    options: RequestOptions | undefined,
  ) {
    const timeoutMs = options?.timeoutMs ?? defaults.timeoutMs ?? TIMEOUT_MS;
    this.#clock = caller.clock;
    this.#operation = operation;
    this.#signal = options?.signal;
    this.#endMs = caller.clock.monotonicMs() + (timeoutMs || Number.POSITIVE_INFINITY);
  }

  /** Infinity if there is no timeout. */
  get leftMs(): number {
    return Math.max(0, this.#endMs - this.#clock.monotonicMs());
  }

  /** Returns the options for the next request. @throws EtcdError `DeadlineExceeded` */
  remaining(): RequestOptions {
    this.throwIfPassed();
    // A timeout of 0 would mean none.
    return { timeoutMs: Math.max(1, this.leftMs), signal: this.#signal };
  }

  throwIfPassed(): void {
    if (this.leftMs === 0) throw this.#error();
  }

  /** Waits for the result of an application's function. @throws EtcdError `DeadlineExceeded` */
  async race<Result>(result: Promise<Result> | Result): Promise<Result> {
    try {
      return await within(this.#clock, Promise.resolve(result), this.leftMs);
    } catch (error) {
      throw error === CONTEXT_DEADLINE_EXCEEDED ? this.#error() : error;
    }
  }

  #error(): unknown {
    // As for a read, because no write is in flight between requests.
    return explain(CONTEXT_DEADLINE_EXCEEDED, this.#operation, "read");
  }
}

/** The scope of each store, for transactions over several stores. */
export const scopes: WeakMap<object, unknown> = new WeakMap();

/** Quotes and escapes a key for error messages: `"a"`. */
export function show(key: Key): string {
  return JSON.stringify(typeof key === "string" ? key : Buffer.from(key).toString());
}

/** A lease as `entry.lease` has it, or an object with its id, such as a `SharedLease`. */
export type LeaseId = string | { readonly id: string };

/** Returns the lease as requests have it; 0 stands for none. */
export function leaseOf(lease: LeaseId | undefined): bigint {
  if (lease === undefined) return 0n;
  return BigInt(`0x${typeof lease === "string" ? lease : lease.id}`);
}

export function leaseText(lease: bigint): string {
  return BigInt.asUintN(64, lease).toString(16);
}

function about(cause: unknown, key: Key, revision: number | undefined): EtcdErrorOptions {
  return { cause, key, ...(revision === undefined ? {} : { revision }) };
}

function text(cause: unknown): string {
  return cause instanceof Error ? cause.message : String(cause);
}

/** Joins two different signals; undefined if there are not two. Call `release` at the end. */
function joinSignals(
  one: AbortSignal | undefined,
  other: AbortSignal | undefined,
): CombinedAbort | undefined {
  return one && other && one !== other ? new CombinedAbort([one, other]) : undefined;
}

/** Returns a signal for something that lives long: see `CombinedAbort`. */
export function anySignal(
  one: AbortSignal | undefined,
  other: AbortSignal | undefined,
): AbortSignal | undefined {
  return one && other && one !== other ? AbortSignal.any([one, other]) : (one ?? other);
}
