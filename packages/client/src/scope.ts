// Defines `Scope`, the context of a store: its RPC engine, key prefix, codec and default options.
// Every store operation goes through `Scope.call`, which applies the defaults and converts errors
// to EtcdErrors.

import {
  type CallEngine,
  type CallOptions,
  CheckedKv,
  type Clock,
  CONTEXT_DEADLINE_EXCEEDED,
  CONTROL_PREFIX,
  CombinedAbort,
  type CompareInit,
  concatBytes,
  delay,
  Errors,
  isError,
  isUnselectedControlKey,
  type KeyValue,
  overlapsControlKeys,
  prefixEnd,
  SMALLEST_KEY,
  withTimeout,
} from "../../../src/client/index.ts";
import { type Codec, decodeText, toBytes } from "./codec.ts";
import { toEtcdError } from "./error-mapping.ts";
import { EtcdError, type EtcdErrorOptions, isEtcdError } from "./etcd-error.ts";

/** A key. Strings are encoded as UTF-8. */
export type Key = string | Uint8Array;

/** Options that every call accepts. Use `Store.with` to set defaults for a store. */
export interface RequestOptions {
  /** Timeout in milliseconds, including retries. 0 disables it. Default: 10000. */
  readonly timeoutMs?: number | undefined;
  /** Cancels the call, which then throws the signal's reason. */
  readonly signal?: AbortSignal | undefined;
}

/** Options for reads. */
export interface ReadOptions extends RequestOptions {
  /** Reads the store as of this revision. */
  readonly revision?: number | undefined;
  /**
   * Lets a member respond without contacting the leader. This is faster and works without a quorum,
   * but the result may be stale.
   */
  readonly serializable?: boolean | undefined;
}

/** An entry whose key is not valid UTF-8, or whose value the codec cannot decode. */
export interface InvalidEntry {
  /** The key, as bytes if it is not valid UTF-8. Store methods accept both forms. */
  readonly key: Key;
  /** The raw value. */
  readonly value: Uint8Array;
  /** The revision of the key's last change. */
  readonly revision: number;
}

/**
 * How to handle an entry that cannot be decoded: throw an `InvalidValue` error, skip the entry, or
 * pass it to a callback and then skip it.
 */
export type OnInvalid = "throw" | "skip" | ((entry: InvalidEntry, error: EtcdError) => void);

/** Options for operations that decode multiple entries. */
export interface DecodeOptions {
  /** How to handle an entry that cannot be decoded. Default: "throw". */
  readonly onInvalid?: OnInvalid | undefined;
}

/** A store's default options. See `Store.with`. */
export interface StoreOptions extends WriteOptions, DecodeOptions {}

/** Options for writes. */
export interface WriteOptions extends RequestOptions {
  /**
   * By default, a write whose outcome is unknown (for example, after a leader change) is retried
   * only if it is conditional, as `create`, `putIf` and `update` are. "idempotent" declares that
   * the write is safe to apply twice, which lets the client retry it.
   */
  readonly retry?: "idempotent" | undefined;
}

/** A key with its value and revisions. */
export interface Entry<Value = string> {
  /** The key, without the store's prefix. */
  readonly key: string;
  /** The decoded value. */
  readonly value: Value;
  /** The revision of the key's last change (etcd's `mod_revision`), for `putIf` and `deleteIf`. */
  readonly revision: number;
  /** The revision at which the key was created. */
  readonly createRevision: number;
  /** The number of changes since the key was created: 1 for a new key. */
  readonly version: number;
  /** The lease ID in hexadecimal, as etcdctl prints it, or undefined if the key has no lease. */
  readonly lease: string | undefined;
}

/** Default timeout. Long enough to survive a leader election, which takes about three seconds. */
export const DEFAULT_TIMEOUT_MS = 10_000;

/**
 * The maximum delay before a read is retried after `FutureRev`. Members lag behind each other by a
 * few milliseconds under load, so a revision that one member reported may still be in the future
 * for another member.
 */
