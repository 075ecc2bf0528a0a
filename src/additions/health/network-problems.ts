// The rule for links between members that are blocked, lossy or slow. Its evidence is every
// member's recent probes of its peers (link-history.ts).
//
// A fault in one host's network affects several links, and not all in the same way at every moment.
// All impaired links are therefore reported as one problem, which names the member that they share.

import { shortDurationText } from "../../base/duration-text.ts";
import { countOf } from "../../base/english.ts";
import { SILENCE_LIMIT_MS, THRESHOLDS } from "../../base/health-thresholds.ts";
import { shellWord } from "../../base/printable.ts";
import type { MemberHealth, PeerLink } from "../../wire/generated/messages/quorate.ts";
import { DNS_CAUSE, displayName } from "../../wire/health-report.ts";
import { type KnownProblem, newProblem } from "../../wire/problem-table.ts";
import { DISRUPTION_WINDOW_MS } from "./link-history.ts";
import { type Cluster, namesOf, onHost } from "./observation.ts";

/** If links differ, the first of these kinds names the problem. */
const KINDS = ["mtu", "one-way", "down", "lossy", "slow"] as const;
type Kind = (typeof KINDS)[number];

/** What the probes that `from` sends to `to` have found. */
interface Impairment {
  readonly kind: Kind;
  readonly from: MemberHealth;
  readonly to: MemberHealth;
  readonly link: PeerLink;
}

const CONDITIONS: Readonly<Record<Kind, string>> = {
  mtu: "passes only small packets",
  "one-way": "works in one direction only",
  down: "is down",
  lossy: "is losing packets or flapping",
  slow: "is slow",
};

const CAUSES: Readonly<Record<Kind, string>> = {
  mtu: "The usual cause is an interface whose MTU is larger than the path allows, as in a tunnel or an overlay network.",
  "one-way":
    "The members are running, and the cause is not known. Check their peer URLs and allowed certificate names, and then firewall rules, routes and the MTU.",
  down: "The members are running, and the cause is not known. Check their peer URLs and allowed certificate names, and then DNS, firewall rules, routes and the MTU.",
  lossy:
    "Probes are sent once a second. The members were running normally during these delays, so the cause is the network.",
  slow: "The members are running normally, so the cause is congestion, traffic shaping or distance.",
};

/** A CPU quota pauses a process for up to one period of its cgroup. */
const UNNOTICED_PAUSE_MS = 100;

/** A delay of up to this multiple of the median round trip is jitter, not a retransmission. */
const JITTER_RATIO = 1.5;

/**
 * Heavy packet loss can make several probes in a row time out, although the link is not blocked.
 */
const MAX_LOSSY_SILENCE_MS = 15_000;

/** Limits the evidence, because five members have 20 directions between them. */
const MAX_EVIDENCE_LINES = 6;

export function linkProblems(cluster: Cluster): KnownProblem[] {
  const impairments = findImpairments(cluster);
  const [worst] = impairments;
  if (worst === undefined) return [];
  const { kind, from, to } = worst;
  const moved = impairments.find(({ link }) => link.oneWay && link.unregisteredUrls.length > 0);
  if (moved !== undefined) return [movedProblem(moved)];
  const { memberId, subject } = locate(cluster, impairments);
  // Only the reporter's own probes come with their errors.
  const isDns = from.id === cluster.reporterId && to.probeErrorKind === "dns";
  const cause = isDns ? `Error seen by ${cluster.reporter}: ${to.probeError}.` : CAUSES[kind];
  return [
    newProblem(`link-${kind}`, {
      memberId,
      summary: `${subject} ${CONDITIONS[kind]}${isDns ? DNS_CAUSE : ""}`,
      details: [...impairments.slice(0, MAX_EVIDENCE_LINES).map(evidenceText), cause],
      checks: checkCommands(kind, to).map((command) => onHost(command, from)),
    }),
  ];
}

/** Returns the directions in which log entries cannot travel. */
export function blockedLinks(cluster: Cluster): Pick<Impairment, "from" | "to">[] {
  return findImpairments(cluster).filter(({ kind }) => kind !== "lossy" && kind !== "slow");
}

function movedProblem({ to, link }: Impairment): KnownProblem {
  const urls = shellWord(link.unregisteredUrls.join(","));
  return newProblem("member-moved", {
    memberId: to.id,
    summary: `${displayName(to)} advertises a different peer URL than the member list has`,
    details: [
      `It is running and advertises ${urls}, but does not respond at ${to.peerUrls}. If it has moved, update the member list.`,
    ],
    fixes: [`etcdctl member update ${to.id.toString(16)} --peer-urls ${urls}`],
  });
}

