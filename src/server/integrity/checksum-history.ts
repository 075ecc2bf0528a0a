// A ring buffer of a member's revision and the checksum of its state, sampled at every
// 64th log index. All members must have the same values at the same index, so the history lets
// members be compared even if one is a few seconds ahead or behind.

import { assert } from "../../base/assert.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { State } from "../../state/state.ts";

/** The state after applying the entry at `index`. */
export interface ChecksumSample {
  readonly index: number;
  readonly revision: number;
  /** See `State.checksum`. */
  readonly fingerprint: number;
}

/** The version of the checksum algorithm. Checksums of different versions are not comparable. */
export const CHECKSUM_FORMAT = 3;
const SAMPLE_INTERVAL = 64;
/**
 * The number of entries by which `laggingSample` trails the newest sample. That is tens of
 * milliseconds at peak throughput.
 */
const SAMPLE_LAG_ENTRIES = 16 * SAMPLE_INTERVAL;
/** Covers 262,144 entries, which is five seconds at peak throughput. */
const CAPACITY = 4096;

assert(SAMPLE_LAG_ENTRIES % SAMPLE_INTERVAL === 0, "the lagging sample is at an unsampled index");
assert(
  SAMPLE_LAG_ENTRIES < CAPACITY * SAMPLE_INTERVAL,
  "the lagging sample is outside the history",
);

export class ChecksumHistory {
  readonly #revisions = new Float64Array(CAPACITY);
  readonly #checksums = new Uint32Array(CAPACITY);
  #firstIndex = 0;
  #lastIndex = 0;

  /** Called after each applied entry. */
  record(state: State): void {
    const index = state.appliedIndex;
    if (index % SAMPLE_INTERVAL !== 0 || index <= this.#lastIndex) return;
    // The history must be contiguous, so it starts over after a gap.
    if (this.#firstIndex === 0 || index !== this.#lastIndex + SAMPLE_INTERVAL)
      this.#firstIndex = index;
    this.#lastIndex = index;
    const at = (index / SAMPLE_INTERVAL) % CAPACITY;
    this.#revisions[at] = state.mvcc.currentRevision;
    this.#checksums[at] = state.checksum;
  }

  at(index: number): ChecksumSample | undefined {
    const oldest = Math.max(this.#firstIndex, this.#lastIndex - (CAPACITY - 1) * SAMPLE_INTERVAL);
    if (index === 0 || index % SAMPLE_INTERVAL !== 0 || index < oldest || index > this.#lastIndex)
      return undefined;
    const at = (index / SAMPLE_INTERVAL) % CAPACITY;
    return { index, revision: this.#revisions[at]!, fingerprint: this.#checksums[at]! };
  }

  get newest(): ChecksumSample | undefined {
    return this.at(this.#lastIndex);
  }

  /** A recent sample that slightly lagging members are likely to have too. */
  get laggingSample(): ChecksumSample | undefined {
    return this.at(Math.max(this.#firstIndex, this.#lastIndex - SAMPLE_LAG_ENTRIES));
  }

  /** Called when a snapshot from the leader has replaced this member's data. */
  clear(): void {
    this.#firstIndex = 0;
    this.#lastIndex = 0;
  }
}

export function hasSameData(left: ChecksumSample, right: ChecksumSample): boolean {
  return left.revision === right.revision && left.fingerprint === right.fingerprint;
}

/** The samples of several members at one log index. */
interface ComparableSamples {
  readonly index: number;
  readonly samples: ReadonlyMap<bigint, ChecksumSample>;
}

/**
 * Picks the log index that the most members have sampled, or the newest such index if there are
 * several. If they agree there, a mismatch at a later index takes precedence, so that a member that
 * is stuck at an old index cannot hide it. Members without a sample at the index are omitted.
 */
export function selectComparable(
  samplesByMember: ReadonlyMap<bigint, readonly ChecksumSample[]>,
): ComparableSamples {
  const byIndex = new Map<number, Map<bigint, ChecksumSample>>();
  for (const [id, samples] of samplesByMember) {
    for (const sample of samples) {
      const atIndex = byIndex.get(sample.index) ?? new KeyedMap<bigint, ChecksumSample>();
      byIndex.set(sample.index, atIndex.set(id, sample));
    }
  }
  const candidates = [...byIndex]
    .map(([index, samples]) => ({ index, samples }))
    .sort((a, b) => b.samples.size - a.samples.size || b.index - a.index);
  const [best = { index: 0, samples: new KeyedMap() }] = candidates;
  return candidates.find((other) => other.index >= best.index && hasMismatch(other)) ?? best;
}

function hasMismatch({ samples }: ComparableSamples): boolean {
  const [first, ...others] = samples.values();
  return others.some((other) => !hasSameData(first!, other));
}
