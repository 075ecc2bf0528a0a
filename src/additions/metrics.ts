// Defines the metrics of the additions. The core's are in api/metrics/metrics.ts.

import {
  counters,
  gauges,
  type Metric,
  oncePerScrape,
  type Sample,
  type Scrape,
} from "../api/http/exposition.ts";
import { memberLabel } from "../api/metrics/metrics.ts";
import { byteText } from "../base/byte-text.ts";
import { KeyedMap } from "../base/keyed-map.ts";
import { labelText } from "../base/printable.ts";
import { COLUMN_COUNT, Column } from "../state/accounting/prefix-tree.ts";
import type { HealthReport, PeerLink, Resource } from "../wire/generated/messages/quorate.ts";
import { isLocalProblem, memberNameById, STATUSES } from "../wire/health-report.ts";
import { ALERT_SEVERITIES } from "../wire/problem-table.ts";
import type { Archiver } from "./backup/archiver.ts";
import type { Backups } from "./backup/backups.ts";
import { groupBy } from "./health/observation.ts";
import type { FullMember } from "./member.ts";
import { hasKubernetesKeys, prefixRows } from "./usage/usage.ts";

export function additionMetrics(member: FullMember): Metric[] {
  return [
    ...usageMetrics(member),
    ...verdictMetrics(member),
    ...symptomMetrics(member),
    ...statusMetrics(member),
    ...linkMetrics(member),
    ...counters({
      quorate_repairs_total: [
        "Total times that this member has replaced its corrupted database, up to 50. Survives a restart.",
        () => member.additions.events.timesOf("repair").length,
      ],
    }),
  ];
}

// Storage usage metrics. To bound label cardinality, only the largest key
// prefixes (see `PREFIX_DEPTH`) and the busiest clients get their own series, and the rest are
// summed as "(other)". Without `includeNames`, the total is labeled "(names hidden)".

/**
 * Maximum series per metric. More series would not fit on a dashboard and would inflate every
 * scrape.
 */
const MAX_PREFIX_SERIES = 20;
const MAX_CLIENT_SERIES = 20;
const PREFIX_DEPTH = 2;
/** Two levels would put all of Kubernetes into one series, because "/" is the first. */
const KUBERNETES_PREFIX_DEPTH = 3;
const OTHER = "(other)";
/**
 * Differs from `OTHER`, which would suggest that no prefix or client is large enough to be listed.
 */
const HIDDEN = "(names hidden)";

export function usageMetrics(member: FullMember): Metric[] {
  const { backups, archiver } = member.additions;
  return [
    ...(backups === undefined ? [] : backupMetrics(backups)),
    ...(archiver === undefined ? [] : archiveMetrics(backups!, archiver)),
    ...gauges({
      quorate_prefix_live_bytes: [
        "Size of the latest revisions of the keys under a prefix.",
        (includeNames) => prefixSamples(member, Column.LiveBytes, includeNames),
      ],
      quorate_prefix_history_bytes: [
        "Size of the superseded revisions and tombstones under a prefix.",
        (includeNames) => prefixSamples(member, Column.HistoryBytes, includeNames),
      ],
      quorate_prefix_keys: [
        "Number of keys under a prefix.",
        (includeNames) => prefixSamples(member, Column.Keys, includeNames),
      ],
    }),
    ...counters({
      quorate_prefix_written_bytes_total: [
        "Total bytes written under a prefix.",
        monotonicRemainder((includeNames) =>
          prefixSamples(member, Column.WrittenBytes, includeNames),
        ),
      ],
      quorate_client_writes_total: [
        "Total write requests, by client.",
        monotonicRemainder((includeNames) => writerSamples(member, includeNames)),
      ],
    }),
  ];
}

