// Point-in-time recovery: restores a cluster's state at a given revision or time, and verifies
// continuous backups. A restore opens a full backup and replays segments, which are files of
// archived Raft entries. A timeline is the set of full backups and segments that belong to one
// history of a cluster; see archive-catalog.ts.
//
// A restore either reaches its target exactly or fails with an error that names the last
// recoverable point. If a file is unreadable, the restore continues with another member's files, or
// starts from an older full backup. It lists only the directories between that backup and its
// target. A failure of the destination says nothing about the files, so it is reported as such.

import { KeyedMap } from "../../base/keyed-map.ts";
import { maxOf } from "../../base/lists.ts";
import { isoTime } from "../../io/system-clock.ts";
import {
  closedText,
  describeFork,
  endMsOf,
  type FullBackup,
  formatRestorePoint,
  listSegments,
  type OnBadFile,
  type RestoreTarget,
  type Run,
  recoverableRanges,
  type Segment,
  segmentsToReplay,
  type Timeline,
} from "./archive-catalog.ts";
import { type ReplayDeps, Replayer } from "./replayer.ts";
import { hasChecksum } from "./segment.ts";
import { readSegments } from "./segment-reader.ts";
import { MAX_CONFIRMATION_AGE_MS } from "./segment-recorder.ts";

export interface RecoveryDeps extends ReplayDeps {
  /** Called for each file that is unusable. The recovery may still succeed without it. */
  readonly onBadFile: OnBadFile;
  /**
   * Called if the result may be a clone's, or rests on a backup that the peers could not confirm.
   */
  readonly onWarning?: ((text: string) => void) | undefined;
}

/** The replay stops as soon as the state has this index or this revision. */
interface Goal {
  readonly by: "index" | "revision";
  readonly value: number;
  /** For example "revision 21". */
  readonly text: string;
}

/**
 * Thrown if a segment is intact, but replaying it does not reproduce the data of the member that
 * archived it.
 */
class ReplayMismatch extends Error {
  readonly segment: Segment;

  constructor(message: string, segment: Segment, cause: Error) {
    super(message, { cause });
    this.segment = segment;
  }
}

/**
 * Rebuilds the state at `target`, or the newest state of the timeline. The caller must close the
 * result.
 *
 * @throws Error that names the last recoverable point
 */
export async function recover(
  deps: RecoveryDeps,
  timeline: Timeline,
  target: RestoreTarget | undefined,
): Promise<Replayer> {
  // A timeline has forked if its segments come from two diverging Raft logs.
  rejectFork(timeline.runs);
  if (timeline.isClosed) deps.onWarning?.(closedText(timeline));
  let outage: Error | undefined;
  // Try the other files even then, because some stores report a damaged object as a server error.
  const onBadFile: OnBadFile = (path, error) => {
    if (error.isTransient) outage = error;
    deps.onBadFile(path, error);
  };
  try {
    const goal = await goalOf({ ...deps, onBadFile }, timeline, target);
    return await recoverTo({ ...deps, onBadFile }, timeline, goal, () => true);
  } catch (error) {
    throw outage === undefined ? error : outageError(outage);
  }
}

function outageError(cause: Error): Error {
  const advice = "the backups may be intact, so run the command again";
  return new Error(`the destination is failing: ${cause.message}; ${advice}`, { cause });
}

function rejectFork(runs: readonly Run[]): void {
  const fork = describeFork(runs);
  if (fork !== undefined) throw new Error(fork);
}

