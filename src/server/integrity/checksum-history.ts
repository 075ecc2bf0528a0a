// A ring buffer of a member's revision and the checksum of its key-value data, sampled at every
// 64th log index. All members must have the same values at the same index, so the history lets
// members be compared even if one is a few seconds ahead or behind.

import { quorumOf } from "../../raft/quorum.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";

/** The state after applying the entry at `index`. Sent to peers as JSON. */
export interface ChecksumSample {
  readonly index: number;
  readonly revision: number;
  /** The checksum of the key-value data. The field name is part of the peer protocol. */
  readonly fingerprint: number;
}

/** The version of the checksum algorithm. Checksums of different versions are not comparable. */
export const CHECKSUM_FORMAT = 2;
const SAMPLE_INTERVAL = 64;
/**
 * The number of entries by which `laggingSample` trails the newest sample. That is tens of
 * milliseconds at peak throughput.
 */
const SAMPLE_LAG_ENTRIES = 16 * SAMPLE_INTERVAL;
/** Covers 262,144 entries, which is five seconds at peak throughput. */
const CAPACITY = 4096;

export class ChecksumHistory {
  readonly #revisions = new Float64Array(CAPACITY);
  readonly #checksums = new Uint32Array(CAPACITY);
  #firstIndex = 0;
  #lastIndex = 0;

  /** Called after each applied entry. */
  record(index: number, { currentRevision, checksums }: Mvcc): void {
    if (index % SAMPLE_INTERVAL !== 0 || index <= this.#lastIndex) return;
    // The history must be contiguous, so it starts over after a gap.
    if (this.#firstIndex === 0 || index !== this.#lastIndex + SAMPLE_INTERVAL)
      this.#firstIndex = index;
    this.#lastIndex = index;
    const at = (index / SAMPLE_INTERVAL) % CAPACITY;
    this.#revisions[at] = currentRevision;
    this.#checksums[at] = checksums.sum;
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

interface ChecksumComparison {
  readonly revision: number;
  readonly checksum: string;
  readonly comparedIndex: number;
  /** True if the checksum differs from the majority's, or if there is no majority. */
  readonly differs: boolean;
}

/**
 * Picks the log index that the most members have sampled, or the newest such index if there are
 * several, and compares the members' samples at that index. Members without a sample at that index
 * are omitted from the result.
 */
export function compareChecksums(
  samplesByMember: ReadonlyMap<bigint, readonly ChecksumSample[]>,
): ReadonlyMap<bigint, ChecksumComparison> {
  const byIndex = new Map<number, Map<bigint, ChecksumSample>>();
  for (const [id, samples] of samplesByMember) {
    for (const sample of samples) {
      const atIndex = byIndex.get(sample.index) ?? new Map<bigint, ChecksumSample>();
      byIndex.set(sample.index, atIndex.set(id, sample));
    }
  }
  let best = new Map<bigint, ChecksumSample>();
  for (const [, atIndex] of [...byIndex].sort(([a], [b]) => b - a)) {
    if (atIndex.size > best.size) best = atIndex;
  }
  const result = new Map<bigint, ChecksumComparison>();
  for (const [id, sample] of best) {
    const equalCount = [...best.values()].filter((other) => hasSameData(sample, other)).length;
    result.set(id, {
      revision: sample.revision,
      checksum: sample.fingerprint.toString(16).padStart(8, "0"),
      comparedIndex: sample.index,
      differs: equalCount < quorumOf(best.size),
    });
  }
  return result;
}
