// Receives a database snapshot from the leader. It is written to a temporary file, synced, verified
// and renamed, and only then passed to Raft. On any failure, such as a broken connection, a full
// disk or corruption, the file is removed and the leader starts again, as in etcd.
//
//   write … write ─► tmp-<index>.snap.db ─► sync ─► verify ─► <index>.snap.db ─► raft
//
// The file is synced every few megabytes, because syncing a gigabyte in one go would stall all
// other disk writes. The verification also begins the new key index (incoming-index.ts).

import { assert } from "../../base/assert.ts";
import type { Logger } from "../../base/log.ts";
import {
  type Clock,
  type Disk,
  type Done,
  type File,
  removeQuietly,
  type SnapshotSink,
} from "../../io/io.ts";
import {
  all,
  attempt,
  Condition,
  finish,
  type Task,
  type TaskScope,
  withCleanup,
} from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { checkDiskSpace } from "../../storage/disk-space.ts";
import { openWithoutFreelist, readStoreSummary, type Store } from "../../storage/store.ts";
import { verifyJob } from "../../storage/verify.ts";
import type { Message, SnapshotMetadata } from "../../wire/generated/messages/raft.ts";
import type { ServerMetrics } from "../server-metrics.ts";
import type { IncomingIndex, PartialIndex } from "./incoming-index.ts";
import { isForRepair } from "./sender.ts";

/**
 * The number of bytes between two syncs. The next batch is received while a sync is running, so
 * that disk and network I/O overlap. With 4 MiB, the fixed cost of a sync halves a fast disk's
 * throughput.
 */
const SYNC_EVERY_BYTES = 16 << 20;
const STOPPING = "the member is stopping";

interface SnapshotReceiverDeps {
  readonly clock: Clock;
  readonly disk: Disk;
  readonly dataDir: DataDir;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly metrics: ServerMetrics;
  readonly raft: Pick<Raft, "commit" | "step">;
  readonly incomingIndex: Pick<IncomingIndex, "verifyAndIndex" | "onSaved" | "onTransferEnded">;
  readonly diskHang: { readonly isHung: boolean };
  /** Notifies the Ready loop that Raft has work. */
  readonly wake: () => void;
  /**
   * Receives a snapshot instead of Raft, if this member requested it to replace its corrupted
   * database (repair/in-quarantine.ts).
   */
  readonly onRepairSnapshot: (snapshot: SnapshotMetadata) => void;
}

export class SnapshotReceiver {
  readonly #deps: SnapshotReceiverDeps;
  #transferCount = 0;

  constructor(deps: SnapshotReceiverDeps) {
    this.#deps = deps;
  }

