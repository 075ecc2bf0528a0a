// Declares every problem that `etcdctl status` can report. docs/reference/problems.md and
// deploy/alerts.yml are generated from this table, including the comment above each row.
//
// The verdict is about the cluster, so a problem needs a severity above NOTICE only if an operator
// should act on the cluster, and if it clears when they have.

import type { Problem } from "./generated/messages/quorate.ts";

/** In ascending order. UNKNOWN appears only if etcdctl has no usable report. */
const SEVERITIES = ["NOTICE", "WARNING", "CRITICAL", "UNKNOWN"] as const;
export type Severity = (typeof SEVERITIES)[number];

/** The `severity` label in Prometheus, with the values that Alertmanager routes usually expect. */
export const ALERT_SEVERITIES: Readonly<Record<string, string>> = {
  NOTICE: "info",
  WARNING: "warning",
  CRITICAL: "critical",
};

/** The pages in docs/runbooks that problems and alerts refer to. */
type Runbook =
  | ("backup-failed" | "certificates" | "clock-skew" | "config-drift" | "corrupted-member")
  | ("cpu-starvation" | "database-space" | "disk-space" | "failed-requests" | "locked-out-client")
  | ("member-down" | "memory" | "network" | "no-fault-tolerance" | "no-leader" | "not-serving")
  | ("quorum-loss" | "runaway-client" | "slow-disk" | "split-brain" | "hung-disk")
  | ("unsafe-restart" | "task-failing");

export type ResourceKind =
  | ("backend-quota" | "prefix-quota" | "disk" | "inodes")
  | ("memory" | "connections");

export type ProblemCode =
  | ("writes-not-committing" | "member-not-serving" | "failed-requests" | "no-quorum" | "no-leader")
  | ("member-unreachable" | "member-not-started" | "member-previous-incarnation" | "peer-tls")
  | ("member-crashed" | "repeated-snapshots" | "leader-changes")
  | ("quarantined" | "diverged" | "no-space" | "member-repaired" | "evicted-data" | ResourceKind)
  | ("disk-hung" | "slow-disk" | "cpu-starvation" | "clock-skew" | "task-failing" | "files-deleted")
  | ("member-moved" | `link-${"mtu" | "one-way" | "down" | "lossy" | "slow"}`)
  | ("no-fault-tolerance" | "force-new-cluster" | "tls-files-unusable" | "certificate-expiry")
  | ("backup-failed" | "continuous-backup-failing" | "backup-lost" | "backup-timeline-closed")
  | ("no-backups" | "retention-cut-short")
  | ("config-drift" | "peer-port-admits-clients" | "client-locked-out" | "throttle-active")
  | ("split-brain" | "duplicate-member" | "stale-member" | "member-partitioned" | "peer-link")
  | ("different-clusters" | `endpoint-${"connection" | "tls" | "auth" | "unsupported"}`)
  | ("incompatible-versions" | "not-checked");

interface ProblemType {
  /** A symptom is what clients experience, and a cause, unlike a risk, can bring it about. */
  readonly kind: "symptom" | "cause" | "risk";
  /** The first one is the default. */
  readonly severities: readonly [Severity, ...Severity[]];
  readonly runbook: Runbook | "";
  /** The problems that this one replaces; see additions/health/root-causes.ts. */
  readonly explains: readonly ProblemCode[];
}

function rowsOf(kind: ProblemType["kind"]) {
  return (
    severities: ProblemType["severities"],
    runbook: ProblemType["runbook"],
    explains: ProblemType["explains"] = [],
  ): ProblemType => ({ kind, severities, runbook, explains });
}

const [symptom, cause, risk] = [rowsOf("symptom"), rowsOf("cause"), rowsOf("risk")];

const outage = ["member-not-serving"] as const;
/** What a member causes if it is running but cannot follow the leader. */
const notFollowing = [...outage, "repeated-snapshots", "leader-changes"] as const;
const cutOff = ["member-unreachable", ...notFollowing] as const;

