// What a member remembers of its own past: its revision and fingerprint at every 64th entry. At an
// equal entry they must be equal on all members, so a member that is ahead or behind by a few
// seconds can still be compared.

import { quorumOf } from "../../raft/quorum.ts";
import type { Mvcc } from "../../state/mvcc/mvcc.ts";

/** The state after an entry. */
export interface Mark {
  readonly index: number;
  readonly revision: number;
  readonly fingerprint: number;
}

/** Changes when fingerprints are computed in another way. */
export const FORMAT = 2;
const EVERY = 64;
/** How many entries `settled` is behind the newest: some ten milliseconds at full speed. */
const SETTLED = 16 * EVERY;
/** Covers 262,144 entries: five seconds at full speed. */
const KEPT = 4096;

export class Marks {
  readonly #revisions = new Float64Array(KEPT);
  readonly #fingerprints = new Uint32Array(KEPT);
  #first = 0;
  #last = 0;

  /** Called after each entry. */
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

  /** A mark that members which are a little behind have passed, too, if there is one. */
  get settled(): Mark | undefined {
    return this.at(Math.max(this.#first, this.#last - SETTLED));
  }

  /** Called when the leader's data have replaced those of this member. */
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
  /** True if the data differ from those of the majority, or if no majority agrees. */
  readonly differs: boolean;
}

/** Compares members at the newest entry that most of them know. Those that do not are left out. */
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
