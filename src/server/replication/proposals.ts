// Submits client requests to Raft and returns their results. `propose` wraps the request bytes in
// an InternalRaftRequest with a unique ID and passes it to Raft. When the entry is applied,
// `settle` finds the waiting caller by that ID.
//
//   Admission ─ propose ─► encoded entry ─► Raft ─► state.apply ─ settle ─► waiter
//
// A request ID has 64 bits (request-ids.ts). `high` is its upper 16 bits, which are constant for a
// member. `low` is its lower 48 bits, which identify the request within this member.
//
// A proposal is held back before it reaches Raft while there is no leader or leadership is being
// transferred. Whether a request may be proposed at all is decided earlier, in admission/.

import { allocUninitialized } from "../../base/alloc.ts";
import { assert } from "../../base/assert.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock, Random } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import { type AuthInfo, NO_USER } from "../../state/auth/permissions.ts";
import type { ApplyOutcome } from "../../state/outcome.ts";
import { Errors } from "../../wire/errors.ts";
import { sizeOfProposal, writeProposal } from "../../wire/internal-raft-request.ts";
import type { Caller } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { requestTimeoutMs } from "../options.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import { toInternalError } from "./internal-error.ts";
import { RequestIds } from "./request-ids.ts";
import { ResponseQueue } from "./response-queue.ts";
import type { Timeouts } from "./timeouts.ts";

/** Waits for an entry to be applied. Exactly one of `settle` and `fail` is called, once. */
export interface Waiter {
  /**
   * Set by `propose`. Waiters on hot paths declare it up front, so that setting it does not change
   * their hidden class in V8.
   */
  proposedAtMs?: number;
  settle(outcome: ApplyOutcome): void;
  fail(error: RpcError): void;
}

/** Maximum number of requests that wait for a leader. Further ones are rejected immediately. */
const MAX_HELD_PROPOSALS = 5000;

/**
 * Grace period, in election timeouts, before a proposal that is missing from a new leader's log is
 * considered lost. After a leadership transfer, the old leader may still be forwarding it.
 */
const LOST_PROPOSAL_GRACE_ELECTION_TIMEOUTS = 0.5;

/** The error for a proposal that Raft drops because the leader has too many uncommitted entries. */
export const proposalDropped: RpcError = new RpcError(Code.Unknown, "raft proposal dropped");

const TIMEOUT_ERRORS: readonly RpcError[] = [
  Errors.Timeout,
  Errors.TimeoutDueToConnectionLost,
  Errors.TimeoutDueToLeaderFail,
];

/**
 * Reports whether a proposal that failed with `error` may still be applied, because it reached Raft
 * before it timed out. Retrying such a request could apply it twice.
 */
export function mayStillApply(error: RpcError): boolean {
  return TIMEOUT_ERRORS.includes(error);
}

/**
 * The error for a request that timed out without a leader and so was never proposed. The message
 * matches etcd's.
 */
const neverProposed: RpcError = new RpcError(Code.DeadlineExceeded, "context deadline exceeded");

/** The call on whose behalf an entry is proposed. */
export type CancelableCall = Pick<Caller, "isCanceled" | "mayHaveWritten">;

interface Failure {
  readonly waiter: Waiter;
  readonly error: RpcError;
}

interface HeldProposal {
  readonly low: number;
  readonly data: Uint8Array;
}

type ProposalRaft = Pick<
  Raft,
  "propose" | "commit" | "lead" | "term" | "uncommittedBytes" | "pendingBytes"
>;

