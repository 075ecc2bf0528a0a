// Runs all access to the backup destination on a worker thread (worker.ts), so that encryption,
// request signing and a hung mount do not block the event loop.

import type { BackupStore, ListOptions } from "../../additions/backup/backup-store.ts";
import type { Done } from "../../io/io.ts";
import { workerSource } from "../../io/worker-source.ts";
import { WorkerThread } from "../../io/worker-thread.ts";
import type { DestinationOptions } from "./destination.ts";
import type { StoreReply, StoreRequest } from "./worker.ts";

/**
 * Posting a message copies it on the main thread, so a large file is sent in several messages. The
 * continuous backup uses chunks of 256 KiB, so a full message is 5 MiB and takes about 2.5 ms.
 */
const MAX_CHUNKS_PER_MESSAGE = 20;

type OnResult<Item = string> = (result: Item[] | Error) => void;

export class WorkerStore implements BackupStore {
  readonly #worker: WorkerThread<StoreRequest, StoreReply>;
  #isClosed = false;

  constructor(options: DestinationOptions) {
    const source = workerSource("backup-worker.cjs", new URL("./worker.ts", import.meta.url));
    this.#worker = new WorkerThread("backup", source, { workerData: options });
  }

  list(directory: string, options: ListOptions, done: OnResult): void {
    this.#submit({ kind: "list", directory, options }, done);
  }

  /** See `MeasureFiles`. */
  measure(names: readonly string[], done: OnResult<number>): void {
    this.#submit({ kind: "measure", names }, done);
  }

  put(path: string, chunks: readonly Uint8Array[], done: Done): void {
    if (chunks.length <= MAX_CHUNKS_PER_MESSAGE) {
      this.#submit({ kind: "put", path, chunks }, errorOnly(done));
      return;
    }
    // The worker holds the chunks of each "hold" request until the final "put" completes the file.
    const first = chunks.slice(0, MAX_CHUNKS_PER_MESSAGE);
    this.#submit({ kind: "hold", path, chunks: first }, (result) => {
      if (result instanceof Error) done(result);
      else this.put(path, chunks.slice(MAX_CHUNKS_PER_MESSAGE), done);
    });
  }

  putFile(path: string, localPath: string, done: Done): void {
    this.#submit({ kind: "putFile", path, localPath }, errorOnly(done));
  }

  remove(paths: readonly string[], done: Done): void {
    this.#submit({ kind: "remove", paths }, errorOnly(done));
  }

  /** Abandons the requests in progress. Their callbacks are not called. */
  close(): void {
    this.#isClosed = true;
    this.#worker.stop();
  }

  #submit<Item extends string | number>(request: StoreRequest, done: OnResult<Item>): void {
    if (this.#isClosed) return;
    this.#worker.request(request, (reply) => {
      if (!this.#isClosed) done(typeof reply === "string" ? new Error(reply) : (reply as Item[]));
    });
  }
}

function errorOnly(done: Done): OnResult {
  return (result) => done(result instanceof Error ? result : null);
}
