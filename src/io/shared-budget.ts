// The budget for memory that clients make a member hold, and an overview of all memory limits.
//
// Three limiters apply to the whole member. They differ in what can be done when memory runs out:
//
//   SharedBudget  evicts   Memory that only a client can release: partial requests, unread
//                          responses, open streams. Clients cannot exhaust memory by stalling.
//   ResponseMemoryLimiter
//                 delays   Responses under construction (api/common/response-memory.ts). They
//                          finish without the client, so they are serialized rather than failed.
//   MemoryRoom    rejects  Keys and leases (server/admission/memory-room.ts), which cannot be
//                          evicted. Prevents an OOM crash loop. It shrinks this budget first.
//
// Flow control keeps well-behaved clients from filling this budget, so that they are slowed down
// instead of evicted. It makes no guarantee of its own, because the same bytes are charged here:
//
//   RequestMemory      grants receive window to 64 MiB of large requests per connection at a time
//   SendQueue          refuses new streams while a connection has 64 MiB of responses queued
//   ResponseScheduler  builds less of each streamed response ahead once 32 MiB are unsent
//   WatchStream        stops sending to a stream that is not read; it catches up from history
//
// Internal queues, such as proposals and unapplied entries, have fixed limits (`fitMemory`).
//
// A full budget never rejects, because one client could then lock out all others. It evicts from
// the clients that filled it. An account's eviction score is the bytes it holds times the time
// since it last released any. Eviction starts with the network that has the highest total score,
// and within it with the highest-scoring accounts. Memory that is long-lived by design, such as an
// open watch stream, is recorded with `setLongLived` instead of `charge`. Its score does not grow
// with time, because the oldest watches would otherwise be evicted in favor of new clients.
//
//   charge ─► over the limit? ─► (end of the iteration) ─► evict() on the highest scores

import type { Clock } from "./io.ts";
import { SLICE_MS } from "./job-queue.ts";

/** Added to an account's idle time, so that freshly charged bytes have a nonzero score. */
const LEAST_MS = 1000;
/** Eviction frees this fraction of the limit (hysteresis), so that scoring all accounts is rare. */
const FREED_SHARE = 1 / 8;

/** The fraction of the maximum limit that `setHeadroom` always leaves to clients. */
const LEAST_SHARE = 1 / 8;
/** The limit stays above this multiple of the long-lived bytes, so that watches are not evicted. */
const KEPT_TIMES = 4;

/** Minimum interval between `onFull` calls. */
const REPORT_MS = 60_000;

export interface Holder {
  /**
   * Aborts this client's work until at least half of its memory is freed or `untilMs` is reached.
   * Each call must free something. It is called again if more is needed.
   */
  giveUp(untilMs: number): void;
}

/** The sum and the maximum of the eviction scores of a network's accounts. */
interface Debt {
  sum: number;
  highest: number;
}

export class SharedBudget {
  limitBytes: number;
  usedBytes = 0;
  /** The long-lived part of `usedBytes`. */
  keptBytes = 0;
  readonly #mostBytes: number;
  /** The number of `evict` calls so far. */
  takenBackCount = 0;
  /** Called with the highest-scoring network when eviction is needed. */
  onFull: (network: string) => void = () => {};
  #reportedMs = Number.NEGATIVE_INFINITY;
  readonly #clock: Pick<Clock, "monotonicMs" | "endOfTurn">;
  /** Accounts with a nonzero balance. */
  readonly #accounts = new Set<Account>();
  #isTakingBack = false;

  constructor(clock: Pick<Clock, "monotonicMs" | "endOfTurn">, limitBytes: number) {
    this.#clock = clock;
    this.limitBytes = limitBytes;
    this.#mostBytes = limitBytes;
  }

