// Rebuilds a database by replaying the member's own WAL on a base, which is an earlier state of the
// same history. Apply is deterministic, so the result is what the member had.
//
// An index and a term do not prove that a backup belongs to this history, because a cluster that
// was restored or created again reuses them along with its IDs. A backup therefore counts only if a
// local record of this log names it or its timeline.

import { basename, dirname } from "node:path/posix";
import { ETCD_VERSION } from "../../base/etcd-version.ts";
import type { Steps } from "../../base/job.ts";
import { silentLogger } from "../../base/log.ts";
import { offAbort, onAbort } from "../../base/on-abort.ts";
import { type Clock, type Disk, type Random, removeQuietly } from "../../io/io.ts";
import { SLICE_MS } from "../../io/job-queue.ts";
import { randomHashKey } from "../../io/node-random.ts";
import {
  finish,
  nextIteration,
  race,
  runInSlices,
  sleep,
  type Task,
  waitFor,
  withCleanup,
} from "../../io/task.ts";
import { encodeConfState } from "../../state/members.ts";
import { DEFAULT_STATE_SETTINGS, State, type StateSettings } from "../../state/state.ts";
import { Backend } from "../../storage/backend.ts";
import { View } from "../../storage/bolt/db.ts";
import { encodeMetaPage } from "../../storage/bolt/meta.ts";
import { fallbackMeta } from "../../storage/checksum.ts";
import { localRecordsOf, memberPaths } from "../../storage/data-dir.ts";
import { checkDiskSpace, WAL_RESERVE_BYTES } from "../../storage/disk-space.ts";
import { Records } from "../../storage/local-record-table.ts";
import { reachFrom, readEntries, termAt } from "../../storage/wal/scan.ts";
import {
  type ArchiveSource,
  type FullBackup,
  readCatalog,
  type Timeline,
} from "../backup/archive-catalog.ts";
import { recoverToIndex } from "../backup/recovery.ts";
import {
  applyOffline,
  MANUAL_COMMITS,
  NO_CONF_STATE,
  type ReplayDeps,
  Replayer,
} from "../backup/replayer.ts";
import {
  type Commit,
  type Inspection,
  readAllPages,
  readCommits,
  readOwnRecord,
  reproducibleChecksum,
  verifyCommit,
} from "./inspection.ts";

const COPY_BYTES = 1024 * 1024;
/**
 * A fetch of a backup is abandoned after this long without progress.
 * @fixed because the load of a large backup's key index reports none
 */
const BACKUP_STALL_MS = 300_000;
/**
 * A disk that corrupts more rebuilt databases than this needs an operator.
 * @atLeast 2 because an interrupted rebuild may count too
 */
const REBUILDS_PER_HOUR = 3;
const HOUR_MS = 3_600_000;

export type Base =
  | { readonly kind: "empty"; readonly index: 0 }
  | {
      readonly kind: "database" | "previous-commit" | "received";
      readonly index: number;
      readonly commit: Commit;
    }
  /** `path` is the last full backup, and `timeline` is set with continuous backup. */
  | {
      readonly kind: "backup";
      readonly path: string | undefined;
      readonly timeline: string | undefined;
    };

export interface RebuildDeps {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly random: Random;
  /** The member's settings that affect apply, if they are known. */
  readonly settings?: Partial<StateSettings> | undefined;
  /** Opens the backup destination. Without it, a backup cannot be the base. */
  readonly openBackups?: (() => Promise<ArchiveSource>) | undefined;
  readonly onReplayed?: ((index: number, lastIndex: number) => void) | undefined;
}

interface Rebuilt {
  /** The applied index of the result. */
  readonly index: number;
  readonly revision: number;
  /** The outcome of the comparison with `expectedChecksum`. */
  readonly checksum: "match" | "mismatch" | "unknown";
  /** The entry at which that comparison was made, or 0. */
  readonly comparedIndex: number;
}

export function describeBase({ kind }: Base): string {
  return {
    empty: "an empty store",
    database: "its last intact state",
    "previous-commit": "its previous commit",
    received: "a received snapshot",
    backup: "a backup",
  }[kind];
}

/**
 * Returns the intact states that belong to the WAL, best first. A gap in the WAL may keep a replay
 * from reaching its end (`reachFrom`). A backup is only a candidate, because it is not read here.
 */
