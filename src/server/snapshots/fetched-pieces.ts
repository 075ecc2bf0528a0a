// Extends etcd's snapshot transfer with two endpoints that a follower pulls from in chunks:
//
//   GET /quorate/index       the database's index checkpoint, so that the follower need not rebuild
//                            the key index by reading every record
//   GET /quorate/database    the rest of the database, to resume after a broken connection
//
// Both are optimizations. The database identifies its checkpoint, and the checkpoint is
// checksummed, so on any error the follower just continues without it. An etcd leader responds with
// 404. An etcd follower never sends these requests, so the leader does not keep a failed transfer
// open for it.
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
import { readMetas } from "../../storage/bolt/meta.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { WAL_RESERVE_BYTES } from "../../storage/disk-space.ts";
import { askPeer, plainText } from "../ask-peer.ts";
import { savedIndexPath } from "./index-saver.ts";

const INDEX_PATH = "/quorate/index";
const DATABASE_PATH = "/quorate/database";
/** Identifies the content: the checkpoint's ID, or the database's transaction ID. */
const NUMBER = "x-quorate-generation";
const SIZE = "x-quorate-size";
const SECRET = "x-quorate-secret";
export const TRANSFER_SECRET_BYTES = 16;
const PIECE_BYTES = 1 << 20;
/**
 * How long the leader waits for a follower to resume after the connection broke. A follower notices
 * the break within five seconds. This must be short, because a follower that has restarted is
 * waiting for a new snapshot.
 */
const AWAITED_MS = 7000;
/** How long the leader keeps the database open after each chunk request. */
const KEPT_MS = 30_000;
const RETRY_MS = 500;
const RETRIES_MAX = 40;
/** How long a complete database waits for its checkpoint. The leader times out after a minute. */
const INDEX_MS = 20_000;
/** Leaves the last free disk space to the WAL and the database itself. */
const ROOM_BYTES_MIN = 4 * WAL_RESERVE_BYTES;
/** The suffix of an incomplete file. */
const PART = ".part";

// The leader's side.

interface Readable extends Pick<SnapshotSource, "sizeBytes" | "read" | "prefetch"> {
  readonly number: number;
}

/** A database that is being sent to a follower, with its index checkpoint. */
export class Offer {
  /** What the transport sends. The database stays open while the follower fetches the rest. */
  readonly source: SnapshotSource;
  readonly #clock: Clock;
  readonly #database: BackendSnapshot;
  readonly #secret: Uint8Array;
  readonly #readable: Map<string, Readable>;
  readonly #index: File | undefined;
  readonly #done: (isOk: boolean) => void;
  #timer: Timer | undefined;
  /** True once the follower has requested a chunk, which shows that it can resume. */
  #isAsked = false;
  #isClosed = false;
  #isStopped = false;
  #isOver = false;
  #readCount = 0;

  /** `done` is called when the follower no longer needs the database. */
  constructor(
    { clock, disk, dataDir }: Pick<FetchParts, "clock" | "disk" | "dataDir">,
    { database, secret }: { database: BackendSnapshot; secret: Uint8Array },
    done: (isOk: boolean) => void,
  ) {
    this.#clock = clock;
    this.#database = database;
    this.#secret = secret;
    this.#done = done;
    const prefetch = database.prefetch.bind(database);
    const read = database.read.bind(database);
    const { txid, sizeBytes, savedIndex } = database;
    this.#readable = new Map([[DATABASE_PATH, { number: txid, sizeBytes, read, prefetch }]]);
    this.source = {
      sizeBytes,
      prefetch,
      read: (position, target) => (this.#isStopped ? 0 : read(position, target)),
      close: () => {
        this.#isClosed = true;
        if (this.#isStopped) this.#end(false);
      },
    };
    try {
      const file = disk.open(savedIndexPath(dataDir, savedIndex), { mode: "read" });
      this.#index = file;
      this.#readable.set(INDEX_PATH, {
        number: savedIndex,
        sizeBytes: file.sizeBytes(),
        prefetch: file.prefetch.bind(file),
        read: (position, target) => file.read(target, position),
      });
    } catch {
      // The database has no checkpoint.
    }
  }