  receive(message: Message): SnapshotSink {
    const { tasks, dataDir, diskHang } = this.#deps;
    const index = message.snapshot?.metadata?.index ?? 0;
    if (index === 0) return new RejectingSink(new Error("the snapshot message has no index"));
    if (tasks.isCanceled) return new RejectingSink(new Error(STOPPING));
    // Creating the file is synchronous, and would block the whole member.
    if (diskHang.isHung) return new RejectingSink(new Error("the disk is hung"));
    const path = `${dataDir.snapDirectory}/tmp-${index}-${this.#transferCount++}.snap.db`;
    const transfer = new IncomingSnapshot(this.#deps, { message, path });
    tasks.spawn("snapshot receiver", transfer.run());
    return transfer.sink;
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

/** Lets a task pull the chunks that the transport pushes, one at a time. */
class PullSink implements SnapshotSink {
  readonly #changed = new Condition();
  /** The transport's call that `next` has not returned yet. */
  #incoming: Uint8Array | "end" | undefined;
  /** Lets the transport continue after its last call. */
  #acknowledge: Done | undefined;
  #abortError: Error | undefined;
  /** The response to all calls after `close`. */
  #closeError: Error | undefined;

  write(bytes: Uint8Array, done: Done): void {
    this.#push(bytes, done);
  }

  end(done: Done): void {
    this.#push("end", done);
  }

  abort(error: Error): void {
    this.#abortError = error;
    this.#changed.notify();
  }

  #push(item: Uint8Array | "end", done: Done): void {
    if (this.#closeError !== undefined) {
      done(this.#closeError);
      return;
    }
    assert(
      this.#acknowledge === undefined,
      "a snapshot chunk arrived before the previous one was written",
    );
    this.#incoming = item;
    this.#acknowledge = done;
    this.#changed.notify();
  }

  /**
   * Acknowledges the previous chunk, and returns the next one.
   * @throws the error that broke the connection
   */
  *next(): Task<Uint8Array | "end"> {
    if (this.#incoming === undefined) this.#respond(null);
    yield* this.#changed.until(() => (this.#incoming ?? this.#abortError) !== undefined);
    const item = this.#incoming;
    if (item === undefined) throw this.#abortError;
    this.#incoming = undefined;
    return item;
  }

  /** Reports the result of the transfer to the transport. */
  close(error: Error | null): void {
    this.#closeError = error ?? new Error("the transfer has ended");
    this.#respond(error);
  }

  #respond(error: Error | null): void {
    const done = this.#acknowledge;
    this.#acknowledge = undefined;
    done?.(error);
  }
}

/** One transfer. */
class IncomingSnapshot {
  readonly sink = new PullSink();
  readonly #deps: SnapshotReceiverDeps;
  readonly #message: Message;
  readonly #metadata: SnapshotMetadata;
  /** The temporary file. */
  readonly #path: string;
  #sizeBytes = 0;
  #hasWholeDatabase = false;

  constructor(deps: SnapshotReceiverDeps, { message, path }: { message: Message; path: string }) {
    this.#deps = deps;
    this.#message = message;
    this.#metadata = message.snapshot!.metadata!;
    this.#path = path;
  }

  *run(): Task {
    const { disk, log, raft, wake, onRepairSnapshot, incomingIndex } = this.#deps;
    let result: Error | null = new Error(STOPPING);
    try {
      const error = yield* attempt(this.#save());
      result = error instanceof Error ? error : null;
      if (result === null) {
        if (isForRepair(this.#message)) onRepairSnapshot(this.#metadata);
        else raft.step(this.#message);
        wake();
      } else if (this.#hasWholeDatabase)
        log.warn("failed to save incoming database snapshot", { error });
      else log.warn("failed to receive a database snapshot", { path: this.#path, error });
    } finally {
      incomingIndex.onTransferEnded();
      removeQuietly(disk, this.#path);
      this.sink.close(result);
    }
  }

  /** Stores the verified database under its final name, unless the snapshot is obsolete. */
  *#save(): Task {
    const { disk, dataDir, log, incomingIndex } = this.#deps;
    yield* this.#receiveDatabase();
    if (this.#isObsolete) return;
    const store = openWithoutFreelist({ disk, path: this.#path });
    // Wait for the lock to be released, because the next user of the file fails if it is locked.
    const partialIndex = yield* withCleanup(this.#verify(store), store.close());
    if (this.#isObsolete) return;
    const path = dataDir.receivedDatabasePath(this.#metadata.index);
    disk.rename(this.#path, path);
    incomingIndex.onSaved(this.#metadata.index, partialIndex);
    yield* finish((done) => disk.syncDirectory(dataDir.snapDirectory, done));
    log.info("saved database snapshot to disk", { path, bytes: this.#sizeBytes });
  }

  *#receiveDatabase(): Task {
    const { disk, clock, metrics } = this.#deps;
    const beganMs = clock.monotonicMs();
    disk.remove(this.#path);
    const file = disk.open(this.#path, { mode: "create" });
    try {
      let status: unknown = yield* this.#receiveBatch(file);
      while (status === "more")
        [, status] = yield* all<unknown>([sync(file), this.#receiveBatch(file)]);
      this.#hasWholeDatabase = true;
      const syncBeganMs = clock.monotonicMs();
      yield* sync(file);
      const nowMs = clock.monotonicMs();
      metrics.snapDbFsyncSeconds.observe((nowMs - syncBeganMs) / 1000);
      metrics.snapDbSaveSeconds.observe((nowMs - beganMs) / 1000);
    } finally {
      file.close();
    }
  }

  /** Writes chunks until a sync is due. */
  *#receiveBatch(file: File): Task<"more" | "end"> {
    const { disk, dataDir } = this.#deps;
    // The leader does not announce the size, so check the free space before each batch. Nothing is
    // set aside for the WAL or the database, because both have allocated their reserves.
    const what = "the next chunk of the leader's database";
    checkDiskSpace(disk, dataDir.snapDirectory, what, SYNC_EVERY_BYTES, /* reservedBytes */ 0);
    const untilBytes = this.#sizeBytes + SYNC_EVERY_BYTES;
    while (this.#sizeBytes < untilBytes) {
      const chunk = yield* this.sink.next();
      if (chunk === "end") return chunk;
      yield* finish((done) => file.write(chunk, this.#sizeBytes, done));
      this.#sizeBytes += chunk.length;
    }
    return "more";
  }

  /**
   * True if this member has already committed the snapshot's index. That happens when the leader
   * resends a snapshot because it did not learn that the earlier transfer succeeded. The new file
   * must then be discarded: the earlier transfer's database may be open under the same path, and
   * renaming over it would lose later writes. Raft still gets the message, so that it responds. A
   * snapshot that repairs corruption is never obsolete.
   */
  get #isObsolete(): boolean {
    return this.#metadata.index <= this.#deps.raft.commit && !isForRepair(this.#message);
  }

  /** Verifies the whole database, because there is no rollback once Raft has the snapshot. */
  *#verify(store: Store): Task<PartialIndex | undefined> {
    const { clock, incomingIndex } = this.#deps;
    let partialIndex: PartialIndex | undefined;
    try {
      // A repair restarts the member, which then builds its index.
      if (isForRepair(this.#message)) yield* store.runBulk(clock.jobs.internal, verifyJob, {});
      else partialIndex = yield* incomingIndex.verifyAndIndex(store);
    } catch (cause) {
      // The file is a peer's input, so not even a failed assertion may stop the process.
      throw new Error((cause as Error).message, { cause });
    }
    const { index } = this.#metadata;
    const { appliedIndex } = readStoreSummary(store);
    if (appliedIndex < index)
      throw new Error(`the database of snapshot ${index} ends with entry ${appliedIndex}`);
    return partialIndex;
  }
}

function sync(file: File): Task<null> {
  return finish((done) => file.sync(done));
}
