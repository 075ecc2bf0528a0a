// Expires leases. Only the leader measures their time, by its monotonic clock. It revokes expired
// leases through the log, so that all members delete the same keys at the same revision. A new
// leader starts over: every lease gets its full time, or what the last checkpoint says, plus an
// election timeout, because the last renewal at the old leader is unknown.
//
//   granted, renewed ──► expiryMs        heap: when to check a lease; a renewal does not move it
//   timer: due and expired? ──► leadership confirmed ──► LeaseRevoke ──► applied: forgotten
//          due but renewed: back into the heap               ├─ refused: retried after a while
//                                                            └─ no response: wait, never repeat it
//
// A revoke without a response is in this leader's log. Either it is applied in the end, or this
// member loses leadership and forgets all timers. Proposing a second revoke could end a new lease
// that a client was granted under the same id in between.
//
// If many leases expire together, their revokes are spread out: after a promotion by later expiry
// times, and always by a limited rate, which leaves room for the requests of clients.

import { Heap } from "../../base/heap.ts";
import type { Job } from "../../base/job.ts";
import type { Logger } from "../../base/log.ts";
import { Counter, exponentialBounds, Histogram } from "../../base/metrics.ts";
import { ShardedMap } from "../../base/sharded-map.ts";
import type { Clock, Timer } from "../../io/io.ts";
import type { AuthInfo } from "../../state/auth/permissions.ts";
import {
  hasSharedCheckpoint,
  type Lease,
  type LeaseListener,
  type Leases,
} from "../../state/lease/leases.ts";
import { encodeClusterMemberAttrSetRequest } from "../../wire/generated/messages/membership.ts";
import {
  encodeLeaseCheckpointRequest,
  encodeLeaseRevokeRequest,
  type LeaseCheckpointRequestInit,
} from "../../wire/generated/messages/rpc-lease.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import type { RpcError } from "../../wire/status.ts";
import { mayStillApply, type Proposals, type Waiter } from "../replication/proposals.ts";
import type { ReadWaiter } from "../replication/reads.ts";

/** Maximum number of revokes per second, as in etcd. */
const REVOKES_PER_SECOND = 1000;
/** Delay before a renewal is tried again that could not be written to the log. */
const RESET_RETRY_MS = 50;
/** This many revokes may always be pending, as in etcd. */
const REVOKES_OUTSTANDING_MIN = 16;
/**
 * A revoke takes two round trips, so reaching the full rate over a slow link needs more of them in
 * flight. They may delete only a limited number of keys, because client writes queue behind them.
 */
const REVOKES_OUTSTANDING_MAX = 256;
const REVOKED_KEYS_OUTSTANDING_MAX = 4096;
/**
 * Minimum time between two checks for expired leases, so that several revokes share a write of the
 * log.
 */
const REVOKE_PACE_MS = 20;
const REVOKES_PER_PACE: number = (REVOKES_PER_SECOND * REVOKE_PACE_MS) / 1000;

class LeaseMetrics {
  readonly granted: Counter = new Counter();
  readonly revoked: Counter = new Counter();
  readonly renewed: Counter = new Counter();
  readonly expired: Counter = new Counter();
  readonly ttlSeconds: Histogram = new Histogram(exponentialBounds(1, 2, 24));
}

interface LeaseClockParts extends CheckpointParts {
  readonly log: Logger;
  readonly leases: Leases;
  readonly electionMs: number;
  readonly retryMs: number;
  readonly confirmRead: (waiter: ReadWaiter) => boolean;
  /** Whether this member leads according to raft, which knows it before `demote` is called. */
  readonly isLeader: () => boolean;
  readonly propose: Proposals["propose"];
  /** Returns the member's own identity, which may revoke any lease. */
  readonly self: () => AuthInfo;
}