function linkMetrics(member: FullMember): Metric[] {
  const { links } = member.additions;
  const labelsOf = (id: bigint) => ({ member: memberLabel(member, id) });
  const byPeer = (read: (link: PeerLink) => number) => (): Sample[] =>
    links.report().map((link) => ({ labels: labelsOf(link.memberId), value: read(link) }));
  return gauges({
    quorate_peer_round_trip_seconds: [
      "Median of the latest round trips to a peer, without delays in either process. 0 if unknown.",
      byPeer(({ roundTripUs }) => roundTripUs / 1e6),
    ],
    quorate_peer_disruptions: [
      "How often in the last minute the network delayed a peer's responses by at least 180 ms.",
      byPeer(({ disruptions }) => disruptions),
    ],
    quorate_peer_clock_offset_seconds: [
      "A peer's wall clock minus this member's. 0 if unknown or within the measurement error.",
      byPeer(({ clockOffsetMs }) => clockOffsetMs / 1000),
    ],
  });
}

/** This member's health report, from which deploy/alerts.yml derives the alerts. */
function verdictMetrics({ additions: { health } }: FullMember): Metric[] {
  const fromReport =
    (read: (report: HealthReport) => Sample[]) =>
    (includeNames: boolean): Sample[] => {
      const report = health.scrapedReport(includeNames ? "admin" : "unauthenticated");
      return report === undefined ? [] : read(report);
    };
  const prepare = (done: () => void): void => health.prepareScrape(done);
  return gauges({
    quorate_health_status: [
      "The status of the cluster as this member sees it: 0 for HEALTHY, 1 for DEGRADED, 2 for CRITICAL.",
      fromReport(({ status }) => [{ labels: {}, value: STATUSES.indexOf(status) }]),
    ],
    quorate_fault_tolerance: [
      "How many more voters can fail without quorum loss, as this member sees it. -1 if it cannot commit.",
      fromReport(({ faultTolerance }) => [{ labels: {}, value: faultTolerance }]),
    ],
    quorate_problems: [
      "Number of problems that this member reports, by code, severity, affected member and runbook. The label local is true for a problem of this member that a network partition would not explain.",
      fromReport(problemSamples),
    ],
  }).map((metric) => ({ ...metric, prepare }));
}

/** Exports none of a problem's text, which can name keys and clients. */
function problemSamples(report: HealthReport): Sample[] {
  const labelSets = report.problems.map((problem) => ({
    code: problem.code,
    local: String(isLocalProblem(report, problem)),
    member: problem.memberId === 0n ? "" : memberNameById(report, problem.memberId),
    runbook: problem.runbook,
    severity: ALERT_SEVERITIES[problem.severity]!,
  }));
  return groupBy(labelSets, JSON.stringify).map((same) => ({
    labels: same[0],
    value: same.length,
  }));
}

/** The measurements behind the symptoms (health/symptoms.ts). */
function symptomMetrics({ additions, metrics: { requests } }: FullMember): Metric[] {
  const byType = (field: "total" | "failed") => (): Sample[] => [
    { labels: { type: "read" }, value: requests.reads[field] },
    { labels: { type: "write" }, value: requests.writes[field] },
  ];
  return [
    ...gauges({
      quorate_wait_seconds: [
        "How long this member's commits, applies, linearizable reads or writes have been waiting or failing, or it has been pausing repeatedly.",
        () => {
          const { commitMs, applyMs, readMs, writeMs, pauseMs } = additions.waits.report();
          const waits = {
            commit: commitMs,
            apply: applyMs,
            read: readMs,
            write: writeMs,
            pause: pauseMs,
          };
          return Object.entries(waits).map(([operation, durationMs]) => ({
            labels: { operation },
            value: durationMs / 1000,
          }));
        },
      ],
      quorate_caught_up: [
        "0 from a startup, an election, or 5 seconds of being paused, blocked or leaderless, until this member has caught up with a leader that has committed an entry.",
        () => Number(additions.waits.isCaughtUp),
      ],
    }),
    ...counters({
      quorate_requests_total: [
        "Total key-value and lease requests that have ended.",
        byType("total"),
      ],
      quorate_requests_failed_total: [
        "Total requests that the member could not serve, or whose client gave up after a long wait.",
        byType("failed"),
      ],
    }),
  ];
}

