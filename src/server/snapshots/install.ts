// Installs a snapshot from the leader, whose database has already been received as <index>.snap.db.
// The order of the steps makes a crash at any point recoverable:
//
//   record    1. Write the .snap file. Startup ignores it until the WAL refers to it.
//             2. Reset the WAL to the snapshot. From now on, startup installs <index>.snap.db.
//   replace   3. Rename the database into place and sync the directory.
//             4. Replace the in-memory state.
//
// After `record`, the WAL accepts new entries and the member acknowledges them
// (replication/loop.ts).
//
// Before the rename, the new key index is built in time slices while clients read the old state, so
// both indexes are in memory for a while. The leader's index checkpoint arrives long before a large
// database does, and is preloaded as soon as it arrives.
//
// Time-sliced reads finish before the replacement, and synced watchers catch up from history.
// `Backend`, `State` and their components keep their identity. Code that holds their data across
// event-loop iterations therefore needs a pin (`mvcc.pins`), and any component of `State` that
// caches data needs a method to clear it, which `State.replace` must call.

import type { Logger } from "../../base/log.ts";
import { type Clock, type Disk, type Done, removeQuietly, type Timer } from "../../io/io.ts";
import type { HardState } from "../../raft/ready.ts";
import { FileRecords } from "../../state/mvcc/file-records.ts";
import type { KeySpaceLoader, State } from "../../state/state.ts";
import type { WatchableStore } from "../../state/watch/watchable-store.ts";
import type { Backend } from "../../storage/backend.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { PartsReader } from "../../storage/parts-file.ts";
import { wasLastAppliedByQuorate } from "../../storage/schema.ts";
import { contentsOf, openStoreSteps, type Store } from "../../storage/store.ts";
import type { Wal } from "../../storage/wal/wal.ts";
import type { Snapshot } from "../../wire/generated/messages/raft.ts";
import { type MemberOptions, READ_AT_START_BYTES } from "../options.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import { discardSavedIndex, findSavedIndex, savedIndexPath } from "./index-saver.ts";
import type { LogSnapshots } from "./log-snapshots.ts";
import { correctMembers } from "./logged-members.ts";

/** Records read per step: about half a millisecond. */
const STEP_RECORDS = 250;
/** How long a preloaded index is kept after the transfer has ended, waiting to be installed. */
const KEPT_MS = 60_000;
const PURPOSE = { operation: "snapshot installation", peer: null };

interface SnapshotInstallParts {
  readonly clock: Clock;
  readonly disk: Disk;
  readonly options: MemberOptions;
  readonly log: Logger;
  readonly metrics: ServerMetrics;
  readonly dataDir: DataDir;
  readonly wal: Wal;
  readonly backend: Backend;
  readonly state: State;
  readonly watch: WatchableStore;
  readonly snapshots: LogSnapshots;
  /**
   * Called right after the state is replaced, so that other components can refresh their caches.
   */
  readonly replaced: (index: number) => void;
}

interface Prepared {
  readonly store: Store;
  readonly keys: KeySpaceLoader;
  /** True if the leader's index checkpoint was used. */
  readonly isSaved: boolean;
}

/**
 * The key index of an incoming database. The database is not needed until `keys.step` is called.
 */
class LeaderKeys {
  readonly keys: KeySpaceLoader;
  readonly savedIndex: number;
  /** Set once the database has arrived. */
  store: Store | undefined;
  readonly #saved: PartsReader | undefined;

  constructor(state: State, savedIndex: number, saved: PartsReader | undefined) {
    this.savedIndex = saved === undefined ? 0 : savedIndex;
    this.#saved = saved;
    this.keys = state.prepareReplacement(new FileRecords(this), saved && (() => saved.next()));
  }

  get db(): Store["db"] {
    return this.store!.db;
  }

  close(): void {
    this.#saved?.close();
  }
}

export class SnapshotInstall {
  readonly #parts: SnapshotInstallParts;
  /** The index of the database that is still being received, and the timer that discards it. */
  #ahead: LeaderKeys | undefined;
  #aheadTimer: Timer | undefined;
  #isStopped = false;

  constructor(parts: SnapshotInstallParts) {
    this.#parts = parts;
  }

  /** Starts loading the checkpoint of a database that is still being received. */
  indexArrived(savedIndex: number): void {
    const { state, disk, dataDir, clock } = this.#parts;
    this.#discardAhead();
    let ahead: LeaderKeys | undefined;
    const step = (): boolean => {
      if (this.#isStopped || this.#ahead !== ahead) return true;
      try {
        if (ahead !== undefined) return ahead.keys.loadAhead();
        const saved = new PartsReader(disk, savedIndexPath(dataDir, savedIndex));
        this.#ahead = ahead = new LeaderKeys(state, savedIndex, saved);
        return false;
      } catch {
        // `replace` loads it again and logs the error.
        this.#takeAhead()?.close();
        return true;
      }
    };
    clock.jobs.internal.run({ step }, PURPOSE, () => {}, true);
  }

  /** Called when a transfer has completed or failed. Raft may ignore the snapshot either way. */
  transferEnded(): void {
    if (this.#ahead === undefined) return;
    this.#aheadTimer ??= this.#parts.clock.after(KEPT_MS, () => this.#discardAhead());
  }

  /** Drops the index of a database that was never installed, and removes its file. */
  #discardAhead(): void {
    const { backend, disk, dataDir } = this.#parts;
    const ahead = this.#takeAhead();
    ahead?.close();
    if (ahead === undefined || ahead.savedIndex === backend.savedIndex) return;
    removeQuietly(disk, savedIndexPath(dataDir, ahead.savedIndex));
  }

  #takeAhead(): LeaderKeys | undefined {
    const ahead = this.#ahead;
    this.#aheadTimer?.cancel();
    this.#ahead = this.#aheadTimer = undefined;
    return ahead;
  }

