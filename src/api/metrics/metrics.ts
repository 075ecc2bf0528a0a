// Defines the metrics of the core. The names, labels and bucket bounds of `etcd_*` metrics match
// etcd 3.7, because dashboards and alert rules depend on them (etcd.io/docs/v3.6/metrics). Metrics
// named `quorate_*` are extensions.

import { ETCD_VERSION } from "../../base/etcd-version.ts";
import { Counter, type Family, Gauge } from "../../base/metrics.ts";
import { labelText } from "../../base/printable.ts";
import type { JobQueue } from "../../io/job-queue.ts";
import type { Member } from "../../server/member/member.ts";
import { idText } from "../../state/members.ts";
import { alarmName } from "../common/alarm-name.ts";
import {
  counters,
  gauges,
  histograms,
  type Metric,
  type MetricSource,
  type Sample,
} from "../http/exposition.ts";
import type { HealthChecks } from "../http/health-checks.ts";

export function memberMetrics({ member, health, guard, serverInfo }: MetricDeps): Metric[] {
  return [
    ...identityMetrics(member, serverInfo),
    ...raftMetrics(member),
    ...healthMetrics(health, guard),
    ...storeMetrics(member),
    ...compactionMetrics(member),
    ...diskMetrics(member),
    ...diskHangMetrics(member),
    ...watchMetrics(member),
    ...leaseMetrics(member),
    ...integrityMetrics(member),
    ...admissionMetrics(member),
    ...followerMetrics(member),
    ...jobMetrics(member),
    ...placeholderMetrics(),
  ];
}

function integrityMetrics(member: Member): Metric[] {
  const { scrubber } = member.integrity;
  return [
    ...gauges({
      quorate_scrub_progress_ratio: [
        "Progress of the current database scrub, from 0 to 1.",
        () => scrubber.progress,
      ],
      quorate_scrub_last_success_timestamp_seconds: [
        "Unix time at which a scrub (background scan) last verified the whole database; 0 if none has since startup.",
        () => scrubber.lastCompletedMs / 1000,
      ],
    }),
    ...counters({
      quorate_scrub_verified_bytes_total: [
        "Total bytes verified by database scrubs.",
        scrubber.verifiedBytes,
      ],
    }),
  ];
}

function storeMetrics(member: Member): Metric[] {
  const { mvcc } = member;
  const m = mvcc.metrics;
  return [
    ...counters({
      etcd_mvcc_range_total: ["Total range reads served.", m.ranges],
      etcd_mvcc_put_total: ["Total puts applied.", m.puts],
      etcd_mvcc_delete_total: ["Total deletes applied.", m.deletes],
      etcd_mvcc_txn_total: ["Total multi-operation transactions.", m.txns],
    }),
    ...histograms({
      etcd_mvcc_hash_duration_seconds: ["Latency of Hash requests.", member.metrics.hashSeconds],
      etcd_mvcc_hash_rev_duration_seconds: [
        "Latency of HashKV requests.",
        member.metrics.hashKvSeconds,
      ],
    }),
    ...gauges({
      etcd_debugging_auth_revision: [
        "Current revision of the auth store.",
        () => member.state.authStore.revision,
      ],
      etcd_debugging_mvcc_keys_total: ["Number of keys.", () => mvcc.index.liveCount],
      etcd_debugging_mvcc_current_revision: [
        "Current revision of the store.",
        () => mvcc.currentRevision,
      ],
      etcd_debugging_mvcc_compact_revision: [
        "Revision of the last compaction.",
        () => mvcc.compactRevision,
      ],
      etcd_debugging_mvcc_total_put_size_in_bytes: [
        "Total key and value bytes written by puts.",
        m.putBytes,
      ],
    }),
  ];
}

