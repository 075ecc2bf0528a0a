// Determines, from file names alone, which revisions and times can be restored from a backup
// destination (the location that backups are written to).
//
// A full backup is a copy of the database. A segment is a file of Raft entries that continuous
// backup has archived, and that a restore replays on top of a full backup. A timeline is one
// history of a cluster; a restore or --force-new-cluster starts a new one (timeline.ts).
//
// The members of a timeline have the same log, so their files are interchangeable: a restore can
// start from one member's full backup and continue with another member's segments. Files of
// different timelines are never combined.
//
// The catalog does not know the individual segments, because it must stay small for any retention
// period. It knows runs of them (archive-layout.ts), and `listSegments` finds the files of a run.

import { assert } from "../../base/assert.ts";
import { countOf } from "../../base/english.ts";
import { KeyedMap, KeyedSet } from "../../base/keyed-map.ts";
import { maxOf } from "../../base/lists.ts";
import { printable } from "../../base/printable.ts";
import { isoTime } from "../../io/system-clock.ts";
import {
  ARCHIVE_DIRECTORY,
  forkIndexOf,
  parseDirectoryName,
  runsOf,
  summaryOf,
} from "./archive-layout.ts";
import { type BackupFile, parseBackupName } from "./backup-files.ts";
import { type Claim, closedName, parseClaims } from "./claims.ts";
import { parseSegmentName, type SegmentInfo } from "./segment.ts";

/** Read access to a destination. Files are decrypted as they are read. */
export interface ArchiveSource {
  /** Returns all names in a directory, like `BackupStore.list`. */
  list(directory: string): Promise<string[]>;
  read(path: string): AsyncIterable<Uint8Array>;
}

/** An error of an `ArchiveSource`. */
export interface SourceError extends Error {
  /** True if the connection or the store has failed, which says nothing about the file. */
  readonly isTransient?: boolean;
}

export type OnBadFile = (path: string, error: SourceError) => void;

export type RestoreTarget = { readonly revision: number } | { readonly unixMs: number };

export interface FullBackup extends BackupFile {
  readonly memberId: string;
  /** The last Raft index in the backup, or 0 if its name has none. */
  readonly index: number;
}

/** One or more consecutive segments in one directory. */
export interface Run extends SegmentInfo {
  readonly memberId: string;
  readonly directory: string;
  /** The directory's number and key label. */
  readonly number: number;
  readonly key: string | undefined;
  /**
   * If set, the directory's segments beyond this index may be another writer's, and are ignored.
   */
  readonly forkIndex?: number;
}

export interface Segment extends Run {
  readonly path: string;
}

export interface Timeline {
  /**
   * The timeline ID. Full backups whose names have no timeline (backup-files.ts) are grouped under
   * their cluster ID instead.
   */
  readonly id: string;
  readonly clusterId: string;
  /** From oldest to newest. */
  readonly backups: FullBackup[];
  /** Sorted by `fromIndex`. */
  readonly runs: Run[];
  /** True if it has had two writers (claims.ts), so that its last files may be either one's. */
  readonly isClosed?: boolean;
}

interface Period {
  readonly fromMs: number;
  toMs: number;
}

/** Consecutive revisions that can all be restored. */
export interface RecoverableRange {
  /** The full backup at which the range starts. */
  readonly firstBackup: FullBackup;
  readonly toIndex: number;
  readonly toRevision: number;
  /**
   * The time periods that can be restored, in order. A time between two periods cannot be restored,
   * because no member was known to be up to date at that time.
   */
  readonly periods: readonly Period[];
  /** The members whose files the range consists of. */
  readonly memberIds: readonly string[];
}

/** Matches the `<cluster ID>-<member ID>` at the start of a file or directory name. */
export const OWNER_IDS: RegExp = /^([0-9a-f]+)-([0-9a-f]+)(?:-|$)/;
/** Matches what follows those IDs in the name of a full backup, whatever its format. */
const BACKUP_TIME = /^\d{8}T\d{6}Z-/;
/** The name of a full backup has its time rounded down to a second. */
export const NAME_RESOLUTION_MS = 1000;

