// Receives a database snapshot from the leader. It is written to a temporary file, synced, verified
// and renamed, and only then passed to Raft. If the connection breaks, this member fetches the rest
// from the leader (chunked-fetch.ts). On any other failure, such as a full disk or corruption, the
// transfer is rejected and the leader retries.
//
//   write … write ─► tmp-<index>.snap.db ─► sync ─► verify ─► <index>.snap.db ─► raft
//
// The file is synced every few megabytes, because syncing a gigabyte in one go would stall all
// other disk writes.
//
// The member also fetches the leader's checkpoint. That is a saved copy of the key index, so the
// member need not rebuild the index by reading every record.

import { assert } from "../../base/assert.ts";
import type { Logger } from "../../base/log.ts";
import { type Done, type File, removeQuietly, type SnapshotSink } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import { checkDiskSpace, WAL_RESERVE_BYTES } from "../../storage/disk-space.ts";
import { openWithoutFreelist, readStoreSummary, type Store } from "../../storage/store.ts";
import { Verification } from "../../storage/verify.ts";
import type { Message } from "../../wire/generated/messages/raft.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import {
  CheckpointFetcher,
  type FetchDeps,
  type FetchSource,
  resumeDatabase,
} from "./chunked-fetch.ts";
import type { SnapshotInstaller } from "./install.ts";
import { isForRepair } from "./sender.ts";

/**
 * The number of bytes between two syncs. A sync takes tens of milliseconds. The next 4 MiB can be
 * received while a sync is running, so that disk and network I/O overlap.
 */
const SYNC_EVERY_BYTES = 4 * 1024 * 1024;

interface SnapshotReceiverDeps extends FetchDeps {
  readonly log: Logger;
  readonly metrics: ServerMetrics;
  readonly raft: Pick<Raft, "commit">;
  readonly installer: Pick<SnapshotInstaller, "onCheckpointReceived" | "onTransferEnded">;
  /**
   * Passes the MsgSnap to Raft. If this member requested the snapshot to replace its corrupted
   * database, passes it to the repair code (integrity/repair.ts) instead.
   */
  readonly step: (message: Message) => void;
}

export class SnapshotReceiver {
  readonly #deps: SnapshotReceiverDeps;
  #transferCount = 0;
  #lastSink: FileSink | undefined;
  #isStopped = false;

  constructor(deps: SnapshotReceiverDeps) {
    this.#deps = deps;
  }

  /** `urls` are the sender's peer URLs. */
  receive(message: Message, urls: readonly string[]): SnapshotSink {
    const index = message.snapshot?.metadata?.index ?? 0;
    if (index === 0) return new RejectingSink(new Error("the snapshot message has no index"));
    try {
      this.#lastSink?.stopFetching();
      const isStopped = (): boolean => this.#isStopped;
      this.#lastSink = new FileSink(
        this.#deps,
        { message, urls },
        this.#transferCount++,
        isStopped,
      );
      return this.#lastSink;
    } catch (error) {
      return new RejectingSink(error as Error);
    }
  }

  /** Stops the receiver: transfers that end later are not passed to Raft. */
  stop(): void {
    this.#isStopped = true;
    this.#lastSink?.stopFetching();
  }
}

/** Rejects a whole transfer. */
export class RejectingSink implements SnapshotSink {
  readonly #reason: Error;

  constructor(reason: Error) {
    this.#reason = reason;
  }

