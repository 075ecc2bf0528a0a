// One cause should be reported as one problem. A starved member, for example, also finds its disk
// slow and loses its leader, and the advice for those problems would lead the operator astray.

import type { Problem } from "../../wire/generated/messages/quorate.ts";

/** What a member shows if it is running but cannot follow the leader. */
const FOLLOWER_SYMPTOMS: readonly string[] = [
  "member-without-leader",
  "raft-lag",
  "repeated-snapshots",
];

/** What any impaired member shows. These problems do not name a cause. */
const SYMPTOMS: readonly string[] = ["member-unreachable", ...FOLLOWER_SYMPTOMS];

/** By the code of a cause, the problems that it explains if they concern the same member. */
const EXPLAINS: Readonly<Record<string, readonly string[]>> = {
  "cpu-starvation": [...SYMPTOMS, "event-loop-stalls", "slow-disk"],
  "disk-stalled": FOLLOWER_SYMPTOMS,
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

/** Returns the problems that no other problem explains. */
export function withoutSymptoms(problems: readonly Problem[], leaderId: bigint): Problem[] {
  const explains = (cause: Problem, { code, memberId }: Problem): boolean => {
    const explained = EXPLAINS[cause.code];
    if (explained === undefined) return false;
    // Whatever impairs a member can make the cluster lose its leader.
    if (code === "leader-changes") return explained.length > 0;
    // Every follower depends on the leader's network connection.
    const isLeaderLink = cause.memberId === leaderId && cause.code.startsWith("link-");
    if (isLeaderLink && FOLLOWER_SYMPTOMS.includes(code)) return true;
    return memberId === cause.memberId && explained.includes(code);
  };
  return problems.filter((problem) => !problems.some((cause) => explains(cause, problem)));
}
