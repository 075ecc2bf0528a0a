// Keys that expire: how long they still live, how to prolong that, and leases that several keys
// share.

import { Errors } from "../../wire/errors.ts";
import type { KeyValue } from "../../wire/generated/messages/kv.ts";
import { isError } from "../../wire/status.ts";
import { within } from "../balancer.ts";
import { Lease } from "../lease.ts";
import { Session } from "../session.ts";
import { type Key, leaseText, type RequestOptions, Scope } from "./scope.ts";

/** Options of locks, elections and leases. */
export interface HoldOptions {
  /** How long other clients wait after this process dies. Default: 15 seconds. */
  readonly ttlSeconds?: number | undefined;
  /** Stops waiting; the call then throws the signal's reason. */
  readonly signal?: AbortSignal | undefined;
  /** How long to wait. Default: until it is this client's turn, also through outages. */
  readonly timeoutMs?: number | undefined;
}

/** Default time to live of a `SharedLease`. */
const TTL_SECONDS = 15;

/** Returns the time to live in whole seconds, as leases have it. @throws RangeError */
export function wholeSeconds(ttlSeconds: number): number {
  if (ttlSeconds > 0) return Math.ceil(ttlSeconds);
  throw new RangeError(`ttlSeconds must be greater than 0, not ${ttlSeconds}`);
}

/**
 * Ends a session, and waits for that no longer than a call may take; the revocation then goes on.
 * It ignores the store's signal, or a program that stops would keep its locks. @throws EtcdError
 */
export function giveBack(
  { options }: Scope<unknown, never>,
  verb: string,
  name: Key,
  session: Session,
): Promise<void> {
  const scope = new Scope({ ...options, defaults: { timeoutMs: options.defaults.timeoutMs } });
  return scope.call(verb, name, "write", undefined, ({ timeoutMs = Number.POSITIVE_INFINITY }) =>
    within(options.caller.clock, session.close(), timeoutMs),
  );
}

/** See `Store.ttl` and `Store.touch`. */
export async function timeToLive(
  scope: Scope<unknown, never>,
  key: Key,
  kv: KeyValue | undefined,
  isRenewed: boolean,
  options: RequestOptions | undefined,
): Promise<number | undefined> {
  if (kv === undefined) return undefined;
  const id = kv.lease;
  if (id === 0n) return Number.POSITIVE_INFINITY;
  const service = new Lease(scope.options.caller);
  return scope.call(isRenewed ? "touch" : "ttl", key, "read", options, async (call) => {
    try {
      const response = isRenewed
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
 * A lease that this process renews. Keys that are put with it exist for as long as it does, and
 * expire together.
 */
export class SharedLease {
  /** In hexadecimal, as `entry.lease`. */
  readonly id: string;
  /** Aborts when the lease has ended or may have ended, and with it its keys. */
  readonly signal: AbortSignal;
  /** Revokes the lease, which deletes all of its keys at once. @throws EtcdError */
  readonly close: () => Promise<void>;

  private constructor(scope: Scope<unknown, never>, session: Session) {
    this.id = leaseText(session.lease);
    this.signal = session.signal;
    this.close = () => giveBack(scope, "lease", this.id, session);
  }

  /** See `Store.lease`. */
  static async open(scope: Scope<unknown, never>, options: HoldOptions = {}): Promise<SharedLease> {
    const { caller, prefix } = scope.options;
    const ttlSeconds = wholeSeconds(options.ttlSeconds ?? TTL_SECONDS);
    const session = await scope.call("lease in", prefix, "write", options, (call) =>
      Session.open({ caller }, { ttlSeconds, call: { ...call, isRepeatable: true } }),
    );
    return new SharedLease(scope, session);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }
}
