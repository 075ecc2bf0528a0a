// Limits the number of keys under a prefix and the size of their current values. The quotas are
// themselves keys (quota-keys.ts), so they are replicated to all members.
//
// Like the backend quota, they are checked before a request is proposed, never at apply time. If we
// rejected an entry at apply time, etcd would still apply it, either as a member of the same
// cluster or when it replays our WAL later, and the stores would diverge. A prefix can therefore
// exceed its quota through requests that several members admit concurrently, and through writes
// sent to an etcd member.
//
//   check permissions ─► reserve the puts ─► propose ─► result ─► release the reservation
//
// Old revisions do not count toward a quota, because the clients that write them cannot control
// when they are compacted.

import { CONTROL_PREFIX } from "../../base/control-prefix.ts";
import type { Steps } from "../../base/job.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { ApplyOutcome } from "../../state/outcome.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { PutView, viewPut } from "../../wire/kv-requests.ts";
import { CallerError, Code, type RpcError } from "../../wire/status.ts";
import { OpField, TxnCursor } from "../../wire/txn-cursor.ts";
import type { Waiter } from "../replication/proposals.ts";
import { PrefixUsageTracker } from "./prefix-usage-tracker.ts";
import { MAX_QUOTAS, type PrefixQuota, parseQuota, QUOTA_KEY_PREFIX } from "./quota-keys.ts";
import { type Setting, SettingKeys } from "./setting-keys.ts";

/**
 * Maximum number of quotas to list. It exceeds `MAX_QUOTAS`, so that the excess quotas are listed
 * with the reason why they are ignored.
 */
const MAX_QUOTAS_LISTED: number = 2 * MAX_QUOTAS;
/** The cost of releasing one reserved put, with a margin. */
const RELEASE_COST_US = 1;

const putView = new PutView();

interface QuotaState {
  readonly prefix: string;
  /** The limits as written in the quota's key. */
  readonly limits: string;
  /** The quota, or the reason why it is not enforced. */
  readonly quota: PrefixQuota | Error;
  readonly tracker: PrefixUsageTracker;
}

interface ReservedPut {
  readonly tracker: PrefixUsageTracker;
  readonly key: string;
}

export class PrefixQuotas {
  readonly #mvcc: Mvcc;
  readonly #log: Logger;
  readonly #clock: Clock;
  #states: QuotaState[] = [];
  readonly #settingKeys: SettingKeys;

  constructor(mvcc: Mvcc, log: Logger, clock: Clock) {
    this.#clock = clock;
    this.#mvcc = mvcc;
    this.#log = log;
    this.#settingKeys = new SettingKeys(mvcc, QUOTA_KEY_PREFIX, MAX_QUOTAS_LISTED);
  }

  get states(): readonly QuotaState[] {
    return this.#states;
  }

  /** Reloads the quotas if they have changed. */
  refresh(): void {
    const settings = this.#settingKeys.readIfChanged();
    if (settings !== undefined) this.#load(settings);
  }

  /** True if there are no quotas to enforce. */
  get isEmpty(): boolean {
    return this.#states.length === 0;
  }

  /** Samples the usage of every quota, so that the health report can forecast when it is full. */
  sampleUsage(): void {
    for (const { quota, tracker } of this.states)
      if (!(quota instanceof Error)) tracker.sampleUsage();
  }

