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
// the clients that filled it. An account's eviction score (`billAt`) is the bytes it holds times
// the time since it last released any. Eviction starts with the network that has the highest total
// score, and within it with the highest-scoring accounts. Memory that is long-lived by design, such
// as an open watch stream, is recorded with `keep` instead of `charge`. Its score does not grow
// with time, because the oldest watches would otherwise be evicted in favor of new clients.
//
//   charge ─► over the limit? ─► (end of the iteration) ─► giveUp() on the highest scores

import type { Clock } from "./io.ts";
import { SLICE_MS } from "./job-queue.ts";

/** Added to the time without progress: how much is held counts from the first moment on. */
const LEAST_MS = 1000;
/**
 * Once the budget is exceeded, this part of it is freed, so that the search for the highest bills
 * happens rarely.
 */
const FREED_SHARE = 1 / 8;

/** The part of the limit that callers always have. */
const LEAST_SHARE = 1 / 8;
/** The limit is never less than so many times what is kept, or those who keep it would pay, too. */
const KEPT_TIMES = 4;

/** The operator learns of it at most this often. */
const REPORT_MS = 60_000;

export interface Holder {
  /**
   * Ends work of this caller, until it holds at most half as much or the clock says `untilMs`.
   * Called again if that was not enough. It must free something each time.
   */
  giveUp(untilMs: number): void;
}

/** The sum of the bills of a network, and the highest of them. */
interface Debt {
  sum: number;
  highest: number;
}

export class SharedBudget {
  limitBytes: number;
  usedBytes = 0;
  /** The part of `usedBytes` that is kept. */
  keptBytes = 0;
  readonly #mostBytes: number;
  /** How often a holder had to give something up. */
  takenBackCount = 0;
  /** Called with the network that must give something up. */
  onFull: (network: string) => void = () => {};
  #reportedMs = Number.NEGATIVE_INFINITY;
  readonly #clock: Pick<Clock, "monotonicMs" | "endOfTurn">;
  /** Accounts that hold something. */
  readonly #accounts = new Set<Account>();
  #isTakingBack = false;

  constructor(clock: Pick<Clock, "monotonicMs" | "endOfTurn">, limitBytes: number) {
    this.#clock = clock;
    this.limitBytes = limitBytes;
    this.#mostBytes = limitBytes;
  }

  /**
   * Lets callers hold `bytes` more than now, or less, within the limits. Returns true if they are
   * giving something back.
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

  /** Only for accounts. */
  change(account: Account, bytes: number): void {
    this.usedBytes += bytes;
    if (account.heldBytes + account.keptBytes === 0) this.#accounts.delete(account);
    // Progress: something was given back, or there was nothing before.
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
   * Takes one slice of each turn, beside the queues of other long work (job-queue.ts): these may
   * have thousands of requests whose responses need memory, too.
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
    // Those that owe at least half as much as the first pay in the same round: an attacker may have
    // thousands of equal connections.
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

/** What one connection or request holds. */
export class Account {
  heldBytes = 0;
  /** See `keep`. */
  keptBytes = 0;
  /** When it last gave something back. */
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

  /** Records that the caller holds `bytes` more, or less. */
  charge(bytes: number): void {
    if (bytes === 0 || this.#isClosed) return;
    this.heldBytes += bytes;
    this.#budget.change(this, bytes);
  }

  /** Records that the caller needs `bytes` in all for as long as it likes. */
  keep(bytes: number): void {
    const change = bytes - this.keptBytes;
    if (change === 0 || this.#isClosed) return;
    this.keptBytes = bytes;
    this.#budget.keptBytes += change;
    this.#budget.change(this, change);
  }

  /** Gives everything back for good. */
  close(): void {
    this.charge(-this.heldBytes);
    this.keep(0);
    this.#isClosed = true;
  }

  billAt(nowMs: number): number {
    return this.heldBytes * (LEAST_MS + nowMs - this.progressMs) + this.keptBytes * LEAST_MS;
  }
}
