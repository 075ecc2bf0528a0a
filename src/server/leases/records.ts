// What this member has seen of each lease, for `etcdctl lease inspect`. It is kept only in memory.
//
// Only the member that serves a renewal knows its client, and only the leader knows that a lease
// has expired, because the log entry is the same as for a revocation. Each member records its own
// part, and additions/admin/lease-inspection.ts combines the parts on request. Sending the client
// to the leader instead would make every renewal larger, and would not work with an etcd leader.

import type { Clock } from "../../io/io.ts";
import type { Lease, Leases } from "../../state/lease/leases.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { LeaseObservationInit, LeaseReportInit } from "../../wire/generated/messages/peer.ts";
import type { ClientSelector, LeaseInfoInit } from "../../wire/generated/messages/quorate.ts";
import { reportedKey } from "../recorders.ts";
import type { LeaseClock } from "./clock.ts";
import type { LeaseTimer } from "./timers.ts";

/** The length of each list of ended leases. */
const MAX_ENDED_LEASES = 256;
/** Enough keys to recognize the application that a lease belongs to. */
export const MAX_SAMPLE_KEYS = 4;

/** The last grant or renewal of a lease that this member has served. */
interface Served {
  client: ClientSelector;
  atMs: number;
  isGrant: boolean;
}

type TimerTimes = Pick<LeaseTimer, "renewedAtMs" | "expiryMs">;

interface EndedLease {
  readonly lease: LeaseInfoInit & { readonly id: bigint };
  readonly revision: number;
  readonly atMs: number;
  readonly served: Served | null;
  /** Undefined unless this member was the leader. */
  readonly timer: TimerTimes | undefined;
}

interface LeaseRecordsDeps {
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly mvcc: Pick<Mvcc, "index" | "currentRevision">;
  readonly leases: Leases;
  readonly leaseClock: Pick<LeaseClock, "timerOf">;
}

export class LeaseRecords {
  readonly #deps: LeaseRecordsDeps;
  #sinceMs: number;
  /** Ended leases that had been renewed, oldest first. */
  readonly #renewed: EndedLease[] = [];
  /**
   * Expired leases that an earlier leader may or may not have renewed. They have their own list,
   * because an election can be followed by thousands of them.
   */
  readonly #inherited: EndedLease[] = [];

  constructor(deps: LeaseRecordsDeps) {
    this.#deps = deps;
    this.#sinceMs = deps.clock.monotonicMs();
    deps.leases.onRevoking = (lease) => this.#recordEnd(lease);
  }

  granted(id: bigint, client: ClientSelector): void {
    const lease = this.#deps.leases.find(id);
    if (lease === undefined) return;
    lease.lastServed ??= { client, atMs: this.#deps.clock.monotonicMs(), isGrant: true };
  }

  /** Allocates only for the first renewal of a lease. */
  renewed(id: bigint, client: ClientSelector, atMs: number): void {
    const lease = this.#deps.leases.find(id);
    if (lease === undefined) return;
    lease.lastServed ??= { client, atMs, isGrant: false };
    const served = servedOf(lease)!;
    served.client = client;
    served.atMs = atMs;
    served.isGrant = false;
  }

  /** A snapshot replaces the leases, and with them their records. */
  onSnapshotInstalled(): void {
    this.#sinceMs = this.#deps.clock.monotonicMs();
  }

  /** Describes the live leases among `ids`, and all ended leases. */
  report(ids: readonly bigint[]): LeaseReportInit {
    const { clock, leases, leaseClock } = this.#deps;
    const nowMs = clock.monotonicMs();
    const ageOf = (atMs: number): number => (Number.isFinite(atMs) ? Math.round(nowMs - atMs) : -1);
    const observe = (
      id: bigint,
      served: Served | null,
      timer: TimerTimes | undefined,
    ): LeaseObservationInit => ({
      id,
      ...(served && { served: { ...served, ageMs: ageOf(served.atMs) } }),
      ...(timer && {
        isLeader: true,
        renewalAgeMs: ageOf(timer.renewedAtMs),
        remainingMs: Math.max(0, Math.round(timer.expiryMs - nowMs)),
      }),
    });
    const live = ids
      .flatMap((id) => leases.find(id) ?? [])
      .map((lease) => observe(lease.id, servedOf(lease), leaseClock.timerOf(lease)));
    const ended = [...this.#renewed, ...this.#inherited].map(
      ({ lease, revision, atMs, served, timer }) => ({
        ...observe(lease.id, served, timer),
        ended: { lease, revision, ageMs: ageOf(atMs) },
      }),
    );
    return { recordedMs: ageOf(this.#sinceMs), observations: [...live, ...ended] };
  }

  #recordEnd(lease: Lease): void {
    if (lease.keySlots.size === 0) return;
    const { clock, mvcc, leaseClock } = this.#deps;
    const atMs = clock.monotonicMs();
    const timer = leaseClock.timerOf(lease);
    const list = this.#listFor(lease, timer, atMs);
    if (list === undefined) return;
    const keys: Uint8Array[] = [];
    for (const slot of lease.keySlots.keys()) {
      if (keys.push(reportedKey(mvcc.index.keyOf(slot))) >= MAX_SAMPLE_KEYS) break;
    }
    list.push({
      lease: { id: lease.id, ttlSeconds: lease.ttl, keyCount: lease.keySlots.size, keys },
      revision: mvcc.currentRevision + 1,
      atMs,
      served: servedOf(lease),
      timer: timer && { renewedAtMs: timer.renewedAtMs, expiryMs: timer.expiryMs },
    });
    if (list.length > MAX_ENDED_LEASES) list.shift();
  }

  /**
   * Returns the list in which to record a lease that has ended. Returns undefined for a lease that
   * a client has revoked, or that was never renewed.
   */
  #listFor(
    lease: Lease,
    timer: Readonly<LeaseTimer> | undefined,
    nowMs: number,
  ): EndedLease[] | undefined {
    const served = servedOf(lease);
    const wasRenewedHere = served !== null && !served.isGrant;
    if (timer === undefined) {
      // Without the leader's timer, this member can only infer an expiry from the time since the
      // last renewal that it served. Half the TTL is enough, because that renewal was recorded when
      // the leader's response arrived, which may have been late.
      return wasRenewedHere && nowMs - served.atMs >= (1000 * lease.ttl) / 2
        ? this.#renewed
        : undefined;
    }
    if (timer.expiryMs > nowMs) return undefined;
    if (timer.wasRenewed || wasRenewedHere) return this.#renewed;
    return Number.isFinite(timer.renewedAtMs) ? undefined : this.#inherited;
  }
}

function servedOf(lease: Lease): Served | null {
  return lease.lastServed as Served | null;
}
