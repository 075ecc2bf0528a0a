// Expiring keys: leases for writes with `ttlSeconds`, TTL queries and renewal, and shared leases.

import {
  type CallOptions,
  type CompareInit,
  crc32c,
  Errors,
  isError,
  type KeyValue,
  type Kv,
  Lease,
  MAX_TXN_OPS,
  Session,
  withTimeout,
} from "../../../src/client/index.ts";
import { isEtcdError } from "./etcd-error.ts";
import { type Deadline, formatLeaseId, type Key, type RequestOptions, Scope } from "./scope.ts";

/** Options for locks, elections and shared leases. */
export interface LeaseOptions {
  /**
   * The lease TTL in seconds: how long the lease survives after this process stops renewing it.
   * Default: 15.
   */
  readonly ttlSeconds?: number | undefined;
  /** When this signal aborts, the call stops waiting and throws the signal's reason. */
  readonly signal?: AbortSignal | undefined;
  /** How long to wait, in milliseconds. By default, `lock` and `lead` wait indefinitely. */
  readonly timeoutMs?: number | undefined;
}

/**
 * Long enough for a lease to outlast a Raft leader change, but short enough for another client to
 * take over promptly if the owner dies.
 */
const DEFAULT_TTL_SECONDS = 15;

/** Rounds a TTL up to whole seconds, as leases require. @throws RangeError unless it is positive */
export function wholeSeconds(ttlSeconds: number = DEFAULT_TTL_SECONDS): number {
  if (ttlSeconds > 0) return Math.ceil(ttlSeconds);
  throw new RangeError(`ttlSeconds must be greater than 0, not ${ttlSeconds}`);
}

/**
 * Revokes a session's lease. If the call times out, the revocation continues in the background.
 * Ignores the store's default abort signal, because an application that is shutting down must still
 * release its locks. `verb` and `name` describe the operation in error messages.
 * @throws EtcdError
 */
export function releaseSession(
  { options }: Scope<unknown, never>,
  verb: string,
  name: Key,
  session: Session,
): Promise<void> {
  const scope = new Scope({ ...options, defaults: { timeoutMs: options.defaults.timeoutMs } });
  return scope.call(verb, name, "write", undefined, ({ timeoutMs = Number.POSITIVE_INFINITY }) =>
    withTimeout(options.engine.clock, session.close(), timeoutMs),
  );
}

/** A write with `ttlSeconds`. */
interface TtlWrite {
  readonly keys: readonly Uint8Array[];
  readonly compare: readonly CompareInit[];
  readonly ttl: number;
}

/**
 * Returns a new or freshly renewed lease for a write with `ttlSeconds`. `isNew` is true only if
 * this call is known to have created the lease. The caller may then revoke it if the write fails.
 *
 * Granting a new lease for each write would leave the previous lease behind until it expires, so
 * rewriting a key renews its current lease instead. However, the current lease could also belong to
 * a lock or to other keys. To recognize a lease that is safe to renew, the high 32 bits of each ID
 * granted here are a checksum of the keys and the TTL. The low 32 bits are random, because keys
 * with the same name in different grpc-proxy namespaces must not share a lease.
 *
 * When we do grant a new lease, we do not revoke the previous one, because that would delete any
 * key that another client has just attached to it.
 */
