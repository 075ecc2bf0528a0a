// Decides when bulk jobs (storage/bulk.ts) get a worker thread, and starts and stops the workers.
//
// Each file has its own worker, so that a backup on a hung mount cannot hold up the database's
// jobs. A worker reads through the member's own descriptor. A second one would have to be opened by
// path, which may name another file after a snapshot installation or a quarantine. It would also
// look like an operator's `cp`, which keeps the file from shrinking (`File.isOpenElsewhere`).
//
// Urgent jobs get a second worker, so that a list never waits for a scrub's disk reads.

import { memoryLimitBytes } from "../../io/host-limits.ts";
import type { WorkerSession } from "../../io/io.ts";
import type { FileWorkers, WorkerFile } from "../../io/node-disk.ts";
import { workerSource } from "../../io/worker-source.ts";
import { WorkerThread } from "../../io/worker-thread.ts";
import type { BatchRequest } from "../../storage/bulk.ts";
import type { BulkRequest } from "./worker.ts";

/** Starting a worker takes about as much CPU time as reading a file of this size inline. */
const MIN_FILE_BYTES = 32 << 20;
/** A worker takes about 20 MB, which a member with less memory than this needs for its keys. */
const MIN_MEMORY_BYTES = 384 << 20;
/** Long enough for a backup or a snapshot to use one worker for all of its steps. */
const IDLE_MS = 5000;
/** How long new jobs run inline after a worker has failed, so that their retries succeed. */
const FAILURE_BACKOFF_MS = 10 * 60_000;
/** Jobs keep little on the heap. A worker that exceeds its limit exits, but the member does not. */
const RESOURCE_LIMITS = { maxYoungGenerationSizeMb: 3, maxOldGenerationSizeMb: 128 };

interface BulkThreadsOptions {
  /** Called when a worker has crashed or could not start. */
  readonly onFailure: (error: Error) => void;
  // For tests.
  readonly source?: string | URL;
  readonly minFileBytes?: number;
  readonly idleMs?: number;
}

interface FileThread {
  readonly worker: WorkerThread<BulkRequest, unknown>;
  sessionCount: number;
  idleTimer?: NodeJS.Timeout;
  failure?: Error;
}

export class BulkThreads implements FileWorkers {
  readonly #options: Required<BulkThreadsOptions>;
  /**
   * By descriptor and urgency. An idle worker has no state, so it does not matter if the number is
   * reused.
   */
  readonly #threads = new Map<string, FileThread>();
  #nextSessionId = 1;
  #retryAtMs = 0;

  constructor(options: BulkThreadsOptions) {
    const source = workerSource("bulk-worker.cjs", new URL("./worker.ts", import.meta.url));
    this.#options = { minFileBytes: MIN_FILE_BYTES, idleMs: IDLE_MS, source, ...options };
  }

  get threadCount(): number {
    return this.#threads.size;
  }

  openSession(
    { path, descriptor, sizeBytes }: WorkerFile,
    isUrgent: boolean,
  ): WorkerSession | undefined {
    const { minFileBytes } = this.#options;
    if (sizeBytes < minFileBytes || performance.now() < this.#retryAtMs) return undefined;
    if (memoryLimitBytes() < MIN_MEMORY_BYTES) return undefined;
    const id = `${descriptor} ${isUrgent}`;
    const thread = this.#threads.get(id) ?? this.#add(id);
    const session = { sessionId: this.#nextSessionId++, path, descriptor };
    clearTimeout(thread.idleTimer);
    thread.sessionCount++;
    const request = (batch: unknown, done: (reply: unknown) => void): void => {
      // A new worker would not know the session.
      if (thread.failure !== undefined) setImmediate(done, thread.failure);
      else {
        thread.worker.request({ ...session, batch: batch as BatchRequest }, (reply) => {
          if (reply instanceof Error) this.#onFailure(id, thread, reply);
          done(reply);
        });
      }
    };
    const close = (): void => {
      request(/* batch */ undefined, () => {});
      if (--thread.sessionCount > 0) return;
      const remove = (): void => this.#remove(id, thread);
      thread.idleTimer = setTimeout(remove, this.#options.idleMs).unref();
    };
    return { request, close };
  }

  #add(id: string): FileThread {
    const options = { resourceLimits: RESOURCE_LIMITS };
    const worker = new WorkerThread<BulkRequest, unknown>("bulk", this.#options.source, options);
    const thread = { worker, sessionCount: 0 };
    this.#threads.set(id, thread);
    return thread;
  }

  #remove(id: string, thread: FileThread): void {
    if (this.#threads.get(id) === thread) this.#threads.delete(id);
    thread.worker.stop();
  }

  #onFailure(id: string, thread: FileThread, error: Error): void {
    // The thread is no longer listed if it has failed before, or was stopped for being idle.
    if (this.#threads.get(id) !== thread) return;
    thread.failure = error;
    this.#retryAtMs = performance.now() + FAILURE_BACKOFF_MS;
    this.#remove(id, thread);
    this.#options.onFailure(error);
  }
}
