// Linearizable reads (ReadIndex, Raft dissertation §6.4). A read may be served once the leader has
// confirmed its leadership and this member has applied everything that was committed when the read
// arrived. Reads are batched: one ReadIndex request (a round) is in progress at a time, and all
// reads that arrive in the meantime share the next round.
//
//   wait() ──► wait for the next round ──► raft.readIndex(id) ──► Raft returns the read index
//          ──► wait until that index is applied ──► waiter.ready()
//
// In a single-member cluster, the leader needs no confirmation. Entries are applied as soon as they
// commit, so nearly every read is served immediately and without allocation.

import { assert } from "../../base/assert.ts";
import { formatDurationMs } from "../../base/duration-text.ts";
import { KeyedSet } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock, Random } from "../../io/io.ts";
import { type Task, waitFor } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import type { ReadState } from "../../raft/ready.ts";
import type { State } from "../../state/state.ts";
import { Errors } from "../../wire/errors.ts";
import { type RpcError, RpcFailure } from "../../wire/status.ts";
import { requestTimeoutMs } from "../options.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import { toInternalError } from "./internal-error.ts";
import { ResponseQueue } from "./response-queue.ts";

export interface ReadWaiter {
  ready(): void;
  fail(error: RpcError): void;
}

/** Makes a read wait until it can be served linearizably. `Reads` documents each property. */
export interface ReadBarrier {
  readonly isReady: boolean;
  readonly mayBeStale: boolean;
  readyOrWait(waiter: ReadWaiter): boolean;
  wait(waiter: ReadWaiter): void;
  postpone(waiter: ReadWaiter, requestBytes: number): void;
}

/**
 * Waits until this member has applied everything that the cluster had committed at the time of the
 * call, so that the task's next read is linearizable.
 *
 * @throws RpcFailure if the leader changes or does not confirm the read in time
 */
export function awaitReadBarrier(readyOrWait: ReadBarrier["readyOrWait"]): Task {
  return waitFor((resume) => {
    if (readyOrWait({ ready: resume, fail: (error) => resume(new RpcFailure(error)) })) resume();
  });
}

interface Round {
  readonly startedAtMs: number;
  readonly waiters: ReadWaiter[];
  /**
   * The IDs sent to Raft for this round. There can be several, because Raft may silently drop a
   * request, and each retry has a new ID.
   */
  readonly requestIds: Set<bigint>;
  lastSentMs: number;
}

/** Delay before a ReadIndex request is resent (etcd: readIndexRetryTime). */
const RETRY_MS = 500;

/**
 * Limits the memory of the reads that wait for a snapshot installation. They stay even if their
 * clients give up, and a slow disk can make the wait long.
 */
export const MAX_POSTPONED_BYTES: number = 32 * 1024 * 1024;
/** The memory of a waiting read, without its request. */
const WAITER_BYTES = 1024;

type ReadIndexRaft = Pick<
  Raft,
  "lead" | "isOnlyVoterAndLeader" | "commit" | "term" | "termAt" | "readIndex"
>;

export class Reads implements ReadBarrier {
  /** How many groups of reads have been served after a wait. */
  servedCount = 0;
  readonly #clock: Clock;
  readonly #log: Logger;
  readonly #raft: ReadIndexRaft;
  readonly #metrics: Pick<ServerMetrics, "readIndexesFailed" | "slowReadIndexes">;
  readonly #state: Pick<State, "readableIndex">;
  readonly #wake: () => void;
  readonly #timeoutMs: number;
  #nextRequestId: bigint;
  #nextRoundWaiters: ReadWaiter[] = [];
  #round: Round | undefined;
  /**
   * Confirmed reads whose Raft index has not been applied yet, in ascending order of that index.
   * `#awaitReadable` adds a group with Raft index 0, for reads that wait only for a partially
   * applied entry or a snapshot installation to complete.
   */
  #unapplied: { index: number; sinceMs: number; waiters: ReadWaiter[] }[] = [];
  #postponedBytes = 0;
  readonly #responses: ResponseQueue<ReadWaiter>;

