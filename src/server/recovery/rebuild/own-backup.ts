// The member's own backups, as a base for a rebuild and as a witness of the WAL's end. A backup
// counts only if a local record of this log names it or its timeline.

import { basename, dirname } from "node:path/posix";
import { maxOf } from "../../../base/lists.ts";
import { offAbort, onAbort } from "../../../base/on-abort.ts";
import { removeQuietly } from "../../../io/io.ts";
import { attempt, race, sleep, type Task, waitFor } from "../../../io/task.ts";
import { reachFrom } from "../../../storage/wal/scan.ts";
import {
  type ArchiveSource,
  readCatalog,
  recoverableRanges,
} from "../../backup/archive-catalog.ts";
import { ENCRYPTED_SUFFIX } from "../../backup/backup-store.ts";
import { recoverToIndex } from "../../backup/recovery.ts";
import { type ReplayDeps, Replayer } from "../../backup/replayer.ts";
import type { Inspection } from "../inspect/inspection.ts";
import { CONFIRMED, contradictedIf, type Fact, unknownIf, weakest } from "../judge/verdict.ts";
import type { RebuildDeps } from "./scratch.ts";

/**
 * A fetch of a backup is abandoned after this long without progress.
 * @fixed because the load of a large backup's key index reports none
 */
const BACKUP_STALL_MS = 300_000;
const LISTING_TIMEOUT_MS = 20_000;
const NO_BACKUP = "the destination has no backup of this history";

/** Compares the WAL's end with what the cluster has backed up. */
export function* checkArchive(deps: RebuildDeps, inspection: Inspection): Task<Fact> {
  const { records, ids, wal } = inspection;
  const { timeline, lastBackup } = records;
  if (timeline === undefined && lastBackup === undefined) return CONFIRMED;
  const listed = yield* attempt(
    withBackups(deps, inspection, LISTING_TIMEOUT_MS, ({ source }) => readCatalog(source)),
  );
  const unchecked = (why: string): Fact =>
    unknownIf(true, `the backup could not be checked (${why})`);
  if (listed instanceof Error) return unchecked(listed.message);
  const lastName = basename(lastBackup ?? "");
  const current = listed.find(({ id, backups }) =>
    timeline ? id === timeline : backups.some(({ name }) => name === lastName),
  );
  const last = current?.backups.find(({ name }) => name === lastName);
  // An unmounted volume looks like an empty destination.
  const missing = unchecked(lastName ? NO_BACKUP : "no local record names one");
  if (current === undefined) return missing;
  const isOwn = ({ memberId }: { memberId: string }): boolean =>
    memberId === ids?.memberId.toString(16);
  const ends = current.runs.filter(isOwn).map(({ toIndex }) => toIndex);
  const index = maxOf(ends, current.backups.findLast(isOwn)?.index ?? 0);
  // Another leader may have overwritten the entries that are not known to be committed.
  const knownIndex = Math.max(index, inspection.committedIndex, inspection.settledIndex);
  // Other backups have no index in this log, but their names have a time and a revision.
  const isLater = (unixMs: number, revision: number): boolean =>
    !last || unixMs >= last.unixMs || revision > last.revision;
  const timelines = listed.filter(({ clusterId }) => clusterId === current.clusterId);
  const later = timelines
    .flatMap(({ backups }) => backups)
    .findLast(({ name, base, unixMs, revision }) =>
      base?.timeline === current.id
        ? base.index > knownIndex
        : name !== lastName && isLater(unixMs, revision),
    );
  const hasLaterRun = timelines.some((one) =>
    one.runs.some(({ toIndex, toMs, revision }) =>
      one === current ? toIndex > knownIndex : isLater(toMs || Infinity, revision),
    ),
  );
  return weakest(
    contradictedIf(
      index > wal.lastIndex,
      `the WAL has lost entry ${index}, which is in the continuous backup`,
    ),
    unknownIf(
      hasLaterRun,
      "another member's continuous backup may be ahead of the WAL, so consider restoring it instead",
    ),
    unknownIf(later, `the backup ${later?.name} may be ahead of the WAL`),
    last ? CONFIRMED : missing,
  );
}

/**
 * Leaves the state at `path` from which a replay gets furthest.
 * @throws Error if no backup is usable
 */