export class Proposals {
  readonly #clock: Clock;
  readonly #log: Logger;
  readonly #raft: ProposalRaft;
  readonly #metrics: ServerMetrics;
  readonly #appliedIndex: () => number;
  /** Schedules a Ready cycle, so that Raft processes a new proposal. */
  readonly #wake: () => void;
  readonly #timeoutMs: number;
  readonly #electionMs: number;
  readonly #timeouts: Pick<Timeouts, "errorFor">;
  readonly #ids: RequestIds;
  readonly #slab = new EntrySlab();
  readonly #waiters = new WaiterRing<Waiter>();
  /** Delivers the errors from `expire` in short steps, because many can expire together. */
  readonly #failures: ResponseQueue<Failure>;
  /**
   * Requests waiting for a leader or for the end of a leadership transfer, and their total size.
   */
  #awaitingLeader: HeldProposal[] = [];
  #awaitingLeaderBytes = 0;
  /** The term of the leader that receives new proposals. */
  #term = 0;
  /** The IDs of the pending requests that were proposed to an earlier leader. */
  #inDoubtIds: readonly number[] = [];
  /**
   * The time at which the requests in `#inDoubtIds` count as lost. Infinity until the new leader's
   * first entry is applied.
   */
  #lostAtMs = Number.POSITIVE_INFINITY;
  #proposedBytes = 0;

  constructor(deps: {
    clock: Clock;
    random: Random;
    log: Logger;
    raft: ProposalRaft;
    memberId: bigint;
    metrics: ServerMetrics;
    options: { readonly electionMs: number };
    timeouts: Pick<Timeouts, "errorFor">;
    appliedIndex: () => number;
    wake: () => void;
  }) {
    this.#clock = deps.clock;
    this.#log = deps.log;
    this.#raft = deps.raft;
    this.#metrics = deps.metrics;
    this.#appliedIndex = deps.appliedIndex;
    this.#wake = deps.wake;
    this.#timeoutMs = requestTimeoutMs(deps.options);
    this.#electionMs = deps.options.electionMs;
    this.#timeouts = deps.timeouts;
    this.#ids = RequestIds.fromRandom(deps.memberId, deps.random.fork("proposal IDs"));
    this.#failures = new ResponseQueue(deps.clock);
  }

  get pendingCount(): number {
    return this.#waiters.size;
  }

  /** The total size of this member's entries that are proposed and not applied. */
  get proposedBytes(): number {
    return this.#proposedBytes;
  }

  /** The size of the admitted writes that are not applied, including those of other members. */
  get pendingBytes(): number {
    return Math.max(this.#proposedBytes, this.#raft.pendingBytes);
  }

  /** The total size of the uncommitted entries, including those that wait for a leader. */
  get uncommittedBytes(): number {
    return this.#raft.uncommittedBytes + this.#awaitingLeaderBytes;
  }

  /** The number of entries that are committed but not applied. */
  get applyBacklog(): number {
    return this.#raft.commit - this.#appliedIndex();
  }

  /** Returns the size that the log entry of a request would have if it were proposed now. */
  entryBytesOf(field: number, requestBytes: number, { username, authRevision }: AuthInfo): number {
    const { high, lastLow } = this.#ids;
    return sizeOfProposal(high, lastLow + 1, field, requestBytes, username, authRevision);
  }

  /**
   * Proposes `bytes[start, end)`, the encoded request, as field `field` of InternalRaftRequest. The
   * bytes are copied. `waiter` gets the result, possibly before this returns. Every member checks
   * the permissions of `authInfo` when it applies the entry. The request's timeout and latency
   * count from `arrivedAtMs`. A request that has to wait for a leader is dropped if `call` is
   * canceled meanwhile, because it could overwrite what its client has written elsewhere since.
   *
   * Only admission control calls this. Use `Admission.write` or `Admission.writeInternal`.
   */
  propose(
    field: number,
    bytes: Uint8Array,
    start: number,
    end: number,
    waiter: Waiter,
    authInfo: AuthInfo = NO_USER,
    call: CancelableCall | undefined = undefined,
    arrivedAtMs: number = this.#clock.monotonicMs(),
  ): void {
    const low = this.#ids.nextLow();
    const { high } = this.#ids;
    const { username, authRevision } = authInfo;
    const sizeBytes = sizeOfProposal(high, low, field, end - start, username, authRevision);
    const data = this.#slab.allocate(sizeBytes);
    writeProposal(data, 0, high, low, field, bytes, start, end, username, authRevision);
    waiter.proposedAtMs = arrivedAtMs;
    this.#waiters.add(low, waiter, sizeBytes, call);
    this.#proposedBytes += sizeBytes;
    this.#proposeToRaft(data, low, call);
  }

  /** Removes and returns the waiter of a completed request. */
  #removeWaiter(low: number): Waiter | undefined {
    const waiter = this.#waiters.take(low);
    if (waiter === undefined) return undefined;
    this.#proposedBytes -= this.#waiters.entryBytesOf(low);
    assert(
      this.#waiters.size === 0 ? this.#proposedBytes === 0 : this.#proposedBytes > 0,
      "the size of the pending proposals does not match their number",
      this.#proposedBytes,
      this.#waiters.size,
    );
    return waiter;
  }

