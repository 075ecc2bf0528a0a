// Tracks how much of its quota a prefix uses. Keys are counted in the key index. Bytes come from
// the space accounting, a tree of per-prefix counters (state/accounting). Puts that have been
// proposed but not yet applied count too.

import { assert } from "../../base/assert.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { Clock } from "../../io/io.ts";
import { Column } from "../../state/accounting/prefix-tree.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";
import { LONG_WINDOW_MS, recentGrowthPerMs } from "../usage/growth.ts";
import { rangeEndOfPrefix, sumPrefixBytes } from "./prefix-scan.ts";
import type { PrefixQuota } from "./quota-keys.ts";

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
  readonly #pending = new KeyedMap<string, PendingPut>();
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
