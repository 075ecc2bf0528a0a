// Builds the health report of the cluster as this member sees it.
//
//   each member's MemberReport ─┐
//   probe results, checksums ───┼─► ClusterObservation ─► symptoms, causes ─► HealthReport
//   alarms, prefix quotas ──────┘
//
// This file only gathers facts, and symptoms.ts and problems.ts interpret them.

import { maxOf } from "../../base/lists.ts";
import { printable } from "../../base/printable.ts";
import { PeerError } from "../../io/peer-error.ts";
import type { Raft } from "../../raft/raft.ts";
import type { Elections } from "../../server/cluster/elections.ts";
import type { PeerStatus } from "../../server/cluster/peer-status.ts";
import { needsFullStop } from "../../server/cluster/version-monitor.ts";
import type { MemberCore } from "../../server/core.ts";
import { Column } from "../../state/accounting/prefix-tree.ts";
import type { State } from "../../state/state.ts";
import { checksumText } from "../../storage/checksum.ts";
import type { HealthReport, MemberHealth } from "../../wire/generated/messages/quorate.ts";
import { AlarmType } from "../../wire/generated/messages/rpc-maintenance.ts";
import { displayName } from "../../wire/health-report.ts";
import { hasKubernetesKeys, largestPrefixesText } from "../usage/usage.ts";
import type { UsageMonitor } from "../usage/usage-monitor.ts";
import type { LocalReport } from "./local-report.ts";
import type { SpaceObservation } from "./observation.ts";
import { isContact, type Probes } from "./probes.ts";
import { evaluateCluster } from "./problems.ts";
import { type Audience, redact } from "./redaction.ts";

export interface ClusterReportDeps
  extends Pick<MemberCore, "clock" | "network" | "options" | "memberId" | "state" | "raft"> {
  readonly local: Pick<LocalReport, "report" | "prefixQuotas">;
  readonly peerStatus: Pick<PeerStatus, "lastContact">;
  readonly elections: Pick<Elections, "leaderId" | "unplannedCount">;
  readonly usage: Pick<UsageMonitor, "uptimeMs">;
  /** Random, and different after every startup. */
  readonly instanceId: string;
}

/** Returns the report without its header. */
export function buildClusterReport(
  deps: ClusterReportDeps,
  audience: Audience,
  probes: Probes,
): HealthReport {
  const { state, usage, clock, elections, options, memberId } = deps;
  const { leaderId } = elections;
  const prefixQuotas = deps.local.prefixQuotas();
  const unixMs = Math.round(clock.wallMs());
  const evaluation = evaluateCluster({
    reporterId: memberId,
    leaderId,
    unixMs,
    uptimeMs: usage.uptimeMs,
    members: describeMembers(deps, probes).map((member) => redact(member, audience)),
    isMigratingFrom34: needsFullStop(state.members.clusterVersion),
    isDivergenceDecided: probes.comparison.isDecided,
    // A full quota must raise its alert even for a scraper that may not see the prefix.
    prefixQuotas:
      audience === "admin" ? prefixQuotas : prefixQuotas.map((quota) => ({ ...quota, scope: "" })),
    alarms: state.alarms.list(AlarmType.NONE), // NONE selects all types.
    space: state.alarms.isActive(AlarmType.NOSPACE) ? observeSpace(state, audience) : undefined,
    history: audience === "admin" ? probes.history : undefined,
    isKubernetes: audience === "admin" && hasKubernetesKeys(state.mvcc.spaceUsage),
    leaderChanges: elections.unplannedCount,
    heartbeatMs: options.tickMs,
  });
  return {
    ...evaluation,
    header: undefined,
    reporterId: memberId,
    leaderId,
    unixMs,
    prefixQuotas: audience === "admin" ? prefixQuotas : [],
    endpoints: [],
    reporterInstance: deps.instanceId,
    autoMaintenance: options.autoMaintenance,
  };
}

function describeMembers(deps: ClusterReportDeps, probes: Probes): MemberHealth[] {
  const { startedMs, commitIndex, responses, goEtcdVersions, comparison } = probes;
  const { state, memberId, clock, peerStatus, raft, network, elections } = deps;
  const records = state.members.all().sort((a, b) => (displayName(a) < displayName(b) ? -1 : 1));
  const local = deps.local.report();
  // A lagging follower does not know the cluster's commit index, but its peers have applied more.
  const peerIndexes = [...responses.values()]
    .filter(isContact)
    .map(({ report }) => report?.appliedIndex ?? 0);
  const newestIndex = maxOf(peerIndexes, raft.commit);
  return records.map((record): MemberHealth => {
    const { id, isLearner } = record;
    const isLocal = id === memberId;
    const last = peerStatus.lastContact(id);
    const response = responses.get(id);
    const reachable = isLocal || isContact(response);
    const report = isLocal ? local : last?.report;
    const silentMs = last === undefined ? -1 : Math.round(clock.monotonicMs() - last.atMs);
    // A peer's report can be a second old, and entries committed since then are not its lag.
    const expectedIndex = isLocal ? newestIndex : commitIndex;
    const isStale = report === undefined || (last !== undefined && last.atMs < startedMs);
    const lag = isStale ? matchLag(raft, id) : expectedIndex - report.appliedIndex;
    const sample = comparison.samples.get(id);
    const isDisputed = reachable && report !== undefined && report.disputedBy.length > 0;
    return {
      id,
      name: printable(record.name),
      peerUrls: record.peerUrls.map(printable),
      clientUrls: record.clientUrls.map(printable),
      role: isLearner ? "learner" : id === elections.leaderId ? "leader" : "follower",
      status: "", // Set by `evaluateCluster`.
      reachable,
      probeError: response instanceof PeerError ? printable(response.message) : "",
      probeErrorKind: response instanceof PeerError ? response.kind : "",
      raftConnected: isLocal || network.activeSinceMs(id) !== undefined,
      lastContactMs: isLocal ? 0 : silentMs,
      etcdVersion: printable(report?.etcdVersion ?? goEtcdVersions.get(id) ?? ""),
      raftLag: reachable && lag !== undefined ? Math.max(0, lag) : -1,
      revision: sample?.revision ?? 0,
      checksum: sample === undefined ? "" : checksumText(sample.fingerprint),
      comparedIndex: sample?.index ?? 0,
      // A member's own report of a dispute may be older than a comparison that has decided it.
      diverged: comparison.suspects.has(id) || (isDisputed && !comparison.isDecided),
      report,
    };
  });
}

/**
 * Returns the lag of a member that has sent no current report, as the commit index minus the
 * member's Raft match index. Only the leader knows the match index, so other members get
 * undefined.
 */
function matchLag(raft: Raft, id: bigint): number | undefined {
  const { commit, progress } = raft.status();
  const match = progress.get(id)?.match;
  return match === undefined ? undefined : commit - match;
}

function observeSpace({ quota, mvcc }: State, audience: Audience): SpaceObservation | undefined {
  if (!Number.isFinite(quota.quotaBytes)) return undefined;
  return {
    liveBytes: mvcc.spaceUsage.liveBytes,
    quotaBytes: quota.quotaBytes,
    largestPrefixes:
      audience === "admin" ? largestPrefixesText(mvcc.spaceUsage, Column.LiveBytes) : "",
    reclaimsAutomatically: !quota.countsFile,
  };
}
