// Decides how to respond when members that have applied the same entries report different data.
//
// Acting on a false positive takes a healthy member, or the whole cluster, out of service. So a
// finding counts only when two consecutive comparisons produce it, and the response is the smallest
// one that is safe. A quarantined member stays out of service until its database has been replaced
// (quarantine.ts).
//
//   finding                                    response
//   a majority agrees, but not this member     this member quarantines itself
//   a majority agrees, including this member   log it; a diverged member quarantines itself
//   absent voters could complete a majority    log it and wait for them
//   no majority is possible                    raise the cluster-wide CORRUPT alarm
//
// A member that runs etcd cannot quarantine itself. It is reported, and an operator replaces it.

import { CorruptionError } from "../../base/corruption-error.ts";
import type { Logger } from "../../base/log.ts";
import { quorumOf } from "../../raft/quorum.ts";
import { idText, type Members } from "../../state/members.ts";

/** Each member's digest at the same log position. Equal data produces equal strings. */
export type Digests = ReadonlyMap<bigint, string>;

interface Finding {
  readonly kind: "minority" | "undecided" | "no-majority";
  /** The members outside the majority, or all compared members if there is no majority. */
  readonly suspects: readonly bigint[];
}

interface DivergenceDeps {
  readonly log: Logger;
  readonly memberId: bigint;
  readonly members: Pick<Members, "confState">;
  readonly quarantine: (error: CorruptionError) => void;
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

  /** Reports whether the latest comparison suggests that a member may have diverged. */
  isSuspect(id: bigint): boolean {
    return this.#finding?.suspects.includes(id) ?? false;
  }

  /** Like `isSuspect`, but true only once two consecutive comparisons had the same finding. */
  hasDiverged(id: bigint): boolean {
    return this.#isConfirmed && this.isSuspect(id);
  }

  /** Evaluates one comparison. The `quarantined` members cannot be part of a majority. */
  observe(digests: Digests, quarantined: readonly bigint[]): void {
    const { log, memberId, members, quarantine, raiseAlarm } = this.#deps;
    const finding = evaluate(digests, members.confState().voters, quarantined);
    const isRepeated = finding !== undefined && keyOf(finding) === keyOf(this.#finding);
    const isNewlyConfirmed = isRepeated && !this.#isConfirmed;
    this.#finding = finding;
    this.#isConfirmed = isRepeated;
    if (!isRepeated) return;
    if (isNewlyConfirmed) {
      log.error("members have diverged", {
        "local-member-id": idText(memberId),
        finding: finding.kind,
        suspects: finding.suspects.map(idText),
        [this.#digestName]: [...digests].map(([id, digest]) => `${idText(id)}: ${digest}`),
        runbook: "etcdctl runbook corrupted-member",
      });
    }
    if (finding.kind === "no-majority") raiseAlarm();
    else if (finding.kind === "minority" && this.isSuspect(memberId)) {
      quarantine(new CorruptionError(`its ${this.#digestName} differs from the majority's`));
    }
  }
}

function evaluate(
  digests: Digests,
  voters: readonly bigint[],
  quarantined: readonly bigint[],
): Finding | undefined {
  const distinct = [...new Set(digests.values())];
  if (distinct.length <= 1) return undefined;
  const compared = [...digests.keys()].sort();
  const quorum = quorumOf(voters.length);
  const votesFor = (digest: string): number =>
    voters.filter((id) => digests.get(id) === digest).length;
  const majority = distinct.find((digest) => votesFor(digest) >= quorum);
  if (majority !== undefined) {
    return { kind: "minority", suspects: compared.filter((id) => digests.get(id) !== majority) };
  }
  const absent = voters.filter((id) => !digests.has(id) && !quarantined.includes(id)).length;
  const isUndecided = distinct.some((digest) => votesFor(digest) + absent >= quorum);
  return { kind: isUndecided ? "undecided" : "no-majority", suspects: compared };
}

function keyOf(finding: Finding | undefined): string {
  return `${finding?.kind} ${finding?.suspects}`;
}
