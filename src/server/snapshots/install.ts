// Installs a snapshot from the leader, whose database has already been received as <index>.snap.db.
// The methods `record` and `replace` order their steps so that a crash at any point is recoverable:
//
//   record    1. Write the .snap file. Startup ignores it until the WAL refers to it.
//             2. Reset the WAL to the snapshot. From now on, startup installs <index>.snap.db.
//   replace   3. Rename the database into place and sync the directory.
//             4. Replace the in-memory state.
//
// After `record`, the WAL accepts new entries and the member acknowledges them, even if `replace`
// has not finished (replication/loop.ts).
//
// Before the rename, the new key index is built in short steps (time slices) while clients read the
// old state, so both indexes are in memory for a while. The leader also sends its index checkpoint,
// a saved copy of its key index. The checkpoint arrives long before a large database does, so it is
// loaded in advance (preloaded).
//
// Reads that run in time slices finish before the replacement, and synced watchers catch up from
// the new history. The `Backend` and `State` objects and their components are reused, and only
// their data is replaced. Code that holds that data across event-loop iterations therefore needs to
// register as a reader with a pin (`mvcc.pins`), and any component of `State` that caches data
// needs a method to clear the cache, which `State.replace` must call.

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
import { openStoreSteps, readStoreSummary, type Store } from "../../storage/store.ts";
import type { Wal } from "../../storage/wal/wal.ts";
import type { Snapshot } from "../../wire/generated/messages/raft.ts";
import { MAX_STARTUP_READ_BYTES, type MemberOptions } from "../options.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import { checkpointPath, discardCheckpoint, openCheckpoint } from "./index-checkpointer.ts";
import type { LogSnapshots } from "./log-snapshots.ts";
import { correctMembersFromWal } from "./logged-members.ts";

/** Records read per step: about half a millisecond. */
const RECORDS_PER_STEP = 250;
/** How long a preloaded index is kept after the transfer has ended, waiting to be installed. */
const PRELOAD_TTL_MS = 60_000;
const JOB_LABEL = { operation: "snapshot installation", peer: null };

interface SnapshotInstallerDeps {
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
  readonly onReplaced: (index: number) => void;
}

interface PreparedSnapshot {
  readonly store: Store;
  readonly keys: KeySpaceLoader;
  /** True if the leader's index checkpoint was used. */
  readonly usedCheckpoint: boolean;
}

/**
 * The key index of an incoming database. The database is not needed until `keys.step` is called.
 */
class IncomingIndex {
  readonly keys: KeySpaceLoader;
  /** The ID of the index checkpoint that is being loaded, or 0 if there is none. */
  readonly checkpointId: number;
  /** Set once the database has arrived. */
  store: Store | undefined;
  readonly #checkpoint: PartsReader | undefined;

  constructor(state: State, checkpointId: number, checkpoint: PartsReader | undefined) {
    this.checkpointId = checkpoint === undefined ? 0 : checkpointId;
    this.#checkpoint = checkpoint;
    this.keys = state.prepareReplacement(
      // `FileRecords` reads `this.db` lazily, so `store` can still be unset here.
      new FileRecords(this),
      checkpoint && (() => checkpoint.next()),
    );
  }

  get db(): Store["db"] {
    return this.store!.db;
  }

  close(): void {
    this.#checkpoint?.close();
  }
}

export class SnapshotInstaller {
  readonly #deps: SnapshotInstallerDeps;
  /** The key index of the database that is still being received, and the timer that discards it. */
  #preloaded: IncomingIndex | undefined;
  #preloadTimer: Timer | undefined;
  #isStopped = false;

  constructor(deps: SnapshotInstallerDeps) {
    this.#deps = deps;
  }

  /** Starts loading the checkpoint of a database that is still being received. */
  onCheckpointReceived(checkpointId: number): void {
    const { state, disk, dataDir, clock } = this.#deps;
    this.#discardPreloaded();
    let preloaded: IncomingIndex | undefined;
    // Returns true when there is nothing more to do.
    const step = (): boolean => {
      if (this.#isStopped || this.#preloaded !== preloaded) return true;
      try {
        if (preloaded !== undefined) return preloaded.keys.preloadCheckpoint();
        const checkpoint = new PartsReader(disk, checkpointPath(dataDir, checkpointId));
        this.#preloaded = preloaded = new IncomingIndex(state, checkpointId, checkpoint);
        return false;
      } catch {
        // `replace` loads the checkpoint again and logs the error.
        this.#takePreloaded()?.close();
        return true;
      }
    };
    clock.jobs.internal.run({ step }, JOB_LABEL, () => {}, /* beginsNow */ true);
  }

  /** Called when a transfer has completed or failed. Raft may ignore the snapshot either way. */
  onTransferEnded(): void {
    if (this.#preloaded === undefined) return;
    this.#preloadTimer ??= this.#deps.clock.after(PRELOAD_TTL_MS, () => this.#discardPreloaded());
  }

  /**
   * Drops the key index of a database that was never installed, and removes its checkpoint file.
   */
  #discardPreloaded(): void {
    const { backend, disk, dataDir } = this.#deps;
    const preloaded = this.#takePreloaded();
    preloaded?.close();
    // Keep the file if the current database uses the same checkpoint.
    if (preloaded === undefined || preloaded.checkpointId === backend.checkpointId) return;
    removeQuietly(disk, checkpointPath(dataDir, preloaded.checkpointId));
  }

  #takePreloaded(): IncomingIndex | undefined {
    const preloaded = this.#preloaded;
    this.#preloadTimer?.cancel();
    this.#preloaded = this.#preloadTimer = undefined;
    return preloaded;
  }