/**
 * Lists a destination's backups and runs by timeline, ignoring unrelated files. Calls
 * `onBadFile` for the first file that looks like a backup but has an unknown name format, because
 * such files may hold the newest data.
 *
 * A summary describes a directory as it was written. To see which files have been lost since, set
 * `listedCount` to the number of each member's newest directories that are worth a listing.
 */
export async function readCatalog(
  source: Pick<ArchiveSource, "list">,
  onBadFile?: OnBadFile,
  { listedCount = 0 }: { readonly listedCount?: number } = {},
): Promise<Timeline[]> {
  const unrecognized: string[] = [];
  const timelines = new KeyedMap<string, Timeline>();
  const timelineOf = (id: string, clusterId: string): Timeline => {
    if (!timelines.has(id)) timelines.set(id, { id, clusterId, backups: [], runs: [] });
    return timelines.get(id)!;
  };
  const names = await source.list("");
  const allClaims = parseClaims(names);
  const forkIndexes = new KeyedMap<string, number>();
  for (const name of names) {
    const [prefix = "", clusterId = "", memberId = ""] = OWNER_IDS.exec(name) ?? [];
    const file = prefix === "" ? undefined : parseBackupName(prefix, name);
    if (file === undefined) {
      if (prefix !== "" && BACKUP_TIME.test(name.slice(prefix.length))) unrecognized.push(name);
      continue;
    }
    const { timeline = clusterId, index = 0 } = file.base ?? {};
    timelineOf(timeline, clusterId).backups.push({ ...file, memberId, index });
  }
  for (const owner of await source.list(ARCHIVE_DIRECTORY)) {
    const [, clusterId, memberId = ""] = OWNER_IDS.exec(owner) ?? [];
    if (clusterId === undefined) continue;
    const claims = allClaims.filter((claim) => claim.owner === owner);
    const member = { memberId, root: `${ARCHIVE_DIRECTORY}/${owner}`, claims, listedCount };
    const runs = await readRuns(source, member, unrecognized);
    for (const run of runs) timelineOf(run.timeline, clusterId).runs.push(run);
    for (const claim of claims) {
      const index = forkIndexOf(
        runs.filter(({ timeline }) => timeline === claim.timeline),
        [claim],
      );
      if (index < (forkIndexes.get(claim.timeline) ?? Infinity))
        forkIndexes.set(claim.timeline, index);
    }
  }
  reportUnrecognized(unrecognized, onBadFile);
  for (const [id, timeline] of timelines) {
    const forkIndex = forkIndexes.get(id);
    if (forkIndex !== undefined) timelines.set(id, await cutAtFork(source, timeline, forkIndex));
    else if (names.includes(closedName(id))) timelines.set(id, { ...timeline, isClosed: true });
  }
  for (const { backups, runs } of timelines.values()) {
    backups.sort((a, b) => a.index - b.index || a.unixMs - b.unixMs);
    runs.sort((a, b) => a.fromIndex - b.fromIndex);
  }
  const startMs = ({ backups }: Timeline): number => backups[0]?.unixMs ?? Number.MAX_VALUE;
  return [...timelines.values()].sort((a, b) => startMs(a) - startMs(b));
}

/** Returns the part of a timeline that its two writers have in common. */
async function cutAtFork(
  source: Pick<ArchiveSource, "list">,
  timeline: Timeline,
  forkIndex: number,
): Promise<Timeline> {
  const runs: Run[] = [];
  for (const run of timeline.runs.filter(({ fromIndex }) => fromIndex < forkIndex)) {
    const names = run.toIndex > forkIndex ? await source.list(run.directory) : undefined;
    const common = names?.filter((name) => (parseSegmentName(name)?.toIndex ?? 0) <= forkIndex);
    for (const part of common ? runsOf(common) : [run]) runs.push({ ...run, ...part, forkIndex });
  }
  const backups = timeline.backups.filter(({ index }) => index <= forkIndex);
  return { ...timeline, backups, runs, isClosed: true };
}

interface MemberArchive {
  readonly memberId: string;
  readonly root: string;
  readonly claims: readonly Claim[];
  readonly listedCount: number;
}