  /**
   * Sets the limit to the current usage plus `bytes`, which may be negative, clamped to the allowed
   * range. Returns true while eviction is in progress.
   */
  leave(bytes: number): boolean {
    const leastBytes = this.#mostBytes * LEAST_SHARE + KEPT_TIMES * this.keptBytes;
    const wantedBytes = Math.max(leastBytes, this.usedBytes + bytes);
    this.limitBytes = Math.min(this.#mostBytes, wantedBytes);
    this.#check();
    return this.#isTakingBack;
  }

  /** Opens the account of one connection or request from `network` (see `networkOf`). */
  open(network: string, holder: Holder): Account {
    return new Account(this, network, holder);
  }

  /** Internal to `MemoryAccount`. */
  change(account: Account, bytes: number): void {
    this.usedBytes += bytes;
    if (account.heldBytes + account.keptBytes === 0) this.#accounts.delete(account);
    // Releasing memory counts as progress, and so does an account's first charge.
    if (bytes < 0 || account.heldBytes === bytes) account.progressMs = this.#clock.monotonicMs();
    if (bytes < 0) return;
    this.#accounts.add(account);
    this.#check();
  }

  #check(): void {
    if (this.usedBytes <= this.limitBytes || this.#isTakingBack) return;
    this.#isTakingBack = true;
    this.#clock.endOfTurn(this.#takeBack);
  }

  /**
   * Runs for one slice per event-loop iteration. It bypasses the job queues, because they may hold
   * thousands of requests that will allocate more memory.
   */
  readonly #takeBack = (): void => {
    const enoughBytes = this.limitBytes * (1 - FREED_SHARE);
    const nowMs = this.#clock.monotonicMs();
    const untilMs = nowMs + SLICE_MS;
    const debts = new Map<string, Debt>();
    let highestSum = 0;
    let worst = "";
    for (const account of this.#accounts) {
      const bill = account.billAt(nowMs);
      let debt = debts.get(account.network);
      if (debt === undefined) debts.set(account.network, (debt = { sum: 0, highest: 0 }));
      debt.sum += bill;
      debt.highest = Math.max(debt.highest, bill);
      if (debt.sum > highestSum) worst = account.network;
      highestSum = Math.max(highestSum, debt.sum);
    }
    if (nowMs - this.#reportedMs >= REPORT_MS) {
      this.#reportedMs = nowMs;
      this.onFull(worst);
    }
    // Evict every account with at least half the top score in one pass, because an attacker may
    // have thousands of identical connections.
    for (const account of this.#accounts) {
      const { sum, highest } = debts.get(account.network)!;
      if (sum * 2 < highestSum || account.billAt(nowMs) * 2 < highest) continue;
      this.takenBackCount++;
      account.holder.giveUp(untilMs);
      if (this.usedBytes <= enoughBytes || this.#clock.monotonicMs() >= untilMs) break;
    }
    if (this.usedBytes > enoughBytes) this.#clock.endOfTurn(this.#takeBack);
    else this.#isTakingBack = false;
  };
}

/** The memory charged to one connection or request. */
export class Account {
  heldBytes = 0;
  /** See `setLongLived`. */
  keptBytes = 0;
  /** When the account last released memory. */
  progressMs = 0;
  readonly network: string;
  readonly holder: Holder;
  readonly #budget: SharedBudget;
  #isClosed = false;

  constructor(budget: SharedBudget, network: string, holder: Holder) {
    this.#budget = budget;
    this.network = network;
    this.holder = holder;
  }

  /** Charges `bytes` to the account. A negative value releases memory. */
  charge(bytes: number): void {
    if (bytes === 0 || this.#isClosed) return;
    this.heldBytes += bytes;
    this.#budget.change(this, bytes);
  }

  /** Sets the total of the account's long-lived memory, whose score does not grow with time. */
  keep(bytes: number): void {
    const change = bytes - this.keptBytes;
    if (change === 0 || this.#isClosed) return;
    this.keptBytes = bytes;
    this.#budget.keptBytes += change;
    this.#budget.change(this, change);
  }

  /** Releases all memory. Later charges are ignored. */
  close(): void {
    this.charge(-this.heldBytes);
    this.keep(0);
    this.#isClosed = true;
  }

  billAt(nowMs: number): number {
    return this.heldBytes * (LEAST_MS + nowMs - this.progressMs) + this.keptBytes * LEAST_MS;
  }
}