  constructor(deps: {
    clock: Clock;
    random: Random;
    log: Logger;
    raft: ReadIndexRaft;
    metrics: Pick<ServerMetrics, "readIndexesFailed" | "slowReadIndexes">;
    options: { readonly electionMs: number };
    state: Pick<State, "readableIndex">;
    /** Notifies the Ready loop that Raft has work. */
    wake: () => void;
  }) {
    this.#clock = deps.clock;
    this.#log = deps.log;
    this.#raft = deps.raft;
    this.#metrics = deps.metrics;
    this.#state = deps.state;
    this.#wake = deps.wake;
    this.#timeoutMs = requestTimeoutMs(deps.options);
    this.#responses = new ResponseQueue(deps.clock);
    // An ID must not repeat, or a late response could confirm a newer read (etcd #20418). That
    // includes the IDs from before a restart, and other members' IDs, because a leader that
    // runs etcd 3.6 matches heartbeat responses by ID alone. A random start needs no clock for
    // that. Dropping one bit leaves room to count within 64 bits.
    const { buffer, byteOffset } = deps.random.fork("read index").bytes(8);
    this.#nextRequestId = new DataView(buffer, byteOffset).getBigUint64(0) >> 1n;
  }

  /** True if a linearizable read may be served right now. */
  get isReady(): boolean {
    return this.#isSoleLeader && this.#state.readableIndex >= this.#raft.commit;
  }

  /**
   * True if the local state may lag behind the cluster's and a leader is known, so that the caller
   * can use `wait` to catch up. If a permission check fails while this is true, the caller must
   * call `wait` and repeat the check.
   */
  get mayBeStale(): boolean {
    return !this.isReady && this.#raft.lead !== 0n;
  }