/** Returns a member's runs, and adds the paths with an unknown format to `unrecognized`. */
async function readRuns(
  source: Pick<ArchiveSource, "list">,
  { memberId, root, claims, listedCount }: MemberArchive,
  unrecognized: string[],
): Promise<Run[]> {
  const directories = (await source.list(root)).flatMap((name) => {
    const directory = parseDirectoryName(name);
    if (directory === undefined) unrecognized.push(`${root}/${name}`);
    return directory ?? [];
  });
  const runs: Run[] = [];
  for (const [at, { name, timeline, number, key }] of directories.entries()) {
    const directory = `${root}/${name}`;
    // Retention deletes files from a timeline's oldest directory, so its summary is outdated.
    const isOldest = runs.at(-1)?.timeline !== timeline;
    // A predecessor that is still running adds to a directory after it was summarized.
    const isTakenOver = claims.some((one) => one.timeline === timeline && one.directory === number);
    const isTrusted = !isOldest && !isTakenOver && at < directories.length - listedCount;
    const summary = isTrusted ? summaryOf(directories, at) : undefined;
    const found = summary ? [summary] : runsOf(await listFiles(source, directory, unrecognized));
    for (const run of found) runs.push({ ...run, memberId, directory, number, key });
  }
  return runs;
}

/**
 * Returns the segments in the directories of `runs`, sorted by `fromIndex`. They can differ from
 * the runs, because files may have been added, merged or deleted. Reports unknown names like
 * `readCatalog`.
 */
export async function listSegments(
  source: ArchiveSource,
  runs: readonly Run[],
  onBadFile?: OnBadFile,
): Promise<Segment[]> {
  const unrecognized: string[] = [];
  const segments: Segment[] = [];
  const byDirectory = new KeyedMap(runs.map((run) => [run.directory, run]));
  for (const run of byDirectory.values()) {
    const { directory, timeline, forkIndex = Infinity } = run;
    for (const name of await listFiles(source, directory, unrecognized)) {
      const info = parseSegmentName(name);
      if (info?.timeline !== timeline || info.toIndex > forkIndex) continue;
      segments.push({ ...run, ...info, path: `${directory}/${name}` });
    }
  }
  reportUnrecognized(unrecognized, onBadFile);
  return segments.sort((a, b) => a.fromIndex - b.fromIndex);
}

async function listFiles(
  source: Pick<ArchiveSource, "list">,
  directory: string,
  unrecognized: string[],
): Promise<string[]> {
  const names = await source.list(directory);
  for (const name of names) {
    if (parseSegmentName(name) === undefined) unrecognized.push(`${directory}/${name}`);
  }
  return names;
}

function reportUnrecognized(paths: readonly string[], onBadFile: OnBadFile | undefined): void {
  // A ".part" file is an unfinished upload to a directory.
  const [first, ...others] = paths.filter((path) => !path.endsWith(".part"));
  if (first === undefined) return;
  const more = others.length > 0 ? ` (${countOf(others.length, "more such file")})` : "";
  const reason = "the file was renamed, or was written by a newer version of Quorate";
  onBadFile?.(printable(first), new Error(`unknown name format: ${reason}${more}`));
}

/**
 * Returns the shortest sequence of segments that extends the log as far as possible beyond `index`.
 * `segments` must be sorted by `fromIndex`.
 */
export function segmentsToReplay<T extends Run>(segments: readonly T[], index: number): T[] {
  const chain: T[] = [];
  for (let at = 0, reached = index; ; ) {
    let best: T | undefined;
    for (; at < segments.length && segments[at]!.fromIndex <= reached; at++) {
      if (segments[at]!.toIndex > (best?.toIndex ?? reached)) best = segments[at];
    }
    if (best === undefined) return chain;
    chain.push(best);
    reached = best.toIndex;
  }
}

export function recoverableRanges({ backups, runs }: Timeline): RecoverableRange[] {
  const ranges: RecoverableRange[] = [];
  for (const firstBackup of backups) {
    // Skip a backup that the previous range already covers.
    if (runs.length > 0 && firstBackup.index <= (ranges.at(-1)?.toIndex ?? -1)) continue;
    const last = segmentsToReplay(runs, firstBackup.index).at(-1);
    const toIndex = last?.toIndex ?? firstBackup.index;
    const included = runs.filter(
      (run) => run.toIndex >= firstBackup.index && run.toIndex <= toIndex,
    );
    ranges.push({
      firstBackup,
      toIndex,
      toRevision: last?.revision ?? firstBackup.revision,
      periods: periodsOf(included, firstBackup),
      memberIds: [
        ...new KeyedSet([firstBackup, ...included].map(({ memberId }) => memberId)),
      ].sort(),
    });
  }
  return ranges;
}

