// Decides when bulk jobs (storage/bulk.ts) get a worker thread, and starts and stops the workers.
//
// Each file has its own worker, so that a backup on a hung mount cannot hold up the database's
// jobs. A worker reads through the member's own descriptor. A second one would have to be opened by
// path, which may name another file after a snapshot installation or a quarantine. It would also
// look like an operator's `cp`, which keeps the file from shrinking (`File.isOpenElsewhere`).

import type { WorkerSession } from "../../io/io.ts";
import { memoryLimitBytes } from "../../io/memory-limit.ts";
import type { FileWorkers } from "../../io/node-disk.ts";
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
  /** By descriptor. An idle worker has no state, so it does not matter if the number is reused. */
  readonly #threads = new Map<number, FileThread>();
  #nextSessionId = 1;
  #retryAtMs = 0;

  constructor(options: BulkThreadsOptions) {
    const source = workerSource("bulk-worker.cjs", new URL("./worker.ts", import.meta.url));
    this.#options = { minFileBytes: MIN_FILE_BYTES, idleMs: IDLE_MS, source, ...options };
  }

  get threadCount(): number {
    return this.#threads.size;
  }

  openSession(path: string, descriptor: number, sizeBytes: number): WorkerSession | undefined {
    const { minFileBytes } = this.#options;
    if (sizeBytes < minFileBytes || performance.now() < this.#retryAtMs) return undefined;
    if (memoryLimitBytes() < MIN_MEMORY_BYTES) return undefined;
    const thread = this.#threads.get(descriptor) ?? this.#add(descriptor);
    const session = { sessionId: this.#nextSessionId++, path, descriptor };
    clearTimeout(thread.idleTimer);
    thread.sessionCount++;
    const request = (batch: unknown, done: (reply: unknown) => void): void => {
      // A new worker would not know the session.
      if (thread.failure !== undefined) setImmediate(done, thread.failure);
      else {
        thread.worker.request({ ...session, batch: batch as BatchRequest }, (reply) => {
          if (reply instanceof Error) this.#onFailure(descriptor, thread, reply);
          done(reply);
        });
      }
    };
    const close = (): void => {
      request(/* batch */ undefined, () => {});
      if (--thread.sessionCount > 0) return;
      const remove = (): void => this.#remove(descriptor, thread);
      thread.idleTimer = setTimeout(remove, this.#options.idleMs).unref();
    };
    return { request, close };
  }

  #add(descriptor: number): FileThread {
    const options = { resourceLimits: RESOURCE_LIMITS };
    const worker = new WorkerThread<BulkRequest, unknown>("bulk", this.#options.source, options);
    const thread = { worker, sessionCount: 0 };
    this.#threads.set(descriptor, thread);
    return thread;
  }

  #remove(descriptor: number, thread: FileThread): void {
    if (this.#threads.get(descriptor) === thread) this.#threads.delete(descriptor);
    thread.worker.stop();
  }

  #onFailure(descriptor: number, thread: FileThread, error: Error): void {
    // The thread is no longer listed if it has failed before, or was stopped for being idle.
    if (this.#threads.get(descriptor) !== thread) return;
    thread.failure = error;
    this.#retryAtMs = performance.now() + FAILURE_BACKOFF_MS;
    this.#remove(descriptor, thread);
    this.#options.onFailure(error);
  }
}
