// Tracks how much of its quota a prefix uses. Keys are counted in the key index. Bytes come from
// the space accounting, a tree of per-prefix counters (state/accounting). Puts that have been
// proposed but not yet applied count too.

import { assert } from "../../base/assert.ts";
import { CONTROL_PREFIX } from "../../base/control-prefix.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { Clock } from "../../io/io.ts";
import { Column } from "../../state/accounting/prefix-tree.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import { LONG_WINDOW_MS, recentGrowthPerMs } from "../growth.ts";
import { rangeEndOfPrefix, sumPrefixBytes } from "./prefix-scan.ts";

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
export const RECORD_BYTES = 40;

/** The interval between the usage samples from which the growth rate is estimated. */
const SAMPLE_INTERVAL_MS: number = 2 * 60_000;
const MAX_SAMPLES: number = LONG_WINDOW_MS / SAMPLE_INTERVAL_MS;

export interface Usage {
  keys: number;
  bytes: number;
}

interface UsageSample extends Readonly<Usage> {
  readonly atMs: number;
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
  readonly prefix: string;
  readonly #end: string | undefined;
  readonly #clock: Clock;
  readonly #pending = new KeyedMap<string, PendingPut>();
  readonly #pledges = new KeyedMap<string, number>();
  #pendingBytes = 0;
  #pendingKeys = 0;
  /** The prefix's size at the last measurement, plus what this member has added since. */
  #cachedBytes = 0;
  #cacheExpiresMs = Number.NEGATIVE_INFINITY;
  #isScanning = false;
  readonly #samples: UsageSample[] = [];

  constructor(mvcc: Mvcc, prefix: string, clock: Clock) {
    this.#mvcc = mvcc;
    this.prefix = prefix;
    this.#end = rangeEndOfPrefix(prefix);
    this.#clock = clock;
  }

  /** The number of keys that are reserved or pledged by requests without a result. */
  get pendingCount(): number {
    return this.#pending.size + this.#pledges.size;
  }

  keys(): number {
    return this.#mvcc.index.countLive(this.prefix, this.#end);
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

  /** Returns whether a key counts. Control keys do not, so that a setting can always be changed. */
  covers(key: string): boolean {
    return key.startsWith(this.prefix) && !key.startsWith(CONTROL_PREFIX);
  }

  /** What the proposed puts add, without credit for any deletes. */
  get pending(): Usage {
    return { keys: this.#pendingKeys, bytes: this.#pendingBytes };
  }

  /** Reserves quota for a put until `release`. Returns true if the put may create the key. */
  reserve(key: string, valueBytes: number): boolean {
    const sizeBytes = this.isPledged(key) ? 0 : this.#sizeOf(key);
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
    return sizeBytes === 0;
  }

  /** Returns the usage if, together with the proposed puts, it exceeds `limit`. */
  usageIfOver(measure: keyof Usage, limit: number): number | undefined {
    if (limit === Number.POSITIVE_INFINITY) return undefined;
    if (measure === "bytes") return this.#exceeds(limit) ? this.#cachedBytes : undefined;
    const keys = this.keys();
    return keys + this.#pendingKeys > limit ? keys : undefined;
  }

  /** Marks a key whose space a proposed request reuses (prefix-growth.ts), until `redeem`. */
  pledge(key: string): void {
    this.#pledges.set(key, (this.#pledges.get(key) ?? 0) + 1);
  }

  isPledged(key: string): boolean {
    return this.#pledges.size > 0 && this.#pledges.has(key);
  }

  redeem(key: string): void {
    const count = this.#pledges.get(key);
    assert(count !== undefined, "redeemed a key that is not pledged", this.prefix);
    if (count > 1) this.#pledges.set(key, count - 1);
    else this.#pledges.delete(key);
  }

  /** Releases one reservation. If `isApplied`, adds the put's growth to the cached size. */
  release(key: string, isApplied: boolean): void {
    const pending = this.#pending.get(key);
    assert(pending !== undefined, "released a put that has no quota reservation", this.prefix);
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
    return this.#mvcc.spaceUsage.tree.sumUnder(this.prefix, [Column.LiveBytes]);
  }

  /** Returns the size of the key's newest record; 0 if the key does not exist. */
  #sizeOf(key: string): number {
    const slot = this.#mvcc.index.findLatin1(key);
    return slot < 0 ? 0 : this.#mvcc.spaceUsage.sizeOf(slot);
  }

  #scan(): void {
    this.#isScanning = true;
    const scan = sumPrefixBytes(this.#mvcc, this.prefix);
    const purpose = { operation: "prefix size scan", peer: null };
    this.#clock.jobs.internal.runSteps(scan, purpose, (bytes) => {
      this.#isScanning = false;
      this.#cachedBytes = bytes;
    });
  }
}
