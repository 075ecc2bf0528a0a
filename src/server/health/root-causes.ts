// One cause should be reported as one problem. A starved member, for example, also finds its disk
// slow and loses its leader, and the advice for those problems would lead the operator astray.

import type { Problem } from "../../wire/generated/messages/quorate.ts";

/** What any impaired member shows. These problems do not name a cause. */
const SYMPTOMS: readonly string[] = [
  "member-unreachable",
  "member-without-leader",
  "raft-lag",
  "repeated-snapshots",
];

/** By the code of a cause, the problems that it explains if they concern the same member. */
const EXPLAINS: Readonly<Record<string, readonly string[]>> = {
  "cpu-starvation": [...SYMPTOMS, "event-loop-stalls", "slow-disk"],
  "disk-stalled": ["member-without-leader", "raft-lag", "repeated-snapshots"],
  "slow-disk": ["raft-lag", "repeated-snapshots"],
  "link-one-way": SYMPTOMS,
  "link-down": SYMPTOMS,
  "link-lossy": SYMPTOMS,
  "link-slow": SYMPTOMS,
  "clock-skew": [],
};

/** Reports whether a problem is a fault of a member's host: its CPU, disk, network or clock. */
export function isHostFault({ code }: Problem): boolean {
  return code in EXPLAINS;
}

export function withoutSymptoms(problems: readonly Problem[]): Problem[] {
  const explains = (cause: Problem, { code, memberId }: Problem): boolean => {
    const explained = EXPLAINS[cause.code];
    if (explained === undefined) return false;
    // Whatever impairs a member can make the cluster lose its leader.
    if (code === "leader-changes") return explained.length > 0;
    return memberId === cause.memberId && explained.includes(code);
  };
  return problems.filter((problem) => !problems.some((cause) => explains(cause, problem)));
}