async function recoverTo(
  deps: RecoveryDeps,
  timeline: Timeline,
  goal: Goal,
  isUsable: (run: Run) => boolean,
): Promise<Replayer> {
  const candidates = timeline.backups.filter((backup) => backup[goal.by] <= goal.value);
  candidates.sort((a, b) => a[goal.by] - b[goal.by]).reverse();
  const compared = candidates[0]?.isUncompared
    ? findCompared(candidates, timeline, goal)
    : undefined;
  for (const [at, backup] of (compared ? [compared, ...candidates] : candidates).entries()) {
    let replayer = await openBackup(deps, backup);
    if (replayer === undefined) continue;
    let segments: Segment[] = [];
    try {
      const listed = await listSegments(deps.source, runsToList(timeline, backup.index, goal));
      // Check the individual files for a fork too, because a run shows only its last term.
      rejectFork(listed);
      segments = listed.filter(isUsable);
      const lastIndex = lastIndexOf(timeline);
      const unchecked = await replay(deps, replayer, { segments, lastIndex }, goal);
      if (unchecked !== undefined) {
        // The segment's end has matched, but a replay cannot go back, so repeat it up to the goal.
        await replayer.close();
        replayer = undefined;
        replayer = await Replayer.open(deps, backup);
        await replay(deps, replayer, { segments: unchecked, lastIndex, isVerified: true }, goal);
      }
      if (backup.isUncompared) deps.onWarning?.(uncomparedText(backup, candidates));
      return replayer;
    } catch (error) {
      await replayer?.close();
      // The detour through an older backup has more files that can be missing.
      const isDetour = compared !== undefined && at === 0;
      if (isDetour && !(error instanceof ReplayMismatch)) continue;
      if (!(error instanceof ReplayMismatch)) throw error;
      // The member that archived this segment may have diverged from the cluster, so start again
      // without this segment and that member's later ones.
      const bad = error.segment;
      const isStillUsable = (run: Run): boolean =>
        isUsable(run) && (run.memberId !== bad.memberId || run.toIndex <= bad.fromIndex);
      if (segmentsToReplay(segments.filter(isStillUsable), bad.fromIndex).length === 0) throw error;
      deps.onBadFile(bad.path, error.cause as Error);
      return recoverTo(deps, timeline, goal, isStillUsable);
    }
  }
  const next = timeline.backups.find((backup) => backup[goal.by] > goal.value);
  const advice =
    next === undefined
      ? ""
      : `; the first recoverable point is ${formatRestorePoint(next.revision, next.unixMs)}`;
  const reason =
    candidates.length === 0
      ? "no full backup precedes it"
      : "failed to read the full backups that precede it";
  throw new Error(`cannot restore ${goal.text}: ${reason}${advice}`);
}

/** Returns the newest backup that peers have confirmed and from which a chain reaches the goal. */
function findCompared(
  newestFirst: readonly FullBackup[],
  { runs }: Timeline,
  goal: Goal,
): FullBackup | undefined {
  const reaching = runs.filter((run) => hasReached(run, goal));
  return newestFirst.find(
    (backup) =>
      !backup.isUncompared &&
      (backup[goal.by] === goal.value || reaching.some((run) => run.chainStart <= backup.index)),
  );
}

function uncomparedText({ name }: FullBackup, newestFirst: readonly FullBackup[]): string {
  const compared = newestFirst.find(({ isUncompared }) => !isUncompared);
  const advice =
    compared === undefined
      ? ""
      : `; if it had diverged, use --to-revision ${compared.revision} instead`;
  return `the member that took ${name} could not compare its data with its peers'${advice}`;
}

function hasReached({ toIndex, revision }: Run, goal: Goal): boolean {
  return (goal.by === "index" ? toIndex : revision) >= goal.value;
}

/** Returns the runs that can have entries between `index` and the goal. */
function runsToList({ runs }: Timeline, index: number, goal: Goal): Run[] {
  // The index of a revision is not known, but it is no higher than the end of a run that has
  // reached it. Each member has its own bound, because a diverged one may have wrong revisions.
  const endIndexes = new KeyedMap<string, number>();
  return runs.filter((run) => {
    const { memberId, fromIndex, toIndex } = run;
    if (toIndex < index || fromIndex >= (endIndexes.get(memberId) ?? Infinity)) return false;
    if (hasReached(run, goal) && !endIndexes.has(memberId)) endIndexes.set(memberId, toIndex);
    return true;
  });
}

