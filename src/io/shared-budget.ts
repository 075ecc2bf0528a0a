// Limits the memory that a member holds on behalf of clients. This comment also gives an overview
// of all other memory limits.
//
// Three limiters apply to the whole member. They differ in what can be done when memory runs out:
//
//   SharedBudget  evicts   Memory that only a client can release: partial requests, unread
//                          responses, open streams, and requests that wait before a login.
//                          Clients cannot exhaust memory by stalling.
//   ResponseMemoryLimiter
//                 delays   Responses under construction (api/common/response-memory.ts). They
//                          finish without the client's help, so they can wait for one another.
//   MemoryAdmission
//                 rejects  Keys and leases (server/admission/memory-admission.ts), which cannot be
//                          evicted. Prevents an OOM crash loop. Before it rejects writes, it
//                          shrinks the SharedBudget.
//
// The flow control listed below keeps well-behaved clients from filling the SharedBudget, so that
// they are slowed down instead of evicted. Bytes under flow control still count against the budget.
//
//   waitForRoom    delays large responses while unsent output fills half of the budget. Meanwhile,
//                  the transport evicts the clients that have stopped reading
//   RequestMemory  limits the receive window for large requests to 64 MiB per connection
//   SendQueue      rejects new streams while a connection has 64 MiB of responses queued
//   WatchStream    stops sending while the client is not reading, then catches up from history
//
// Internal queues, such as proposals and unapplied entries, have their own limits.
// base/memory-plan.ts sizes them all.
//
// A full budget never rejects a request, because one client could then lock out all others.
// Instead, it evicts: it aborts work of the clients that filled it, which frees their memory. Each
// connection or request has an account, whose eviction score is the bytes it holds multiplied by
// the time since it last released any. Accounts are grouped by client network (an IPv4 address or
// an IPv6 /64 prefix). Eviction starts with the highest-scoring accounts of the network that has
// the highest total score. Without the grouping, a thousand connections that each hold little
// memory would escape eviction. Without the accounts, all clients behind a proxy would be evicted
// together. Scores are not totaled per user, who is unknown until a request is complete.
//
// Memory that is long-lived by design, such as an open watch stream, is recorded with
// `setLongLivedBytes` instead of `charge`. Its score does not grow with time, because the oldest
// watches would otherwise be evicted in favor of new clients.
//
// When a charge takes the budget over its limit, eviction starts at the end of the current
// event-loop iteration.

import { FairQueue } from "../base/fair-queue.ts";
import { UNSENT_OUTPUT_RATIO } from "../base/memory-plan.ts";
import type { Clock } from "./io.ts";
import { SLICE_MS } from "./job-queue.ts";

/**
 * Added to the time since an account last released memory, so that newly charged bytes have a
 * nonzero score.
 */
const BASE_AGE_MS = 1000;
/**
 * Eviction continues until usage is this fraction below the limit, so that it does not start again
 * soon. Each round of eviction has to score all accounts.
 */
const EVICTED_FRACTION = 1 / 8;

/** `setHeadroom` never lowers the limit below this fraction of the initial limit. */
const MIN_LIMIT_FRACTION = 1 / 8;
/**
 * `setHeadroom` adds this multiple of the long-lived bytes to the minimum limit, so that lowering
 * the limit does not evict watches.
 */
const LONG_LIVED_FACTOR = 4;

/** Minimum interval between `onFull` calls. */
const MIN_REPORT_INTERVAL_MS = 60_000;

export interface Evictable {
  /**
   * Aborts this client's work until at least half of its memory is freed or `untilMs` is reached.
   * Each call must free some memory. The budget calls this again if it needs more.
   */
  evict(untilMs: number): void;
}

/** The sum and the maximum of the eviction scores of a network's accounts. */
interface NetworkScore {
  sum: number;
  highest: number;
}