export function* findBases(disk: Disk, inspection: Inspection): Steps<Base[]> {
  const { wal, database, received } = inspection;
  const [newest, previous] = database.commits;
  const bases: Base[] = [];
  function* consider(kind: "database" | "previous-commit" | "received", commit?: Commit): Steps {
    if (commit === undefined || !belongsToLog(inspection, commit)) return;
    if (kind !== "database" && (yield* verifyCommit(disk, commit)) !== undefined) return;
    bases.push({ kind, commit, index: commit.appliedIndex! });
  }
  yield* consider("received", received);
  if (database.corruption !== undefined) yield* consider("previous-commit", previous);
  if (!wal.mayBeRestored && reachFrom(wal, 0) > 0) bases.push({ kind: "empty", index: 0 });
  if (database.corruption === undefined && !isRejected(inspection))
    yield* consider("database", newest);
  const path = readOwnRecord(disk, inspection, Records.lastBackup);
  const timeline = readOwnRecord(disk, inspection, Records.timeline);
  if (path !== undefined || timeline !== undefined) bases.push({ kind: "backup", path, timeline });
  return bases;
}

/** An intact file is in quarantine because the peers or an operator have rejected its contents. */
function isRejected({ database, options, members }: Inspection): boolean {
  const isSetAside = database.path === memberPaths(options).corrupted;
  return isSetAside && database.corruption === undefined && members.length > 1;
}

/** Returns the old database's checksum, and the committed entry at which a replay must have it. */
export function expectedChecksum(
  disk: Disk,
  inspection: Inspection,
): { index: number; checksum: number; commit: Commit } | undefined {
  if (isRejected(inspection)) return undefined;
  for (const commit of inspection.database.commits) {
    if (!commit.hasChecksums || !belongsToLog(inspection, commit)) continue;
    const checksum = reproducibleChecksum(disk, commit);
    if (checksum !== undefined) return { index: commit.appliedIndex!, checksum, commit };
  }
  return undefined;
}

/** Returns the times of the automatic rebuilds that count toward the rate limit. */
export function recentRebuilds(disk: Disk, { options }: Inspection, unixMs: number): number[] {
  const times = localRecordsOf(disk, options).read(Records.rebuilds) ?? [];
  return times.filter((timeMs) => Math.abs(unixMs - timeMs) < HOUR_MS);
}

/** Returns why a member must not begin a rebuild now, as a clause. */
export function findRebuildObstacle(
  disk: Disk,
  inspection: Inspection,
  unixMs: number,
): string | undefined {
  const { length } = recentRebuilds(disk, inspection, unixMs);
  if (length < REBUILDS_PER_HOUR) return undefined;
  return `it was rebuilt ${length} times in the last hour, so check the disk`;
}

function belongsToLog({ wal, ids }: Inspection, commit: Commit): boolean {
  const { appliedIndex = 0, term, membership } = commit;
  const loggedTerm = termAt(wal, appliedIndex) ?? termAt(wal, appliedIndex + 1);
  const isListed = membership?.members.some(({ id }) => id === ids?.memberId) === true;
  return appliedIndex > 0 && isListed && loggedTerm === term;
}

/**
 * Creates a durable, verified database at `path` by replaying the WAL on `base`, up to `lastIndex`
 * or the first gap. After an error or a cancellation, the caller must remove the file.
 * @throws Error if the base or an entry is unusable, or the disk is full or failing
 */
export function* rebuildDatabase(
  deps: RebuildDeps,
  inspection: Inspection,
  {
    base,
    lastIndex,
    path,
  }: { readonly base: Base; readonly lastIndex: number; readonly path: string },
): Task<Rebuilt> {
  const { disk } = deps;
  disk.remove(path);
  const { pageCount = 0, pageSize = 0 } = inspection.database.commits[0]?.meta ?? {};
  checkDiskSpace(disk, dirname(path), "the rebuild", pageCount * pageSize, WAL_RESERVE_BYTES);
  if (base.kind === "backup") yield* fetchBackup(deps, inspection, base, path);
  else if (base.kind !== "empty") yield* copyCommit(disk, base.commit, path);
  return yield* withBackend(deps, path, (backend) =>
    replay(deps, inspection, { base, backend, path, lastIndex }),
  );
}