/**
 * Reads every file of a timeline, and replays every recoverable range from its oldest full backup.
 * Reports unusable files to `onBadFile`, and returns the other problems. Skips the segments if no
 * full backup is usable. `newestMs` is the time of the newest state that the readable files hold.
 *
 * @throws Error if the destination fails
 */
export async function verifyTimeline(
  options: RecoveryDeps,
  timeline: Timeline,
): Promise<{ problems: string[]; segmentCount: number; newestMs?: number }> {
  let outage: Error | undefined;
  const onBadFile: OnBadFile = (path, error) => {
    if (!error.isTransient) return options.onBadFile(path, error);
    outage = outageError(error);
    throw outage;
  };
  const deps = { ...options, onBadFile };
  const backups: FullBackup[] = [];
  for (const backup of timeline.backups) {
    const replayer = await openBackup(deps, backup);
    if (replayer !== undefined) backups.push(backup);
    await replayer?.close();
  }
  const listed = await listSegments(deps.source, timeline.runs, deps.onBadFile);
  const segmentCount = listed.length;
  // Segments are useless without a full backup. The usual cause is a wrong key or a missing
  // permission, for which every segment would be reported too.
  if (backups.length === 0) {
    return { problems: ["the timeline has no readable full backup"], segmentCount };
  }
  const segments: Segment[] = [];
  let readCount = 0;
  for await (const { segment, entries } of readSegments(deps.source, listed)) {
    deps.onProgress?.(++readCount, segmentCount, "checking segments");
    if (entries instanceof Error) deps.onBadFile(segment.path, entries);
    else segments.push(segment);
  }
  const problems = missingSegmentProblems(timeline.backups, listed);
  const fork = describeFork(listed);
  if (fork !== undefined) problems.push(fork);
  const lastIndex = lastIndexOf(timeline);
  const ranges = recoverableRanges({ ...timeline, backups, runs: segments });
  for (const { firstBackup, toIndex, toRevision } of ranges) {
    if (toIndex === firstBackup.index) continue;
    const goal = { by: "index", value: toIndex, text: `revision ${toRevision}` } as const;
    const replayer = await Replayer.open(deps, firstBackup);
    await replay(deps, replayer, { segments, lastIndex }, goal).catch((error) =>
      problems.push(error.message),
    );
    await replayer.close();
    if (outage !== undefined) throw outage;
  }
  const last = ranges.at(-1)!;
  if (last.toIndex < lastIndex) {
    const point = formatRestorePoint(last.toRevision, last.periods.at(-1)?.toMs ?? 0);
    problems.push(`the newest changes cannot be restored; the last recoverable point is ${point}`);
  }
  const reachable = segments.filter(({ toIndex }) => toIndex <= last.toIndex);
  return { problems, segmentCount, newestMs: endMsOf({ backups, runs: reachable }) };
}

/** Finds the places where a member has uploaded segments that no longer exist. */
function missingSegmentProblems(
  backups: readonly FullBackup[],
  segments: readonly Segment[],
): string[] {
  const problems: string[] = [];
  const lastByMember = new KeyedMap<
    string,
    { readonly index: number; readonly revision: number }
  >();
  // Segments before a member's oldest full backup are deleted by its retention policy, so look for
  // gaps only after that backup.
  // The order is reversed so that each member's oldest backup is the one that stays in the map.
  for (const backup of backups.toReversed()) lastByMember.set(backup.memberId, backup);
  for (const { memberId, fromIndex, toIndex, chainStart, revision, path } of segments) {
    const previous = lastByMember.get(memberId);
    if (previous === undefined || toIndex <= previous.index) continue;
    // The member archived every entry since `chainStart`, so a gap after that is a lost segment.
    if (fromIndex > Math.max(previous.index, chainStart)) {
      problems.push(`a segment is missing between revision ${previous.revision} and ${path}`);
    }
    lastByMember.set(memberId, { index: toIndex, revision });
  }
  return problems;
}