  /**
   * Reserves quota for an authorized request. The returned reservation wraps `waiter`. Unless it
   * has a `rejection`, the caller must propose the request and pass the reservation as the waiter.
   */
  reserveFor(
    field: number,
    bytes: Uint8Array,
    start: number,
    end: number,
    waiter: Waiter,
  ): QuotaReservation {
    const reservation = new QuotaReservation(this.#states, this.#clock, waiter);
    reservation.reservePuts(field, bytes, start, end);
    return reservation;
  }

  #load(settings: readonly Setting[]): void {
    const before = new KeyedMap(this.#states.map((state) => [state.prefix, state]));
    this.#states = [];
    for (const { name, value } of settings) this.#add(name, value, before.get(name));
    const enforced = this.#states.filter(({ quota }) => !(quota instanceof Error));
    // Keep the space accounting from merging these prefixes' counters into their parents'.
    this.#mvcc.spaceUsage.setProtectedPrefixes(enforced.map(({ prefix }) => prefix));
    // Start measuring now, because scanning a large prefix takes several event-loop iterations.
    for (const { tracker } of enforced) tracker.bytes();
  }

  #add(prefix: string, limits: string, before: QuotaState | undefined): void {
    const isTooMany = this.#states.length >= MAX_QUOTAS;
    const quota = isTooMany
      ? new Error(`there are more than ${MAX_QUOTAS} quotas`)
      : parseQuota(prefix, limits);
    const tracker = before?.tracker ?? new PrefixUsageTracker(this.#mvcc, prefix, this.#clock);
    this.#states.push({ prefix, limits, quota, tracker });
    const wasEnforced = !(before?.quota instanceof Error);
    const isEnforced = !(quota instanceof Error);
    if (before?.limits === limits && wasEnforced === isEnforced) return;
    const fields = { prefix: Buffer.from(latin1Bytes(prefix)).toString(), limits };
    if (isEnforced) this.#log.info("prefix quota is enforced", fields);
    else this.#log.warn("prefix quota is not enforced", { ...fields, problem: quota.message });
  }
}

/**
 * Reserves quota for the puts of one request until the request succeeds or fails. Both branches of
 * a transaction count, because the branch is not chosen until apply.
 */
export class QuotaReservation implements Waiter {
  /** Why the request cannot be proposed, or null. */
  rejection: RpcError | null = null;
  readonly #states: readonly QuotaState[];
  readonly #clock: Clock;
  readonly #waiter: Waiter;
  #reservedPuts: ReservedPut[] = [];

  constructor(states: readonly QuotaState[], clock: Clock, waiter: Waiter) {
    this.#states = states;
    this.#clock = clock;
    this.#waiter = waiter;
  }

  /** Reserves quota for every put in the request. If a quota is exceeded, sets `rejection`. */
  reservePuts(field: number, bytes: Uint8Array, start: number, end: number): void {
    if (field === RequestField.Put) this.#reservePut(bytes, start, end);
    else if (field === RequestField.Txn) {
      const txn = new TxnCursor(bytes, start, end);
      while (txn.nextLeaf()) {
        if (txn.field === OpField.Put && !this.#reservePut(bytes, txn.start, txn.end)) break;
      }
    }
    if (this.rejection !== null) this.cancel();
  }

  /** Releases the reservation of a request that is not proposed. */
  cancel(): void {
    this.#release(/* isApplied */ false);
  }

  get proposedAtMs(): number {
    return this.#waiter.proposedAtMs!;
  }

  set proposedAtMs(proposedAtMs: number) {
    this.#waiter.proposedAtMs = proposedAtMs;
  }

  settle(outcome: ApplyOutcome): void {
    this.#release(outcome.error === null);
    this.#waiter.settle(outcome);
  }

  fail(error: RpcError): void {
    this.#release(/* isApplied */ false);
    this.#waiter.fail(error);
  }

  /** Reserves quota for one put. Returns false if it would exceed a quota. */
  #reservePut(bytes: Uint8Array, start: number, end: number): boolean {
    viewPut(bytes, start, end, putView);
    const key = latin1(bytes, putView.keyStart, putView.keyEnd);
    if (key.startsWith(CONTROL_PREFIX)) return true;
    for (const { quota, tracker } of this.#states) {
      if (quota instanceof Error || !key.startsWith(quota.prefix)) continue;
      this.#reservedPuts.push({ tracker, key });
      const exceeded = tracker.reserve(quota, key, putView.valueEnd - putView.valueStart);
      if (exceeded === null) continue;
      const prefix = JSON.stringify(quota.prefix);
      const message = `etcdserver: quota of prefix ${prefix} exceeded: ${exceeded}`;
      this.rejection = new CallerError(Code.ResourceExhausted, message);
      return false;
    }
    return true;
  }

  /**
   * Releases the reserved puts over several event-loop iterations, because a transaction can have
   * 10,000 puts, each under several quotas.
   */
  #release(isApplied: boolean): void {
    const reservedPuts = this.#reservedPuts;
    this.#reservedPuts = [];
    const label = { operation: "prefix quota release", peer: null };
    this.#clock.jobs.internal.runSteps(releasePuts(reservedPuts, isApplied), label, () => {});
  }
}

function* releasePuts(puts: readonly ReservedPut[], isApplied: boolean): Steps {
  for (const { tracker, key } of puts) {
    tracker.release(key, isApplied);
    yield RELEASE_COST_US;
  }
}