  /** Records the snapshot and resets the WAL to it. An error is fatal. */
  record(snapshot: Snapshot, hardState: HardState, done: Done): void {
    const { dataDir, wal, log, backend, metrics, snapshots } = this.#deps;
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
      // The WAL is closed if the member was shut down in the meantime to quarantine its corrupted
      // data. Ignore any error then, because the restart may have removed the temporary .snap file.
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
        snapshots.onLeaderSnapshotRecorded(index);
        done(null);
      });
    });
  }

  /** Replaces the state with the recorded snapshot. An error is fatal unless `stop` was called. */
  replace(index: number, done: Done): void {
    const { dataDir, backend, state, watch, log, metrics } = this.#deps;
    const path = dataDir.receivedDatabasePath(index);
    const hasNoPins = (): boolean => state.mvcc.pins.count === 0;
    log.info("restoring mvcc store");
    this.#prepare(path, (prepared) => {
      if (prepared instanceof Error) {
        done(prepared);
        return;
      }
      const { store } = prepared;
      watch.flush();
      state.mvcc.pins.abortReaders();
      // The backend waits until all readers have released their pins.
      backend.replaceWith(store, hasNoPins, () => {
        this.#replaceState(index, prepared);
        metrics.snapshotApplyInProgress.set(0);
        log.info("applied snapshot", { "incoming-leader-snapshot-index": index });
        done(null);
      });
    });
  }

  /**
   * Drops the preloaded index and aborts a running `replace`. The next startup then finishes
   * installing the snapshot.
   */
  stop(): void {
    this.#isStopped = true;
    this.#takePreloaded()?.close();
  }

  /** Opens the received database and loads its keys, leases and auth data, in time slices. */
  #prepare(path: string, done: (prepared: PreparedSnapshot | Error) => void): void {
    const { state, disk, clock, options, log } = this.#deps;
    const backgroundScanMinBytes = options.maxStartupReadBytes ?? MAX_STARTUP_READ_BYTES;
    const opening = openStoreSteps({ disk, path, backgroundScanMinBytes });
    let store: Store | undefined;
    let incoming: IncomingIndex | undefined;
    let failure: Error | undefined;
    // Returns true when loading has finished or failed.
    const step = (): boolean => {
      try {
        if (this.#isStopped) throw new Error("the member is stopping");
        // The generator produces the store only in its last step.
        store ??= opening.next().value;
        if (store === undefined) return false;
        incoming ??= this.#incomingIndexOf(store);
        incoming.store = store;
        return incoming.keys.step(options.keysPerStep ?? RECORDS_PER_STEP);
      } catch (error) {
        if (incoming !== undefined && incoming.checkpointId !== 0 && !this.#isStopped) {
          log.warn("failed to load the leader's index checkpoint", { error });
          // Start again without the checkpoint, and build the index from the database.
          incoming.close();
          incoming = new IncomingIndex(state, /* checkpointId */ 0, /* checkpoint */ undefined);
          return false;
        }
        failure = error as Error;
        return true;
      }
    };
    clock.jobs.internal.run({ step }, JOB_LABEL, () => {
      incoming?.close();
      if (failure === undefined) {
        done({ store: store!, keys: incoming!.keys, usedCheckpoint: incoming!.checkpointId !== 0 });
        return;
      }
      store?.closeWhenUnused();
      done(failure);
    });
  }

  #incomingIndexOf(store: Store): IncomingIndex {
    const { state, disk, dataDir } = this.#deps;
    const { checkpointId } = readStoreSummary(store);
    const checkpoint = openCheckpoint(disk, dataDir, checkpointId);
    const isPreloaded = checkpoint !== undefined && this.#preloaded?.checkpointId === checkpointId;
    if (!isPreloaded) return new IncomingIndex(state, checkpointId, checkpoint);
    checkpoint.close();
    return this.#takePreloaded()!;
  }

  #replaceState(index: number, { keys, usedCheckpoint }: PreparedSnapshot): void {
    const { log, state, watch, onReplaced, backend, disk, dataDir, options } = this.#deps;
    const previousRevision = watch.revision;
    state.replace(keys);
    if (!usedCheckpoint) discardCheckpoint(this.#deps);
    if (!wasLastAppliedByQuorate(backend)) {
      // etcd wrote this database, and some etcd versions leave an outdated member list in it.
      const position = { snapshot: { index }, entries: [], appliedIndex: index };
      const { maxLearners } = options;
      correctMembersFromWal({ ...position, maxLearners, disk, log, state, dataDir });
    }
    log.info("restored mvcc store", { "current-rev": state.mvcc.currentRevision });
    watch.onStoreReplaced(previousRevision);
    onReplaced(index);
  }
}