  #proposeToRaft(data: Uint8Array, low: number, call: CancelableCall | undefined): void {
    const result = this.#raft.propose(data);
    if (result === "ok") {
      if (call !== undefined) call.mayHaveWritten = true;
      this.#wake();
    } else if (result === "unavailable" && this.#awaitingLeader.length < MAX_HELD_PROPOSALS) {
      this.#awaitingLeader.push({ low, data });
      this.#awaitingLeaderBytes += data.length;
    } else {
      this.#fail(low, result === "dropped" ? proposalDropped : Errors.NoLeader);
    }
  }

  /** Called when a leader is known. Proposes the held requests whose clients are still waiting. */
  onLeaderKnown(): void {
    if (this.#raft.term !== this.#term) {
      this.#term = this.#raft.term;
      const unproposedIds = new Set(this.#awaitingLeader.map(({ low }) => low));
      this.#inDoubtIds = this.#waiters.ids().filter((low) => !unproposedIds.has(low));
      this.#lostAtMs = Number.POSITIVE_INFINITY;
    }
    if (this.#awaitingLeader.length === 0) return;
    const queued = this.#awaitingLeader;
    this.#awaitingLeader = [];
    this.#awaitingLeaderBytes = 0;
    for (const { low, data } of queued) {
      const call = this.#waiters.callOf(low);
      if (call?.isCanceled === true) this.#fail(low, Errors.Canceled);
      else if (this.#waiters.get(low) !== undefined) this.#proposeToRaft(data, low, call);
    }
  }

  /**
   * Called when a leader's first entry is applied. All entries of earlier terms in the leader's log
   * have been applied by then, so proposals to earlier leaders that are still pending were lost in
   * the leader change. `expire` fails them after a grace period, which starts now.
   */
  onFirstCommitInTerm(term: number): void {
    if (term !== this.#term || this.#lostAtMs !== Number.POSITIVE_INFINITY) return;
    this.#lostAtMs =
      this.#clock.monotonicMs() + LOST_PROPOSAL_GRACE_ELECTION_TIMEOUTS * this.#electionMs;
  }

  /** Passes the result to the waiting caller, if the entry was proposed by this member. */
  settle(outcome: ApplyOutcome, nowMs: number): void {
    if (outcome.idHigh !== this.#ids.high) return;
    const call = this.#waiters.callOf(outcome.idLow48);
    const waiter = this.#removeWaiter(outcome.idLow48);
    if (waiter === undefined) return;
    const hadNoEffect = outcome.error !== null || outcome.txn?.hasWritten === false;
    if (hadNoEffect && call !== undefined) call.mayHaveWritten = false;
    const seconds = (nowMs - waiter.proposedAtMs!) / 1000;
    this.#metrics.requestSeconds.observe(outcome.field, outcome.error === null, seconds);
    try {
      waiter.settle(outcome);
    } catch (error) {
      waiter.fail(toInternalError(this.#log, error));
    }
  }

  /**
   * Reports whether a caller on this member waits for the entry. If none does, the state machine
   * can skip the reads that only the response needs.
   */
  isAwaited(idHigh: number, idLow48: number): boolean {
    return idHigh === this.#ids.high && this.#waiters.get(idLow48) !== undefined;
  }

  /**
   * Called on every tick: fails requests that have waited longer than the request timeout, and
   * those that were lost with an earlier leader.
   */
  expire(): void {
    // Retry the held requests, because no Ready reports a new leader if a leadership transfer
    // fails, or if the leader is lost and found again between two Readys.
    if (this.#awaitingLeader.length > 0 && this.#raft.lead !== 0n) this.onLeaderKnown();
    const cutoffMs = this.#clock.monotonicMs() - this.#timeoutMs;
    const failures: Failure[] = [];
    for (let low = this.#waiters.oldest(); low !== undefined; low = this.#waiters.oldest()) {
      const waiter = this.#waiters.get(low)!;
      if (waiter.proposedAtMs! > cutoffMs) break;
      const isAwaitingLeader = low === this.#awaitingLeader[0]?.low;
      const error = isAwaitingLeader
        ? neverProposed
        : this.#timeouts.errorFor(waiter.proposedAtMs!);
      if (isAwaitingLeader) this.#awaitingLeaderBytes -= this.#awaitingLeader.shift()!.data.length;
      this.#removeWaiter(low);
      failures.push({ waiter, error });
    }
    if (this.#clock.monotonicMs() >= this.#lostAtMs) {
      for (const low of this.#inDoubtIds) {
        const waiter = this.#removeWaiter(low);
        if (waiter !== undefined) failures.push({ waiter, error: Errors.TimeoutDueToLeaderFail });
      }
      this.#inDoubtIds = [];
    }
    this.#metrics.proposalsFailed.add(failures.length);
    this.#failures.add(failures, ({ waiter, error }) => waiter.fail(error));
  }

  /** Fails all pending requests. Admission control rejects later ones. */
  stop(): void {
    for (const { waiter, error } of this.#failures.drain()) waiter.fail(error);
    for (const low of this.#waiters.ids()) this.#fail(low, Errors.Stopped);
  }

  #fail(low: number, error: RpcError): void {
    const waiter = this.#removeWaiter(low);
    if (waiter === undefined) return;
    this.#metrics.proposalsFailed.add();
    waiter.fail(error);
  }
}

// Maps proposal IDs to waiters. IDs only increase, mostly by one, so a ring buffer needs neither
// hashing nor allocation, and the oldest waiter is always at its tail:
//
//   slot of an ID = ID mod size        tail ─► … □ ■ □ ■ ■ ■ ◄─ newest
//                                      ■ has a waiter, □ is empty
//
// With a Map, these lookups took 5% of the time of a put. The drawback of the ring is that every ID
// from `tail` to the newest occupies a slot, so one slow request keeps all later slots in use until
// it times out.

/**
 * Initial number of slots. It exceeds a busy member's number of clients. The ring grows by
 * doubling.
 */
const INITIAL_SLOTS = 1024;

export class WaiterRing<Waiter> {
  #slots: (Waiter | undefined)[] = emptySlots(INITIAL_SLOTS);
  /** The size of each slot's log entry. */
  #entryBytes = new Uint32Array(INITIAL_SLOTS);
  #calls: (CancelableCall | undefined)[] = emptySlots(INITIAL_SLOTS);
  /** No ID below this one has a waiter. */
  #tail = 0;
  #newest = -1;
  #size = 0;

  get size(): number {
    return this.#size;
  }

  /** Adds a waiter. `id` must be greater than all IDs before it. */
  add(id: number, waiter: Waiter, entryBytes = 0, call?: CancelableCall): void {
    assert(id > this.#newest, "a proposal id is not greater than the last one", id, this.#newest);
    if (this.#size === 0) this.#tail = id;
    if (id - this.#tail >= this.#slots.length) this.#ensureCapacity(id);
    this.#newest = id;
    this.#slots[id & (this.#slots.length - 1)] = waiter;
    this.#entryBytes[id & (this.#slots.length - 1)] = entryBytes;
    this.#calls[id & (this.#slots.length - 1)] = call;
    this.#size++;
  }

  get(id: number): Waiter | undefined {
    if (id < this.#tail || id > this.#newest) return undefined;
    return this.#slots[id & (this.#slots.length - 1)];
  }

  /** Returns the size that was added with `id`. After `take`, it is valid until the next `add`. */
  entryBytesOf(id: number): number {
    return this.#entryBytes[id & (this.#slots.length - 1)]!;
  }

  /** Returns the call that was added with `id`, while `id` has a waiter. */
  callOf(id: number): CancelableCall | undefined {
    return this.get(id) === undefined ? undefined : this.#calls[id & (this.#slots.length - 1)];
  }

  /** Removes and returns the waiter of `id`, if there is one. */
  take(id: number): Waiter | undefined {
    const waiter = this.get(id);
    if (waiter === undefined) return undefined;
    this.#slots[id & (this.#slots.length - 1)] = undefined;
    this.#calls[id & (this.#slots.length - 1)] = undefined;
    this.#size--;
    return waiter;
  }

  /** Returns the smallest ID that has a waiter, or undefined. */
  oldest(): number | undefined {
    if (this.#size === 0) return undefined;
    while (this.get(this.#tail) === undefined) this.#tail++;
    return this.#tail;
  }

  /** Returns the IDs that have a waiter, in ascending order. */
  ids(): number[] {
    const ids: number[] = [];
    for (let id = this.oldest() ?? this.#newest + 1; id <= this.#newest; id++) {
      if (this.get(id) !== undefined) ids.push(id);
    }
    return ids;
  }

  /** Frees completed slots at the tail, and grows the ring if `id` still does not fit. */
  #ensureCapacity(id: number): void {
    const tail = this.oldest()!;
    let length = this.#slots.length;
    while (id - tail >= length) length *= 2;
    if (length === this.#slots.length) return;
    const slots = emptySlots<Waiter>(length);
    const entryBytes = new Uint32Array(length);
    const calls = emptySlots<CancelableCall>(length);
    for (let at = tail; at <= this.#newest; at++) {
      slots[at & (length - 1)] = this.get(at);
      entryBytes[at & (length - 1)] = this.entryBytesOf(at);
      calls[at & (length - 1)] = this.callOf(at);
    }
    this.#slots = slots;
    this.#entryBytes = entryBytes;
    this.#calls = calls;
  }
}

/** Fills the array with undefined, so that V8 does not store it as a slow, sparse array. */
function emptySlots<Waiter>(length: number): (Waiter | undefined)[] {
  return new Array<Waiter | undefined>(length).fill(undefined);
}

// A slab allocator for log entries. Thousands of small entries per second stay in memory until the
// log is compacted. Carving them out of large chunks costs one view per entry instead of one
// buffer, and leaves the garbage collector only a few buffers to track. A chunk is freed when its
// last entry is compacted.

/**
 * Size of a chunk: large enough for about 1000 typical entries, small enough not to waste much
 * memory when only a few of them are left.
 */
const CHUNK_BYTES = 256 * 1024;
/**
 * Maximum size of an entry in a shared chunk. Larger ones get their own memory, so that they do not
 * waste the rest of a chunk.
 */
const MAX_SLAB_ENTRY_BYTES = CHUNK_BYTES / 8;

class EntrySlab {
  #chunk = new ArrayBuffer(CHUNK_BYTES);
  #used = 0;

  allocate(sizeBytes: number): Uint8Array {
    if (sizeBytes > MAX_SLAB_ENTRY_BYTES) return allocUninitialized(sizeBytes);
    if (this.#used + sizeBytes > CHUNK_BYTES) {
      this.#chunk = new ArrayBuffer(CHUNK_BYTES);
      this.#used = 0;
    }
    const at = this.#used;
    this.#used += sizeBytes;
    return new Uint8Array(this.#chunk, at, sizeBytes);
  }
}
