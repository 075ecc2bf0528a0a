// Runs all access to the backup destination on a worker thread (worker.ts), so that encryption,
// request signing and a hung mount do not block the event loop.

import { Worker } from "node:worker_threads";
import type { Done } from "../../io/io.ts";
import { workerSource } from "../../io/worker-source.ts";
import type { BackupStore, ListOptions } from "../../server/backup/backup-store.ts";
import type { DestinationOptions } from "./destination.ts";
import type { StoreReply, StoreRequest } from "./worker.ts";

/**
 * Posting a message copies it on the main thread, so a large file is sent in several messages. The
 * continuous backup uses chunks of 256 KiB, so a full message is 5 MiB and takes about 2.5 ms.
 */
const MAX_CHUNKS_PER_MESSAGE = 20;

type OnResult = (result: string[] | Error) => void;

export class WorkerStore implements BackupStore {
  /** The worker's code in a bundled build, or the URL of its file in the source tree. */
  readonly #source = workerSource("backup-worker.cjs", new URL("./worker.ts", import.meta.url));
  readonly #options: DestinationOptions;
  readonly #pending = new Map<number, OnResult>();
  #worker: Worker | undefined;
  #nextId = 1;
  #isClosed = false;

  constructor(options: DestinationOptions) {
    this.#options = options;
  }

  list(directory: string, options: ListOptions, done: OnResult): void {
    this.#submit({ kind: "list", directory, options }, done);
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
    this.#pending.clear();
    void this.#worker?.terminate();
  }

  #submit(request: StoreRequest, done: OnResult): void {
    if (this.#isClosed) return;
    const id = this.#nextId++;
    this.#pending.set(id, done);
    (this.#worker ??= this.#start()).postMessage({ id, request });
  }

  #start(): Worker {
    const isCode = typeof this.#source === "string";
    const worker = new Worker(this.#source, { eval: isCode, workerData: this.#options });
    worker.on("message", ({ id, result }: StoreReply) => {
      const done = this.#pending.get(id);
      this.#pending.delete(id);
      done?.(typeof result === "string" ? new Error(result) : result);
    });
    // If the worker crashes, the next request starts a new one.
    let failure = new Error("the backup worker exited");
    worker.on("error", (error: Error) => (failure = error));
    worker.on("exit", () => {
      this.#worker = undefined;
      const waiting = [...this.#pending.values()];
      this.#pending.clear();
      for (const done of waiting) done(failure);
    });
    return worker;
  }
}

function errorOnly(done: Done): OnResult {
  return (result) => done(result instanceof Error ? result : null);
}
