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

import { assert } from "../../base/assert.ts";
import { CONTROL_PREFIX } from "../../base/control-prefix.ts";
import { STEP_US, type Steps } from "../../base/job.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock } from "../../io/io.ts";
import { Column } from "../../state/accounting/prefix-tree.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import type { ApplyOutcome } from "../../state/outcome.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { PutView, viewPut } from "../../wire/kv-requests.ts";
import { CallerError, Code, type RpcError } from "../../wire/status.ts";
import { OpField, TxnCursor } from "../../wire/txn-cursor.ts";
import type { Waiter } from "../replication/proposals.ts";
import { LONG_WINDOW_MS, recentGrowthPerMs } from "../usage/growth.ts";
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
    const before = new Map(this.#states.map((state) => [state.prefix, state]));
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

// Tracks how much of its quota a prefix uses. Keys are counted in the key index. Bytes come from
// the space accounting, a tree of per-prefix counters (state/accounting). Puts that have been
// proposed but not yet applied count too.

/**
 * How long to cache a prefix's size. This member's puts are added to the cached value meanwhile.
 */
const SIZE_CACHE_MS = 100;
/**
 * Extra cache time per key for a prefix that must be scanned because the space accounting does not
 * track it.
 */
const SIZE_CACHE_MS_PER_KEY = 0.02;
/** Bytes of a record besides its key and value: revision, tags, lengths. */
const RECORD_BYTES = 40;

/** The interval between the usage samples from which the growth rate is estimated. */
const SAMPLE_INTERVAL_MS: number = 2 * 60_000;
const MAX_SAMPLES: number = LONG_WINDOW_MS / SAMPLE_INTERVAL_MS;

interface UsageSample {
  readonly atMs: number;
  readonly bytes: number;
  readonly keys: number;
}

/** The puts of one key that are proposed and not applied yet. */
interface PendingPut {
  count: number;
  /** The growth in size caused by the largest of these puts. */
  addedBytes: number;
  readonly isNewKey: boolean;
}

export class PrefixUsageTracker {
  readonly #mvcc: Mvcc;
  readonly #prefix: string;
  readonly #end: string | undefined;
  readonly #clock: Clock;
  readonly #pending = new Map<string, PendingPut>();
  #pendingBytes = 0;
  #pendingKeys = 0;
  /** The prefix's size at the last measurement, plus what this member has added since. */
  #cachedBytes = 0;
  #cacheExpiresMs = Number.NEGATIVE_INFINITY;
  #isScanning = false;
  readonly #samples: UsageSample[] = [];

  constructor(mvcc: Mvcc, prefix: string, clock: Clock) {
    this.#mvcc = mvcc;
    this.#prefix = prefix;
    this.#end = rangeEndOfPrefix(prefix);
    this.#clock = clock;
  }

  /** The number of keys with puts that are proposed and have no result yet. */
  get pendingCount(): number {
    return this.#pending.size;
  }

  keys(): number {
    return this.#mvcc.index.countLive(this.#prefix, this.#end);
  }

  /**
   * Returns the prefix's size. If the space accounting does not track the prefix, starts a scan and
   * returns the result of the previous scan, initially 0.
   */
  bytes(): number {
    const known = this.#exactBytes();
    if (known !== undefined) return known;
    if (!this.#isScanning) this.#scan();
    return this.#cachedBytes;
  }

  /** Returns the sustained growth per millisecond, given the current value of the measure. */
  growthPerMs(measure: "bytes" | "keys", value: number): number {
    const readings = this.#samples.map((sample) => ({ atMs: sample.atMs, value: sample[measure] }));
    return recentGrowthPerMs([...readings, { atMs: this.#clock.monotonicMs(), value }]);
  }

  /** Records a usage sample if one is due. Call it periodically. */
  sampleUsage(): void {
    const atMs = this.#clock.monotonicMs();
    const last = this.#samples.at(-1);
    if (this.#isScanning || (last !== undefined && atMs - last.atMs < SAMPLE_INTERVAL_MS)) return;
    this.#samples.push({ atMs, bytes: this.bytes(), keys: this.keys() });
    if (this.#samples.length > MAX_SAMPLES) this.#samples.shift();
  }

  /**
   * Reserves quota for a put until `release`. Returns a description of the exceeded limit, or null
   * if there is none.
   */
  reserve({ maxBytes, maxKeys }: PrefixQuota, key: string, valueBytes: number): string | null {
    const sizeBytes = this.#sizeOf(key);
    let pending = this.#pending.get(key);
    if (pending === undefined) {
      pending = { count: 0, addedBytes: 0, isNewKey: sizeBytes === 0 };
      this.#pending.set(key, pending);
      if (pending.isNewKey) this.#pendingKeys++;
    }
    pending.count++;
    const addedBytes = key.length + valueBytes + RECORD_BYTES - sizeBytes;
    if (addedBytes > pending.addedBytes) {
      this.#pendingBytes += addedBytes - pending.addedBytes;
      pending.addedBytes = addedBytes;
    }
    if (maxBytes !== Number.POSITIVE_INFINITY && addedBytes > 0 && this.#exceeds(maxBytes)) {
      return `${this.#cachedBytes} of ${maxBytes} bytes are in use, and the write does not fit`;
    }
    if (sizeBytes > 0 || maxKeys === Number.POSITIVE_INFINITY) return null;
    const keys = this.keys();
    return keys + this.#pendingKeys > maxKeys ? `${keys} of ${maxKeys} keys` : null;
  }

  /** Releases one reservation. If `isApplied`, adds the put's growth to the cached size. */
  release(key: string, isApplied: boolean): void {
    const pending = this.#pending.get(key);
    assert(pending !== undefined, "released a put that has no quota reservation", this.#prefix);
    if (isApplied) this.#cachedBytes += pending.addedBytes;
    if (--pending.count > 0) return;
    this.#pending.delete(key);
    this.#pendingBytes -= pending.addedBytes;
    if (pending.isNewKey) this.#pendingKeys--;
    assert(
      this.#pending.size > 0 || (this.#pendingBytes === 0 && this.#pendingKeys === 0),
      "quota is still reserved after the last put was released",
      this.#pendingBytes,
      this.#pendingKeys,
    );
  }

  #exceeds(maxBytes: number): boolean {
    const isExceeded = (): boolean => this.#cachedBytes + this.#pendingBytes > maxBytes;
    const nowMs = this.#clock.monotonicMs();
    const isCacheExpired = nowMs >= this.#cacheExpiresMs;
    if (!isCacheExpired && !isExceeded()) return false;
    const known = this.#exactBytes();
    if (known !== undefined) {
      this.#cachedBytes = known;
      this.#cacheExpiresMs = nowMs + SIZE_CACHE_MS;
    } else if (isCacheExpired) {
      this.#cacheExpiresMs = nowMs + SIZE_CACHE_MS + SIZE_CACHE_MS_PER_KEY * this.keys();
      // Starts a scan, which updates `#cachedBytes` when it finishes.
      this.bytes();
    }
    return isExceeded();
  }

  /** Returns undefined if the space accounting has no node for the prefix. */
  #exactBytes(): number | undefined {
    return this.#mvcc.spaceUsage.tree.sumUnder(this.#prefix, [Column.LiveBytes]);
  }

  /** Returns the size of the key's newest record; 0 if the key does not exist. */
  #sizeOf(key: string): number {
    const slot = this.#mvcc.index.findLatin1(key);
    return slot < 0 ? 0 : this.#mvcc.spaceUsage.sizeOf(slot);
  }

  #scan(): void {
    this.#isScanning = true;
    const scan = sumPrefixBytes(this.#mvcc, this.#prefix);
    const purpose = { operation: "prefix size scan", peer: null };
    this.#clock.jobs.internal.runSteps(scan, purpose, (bytes) => {
      this.#isScanning = false;
      this.#cachedBytes = bytes;
    });
  }
}

// Incrementally sums the record sizes under a prefix that has no node in the space accounting. That
// happens if the accounting tree merged the prefix's counters into its parent's node before the
// prefix had a quota.

const KEYS_PER_STEP = 2000;
/**
 * A buffer for slots (the numeric IDs of keys in the key index). It is used only within one step,
 * so all scans share it.
 */
const slots = new Uint32Array(KEYS_PER_STEP);

function* sumPrefixBytes(mvcc: Mvcc, prefix: string): Steps<number> {
  const end = rangeEndOfPrefix(prefix);
  let from = prefix;
  let bytes = 0;
  for (;;) {
    // Read these fields again in each step, because installing a snapshot replaces them.
    const { index, spaceUsage } = mvcc;
    const count = index.collectLive(from, end, slots, KEYS_PER_STEP);
    for (let at = 0; at < count; at++) bytes += spaceUsage.sizeOf(slots[at]!);
    if (count < KEYS_PER_STEP) return bytes;
    from = `${index.keyOf(slots[count - 1]!)}\0`;
    yield STEP_US;
  }
}

/**
 * Returns the first key after all keys with `prefix`, or undefined if there is none. Keys are
 * Latin-1 strings.
 */
function rangeEndOfPrefix(prefix: string): string | undefined {
  for (let at = prefix.length - 1; at >= 0; at--) {
    const code = prefix.charCodeAt(at);
    if (code < 0xff) return prefix.slice(0, at) + String.fromCharCode(code + 1);
  }
  return undefined;
}
