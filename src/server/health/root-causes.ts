// Combines the symptoms (symptoms.ts) and the results of the cause checks (problems.ts) into one
// list of problems.
//
// A symptom is left out only if a cause that is at least as severe already describes it. Otherwise
// it names the reported problems that could have caused it, or says that the cause is not known.
//
// One cause should be reported as one problem. A starved member, for example, also finds its disk
// slow and loses its leader, and the advice for those problems would lead the operator astray.

import type { Problem } from "../../wire/generated/messages/quorate.ts";

/** What a member shows if it is running but cannot follow the leader. */
const FOLLOWER_EFFECTS: readonly string[] = [
  "member-without-leader",
  "raft-lag",
  "repeated-snapshots",
];

/** What any impaired member shows. These problems do not name a cause. */
const EFFECTS: readonly string[] = ["member-unreachable", ...FOLLOWER_EFFECTS];

/** By the code of a cause, the problems that it explains if they concern the same member. */
const EXPLAINS: Readonly<Record<string, readonly string[]>> = {
  "cpu-starvation": [...EFFECTS, "event-loop-stalls", "slow-disk"],
  "disk-stalled": FOLLOWER_EFFECTS,
  "slow-disk": ["raft-lag", "repeated-snapshots"],
  "link-one-way": EFFECTS,
  "link-down": EFFECTS,
  "link-lossy": EFFECTS,
  "link-slow": EFFECTS,
  "clock-skew": [],
};

/** The causes that describe a member that is not serving, with more detail than the symptom. */
const MEMBER_OUTAGES: readonly string[] = [
  ...EFFECTS,
  "member-not-started",
  "member-previous-incarnation",
  "peer-tls",
  "quarantined",
  "disk-stalled",
];

/** By the code of a symptom, the causes that describe it. */
const DESCRIBED_BY: Readonly<Record<string, readonly string[]>> = {
  "writes-stalled": ["no-quorum", "no-leader"],
  "writes-rejected": ["no-space", "diverged"],
  "member-not-serving": MEMBER_OUTAGES,
};

/** The causes that can make requests wait or fail now. The others warn of a future symptom. */
const DISRUPTIVE: readonly string[] = [
  ...Object.values(DESCRIBED_BY).flat(),
  ...Object.keys(EXPLAINS).filter((code) => code !== "clock-skew"),
  "member-restarting",
  "event-loop-stalls",
  "leader-changes",
];

/** The symptoms that carry their own explanation. */
const SELF_EXPLANATORY: readonly string[] = [
  "client-locked-out",
  "force-new-cluster",
  "tls-files-unusable",
];

/** Returns the problems to report, in their order among problems of equal severity. */
export function explainSymptoms(findings: {
  readonly symptoms: readonly Problem[];
  readonly causes: readonly Problem[];
  readonly leaderId: bigint;
}): Problem[] {
  const { leaderId } = findings;
  const causes = rootCauses(findings.causes, leaderId);
  const disruptive = causes.filter(isDisruptive);
  const symptoms = findings.symptoms
    .filter((symptom) => !findings.causes.some((cause) => describes(cause, symptom)))
    .map((symptom) => withCauses(symptom, disruptive, leaderId));
  const isOutage = ({ code }: Problem): boolean => code in DESCRIBED_BY;
  return [
    ...symptoms.filter(isOutage),
    ...disruptive,
    ...symptoms.filter((symptom) => !isOutage(symptom)),
    ...causes.filter((cause) => !isDisruptive(cause)),
  ];
}

function isDisruptive({ code, severity }: Problem): boolean {
  return DISRUPTIVE.includes(code) || (code === "memory" && severity === "CRITICAL");
}

function describes(cause: Problem, symptom: Problem): boolean {
  return (
    DESCRIBED_BY[symptom.code]?.includes(cause.code) === true &&
    (symptom.memberId === 0n || symptom.memberId === cause.memberId) &&
    (symptom.severity !== "CRITICAL" || cause.severity === "CRITICAL")
  );
}

function withCauses(symptom: Problem, causes: readonly Problem[], leaderId: bigint): Problem {
  if (SELF_EXPLANATORY.includes(symptom.code)) return symptom;
  // A member depends on the leader and the network, but not on another follower.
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

/** Reports whether a problem is a fault of a member's host: its CPU, disk, network or clock. */
export function isHostFault({ code }: Problem): boolean {
  return code in EXPLAINS;
}

/** Returns the problems that no other problem explains. */
function rootCauses(problems: readonly Problem[], leaderId: bigint): Problem[] {
  const explains = (cause: Problem, { code, memberId }: Problem): boolean => {
    const explained = EXPLAINS[cause.code];
    if (explained === undefined) return false;
    // Whatever impairs a member can make the cluster lose its leader.
    if (code === "leader-changes") return explained.length > 0;
    // Every follower depends on the leader's network connection.
    const isLeaderLink = cause.memberId === leaderId && cause.code.startsWith("link-");
    if (isLeaderLink && FOLLOWER_EFFECTS.includes(code)) return true;
    return memberId === cause.memberId && explained.includes(code);
  };
  return problems.filter((problem) => !problems.some((cause) => explains(cause, problem)));
}