function periodsOf(runs: readonly Run[], firstBackup: FullBackup): Period[] {
  // `toMs` is 0 if the member was never known to be up to date during the run.
  const windows = runs
    .filter(({ toMs }) => toMs > 0)
    .map(({ fromIndex, fromMs, toMs }) => {
      // The early part of a run may precede the full backup.
      const backupMs = fromIndex < firstBackup.index ? firstBackup.unixMs + NAME_RESOLUTION_MS : 0;
      return { fromMs: Math.min(toMs, Math.max(fromMs, backupMs)), toMs };
    })
    .sort((a, b) => a.fromMs - b.fromMs);
  const periods: Period[] = [];
  for (const window of windows) {
    const last = periods.at(-1);
    if (last === undefined || window.fromMs > last.toMs) periods.push(window);
    else last.toMs = Math.max(last.toMs, window.toMs);
  }
  return periods;
}

/**
 * Returns the timeline with this ID or, without an ID, the only one that can contain the target.
 * The newest timeline is not the default, because it may be an empty cluster that was started by
 * mistake after a disaster.
 *
 * If the backups come from several clusters, the ID is required. Without it, a target just outside
 * the range of the intended cluster could select another cluster. The same holds for a clone.
 *
 * @throws Error if there is no such timeline, or more than one
 */
export function selectTimeline(
  timelines: readonly Timeline[],
  id: string | undefined,
  target: RestoreTarget | undefined,
): Timeline {
  if (timelines.length === 0) throw new Error("found no backups at this location");
  const matching = timelines.filter((timeline) => spansTarget(timeline, target));
  if (id !== undefined) {
    const timeline = timelines.find((candidate) => candidate.id === id);
    if (timeline === undefined)
      throw new Error(`found no backups of timeline ${id} at this location`);
    if (matching.length === 0 || matching.includes(timeline)) return timeline;
    const problem = `timeline ${id} does not cover this time or revision, but another one does`;
    throw ambiguityError(problem, matching);
  }
  if (timelines.some(({ clusterId }) => clusterId !== timelines[0]!.clusterId)) {
    throw ambiguityError("this location has backups of several clusters", timelines);
  }
  if (timelines.some(({ isClosed }) => isClosed)) {
    throw ambiguityError("two copies of a data directory have written to this location", timelines);
  }
  const spanning = matching.length > 0 ? matching : timelines;
  const candidates = spanning.filter((one) => !spanning.some((next) => isSucceededBy(one, next)));
  const [only, other] = candidates;
  if (only !== undefined && other === undefined) {
    const later = timelines.slice(timelines.indexOf(only) + 1);
    const rivals = later.filter(
      (next) => mayHaveReused(next, target) && !isSucceededBy(only, next),
    );
    if (rivals.length === 0) return only;
    const problem = "a later timeline may have reused this revision before its first backup";
    throw ambiguityError(problem, candidates);
  }
  const problem =
    matching.length > 0 ? "several timelines match" : "no timeline covers this time or revision";
  throw ambiguityError(problem, candidates);
}

/**
 * Reports whether the target may be a revision that the timeline wrote before its first backup. An
 * entry creates at most one revision, so the length of the log limits how many those are.
 */
function mayHaveReused({ backups: [first] }: Timeline, target: RestoreTarget | undefined): boolean {
  if (first === undefined || target === undefined || !("revision" in target)) return false;
  return first.revision - first.index < target.revision && target.revision < first.revision;
}

/** Reports whether `next` continues the backups from before an upgrade, which have no timeline. */
function isSucceededBy({ id, clusterId, backups }: Timeline, next: Timeline): boolean {
  const [first] = next.backups;
  if (id !== clusterId || next.id === id || first === undefined) return false;
  return backups.every(
    ({ unixMs, revision }) => unixMs <= first.unixMs && revision <= first.revision,
  );
}