  /** Records the snapshot and resets the WAL to it. An error is fatal. */
  record(snapshot: Snapshot, hardState: HardState, done: Done): void {
    const { dataDir, wal, log, backend, metrics, snapshots } = this.#parts;
    const { index, term, confState } = snapshot.metadata!;
    const fields = {
      "current-snapshot-index": backend.appliedIndex,
      "incoming-leader-snapshot-index": index,
      "incoming-leader-snapshot-term": term,
    };
    metrics.snapshotApplyInProgress.set(1);
    log.info("applying snapshot", fields);
    const base = { index, term, confState: confState! };
    dataDir.saveSnapshot(base, snapshot.data, (error) => {
      // A quarantine has shut the member down, and the restart may have removed the temporary file.
      if (wal.isClosed) return;
      if (error !== null) {
        done(error);
        return;
      }
      wal.resetToSnapshot(base, hardState, (walError) => {
        if (walError !== null) {
          done(walError);
          return;
        }
        snapshots.recorded(index);
        done(null);
      });
    });
  }

  /** Replaces the state with the recorded snapshot. An error is fatal unless `stop` was called. */
  replace(index: number, done: Done): void {
    const { dataDir, backend, state, watch, log, metrics } = this.#parts;
    const path = dataDir.receivedDatabasePath(index);
    const isFree = (): boolean => state.mvcc.pins.count === 0;
    log.info("restoring mvcc store");
    this.#prepare(path, (prepared) => {
      if (prepared instanceof Error) {
        done(prepared);
        return;
      }
      const { store } = prepared;
      watch.flush();
      state.mvcc.pins.revoke();
      backend.replaceBy(store, isFree, () => {
        this.#reopen(index, prepared);
        metrics.snapshotApplyInProgress.set(0);
        log.info("applied snapshot", { "incoming-leader-snapshot-index": index });
        done(null);
      });
    });
  }

  /** Drops the preloaded index and aborts a running `replace`, which the next startup completes. */
  stop(): void {
    this.#isStopped = true;
    this.#takeAhead()?.close();
  }

  /** Opens the received database and loads its keys, leases and auth data, in time slices. */
  #prepare(path: string, done: (prepared: Prepared | Error) => void): void {
    const { state, disk, clock, options, log } = this.#parts;
    const backgroundScanMinBytes = options.readAtStartBytes ?? READ_AT_START_BYTES;
    const opening = openStoreSteps({ disk, path, backgroundScanMinBytes });
    let store: Store | undefined;
    let reading: LeaderKeys | undefined;
    let failure: Error | undefined;
    const step = (): boolean => {
      try {
        if (this.#isStopped) throw new Error("the member is stopping");
        store ??= opening.next().value;
        if (store === undefined) return false;
        reading ??= this.#keysOf(store);
        reading.store = store;
        return reading.keys.step(options.sliceKeys ?? STEP_RECORDS);
      } catch (error) {
        if (reading !== undefined && reading.savedIndex !== 0 && !this.#isStopped) {
          log.warn("failed to load the leader's index checkpoint", { error });
          reading.close();
          reading = new LeaderKeys(state, 0, undefined);
          return false;
        }
        failure = error as Error;
        return true;
      }
    };
    clock.jobs.internal.run({ step }, PURPOSE, () => {
      reading?.close();
      if (failure === undefined) {
        done({ store: store!, keys: reading!.keys, isSaved: reading!.savedIndex !== 0 });
        return;
      }
      store?.retire();
      done(failure);
    });
  }

  #keysOf(store: Store): LeaderKeys {
    const { state, disk, dataDir } = this.#parts;
    const { savedIndex } = contentsOf(store);
    const saved = findSavedIndex(disk, dataDir, savedIndex);
    const isLoaded = saved !== undefined && this.#ahead?.savedIndex === savedIndex;
    if (!isLoaded) return new LeaderKeys(state, savedIndex, saved);
    saved.close();
    return this.#takeAhead()!;
  }

  #reopen(index: number, { keys, isSaved }: Prepared): void {
    const { log, state, watch, replaced, backend, disk, dataDir, options } = this.#parts;
    const before = watch.revision;
    state.replace(keys);
    if (!isSaved) discardSavedIndex(this.#parts);
    if (!wasLastAppliedByQuorate(backend)) {
      const members = { snapshot: { index }, entries: [], appliedIndex: index };
      const { maxLearners } = options;
      correctMembers({ ...members, maxLearners, disk, log, state, dataDir });
    }
    log.info("restored mvcc store", { "current-rev": state.mvcc.currentRevision });
    watch.replaced(before);
    replaced(index);
  }
}