export const PROBLEMS: Readonly<Record<ProblemCode, ProblemType>> = {
  /** There is no leader, or the leader has been unable to commit for 5 s. */
  "writes-not-committing": symptom(["CRITICAL"], "not-serving", outage),
  /** A member has been behind, or failing its clients, for 5 s. Critical if all members are. */
  "member-not-serving": symptom(["WARNING", "CRITICAL"], "not-serving"),
  /** Over 5% of the last minute's reads or writes failed, and at least 10. Critical over 50%. */
  "failed-requests": symptom(["WARNING", "CRITICAL"], "failed-requests"),

  /** The reporting member cannot reach a majority of the voters. */
  "no-quorum": cause(["CRITICAL"], "no-leader", ["writes-not-committing", "task-failing"]),
  /** The reporting member reaches a majority of the voters, but has no leader. */
  "no-leader": cause(["CRITICAL"], "no-leader", ["writes-not-committing", "task-failing"]),
  /** A member does not respond on its peer URL. */
  "member-unreachable": cause(["WARNING"], "member-down", outage),
  /** A member was added but has never started. */
  "member-not-started": cause(["WARNING"], "member-down", outage),
  /** A member has data from before the last restore. */
  "member-previous-incarnation": cause(["WARNING"], "member-down", outage),
  /** TLS handshakes with a member fail. */
  "peer-tls": cause(["WARNING"], "certificates", outage),
  /** A member has crashed in the last 15 minutes. A warning if the crashes repeat. */
  "member-crashed": cause(["NOTICE", "WARNING"], "member-down"),
  /** A member has not caught up after more than one snapshot. */
  "repeated-snapshots": cause(["WARNING"], "member-down", outage),
  /** The cluster has lost its leader more than 3 times in 15 minutes. */
  "leader-changes": cause(["NOTICE"], "no-leader"),

  /** A member's database is corrupted. Critical if the repair is failing. */
  quarantined: cause(["WARNING", "CRITICAL"], "corrupted-member", outage),
  /** Members have different data. */
  diverged: cause(["CRITICAL"], "corrupted-member", outage),
  /** The NOSPACE alarm is active. */
  "no-space": cause(["CRITICAL"], "database-space", outage),
  /** A member has repaired itself in the last 24 hours. */
  "member-repaired": risk(["NOTICE"], "corrupted-member"),
  /** Data that a member has set aside still uses disk space. */
  "evicted-data": risk(["NOTICE"], "member-down"),
  /** The backend quota is filling up. */
  "backend-quota": risk(["NOTICE", "WARNING", "CRITICAL"], "database-space"),
  /** History that is recent, or that `--auto-compaction-retention` would keep, did not fit. */
  "retention-cut-short": risk(["NOTICE"], "database-space"),
  /** A prefix quota is filling up. */
  "prefix-quota": risk(["NOTICE"], "database-space"),
  /** A file system is filling up. */
  disk: risk(["NOTICE", "WARNING", "CRITICAL"], "disk-space"),
  /** A file system is running out of inodes. */
  inodes: risk(["WARNING", "CRITICAL"], "disk-space"),
  /** A member is running out of memory. */
  memory: cause(["NOTICE", "WARNING", "CRITICAL"], "memory"),
  /** A member is close to its connection limit. */
  connections: risk(["WARNING", "CRITICAL"], "runaway-client"),

  /** A disk has stopped completing writes. Critical if too few disks remain for a quorum. */
  "disk-hung": cause(["WARNING", "CRITICAL"], "hung-disk", [...notFollowing, "task-failing"]),
  /** WAL writes keep taking over 100 ms. */
  "slow-disk": cause(["WARNING"], "slow-disk", ["repeated-snapshots", "leader-changes"]),
  /** A member has waited for a CPU for over 15% of the last 30 s. */
  "cpu-starvation": cause(["WARNING"], "cpu-starvation", [...cutOff, "slow-disk"]),
  /** Clocks differ by more than 1 s. */
  "clock-skew": risk(["WARNING"], "clock-skew"),
  /** A member advertises a new peer URL, and does not respond at the one in the member list. */
  "member-moved": cause(["WARNING"], "network", cutOff),
  /** A link passes small packets, but not large ones. */
  "link-mtu": cause(["WARNING"], "network", cutOff),
  /** A member receives a peer's requests, but cannot reach it. */
  "link-one-way": cause(["WARNING"], "network", cutOff),
  /** Two running members cannot reach each other. */
  "link-down": cause(["WARNING"], "network", cutOff),
  /** A link has had more than 2 delays of at least 180 ms within a minute. */
  "link-lossy": cause(["WARNING"], "network", cutOff),
  /** A round trip between voters exceeds both 100 ms and the heartbeat interval. */
  "link-slow": cause(["WARNING"], "network", cutOff),
  /** The database or the WAL of a running member has been deleted, moved or replaced. */
  "files-deleted": cause(["CRITICAL"], "unsafe-restart", [...outage, "no-leader", "task-failing"]),

  /** The cluster has two voters, and needs both. */
  "no-fault-tolerance": risk(["WARNING"], "no-fault-tolerance"),
  /** A background task has failed 3 times in a row, or is long overdue. */
  "task-failing": risk(["WARNING"], "task-failing"),
  /** A member that has peers is running with `--force-new-cluster`. */
  "force-new-cluster": risk(["WARNING"], "unsafe-restart"),
  /** A member would fail to start with its current TLS files. */
  "tls-files-unusable": risk(["WARNING"], "unsafe-restart"),
  /** A certificate is about to expire. A notice if it is a client's, or self-generated. */
  "certificate-expiry": risk(["NOTICE", "WARNING", "CRITICAL"], "certificates"),
  /** An automatic backup has failed twice in a row, is overdue or cannot be checked. */
  "backup-failed": risk(["WARNING"], "backup-failed"),
  /** Continuous backup is more than 30 s behind. */
  "continuous-backup-failing": risk(["WARNING"], "backup-failed"),
  /** Backups have disappeared from the destination in the last hour. */
  "backup-lost": risk(["NOTICE"], "backup-failed"),
  /** In the last hour, a clone or an older state of a member has used its backup destination. */
  "backup-timeline-closed": risk(["NOTICE"], "backup-failed"),
  /** No member takes automatic backups. */
  "no-backups": risk(["NOTICE"], "backup-failed"),
  /** A flag that should be the same on all members differs. */
  "config-drift": risk(["NOTICE"], "config-drift"),
  /** Members and clients share a CA, so a client could act as a member. */
  "peer-port-admits-clients": risk(["NOTICE"], "certificates"),
  /** A member keeps rejecting a client's certificate, its password or all of its requests. */
  "client-locked-out": risk(["NOTICE"], "locked-out-client"),
  /** A throttle is limiting or blocking a client. */
  "throttle-active": risk(["NOTICE"], "runaway-client"),

  // Only etcdctl finds the remaining problems, because it compares several endpoints.
  /** Two groups of members both accept writes. */
  "split-brain": cause(["CRITICAL"], "split-brain"),
  /** Several processes have the same member ID. */
  "duplicate-member": cause(["CRITICAL"], "split-brain"),
  /** A process that is no longer a member is still running. */
  "stale-member": risk(["WARNING"], "split-brain"),
  /** A member responds to etcdctl, but not to its peers. */
  "member-partitioned": cause(["WARNING"], "network"),
  /** One member cannot reach a peer that another member can. */
  "peer-link": cause(["WARNING"], "network"),
  /** The endpoints belong to different clusters. */
  "different-clusters": risk(["UNKNOWN"], "split-brain"),
  /** etcdctl cannot connect to an endpoint. A notice if all members responded elsewhere. */
  "endpoint-connection": risk(["NOTICE", "WARNING", "UNKNOWN"], "member-down"),
  /** The TLS handshake with an endpoint fails. */
  "endpoint-tls": risk(["NOTICE", "WARNING", "UNKNOWN"], "certificates"),
  /** An endpoint rejects etcdctl's credentials. */
  "endpoint-auth": risk(["UNKNOWN"], ""),
  /** An endpoint does not show the cluster's health, for example because it is an etcd learner. */
  "endpoint-unsupported": risk(["UNKNOWN"], ""),
  /** Only some members of an etcd 3.4 cluster were replaced with Quorate. */
  "incompatible-versions": cause(["CRITICAL"], "member-down"),
  /** Some members run etcd, which reports less about itself. */
  "not-checked": risk(["NOTICE"], ""),
};

/** A problem that this version has found. One in a received report may have any code. */
export type KnownProblem = Problem & { readonly code: ProblemCode };

interface Evidence extends Partial<Pick<Problem, "memberId" | "checks" | "fixes">> {
  readonly summary: string;
  readonly details: string[];
  /** Ignored unless the table allows it. */
  readonly severity?: Severity | undefined;
  /** Replaces the table's runbook if the evidence points to a more specific one. */
  readonly runbook?: Runbook | undefined;
}

export function newProblem(code: ProblemCode, evidence: Evidence): KnownProblem {
  const { severities } = PROBLEMS[code];
  const severity = severities.find((allowed) => allowed === evidence.severity) ?? severities[0];
  const runbook = evidence.runbook ?? PROBLEMS[code].runbook;
  return { code, memberId: 0n, checks: [], fixes: [], ...evidence, severity, runbook };
}

export function hasCode({ code }: Problem, ...codes: readonly ProblemCode[]): boolean {
  return codes.includes(code as ProblemCode);
}

/** Orders problems, resources and certificates by severity. Returns -1 if there is none. */
export function severityRank({ severity }: { readonly severity: string }): number {
  return SEVERITIES.indexOf(severity as Severity);
}