function compactionMetrics({ maintenance, admission, backend }: Member): Metric[] {
  const { compactor } = maintenance;
  const { flowControl, writeQueue } = admission;
  const m = compactor.metrics;
  return [
    ...counters({
      etcd_debugging_mvcc_db_compaction_keys_total: [
        "Total key revisions deleted by compaction.",
        m.keys,
      ],
      quorate_apply_pause_seconds_total: [
        "Total time for which this follower has paused applying entries, so that its compaction could catch up.",
        m.applyPauseSeconds,
      ],
      quorate_write_delay_seconds_total: [
        "Total time that writes have waited for flow control, the bulk window, a compaction, memory or disk space.",
        writeQueue.waitedSeconds,
      ],
    }),
    ...gauges({
      etcd_debugging_mvcc_db_compaction_last: [
        "Unix time at which the last compaction finished.",
        m.lastUnixSeconds,
      ],
      quorate_compaction_debt_bytes: [
        "Bytes by which the running compaction has fallen behind the clients' writes.",
        () => compactor.measureDebt(),
      ],
      quorate_write_slowdown_ratio: [
        "Strength of flow control, from 0 to 1. Its cube is the delay of a write in seconds.",
        () => flowControl.slowdown,
      ],
      quorate_backend_pinned_bytes: [
        "Size of the free pages that cannot be reused until a scrub, backup or snapshot has ended.",
        () => backend.pinnedBytes,
      ],
    }),
    ...histograms({
      etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds: [
        "Duration of one compaction batch.",
        m.pauseMs,
      ],
      etcd_debugging_mvcc_db_compaction_total_duration_milliseconds: [
        "Duration of a compaction.",
        m.totalMs,
      ],
      etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds: [
        "Duration of one time slice of key index compaction.",
        m.indexPauseMs,
      ],
    }),
  ];
}

function diskHangMetrics({ diskHealth }: Member): Metric[] {
  return [
    ...gauges({
      quorate_disk_hang_seconds: [
        "How long this member has been waiting for the WAL or the database without progress.",
        () => diskHealth.hang.waitMs / 1000,
      ],
    }),
    ...counters({
      quorate_client_sheds_total: [
        "Total times that this member disconnected its clients because its disk was hung.",
        diskHealth.shedding.sheds,
      ],
    }),
  ];
}

function diskMetrics(member: Member): Metric[] {
  const { backend, metrics: m } = member;
  const b = backend.metrics;
  const w = member.walMetrics;
  return [
    ...gauges({
      etcd_mvcc_db_total_size_in_bytes: [
        "Size of the database, including free pages.",
        () => backend.sizeBytes,
      ],
      etcd_mvcc_db_total_size_in_use_in_bytes: [
        "Size of the database without free pages.",
        () => backend.sizeInUseBytes,
      ],
      etcd_mvcc_db_open_read_transactions: [
        "Number of open backend read transactions.",
        () => backend.readTxCount,
      ],
      etcd_disk_defrag_inflight: ["1 while a defragmentation is running.", b.defragInflight],
      etcd_disk_wal_write_bytes_total: ["Total bytes written to the WAL.", w.writtenBytes],
    }),
    ...histograms({
      etcd_disk_backend_commit_duration_seconds: ["Latency of backend commits.", b.commitSeconds],
      etcd_disk_backend_defrag_duration_seconds: [
        "Duration of backend defragmentations.",
        b.defragSeconds,
      ],
      etcd_disk_backend_snapshot_duration_seconds: [
        "How long backend snapshots stayed open.",
        b.snapshotSeconds,
      ],
      etcd_debugging_disk_backend_commit_rebalance_duration_seconds: [
        "Duration of the rebalance phase of a backend commit.",
        b.rebalanceSeconds,
      ],
      etcd_debugging_disk_backend_commit_spill_duration_seconds: [
        "Duration of the spill phase of a backend commit.",
        b.spillSeconds,
      ],
      etcd_debugging_disk_backend_commit_write_duration_seconds: [
        "Duration of the write phase of a backend commit.",
        b.writeSeconds,
      ],
      etcd_disk_wal_fsync_duration_seconds: ["WAL fsync latency.", w.syncSeconds],
      etcd_disk_wal_write_duration_seconds: ["WAL write latency.", w.writeSeconds],
      etcd_snap_db_fsync_duration_seconds: [
        "Latency of the fsync of a received database snapshot.",
        m.snapDbFsyncSeconds,
      ],
      etcd_snap_db_save_total_duration_seconds: [
        "Time to receive and save a database snapshot.",
        m.snapDbSaveSeconds,
      ],
      etcd_snap_fsync_duration_seconds: [
        "Latency of the fsync of a .snap file.",
        m.snapFsyncSeconds,
      ],
      etcd_debugging_snap_save_total_duration_seconds: [
        "Time to save a .snap file.",
        m.snapSaveTotalSeconds,
      ],
      etcd_debugging_snap_save_marshalling_duration_seconds: [
        "Time to encode a .snap file.",
        m.snapSaveMarshallingSeconds,
      ],
    }),
  ];
}