/** Tests a blocked link at the peer port, because a firewall may let pings through. */
function checkCommands(kind: Kind, { peerUrls: [url = ""] }: MemberHealth): string[] {
  if (!URL.canParse(url)) return [];
  const { hostname, port } = new URL(url);
  const isBlocked = (kind === "one-way" || kind === "down") && port !== "";
  const host = shellWord(hostname.replace(/^\[|\]$/g, ""));
  if (kind === "mtu") return [`ping -c 3 -M do -s 1472 ${host}`];
  return [isBlocked ? `nc -zv -w 3 ${host} ${port}` : `ping -c 50 -i 0.2 ${host}`];
}

/** Returns the impairments in the order of `KINDS`. */
function findImpairments(cluster: Cluster): Impairment[] {
  const impairments = cluster.reporting.flatMap((from) =>
    from.report.links.flatMap((link) => {
      const to = cluster.members.find(({ id }) => id === link.memberId);
      const kind = to && classify(cluster, { from, to, link });
      return to === undefined || kind === undefined ? [] : { kind, from, to, link };
    }),
  );
  return impairments.sort((a, b) => KINDS.indexOf(a.kind) - KINDS.indexOf(b.kind));
}

function classify(
  cluster: Cluster,
  { from, to, link }: Omit<Impairment, "kind">,
): Kind | undefined {
  if (link.dropsLargePackets) return "mtu";
  // The first probes of a link that has become slow are disruptions too, but they are no
  // slower than later probes.
  const hasOutliers = 1000 * link.longestDisruptionMs > JITTER_RATIO * link.roundTripUs;
  const isLossy = hasOutliers && link.disruptions > THRESHOLDS.linkDisruptionsWarningCount;
  if (isLossy && link.silentMs < MAX_LOSSY_SILENCE_MS) return "lossy";
  if (link.oneWay) return "one-way";
  if (link.silentMs > 0 && respondsToAnyMember(cluster, to)) return "down";
  // No write waits for a learner, which may be a distant standby. Its lag is checked instead.
  if (from.role === "learner" || to.role === "learner") return undefined;
  // An operator who has raised the heartbeat interval expects a distant peer.
  const slowMs = Math.max(1000 * THRESHOLDS.roundTripWarningSeconds, cluster.heartbeatMs);
  // The starvation meter misses some short pauses, and those add to the round trips.
  const isStarving = [from, to].some(({ report }) => (report?.starvedPercent ?? 0) > 0);
  const marginMs = isStarving ? UNNOTICED_PAUSE_MS : 0;
  return link.roundTripUs > 1000 * (slowMs + marginMs) ? "slow" : undefined;
}

/** Reports whether `member` has been running for long enough that every peer should reach it. */
function respondsToAnyMember({ reporting }: Cluster, member: MemberHealth): boolean {
  return reporting.some(({ report }) =>
    report.links.some(
      ({ memberId, responsiveMs }) => memberId === member.id && responsiveMs >= SILENCE_LIMIT_MS,
    ),
  );
}

/** Finds the member or the link that all impairments have in common. */
function locate(
  { members, leaderId }: Cluster,
  impairments: readonly Impairment[],
): { readonly memberId: bigint; readonly subject: string } {
  const isEndOf = (member: MemberHealth, { from, to }: Impairment): boolean =>
    member.id === from.id || member.id === to.id;
  const shared = members.filter((member) => impairments.every((item) => isEndOf(member, item)));
  const [first, second] = shared;
  if (first !== undefined && second === undefined) {
    return { memberId: first.id, subject: `${displayName(first)}'s network connection` };
  }
  const affected = members.filter((member) => impairments.some((item) => isEndOf(member, item)));
  // Either end of a single link may be at fault. Name the one that suffers from it.
  const victim =
    shared.find(({ reachable }) => !reachable) ?? shared.find(({ id }) => id !== leaderId);
  return { memberId: victim?.id ?? 0n, subject: `the network between ${namesOf(affected)}` };
}

function evidenceText({ kind, from, to, link }: Impairment): string {
  const [sender, peer] = [displayName(from), displayName(to)];
  const silence = `${sender} has had no response from ${peer} for ${shortDurationText(link.silentMs)}`;
  switch (kind) {
    case "mtu":
      return `${sender}'s large probes of ${peer} time out, but small ones succeed.`;
    case "one-way":
      return `${silence}, but is receiving ${peer}'s requests.`;
    case "down":
      return `${silence}.`;
    case "lossy":
      return `${sender}'s probes of ${peer} were delayed ${countOf(link.disruptions, "time")} in the last ${shortDurationText(DISRUPTION_WINDOW_MS)}, by up to ${link.longestDisruptionMs} ms.`;
    case "slow":
      return `A round trip from ${sender} to ${peer} takes ${Math.round(link.roundTripUs / 1000)} ms.`;
  }
}
