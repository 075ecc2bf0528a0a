// Decides which facts about a member a caller may see.
//
// Each table has a rule for every field of its message, so a new field does not compile until its
// visibility has been decided. Facts are redacted before the problems are derived from them, so
// that no message can leak them.

import { basename } from "node:path/posix";
import type { PeerErrorKind } from "../../io/peer-error.ts";
import type {
  ArchiveHealth,
  BackupHealth,
  Certificate,
  FailingTask,
  LockedOutClient,
  MemberHealth,
  MemberReport,
  RestartRisk,
  Throttle,
} from "../../wire/generated/messages/quorate.ts";
import { withoutPaths } from "./resources.ts";

/**
 * Who receives a report. Only an administrator sees key prefixes, the identity of clients, paths,
 * and the errors of backups. An unauthenticated caller sees no addresses, certificate subjects or
 * checksums either.
 */
export type Audience = "admin" | "user" | "unauthenticated";

type RestrictedAudience = Exclude<Audience, "admin">;

/** "public" shows a field to anyone who can connect. A function returns what to show instead. */
type Rule<Message, Value> =
  | "public"
  | ((value: Value, audience: RestrictedAudience, message: Message) => Value);

type Rules<Message> = { readonly [Field in keyof Message]-?: Rule<Message, Message[Field]> };

export function redact(member: MemberHealth, audience: Audience): MemberHealth {
  return audience === "admin" ? member : applyRules(MEMBER_HEALTH, member, audience);
}

function applyRules<Message extends object>(
  rules: Rules<Message>,
  message: Message,
  audience: RestrictedAudience,
): Message {
  const redacted = {} as Message;
  for (const field of Object.keys(rules) as (keyof Message)[]) {
    const rule: Rule<Message, Message[typeof field]> = rules[field];
    redacted[field] = rule === "public" ? message[field] : rule(message[field], audience, message);
  }
  return redacted;
}

/** Returns a rule that hides a text from unauthenticated callers. */
function usersOnly(replacement = ""): (text: string, audience: RestrictedAudience) => string {
  return (text, audience) => (audience === "user" || text === "" ? text : replacement);
}

/** Returns a rule that hides a text from everyone except administrators. */
function adminsOnly(replacement = ""): (text: string) => string {
  return (text) => (text === "" ? text : replacement);
}

/** An error can contain key names, checksums, paths and the names of clients. */
const ADMIN_ERROR = adminsOnly("visible to administrators only");

const ARCHIVE_HEALTH: Rules<ArchiveHealth> = {
  location: adminsOnly(),
  timeline: usersOnly(),
  ageMs: "public",
  revision: "public",
  lastError: ADMIN_ERROR,
  failing: "public",
};

const BACKUP_HEALTH: Rules<BackupHealth> = {
  ageMs: "public",
  lastError: ADMIN_ERROR,
  failing: "public",
  revision: "public",
  keyCount: "public",
  uncheckedMs: "public",
  lostAgoMs: "public",
  timeline: usersOnly(),
  recipients: usersOnly(),
  encrypts: "public",
  closedTimeline: usersOnly(),
  archive: (archive, audience) => archive && applyRules(ARCHIVE_HEALTH, archive, audience),
};

const CERTIFICATE: Rules<Certificate> = {
  kind: "public",
  // A member's subject usually contains its host name.
  subject: (subject, audience, { kind }) =>
    kind !== "client" && audience === "user" ? subject : "",
  // Self-signed certificates are in the data directory.
  source: (source, _, { kind }) => (kind === "client" ? "" : basename(source)),
  expiresUnixMs: "public",
  severity: "public",
};

const THROTTLE: Rules<Throttle> = {
  selector: () => undefined,
  writesPerSecond: "public",
  readsPerSecond: "public",
  expiresInMs: "public",
  rejected: "public",
};

const LOCKOUT: Rules<LockedOutClient> = {
  credential: "public",
  client: () => undefined,
  error: ADMIN_ERROR,
  rejections: "public",
  idleMs: "public",
};

const FAILING_TASK: Rules<FailingTask> = {
  name: "public",
  durationMs: "public",
  error: ADMIN_ERROR,
};