export class SharedBudget {
  limitBytes: number;
  usedBytes = 0;
  /** The long-lived part of `usedBytes`. */
  longLivedBytes = 0;
  /** The part of `usedBytes` that clients release by reading. */
  #unsentBytes = 0;
  /** The initial and highest value of `limitBytes`. */
  readonly maxBytes: number;
  /** The number of `evict` calls so far. */
  evictionCount = 0;
  /** Called with the highest-scoring network when eviction is needed. */
  onFull: (network: string) => void = () => {};
  #reportedAtMs = Number.NEGATIVE_INFINITY;
  readonly #clock: Pick<Clock, "monotonicMs" | "setImmediate">;
  /** Accounts with a nonzero balance. */
  readonly #accounts = new Set<MemoryAccount>();
  #isEvicting = false;
  /** The tasks of `waitForRoom`, by client network. */
  readonly #waiting = new FairQueue<() => void>();
  /** The account that holds the latest turn's output, and its unsent output before that turn. */
  #lastTurn: { readonly account: MemoryAccount; readonly unsentBytes: number } | undefined;
  #isWaking = false;
  #isInTurn = false;

  constructor(clock: Pick<Clock, "monotonicMs" | "setImmediate">, limitBytes: number) {
    this.#clock = clock;
    this.limitBytes = limitBytes;
    this.maxBytes = limitBytes;
  }

  /**
   * Sets the limit to the current usage plus `bytes`, which may be negative. The limit never
   * exceeds its initial value, and has a minimum (see `MIN_LIMIT_FRACTION` and
   * `LONG_LIVED_FACTOR`). Returns true while eviction is in progress.
   */
  setHeadroom(bytes: number): boolean {
    const minBytes = this.maxBytes * MIN_LIMIT_FRACTION + LONG_LIVED_FACTOR * this.longLivedBytes;
    const wantedBytes = Math.max(minBytes, this.usedBytes + bytes);
    this.limitBytes = Math.min(this.maxBytes, wantedBytes);
    this.#evictIfOverLimit();
    this.#wakeIfRoom();
    return this.#isEvicting;
  }

  /** True while unsent output fills its share of the budget. */
  get #isOutputFull(): boolean {
    return this.#unsentBytes > UNSENT_OUTPUT_RATIO * this.limitBytes;
  }

  /** The number of responses that wait for room. */
  get waitingCount(): number {
    return this.#waiting.size;
  }

  /** True if a response has to wait for room before it produces a large chunk. */
  get isCongested(): boolean {
    return this.#isOutputFull || this.#waiting.size > 0;
  }

  /**
   * Calls `task` when it is its turn to produce output, which it must do synchronously. Networks
   * take turns, so that a host with many stalled connections delays only its own responses.
   * Returns a function that ends the wait.
   */
  waitForRoom(network: string, task: () => void): () => void {
    this.#waiting.add(network, task);
    this.#wakeIfRoom();
    return () => void this.#waiting.delete(network, task);
  }

  /** Records a change of an account's `unsentBytes`. Only `MemoryAccount` may call this method. */
  recordUnsent(account: MemoryAccount, bytes: number): void {
    this.#unsentBytes += bytes;
    if (this.#isInTurn && bytes > 0)
      this.#lastTurn ??= { account, unsentBytes: account.unsentBytes - bytes };
    this.#wakeIfRoom();
  }

  /**
   * Output that does not wait, such as watch events, can keep the share full. One response at a
   * time therefore proceeds anyway, once the output of the previous turn has been read.
   */
  get #canStartTurn(): boolean {
    if (this.#waiting.size === 0) return false;
    const last = this.#lastTurn;
    return (
      !this.#isOutputFull || last === undefined || last.account.unsentBytes <= last.unsentBytes
    );
  }

  #wakeIfRoom(): void {
    if (this.#isWaking || !this.#canStartTurn) return;
    this.#isWaking = true;
    this.#clock.setImmediate(() => {
      const untilMs = this.#clock.monotonicMs() + SLICE_MS;
      while (this.#canStartTurn && this.#clock.monotonicMs() < untilMs) {
        this.#lastTurn = undefined;
        this.#isInTurn = true;
        this.#waiting.popOldest()!();
        this.#isInTurn = false;
      }
      this.#isWaking = false;
      this.#wakeIfRoom();
    });
  }

  /** Opens the account of one connection or request from `network` (see `clientNetworkOf`). */
  open(network: string, owner: Evictable): MemoryAccount {
    return new MemoryAccount(this, network, owner);
  }

  /** Records a change of an account's balance. Only `MemoryAccount` may call this method. */
  recordChange(account: MemoryAccount, bytes: number): void {
    this.usedBytes += bytes;
    if (account.chargedBytes + account.longLivedBytes === 0) this.#accounts.delete(account);
    // Restart the account's age when it releases memory, or when it held nothing before.
    if (bytes < 0 || account.chargedBytes === bytes)
      account.lastReleaseMs = this.#clock.monotonicMs();
    if (bytes < 0) return;
    this.#accounts.add(account);
    this.#evictIfOverLimit();
  }

  #evictIfOverLimit(): void {
    if (this.usedBytes <= this.limitBytes || this.#isEvicting) return;
    this.#isEvicting = true;
    this.#clock.setImmediate(this.#evict);
  }

  /**
   * Evicts for up to `SLICE_MS` per event-loop iteration. It is not scheduled through the queues
   * for long jobs (job-queue.ts), because they may hold thousands of requests that will allocate
   * more memory.
   */
  readonly #evict = (): void => {
    const targetBytes = this.limitBytes * (1 - EVICTED_FRACTION);
    const nowMs = this.#clock.monotonicMs();
    const untilMs = nowMs + SLICE_MS;
    const scores = new Map<string, NetworkScore>();
    let highestSum = 0;
    let worstNetwork = "";
    for (const account of this.#accounts) {
      const score = account.evictionScoreAt(nowMs);
      let networkScore = scores.get(account.network);
      if (networkScore === undefined)
        scores.set(account.network, (networkScore = { sum: 0, highest: 0 }));
      networkScore.sum += score;
      networkScore.highest = Math.max(networkScore.highest, score);
      if (networkScore.sum > highestSum) worstNetwork = account.network;
      highestSum = Math.max(highestSum, networkScore.sum);
    }
    if (nowMs - this.#reportedAtMs >= MIN_REPORT_INTERVAL_MS) {
      this.#reportedAtMs = nowMs;
      this.onFull(worstNetwork);
    }
    // Evict many accounts in one pass: in each network with at least half the top total score,
    // every account with at least half the top score of that network. One account per pass would be
    // too slow, because an attacker may have thousands of identical connections.
    for (const account of this.#accounts) {
      const { sum, highest } = scores.get(account.network)!;
      if (sum * 2 < highestSum || account.evictionScoreAt(nowMs) * 2 < highest) continue;
      this.evictionCount++;
      account.owner.evict(untilMs);
      if (this.usedBytes <= targetBytes || this.#clock.monotonicMs() >= untilMs) break;
    }
    if (this.usedBytes > targetBytes) this.#clock.setImmediate(this.#evict);
    else this.#isEvicting = false;
  };
}

