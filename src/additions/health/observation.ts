// The input of the rules that find problems (problems.ts), and the wording that they share.

import { listOf } from "../../base/english.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import { shellWord } from "../../base/printable.ts";
import type {
  MemberHealth,
  MemberReport,
  Resource,
} from "../../wire/generated/messages/quorate.ts";
import type { AlarmMember } from "../../wire/generated/messages/rpc-maintenance.ts";
import { displayName, type MemberState } from "../../wire/health-report.ts";
import type { KeyHistorySize } from "../usage/usage.ts";

/** What one member knows about the cluster. */
export interface ClusterObservation {
  readonly reporterId: bigint;
  /** 0 if the reporter has no leader. */
  readonly leaderId: bigint;
  readonly unixMs: number;
  /** 0 if the reporter runs etcd. */
  readonly uptimeMs: number;
  /** The members, without their `status`, which `evaluateCluster` computes. */
  readonly members: readonly MemberHealth[];
  /** True if a majority of witnesses has outvoted the members that are marked as diverged. */
  readonly isDivergenceDecided?: boolean;
  /** True while the cluster still has the version of etcd 3.4 or earlier. */
  readonly isMigratingFrom34?: boolean;
  readonly prefixQuotas: readonly Resource[];
  readonly alarms: readonly AlarmMember[];
  /** Present while the NOSPACE alarm is active. */
  readonly space?: SpaceObservation | undefined;
  /**
   * What fills the history. Present for an administrator, while a member cuts the history short.
   */
  readonly history?: HistoryObservation | undefined;
  /** True if the keys show that kube-apiserver is the client. Only an administrator is told. */
  readonly isKubernetes?: boolean;
  /** See `Elections.unplannedCount`. */
  readonly leaderChanges: number;
  /** The reporter's heartbeat interval. */
  readonly heartbeatMs: number;
}

/** What fills the reporter's backend quota. */
export interface SpaceObservation {
  /** The estimated size of the database without its history and free pages. */
  readonly liveBytes: number;
  readonly quotaBytes: number;
  /** See `largestPrefixesText`. Empty unless the report is for an administrator. */
  readonly largestPrefixes: string;
  readonly reclaimsAutomatically: boolean;
}

export interface HistoryObservation {
  /** See `TopKeysScan.largestHistory`. */
  readonly largestKey: KeyHistorySize | undefined;
  /** See `largestPrefixesText`. */
  readonly largestPrefixes: string;
}

/** An observation, with the values that several rules derive from it. */
export interface Cluster extends ClusterObservation {
  /** The display name of the reporter. */
  readonly reporter: string;
  readonly members: readonly (MemberHealth & { readonly status: MemberState })[];
  readonly voters: readonly MemberHealth[];
  readonly hasQuorum: boolean;
  /** The members that are reachable and have sent a report. Any other member's report is stale. */
  readonly reporting: readonly ReportingMember[];
}

export type ReportingMember = Cluster["members"][number] & { readonly report: MemberReport };

export function namesOf(members: readonly MemberHealth[]): string {
  return listOf(members.map(displayName));
}

/** Returns the host of the member's first peer URL, or "" if it is redacted or invalid. */
function hostOf({ peerUrls: [url = ""] }: MemberHealth): string {
  return URL.canParse(url) ? new URL(url).hostname : "";
}

export function onHost(command: string, member: MemberHealth): string {
  return `${command}    # on ${hostOf(member) || `${displayName(member)}'s host`}`;
}

/**
 * Returns a list with the one command that shows a member's process or log. The list is empty if it
 * is not known whether systemd or kubeadm runs the member. A member that has never reported is
 * assumed to be deployed like the reporter.
 */
export function serviceChecks(
  cluster: Cluster,
  member: MemberHealth,
  what: "status" | "logs",
): string[] {
  const reporter = cluster.members.find(({ id }) => id === cluster.reporterId);
  const supervisor = (member.report ?? reporter?.report)?.supervisor ?? "";
  if (supervisor === "kubeadm") {
    // Suggest crictl rather than kubectl, because the API server may be down along with etcd.
    const logs = "crictl logs --tail 50 $(crictl ps -a -q --name etcd --latest)";
    return [onHost(what === "status" ? "crictl ps -a --name etcd" : logs, member)];
  }
  if (!supervisor.startsWith("systemd:")) return [];
  const unit = shellWord(supervisor.slice("systemd:".length));
  const command = what === "status" ? `systemctl status ${unit}` : `journalctl -n 50 -u ${unit}`;
  return [onHost(command, member)];
}

/** Groups items by key, in the order of first appearance. */
export function groupBy<Item>(
  items: readonly Item[],
  keyOf: (item: Item) => string,
): [Item, ...Item[]][] {
  const groups = new KeyedMap<string, [Item, ...Item[]]>();
  for (const item of items) {
    const group = groups.get(keyOf(item));
    if (group === undefined) groups.set(keyOf(item), [item]);
    else group.push(item);
  }
  return [...groups.values()];
}