/** The measurements behind `etcdctl status`, for dashboards. */
function statusMetrics(member: FullMember): Metric[] {
  const { local, starvation, followerLag } = member.additions;
  const resources = oncePerScrape(({ includeNames }) => local.resources(includeNames));
  /** Resources for which `read` returns a negative value are omitted. */
  const samples = (scrape: Scrape, read: (resource: Resource) => number): Sample[] =>
    resources(scrape).flatMap((resource) => {
      const value = read(resource);
      const labels = {
        kind: resource.kind,
        scope: resource.scope,
        // A prefix can have a quota on both its bytes and its key count.
        unit: resource.unit,
      };
      return value < 0 ? [] : [{ labels, value }];
    });
  return gauges({
    quorate_resource_usage_ratio: [
      "Usage of a resource as a fraction of its limit.",
      (_, scrape) => samples(scrape, ({ used, limit }) => (limit > 0 ? used / limit : -1)),
    ],
    quorate_resource_exhaustion_seconds: [
      "Projected seconds until a resource is exhausted. Absent if that is more than a year away.",
      (_, scrape) => samples(scrape, ({ exhaustedInMs }) => exhaustedInMs / 1000),
    ],
    quorate_cpu_starvation_ratio: [
      "Fraction of the last 30 seconds in which the process had work to do but was not running.",
      () => starvation.starvedRatio,
    ],
    quorate_follower_lag_seconds: [
      "Age of the oldest committed Raft entry that a follower or learner has not stored, or NaN if it is unknown. Reported by the leader.",
      () => {
        const lags = followerLag.report();
        return [...member.status.raftStatus().progress.keys()]
          .filter((id) => id !== member.id)
          .map((id) => ({
            labels: { member: memberLabel(member, id) },
            value: (lags.find(({ memberId }) => memberId === id)?.lagMs ?? Number.NaN) / 1000,
          }));
      },
    ],
  });
}

function ageSeconds({ ageMs }: { readonly ageMs: number }): number {
  return ageMs < 0 ? Number.NaN : ageMs / 1000;
}

function backupMetrics(backups: Backups): Metric[] {
  return [
    ...gauges({
      quorate_backup_age_seconds: [
        "Age of the newest verified backup; NaN if there is none.",
        () => ageSeconds(backups.health()),
      ],
      quorate_backup_unchecked_seconds: [
        "Time since the newest backup was last seen, if the destination cannot be listed; otherwise 0.",
        () => backups.health().uncheckedMs / 1000,
      ],
      quorate_backup_revision: [
        "Revision of the newest verified backup.",
        () => backups.latest?.revision ?? Number.NaN,
      ],
      quorate_backup_keys: [
        "Number of keys in the newest verified backup.",
        () => backups.latest?.keyCount ?? Number.NaN,
      ],
      quorate_backup_size_bytes: [
        "Size of the newest verified backup after compression; NaN if it is unknown.",
        () => backups.latest?.sizeBytes ?? Number.NaN,
      ],
    }),
    ...counters({
      quorate_backups_total: ["Total backup attempts, by result.", backups.results],
    }),
  ];
}

function archiveMetrics(backups: Backups, archiver: Archiver): Metric[] {
  return [
    ...gauges({
      quorate_backup_continuous_age_seconds: [
        "Age of the latest point that continuous backup can restore; NaN if there is none since startup.",
        () => ageSeconds(backups.health().archive!),
      ],
      quorate_backup_continuous_queue_bytes: [
        "Size of the continuous backup files that are waiting to be uploaded.",
        () => archiver.queuedBytes,
      ],
    }),
    ...counters({
      quorate_backup_continuous_uploaded_bytes_total: [
        "Total size of the continuous backup files that have been uploaded, before compression.",
        archiver.uploadedBytes,
      ],
      quorate_backup_continuous_overflows_total: [
        "Total upload queue overflows. Each leaves a gap in this member's continuous backup.",
        archiver.overflows,
      ],
    }),
  ];
}