  write(_: Uint8Array, done: Done): void {
    done(this.#reason);
  }

  end(done: Done): void {
    done(this.#reason);
  }

  abort(): void {}
}

class FileSink implements SnapshotSink {
  readonly #deps: SnapshotReceiverDeps;
  readonly #message: Message;
  readonly #source: FetchSource;
  readonly #checkpointFetcher: CheckpointFetcher;
  readonly #index: number;
  readonly #isStopped: () => boolean;
  readonly #path: string;
  readonly #file: File;
  readonly #beganMs: number;
  #sizeBytes = 0;
  /** The size of the file when the latest sync was requested. */
  #sizeAtLastSyncBytes = 0;
  #isWriting = false;
  #isSyncing = false;
  /** Remembered because a later fsync would not report the error again. */
  #syncError: Error | null = null;
  #afterSync: (() => void) | undefined;
  /** True once the sink accepts no more writes, because the transfer ended, failed or broke off. */
  #isFinished = false;
  /** The fetch of the rest of the database, which starts if the connection breaks. */
  #resumedFetch: { stop(): void } | undefined;

  constructor(
    deps: SnapshotReceiverDeps,
    { message, urls }: { message: Message; urls: readonly string[] },
    transferNumber: number,
    isStopped: () => boolean,
  ) {
    this.#deps = deps;
    this.#message = message;
    // The leader requires this secret in requests for the checkpoint and the rest of the database.
    this.#source = { urls, secret: message.context };
    const index = message.snapshot!.metadata!.index;
    this.#index = index;
    this.#isStopped = isStopped;
    const { disk, dataDir, clock } = deps;
    this.#beganMs = clock.monotonicMs();
    this.#path = `${dataDir.snapDirectory}/tmp-${index}-${transferNumber}.snap.db`;
    disk.remove(this.#path);
    this.#file = disk.open(this.#path, { mode: "create" });
    this.#checkpointFetcher = new CheckpointFetcher(deps, this.#source, (checkpointId) =>
      deps.installer.onCheckpointReceived(checkpointId),
    );
  }

  /** Cancels the checkpoint fetch and any resumed transfer. */
  stopFetching(): void {
    this.#checkpointFetcher.stop();
    this.#resumedFetch?.stop();
  }

  write(bytes: Uint8Array, done: Done): void {
    assert(!this.#isWriting, "a snapshot chunk arrived before the previous one was written");
    if (this.#isFinished) {
      done(new Error("the transfer has ended"));
      return;
    }
    this.#isWriting = true;
    const onWritten = (error: Error | null): void => {
      this.#isWriting = false;
      // If the connection broke during this write, `abort` has left it to us to fetch the rest.
      if (this.#isFinished) this.#fetchRest();
      else if (error !== null) {
        this.#isFinished = true;
        this.#warn(error);
        this.#discard();
      }
      done(error);
    };
    // The leader does not announce the size, so check the free space before the first write and
    // again after every `SYNC_EVERY_BYTES`.
    const spaceError =
      this.#sizeAtLastSyncBytes === this.#sizeBytes ? this.#checkDiskSpace() : null;
    if (spaceError !== null) {
      onWritten(spaceError);
      return;
    }
    this.#file.write(bytes, this.#sizeBytes, (error) => {
      if (error === null) this.#sizeBytes += bytes.length;
      if (error === null && this.#sizeBytes - this.#sizeAtLastSyncBytes >= SYNC_EVERY_BYTES) {
        this.#sizeAtLastSyncBytes = this.#sizeBytes;
        this.#whenSynced(() => {
          if (this.#syncError === null) this.#beginSync();
          onWritten(this.#syncError);
        });
      } else onWritten(error);
    });
  }

  #beginSync(): void {
    this.#isSyncing = true;
    this.#file.sync((error) => {
      const task = this.#afterSync;
      this.#isSyncing = false;
      this.#syncError = error;
      this.#afterSync = undefined;
      task?.();
    });
  }

  /** Calls `task` when no sync is in progress. Only one task may wait. */
  #whenSynced(task: () => void): void {
    if (this.#isSyncing) this.#afterSync = task;
    else task();
  }

  #checkDiskSpace(): Error | null {
    const { disk, dataDir } = this.#deps;
    const what = "the next chunk of the leader's database";
    try {
      checkDiskSpace(disk, dataDir.snapDirectory, what, SYNC_EVERY_BYTES, WAL_RESERVE_BYTES);
      return null;
    } catch (error) {
      return error as Error;
    }
  }

  end(done: Done): void {
    if (this.#isFinished) {
      done(new Error("the transfer has ended"));
      return;
    }
    this.#isFinished = true;
    this.#save(done);
  }

  #save(done: Done): void {
    const reject = (error: Error): void => {
      this.#deps.log.warn("failed to save incoming database snapshot", { error });
      this.#discard();
      done(error);
    };
    const { clock, metrics } = this.#deps;
    const syncBeganMs = clock.monotonicMs();
    const onSynced = (error: Error | null): void => {
      const nowMs = clock.monotonicMs();
      metrics.snapDbFsyncSeconds.observe((nowMs - syncBeganMs) / 1000);
      metrics.snapDbSaveSeconds.observe((nowMs - this.#beganMs) / 1000);
      if (error !== null) reject(error);
      else this.#checkpointFetcher.whenFinished(() => this.#verifyAndStep(done, reject));
    };
    this.#whenSynced(() => {
      if (this.#syncError === null) this.#file.sync(onSynced);
      else onSynced(this.#syncError);
    });
  }

  abort(error: Error): void {
    if (this.#isFinished) return;
    this.#isFinished = true;
    this.#warn(error);
    if (!this.#isWriting) this.#fetchRest();
  }

  #warn(error: Error): void {
    this.#deps.log.warn("failed to receive a database snapshot", { path: this.#path, error });
  }

  #fetchRest(): void {
    if (this.#isStopped()) {
      this.#discard();
      return;
    }
    const from = { file: this.#file, positionBytes: this.#sizeBytes };
    const fields = { path: this.#path, "received-bytes": this.#sizeBytes };
    this.#deps.log.info("fetching the rest of the database snapshot", fields);
    this.#resumedFetch = resumeDatabase(this.#deps, this.#source, from, (isComplete) => {
      if (isComplete) this.#save(() => {});
      else this.#discard();
    });
  }

  #verifyAndStep(done: Done, reject: (error: Error) => void): void {
    if (this.#isObsolete) {
      this.#discardAndStep(done);
      return;
    }
    this.#file.close();
    this.#verify((error) => {
      if (error !== null) reject(error);
      else if (this.#isObsolete) this.#discardAndStep(done);
      else this.#renameAndStep(done, reject);
    });
  }

  /**
   * True if this member has already committed the snapshot's index. That happens when the leader
   * resends a snapshot because it did not learn that the earlier transfer succeeded. The new file
   * must then be discarded: the earlier transfer's database may be open under the same path, and
   * renaming over it would lose later writes. A snapshot that repairs corruption is never obsolete.
   */
  get #isObsolete(): boolean {
    return this.#index <= this.#deps.raft.commit && !isForRepair(this.#message);
  }

  /** Drops the file of an obsolete snapshot, but lets Raft respond to the MsgSnap. */
  #discardAndStep(done: Done): void {
    this.#discard();
    if (!this.#isStopped()) this.#deps.step(this.#message);
    done(null);
  }

  /** Verifies the whole database, because there is no rollback once Raft has the snapshot. */
  #verify(done: Done): void {
    const { disk, clock } = this.#deps;
    let store: Store;
    try {
      store = openWithoutFreelist({ disk, path: this.#path });
    } catch (error) {
      done(error as Error);
      return;
    }
    const verification = new Verification(store.prefetcher, store.db.view);
    const job = {
      step: () => this.#isStopped() || verification.step(),
      whenReady: (task: () => void) => verification.whenReady(task),
    };
    clock.jobs.internal.run(job, { operation: "snapshot verification", peer: null }, () => {
      const { result = new Error("the member is stopping") } = verification;
      const error = result instanceof Error ? result : this.#checkAppliedIndex(store);
      store.closeWhenUnused();
      done(error);
    });
  }

  #checkAppliedIndex(store: Store): Error | null {
    try {
      const { appliedIndex } = readStoreSummary(store);
      if (appliedIndex >= this.#index) return null;
      return new Error(`the database of snapshot ${this.#index} ends with entry ${appliedIndex}`);
    } catch (error) {
      return error as Error;
    }
  }

  #renameAndStep(done: Done, reject: (error: Error) => void): void {
    const { disk, dataDir, log, step } = this.#deps;
    const path = dataDir.receivedDatabasePath(this.#index);
    this.#deps.installer.onTransferEnded();
    try {
      disk.rename(this.#path, path);
      disk.syncDirectory(dataDir.snapDirectory, (error) => {
        if (error !== null) reject(error);
        else if (this.#isStopped()) done(new Error("the member is stopping"));
        else {
          log.info("saved database snapshot to disk", { path, bytes: this.#sizeBytes });
          step(this.#message);
          done(null);
        }
      });
    } catch (error) {
      reject(error as Error);
    }
  }

  #discard(): void {
    this.#checkpointFetcher.stop();
    this.#deps.installer.onTransferEnded();
    this.#whenSynced(() => {
      try {
        this.#file.close();
      } catch {
        // The file was already closed.
      }
      removeQuietly(this.#deps.disk, this.#path);
    });
  }
}