/** The memory charged to one connection or request. */
export class MemoryAccount {
  /** The memory recorded with `charge`. It does not include `longLivedBytes`. */
  chargedBytes = 0;
  /** See `setLongLivedBytes`. */
  longLivedBytes = 0;
  /** The part of `chargedBytes` that was recorded with `countUnsent`. */
  unsentBytes = 0;
  /** When the account last released memory. */
  lastReleaseMs = 0;
  readonly network: string;
  readonly owner: Evictable;
  readonly budget: SharedBudget;
  #isClosed = false;

  constructor(budget: SharedBudget, network: string, owner: Evictable) {
    this.budget = budget;
    this.network = network;
    this.owner = owner;
  }

  /** Charges `bytes` to the account. A negative value releases memory. */
  charge(bytes: number): void {
    if (bytes === 0 || this.#isClosed) return;
    this.chargedBytes += bytes;
    this.budget.recordChange(this, bytes);
  }

  /** Records that `bytes` of a charge are output, which the client releases by reading it. */
  countUnsent(bytes: number): void {
    if (bytes === 0 || this.#isClosed) return;
    this.unsentBytes += bytes;
    this.budget.recordUnsent(this, bytes);
  }

  /** Sets the total of the account's long-lived memory, whose score does not grow with time. */
  setLongLivedBytes(bytes: number): void {
    const change = bytes - this.longLivedBytes;
    if (change === 0 || this.#isClosed) return;
    this.longLivedBytes = bytes;
    this.budget.longLivedBytes += change;
    this.budget.recordChange(this, change);
  }

  /** Releases all memory. Later charges are ignored. */
  close(): void {
    this.charge(-this.chargedBytes);
    this.countUnsent(-this.unsentBytes);
    this.setLongLivedBytes(0);
    this.#isClosed = true;
  }

  evictionScoreAt(nowMs: number): number {
    return (
      this.chargedBytes * (BASE_AGE_MS + nowMs - this.lastReleaseMs) +
      this.longLivedBytes * BASE_AGE_MS
    );
  }
}
