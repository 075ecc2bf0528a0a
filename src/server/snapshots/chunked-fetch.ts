// Extends etcd's snapshot transfer with two endpoints that a follower pulls from in chunks:
//
//   GET /quorate/index       the index checkpoint, a file with a copy of the in-memory key index,
//                            so that the follower need not rebuild it by reading every record
//   GET /quorate/database    the rest of the database, to resume after a broken connection
//
// Both are optimizations. The database stores the ID of its checkpoint, and the checkpoint is
// checksummed, so a wrong or damaged checkpoint is detected. On any error, the follower continues
// without the checkpoint. An etcd leader responds with 404. An etcd follower never sends these
// requests, so the leader does not keep a failed transfer open for an etcd follower.
//
// The peer port may have no TLS, and the database holds every value and password hash. Each
// transfer therefore has a random secret, which the leader sends only to the follower's peer URL,
// in the `context` of the MsgSnap (raft ignores that field for snapshots). A request without the
// secret gets the same 404 as a request for a transfer that does not exist.

import { timingSafeEqual } from "node:crypto";
import { dirname } from "node:path/posix";
import {
  type Clock,
  type Disk,
  type Done,
  type File,
  type Network,
  type PeerRequest,
  type PeerResponse,
  removeQuietly,
  type SnapshotSource,
  type Timer,
} from "../../io/io.ts";
import { idText } from "../../state/members.ts";
import type { BackendSnapshot } from "../../storage/backend-snapshot.ts";
import { readNewestMeta } from "../../storage/bolt/meta.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { WAL_RESERVE_BYTES } from "../../storage/disk-space.ts";
import { requestPeer, textResponse } from "../peer-http.ts";
import { checkpointPath } from "./index-checkpointer.ts";

const INDEX_PATH = "/quorate/index";
const DATABASE_PATH = "/quorate/database";
/** Identifies the content: the checkpoint's ID, or the database's transaction ID. */
const GENERATION_HEADER = "x-quorate-generation";
const SIZE_HEADER = "x-quorate-size";
const SECRET_HEADER = "x-quorate-secret";
export const TRANSFER_SECRET_BYTES = 16;
const CHUNK_BYTES = 1 << 20;
/**
 * How long the leader waits for a follower to resume after the connection broke. A follower notices
 * the break within five seconds. The timeout is only slightly longer, because a follower that has
 * restarted never resumes, and gets no new snapshot until the timeout expires.
 */
const RESUME_TIMEOUT_MS = 7000;
/** How long the leader keeps the database open after each chunk request. */
const IDLE_TIMEOUT_MS = 30_000;
const RETRY_MS = 500;
const MAX_RETRIES = 40;
/**
 * How long a follower that has the whole database waits for the checkpoint. This must be less than
 * one minute, the leader's timeout for the follower's response to the snapshot.
 */
const CHECKPOINT_TIMEOUT_MS = 20_000;
/**
 * With less free disk space than this, the follower stops fetching the checkpoint, to leave the
 * space to the WAL and the database.
 */
const MIN_FREE_BYTES = 4 * WAL_RESERVE_BYTES;
/** The suffix of an incomplete file. */
const PARTIAL_SUFFIX = ".part";

// The leader's side.

interface TransferFile extends Pick<SnapshotSource, "sizeBytes" | "read" | "prefetch"> {
  /** Identifies the content: the checkpoint's ID, or the database's transaction ID. */
  readonly generation: number;
}

/** A database that is being sent to a follower, with its index checkpoint. */
export class OutgoingSnapshot {
  /**
   * The database as the peer transport reads it for POST /raft/snapshot. Closing this source does
   * not close the database, because the follower may still fetch the rest in chunks.
   */
  readonly source: SnapshotSource;
  readonly #clock: Clock;
  readonly #database: BackendSnapshot;
  readonly #secret: Uint8Array;
  readonly #files: Map<string, TransferFile>;
  readonly #checkpointFile: File | undefined;
  readonly #done: (isOk: boolean) => void;
  #timer: Timer | undefined;
  /** True once the follower has requested a chunk, which shows that it can resume. */
  #canResume = false;
  #isSourceClosed = false;
  #isStopped = false;
  #isFinished = false;
  /** The number of chunk reads in progress. The files stay open until it is 0. */
  #pendingReads = 0;

