// Copies batches of records in the background, ahead of the client of a large range. Each batch is
// a bulk job (bulk.ts) of its own, so it pins the file's pages only while it is being read, and it
// runs inline if there is no worker or the worker crashes.
//
// The buffers are shared with the worker and reused. Transferring them would detach them, which
// makes V8 add a check to every typed array access of the thread from then on.

import { assert } from "../base/assert.ts";
import type { JobQueue } from "../io/job-queue.ts";
import { attempt, type Task, TaskScope } from "../io/task.ts";
import type { CommitQueue } from "./commit-queue.ts";
import { copyBufferedRecords, copyRecordsJob } from "./record-copies.ts";
import { RecordCopies } from "./record-copy-list.ts";
import type { Store } from "./store.ts";

/** The size of a batch: 200 records of 10 KB, whose pages the disk can read concurrently. */
export const COPY_BATCH_BYTES: number = 2 << 20;
/** The number of buffers for all ranges together. They are allocated on demand and then kept. */
const MAX_BUFFERS = 12;

interface BackgroundCopierDeps {
  readonly database: Pick<CommitQueue, "store" | "batches">;
  /** Runs the batches that have no worker. */
  readonly queue: JobQueue;
  /** Runs a read of `store`, and reports any corruption that it finds. */
  readonly reportingCorruption: (store: Store, read: Task) => Task;
}

export class BackgroundCopier {
  readonly #deps: BackgroundCopierDeps;
  readonly #tasks = new TaskScope();
  readonly #free: RecordCopies[] = [];
  #bufferCount = 0;
  #isClosed = false;

  constructor(deps: BackgroundCopierDeps) {
    this.#deps = deps;
  }

  /** Returns an empty batch of `COPY_BATCH_BYTES`, or undefined if all are in use. */
  acquire(): RecordCopies | undefined {
    if (this.#isClosed) return undefined;
    if (this.#free.length > 0 || this.#bufferCount === MAX_BUFFERS) return this.#free.pop();
    const copies = new RecordCopies();
    copies.bytes = new Uint8Array(new SharedArrayBuffer(COPY_BATCH_BYTES));
    this.#bufferCount++;
    return copies;
  }

  /** The batch must not be between `copy` and its callback. */
  release(copies: RecordCopies): void {
    assert(!this.#free.includes(copies), "a batch of copies was released twice");
    copies.count = 0;
    this.#free.push(copies);
  }

  /**
   * Copies records that exist now, even if they are compacted or the database is replaced
   * meanwhile. Calls `done` exactly once, with a CorruptionError or an I/O error on failure.
   */
  copy(copies: RecordCopies, done: (error: Error | undefined) => void): void {
    const { database, reportingCorruption } = this.#deps;
    const read = reportingCorruption(database.store, this.#read(copies));
    function* run(): Task {
      const result = yield* attempt(read);
      done(result instanceof Error ? result : undefined);
    }
    this.#tasks.spawn("copy records", run());
  }

  *#read(copies: RecordCopies): Task {
    const { store, batches } = this.#deps.database;
    const firstBufferedRevision = copyBufferedRecords(store.db.view, batches, copies);
    yield* store.runBulk(this.#deps.queue, copyRecordsJob, { copies, firstBufferedRevision });
  }

  /** Hands out no more batches, and calls `done` when none is being read. */
  close(done: () => void): void {
    this.#isClosed = true;
    const tasks = this.#tasks;
    function* join(): Task {
      yield* tasks.join();
      done();
    }
    new TaskScope().spawn("close the copier", join());
  }
}