// Server metrics: identity, Raft, requests and health.

interface ServerInfo {
  /** For example, "node v20.20.2". */
  readonly runtimeVersion: string;
  readonly featureGates: readonly {
    readonly name: string;
    readonly stage: string;
    readonly isEnabled: boolean;
  }[];
}

interface MetricDeps {
  readonly member: Member;
  readonly health: HealthChecks;
  /** The API's request guard (api/guard.ts), which counts the client requests. */
  readonly guard: { readonly clientRequests: Family<Counter> };
  readonly serverInfo: ServerInfo;
}

function identityMetrics(member: Member, serverInfo: ServerInfo): Metric[] {
  const id = idText(member.id);
  const infoMetric = (label: string, text: () => string): MetricSource => {
    return () => [{ labels: { [label]: text() }, value: 1 }];
  };
  return [
    ...gauges({
      etcd_cluster_version: [
        "Always 1. The label holds the cluster version.",
        infoMetric("cluster_version", () =>
          (member.state.members.clusterVersion ?? "3.0.0").replace(/\.\d+$/, ""),
        ),
      ],
      etcd_server_version: [
        "Always 1. The label holds the etcd version that this member implements.",
        infoMetric("server_version", () => ETCD_VERSION),
      ],
      etcd_server_go_version: [
        "Always 1. The label holds the JavaScript runtime's version. Named for etcd compatibility.",
        infoMetric("server_go_version", () => serverInfo.runtimeVersion),
      ],
      etcd_server_id: [
        "Always 1. The label holds this member's ID.",
        infoMetric("server_id", () => id),
      ],
      etcd_server_feature_enabled: [
        "1 for an enabled feature gate, 0 for a disabled one.",
        () =>
          serverInfo.featureGates.map(({ name, stage, isEnabled }) => ({
            labels: { name, stage },
            value: Number(isEnabled),
          })),
      ],
      etcd_debugging_server_alarms: [
        "1 for each active alarm.",
        () =>
          member.status.alarms.map(({ memberID, alarm }) => ({
            labels: { server_id: idText(memberID), alarm_type: alarmName(alarm) },
            value: 1,
          })),
      ],
    }),
  ];
}

function raftMetrics(member: Member): Metric[] {
  const m = member.metrics;
  return [
    ...gauges({
      // Read from Raft, because a member with a hung disk never gets the Ready that reports a
      // change.
      etcd_server_has_leader: [
        "1 if this member has a leader.",
        () => Number(member.status.hasLeader),
      ],
      etcd_server_is_leader: [
        "1 if this member is the leader.",
        () => Number(member.status.isLeader),
      ],
      etcd_server_is_learner: [
        "1 if this member is a learner.",
        () => Number(member.status.isLearner),
      ],
      etcd_server_proposals_committed_total: [
        "Index of the last committed Raft entry.",
        () => member.status.commitIndex,
      ],
      etcd_server_proposals_applied_total: [
        "Index of the last applied Raft entry.",
        () => member.status.appliedIndex,
      ],
      etcd_server_proposals_pending: [
        "Number of proposals waiting to be applied.",
        () => member.replication.proposals.pendingCount,
      ],
      etcd_server_quota_backend_bytes: [
        "The backend quota in bytes.",
        () => member.state.quota.quotaBytes,
      ],
      etcd_server_snapshot_apply_in_progress_total: [
        "1 while a snapshot from the leader is being applied.",
        m.snapshotApplyInProgress,
      ],
    }),
    ...counters({
      etcd_server_leader_changes_seen_total: [
        "Total leader changes observed by this member.",
        m.leaderChangesSeen,
      ],
      etcd_server_learner_promote_successes: [
        "Total successful learner promotions.",
        member.cluster.promotion.successes,
      ],
      etcd_server_learner_promote_failures: [
        "Total failed learner promotions, by reason.",
        member.cluster.promotion.failures,
      ],
      etcd_server_heartbeat_send_failures_total: [
        "Total heartbeats that this member sent late while it was the leader.",
        m.heartbeatSendFailures,
      ],
      quorate_leadership_transfers_total: [
        "Total times that this member transferred leadership automatically, by reason.",
        m.leadershipTransfers,
      ],
      quorate_wal_entries_sent_total: [
        "Total Raft entries that this member read from its WAL and sent to lagging followers.",
        m.walEntriesSent,
      ],
      quorate_repeated_snapshots_total: [
        "Total snapshots sent to a member that had not caught up since its previous snapshot.",
        m.repeatedSnapshots,
      ],
      etcd_server_proposals_failed_total: ["Total failed proposals.", m.proposalsFailed],
      etcd_server_slow_apply_total: [
        "Total Raft entries that took longer than --warning-apply-duration to apply.",
        m.slowApply,
      ],
      etcd_server_slow_read_indexes_total: [
        "Total ReadIndex requests that the leader did not confirm in time.",
        m.slowReadIndexes,
      ],
      etcd_server_read_indexes_failed_total: [
        "Total ReadIndex requests that failed because the leader changed.",
        m.readIndexesFailed,
      ],
    }),
    ...histograms({
      etcd_server_apply_duration_seconds: ["Time to apply a Raft entry.", m.applySeconds.family],
      etcd_server_range_duration_seconds: ["Latency of Range requests.", m.rangeSecondsBySuccess],
      etcd_server_request_duration_seconds: [
        "Latency of write requests, from proposal to result.",
        m.requestSeconds.family,
      ],
    }),
  ];
}

