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
  type File,
  type Network,
  type PeerRequest,
  type PeerResponse,
  removeQuietly,
  type SnapshotSource,
} from "../../io/io.ts";
import { attempt, finish, sleep, type Task, waitFor } from "../../io/task.ts";
import { idText } from "../../state/members.ts";
import type { BackendSnapshot } from "../../storage/backend-snapshot.ts";
import { readNewestMeta } from "../../storage/bolt/meta.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { WAL_RESERVE_BYTES } from "../../storage/disk-space.ts";
import type { Message } from "../../wire/generated/messages/raft.ts";
import { queryPeer, textResponse } from "../peer-http.ts";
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
  readonly #clock: Clock;
  readonly #database: TransferFile;
  readonly #secret: Uint8Array;
  readonly #files: Map<string, TransferFile>;
  readonly #checkpointFile: File | undefined;
  /** True once the follower has requested a chunk, which shows that it can resume. */
  #canResume = false;
  /** When to stop waiting for the next chunk request, once POST /raft/snapshot has failed. */
  #deadlineMs = 0;
  #isClosed = false;
  /** The number of chunk reads in progress. The checkpoint file stays open until it is 0. */
  #pendingReads = 0;

  /** The caller must call `close`, and only then close `database`. */
  constructor(
    { clock, disk, dataDir }: Pick<FetchDeps, "clock" | "disk" | "dataDir">,
    { database, secret }: { database: BackendSnapshot; secret: Uint8Array },
  ) {
    const { txid, sizeBytes, checkpointId } = database;
    this.#clock = clock;
    this.#secret = secret;
    // The transport may keep reading after `close`. Reads then return 0 bytes, which makes the
    // transport fail the transfer.
    this.#database = {
      generation: txid,
      sizeBytes,
      prefetch: (position, lengthBytes, done) =>
        this.#isClosed ? done() : database.prefetch(position, lengthBytes, done),
      read: (position, target) => (this.#isClosed ? 0 : database.read(position, target)),
    };
    this.#files = new Map([[DATABASE_PATH, this.#database]]);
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

  /**
   * Sends the database with POST /raft/snapshot, and returns whether that succeeded. If it did not,
   * first gives the follower time to fetch the rest in chunks.
   */
  *send(network: Pick<Network, "sendSnapshot">, message: Message): Task<boolean> {
    const source = { ...this.#database, close() {} };
    const isOk = yield* waitFor<boolean>((resume) => network.sendSnapshot(message, source, resume));
    if (isOk || !this.#canResume) return isOk;
    this.#deadlineMs = this.#clock.monotonicMs() + RESUME_TIMEOUT_MS;
    for (
      let leftMs = RESUME_TIMEOUT_MS;
      leftMs >= 1;
      leftMs = this.#deadlineMs - this.#clock.monotonicMs()
    ) {
      yield* sleep(this.#clock, leftMs);
    }
    // This reports a failure even if the follower has fetched everything. That is harmless, because
    // Raft then already knows that the follower has the snapshot.
    return false;
  }

  close(): void {
    this.#isClosed = true;
    if (this.#pendingReads === 0) this.#checkpointFile?.close();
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
    if (this.#isClosed || file === undefined || !(from >= 0 && from < file.sizeBytes)) {
      respond(textResponse(404, "404 page not found"));
      return;
    }
    this.#deadlineMs = this.#clock.monotonicMs() + IDLE_TIMEOUT_MS;
    this.#pendingReads++;
    file.prefetch(from, CHUNK_BYTES, () => {
      this.#pendingReads--;
      respond(this.#isClosed ? textResponse(404, "404 page not found") : readChunk(file, from));
      if (this.#isClosed) this.close();
    });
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
  /** True if the file ends with this chunk. */
  readonly isLast: boolean;
}

/**
 * Fetches the chunk at `positionBytes`, retrying after connection errors.
 * @throws Error if the leader is unreachable or does not have the file
 */
function* fetchChunk(
  { network, memberId, clock }: FetchDeps,
  { urls, secret }: FetchSource,
  { filePath, positionBytes }: { filePath: string; positionBytes: number },
): Task<Chunk> {
  const path = `${filePath}?member=${idText(memberId)}&from=${positionBytes}`;
  const request = {
    method: "GET",
    path,
    headers: { [SECRET_HEADER]: Buffer.from(secret).toString("hex") },
  };
  const query = { network, urls, request, read: (response: PeerResponse) => response };
  let response = yield* attempt(queryPeer(query));
  for (let retries = 0; response instanceof Error; retries++) {
    if (retries === MAX_RETRIES) throw response;
    yield* sleep(clock, RETRY_MS);
    response = yield* attempt(queryPeer(query));
  }
  const { status, headers, body } = response;
  const generation = Number(headers[GENERATION_HEADER]);
  if (status !== 200 || !Number.isSafeInteger(generation) || body.length === 0) {
    throw new Error(`the leader does not provide ${filePath} (status ${status})`);
  }
  const isLast = positionBytes + body.length >= Number(headers[SIZE_HEADER]);
  return { generation, bytes: body, isLast };
}

/**
 * Fetches the index checkpoint into its file, and returns its ID. Leaves no file if it fails or is
 * canceled.
 * @throws Error if there is no checkpoint, or after a network or I/O error
 */
export function* fetchCheckpoint(deps: FetchDeps, source: FetchSource): Task<number> {
  const { disk, dataDir } = deps;
  let chunk = yield* fetchChunk(deps, source, { filePath: INDEX_PATH, positionBytes: 0 });
  const checkpointId = chunk.generation;
  const path = checkpointPath(dataDir, checkpointId);
  if (disk.exists(path)) throw new Error("the checkpoint already exists");
  const partialPath = `${path}${PARTIAL_SUFFIX}`;
  disk.remove(partialPath);
  const file = disk.open(partialPath, { mode: "create" });
  try {
    for (let positionBytes = 0; ; ) {
      if (disk.freeBytes(dataDir.snapDirectory) < MIN_FREE_BYTES)
        throw new Error("not enough disk space");
      yield* writeSynced(file, chunk.bytes, positionBytes);
      if (chunk.isLast) break;
      positionBytes += chunk.bytes.length;
      chunk = yield* fetchChunk(deps, source, { filePath: INDEX_PATH, positionBytes });
    }
    disk.rename(partialPath, path);
  } finally {
    file.close();
    removeQuietly(disk, partialPath);
  }
  let isDurable = false;
  try {
    yield* finish((done) => disk.syncDirectory(dirname(path), done));
    isDurable = true;
    return checkpointId;
  } finally {
    if (!isDurable) removeQuietly(disk, path);
  }
}

/**
 * Appends the rest of the database to `file` after the connection to the leader broke.
 * @throws Error after a network or I/O error, or if the leader is now sending the database as of a
 * later storage transaction, because its pages can differ even at the same applied index
 */
export function* resumeDatabase(deps: FetchDeps, source: FetchSource, file: File): Task {
  for (;;) {
    const positionBytes = file.sizeBytes();
    const chunk = yield* fetchChunk(deps, source, { filePath: DATABASE_PATH, positionBytes });
    if (chunk.generation !== txidOf(file))
      throw new Error("the leader is sending a different snapshot");
    yield* writeSynced(file, chunk.bytes, positionBytes);
    if (chunk.isLast) return;
  }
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
function* writeSynced(file: File, bytes: Uint8Array, positionBytes: number): Task {
  yield* finish((done) => file.write(bytes, positionBytes, done));
  yield* finish((done) => file.sync(done));
}