export class LeaseClock implements LeaseListener {
  readonly metrics: LeaseMetrics = new LeaseMetrics();
  readonly #parts: LeaseClockParts;
  readonly #clock: Clock;
  readonly #leases: Leases;
  readonly #timers = new LeaseTimers();
  readonly #checkpoints: LeaseCheckpoints;
  /** Timers with renewals that came after the expiry. */
  readonly #expired = new Set<LeaseTimer>();
  /** After a promotion, until all timers run. */
  #start: TimerStart | undefined;
  #isPrimary = false;
  /** The pending revokes with the number of keys that each deletes, and the sum of those. */
  readonly #outstanding = new Map<LeaseTimer, number>();
  #outstandingKeys = 0;
  #timer: Timer | undefined;
  #timerAtMs = Number.POSITIVE_INFINITY;
  #lastPaceMs = Number.NEGATIVE_INFINITY;
  #isStopped = false;

  constructor(parts: LeaseClockParts) {
    this.#parts = parts;
    this.#clock = parts.clock;
    this.#leases = parts.leases;
    this.#checkpoints = new LeaseCheckpoints(parts);
    parts.leases.listener = this;
  }

  /**
   * True while this member may renew and revoke leases. After a disk stall, old confirmations of
   * its leadership may arrive when another member leads already.
   */
  get isPrimary(): boolean {
    return this.#isPrimary && this.#parts.isLeader();
  }