function healthMetrics(health: MetricDeps["health"], guard: MetricDeps["guard"]): Metric[] {
  return [
    ...counters({
      etcd_server_client_requests_total: [
        "Total client requests, by type and client API version.",
        guard.clientRequests,
      ],
      etcd_server_health_success: ["Total successful /health checks.", health.successes],
      etcd_server_health_failures: ["Total failed /health checks.", health.failures],
      etcd_server_healthchecks_total: [
        "Total /livez and /readyz checks, by result.",
        health.checkCounts,
      ],
    }),
    ...gauges({
      etcd_server_healthcheck: [
        "Last result of each /livez and /readyz check: 1 for success.",
        health.lastResults,
      ],
    }),
  ];
}

// Watch and lease metrics.

function watchMetrics({ watch, watchScheduler }: Member): Metric[] {
  const m = watchScheduler.metrics;
  return [
    ...counters({
      etcd_debugging_mvcc_events_total: ["Events sent to watchers.", () => watch.eventsSent],
      quorate_watch_write_holds_total: [
        "Times that large writes were delayed, for up to 50 ms, so that watchers could catch up.",
        () => m.writeHolds.value,
      ],
    }),
    ...gauges({
      etcd_debugging_mvcc_watch_stream_total: ["Open watch streams.", () => watch.streams.size],
      etcd_debugging_mvcc_watcher_total: ["Number of watchers.", () => watch.watcherCount],
      etcd_debugging_mvcc_slow_watcher_total: [
        "Number of watchers that lag behind the current revision.",
        () => watch.lag().watchers,
      ],
      etcd_debugging_mvcc_pending_events_total: [
        "Watcher lag in revisions, summed over all watchers.",
        () => watch.lag().revisions,
      ],
      quorate_watch_lag_revisions: [
        "Lag of the slowest watcher, in revisions.",
        () => watch.lag().maxRevisions,
      ],
      quorate_watch_queued_bytes: [
        "Bytes of watch responses that clients have not read yet.",
        () => watch.lag().queuedBytes,
      ],
    }),
    ...histograms({
      etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds: [
        "Time to send a watch response.",
        m.streamSeconds,
      ],
      etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds: [
        "Time to send a watch response, per event.",
        m.perEventSeconds,
      ],
      etcd_debugging_server_watch_send_loop_control_stream_duration_seconds: [
        "Time to handle a control request on a watch stream.",
        m.controlSeconds,
      ],
      etcd_debugging_server_watch_send_loop_progress_duration_seconds: [
        "Time to send a progress notification.",
        m.progressSeconds,
      ],
    }),
  ];
}