export function* fetchOwnBackup(deps: RebuildDeps, inspection: Inspection, path: string): Task {
  const { disk } = deps;
  const { records, wal } = inspection;
  const fileName = basename(records.lastBackup ?? "");
  if (fileName.endsWith(ENCRYPTED_SUFFIX))
    throw new Error(
      'they are encrypted; "etcdutl backup restore --output" makes a file for --snapshot',
    );
  const scratchDir = `${path}.download`;
  async function open(replayDeps: ReplayDeps): Promise<Replayer> {
    const timelines = await readCatalog(replayDeps.source);
    const full = timelines.flatMap(({ backups }) => backups).find(({ name }) => name === fileName);
    const timeline = timelines.find(({ id }) => id === records.timeline);
    // The timeline may be left over from a time when continuous backup was on.
    if (full && !(timeline && full.base)) return Replayer.open(replayDeps, full);
    let failure = new Error(NO_BACKUP);
    if (timeline === undefined) throw failure;
    // A full backup wins a tie, because the WAL is faster to read than the archive.
    const indexes = [
      ...timeline.backups.map(({ index }) => index).reverse(),
      ...recoverableRanges(timeline).map(({ toIndex }) => toIndex),
    ];
    for (const index of new Set(indexes.sort((a, b) => reachFrom(wal, b) - reachFrom(wal, a)))) {
      try {
        return await recoverToIndex({ ...replayDeps, onBadFile() {} }, timeline, index);
      } catch (error) {
        failure = error as Error;
      }
    }
    throw failure;
  }
  disk.makeDirectory(scratchDir);
  try {
    const download = withBackups(deps, inspection, BACKUP_STALL_MS, async (reading) =>
      (await open({ ...deps, ...reading, scratchDir })).detach(),
    );
    disk.rename(yield* download, path);
  } finally {
    removeQuietly(disk, scratchDir);
  }
}

/** Runs `use` on the destination. @throws Error if it makes no progress for `stallMs` */
function* withBackups<Result>(
  deps: RebuildDeps,
  { records: { lastBackup, destination } }: Inspection,
  stallMs: number,
  use: (reading: Pick<ReplayDeps, "source" | "onProgress">) => Promise<Result>,
): Task<Result> {
  const { clock, openBackups } = deps;
  if (openBackups === undefined) throw new Error("no backup destination is configured");
  const controller = new AbortController();
  let hasProgressed = true;
  const onProgress = (done: number, total: number): void => {
    hasProgressed = true;
    deps.onProgress?.(done, total, "reading the backups");
  };
  function* watchdog(): Task<Result> {
    while (hasProgressed) {
      hasProgressed = false;
      yield* sleep(clock, stallMs);
    }
    throw new Error("the backup destination is not responding");
  }
  const work = waitFor<Result>((resume) => {
    // The task must not resume inside the promise, which would swallow a failed assertion.
    const settle = (result: Result | Error): void => clock.setImmediate(() => resume(result));
    openBackups(destination ?? (lastBackup && dirname(lastBackup)))
      .then((source) => use({ source: abortable(source, controller.signal), onProgress }))
      .then(settle, settle);
  });
  try {
    return yield* race([work, watchdog()]);
  } finally {
    // This makes a download close its files, which a shutdown waits for.
    controller.abort();
  }
}

/** Returns a source whose reads fail once `signal` is aborted, even if they hang. */
function abortable(source: ArchiveSource, signal: AbortSignal): ArchiveSource {
  const unlessAborted = <Result>(start: () => Promise<Result>): Promise<Result> =>
    new Promise((resolve, reject) => {
      signal.throwIfAborted();
      const abort = (): void => reject(signal.reason);
      onAbort(signal, abort);
      void start()
        .then(resolve, reject)
        .finally(() => offAbort(signal, abort));
    });
  return {
    list: (directory) => unlessAborted(() => source.list(directory)),
    async *read(path) {
      const chunks = source.read(path)[Symbol.asyncIterator]();
      try {
        for (;;) {
          const { done, value } = await unlessAborted(() => chunks.next());
          if (done === true) return;
          yield value;
        }
      } finally {
        // This is not awaited, because it queues behind a read that hangs.
        chunks.return?.().catch(() => {});
      }
    },
  };
}