/** Opens or creates a database for the duration of `use`, which must commit its changes. */
export function* withBackend<Result>(
  { disk, clock }: RebuildDeps,
  path: string,
  use: (backend: Backend) => Task<Result>,
): Task<Result> {
  // The backend never calls back after a failed commit, so the task races with its failure.
  let fail = (_: Error): void => {};
  const failure = waitFor<Result>((resume) => {
    fail = resume;
  });
  const options = { disk, clock, log: silentLogger, path, ...MANUAL_COMMITS };
  const opening = Backend.openSteps({ ...options, onFatal: (error) => fail(error) });
  const backend = yield* runInSlices(clock, opening);
  const closing = finish<void>((resume) => {
    backend.freeze();
    backend.close(resume);
  });
  return yield* withCleanup(race([failure, use(backend)]), closing);
}

/** Loads the state for `applyOffline`. @throws CorruptionError */
export function* loadOffline(
  { clock, random, settings }: RebuildDeps,
  backend: Backend,
): Task<State> {
  // The saved key index does not know the compactions of the replay.
  backend.setCheckpointId(0);
  const loader = State.startLoading({
    ...DEFAULT_STATE_SETTINGS,
    ...settings,
    records: backend,
    log: silentLogger,
    serverVersion: ETCD_VERSION,
    hashKey: randomHashKey(random),
    isAwaited: () => false,
    onChanges() {},
  });
  yield* runInSlices(clock, loader.load());
  backend.verifyRecordsChecksum(loader.recordsSum);
  return loader.state;
}

function* replay(
  deps: RebuildDeps,
  inspection: Inspection,
  {
    base,
    backend,
    path,
    lastIndex,
  }: { base: Base; backend: Backend; path: string; lastIndex: number },
): Task<Rebuilt> {
  const { disk, clock, onReplayed } = deps;
  const state = yield* loadOffline(deps, backend);
  const commit = (): Task => waitFor((resume) => backend.commit(resume));
  const { wal } = inspection;
  const expected = expectedChecksum(disk, inspection);
  const after = backend.appliedIndex;
  const last = Math.min(lastIndex, reachFrom(wal, after));
  const currentChecksum = (): number | undefined => {
    const [current] = readCommits(disk, path);
    return current && reproducibleChecksum(disk, current);
  };
  // Comparing a commit with its own copy would prove nothing.
  const isOwnChecksum = "commit" in base && base.commit === expected?.commit;
  let replayed = after === expected?.index && !isOwnChecksum ? currentChecksum() : undefined;
  // A quarantined member votes while it rebuilds, so the replay must yield.
  let pauseAtMs = clock.monotonicMs() + SLICE_MS;
  for (const entry of readEntries(disk, wal, { after, last })) {
    if (entry.term < backend.term) throw new Error(`entry ${entry.index} is of another history`);
    yield* applyOffline(state, backend, entry);
    if (entry.index === expected?.index) {
      yield* commit();
      replayed = currentChecksum();
    }
    if (clock.monotonicMs() < pauseAtMs) continue;
    // The size of a lost database is unknown, and a quarantined member still appends to its WAL.
    checkDiskSpace(disk, dirname(path), "the rebuild", backend.uncommittedBytes, WAL_RESERVE_BYTES);
    onReplayed?.(entry.index, last);
    yield* nextIteration(clock);
    pauseAtMs = clock.monotonicMs() + SLICE_MS;
  }
  backend.setConfState(encodeConfState({ ...NO_CONF_STATE, ...state.members.confState() }));
  yield* commit();
  const [result] = readCommits(disk, path);
  const problem = result ? yield* runInSlices(clock, verifyCommit(disk, result)) : "it is empty";
  if (problem !== undefined) throw new Error(`the rebuilt database is corrupted: ${problem}`);
  const position = { index: backend.appliedIndex, revision: state.mvcc.currentRevision };
  if (expected === undefined || replayed === undefined)
    return { ...position, checksum: "unknown", comparedIndex: 0 };
  // If the stored checksum is what is damaged, the old records still add up to the right one.
  const matches =
    replayed === expected.checksum ||
    replayed === (yield* runInSlices(clock, readAllPages(disk, expected.commit))).checksum;
  return { ...position, checksum: matches ? "match" : "mismatch", comparedIndex: expected.index };
}