function leaseMetrics({ leases }: Member): Metric[] {
  const m = leases.clock.metrics;
  return [
    ...counters({
      etcd_debugging_lease_granted_total: ["Leases granted.", m.granted],
      etcd_debugging_lease_revoked_total: ["Leases revoked.", m.revoked],
      etcd_debugging_lease_renewed_total: [
        "Total lease renewals handled while this member was the leader.",
        m.renewed,
      ],
      etcd_debugging_server_lease_expired_total: [
        "Leases that expired while this member was the leader.",
        m.expired,
      ],
    }),
    ...histograms({
      etcd_debugging_lease_ttl_total: ["TTLs of granted leases, in seconds.", m.ttlSeconds],
    }),
  ];
}

const MEMORY_PRESSURE = { normal: 0, high: 1, exhausted: 2 } as const;

function admissionMetrics({ admission, maintenance }: Member): Metric[] {
  const { auto } = maintenance.scheduler;
  return [
    ...gauges({
      quorate_memory_pressure: [
        "0 if normal, 1 if memory is nearly exhausted, 2 if new keys and leases are being rejected.",
        () => MEMORY_PRESSURE[admission.memory.stats()?.pressure ?? "normal"],
      ],
    }),
    ...counters({
      quorate_throttled_requests_total: [
        "Requests rejected by a throttle.",
        admission.rateLimiter.rejectedByThrottles,
      ],
      quorate_auto_maintenance_actions_total: [
        "Total auto-maintenance actions, such as compactions, by action and result.",
        auto.actions,
      ],
      quorate_auto_maintenance_reclaimed_bytes_total: [
        "Total bytes reclaimed by auto-maintenance.",
        auto.reclaimedBytes,
      ],
    }),
  ];
}

function followerMetrics(member: Member): Metric[] {
  return gauges({
    quorate_follower_lag_entries: [
      "Committed Raft entries not yet replicated to a follower. Reported by the leader.",
      () =>
        [...member.status.raftStatus().progress]
          .filter(([id]) => id !== member.id)
          .map(([id, { match }]) => ({
            labels: { member: memberLabel(member, id) },
            value: Math.max(0, member.status.commitIndex - match),
          })),
    ],
  });
}

function jobMetrics({ clock }: Member): Metric[] {
  const { internal, clients } = clock.jobs;
  const queues = Object.entries({ internal, clients });
  const perQueue = (read: (queue: JobQueue) => number) => (): Sample[] =>
    queues.map(([name, queue]) => ({ labels: { queue: name }, value: read(queue) }));
  return [
    ...gauges({
      quorate_jobs_queued: [
        "Number of jobs waiting to run. A job is long-running work that is split into time slices.",
        perQueue((queue) => queue.waitingCount),
      ],
    }),
    ...counters({
      quorate_jobs_busy_seconds_total: [
        "Total time spent running jobs (long-running work that is split into time slices).",
        perQueue((queue) => queue.busyMs / 1000),
      ],
    }),
  ];
}

/** Returns a member's name, with its ID if the name alone does not identify it. */
export function memberLabel({ state: { members } }: Member, id: bigint): string {
  const name = members.find(id)?.name;
  if (!name) return idText(id);
  const isShared = members.all().some((other) => other.name === name && other.id !== id);
  return isShared ? `${labelText(name)} (${idText(id)})` : labelText(name);
}

const PLACEHOLDER_HELP = "Always 0. Exported for compatibility with etcd dashboards.";

/**
 * Returns etcd metrics that do not apply to a Quorate member, so that dashboards still find them.
 */
function placeholderMetrics(): Metric[] {
  const counter = (name: string): Metric =>
    counters({ [name]: [PLACEHOLDER_HELP, new Counter()] })[0]!;
  const gauge = (name: string): Metric => gauges({ [name]: [PLACEHOLDER_HELP, new Gauge()] })[0]!;
  return [
    counter("etcd_debugging_store_expires_total"),
    counter("etcd_debugging_store_watch_requests_total"),
    gauge("etcd_debugging_store_watchers"),
    gauge("etcd_grpc_proxy_cache_hits_total"),
    gauge("etcd_grpc_proxy_cache_keys_total"),
    gauge("etcd_grpc_proxy_cache_misses_total"),
    counter("etcd_grpc_proxy_events_coalescing_total"),
    gauge("etcd_grpc_proxy_watchers_coalescing_total"),
  ];
}