  /**
   * True if this member is the only voter and has committed an entry in its term. Before that, the
   * commit index may be behind acknowledged writes, because a change of the commit index alone is
   * not synced to disk and can be lost in a restart.
   */
  get #isSoleLeader(): boolean {
    const raft = this.#raft;
    return raft.isOnlyVoterAndLeader && raft.termAt(raft.commit) === raft.term;
  }

  /** When the oldest waiting reads began their current wait, or undefined if there are none. */
  get waitingSinceMs(): number | undefined {
    return this.#unapplied[0]?.sinceMs ?? this.#round?.startedAtMs;
  }

  /** Returns true if the read may be served now. Otherwise `waiter` is called later. */
  readyOrWait(waiter: ReadWaiter): boolean {
    if (this.isReady) return true;
    this.wait(waiter);
    return false;
  }

  /** Calls `waiter` when the read may be served, or with the error. */
  wait(waiter: ReadWaiter): void {
    if (this.#isSoleLeader) {
      this.#awaitApplied(this.#raft.commit, [waiter]);
      return;
    }
    this.#nextRoundWaiters.push(waiter);
    if (this.#round === undefined) this.#wake();
  }

  /**
   * Called before each Ready cycle. Starts one round for all reads that arrived since the last
   * round.
   */
  maybeStartRound(): void {
    if (this.#round === undefined) this.#startRound();
  }

  #startRound(): void {
    assert(this.#round === undefined, "a ReadIndex round started while another was in progress");
    if (this.#nextRoundWaiters.length === 0) return;
    const nowMs = this.#clock.monotonicMs();
    this.#round = {
      startedAtMs: nowMs,
      waiters: this.#nextRoundWaiters,
      requestIds: new KeyedSet(),
      lastSentMs: nowMs,
    };
    this.#nextRoundWaiters = [];
    this.#requestReadIndex(this.#round);
  }

  #requestReadIndex(round: Round): void {
    const id = this.#nextRequestId++;
    const context = new Uint8Array(8);
    new DataView(context.buffer).setBigUint64(0, id);
    round.requestIds.add(id);
    round.lastSentMs = this.#clock.monotonicMs();
    this.#raft.readIndex(context);
    this.#wake();
  }

  /** Called with the read states of Raft's Ready. */
  onReadStates(states: readonly ReadState[]): void {
    for (const state of states) {
      const round = this.#round;
      if (round === undefined || state.context.length !== 8) continue;
      const bytes = state.context;
      const id = new DataView(bytes.buffer, bytes.byteOffset, 8).getBigUint64(0);
      if (!round.requestIds.has(id)) continue;
      this.#round = undefined;
      this.#awaitApplied(state.index, round.waiters);
      this.#startRound();
    }
  }

  #awaitApplied(index: number, waiters: ReadWaiter[]): void {
    if (this.#state.readableIndex >= index) {
      this.servedCount++;
      this.#responses.add(waiters, this.#serveRead);
      return;
    }
    // The index comes from a peer, so it may be lower than an earlier one. Waiting longer is safe.
    const last = this.#unapplied.at(-1);
    const sinceMs = this.#clock.monotonicMs();
    this.#unapplied.push({ index: Math.max(index, last?.index ?? 0), sinceMs, waiters });
  }

  /** Serves the reads whose index has been applied. */
  notifyApplied(): void {
    // Count the groups first, because serving a read can postpone it again.
    for (let count = this.#unapplied.length; count > 0; count--) {
      if ((this.#unapplied[0]?.index ?? Infinity) > this.#state.readableIndex) return;
      const { index, waiters } = this.#unapplied.shift()!;
      const next = this.#unapplied[0]?.index ?? index;
      assert(index <= next, "waiting reads are not sorted by index (index, next)", index, next);
      this.servedCount++;
      this.#responses.add(waiters, this.#serveRead);
    }
  }

  readonly #serveRead = (waiter: ReadWaiter): void => {
    if (this.#state.readableIndex < 0) {
      // A large entry is applied in several steps, and `readableIndex` is -1 between them.
      this.#awaitReadable(waiter);
      return;
    }
    try {
      waiter.ready();
    } catch (error) {
      waiter.fail(toInternalError(this.#log, error));
    }
  };

  /** Postpones a read while a snapshot installation waits for readers. Fails it above the limit. */
  postpone(waiter: ReadWaiter, requestBytes: number): void {
    const sizeBytes = WAITER_BYTES + requestBytes;
    if (this.#postponedBytes + sizeBytes > MAX_POSTPONED_BYTES) {
      waiter.fail(Errors.RequestTooManyRequests);
      return;
    }
    this.#postponedBytes += sizeBytes;
    let isWaiting = true;
    const release = (): void => {
      // This can run twice, because `fail` is called if `ready` throws.
      if (isWaiting) this.#postponedBytes -= sizeBytes;
      isWaiting = false;
    };
    this.#awaitReadable({
      ready: () => {
        release();
        waiter.ready();
      },
      fail: (error) => {
        release();
        waiter.fail(error);
      },
    });
  }

  #awaitReadable(waiter: ReadWaiter): void {
    const first = this.#unapplied[0];
    if (first?.index === 0) first.waiters.push(waiter);
    else
      this.#unapplied.unshift({ index: 0, sinceMs: this.#clock.monotonicMs(), waiters: [waiter] });
  }

  #failAll(waiters: readonly ReadWaiter[], error: RpcError): void {
    this.#responses.add(waiters, (waiter) => waiter.fail(error));
  }

  leaderChanged(): void {
    const round = this.#round;
    if (round === undefined) return;
    this.#round = undefined;
    this.#metrics.readIndexesFailed.add();
    this.#failAll(round.waiters, Errors.LeaderChanged);
    this.#startRound();
  }

  onFirstCommitInTerm(): void {
    if (this.#round === undefined) return;
    this.#log.info("first commit in current term: resending ReadIndex request");
    this.#requestReadIndex(this.#round);
  }

  /** Called on every tick. Resends slow ReadIndex requests and fails reads that have timed out. */
  tick(): void {
    const round = this.#round;
    if (round === undefined) return;
    const nowMs = this.#clock.monotonicMs();
    if (nowMs - round.startedAtMs > this.#timeoutMs) {
      this.#round = undefined;
      const message =
        "timed out waiting for read index response (local node might have slow network)";
      this.#log.warn(message, { timeout: formatDurationMs(this.#timeoutMs) });
      this.#metrics.slowReadIndexes.add();
      this.#failAll(round.waiters, Errors.Timeout);
      this.#startRound();
    } else if (nowMs - round.lastSentMs >= RETRY_MS) {
      this.#log.warn("waiting for ReadIndex response took too long, retrying", {
        "sent-request-id": this.#nextRequestId - 1n,
        "retry-timeout": formatDurationMs(RETRY_MS),
      });
      this.#requestReadIndex(round);
    }
  }

  /**
   * Called on every tick while the disk is hung, so that waiting reads do not pile up. On a
   * working disk, a confirmed read waits for as long as its client does, as in etcd.
   */
  expireDuringHang(): void {
    // A queued read can time out only once it is part of a ReadIndex round. The Ready loop normally
    // starts those rounds, but it is blocked during a hang, so start one here.
    this.maybeStartRound();
    const expiredBeforeMs = this.#clock.monotonicMs() - this.#timeoutMs;
    const expired = this.#unapplied.filter(({ sinceMs }) => sinceMs < expiredBeforeMs);
    this.#unapplied = this.#unapplied.filter(({ sinceMs }) => sinceMs >= expiredBeforeMs);
    for (const { waiters } of expired) this.#failAll(waiters, Errors.Timeout);
  }

  stop(): void {
    const all = [
      ...this.#responses.drain(),
      ...this.#nextRoundWaiters,
      ...(this.#round?.waiters ?? []),
      ...this.#unapplied.flatMap((group) => group.waiters),
    ];
    this.#nextRoundWaiters = [];
    this.#round = undefined;
    this.#unapplied = [];
    for (const waiter of all) waiter.fail(Errors.Stopped);
  }
}
