// A ring buffer of a member's revision and checksum at every 64th log index. All members must have
// the same values at the same index, so the history lets members be compared even if one is a few
// seconds ahead or behind.

import { quorumOf } from "../../raft/quorum.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";

/** The state after applying the entry at `index`. Sent to peers as JSON. */
export interface Mark {
  readonly index: number;
  readonly revision: number;
  readonly fingerprint: number;
}

/** The version of the checksum algorithm. Checksums of different versions are not comparable. */
export const FORMAT = 2;
const EVERY = 64;
/** How many entries `settled` trails the newest sample: tens of milliseconds at peak throughput. */
const SETTLED = 16 * EVERY;
/** Covers 262,144 entries, which is five seconds at peak throughput. */
const KEPT = 4096;

export class Marks {
  readonly #revisions = new Float64Array(KEPT);
  readonly #fingerprints = new Uint32Array(KEPT);
  #first = 0;
  #last = 0;

  /** Called after each applied entry. */
  passed(index: number, { currentRevision, checksums }: Mvcc): void {
    if (index % EVERY !== 0 || index <= this.#last) return;
    if (this.#first === 0 || index !== this.#last + EVERY) this.#first = index;
    this.#last = index;
    const at = (index / EVERY) % KEPT;
    this.#revisions[at] = currentRevision;
    this.#fingerprints[at] = checksums.sum;
  }

  at(index: number): Mark | undefined {
    const oldest = Math.max(this.#first, this.#last - (KEPT - 1) * EVERY);
    if (index === 0 || index % EVERY !== 0 || index < oldest || index > this.#last)
      return undefined;
    const at = (index / EVERY) % KEPT;
    return { index, revision: this.#revisions[at]!, fingerprint: this.#fingerprints[at]! };
  }

  get newest(): Mark | undefined {
    return this.at(this.#last);
  }

  /** A recent sample that slightly lagging members are likely to have too. */
  get settled(): Mark | undefined {
    return this.at(Math.max(this.#first, this.#last - SETTLED));
  }

  /** Called when a snapshot from the leader has replaced this member's data. */
  forget(): void {
    this.#first = 0;
    this.#last = 0;
  }
}

export function isEqual(left: Mark, right: Mark): boolean {
  return left.revision === right.revision && left.fingerprint === right.fingerprint;
}

interface Compared {
  readonly revision: number;
  readonly fingerprint: string;
  readonly comparedIndex: number;
  /** True if the checksum differs from the majority's, or if there is no majority. */
  readonly differs: boolean;
}

/**
 * Compares members at the newest index that the most members have a sample for. Members without
 * that sample are omitted.
 */
export function compareMarks(
  marks: ReadonlyMap<bigint, readonly Mark[]>,
): ReadonlyMap<bigint, Compared> {
  const known = new Map<number, Map<bigint, Mark>>();
  for (const [id, own] of marks) {
    for (const mark of own) {
      const there = known.get(mark.index) ?? new Map<bigint, Mark>();
      known.set(mark.index, there.set(id, mark));
    }
  }
  let best = new Map<bigint, Mark>();
  for (const [, there] of [...known].sort(([a], [b]) => b - a)) {
    if (there.size > best.size) best = there;
  }
  const result = new Map<bigint, Compared>();
  for (const [id, mark] of best) {
    const equalCount = [...best.values()].filter((other) => isEqual(mark, other)).length;
    result.set(id, {
      revision: mark.revision,
      fingerprint: mark.fingerprint.toString(16).padStart(8, "0"),
      comparedIndex: mark.index,
      differs: equalCount < quorumOf(best.size),
    });
  }
  return result;
}
