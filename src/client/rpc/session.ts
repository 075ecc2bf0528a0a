// A lease with automatic keep-alive, like Go's `concurrency.Session`. Keys attached to it expire
// when the process dies. Locks and elections are built on sessions.
//
//   grant ─► sleep TTL/3 ─► renew ─► sleep TTL/3 ─► renew …
//                             └─ error, or no response for TTL/6: try the next member
//
// Invariant: the client never considers the lease valid for longer than the cluster does. The TTL
// is therefore measured from when a renewal was sent, not from when its response arrived.

import { offAbort, onAbort } from "../../base/on-abort.ts";
import { Errors } from "../../wire/errors.ts";
import { isError, RpcError } from "../../wire/status.ts";
import type { CallEngine, CallOptions } from "./call-engine.ts";
import { Lease } from "./lease.ts";
import { malformedResponse } from "./response-checks.ts";

/** Default TTL, the same as in etcd's clients. */
export const SESSION_TTL_SECONDS = 60;

/** Backoff after a failed renewal. */
const RETRY_MS = 500;

/** Renewals per TTL, as in etcd's clients. */
const RENEWALS_PER_TTL = 3;

/** A renewal times out after TTL/6, which leaves time to try two more members. */
const TIMEOUTS_PER_TTL = 6;

/** The default `AbortError`, created once, because each lock has a session that ends with it. */
let orphanReason: unknown;

/** The part of a `Client` that sessions, locks and elections need. */
export interface HasEngine {
  readonly engine: CallEngine;
}

interface SessionOptions {
  /** How long the lease outlives its owner. Default: 60. The server may grant more. */
  readonly ttlSeconds?: number | undefined;
  /** An existing lease to take over, for example from before a restart. */
  readonly lease?: bigint | undefined;
  /** Options for the call that grants the lease. */
  readonly call?: CallOptions | undefined;
}

/**
 * A lease and its keep-alive loop. `close` revokes the lease, which deletes its keys. `orphan` only
 * stops renewing it. If the process dies, the lease expires after its TTL.
 */
export class Session {
  /** The lease ID. */
  readonly lease: bigint;
  readonly ttlSeconds: number;
  /** Sends the session's calls. */
  readonly engine: CallEngine;
  /**
   * Resolves when the lease has expired or may have expired. It also resolves when the client is
   * closed, because renewals then stop. It never resolves after this session's `close` or `orphan`.
   */
  readonly lost: Promise<void>;
  readonly #service: Lease;
  readonly #ended = new AbortController();
  #wake: () => void = () => {};
  #expiresAtMs: number;
  #closePromise: Promise<void> | undefined;

  private constructor(engine: CallEngine, lease: bigint, ttlSeconds: number, sentAtMs: number) {
    this.lease = lease;
    this.engine = engine;
    this.ttlSeconds = ttlSeconds;
    this.#service = new Lease(engine);
    this.#expiresAtMs = sentAtMs + ttlSeconds * 1000;
    this.lost = this.#runKeepAliveLoop();
    engine.leases.add(this);
  }

  /** Grants a lease, or takes over `options.lease`. @throws RpcError */
  static async open(client: HasEngine, options: SessionOptions = {}): Promise<Session> {
    const { engine } = client;
    const { lease, ttlSeconds = SESSION_TTL_SECONDS, call } = options;
    const service = new Lease(engine);
    let sentAtMs = engine.clock.monotonicMs();
    const { id, ttl } = await (lease === undefined
      ? service.leaseGrant({ ttl: ttlSeconds }, call)
      : service.leaseKeepAliveOnce(lease, call));
    // Keys that are put with the ID 0 would never expire.
    if (id === 0n || ttl <= 0) throw malformedResponse("has no lease");
    // If the call was slow, for example because of an outage, it is unknown when the lease's TTL
    // started, so renew the lease now.
    if (engine.clock.monotonicMs() - sentAtMs > (ttl * 1000) / RENEWALS_PER_TTL) {
      sentAtMs = engine.clock.monotonicMs();
      await service.leaseKeepAliveOnce(id, call);
    }
    return new Session(engine, id, ttl, sentAtMs);
  }

  /** The lease ID in hexadecimal, as it appears in the keys of locks and elections. */
  get name(): string {
    return this.lease.toString(16);
  }

  /**
   * A signal that is aborted when the session ends for any reason. Pass it to calls that depend on
   * the lease.
   */
  get signal(): AbortSignal {
    return this.#ended.signal;
  }

  /** A lower bound on the lease's remaining TTL. */
  get leftMs(): number {
    return this.#expiresAtMs - this.engine.clock.monotonicMs();
  }

  /** Prevents the client from revoking the lease when it closes. */
  detach(): void {
    this.engine.leases.delete(this);
  }

  /** Stops renewing. The lease expires after its TTL unless another process takes it over. */
  orphan(): void {
    this.detach();
    this.#ended.abort((orphanReason ??= AbortSignal.abort().reason));
    this.#wake();
  }

  /**
   * Revokes the lease and deletes its keys, retrying for up to one TTL if the cluster is
   * unavailable. Later calls return the result of the first.
   * @throws RpcError
   */
  close(): Promise<void> {
    this.#closePromise ??= this.#revoke();
    return this.#closePromise;
  }

  async #revoke(): Promise<void> {
    this.orphan();
    try {
      // After this timeout the lease has expired anyway.
      const timeoutMs = this.ttlSeconds * 1000;
      const options = {
        timeoutMs,
        connectTimeoutMs: timeoutMs,
        allowWhileClosing: true,
        idempotent: true,
      };
      await this.#service.leaseRevoke({ id: this.lease }, options);
    } catch (error) {
      if (!isError(error, Errors.LeaseNotFound)) throw error;
    }
  }

  async #runKeepAliveLoop(): Promise<void> {
    const { clock, closing } = this.engine;
    const wake = (): void => this.#wake();
    onAbort(closing, wake);
    let leaseExists = true;
    await this.#sleep(this.leftMs / RENEWALS_PER_TTL);
    while (leaseExists && !this.signal.aborted && !closing.aborted && this.leftMs > 0) {
      const sentAtMs = clock.monotonicMs();
      const timeoutMs = Math.min(
        this.#expiresAtMs - sentAtMs,
        (this.ttlSeconds * 1000) / TIMEOUTS_PER_TTL,
      );
      try {
        const options = { timeoutMs, signal: this.signal };
        const { ttl } = await this.#service.leaseKeepAliveOnce(this.lease, options);
        this.#expiresAtMs = sentAtMs + ttl * 1000;
        await this.#sleep((ttl * 1000) / RENEWALS_PER_TTL);
      } catch (error) {
        if (!(error instanceof RpcError)) throw error;
        leaseExists = !isError(error, Errors.LeaseNotFound);
        if (leaseExists) await this.#sleep(Math.min(RETRY_MS, this.leftMs));
      }
    }
    offAbort(closing, wake);
    // `lost` must never resolve after `close` or `orphan`.
    if (this.signal.aborted) await new Promise(() => {});
    this.#ended.abort();
    // If the loop ended because the lease was lost, the client need not revoke it when it closes.
    if (!closing.aborted) this.detach();
  }

  async #sleep(ms: number): Promise<void> {
    if (this.signal.aborted || this.engine.closing.aborted || ms <= 0) return;
    await new Promise<void>((resolve) => {
      const timer = this.engine.clock.after(ms, resolve);
      this.#wake = () => {
        timer.cancel();
        resolve();
      };
    });
  }
}