/** Copies a database file, and points both meta pages of the copy at one commit. */
function* copyCommit(disk: Disk, { path, meta }: Commit, targetPath: string): Task {
  const source = disk.open(path, { mode: "read" });
  try {
    const target = disk.open(targetPath, { mode: "create" });
    try {
      const sizeBytes = meta.pageCount * meta.pageSize;
      const buffer = new Uint8Array(Math.min(COPY_BYTES, sizeBytes));
      for (let at = 0; at < sizeBytes; at += buffer.length) {
        const chunk = buffer.subarray(0, source.read(buffer, at));
        yield* finish((done) => target.write(chunk, at, done));
      }
      for (const page of [meta, fallbackMeta(View.open(source, meta))]) {
        target.writeBlocking(encodeMetaPage(page), (page.txid % 2) * page.pageSize);
      }
      yield* finish((done) => target.sync(done));
    } finally {
      target.close();
    }
  } finally {
    source.close();
  }
}

/** Leaves a state at `path` that the WAL continues. */
function* fetchBackup(
  deps: RebuildDeps,
  inspection: Inspection,
  base: Extract<Base, { kind: "backup" }>,
  path: string,
): Task {
  const { disk } = deps;
  yield* downloadBackup(deps, path, (replayDeps) => openBackup(replayDeps, inspection, base));
  const [commit] = readCommits(disk, path);
  if (commit === undefined || !belongsToLog(inspection, commit)) {
    throw new Error(`the WAL does not continue the backup at entry ${commit?.appliedIndex}`);
  }
}

/** Moves the database that `open` creates in a scratch directory to `path`. */
export function* downloadBackup(
  deps: RebuildDeps,
  path: string,
  open: (deps: ReplayDeps) => Promise<Replayer>,
): Task {
  const { disk, random, openBackups } = deps;
  if (openBackups === undefined) throw new Error("no backup destination is configured");
  // A canceled download runs until its next read, so no later one may reuse the name.
  const scratchDir = `${path}.${Buffer.from(random.bytes(4)).toString("hex")}`;
  disk.makeDirectory(scratchDir);
  const controller = new AbortController();
  let hasProgressed = true;
  const onProgress = (): void => {
    hasProgressed = true;
  };
  function* watchdog(): Task<string> {
    while (hasProgressed) {
      hasProgressed = false;
      yield* sleep(deps.clock, BACKUP_STALL_MS);
    }
    throw new Error("the backup destination is not responding");
  }
  try {
    const download = waitFor<string>((resume) => {
      // The task must not resume inside the promise, which would swallow a failed assertion.
      const settle = (result: string | Error): void =>
        deps.clock.setImmediate(() => resume(result));
      openBackups()
        .then((source) => abortable(source, controller.signal))
        .then((source) => open({ ...deps, source, scratchDir, onProgress }))
        .then((replayer) => replayer.detach())
        .then(settle, settle);
    });
    disk.rename(yield* race([download, watchdog()]), path);
  } finally {
    // This makes the download close its files, which a shutdown or a restart waits for.
    controller.abort();
    removeQuietly(disk, scratchDir);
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

type OwnBackups =
  | { readonly kind: "full"; readonly backup: FullBackup }
  | { readonly kind: "continuous"; readonly timeline: Timeline };

/**
 * Looks up the last full backup and the timeline that the local records name.
 * @throws Error if the destination has neither, or cannot be listed
 */
export async function selectOwnBackups(
  source: ArchiveSource,
  fileName: string,
  timelineId: string | undefined,
): Promise<OwnBackups> {
  const timelines = await readCatalog(source);
  const backup = timelines.flatMap(({ backups }) => backups).find(({ name }) => name === fileName);
  const timeline = timelines.find(({ id }) => id === timelineId);
  // The timeline may be left over from a time when continuous backup was on.
  if (backup !== undefined && (timeline === undefined || backup.base === undefined))
    return { kind: "full", backup };
  if (timeline === undefined) throw new Error("the destination has no backup of this history");
  return { kind: "continuous", timeline };
}

async function openBackup(
  deps: ReplayDeps,
  { wal }: Inspection,
  base: Extract<Base, { kind: "backup" }>,
): Promise<Replayer> {
  const own = await selectOwnBackups(deps.source, basename(base.path ?? ""), base.timeline);
  if (own.kind === "full") return Replayer.open(deps, own.backup);
  const { timeline } = own;
  // The archive has to supply only what precedes the last unbroken part of the WAL.
  const run = wal.runs.find(({ firstIndex }) => reachFrom(wal, firstIndex) === wal.lastIndex);
  const full = timeline.backups.findLast(({ index }) => index <= wal.lastIndex);
  const index = Math.max(run?.firstIndex ?? wal.lastIndex, full?.index ?? 0);
  return recoverToIndex({ ...deps, onBadFile() {} }, timeline, index);
}