function lastIndexOf({ backups, runs }: Timeline): number {
  const indexes = runs.map(({ toIndex }) => toIndex);
  return maxOf(indexes, backups.at(-1)?.index ?? 0);
}

async function goalOf(
  deps: RecoveryDeps,
  timeline: Timeline,
  target: RestoreTarget | undefined,
): Promise<Goal> {
  if (target === undefined) {
    const text = "the newest state";
    return timeline.runs.length > 0
      ? { by: "index", value: lastIndexOf(timeline), text }
      : { by: "revision", value: timeline.backups.at(-1)!.revision, text };
  }
  if ("revision" in target) {
    return { by: "revision", value: target.revision, text: `revision ${target.revision}` };
  }
  const { unixMs } = target;
  const text = `the state at ${isoTime(unixMs)}`;
  const isCovering = ({ fromMs, toMs }: Run): boolean => fromMs <= unixMs && unixMs <= toMs;
  const listed = await listSegments(deps.source, timeline.runs.filter(isCovering));
  const covering = listed.filter(isCovering);
  // Each member records when it applied an entry, which is always after the entry was committed.
  // The highest index that any member had applied by the target time is therefore the closest to
  // the cluster's state at that time.
  let index = -1;
  for await (const { segment, entries } of readSegments(deps.source, covering)) {
    if (entries instanceof Error) deps.onBadFile(segment.path, entries);
    else {
      const last = entries.findLast((entry) => entry.unixMs <= unixMs);
      index = Math.max(index, last?.index ?? segment.fromIndex);
    }
  }
  if (index >= 0) {
    const conflict = await findClockConflict(deps, timeline, index, unixMs);
    if (conflict === undefined) return { by: "index", value: index, text };
    throw new Error(`cannot restore ${text}: ${conflict}; restore to a revision instead`);
  }
  const runs = [...timeline.runs, ...listed].filter((run) => !isCovering(run));
  runs.sort((a, b) => a.fromIndex - b.fromIndex);
  const advice = nearestTimesText({ ...timeline, runs }, unixMs);
  const reason =
    covering.length === 0
      ? "the archive does not cover that time"
      : "failed to read the segments that cover that time";
  throw new Error(`cannot restore ${text}: ${reason}; ${advice}`);
}

/**
 * Checks that the members' clocks agree about the entry at `index`, which was chosen for the target
 * time `unixMs`. If a member's clock is behind, writes made after the target time get timestamps
 * before it. Returns a description of the problem if a member that was up to date applied the entry
 * after `unixMs`, and much later than another member.
 */
async function findClockConflict(
  { source, onBadFile }: RecoveryDeps,
  { runs }: Timeline,
  index: number,
  unixMs: number,
): Promise<string | undefined> {
  const hasEntry = ({ fromIndex, toIndex }: Run): boolean => fromIndex < index && index <= toIndex;
  const containing = (await listSegments(source, runs.filter(hasEntry))).filter(hasEntry);
  if (containing.every(({ toMs }) => toMs <= unixMs)) return undefined;
  const datings: { readonly segment: Segment; readonly appliedAtMs: number }[] = [];
  let earliestMs = unixMs;
  for await (const { segment, entries } of readSegments(source, containing)) {
    if (entries instanceof Error) {
      onBadFile(segment.path, entries);
      continue;
    }
    const appliedAtMs = entries[index - segment.fromIndex - 1]!.unixMs;
    datings.push({ segment, appliedAtMs });
    // An entry that was recovered from the WAL has no time.
    if (appliedAtMs > 0) earliestMs = Math.min(earliestMs, appliedAtMs);
  }
  const latestPlausibleMs = Math.max(unixMs, earliestMs + MAX_CONFIRMATION_AGE_MS);
  // A member was not known to be up to date before `segment.fromMs`, so a late time up to then may
  // only mean that it was catching up.
  const late = datings.find(
    ({ segment: { fromMs, toMs }, appliedAtMs }) =>
      toMs > latestPlausibleMs && appliedAtMs > Math.max(latestPlausibleMs, fromMs),
  );
  if (late === undefined) return undefined;
  const evidence = `member ${late.segment.memberId} dates that state at ${isoTime(late.appliedAtMs)}`;
  return `the members' clocks disagree (${evidence})`;
}