export async function obtainTtlLease(
  scope: Scope<unknown, never>,
  name: Key,
  deadline: Deadline,
  write: TtlWrite,
): Promise<{ readonly id: bigint; readonly isNew: boolean }> {
  const { engine } = scope.options;
  const { keys, ttl } = write;
  const service = new Lease(engine);
  const checksum = keys.reduce((sum, key) => crc32c(key, 0, key.length, sum), ttl);
  // Keep the lease ID positive and nonzero.
  const tag = BigInt(checksum >>> 1 || 1);
  // Errors will say "lease for <key>". These calls are safe to retry, so they are declared as
  // "read".
  const callInScope = <Result>(run: (options: CallOptions) => Promise<Result>): Promise<Result> =>
    scope.call("lease for", name, "read", deadline.requestOptions(), run);
  try {
    const currentId = await callInScope((options) => currentLease(scope.kv, write, options));
    if (currentId >> 32n === tag) {
      await callInScope((options) => service.leaseKeepAliveOnce(currentId, options));
      return { id: currentId, isNew: false };
    }
  } catch (error) {
    // The lease has just expired, or the user has write permission but not read permission.
    if (!isEtcdError(error, "LeaseNotFound") && !isEtcdError(error, "PermissionDenied"))
      throw error;
  }
  const id = (tag << 32n) | BigInt(engine.random.below(2 ** 32));
  try {
    await callInScope((options) =>
      service.leaseGrant({ id, ttl }, { ...options, idempotent: true }),
    );
    return { id, isNew: true };
  } catch (error) {
    // The ID is taken, almost certainly by an earlier attempt of this call.
    if (!isEtcdError(error, "LeaseExist")) throw error;
    return { id, isNew: false };
  }
}

/**
 * Returns the lease ID of the write's first key. Returns 0 if the write's comparisons fail, so that
 * a rejected write does not renew the lease.
 */
async function currentLease(
  kv: Kv,
  { keys, compare }: TtlWrite,
  options: CallOptions,
): Promise<bigint> {
  const key = keys[0]!;
  if (compare.length === 0) return (await kv.range({ key }, options)).kvs[0]?.lease ?? 0n;
  // A write that requires the key to be absent has no current lease to renew.
  const isCreate = compare.some(
    (condition) => condition.modRevision === 0 && Buffer.compare(condition.key!, key) === 0,
  );
  if (isCreate || compare.length > MAX_TXN_OPS) return 0n;
  const { responses } = await kv.txn({ compare, success: [{ requestRange: { key } }] }, options);
  return responses[0]?.responseRange?.kvs[0]?.lease ?? 0n;
}

/**
 * Returns the remaining TTL of a key's lease in seconds, after renewing the lease if `shouldRenew`
 * is true. Returns Infinity if the key has no lease, and undefined if the key does not exist.
 */
export async function timeToLive(
  scope: Scope<unknown, never>,
  key: Key,
  kv: KeyValue | undefined,
  shouldRenew: boolean,
  options: RequestOptions | undefined,
): Promise<number | undefined> {
  if (kv === undefined) return undefined;
  const id = kv.lease;
  if (id === 0n) return Number.POSITIVE_INFINITY;
  const service = new Lease(scope.options.engine);
  return scope.call(shouldRenew ? "touch" : "ttl", key, "read", options, async (call) => {
    try {
      const response = shouldRenew
        ? await service.leaseKeepAliveOnce(id, call)
        : await service.leaseTimeToLive({ id }, call);
      return response.ttl < 0 ? undefined : response.ttl;
    } catch (error) {
      // The key has expired since it was read.
      if (isError(error, Errors.LeaseNotFound)) return undefined;
      throw error;
    }
  });
}

/**
 * A lease that this process keeps alive. All keys attached to it expire together. See
 * `Store.lease`.
 */
export class SharedLease {
  /** The lease ID in hexadecimal, as in `Entry.lease`. */
  readonly id: string;
  /** Aborts when the lease is closed or may have expired. */
  readonly signal: AbortSignal;
  /** Revokes the lease, which atomically deletes all of its keys. @throws EtcdError */
  readonly close: () => Promise<void>;

  private constructor(scope: Scope<unknown, never>, session: Session) {
    this.id = formatLeaseId(session.lease);
    this.signal = session.signal;
    this.close = () => releaseSession(scope, "lease", this.id, session);
  }

  /** See `Store.lease`. */
  static async open(
    scope: Scope<unknown, never>,
    options: LeaseOptions = {},
  ): Promise<SharedLease> {
    const { engine, prefix } = scope.options;
    const ttlSeconds = wholeSeconds(options.ttlSeconds);
    // Errors will say "lease in <prefix>".
    const session = await scope.call("lease in", prefix, "write", options, (call) =>
      Session.open({ engine }, { ttlSeconds, call: { ...call, idempotent: true } }),
    );
    return new SharedLease(scope, session);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