  /** Called when this member leads and has applied all entries of earlier terms. */
  promote(): void {
    this.demote();
    this.#isPrimary = true;
    if (this.#leases.count > 0) this.#checkpoints.declare();
    const firstMs = this.#clock.monotonicMs() + this.#parts.electionMs;
    const start = new TimerStart(this.#leases, this.#timers, firstMs, (timer) => this.#add(timer));
    this.#start = start;
    const job = { step: () => this.#start !== start || start.step() };
    this.#clock.jobs.internal.run(job, { operation: "timers of leases", peer: null }, () => {
      if (this.#start !== start) return;
      this.#start = undefined;
      this.#arm();
    });
    this.#arm();
  }

  /** Called when this member has lost leadership. */
  demote(): void {
    if (!this.#isPrimary) return;
    this.#isPrimary = false;
    this.#timer?.cancel();
    this.#timerAtMs = Number.POSITIVE_INFINITY;
    this.#start = undefined;
    const waiting = Array.from(this.#expired, (timer) => timer.waiting.splice(0)).flat();
    this.#expired.clear();
    this.#timers.clear();
    this.#checkpoints.clear();
    for (const renewal of waiting) renewal.notPrimary();
  }

  stop(): void {
    this.#isStopped = true;
    this.#timer?.cancel();
  }

  /**
   * Gives the lease its full time again. The caller has confirmed with a quorum that this member
   * leads.
   */
  renew(id: bigint, renewal: Renewal): void {
    if (!this.isPrimary || this.#isStopped) {
      renewal.notPrimary();
      return;
    }
    const timer = this.#find(id);
    if (timer === undefined) {
      renewal.renewed(0);
    } else if (timer.expiryMs <= this.#clock.monotonicMs()) {
      // The lease's revoke may be pending, so do not tell the client that the lease lives on.
      timer.waiting.push(renewal);
      this.#expired.add(timer);
    } else if (timer.isCheckpointed) {
      // The client has asked in time: the lease must not end while the log is written.
      timer.expiryMs = this.#clock.monotonicMs() + timer.lease.ttl * 1000;
      this.#checkpoints.reset(timer, (isWritten) => {
        if (isWritten) this.#renewNow(timer, renewal);
        else this.#clock.after(RESET_RETRY_MS, () => this.renew(id, renewal));
      });
    } else {
      this.#renewNow(timer, renewal);
    }
  }

  /** Returns the seconds until the lease expires, at least 0. */
  remainingSeconds(lease: Lease): number {
    const timer = this.#find(lease.id);
    if (timer === undefined) return this.#leases.remainingSeconds(lease);
    return Math.max(0, (timer.expiryMs - this.#clock.monotonicMs()) / 1000);
  }

  /** Returns when the lease expires; 0 while only the leader knows, or no member yet. */
  expiryMs(lease: Lease): number {
    return this.#timers.find(lease.id)?.expiryMs ?? 0;
  }

  // --- notifications about leases, on every member

  granted(lease: Lease): void {
    this.metrics.granted.add();
    this.metrics.ttlSeconds.observe(lease.ttl);
    if (!this.#isPrimary) return;
    this.#add(new LeaseTimer(lease, this.#clock.monotonicMs() + lease.ttl * 1000));
    this.#arm();
  }

  revoked(lease: Lease): void {
    this.metrics.revoked.add();
    const timer = this.#timers.remove(lease.id);
    if (timer !== undefined) this.#expired.delete(timer);
    for (const renewal of timer?.waiting.splice(0) ?? []) renewal.renewed(0);
  }

  checkpointed(lease: Lease): void {
    // A leader that was replaced may have proposed it, before this one renewed the lease.
    const timer = this.#timers.find(lease.id);
    if (lease.remainingTtl > 0 && timer?.isCheckpointed === false) timer.checkpointCount++;
  }

  // ---

  /** Returns the timer of a lease, which may have to be started first. */
  #find(id: bigint): LeaseTimer | undefined {
    const timer = this.#timers.find(id);
    if (timer !== undefined || this.#start === undefined) return timer;
    const lease = this.#leases.find(id);
    return lease === undefined ? undefined : this.#start.start(lease);
  }

  #add(timer: LeaseTimer): void {
    this.#timers.add(timer);
    this.#checkpoints.schedule(timer, this.#clock.monotonicMs());
  }

  #renewNow(timer: LeaseTimer, renewal: Renewal): void {
    const nowMs = this.#clock.monotonicMs();
    if (!this.isPrimary) {
      renewal.notPrimary();
    } else if (this.#timers.find(timer.lease.id) !== timer) {
      renewal.renewed(0);
    } else {
      timer.expiryMs = nowMs + timer.lease.ttl * 1000;
      timer.checkpointGapMs = Number.POSITIVE_INFINITY;
      this.#checkpoints.schedule(timer, nowMs);
      this.metrics.renewed.add();
      renewal.renewed(timer.lease.ttl);
    }
  }

  #arm(): void {
    if (!this.#isPrimary || this.#isStopped) return;
    const dueMs = Math.min(this.#timers.nextMs, this.#checkpoints.nextMs);
    const atMs = Math.max(dueMs, this.#lastPaceMs + REVOKE_PACE_MS);
    if (atMs >= this.#timerAtMs) return;
    this.#timer?.cancel();
    this.#timerAtMs = atMs;
    const delayMs = Math.min(Math.max(0, atMs - this.#clock.monotonicMs()), TIMER_MS_MAX);
    this.#timer = this.#clock.after(delayMs, this.#run);
  }

  readonly #run = (): void => {
    this.#timerAtMs = Number.POSITIVE_INFINITY;
    const nowMs = this.#clock.monotonicMs();
    this.#lastPaceMs = nowMs;
    if (this.isPrimary) this.#checkpoints.run(nowMs);
    const expired: LeaseTimer[] = [];
    while (expired.length < REVOKES_PER_PACE && this.#mayRevoke) {
      const [timer] = this.#timers.takeExpired(nowMs, 1);
      if (timer === undefined) break;
      expired.push(timer);
      this.#outstanding.set(timer, timer.lease.slots.size);
      this.#outstandingKeys += timer.lease.slots.size;
    }
    if (expired.length > 0) this.#confirm(expired);
    // At the limit, the next response to a revoke arms the timer.
    if (this.#mayRevoke) this.#arm();
  };

  get #mayRevoke(): boolean {
    const isSmall = this.#outstandingKeys < REVOKED_KEYS_OUTSTANDING_MAX;
    return this.#outstanding.size < (isSmall ? REVOKES_OUTSTANDING_MAX : REVOKES_OUTSTANDING_MIN);
  }

  /**
   * Confirms leadership before revoking: a deposed leader must not end leases that the new one has
   * renewed.
   */
  #confirm(expired: LeaseTimer[]): void {
    const waiter: ReadWaiter = {
      ready: () => {
        for (const timer of expired) this.#revoke(timer);
      },
      fail: () => {
        for (const timer of expired) this.#ended(timer);
      },
    };
    if (this.#parts.confirmRead(waiter)) waiter.ready();
  }

  #revoke(timer: LeaseTimer): void {
    const { log, propose, self } = this.#parts;
    const { id } = timer.lease;
    if (!this.isPrimary || this.#timers.find(id) !== timer) {
      this.#ended(timer);
      return;
    }
    const body = encodeLeaseRevokeRequest({ id });
    const waiter: Waiter = {
      settle: ({ error }) => {
        if (error === null) this.metrics.expired.add();
        this.#ended(timer);
      },
      fail: (error: RpcError) => {
        const fields = { "lease-id": leaseText(id), error: error.message };
        log.warn("failed to revoke lease", fields);
        if (mayStillApply(error)) this.#settled(timer);
        else this.#ended(timer);
      },
    };
    propose(RequestField.LeaseRevoke, body, 0, body.length, waiter, self());
  }

  /** Called when a revoke has ended. If the lease still exists, the revoke has failed. */
  #ended(timer: LeaseTimer): void {
    if (this.#timers.find(timer.lease.id) === timer) {
      this.#timers.retryAt(timer, this.#clock.monotonicMs() + this.#parts.retryMs);
    }
    this.#settled(timer);
  }

  /** Called when a pending revoke has ended: there is room for another one. */
  #settled(timer: LeaseTimer): void {
    this.#outstandingKeys -= this.#outstanding.get(timer) ?? 0;
    this.#outstanding.delete(timer);
    this.#arm();
  }
}

/**
 * Maximum delay of a timer; longer ones overflow the platform's timers. The clock checks again
 * then.
 */
const TIMER_MS_MAX = 24 * 3600 * 1000;

/** Formats a lease id as etcd logs it. */
function leaseText(id: bigint): string {
  return BigInt.asUintN(64, id).toString(16).padStart(16, "0");
}

// Starts the timers of all leases when a member becomes the leader, some per step. A cluster may
// have a million leases, and a leader that stands still for seconds is replaced by the next one,
// which would do the same. A lease that a client renews meanwhile is started at once.

/** Leases per step: half a millisecond. */
const STEP_LEASES = 250;
/**
 * Time until the first checkpoint after a promotion. It doubles with each further one, so that a
 * lease ends even if its leader never lives for long.
 */
const FIRST_GAP_MS = 2000;
/** At least this much for each lease there is, so that a million of them do not fill the log. */
const GAP_MS_PER_LEASE = 2;
/** Maximum number of leases that may expire per second after a promotion. */
const EXPIRIES_PER_SECOND = 750;

export class TimerStart implements Job {
  readonly #leases: Leases;
  readonly #timers: LeaseTimers;
  readonly #add: (timer: LeaseTimer) => void;
  readonly #left: Iterator<Lease>;
  /** When a lease without time to live would expire. */
  readonly #firstMs: number;
  /** How many leases expire in each second. */
  readonly #counts = new Map<number, number>();
  /** Full seconds, each with a later one that may have room. */
  readonly #later = new Map<number, number>();

  constructor(
    leases: Leases,
    timers: LeaseTimers,
    firstMs: number,
    add: (timer: LeaseTimer) => void,
  ) {
    this.#leases = leases;
    this.#timers = timers;
    this.#left = leases.all()[Symbol.iterator]();
    this.#firstMs = firstMs;
    this.#add = add;
  }

  step(): boolean {
    for (let left = STEP_LEASES; left > 0; left--) {
      const { value: lease, done } = this.#left.next();
      if (done === true) return true;
      // The lease may have been revoked since the iteration began, or started already.
      if (this.#leases.find(lease.id) !== lease) continue;
      if (this.#timers.find(lease.id) === undefined) this.start(lease);
    }
    return false;
  }

  /** Starts the timer of a lease that has none. */
  start(lease: Lease): LeaseTimer {
    const expiryMs = this.#firstMs + this.#leases.remainingSeconds(lease) * 1000;
    const timer = new LeaseTimer(lease, this.#spread(expiryMs));
    timer.checkpointGapMs = Math.max(FIRST_GAP_MS, GAP_MS_PER_LEASE * this.#leases.count);
    this.#add(timer);
    return timer;
  }

  /**
   * Delays an expiry so that no second has more of them than a cluster can revoke besides its other
   * work.
   */
  #spread(expiryMs: number): number {
    const wanted = Math.floor(expiryMs / 1000);
    let second = wanted;
    for (let next = this.#later.get(second); next !== undefined; next = this.#later.get(second)) {
      second = next;
    }
    const count = (this.#counts.get(second) ?? 0) + 1;
    this.#counts.set(second, count);
    if (count === EXPIRIES_PER_SECOND) this.#later.set(second, second + 1);
    // The next lease with the same expiry need not go through all full seconds again.
    if (second > wanted) this.#later.set(wanted, second);
    return Math.max(expiryMs, second * 1000);
  }
}

// Lease checkpoints: the leader writes the remaining times of leases to the log, so that a new
// leader does not start them again with their full time. Otherwise a lease never ends if its
// leaders live for less than its time.
//
//   granted, renewed ─► half of the time has passed ─► checkpoint ─► half of the rest …
//   renewed after a checkpoint ─► the log says that the lease has its full time ─► acknowledged
//
// Clients renew after a third of the time, so the leases of healthy clients cost nothing.
//
// In etcd checkpoints exist behind the feature gate LeaseCheckpoint. A Go leader without it would
// let such a lease live for its remaining time only, each time that a client renews it. So
// without this gate we write private checkpoints, which Go members ignore (state/lease/leases.ts).
//
// A private checkpoint travels in an extension field of a ClusterMemberAttrSet request that repeats
// the leader's own attributes, which is a no-op for etcd. It is not a LeaseCheckpoint entry because
// tools that parse the WAL, such as etcd's robustness suite, abort on entry types that etcd does
// not write with default flags.

/** The longest time between two checkpoints that Go members get as well. */
const SHARED_INTERVAL_MS = 300_000;
/** The shortest one. Leases with less time left need no checkpoint. */
const INTERVAL_MIN_MS = 2000;
const PER_ENTRY_MAX = 1000;
/** Minimum time between two batches: checkpoints that are due meanwhile share a log entry. */
const CHECKPOINT_PACE_MS = 500;

interface Due {
  readonly atMs: number;
  readonly timer: LeaseTimer;
}

interface CheckpointParts {
  readonly clock: Clock;
  readonly propose: Proposals["propose"];
  readonly term: () => number;
  /** The feature gate LeaseCheckpoint: Go members get the checkpoints as well. */
  readonly sharesCheckpoints: boolean;
  readonly memberId: bigint;
  /** The attributes that this member publishes. */
  readonly options: { readonly name: string; readonly clientUrls: readonly string[] };
}

class LeaseCheckpoints {
  readonly #parts: CheckpointParts;
  /** One item per lease that needs checkpoints. Items that a renewal has outdated are skipped. */
  readonly #heap = new Heap<Due>((a, b) => a.atMs < b.atMs);
  #lastRunMs = Number.NEGATIVE_INFINITY;

  constructor(parts: CheckpointParts) {
    this.#parts = parts;
  }

  get nextMs(): number {
    const due = this.#heap.peek();
    if (due === undefined) return Number.POSITIVE_INFINITY;
    return Math.max(due.atMs, this.#lastRunMs + CHECKPOINT_PACE_MS);
  }

  /** Declares that this term's leader writes renewals to the log where it has to. */
  declare(): void {
    this.#write({}, () => {});
  }

  /** Schedules the next checkpoint of a lease that was just granted, renewed or checkpointed. */
  schedule(timer: LeaseTimer, nowMs: number): void {
    const isScheduled = timer.checkpointMs > 0;
    const leftMs = timer.expiryMs - nowMs;
    const longestMs = this.#parts.sharesCheckpoints ? SHARED_INTERVAL_MS : Number.POSITIVE_INFINITY;
    const gapMs = Math.max(leftMs / 2, INTERVAL_MIN_MS);
    const atMs = nowMs + Math.min(gapMs, timer.checkpointGapMs, longestMs);
    timer.checkpointMs = atMs < timer.expiryMs ? atMs : 0;
    // If the heap already has an item, it usually comes up earlier and is then moved to the new
    // time.
    if (timer.checkpointMs > 0 && !isScheduled) this.#heap.push({ atMs, timer });
  }

  run(nowMs: number): void {
    if (this.nextMs > nowMs) return;
    this.#lastRunMs = nowMs;
    const checkpoints: { id: bigint; remainingTTL: number }[] = [];
    while (checkpoints.length < PER_ENTRY_MAX && (this.#heap.peek()?.atMs ?? Infinity) <= nowMs) {
      const { timer } = this.#heap.pop()!;
      if (timer.isGone || timer.checkpointMs === 0) continue;
      if (timer.checkpointMs > nowMs) {
        this.#heap.push({ atMs: timer.checkpointMs, timer });
        continue;
      }
      timer.checkpointMs = 0;
      timer.checkpointGapMs *= 2;
      this.schedule(timer, nowMs);
      const remainingTTL = Math.ceil((timer.expiryMs - nowMs) / 1000);
      if (remainingTTL <= 0 || remainingTTL >= timer.lease.ttl) continue;
      timer.checkpointCount++;
      checkpoints.push({ id: timer.lease.id, remainingTTL });
    }
    // If this fails, the next leader gives these leases more time than necessary.
    if (checkpoints.length === 0) return;
    const { sharesCheckpoints } = this.#parts;
    this.#write(
      sharesCheckpoints ? { checkpoints } : { quorateCheckpoints: checkpoints },
      () => {},
    );
  }

  /**
   * Writes that a lease has its full time again, because a client renews it. Passes on whether that
   * is in the log: otherwise the client must not be told, because the next leader may go on with
   * the old remaining time.
   */
  reset(timer: LeaseTimer, done: (isWritten: boolean) => void): void {
    const { checkpointCount } = timer;
    const checkpoints = [{ id: timer.lease.id, remainingTTL: 0 }];
    const isShared = this.#parts.sharesCheckpoints || hasSharedCheckpoint(timer.lease);
    this.#write(isShared ? { checkpoints } : { quorateCheckpoints: checkpoints }, (isWritten) => {
      // A private reset does not clear a shared checkpoint that was applied in the meantime.
      const isCleared = isWritten && (isShared || !hasSharedCheckpoint(timer.lease));
      if (isCleared) timer.resetCount = Math.max(timer.resetCount, checkpointCount);
      // Another checkpoint may have been proposed meanwhile.
      if (isWritten && timer.isCheckpointed) this.reset(timer, done);
      else done(isWritten);
    });
  }

  clear(): void {
    this.#heap.clear();
  }

  #write(request: LeaseCheckpointRequestInit, done: (isWritten: boolean) => void): void {
    const { propose, term, memberId, options } = this.#parts;
    const body = encodeLeaseCheckpointRequest({ ...request, quorateTerm: term() });
    const waiter = { settle: () => done(true), fail: () => done(false) };
    if (request.checkpoints !== undefined) {
      propose(RequestField.LeaseCheckpoint, body, 0, body.length, waiter);
      return;
    }
    const carrier = encodeClusterMemberAttrSetRequest({
      memberID: memberId,
      memberAttributes: { name: options.name, clientUrls: options.clientUrls },
      quorateLeaseCheckpoint: body,
    });
    propose(RequestField.ClusterMemberAttrSet, carrier, 0, carrier.length, waiter);
  }
}

// The leases that a leader measures, by id and by the time of their next check. There are thousands
// of renewals per second, so a renewal only changes the expiry; the heap is corrected when the old
// time has come.

/** Receives the result of a renewal. One method is called once, usually before `renew` returns. */
export interface Renewal {
  /** The lease was renewed for this many seconds; 0 if it does not exist (any more). */
  renewed(ttlSeconds: number): void;
  /** This member is not the leader (any more); the request must go to the new one. */
  notPrimary(): void;
}

export class LeaseTimer {
  readonly lease: Lease;
  expiryMs: number;
  /**
   * When the heap returns the timer. Not later than `expiryMs`, unless the lease's revoke has
   * failed.
   */
  dueMs: number;
  /** When the lease's next checkpoint is due; 0 if it needs none. */
  checkpointMs = 0;
  /** The longest time until the next checkpoint. */
  checkpointGapMs: number = Number.POSITIVE_INFINITY;
  /** The number of checkpoints that this leader has proposed or found. */
  checkpointCount: number;
  /** How many of them the log has revoked since, because the lease was renewed. */
  resetCount = 0;
  isGone = false;
  /** Renewals that came after the expiry and wait for the revoke to be applied. */
  readonly waiting: Renewal[] = [];

  constructor(lease: Lease, expiryMs: number) {
    this.lease = lease;
    this.expiryMs = expiryMs;
    this.dueMs = expiryMs;
    this.checkpointCount = lease.remainingTtl > 0 ? 1 : 0;
  }

  /** True if the log may say that the lease has less than its full time. */
  get isCheckpointed(): boolean {
    return this.checkpointCount > this.resetCount;
  }
}

/**
 * Remove deleted timers from the heap when there are more than this many and they make up half of
 * it.
 */
const GONE_MAX = 1000;

export class LeaseTimers {
  readonly #byId = new ShardedMap<bigint, LeaseTimer>();
  readonly #heap = new Heap<LeaseTimer>((a, b) => a.dueMs < b.dueMs);
  #goneCount = 0;

  /** When the next lease must be checked. */
  get nextMs(): number {
    return this.#heap.peek()?.dueMs ?? Number.POSITIVE_INFINITY;
  }

  find(id: bigint): LeaseTimer | undefined {
    return this.#byId.get(id);
  }

  add(timer: LeaseTimer): void {
    this.#byId.set(timer.lease.id, timer);
    this.#heap.push(timer);
  }

  remove(id: bigint): LeaseTimer | undefined {
    const timer = this.#byId.get(id);
    if (timer === undefined) return undefined;
    timer.isGone = true;
    this.#byId.delete(id);
    if (++this.#goneCount > GONE_MAX && this.#goneCount > this.#heap.size / 2) {
      this.#heap.retain((other) => !other.isGone);
      this.#goneCount = 0;
    }
    return timer;
  }

  /**
   * Removes up to `limit` expired leases from the heap and returns them. Leases renewed since go
   * back in.
   */
  takeExpired(nowMs: number, limit: number): LeaseTimer[] {
    const expired: LeaseTimer[] = [];
    while (expired.length < limit && this.nextMs <= nowMs) {
      const timer = this.#heap.pop()!;
      if (timer.isGone) {
        this.#goneCount--;
      } else if (timer.expiryMs > nowMs) {
        timer.dueMs = timer.expiryMs;
        this.#heap.push(timer);
      } else {
        expired.push(timer);
      }
    }
    return expired;
  }

  /** Puts a timer that `takeExpired` has returned back into the heap. */
  retryAt(timer: LeaseTimer, dueMs: number): void {
    timer.dueMs = dueMs;
    this.#heap.push(timer);
  }

  clear(): void {
    this.#byId.clear();
    this.#heap.clear();
    this.#goneCount = 0;
  }
}