  /** `done` is called when the follower no longer needs the database. */
  constructor(
    { clock, disk, dataDir }: Pick<FetchDeps, "clock" | "disk" | "dataDir">,
    { database, secret }: { database: BackendSnapshot; secret: Uint8Array },
    done: (isOk: boolean) => void,
  ) {
    this.#clock = clock;
    this.#database = database;
    this.#secret = secret;
    this.#done = done;
    const prefetch = database.prefetch.bind(database);
    const read = database.read.bind(database);
    const { txid, sizeBytes, checkpointId } = database;
    this.#files = new Map([[DATABASE_PATH, { generation: txid, sizeBytes, read, prefetch }]]);
    this.source = {
      sizeBytes,
      prefetch,
      read: (position, target) => (this.#isStopped ? 0 : read(position, target)),
      close: () => {
        this.#isSourceClosed = true;
        if (this.#isStopped) this.#end(/* isOk */ false);
      },
    };
    try {
      const file = disk.open(checkpointPath(dataDir, checkpointId), { mode: "read" });
      this.#checkpointFile = file;
      this.#files.set(INDEX_PATH, {
        generation: checkpointId,
        sizeBytes: file.sizeBytes(),
        prefetch: file.prefetch.bind(file),
        read: (position, target) => file.read(target, position),
      });
    } catch {
      // The database has no checkpoint.
    }
  }

