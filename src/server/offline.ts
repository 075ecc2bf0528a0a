// Runs the state machine outside a member, on a scratch copy of a database. Point-in-time recovery
// (additions/backup/replayer.ts) and `etcdutl recover` (salvage/) apply their log entries here,
// with the same code as a member.

import { ETCD_VERSION } from "../base/etcd-version.ts";
import { silentLogger } from "../base/log.ts";
import type { Clock, Disk, Random } from "../io/io.ts";
import { randomHashKey } from "../io/node-random.ts";
import { Condition, finish, race, runInSlices, type Task, waitFor } from "../io/task.ts";
import { EntryType } from "../raft/ready.ts";
import { apply, applyNextPart } from "../state/apply.ts";
import { DEFAULT_STATE_SETTINGS, State } from "../state/state.ts";
import { Backend } from "../storage/backend.ts";
import type { WalEntry } from "../storage/wal/record.ts";
import { confChangeOf, NO_CONF_STATE } from "./conf-change.ts";

/**
 * Batch limits so high that the backend never commits on its own. Instead, `applyOffline` commits
 * whenever `MAX_UNCOMMITTED_BYTES` have accumulated.
 */
const MANUAL_COMMITS = { batchIntervalMs: 3_600_000, batchLimit: 1_000_000 };
const MAX_UNCOMMITTED_BYTES = 32 << 20;

export interface OfflineDeps {
  readonly disk: Disk;
  readonly clock: Clock;
  readonly random: Random;
  /** `total` is 0 if it is not known. */
  readonly onProgress?: ((done: number, total: number, text: string) => void) | undefined;
}

export interface OfflineDatabase {
  readonly backend: Backend;
  /** Runs a task that may commit. It throws if a commit fails, which the backend never reports. */
  readonly run: <Result>(task: Task<Result>) => Task<Result>;
  /** Drops the uncommitted changes, because an entry that failed may be partially applied. */
  readonly close: () => Task;
}

/** Opens or creates a database, which the caller must close. */
export function* openOffline({ disk, clock }: OfflineDeps, path: string): Task<OfflineDatabase> {
  let failure: Error | undefined;
  const failed = new Condition();
  const onFatal = (error: Error): void => {
    failure = error;
    failed.notify();
  };
  function* throwFailure(): Task<never> {
    yield* failed.until(() => failure !== undefined);
    throw failure;
  }
  const options = { disk, clock, log: silentLogger, path, ...MANUAL_COMMITS, onFatal };
  const backend = yield* runInSlices(clock, Backend.openSteps(options));
  return {
    backend,
    run: (task) => race([throwFailure(), task]),
    close: () =>
      finish<void>((resume) => {
        backend.freeze();
        backend.close(resume);
      }),
  };
}

/** Loads the state for `applyOffline`. @throws CorruptionError */
export function* loadState({ clock, random }: OfflineDeps, backend: Backend): Task<State> {
  // The replay compacts without a tombstone journal, so loading the member's index checkpoint with
  // the result would bring deleted keys back.
  backend.setCheckpointId(0);
  // The member's limits are not known, and the replay does not need them. A limit either serves
  // only to reject requests, or takes effect again when a member loads the database.
  const loader = State.startLoading({
    ...DEFAULT_STATE_SETTINGS,
    records: backend,
    log: silentLogger,
    serverVersion: ETCD_VERSION,
    hashKey: randomHashKey(random),
    isAwaited: () => false, // No client is waiting for a response.
    onChanges() {},
  });
  yield* runInSlices(clock, loader.load());
  backend.verifyRecordsChecksum(loader.recordsSum);
  return loader.state;
}

/**
 * Applies an entry, including any compaction that it starts. Call it within `OfflineDatabase.run`.
 * @throws Error if the entry cannot be applied; the state is then unusable
 */
export function* applyOffline(state: State, backend: Backend, entry: WalEntry): Task {
  const commit = (): Task => waitFor((resume) => backend.commit(resume));
  const { index, term } = entry;
  /** Waits until the pages that the last step needed have been read from disk. */
  const waitForPages = () =>
    waitFor((resume) => backend.afterPrefetch(resume, /* isUrgent */ true));
  if (entry.type === EntryType.Normal) {
    const outcome = apply(state, index, term, entry.data);
    while (outcome.continuation !== null && !applyNextPart(state, outcome)) yield* waitForPages();
  } else {
    // A restore or recovery replaces the membership, so Raft's view of it is not reconstructed.
    state.applyConfChange(index, term, confChangeOf(entry), () => NO_CONF_STATE);
  }
  // Without compaction, a day of history might not fit in memory or within the quota.
  while (state.compaction.current !== undefined) {
    // Nothing reads here, so only a large transaction that is not committed yet can block it.
    const isBlocked = state.compaction.step() === "blocked";
    yield* waitForPages();
    if (isBlocked || backend.isOverloaded) yield* commit();
  }
  if (backend.uncommittedBytes >= MAX_UNCOMMITTED_BYTES) yield* commit();
}
