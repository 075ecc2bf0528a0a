// Decides how to respond when members that have applied the same entries report different data.
//
// Acting on a false positive takes a healthy member, or the whole cluster, out of service. So a
// finding counts only when two consecutive comparisons produce it, and the response is the smallest
// one that is safe. A quarantined member stays out of service until its database has been replaced
// (quarantine.ts).
//
// Only witnesses form a majority. A witness is a voter whose database is not an unverified copy of
// another member's (provenance.ts).
//
//   finding                                    response
//   a majority agrees, but not this member     this member quarantines itself
//   a majority agrees, including this member   log it; a diverged member quarantines itself
//   a majority would need absent voters,       log it, keep every copy, serve no keys, and wait
//   or unverified copies                       for those voters or for an operator
//   no majority is possible                    raise the cluster-wide CORRUPT alarm
//
// consistency-check.ts says what applies while a member runs etcd.

import { CorruptionError } from "../../base/corruption-error.ts";
import { KeyedSet } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import { quorumOf } from "../../raft/quorum.ts";
import { idText, type Members } from "../../state/members.ts";

/**
 * A single voter must not outvote a learner, because one against one is no evidence.
 * @fixed A lower number could quarantine an intact member.
 */
const MIN_WITNESSES = 2;

/** The members' digests at one position of the log. Equal data produces equal strings. */
export interface Digests {
  readonly index: number;
  readonly digests: ReadonlyMap<bigint, string>;
}

/** Which members count in a comparison. */
export interface Standing {
  /** The members whose database is an unverified copy. */
  readonly copies: ReadonlySet<bigint>;
  /** The members that have no data to compare. */
  readonly quarantined: ReadonlySet<bigint>;
  /** The quarantined members that do not dispute this member's data. */
  readonly conceded: ReadonlySet<bigint>;
}

export type Comparison = Digests & Standing;

interface Finding {
  readonly kind: "minority" | "undecided" | "no-majority";
  /** The members outside the majority, or all compared members if there is no majority. */
  readonly suspects: readonly bigint[];
}

interface DivergenceDeps {
  readonly log: Logger;
  readonly memberId: bigint;
  readonly members: Pick<Members, "confState">;
  /** Called when a majority has outvoted this member. */
  readonly onOutvoted: (error: CorruptionError) => void;
  readonly raiseAlarm: () => void;
}

/**
 * Evaluates successive comparisons of the members' digests. Each detector handles one kind of
 * digest.
 */
export class DivergenceDetector {
  readonly #deps: DivergenceDeps;
  readonly #digestName: string;
  #finding: Finding | undefined;
  #isConfirmed = false;

  /** `digestName` is the name that log messages use for this kind of digest. */
  constructor(deps: DivergenceDeps, digestName: string) {
    this.#deps = deps;
    this.#digestName = digestName;
  }

  /** True if the last comparison found a mismatch that the next one has to confirm. */
  get needsConfirmation(): boolean {
    return this.#finding !== undefined && !this.#isConfirmed;
  }

  /** The finding of the last two comparisons, if they had the same one. */
  get confirmedFinding(): Finding | undefined {
    return this.#isConfirmed ? this.#finding : undefined;
  }

  /** Forgets the last finding, because this kind of digest is no longer compared. */
  reset(): void {
    this.#finding = undefined;
    this.#isConfirmed = false;
  }

  observe(comparison: Comparison): void {
    const { log, memberId, members, onOutvoted, raiseAlarm } = this.#deps;
    const finding = evaluate(comparison, members.confState().voters);
    const isRepeated = finding !== undefined && keyOf(finding) === keyOf(this.#finding);
    const isNewlyConfirmed = isRepeated && !this.#isConfirmed;
    this.#finding = finding;
    this.#isConfirmed = isRepeated;
    if (!isRepeated) return;
    if (isNewlyConfirmed) {
      const digests = [...comparison.digests].map(([id, digest]) => `${idText(id)}: ${digest}`);
      log.error("members have diverged", {
        "local-member-id": idText(memberId),
        finding: finding.kind,
        suspects: finding.suspects.map(idText),
        [this.#digestName]: digests,
        "unverified-copies": [...comparison.copies].map(idText),
        runbook: "etcdctl runbook corrupted-member",
      });
    }
    if (finding.kind === "no-majority") raiseAlarm();
    else if (finding.kind === "minority" && finding.suspects.includes(memberId)) {
      onOutvoted(new CorruptionError(`its ${this.#digestName} differs from the majority's`));
    }
  }
}

/** Returns undefined if all compared members agree. */
export function evaluate(comparison: Comparison, voters: readonly bigint[]): Finding | undefined {
  const { digests, quarantined } = comparison;
  const distinct = [...new KeyedSet(digests.values())];
  if (distinct.length <= 1) return undefined;
  const compared = [...digests.keys()].sort();
  const majority = majorityDigest(comparison, voters);
  if (majority !== undefined) {
    return { kind: "minority", suspects: compared.filter((id) => digests.get(id) !== majority) };
  }
  // When deciding whether a majority is still possible, count unverified copies too. Otherwise, the
  // CORRUPT alarm would stop a cluster in which most members agree.
  const absent = voters.filter((id) => !digests.has(id) && !quarantined.has(id)).length;
  const isUndecided = distinct.some(
    (digest) => countWith(digest, digests, voters) + absent >= quorumOf(voters.length),
  );
  return { kind: isUndecided ? "undecided" : "no-majority", suspects: compared };
}

/** Returns the digest on which enough witnesses agree to form a quorum, if there is one. */
export function majorityDigest(
  { digests, copies }: Comparison,
  voters: readonly bigint[],
): string | undefined {
  const supporters = (digest: string) => voters.filter((id) => digests.get(id) === digest);
  return [...digests.values()].find((digest) => isMajority(supporters(digest), copies, voters));
}

/** Reports whether `ids` include enough witnesses to form a quorum. */
export function isMajority(
  ids: readonly bigint[],
  copies: Standing["copies"],
  voters: readonly bigint[],
): boolean {
  const witnesses = voters.filter((id) => ids.includes(id) && !copies.has(id));
  return witnesses.length >= Math.max(MIN_WITNESSES, quorumOf(voters.length));
}

/** Returns the digest that every voter with data has, if all of them were compared. */
export function unanimousDigest(
  { digests, quarantined }: Comparison,
  voters: readonly bigint[],
): string | undefined {
  const [first, ...others] = voters
    .filter((id) => !quarantined.has(id))
    .map((id) => digests.get(id));
  return others.every((digest) => digest === first) ? first : undefined;
}

function countWith(digest: string, digests: Digests["digests"], ids: readonly bigint[]): number {
  return ids.filter((id) => digests.get(id) === digest).length;
}

function keyOf(finding: Finding | undefined): string {
  return `${finding?.kind} ${finding?.suspects}`;
}