export function closedText({ id }: Timeline): string {
  const advice = "each has continued in a timeline of its own";
  return `timeline ${id} has had two writers, so its last changes may be a clone's; ${advice}`;
}

function ambiguityError(problem: string, candidates: readonly Timeline[]): Error {
  const ids = candidates.map((timeline) => timeline.id).join(", ");
  return new Error(`${problem}; run "etcdutl backup list" and set --timeline to one of ${ids}`);
}

/**
 * Checks that the segments can come from one Raft log, in which terms never decrease. Returns a
 * description of the problem if they cannot. This happens when data directories are rolled back or
 * cloned without the members noticing: two diverging histories then share a timeline ID, and
 * checksums do not reveal it, because each history is valid by itself.
 */
export function describeFork(segments: readonly (Run | Segment)[]): string | undefined {
  const sorted = segments
    .filter(({ fromIndex, toIndex }) => toIndex > fromIndex)
    .sort((a, b) => a.toIndex - b.toIndex || b.term - a.term);
  const at = sorted.findIndex(({ term }, at) => at > 0 && term < sorted[at - 1]!.term);
  if (at < 0) return undefined;
  const [earlier, later] = [sorted[at - 1]!, sorted[at]!].map((run) =>
    "path" in run ? run.path : run.directory,
  );
  return (
    `timeline ${sorted[at]!.timeline} contains two histories, because data directories were ` +
    `rolled back or copied: ${earlier} contradicts ${later}; ` +
    "copy the files of one history to another location, and restore from there"
  );
}

/**
 * Reports whether the target lies between the timeline's first and last revision or time. Gaps
 * count as part of the timeline, so that a missing file cannot redirect a restore to another
 * timeline.
 */
function spansTarget({ backups, runs }: Timeline, target: RestoreTarget | undefined): boolean {
  if (target === undefined) return true;
  const [wanted, values] =
    "revision" in target
      ? [target.revision, [...backups, ...runs].map(({ revision }) => revision)]
      : [target.unixMs, runs.flatMap(({ fromMs, toMs }) => (toMs > 0 ? [fromMs, toMs] : []))];
  return values.some((value) => value <= wanted) && values.some((value) => value >= wanted);
}

/**
 * Describes the newest state that a timeline's files hold. Files that are missing after that state
 * leave no gap, so only the operator can confirm that it is the cluster's last state. `endMs` is
 * the latest time that the files cover. `doubts` lists any evidence that there was a later state.
 */
export function describeEnd({ backups, runs }: Timeline): { endMs: number; doubts: string[] } {
  const newest = backups.at(-1);
  assert(newest !== undefined, "the timeline has no full backup");
  const doubts: string[] = [];
  const isContinuous = newest.base !== undefined && !newest.isStandalone;
  if (isContinuous && !runs.some(({ toIndex }) => toIndex >= newest.index)) {
    doubts.push(
      `${newest.name} was taken with continuous backup, but no later segment is under ` +
        `${ARCHIVE_DIRECTORY}/; this location may be incomplete`,
    );
  }
  const highest = backups.reduce((best, backup) =>
    backup.revision > best.revision ? backup : best,
  );
  if (highest.revision > newest.revision) {
    doubts.push(
      `${highest.name} is dated earlier but has a higher revision, so either the cluster was ` +
        `recreated or a clock was wrong; to restore it, set --to-revision ${highest.revision}`,
    );
  }
  return { endMs: endMsOf({ backups: [newest], runs }), doubts };
}

/** Returns the latest time that the timeline's files cover, or 0 if none has a time. */
export function endMsOf({ backups, runs }: Pick<Timeline, "backups" | "runs">): number {
  return maxOf([...backups.map(({ unixMs }) => unixMs), ...runs.map(({ toMs }) => toMs)], 0);
}

/** Returns "revision 21 (2026-01-31T13:01:02.000Z)", or only the revision if `unixMs` is 0. */
export function formatRestorePoint(revision: number, unixMs: number): string {
  return unixMs > 0 ? `revision ${revision} (${isoTime(unixMs)})` : `revision ${revision}`;
}