  /** Called when the transport has closed the source and knows the result. */
  sent(isOk: boolean): void {
    if (isOk || !this.#isAsked || this.#isStopped) this.#end(isOk);
    else this.#keep(AWAITED_MS);
  }

  /** Aborts the source. The transfer ends when the transport has closed it. */
  stop(): void {
    this.#isStopped = true;
    if (this.#isClosed) this.#end(false);
  }

  answer({ name, from, secret }: FetchRequest, respond: (response: PeerResponse) => void): void {
    if (secret.length !== this.#secret.length || !timingSafeEqual(secret, this.#secret)) {
      respond(plainText(404, "404 page not found"));
      return;
    }
    this.#isAsked = true;
    const file = this.#readable.get(name);
    if (this.#isOver || file === undefined || !(from >= 0 && from < file.sizeBytes)) {
      respond(plainText(404, "404 page not found"));
      return;
    }
    if (this.#timer !== undefined) this.#keep(KEPT_MS);
    this.#readCount++;
    file.prefetch(from, PIECE_BYTES, () => {
      respond(pieceOf(file, from));
      this.#readCount--;
      if (this.#isOver) this.#close();
    });
  }

  #keep(durationMs: number): void {
    this.#timer?.cancel();
    // Reporting a failure is harmless if the follower has finished, because Raft then knows that.
    this.#timer = this.#clock.after(durationMs, () => this.#end(false));
  }

  #end(isOk: boolean): void {
    if (this.#isOver) return;
    this.#isOver = true;
    this.#timer?.cancel();
    this.#close();
    this.#done(isOk);
  }

  #close(): void {
    if (this.#readCount > 0) return;
    this.#database.close();
    this.#index?.close();
  }
}

function pieceOf(file: Readable, from: number): PeerResponse {
  try {
    const piece = new Uint8Array(Math.min(PIECE_BYTES, file.sizeBytes - from));
    const body = piece.subarray(0, file.read(from, piece));
    const headers = { [NUMBER]: String(file.number), [SIZE]: String(file.sizeBytes) };
    return { status: 200, headers, body };
  } catch (error) {
    return plainText(500, (error as Error).message);
  }
}

interface FetchRequest {
  readonly name: string;
  readonly member: string;
  readonly from: number;
  readonly secret: Uint8Array;
}

/** Parses a chunk request. Returns undefined for any other request. */
export function parseFetch({ method, path, headers }: PeerRequest): FetchRequest | undefined {
  const [name = "", query] = path.split("?", 2);
  if (method !== "GET" || (name !== INDEX_PATH && name !== DATABASE_PATH)) return undefined;
  const asked = new URLSearchParams(query);
  const from = Number(asked.get("from") ?? -1);
  const secret = Buffer.from(headers?.[SECRET] ?? "", "hex");
  // A fractional offset is invalid.
  return {
    name,
    member: asked.get("member") ?? "",
    from: Number.isInteger(from) ? from : -1,
    secret,
  };
}

// The follower's side.

export interface FetchParts {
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

interface Piece {
  readonly number: number;
  readonly bytes: Uint8Array;
  readonly positionBytes: number;
}

/** Fetches chunks until the end of the file, resuming after connection errors. */
class Fetch {
  readonly #parts: FetchParts;
  readonly #source: FetchSource;
  readonly #name: string;
  readonly #take: (piece: Piece, done: Done) => void;
  readonly #done: (isComplete: boolean) => void;
  #positionBytes: number;
  #retries = 0;
  #isTaking = false;
  #isOver = false;

  constructor(
    parts: FetchParts,
    from: { readonly source: FetchSource; readonly name: string; readonly at: number },
    take: (piece: Piece, done: Done) => void,
    done: (isComplete: boolean) => void,
  ) {
    this.#parts = parts;
    this.#source = from.source;
    this.#name = from.name;
    this.#positionBytes = from.at;
    this.#take = take;
    this.#done = done;
    this.#next();
  }

  stop(): void {
    if (this.#isOver) return;
    this.#isOver = true;
    if (!this.#isTaking) this.#done(false);
  }

  #end(isComplete: boolean): void {
    this.#isOver = true;
    this.#done(isComplete);
  }

  #next(): void {
    const { network, memberId, clock } = this.#parts;
    const path = `${this.#name}?member=${idText(memberId)}&from=${this.#positionBytes}`;
    const { urls, secret } = this.#source;
    const headers = { [SECRET]: Buffer.from(secret).toString("hex") };
    const request = { method: "GET", path, headers };
    const read = (response: PeerResponse): PeerResponse => response;
    askPeer({ network, urls, request, read }, (response) => {
      if (this.#isOver) return;
      if (!(response instanceof Error)) this.#received(response);
      else if (this.#retries++ === RETRIES_MAX) this.#end(false);
      else {
        clock.after(RETRY_MS, () => {
          if (!this.#isOver) this.#next();
        });
      }
    });
  }

  #received({ status, headers, body }: PeerResponse): void {
    const number = Number(headers[NUMBER]);
    if (status !== 200 || !Number.isSafeInteger(number) || body.length === 0) {
      this.#end(false);
      return;
    }
    this.#retries = 0;
    this.#isTaking = true;
    this.#take({ number, bytes: body, positionBytes: this.#positionBytes }, (error) => {
      this.#isTaking = false;
      this.#positionBytes += body.length;
      const isComplete = this.#positionBytes >= Number(headers[SIZE]);
      if (this.#isOver || error !== null) this.#end(false);
      else if (isComplete) this.#end(true);
      else this.#next();
    });
  }
}

/** Fetches the index checkpoint while the database is being received. */
export class IndexFetch {
  readonly #parts: FetchParts;
  readonly #fetch: Fetch;
  readonly #arrived: (savedIndex: number) => void;
  #file: File | undefined;
  #number = 0;
  #path = "";
  #isOver = false;
  #done: () => void = () => {};

  /** `arrived` is called when the file is complete and has been renamed. */
  constructor(parts: FetchParts, source: FetchSource, arrived: (savedIndex: number) => void) {
    this.#parts = parts;
    this.#arrived = arrived;
    const from = { source, name: INDEX_PATH, at: 0 };
    const take = (piece: Piece, done: Done): void => this.#take(piece, done);
    this.#fetch = new Fetch(parts, from, take, (isComplete) => this.#end(isComplete));
  }

  /** Calls `done` when the fetch has completed or failed. */
  finish(done: () => void): void {
    if (this.#isOver) {
      done();
      return;
    }
    const timer = this.#parts.clock.after(INDEX_MS, () => this.stop());
    this.#done = () => {
      timer.cancel();
      done();
    };
  }

  /** Cancels the fetch and removes the incomplete file. */
  stop(): void {
    this.#fetch.stop();
  }

  #take({ number, bytes, positionBytes }: Piece, done: Done): void {
    const { disk, dataDir } = this.#parts;
    try {
      if (disk.freeBytes(dataDir.snapDirectory) < ROOM_BYTES_MIN)
        throw new Error("not enough disk space");
      if (this.#file === undefined) {
        this.#number = number;
        this.#path = savedIndexPath(dataDir, number);
        if (disk.exists(this.#path)) throw new Error("the checkpoint already exists");
        disk.remove(`${this.#path}${PART}`);
        this.#file = disk.open(`${this.#path}${PART}`, { mode: "create" });
      }
      writeSynced(this.#file, bytes, positionBytes, done);
    } catch (error) {
      done(error as Error);
    }
  }

  #end(isComplete: boolean): void {
    const { disk } = this.#parts;
    const over = (): void => {
      this.#isOver = true;
      this.#done();
    };
    try {
      this.#file?.close();
      if (isComplete) {
        disk.rename(`${this.#path}${PART}`, this.#path);
        disk.syncDirectory(dirname(this.#path), over);
        this.#arrived(this.#number);
        return;
      }
    } catch {
      // The follower continues without the checkpoint.
    }
    if (this.#file !== undefined) removeQuietly(disk, `${this.#path}${PART}`);
    over();
  }
}

/**
 * Resumes receiving a database at `positionBytes` after the connection to the leader broke. `done`
 * is never called synchronously. Fails if the leader has since started a transfer of a later
 * transaction, whose pages can differ even at the same applied index.
 */
export function fetchRest(
  parts: FetchParts,
  source: FetchSource,
  { file, positionBytes }: { file: File; positionBytes: number },
  done: (isComplete: boolean) => void,
): { stop(): void } {
  const take = (piece: Piece, taken: Done): void => {
    if (piece.number !== txidOf(file))
      taken(new Error("the leader is sending a different snapshot"));
    else writeSynced(file, piece.bytes, piece.positionBytes, taken);
  };
  return new Fetch(parts, { source, name: DATABASE_PATH, at: positionBytes }, take, done);
}

/**
 * Returns the transaction ID from a partial database's meta page, or undefined if it is missing.
 */
function txidOf(file: File): number | undefined {
  try {
    return readMetas(file).txid;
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
