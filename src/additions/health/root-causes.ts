// Combines the symptoms (symptoms.ts) and the results of the cause checks (problems.ts) into one
// list of problems.
//
// A symptom is left out only if a cause that is at least as severe already describes it. Otherwise
// it names the reported problems that could have caused it, or says that the cause is not known.
//
// One cause should be reported as one problem. A starved member, for example, also finds its disk
// slow and loses its leader, and the advice for those problems would lead the operator astray.

import { type KnownProblem, PROBLEMS, severityRank } from "../../wire/problem-table.ts";

/** Returns the problems to report, in their order among problems of equal severity. */
export function explainSymptoms(found: readonly KnownProblem[], leaderId: bigint): KnownProblem[] {
  const roots = found.filter((effect) => !found.some((cause) => explains(cause, effect, leaderId)));
  const causes = roots.filter(({ code }) => PROBLEMS[code].kind === "cause");
  const symptoms = roots
    .filter(({ code }) => PROBLEMS[code].kind === "symptom")
    .map((symptom) => withCauses(symptom, causes, leaderId));
  // List failed requests after the causes, because a cause is a better headline than an error rate.
  return [
    ...symptoms.filter(({ code }) => code !== "failed-requests"),
    ...causes,
    ...symptoms.filter(({ code }) => code === "failed-requests"),
    ...roots.filter(({ code }) => PROBLEMS[code].kind === "risk"),
  ];
}

function explains(cause: KnownProblem, effect: KnownProblem, leaderId: bigint): boolean {
  if (!PROBLEMS[cause.code].explains.includes(effect.code)) return false;
  if (severityRank(cause) < severityRank(effect)) return false;
  if (effect.memberId === 0n || effect.memberId === cause.memberId) return true;
  // A cluster-wide problem (member ID 0) explains one member's problem only if it is critical,
  // because then the whole cluster is failing and every member is affected.
  if (cause.memberId === 0n) return cause.severity === "CRITICAL";
  // One member's problem explains another's only if it concerns the leader's network links, on
  // which every follower depends. It does not explain an unreachable follower, which may be down.
  const isLeaderLink = cause.memberId === leaderId && cause.code.startsWith("link-");
  return isLeaderLink && effect.code !== "member-unreachable";
}

function withCauses(
  symptom: KnownProblem,
  causes: readonly KnownProblem[],
  leaderId: bigint,
): KnownProblem {
  // For one member's symptom, list only causes in that member, the leader, the network or the whole
  // cluster, because a member does not depend on other followers.
  const summaries = causes
    .filter(
      ({ code, memberId }) =>
        symptom.memberId === 0n ||
        code.startsWith("link-") ||
        [0n, symptom.memberId, leaderId].includes(memberId),
    )
    .map(({ summary }) => summary);
  const explanation =
    summaries.length === 0
      ? "The cause is unknown, because no check finds a problem that is present now."
      : `Possible ${summaries.length === 1 ? "cause" : "causes"}: ${summaries.join("; ")}.`;
  return { ...symptom, details: [...symptom.details, explanation] };
}