const LAG_BACKOFF_MS = 100;
const MAX_LAG_ATTEMPTS = 10;

/** A fencing condition: `key` must still have the create revision `token`. */
interface Guard {
  readonly key: Uint8Array;
  readonly token: number;
  readonly compare: CompareInit;
}

interface ScopeOptions<Value, Input> {
  readonly engine: CallEngine;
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
  readonly kv: CheckedKv;
  readonly #prefixBytes: Uint8Array;

  constructor(options: ScopeOptions<Value, Input>) {
    this.options = options;
    this.kv = new CheckedKv(options.engine);
    this.#prefixBytes = toBytes(options.prefix, "the prefix");
  }

  /**
   * Returns the key with the store's prefix. @throws TypeError | EtcdError if the key is invalid
   */
  encodeKey(key: Key): Uint8Array {
    const bytes = toBytes(key, "a key");
    if (this.#prefixBytes.length > 0) {
      const full = concatBytes([this.#prefixBytes, bytes]);
      if (!isUnselectedControlKey(full, this.#prefixBytes)) return full;
      const text = `the namespace turns this key into a cluster setting under "${CONTROL_PREFIX}"`;
      throw new EtcdError("PermissionDenied", text);
    }
    if (bytes.length === 0) throw new EtcdError("EmptyKey", "a key must not be empty");
    return bytes;
  }

  /** Returns the range of all keys that begin with `prefix`; "" selects the whole namespace. */
  range(prefix: Key): { key: Uint8Array; rangeEnd: Uint8Array } {
    const key = concatBytes([this.#prefixBytes, toBytes(prefix, "a prefix")]);
    return { key: key.length === 0 ? SMALLEST_KEY : key, rangeEnd: prefixEnd(key) };
  }

  /** Like `range`, for a deletion. @throws EtcdError if a namespace would reach control keys */
  rangeToDelete(prefix: Key): { key: Uint8Array; rangeEnd: Uint8Array } {
    const range = this.range(prefix);
    if (this.#prefixBytes.length > 0 && overlapsControlKeys(this.encodeKey(prefix))) {
      const text = `deleting this prefix would delete the cluster's settings under "${CONTROL_PREFIX}"`;
      throw new EtcdError("PermissionDenied", text);
    }
    return range;
  }

  /**
   * Returns the key as a string, without the prefix. `revision` is used only in the error.
   * @throws EtcdError `InvalidValue` if the key is not valid UTF-8
   */
  decodeKey(key: Uint8Array, revision?: number): string {
    const relative = this.#stripPrefix(key);
    try {
      return decodeText(relative);
    } catch (cause) {
      const hex = Buffer.from(key).toString("hex");
      const text = `the key ${hex} is not UTF-8: read it with etcd.raw`;
      throw new EtcdError(
        "InvalidValue",
        text,
        errorDetails(cause, new Uint8Array(relative), revision),
      );
    }
  }

  #stripPrefix(key: Uint8Array): Uint8Array {
    return this.#prefixBytes.length === 0 ? key : key.subarray(this.#prefixBytes.length);
  }

  encodeValue(key: Key, value: Input): Uint8Array {
    try {
      return toBytes(this.options.codec.encode(value), "a value");
    } catch (cause) {
      throw new EtcdError("InvalidValue", `invalid value for ${quote(key)}: ${messageOf(cause)}`, {
        cause,
      });
    }
  }

  /** Decodes a value. `revision` is used only in the error. @throws EtcdError `InvalidValue` */
  decodeValue(key: Uint8Array, value: Uint8Array, revision?: number): Value {
    try {
      return this.options.codec.decode(value);
    } catch (cause) {
      const name = this.decodeKey(key, revision);
      const message = `failed to decode the value of ${quote(name)}: ${messageOf(cause)}`;
      throw new EtcdError("InvalidValue", message, errorDetails(cause, name, revision));
    }
  }

  /**
   * Applies the `onInvalid` policy to a decoding error. If this returns, the caller skips the
   * entry.
   * @throws EtcdError
   */
  handleInvalid(error: unknown, kv: KeyValue, { onInvalid }: DecodeOptions = {}): void {
    const handle = onInvalid ?? this.options.defaults.onInvalid ?? "throw";
    if (handle === "throw" || !isEtcdError(error, "InvalidValue")) throw error;
    if (handle === "skip") return;
    const key = error.key ?? new Uint8Array(this.#stripPrefix(kv.key));
    handle({ key, value: new Uint8Array(kv.value), revision: kv.modRevision }, error);
  }

  entry(kv: KeyValue): Entry<Value> {
    return {
      key: this.decodeKey(kv.key, kv.modRevision),
      value: this.decodeValue(kv.key, kv.value, kv.modRevision),
      revision: kv.modRevision,
      createRevision: kv.createRevision,
      version: kv.version,
      lease: kv.lease === 0n ? undefined : formatLeaseId(kv.lease),
    };
  }

  /** Yields the entries that can be decoded and passes the others to `handleInvalid`. */
  *entries(kvs: readonly KeyValue[], options: DecodeOptions): Generator<Entry<Value>, void> {
    for (const kv of kvs) {
      let entry: Entry<Value>;
      try {
        entry = this.entry(kv);
      } catch (error) {
        this.handleInvalid(error, kv, options);
        continue;
      }
      yield entry;
    }
  }

  /** Sleeps for up to `maxMs`. The jitter keeps conflicting clients from retrying in lockstep. */
  sleepWithJitter(maxMs: number): Promise<void> {
    const { clock, random } = this.options.engine;
    return delay(clock, random.below(maxMs) + 1);
  }

  /**
   * Runs one RPC with the store's defaults. `verb` and `key` describe the operation in error
   * messages. `effect` selects how a failure is classified, and only a "read" is retried after
   * `FutureRev`. Errors are created here, after the await, so that their stack includes the
   * application's call site.
   * @throws EtcdError, or the signal's reason
   */
  async call<Result>(
    verb: string,
    key: Key,
    effect: "read" | "write",
    options: WriteOptions | undefined,
    run: (options: CallOptions) => Promise<Result>,
  ): Promise<Result> {
    const { defaults } = this.options;
    const timeoutMs = options?.timeoutMs ?? defaults.timeoutMs ?? DEFAULT_TIMEOUT_MS;
    const combinedAbort = joinSignals(options?.signal, defaults.signal);
    const signal = combinedAbort?.signal ?? options?.signal ?? defaults.signal;
    signal?.throwIfAborted();
    const idempotent = (options?.retry ?? defaults.retry) === "idempotent";
    const merged = { timeoutMs: timeoutMs > 0 ? timeoutMs : undefined, signal, idempotent };
    try {
      for (let attempt = 1; ; attempt++) {
        try {
          return await run(merged);
        } catch (thrown) {
          signal?.throwIfAborted();
          const isLagging = effect === "read" && isError(thrown, Errors.FutureRev);
          if (!isLagging || attempt === MAX_LAG_ATTEMPTS) {
            throw toEtcdError(thrown, `${verb} ${quote(key)}`, effect);
          }
          await this.sleepWithJitter(LAG_BACKOFF_MS);
        }
      }
    } finally {
      combinedAbort?.release();
    }
  }

  /** Runs a streamed read. The timeout applies to each message, and errors are not converted. */
  async *stream<Message>(
    options: RequestOptions,
    run: (options: CallOptions) => AsyncIterable<Message>,
  ): AsyncGenerator<Message, void, undefined> {
    const { defaults } = this.options;
    const timeoutMs = (options.timeoutMs ?? defaults.timeoutMs ?? DEFAULT_TIMEOUT_MS) || undefined;
    const combinedAbort = joinSignals(options.signal, defaults.signal);
    const signal = combinedAbort?.signal ?? options.signal ?? defaults.signal;
    try {
      signal?.throwIfAborted();
      for await (const message of run({
        connectTimeoutMs: timeoutMs,
        idleTimeoutMs: timeoutMs,
        signal,
      })) {
        signal?.throwIfAborted();
        yield message;
      }
    } finally {
      combinedAbort?.release();
    }
  }
}

/** A timeout that spans all requests of a multi-request operation. */
export class Deadline {
  readonly #clock: Clock;
  readonly #operation: string;
  readonly #signal: AbortSignal | undefined;
  readonly #deadlineMs: number;

  constructor(
    { options: { engine, defaults } }: Scope<unknown, never>,
    operation: string,
    options: RequestOptions | undefined,
  ) {
    const timeoutMs = options?.timeoutMs ?? defaults.timeoutMs ?? DEFAULT_TIMEOUT_MS;
    this.#clock = engine.clock;
    this.#operation = operation;
    this.#signal = options?.signal;
    this.#deadlineMs = engine.clock.monotonicMs() + (timeoutMs || Number.POSITIVE_INFINITY);
  }

  /** Infinity if there is no timeout. */
  get leftMs(): number {
    return Math.max(0, this.#deadlineMs - this.#clock.monotonicMs());
  }

  /** Returns the options for the next request. @throws EtcdError `DeadlineExceeded` */
  requestOptions(): RequestOptions {
    this.throwIfPassed();
    // A timeout of 0 would disable the timeout.
    return { timeoutMs: Math.max(1, this.leftMs), signal: this.#signal };
  }

  throwIfPassed(): void {
    if (this.leftMs === 0) throw this.#error();
  }

  /** Awaits an application callback until the deadline. @throws EtcdError `DeadlineExceeded` */
  async race<Result>(result: Promise<Result> | Result): Promise<Result> {
    try {
      return await withTimeout(this.#clock, Promise.resolve(result), this.leftMs);
    } catch (error) {
      throw error === CONTEXT_DEADLINE_EXCEEDED ? this.#error() : error;
    }
  }

  #error(): unknown {
    // The error is classified as a failed read, because no write is in flight between requests.
    return toEtcdError(CONTEXT_DEADLINE_EXCEEDED, this.#operation, "read");
  }
}

/** Maps each store to its scope, for transactions that span stores. */
export const scopes: WeakMap<object, unknown> = new WeakMap();

/** Quotes and escapes a key for error messages: `"a"`. */
export function quote(key: Key): string {
  return JSON.stringify(typeof key === "string" ? key : Buffer.from(key).toString());
}

/** A lease ID in hexadecimal, as in `Entry.lease`, or an object with such an `id`. */
export type LeaseId = string | { readonly id: string };

/** Converts a lease ID to its wire form, in which 0 means no lease. */
export function parseLeaseId(lease: LeaseId | undefined): bigint {
  if (lease === undefined) return 0n;
  return BigInt(`0x${typeof lease === "string" ? lease : lease.id}`);
}

export function formatLeaseId(lease: bigint): string {
  return BigInt.asUintN(64, lease).toString(16);
}

function errorDetails(cause: unknown, key: Key, revision: number | undefined): EtcdErrorOptions {
  return { cause, key, ...(revision === undefined ? {} : { revision }) };
}

function messageOf(cause: unknown): string {
  return cause instanceof Error ? cause.message : String(cause);
}

/**
 * Combines two signals. Returns undefined if either is missing or they are the same signal. The
 * caller must `release` the result.
 */
function joinSignals(
  first: AbortSignal | undefined,
  second: AbortSignal | undefined,
): CombinedAbort | undefined {
  return first && second && first !== second ? new CombinedAbort([first, second]) : undefined;
}

/** Combines signals for a long-lived operation. Short calls use `CombinedAbort` instead. */
export function anySignal(
  first: AbortSignal | undefined,
  second: AbortSignal | undefined,
): AbortSignal | undefined {
  return first && second && first !== second ? AbortSignal.any([first, second]) : (first ?? second);
}
