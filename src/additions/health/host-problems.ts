// The rules for what a member needs from its host: CPU time and a correct clock.

import { shortDurationText } from "../../base/duration-text.ts";
import { THRESHOLDS } from "../../base/health-thresholds.ts";
import type { MemberHealth } from "../../wire/generated/messages/quorate.ts";
import { displayName } from "../../wire/health-report.ts";
import { type KnownProblem, newProblem } from "../../wire/problem-table.ts";
import { type Cluster, namesOf, onHost } from "./observation.ts";
import { STARVATION_WINDOW_MS } from "./starvation-meter.ts";

export function starvationProblems({ reporting }: Cluster): KnownProblem[] {
  return reporting.flatMap((member) => {
    const { starvedPercent } = member.report;
    if (starvedPercent <= 100 * THRESHOLDS.starvationWarningRatio) return [];
    const name = displayName(member);
    return newProblem("cpu-starvation", {
      memberId: member.id,
      summary: `${name} is starved of CPU`,
      details: [
        `${name} had work to do but was not running for at least ${starvedPercent}% of the last ${shortDurationText(STARVATION_WINDOW_MS)}.`,
        "The possible causes are a CPU limit, an overloaded host, swapping, or something that pauses the process.",
        "vmstat shows neither a limit nor a pause. The runbook has checks for those.",
      ],
      checks: [onHost("vmstat 1 5", member)],
    });
  });
}

/** A member's wall clock, relative to the reporter's. */
interface MemberClock {
  readonly member: MemberHealth;
  readonly offsetMs: number;
}

const SKEW_IMPACT =
  "Raft and leases do not depend on the wall clock, but certificates, JWT tokens, throttle expiry and recovery to a point in time do.";

/** Takes the majority's time for the true time, because no member knows better. */
export function clockProblems(cluster: Cluster): KnownProblem[] {
  const clocks = measuredClocks(cluster);
  const agree = (a: MemberClock, b: MemberClock): boolean =>
    Math.abs(a.offsetMs - b.offsetMs) <= 1000 * THRESHOLDS.clockSkewWarningSeconds;
  const majority = clocks.filter(
    (clock) => clocks.filter((other) => agree(clock, other)).length > clocks.length / 2,
  );
  const outliers = clocks.filter((clock) => !majority.includes(clock));
  const checkOf = ({ member }: MemberClock): string => onHost("timedatectl", member);
  const [reference] = majority;
  if (reference !== undefined) {
    return outliers.map((clock) =>
      newProblem("clock-skew", {
        memberId: clock.member.id,
        summary: `${offsetText(clock, reference)} the other members' clocks`,
        details: [SKEW_IMPACT],
        checks: [checkOf(clock)],
      }),
    );
  }
  const [own, ...others] = clocks;
  if (own === undefined) return [];
  const offsets = others
    .filter((clock) => !agree(clock, own))
    .map((clock) => `${offsetText(clock, own)} ${displayName(own.member)}'s.`);
  return [
    newProblem("clock-skew", {
      summary: `the clocks of ${namesOf(clocks.map(({ member }) => member))} disagree`,
      details: [...offsets, "No majority agrees, so it is not known which is right.", SKEW_IMPACT],
      checks: clocks.map(checkOf),
    }),
  ];
}

/** Returns the reporter's clock, followed by those of the peers that are answering its probes. */
function measuredClocks({ members, reporting, reporterId }: Cluster): MemberClock[] {
  const reporter = reporting.find(({ id }) => id === reporterId);
  if (reporter === undefined) return [];
  const peers = reporter.report.links.flatMap(({ memberId, responsiveMs, clockOffsetMs }) => {
    const member = members.find(({ id }) => id === memberId);
    return member === undefined || responsiveMs === 0 ? [] : { member, offsetMs: clockOffsetMs };
  });
  return [{ member: reporter, offsetMs: 0 }, ...peers];
}

/** A smaller offset is given in seconds, because whole minutes would be too coarse. */
const MAX_EXACT_OFFSET_MS: number = 10 * 60_000;

/** Returns "m2's clock is 60s ahead of". */
function offsetText(clock: MemberClock, reference: MemberClock): string {
  const seconds = Math.round((clock.offsetMs - reference.offsetMs) / 1000);
  const amountMs = 1000 * Math.abs(seconds);
  const amount =
    amountMs < MAX_EXACT_OFFSET_MS ? `${amountMs / 1000}s` : shortDurationText(amountMs);
  return `${displayName(clock.member)}'s clock is ${amount} ${seconds > 0 ? "ahead of" : "behind"}`;
}