function nearestTimesText(timeline: Timeline, unixMs: number): string {
  const periods = recoverableRanges(timeline).flatMap((range) => range.periods);
  const before = periods.findLast(({ toMs }) => toMs < unixMs);
  const after = periods.find(({ fromMs }) => fromMs > unixMs);
  const points = [
    ...(before ? [`the last recoverable point before it is ${isoTime(before.toMs)}`] : []),
    ...(after ? [`the first recoverable point after it is ${isoTime(after.fromMs)}`] : []),
  ];
  return points.join(", and ") || "restore to a revision instead";
}

function openBackup(deps: RecoveryDeps, backup: FullBackup): Promise<Replayer | undefined> {
  return Replayer.open(deps, backup).catch((error) => void deps.onBadFile(backup.name, error));
}

/**
 * Applies segments until the state is exactly at the goal. The timeline ends at `lastIndex`.
 *
 * If the entry at the goal has no checksum, the replay continues to the end of its segment, which
 * has one. It then returns the segments that it has used, for a second replay with `isVerified`.
 *
 * @throws Error if the goal is not reached, or a checksum does not match
 */
async function replay(
  deps: RecoveryDeps,
  replayer: Replayer,
  archive: {
    readonly segments: readonly Segment[];
    readonly lastIndex: number;
    readonly isVerified?: boolean;
  },
  goal: Goal,
): Promise<Segment[] | undefined> {
  const isAtGoal = (): boolean => replayer[goal.by] === goal.value;
  const start = replayer[goal.by];
  let { revision, unixMs } = replayer;
  const failureText = (reason: string): string => {
    const point = formatRestorePoint(revision, unixMs);
    return `cannot restore ${goal.text}: ${reason}; the last recoverable point is ${point}`;
  };
  let { segments } = archive;
  const used: Segment[] = [];
  while (!isAtGoal()) {
    const remaining = segmentsToReplay(segments, replayer.index);
    if (remaining.length === 0) {
      const hasMore = archive.lastIndex > replayer.index;
      const reason = hasMore ? "a segment is missing or unusable" : "the archive ends before it";
      throw new Error(failureText(reason));
    }
    for await (const { segment, entries } of readSegments(deps.source, remaining)) {
      if (entries instanceof Error) {
        deps.onBadFile(segment.path, entries);
        segments = segments.filter((other) => other !== segment);
        break;
      }
      used.push(segment);
      let hasPassedGoal = false;
      for (const entry of entries.slice(replayer.index - segment.fromIndex)) {
        const isLast = entry.index === segment.toIndex;
        const isChecked = isLast || hasChecksum(entry);
        let isMatch: boolean;
        try {
          isMatch = (await replayer.apply(entry)) && isChecked;
          // A mismatch is an error only at the goal or at the end of a segment. A member compares
          // itself with its peers only between segments, so it may have recorded the checksum of a
          // wrong value that was overwritten within the segment. That does not affect the replay.
          if (!isMatch && (isLast || (isChecked && isAtGoal() && !hasPassedGoal))) {
            throw new Error(`checksum mismatch after replaying entry ${entry.index}`);
          }
        } catch (error) {
          const cause = error as Error;
          throw new ReplayMismatch(
            failureText(`${segment.path}: ${cause.message}`),
            segment,
            cause,
          );
        }
        if (isAtGoal() && !hasPassedGoal) {
          if (isChecked || archive.isVerified) return undefined;
          hasPassedGoal = true;
        }
        if (isMatch) ({ revision, unixMs } = replayer);
      }
      if (hasPassedGoal) return used;
      deps.onProgress?.(replayer[goal.by] - start, goal.value - start, `at revision ${revision}`);
    }
  }
  return undefined;
}
