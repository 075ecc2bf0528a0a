// Decides, from facts alone, what a member's backups can restore and what the member does next.
// backups.ts gathers the facts and carries out the actions. The health report, and through it
// `etcdctl status`, the metrics and the console, show the same answer that the schedule acts on.
//
// All times are on the monotonic clock, because the wall clock may jump.

import type { BackupOptions } from "../../server/options.ts";
import type { ArchiveHealth, BackupHealth } from "../../wire/generated/messages/quorate.ts";
import type { BackupFile } from "./backup-files.ts";
import { fileSuffix } from "./backup-store.ts";
import { keyLabelOf, recipientsText } from "./encryption.ts";
import type { SegmentInfo } from "./segment.ts";

/** A backup is overdue after two intervals, plus the time that a large one may take. */
const OVERDUE_INTERVALS = 2;
export const MAX_BACKUP_DURATION_MS: number = 60 * 60_000;
/**
 * A problem is reported if the recovery point (the latest time to which the archive can restore) is
 * older than this. The limit allows for a few failed uploads.
 */
export const MAX_RECOVERY_POINT_AGE_MS = 30_000;
/**
 * How long deleted backups and a closed timeline are reported. The member has a new backup within
 * seconds, so neither an operator nor Prometheus would notice otherwise.
 */
const NOTICE_MS = 60 * 60_000;

export const SLOW_DESTINATION = "the destination is slow or is not responding";

/** What the full backups have come to. */
export interface BackupState {
  /** The newest verified backup of this database in this timeline, unless it was withdrawn. */
  latest?:
    | { readonly file: BackupFile; readonly takenMs: number; readonly isSinceStartup: boolean }
    | undefined;
  /** When `latest` was last seen at the destination. */
  seenMs: number;
  /** When the next backup is due, or the retry of a failed one. */
  dueAtMs: number;
  /** Until `untilMs`, a backup is due as soon as the store has `keyCount` keys. */
  early: { readonly untilMs: number; readonly keyCount: number };
  /** True from a successful backup until retention has run. */
  isRetentionDue: boolean;
  /** Why the latest attempt failed or is stuck. `isFirst` if the retry may well succeed. */
  failure?: { readonly reason: string; readonly isFirst: boolean } | undefined;
  /** Why the latest check of the destination failed. `isLasting` unless it may be sporadic. */
  checkFailure?: { readonly reason: string; readonly isLasting: boolean } | undefined;
  /** When the member last found that files had disappeared. */
  lostMs?: number;
  /** The timeline that the member last left to another writer. */
  closed?: { readonly timeline: string; readonly atMs: number };
}

/** The newest uploaded segment of a chain at whose end the member was up to date. */
export interface ChainEnd
  extends Pick<SegmentInfo, "timeline" | "chainStart" | "toIndex" | "revision"> {
  readonly endMs: number;
}

/** What continuous backup has come to (archiver.ts). */
export interface ArchiveFacts {
  readonly lastUpload: Pick<SegmentInfo, "timeline" | "chainStart"> | undefined;
  /** Oldest first. */
  readonly ends: readonly ChainEnd[];
  /** True if every peer that is needed and able to confirm this member's data has done so. */
  readonly isDataTrusted: boolean;
  /** True once other members have confirmed the data that this member started with. */
  readonly isConfirmedByPeers: boolean;
  readonly suspicion: string | undefined;
  readonly error: string | undefined;
  /** What keeps the recovery point from advancing even if the destination is healthy. */
  readonly delay: string | undefined;
  /** Such a delay that ended too recently to blame the destination. */
  readonly earlierDelay: string | undefined;
}

export interface BackupFacts extends Readonly<BackupState> {
  readonly options: BackupOptions;
  readonly nowMs: number;
  readonly startedMs: number;
  readonly timeline: string;
  /** False while a predecessor may still turn out to be running (timeline.ts). */
  readonly mayDelete: boolean;
  readonly isRequested: boolean;
  readonly keyCount: number;
  /** Why this member may have diverged. */
  readonly suspicion: string | undefined;
  /** Why it must not store unencrypted data (encryption.ts). */
  readonly objection: string | undefined;
  readonly archive: ArchiveFacts | undefined;
}

export type BackupAction =
  | { readonly kind: "take" | "prune" | "wait" }
  | { readonly kind: "withdraw"; readonly reason: string };

export function nextAction(facts: BackupFacts): BackupAction {
  const { latest, suspicion } = facts;
  // The peers have confirmed only a backup that was compared with them since startup.
  if (latest && suspicion !== undefined && (!latest.isSinceStartup || latest.file.isUncompared)) {
    const reason = `the backup ${latest.file.name} may contain diverged data: ${suspicion}`;
    return { kind: "withdraw", reason };
  }
  if (latest && facts.isRetentionDue && facts.mayDelete) return { kind: "prune" };
  return { kind: facts.isRequested || isDue(facts) ? "take" : "wait" };
}

function isDue(facts: BackupFacts): boolean {
  const { nowMs, early } = facts;
  if (facts.objection !== undefined) return false;
  if (nowMs >= facts.dueAtMs) return true;
  // After a failure, wait for the backoff even if a backup is needed ahead of schedule.
  if (facts.failure !== undefined) return false;
  const hasGrown = nowMs < early.untilMs && facts.keyCount >= early.keyCount;
  return hasGrown || !hasCurrentKey(facts) || lacksBase(facts);
}