  /** Called when the transport has closed the source and knows the result. */
  onSendFinished(isOk: boolean): void {
    if (isOk || !this.#canResume || this.#isStopped) this.#end(isOk);
    else this.#keepOpenFor(RESUME_TIMEOUT_MS);
  }

  /** Aborts the source. The transfer ends when the transport has closed it. */
  stop(): void {
    this.#isStopped = true;
    if (this.#isSourceClosed) this.#end(/* isOk */ false);
  }

  handleFetch(
    { filePath, from, secret }: FetchRequest,
    respond: (response: PeerResponse) => void,
  ): void {
    if (secret.length !== this.#secret.length || !timingSafeEqual(secret, this.#secret)) {
      respond(textResponse(404, "404 page not found"));
      return;
    }
    this.#canResume = true;
    const file = this.#files.get(filePath);
    if (this.#isFinished || file === undefined || !(from >= 0 && from < file.sizeBytes)) {
      respond(textResponse(404, "404 page not found"));
      return;
    }
    // The timer exists only once POST /raft/snapshot has failed. Chunk requests then extend it.
    if (this.#timer !== undefined) this.#keepOpenFor(IDLE_TIMEOUT_MS);
    this.#pendingReads++;
    file.prefetch(from, CHUNK_BYTES, () => {
      respond(readChunk(file, from));
      this.#pendingReads--;
      if (this.#isFinished) this.#closeFilesIfIdle();
    });
  }

  #keepOpenFor(durationMs: number): void {
    this.#timer?.cancel();
    // The timer reports a failure even if the follower has fetched everything. That is harmless,
    // because Raft then already knows that the follower has the snapshot.
    this.#timer = this.#clock.after(durationMs, () => this.#end(/* isOk */ false));
  }

  #end(isOk: boolean): void {
    if (this.#isFinished) return;
    this.#isFinished = true;
    this.#timer?.cancel();
    this.#closeFilesIfIdle();
    this.#done(isOk);
  }

  #closeFilesIfIdle(): void {
    if (this.#pendingReads > 0) return;
    this.#database.close();
    this.#checkpointFile?.close();
  }
}

function readChunk(file: TransferFile, from: number): PeerResponse {
  try {
    const chunk = new Uint8Array(Math.min(CHUNK_BYTES, file.sizeBytes - from));
    const body = chunk.subarray(0, file.read(from, chunk));
    const headers = {
      [GENERATION_HEADER]: String(file.generation),
      [SIZE_HEADER]: String(file.sizeBytes),
    };
    return { status: 200, headers, body };
  } catch (error) {
    return textResponse(500, (error as Error).message);
  }
}

interface FetchRequest {
  /** `INDEX_PATH` or `DATABASE_PATH`. */
  readonly filePath: string;
  /** The follower's ID in hex. */
  readonly member: string;
  /** The chunk's byte offset in the file. */
  readonly from: number;
  readonly secret: Uint8Array;
}

/** Parses a chunk request. Returns undefined for any other request. */
export function parseFetch({ method, path, headers }: PeerRequest): FetchRequest | undefined {
  const [filePath = "", query] = path.split("?", 2);
  if (method !== "GET" || (filePath !== INDEX_PATH && filePath !== DATABASE_PATH)) return undefined;
  const params = new URLSearchParams(query);
  const from = Number(params.get("from") ?? -1);
  const secret = Buffer.from(headers?.[SECRET_HEADER] ?? "", "hex");
  return {
    filePath,
    member: params.get("member") ?? "",
    // A fractional offset is invalid.
    from: Number.isInteger(from) ? from : -1,
    secret,
  };
}

// The follower's side.

export interface FetchDeps {
  readonly clock: Clock;
  readonly disk: Disk;
  readonly network: Network;
  readonly dataDir: DataDir;
  readonly memberId: bigint;
}

/** The leader's peer URLs, and the secret of the transfer that it started. */
export interface FetchSource {
  readonly urls: readonly string[];
  readonly secret: Uint8Array;
}

interface Chunk {
  /** Identifies the content: the checkpoint's ID, or the database's transaction ID. */
  readonly generation: number;
  readonly bytes: Uint8Array;
  readonly positionBytes: number;
}

/** Fetches chunks until the end of the file, resuming after connection errors. */
class ChunkFetcher {
  readonly #deps: FetchDeps;
  readonly #source: FetchSource;
  readonly #path: string;
  readonly #writeChunk: (chunk: Chunk, done: Done) => void;
  readonly #done: (isComplete: boolean) => void;
  #positionBytes: number;
  #retries = 0;
  #isWriting = false;
  #isFinished = false;

  constructor(
    deps: FetchDeps,
    start: { readonly source: FetchSource; readonly path: string; readonly at: number },
    writeChunk: (chunk: Chunk, done: Done) => void,
    done: (isComplete: boolean) => void,
  ) {
    this.#deps = deps;
    this.#source = start.source;
    this.#path = start.path;
    this.#positionBytes = start.at;
    this.#writeChunk = writeChunk;
    this.#done = done;
    this.#fetchNext();
  }

  stop(): void {
    if (this.#isFinished) return;
    this.#isFinished = true;
    if (!this.#isWriting) this.#done(false);
  }

  #end(isComplete: boolean): void {
    this.#isFinished = true;
    this.#done(isComplete);
  }

  #fetchNext(): void {
    const { network, memberId, clock } = this.#deps;
    const path = `${this.#path}?member=${idText(memberId)}&from=${this.#positionBytes}`;
    const { urls, secret } = this.#source;
    const headers = { [SECRET_HEADER]: Buffer.from(secret).toString("hex") };
    const request = { method: "GET", path, headers };
    const read = (response: PeerResponse): PeerResponse => response;
    requestPeer({ network, urls, request, read }, (response) => {
      if (this.#isFinished) return;
      if (!(response instanceof Error)) this.#onResponse(response);
      else if (this.#retries++ === MAX_RETRIES) this.#end(/* isComplete */ false);
      else {
        clock.after(RETRY_MS, () => {
          if (!this.#isFinished) this.#fetchNext();
        });
      }
    });
  }

  #onResponse({ status, headers, body }: PeerResponse): void {
    const generation = Number(headers[GENERATION_HEADER]);
    if (status !== 200 || !Number.isSafeInteger(generation) || body.length === 0) {
      this.#end(/* isComplete */ false);
      return;
    }
    this.#retries = 0;
    this.#isWriting = true;
    this.#writeChunk({ generation, bytes: body, positionBytes: this.#positionBytes }, (error) => {
      this.#isWriting = false;
      this.#positionBytes += body.length;
      const isComplete = this.#positionBytes >= Number(headers[SIZE_HEADER]);
      if (this.#isFinished || error !== null) this.#end(/* isComplete */ false);
      else if (isComplete) this.#end(/* isComplete */ true);
      else this.#fetchNext();
    });
  }
}

/** Fetches the index checkpoint while the database is being received. */
export class CheckpointFetcher {
  readonly #deps: FetchDeps;
  readonly #fetcher: ChunkFetcher;
  readonly #onArrived: (checkpointId: number) => void;
  #file: File | undefined;
  #checkpointId = 0;
  #path = "";
  #isFinished = false;
  #done: () => void = () => {};

  /** `arrived` is called when the file is complete and has been renamed. */
  constructor(deps: FetchDeps, source: FetchSource, arrived: (checkpointId: number) => void) {
    this.#deps = deps;
    this.#onArrived = arrived;
    const start = { source, path: INDEX_PATH, at: 0 };
    const writeChunk = (chunk: Chunk, done: Done): void => this.#writeChunk(chunk, done);
    this.#fetcher = new ChunkFetcher(deps, start, writeChunk, (isComplete) =>
      this.#end(isComplete),
    );
  }

  /** Calls `done` when the fetch has ended. Cancels the fetch after `CHECKPOINT_TIMEOUT_MS`. */
  whenFinished(done: () => void): void {
    if (this.#isFinished) {
      done();
      return;
    }
    const timer = this.#deps.clock.after(CHECKPOINT_TIMEOUT_MS, () => this.stop());
    this.#done = () => {
      timer.cancel();
      done();
    };
  }

  /** Cancels the fetch and removes the incomplete file. */
  stop(): void {
    this.#fetcher.stop();
  }

  #writeChunk({ generation, bytes, positionBytes }: Chunk, done: Done): void {
    const { disk, dataDir } = this.#deps;
    try {
      if (disk.freeBytes(dataDir.snapDirectory) < MIN_FREE_BYTES)
        throw new Error("not enough disk space");
      if (this.#file === undefined) {
        this.#checkpointId = generation;
        this.#path = checkpointPath(dataDir, generation);
        if (disk.exists(this.#path)) throw new Error("the checkpoint already exists");
        disk.remove(`${this.#path}${PARTIAL_SUFFIX}`);
        this.#file = disk.open(`${this.#path}${PARTIAL_SUFFIX}`, { mode: "create" });
      }
      writeSynced(this.#file, bytes, positionBytes, done);
    } catch (error) {
      done(error as Error);
    }
  }

  #end(isComplete: boolean): void {
    const { disk } = this.#deps;
    const finish = (): void => {
      this.#isFinished = true;
      this.#done();
    };
    try {
      this.#file?.close();
      if (isComplete) {
        disk.rename(`${this.#path}${PARTIAL_SUFFIX}`, this.#path);
        disk.syncDirectory(dirname(this.#path), finish);
        this.#onArrived(this.#checkpointId);
        return;
      }
    } catch {
      // The follower continues without the checkpoint.
    }
    if (this.#file !== undefined) removeQuietly(disk, `${this.#path}${PARTIAL_SUFFIX}`);
    finish();
  }
}

/**
 * Resumes receiving a database at `positionBytes` after the connection to the leader broke. `done`
 * is never called synchronously. Fails if the leader is now sending the database as of a later
 * storage transaction, because its pages can differ even at the same applied index.
 */
export function resumeDatabase(
  deps: FetchDeps,
  source: FetchSource,
  { file, positionBytes }: { file: File; positionBytes: number },
  done: (isComplete: boolean) => void,
): { stop(): void } {
  const writeChunk = (chunk: Chunk, written: Done): void => {
    if (chunk.generation !== txidOf(file))
      written(new Error("the leader is sending a different snapshot"));
    else writeSynced(file, chunk.bytes, chunk.positionBytes, written);
  };
  return new ChunkFetcher(
    deps,
    { source, path: DATABASE_PATH, at: positionBytes },
    writeChunk,
    done,
  );
}

/**
 * Returns the transaction ID from a partial database's meta page, or undefined if it is missing.
 */
function txidOf(file: File): number | undefined {
  try {
    return readNewestMeta(file).txid;
  } catch {
    return undefined;
  }
}

/** Syncs each chunk, because syncing a large file in one go would stall all other disk writes. */
function writeSynced(file: File, bytes: Uint8Array, positionBytes: number, done: Done): void {
  file.write(bytes, positionBytes, (error) => {
    if (error === null) file.sync(done);
    else done(error);
  });
}