const RESTART_RISK: Rules<RestartRisk> = { kind: "public", error: ADMIN_ERROR };

const MEMBER_REPORT: Rules<MemberReport> = {
  version: "public",
  etcdVersion: "public",
  supervisor: "public",
  leaderId: "public",
  appliedIndex: "public",
  dbSize: "public",
  dbSizeInUse: "public",
  // Prefix quotas, which reveal key names, are not among a member's resources.
  resources: withoutPaths,
  certificates: (list, audience) => list.map((item) => applyRules(CERTIFICATE, item, audience)),
  trustedCas: () => [],
  peerPortAdmitsClients: () => false,
  requests: "public",
  backup: (backup, audience) => backup && applyRules(BACKUP_HEALTH, backup, audience),
  throttles: (list, audience) => list.map((item) => applyRules(THROTTLE, item, audience)),
  quarantined: "public",
  repairError: usersOnly("see its log"),
  disputedBy: "public",
  withheldFrom: "public",
  unverifiedCopies: "public",
  evictedDataPaths: (paths) => paths.map((path) => basename(path)),
  compactionDebt: "public",
  retentionCutShort: "public",
  historyAgeMs: "public",
  heaviestWriter: () => undefined,
  heaviestWriterBytesPerSecond: "public",
  diskBudgetBytes: "public",
  diskFull: "public",
  writeSlowdownPercent: "public",
  neededWalIndex: "public",
  repeatedSnapshotsTo: "public",
  diskHung: "public",
  sheddingClients: "public",
  diskHangMs: "public",
  longestDiskHangMs: "public",
  walSyncMs: "public",
  gaveUpLeadership: "public",
  failedAsLeaderAgeMs: "public",
  leaderPriority: "public",
  links: (links, audience) =>
    audience === "user" ? links : links.map((link) => ({ ...link, unregisteredUrls: [] })),
  notReplicatingTo: "public",
  exitReason: ADMIN_ERROR,
  failingTasks: (list, audience) => list.map((item) => applyRules(FAILING_TASK, item, audience)),
  filesDeleted: "public",
  followerLags: "public",
  starvedPercent: "public",
  settings: "public",
  repairCount: "public",
  lastRepairAgeMs: "public",
  recentCrashes: "public",
  waits: "public",
  mostConnectedAddress: adminsOnly(),
  lockedOutClients: (list, audience) => list.map((item) => applyRules(LOCKOUT, item, audience)),
  restartRisks: (list, audience) => list.map((item) => applyRules(RESTART_RISK, item, audience)),
};

/** Replaces the message of a probe error, which can contain a host name or an address. */
const ANONYMOUS_ERRORS: Readonly<Record<string, string>> = {
  timeout: "i/o timeout",
  refused: "connection refused",
  network: "network error",
  dns: "DNS lookup failed",
  tls: "TLS handshake failed",
  local: "failed to send the request",
  "wrong-cluster": "cluster ID mismatch",
  "wrong-member": "member ID mismatch",
  "previous-incarnation": "the member has missed a restore",
  "runs-etcd": "the member runs etcd",
  unsupported: "unsupported request",
  rejected: "request rejected",
  "invalid-response": "invalid response",
} satisfies Record<PeerErrorKind, string>;

const MEMBER_HEALTH: Rules<MemberHealth> = {
  id: "public",
  name: "public",
  peerUrls: (urls, audience) => (audience === "user" ? urls : []),
  clientUrls: (urls, audience) => (audience === "user" ? urls : []),
  role: "public",
  status: "public",
  reachable: "public",
  probeError: (error, audience, { probeErrorKind }) =>
    audience === "user" ? error : (ANONYMOUS_ERRORS[probeErrorKind] ?? ""),
  probeErrorKind: "public",
  raftConnected: "public",
  lastContactMs: "public",
  etcdVersion: "public",
  raftLag: "public",
  revision: "public",
  checksum: usersOnly(),
  comparedIndex: "public",
  diverged: "public",
  report: (report, audience) => report && applyRules(MEMBER_REPORT, report, audience),
};
