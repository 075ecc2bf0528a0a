// The worker thread that accesses the backup destination. Requests run concurrently.

import { workerData } from "node:worker_threads";
import type { ListOptions } from "../../additions/backup/backup-store.ts";
import { serveRequests } from "../../io/worker-thread.ts";
import { compressIfWorthwhile } from "../../storage/backup/compression.ts";
import { type DestinationOptions, openDestination } from "./destination.ts";
import { readLocalFile } from "./directory-files.ts";

/**
 * A request from the main thread. A file can be sent in several requests: each "hold" request
 * buffers some chunks, and a final "put" writes the whole file. Every kind except "hold"
 * corresponds to one method of `WorkerStore`.
 */
export type StoreRequest =
  | { readonly kind: "list"; readonly directory: string; readonly options: ListOptions }
  | {
      readonly kind: "hold" | "put";
      readonly path: string;
      readonly chunks: readonly Uint8Array[];
    }
  | { readonly kind: "measure"; readonly names: readonly string[] }
  | { readonly kind: "putFile"; readonly path: string; readonly localPath: string }
  | { readonly kind: "remove"; readonly paths: readonly string[] };

/**
 * An error message if the request failed. Otherwise the file names for "list", the sizes for
 * "measure", or an empty array.
 */
export type StoreReply = string[] | number[] | string;

const destination = openDestination({
  ...(workerData as DestinationOptions),
  retriesListings: false,
});
// Prevent an unhandled rejection. If opening the destination fails, each request reports that
// error.
destination.catch(() => {});

/** Buffered chunks by file path. Has at most one entry for an upload, and one for a merge. */
const heldChunks = new Map<string, Uint8Array[]>();

async function execute(request: StoreRequest): Promise<string[] | number[]> {
  const files = await destination;
  switch (request.kind) {
    case "list":
      return files.list(request.directory, request.options);
    case "measure":
      return files.measure(request.names);
    case "hold":
    case "put": {
      const chunks = [...(heldChunks.get(request.path) ?? []), ...request.chunks];
      heldChunks.delete(request.path);
      if (request.kind === "hold") heldChunks.set(request.path, chunks);
      else await files.write(request.path, iterate(compressIfWorthwhile(chunks)));
      return [];
    }
    case "putFile":
      await files.write(request.path, readLocalFile(request.localPath));
      return [];
    case "remove":
      for (const path of request.paths) await files.remove(path);
      return [];
  }
}

async function* iterate(chunks: Iterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  yield* chunks;
}

serveRequests<StoreRequest, StoreReply>((request) =>
  // When connecting to several addresses fails, Node's error has a code but no message.
  execute(request).catch((error) => `${error.message || error.code || error}`),
);