/**
 * The first backup of a new cluster is empty or nearly so, and the backup interval (a day by
 * default) is too long to wait for the next. So another backup is taken whenever the key count has
 * doubled, until the oldest backup that has keys is one interval old. Doubling bounds the extra
 * work. Without the time limit, a runaway client that creates keys could trigger so many backups
 * that an established cluster's older backups would be deleted.
 */
export function planEarlyBackup(
  oldestFirst: readonly BackupFile[],
  { nowMs, wallMs, intervalMs }: { nowMs: number; wallMs: number; intervalMs: number },
): BackupState["early"] {
  const oldest = oldestFirst.find(({ keyCount }) => keyCount > 0);
  return {
    untilMs: nowMs + intervalMs - Math.abs(wallMs - (oldest?.unixMs ?? wallMs)),
    keyCount: oldestFirst.reduce((max, { keyCount }) => Math.max(max, 2 * keyCount), 1),
  };
}

function hasCurrentKey({ latest, options }: BackupFacts): boolean {
  // A name without a size is from an older release, and does not show the key either.
  return latest?.file.sizeBytes !== undefined && latest.file.key === keyLabelOf(options);
}

/** Reports whether one key restores the newest full backup and the chain's segments after it. */
function hasBase(facts: BackupFacts, chain: NonNullable<ArchiveFacts["lastUpload"]>): boolean {
  const { latest, archive } = facts;
  // The database could have been modified while the member was down.
  if (!hasCurrentKey(facts) || !(latest!.isSinceStartup || archive!.isConfirmedByPeers))
    return false;
  const { base } = latest!.file;
  return base?.timeline === chain.timeline && base.index >= chain.chainStart;
}

/** True if segments are being uploaded, but there is no full backup to replay them on. */
function lacksBase(facts: BackupFacts): boolean {
  const { archive } = facts;
  if (archive?.lastUpload?.timeline !== facts.timeline) return false;
  return (
    archive.error === undefined && archive.isDataTrusted && !hasBase(facts, archive.lastUpload)
  );
}

/** Returns the newest uploaded segment that a restore can reach from the newest full backup. */
export function recoveryPointOf(facts: BackupFacts): ChainEnd | undefined {
  if (facts.archive?.suspicion !== undefined) return undefined;
  return facts.archive?.ends.findLast((end) => hasBase(facts, end));
}

export function healthOf(facts: BackupFacts): BackupHealth {
  const { options, nowMs, latest, failure, checkFailure, objection, closed } = facts;
  const isUnchecked = latest !== undefined && checkFailure?.isLasting === true;
  const unchecked = isUnchecked
    ? `failed to check that the newest backup exists: ${checkFailure.reason}`
    : undefined;
  const ageMs = nowMs - (latest?.takenMs ?? facts.startedMs);
  const isOverdue = ageMs > OVERDUE_INTERVALS * options.intervalMs + MAX_BACKUP_DURATION_MS;
  const lostAgoMs = Math.max(1, Math.ceil(nowMs - (facts.lostMs ?? -Infinity)));
  return {
    ageMs: latest === undefined ? -1 : Math.round(ageMs),
    lastError: objection ?? failure?.reason ?? unchecked ?? "",
    failing: objection !== undefined || failure?.isFirst === false || isUnchecked || isOverdue,
    revision: latest?.file.revision ?? 0,
    keyCount: latest?.file.keyCount ?? 0,
    recipients: latest === undefined ? "" : recipientsText(latest.file),
    encrypts: fileSuffix(options) !== "",
    archive: facts.archive && archiveHealthOf(facts, facts.archive),
    uncheckedMs: isUnchecked ? Math.ceil(nowMs - facts.seenMs) : 0,
    lostAgoMs: lostAgoMs < NOTICE_MS ? lostAgoMs : 0,
    timeline: facts.timeline,
    closedTimeline: closed !== undefined && nowMs - closed.atMs < NOTICE_MS ? closed.timeline : "",
  };
}

function archiveHealthOf(facts: BackupFacts, archive: ArchiveFacts): ArchiveHealth {
  const point = recoveryPointOf(facts);
  const ageMs = facts.nowMs - (point?.endMs ?? facts.startedMs);
  const failing = ageMs > MAX_RECOVERY_POINT_AGE_MS || archive.suspicion !== undefined;
  return {
    location: facts.options.directory,
    timeline: facts.timeline,
    ageMs: point === undefined ? -1 : Math.round(ageMs),
    // The segments before the newest full backup may have been pruned.
    revision: point === undefined ? 0 : Math.max(point.revision, facts.latest!.file.revision),
    lastError: archive.suspicion ?? archive.error ?? (failing ? delayOf(facts, archive) : ""),
    failing,
  };
}

function delayOf(facts: BackupFacts, { delay, earlierDelay }: ArchiveFacts): string {
  if (delay !== undefined) return delay;
  if (lacksBase(facts)) return "waiting for a full backup";
  if (earlierDelay !== undefined) return `recovering from an earlier delay (${earlierDelay})`;
  return facts.checkFailure?.reason ?? SLOW_DESTINATION;
}
