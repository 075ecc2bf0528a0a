// A lease that is renewed for as long as its owner lives. Keys attached to it expire when the owner
// dies. Locks and elections are built on sessions.
//
//   grant ─► sleep TTL/3 ─► renew ─► sleep TTL/3 ─► renew …
//                             └─ no response for TTL/6, or an error: the next member
//
// The owner must never believe in its lease for longer than the cluster does. So the remaining time
// is counted from when the renewal was sent, not from when its response arrived.

import { offAbort, onAbort } from "../../base/on-abort.ts";
import { Errors } from "../../wire/errors.ts";
import { isError, RpcError } from "../../wire/status.ts";
import type { CallEngine, CallOptions } from "./call-engine.ts";
import { Lease } from "./lease.ts";

/** Default TTL, the same as in etcd's clients. */
export const SESSION_TTL_SECONDS = 60;

/** Pause after a failed renewal. */
const RETRY_MS = 500;

/** Renewals per TTL, as in etcd's clients. */
const RENEWALS_PER_TTL = 3;

/**
 * Timeout of a renewal as a fraction of the TTL: after one silent member there is time to try two
 * others.
 */
const TIMEOUTS_PER_TTL = 6;

/** The part of a `Client` that sessions, locks and elections need. */
export interface HasCaller {
  readonly caller: CallEngine;
}

interface SessionOptions {
  /** How long the lease outlives its owner. Default: 60. The server may grant more. */
  readonly ttlSeconds?: number | undefined;
  /** An existing lease to take over, such as that of the previous process after a restart. */
  readonly lease?: bigint | undefined;
  /** Options for the call that grants the lease. */
  readonly call?: CallOptions | undefined;
}

/**
 * A lease and its renewal. `close` revokes the lease and deletes its keys at once; `orphan` only
 * stops renewing. If the process dies, the lease expires after its TTL.
 */
export class Session {
  /** The id of the lease: attach keys to it. */
  readonly lease: bigint;
  readonly ttlSeconds: number;
  /** Sends the session's calls. */
  readonly caller: CallEngine;
  /**
   * Resolves when the lease has expired, or may have expired, without `close` or `orphan`. Also
   * resolves when the client is closed, which ends the renewals.
   */
  readonly lost: Promise<void>;
  readonly #service: Lease;
  readonly #ended = new AbortController();
  #wake: () => void = () => {};
  #endMs: number;
  #closed: Promise<void> | undefined;

  private constructor(caller: CallEngine, lease: bigint, ttlSeconds: number, sinceMs: number) {
    this.lease = lease;
    this.caller = caller;
    this.ttlSeconds = ttlSeconds;
    this.#service = new Lease(caller);
    this.#endMs = sinceMs + ttlSeconds * 1000;
    this.lost = this.#renew();
    caller.leases.add(this);
  }

  /** Grants a lease, or takes over `options.lease`. @throws RpcError */
  static async open(client: HasCaller, options: SessionOptions = {}): Promise<Session> {
    const { caller } = client;
    const { lease, ttlSeconds = SESSION_TTL_SECONDS, call } = options;
    const service = new Lease(caller);
    let sinceMs = caller.clock.monotonicMs();
    const { id, ttl } = await (lease === undefined
      ? service.leaseGrant({ ttl: ttlSeconds }, call)
      : service.leaseKeepAliveOnce(lease, call));
    // After a call that has waited through an outage, the age of the lease is unknown.
    if (caller.clock.monotonicMs() - sinceMs > (ttl * 1000) / RENEWALS_PER_TTL) {
      sinceMs = caller.clock.monotonicMs();
      await service.leaseKeepAliveOnce(id, call);
    }
    return new Session(caller, id, ttl, sinceMs);
  }

  /** The lease id as it appears in keys. */
  get name(): string {
    return this.lease.toString(16);
  }

  /** Aborts when the session ends for any reason: pass it to calls that need the lease. */
  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  /** The minimum time that the lease still lives without another renewal. */
  get leftMs(): number {
    return this.#endMs - this.caller.clock.monotonicMs();
  }

  /** Leaves the lease to its owner when the client closes, instead of revoking it. */
  keepAtClose(): void {
    this.caller.leases.delete(this);
  }

  /** Stops renewing: the lease expires after its TTL, or another process takes it over. */
  orphan(): void {
    this.keepAtClose();
    this.#ended.abort();
    this.#wake();
  }

  /**
   * Revokes the lease and deletes its keys, also through an outage. Later calls return the result
   * of the first. @throws RpcError
   */
  close(): Promise<void> {
    this.#closed ??= this.#revoke();
    return this.#closed;
  }

  async #revoke(): Promise<void> {
    this.orphan();
    try {
      // After this timeout the lease has expired anyway.
      const timeoutMs = this.ttlSeconds * 1000;
      const options = { timeoutMs, connectTimeoutMs: timeoutMs, isLast: true, isRepeatable: true };
      await this.#service.leaseRevoke({ id: this.lease }, options);
    } catch (error) {
      if (!isError(error, Errors.LeaseNotFound)) throw error;
    }
  }

  async #renew(): Promise<void> {
    const { clock, closed } = this.caller;
    const wake = (): void => this.#wake();
    onAbort(closed, wake);
    let isKnown = true;
    await this.#sleep(this.leftMs / RENEWALS_PER_TTL);
    while (isKnown && !this.signal.aborted && !closed.aborted && this.leftMs > 0) {
      const sentMs = clock.monotonicMs();
      const timeoutMs = Math.min(this.#endMs - sentMs, (this.ttlSeconds * 1000) / TIMEOUTS_PER_TTL);
      try {
        const options = { timeoutMs, signal: this.signal };
        const { ttl } = await this.#service.leaseKeepAliveOnce(this.lease, options);
        this.#endMs = sentMs + ttl * 1000;
        await this.#sleep((ttl * 1000) / RENEWALS_PER_TTL);
      } catch (error) {
        if (!(error instanceof RpcError)) throw error;
        isKnown = !isError(error, Errors.LeaseNotFound);
        if (isKnown) await this.#sleep(Math.min(RETRY_MS, this.leftMs));
      }
    }
    offAbort(closed, wake);
    // `close` or `orphan` ended the session: `lost` must never resolve then.
    if (this.signal.aborted) await new Promise(() => {});
    this.#ended.abort();
    if (!closed.aborted) this.keepAtClose();
  }

  async #sleep(ms: number): Promise<void> {
    if (this.signal.aborted || this.caller.closed.aborted || ms <= 0) return;
    await new Promise<void>((resolve) => {
      const timer = this.caller.clock.after(ms, resolve);
      this.#wake = () => {
        timer.cancel();
        resolve();
      };
    });
  }
}