function* prefixSamples(
  { mvcc }: FullMember,
  column: number,
  includeNames: boolean,
): Iterable<Sample> {
  const maxDepth = hasKubernetesKeys(mvcc.spaceUsage) ? KUBERNETES_PREFIX_DEPTH : PREFIX_DEPTH;
  const rows = prefixRows(mvcc.spaceUsage, "", maxDepth, /* scan */ undefined)!;
  // The first row is for the empty prefix, so it covers all keys.
  const total = rows[0]!.sums[column]!;
  // A prefix at the deepest level reports the total of its subtree. To avoid double counting, a
  // shorter prefix reports only the keys that are directly under it.
  const largest = rows
    .filter(({ sums }) => sums[Column.Keys]! + sums[Column.HistoryRecords]! > 0)
    .map(({ node, prefix, depth, sums }) => ({
      prefix: prefix === "" ? "(no prefix)" : prefix,
      value:
        depth === maxDepth
          ? sums[column]!
          : mvcc.spaceUsage.tree.counters[node * COLUMN_COUNT + column]!,
    }))
    .filter(({ value }) => value > 0)
    .sort((a, b) => b.value - a.value)
    .slice(0, includeNames ? MAX_PREFIX_SERIES : 0);
  let shown = 0;
  for (const { prefix, value } of largest) {
    shown += value;
    yield { labels: { prefix: bytesLabel(prefix) }, value };
  }
  yield { labels: { prefix: includeNames ? OTHER : HIDDEN }, value: total - shown };
}

function* writerSamples(
  { additions: { usage } }: FullMember,
  includeNames: boolean,
): Iterable<Sample> {
  const { clients } = usage;
  let shown = 0;
  for (const row of clients.topWriters(includeNames ? MAX_CLIENT_SERIES : 0)) {
    shown += row.writes;
    const { user, certificateName, address, agent } = row.client;
    yield {
      labels: {
        user: labelText(user),
        certificate: labelText(certificateName),
        address,
        agent: bytesLabel(agent),
      },
      value: row.writes,
    };
  }
  const labels = { user: "", certificate: "", address: includeNames ? OTHER : HIDDEN, agent: "" };
  yield { labels, value: clients.totalWrites - shown };
}

/**
 * Wraps a counter whose last sample is the remainder, `OTHER`, so that it counts only what happened
 * while a name was not listed. Otherwise, it would jump by a name's whole count whenever that name
 * enters or leaves the list, and `rate()` would show a burst.
 */
function monotonicRemainder(
  read: (includeNames: boolean) => Iterable<Sample>,
): (includeNames: boolean) => Iterable<Sample> {
  let previous = new KeyedMap<string, number>();
  let previousTotal = 0;
  let remainder = 0;
  return (includeNames) => {
    if (!includeNames) return read(includeNames);
    const listed = [...read(includeNames)];
    const total = listed.reduce((sum, { value }) => sum + value, 0);
    const { labels } = listed.pop()!;
    const current = new KeyedMap(
      listed.map((sample) => [JSON.stringify(sample.labels), sample.value]),
    );
    let increase = total - previousTotal;
    for (const [name, value] of current) increase -= Math.max(0, value - (previous.get(name) ?? 0));
    remainder += Math.max(0, increase);
    previous = current;
    previousTotal = total;
    return [...listed, { labels, value: remainder }];
  };
}

/** Returns the label value for bytes that are held as a Latin-1 string. */
function bytesLabel(bytes: string): string {
  return labelText(byteText(Buffer.from(bytes, "latin1")));
}
