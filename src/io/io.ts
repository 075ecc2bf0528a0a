import type { Message } from "../wire/generated/messages/raft.ts";
import type { JobQueues } from "./job-queue.ts";

// The four interfaces to the outside world. Everything nondeterministic (time, randomness, files,
// peers) goes through them, so that a whole cluster can run inside one process from one seed.
// `raft/`, `state/` and `storage/bolt/` do not use even these: they are pure.
//
// Off-thread work reports by callback, not by Promise: this saves the hot path a microtask, and the
// simulator decides the order in which callbacks run.

export interface Clock {
  /** Returns fractional milliseconds since an arbitrary start. Never goes back. */
  monotonicMs(): number;
  /** Returns milliseconds since the Unix epoch. May jump. */
  wallMs(): number;
  after(delayMs: number, task: () => void): Timer;
  /** Runs `task` once, after all input that has already arrived is handled (setImmediate). */
  endOfTurn(task: () => void): void;
  /** Schedules long-running work in slices. Everything that shares a clock shares these queues. */
  readonly jobs: JobQueues;
}

export interface Timer {
  cancel(): void;
  /** Lets the process end before. */
  unref?(): void;
}

export interface Random {
  /** Returns a uniform integer in [0, bound), bound ≤ 2^48. */
  below(bound: number): number;
  bytes(length: number): Uint8Array;
  /**
   * Returns an independent stream, so that an additional draw in one part does not change the
   * others.
   */
  fork(label: string): Random;
}

/**
 * Called once; `null` means success. The owner of the data handles errors; a failed sync is fatal.
 */
export type Done = (error: Error | null) => void;

export interface OpenOptions {
  /**
   * "read" and "write" require that the file exists, "create" that it does not. "write" and
   * "create" also allow reading.
   */
  readonly mode: "read" | "write" | "create";
  /** Makes every `write` durable when it completes (O_DSYNC), without a separate sync. */
  readonly durable?: boolean;
  /** Permission bits for "create"; default 0o600. */
  readonly permissions?: number;
}

export interface Disk {
  /** @throws Error with `code` ENOENT, EEXIST, EACCES, EROFS … */
  open(path: string, options: OpenOptions): File;
  exists(path: string): boolean;
  isDirectory(path: string): boolean;
  /**
   * Returns how many bytes can still be written to the file system of an existing file or
   * directory.
   */
  freeBytes(path: string): number;
  /** Returns the names in the directory, sorted. */
  list(directory: string): string[];
  /** Creates a directory and all missing parents, each with mode 0700. */
  makeDirectory(path: string): void;
  rename(from: string, to: string): void;
  /**
   * Removes a file, or a directory with its contents. Not an error if nothing is there. The space
   * of a large file becomes free a little later, so that the caller does not wait for the disk.
   */
  remove(path: string): void;
  /**
   * Makes creations, renames and removals in `directory` durable. Blocks until then, or with `done`
   * runs off this thread and calls it.
   */
  syncDirectory(directory: string, done?: Done): void;
}

export interface File {
  readonly path: string;
  sizeBytes(): number;
  /**
   * Fills `target` from `position`. Returns the bytes read, which are fewer only at the end of the
   * file.
   */
  read(target: Uint8Array, position: number): number;
  /**
   * Fills `target` from `position` without waiting for the disk. Returns false if the system does
   * not have all of that in memory, or if the file ends before.
   */
  readCached(target: Uint8Array, position: number): boolean;
  /**
   * Reads a part of the file into the system's memory off this thread, so that a `read` after
   * `done` does not wait for the disk. That one reports what is wrong.
   */
  prefetch(position: number, lengthBytes: number, done: () => void): void;
  /**
   * Writes to the page cache, which blocks briefly: use it for small writes. Visible at once,
   * durable after a sync.
   */
  writeNow(bytes: Uint8Array, position: number): void;
  /**
   * Writes off this thread. `bytes` must not change until `done`. Durable then if the file was
   * opened as `durable`.
   */
  write(bytes: Uint8Array, position: number, done: Done): void;
  /** Runs fdatasync off this thread. It does not cover writes that are still in progress. */
  sync(done: Done): void;
  /** Runs fdatasync on this thread. Only for start-up, tools and shutdown. */
  syncNow(): void;
  truncate(sizeBytes: number): void;
  /**
   * Truncates the file off this thread, piece by piece. Freeing 1 GB at once blocks all writes to
   * the file system for a second.
   */
  shorten(sizeBytes: number, done: Done): void;
  /**
   * Locks this open file with flock(2), exclusive or shared. Returns false when another process
   * holds a conflicting lock.
   */
  tryLock(kind: "exclusive" | "shared"): boolean;
  /** Returns the number of hard links to the file. */
  linkCount(): number;
  /**
   * Returns true if the file is known to be open through another descriptor, as in a program that
   * copies it. Only Linux reports this, and not on network file systems.
   */
  isOpenElsewhere(): boolean;
  close(): void;
}

// The interface to the other members. The real one, `net/peer/`, speaks etcd's rafthttp over
// HTTP/1.1. The simulated one, `test/simulation/sim-network.ts`, loses, delays, duplicates and
// reorders the encoded messages. Delivery is deliberately not guaranteed, because raft does not
// need it.
//
//   raft ─ messages of a turn ─► send ~~~~~~~~~~~~~~► PeerHandlers.message ─► raft.step
//        ─ MsgSnap + database ─► sendSnapshot ~~~~~~► PeerHandlers.snapshot ─► SnapshotSink
//        ─ anything else ──────► ask ~~~~~~~~~~~~~~~► PeerHandlers.request   (GET /members, …)

export interface Network {
  /** Sets the handlers. Must be called once, first: no messages are received or sent before. */
  listen(handlers: PeerHandlers): void;
  /**
   * Adds another member of the cluster. The transport keeps connections to it until it is removed.
   */
  addPeer(id: bigint, urls: readonly string[]): void;
  updatePeer(id: bigint, urls: readonly string[]): void;
  removePeer(id: bigint): void;
  /**
   * Sends each message to `message.to`, in order per peer and kind. Messages are encoded before
   * this returns. Never blocks: if a queue is full, the message is dropped and the peer is reported
   * as unreachable. Messages to unknown members are dropped. A MsgSnap needs `sendSnapshot`.
   */
  send(messages: readonly Message[]): void;
  /** Sends a MsgSnap with the whole database, closes that, and calls `done` once. */
  sendSnapshot(message: Message, database: SnapshotSource, done: (isOk: boolean) => void): void;
  /** Sends a request to a peer URL. `done` is called once, also after a timeout. */
  ask(url: string, request: PeerRequest, done: (response: PeerResponse | Error) => void): void;
  /**
   * Returns the monotonic time since when the connection to a peer has been up, or undefined while
   * it is down.
   */
  activeSinceMs(id: bigint): number | undefined;
  /** Closes all connections. No more messages are received. */
  close(): void;
}

/**
 * What the transport needs from the server: facts about this member, and handlers for incoming
 * traffic.
 */
export interface PeerHandlers {
  readonly memberId: bigint;
  readonly clusterId: bigint;
  /** Our version, as in "3.7.5", and the oldest version of a peer that we support. */
  readonly version: string;
  readonly minClusterVersion: string;
  /** Returns this member's current peer URLs, which are sent to peers that do not know us. */
  peerUrls(): readonly string[];
  isRemoved(id: bigint): boolean;
  /** Receives a message for this member. The receiver owns its bytes. */
  message(message: Message): void;
  /**
   * Called when a snapshot begins to arrive. The database after its MsgSnap is written to the
   * returned sink.
   */
  snapshot(message: Message): SnapshotSink;
  /** Called when a message to this peer was dropped or its connection broke. */
  unreachable(id: bigint): void;
  /**
   * Called when all URLs of this peer refuse connections: its machine is up, but its process has
   * ended.
   */
  refused(id: bigint): void;
  /**
   * Called when a peer reports that this member was removed from the cluster. It must stop for
   * good.
   */
  removed(): void;
  /** Handles a request other than raft traffic. `respond` must be called once. */
  request(request: PeerRequest, respond: (response: PeerResponse) => void): void;
}

/** The database as pinned for this snapshot. Implemented by `BackendSnapshot`. */
export interface SnapshotSource {
  readonly sizeBytes: number;
  /** Fills `target` from `position`. Returns the number of bytes read. */
  read(position: number, target: Uint8Array): number;
  /** Calls `done` when `read` can have this part without waiting for the disk. */
  prefetch(position: number, lengthBytes: number, done: () => void): void;
  /** Releases the snapshot. Must be called even if it was not read completely. */
  close(): void;
}

/** How much a reader of a whole snapshot prefetches at a time: a few milliseconds of a disk. */
export const PREFETCH_BYTES: number = 1 << 20;

/** Receives a database. Exactly one of `end` and `abort` is called at the end. */
export interface SnapshotSink {
  /**
   * Writes the next piece. The caller waits for `done` before it sends another. An error rejects
   * the transfer.
   */
  write(bytes: Uint8Array, done: Done): void;
  /** Called after the last piece. `done` is called when the database is durable and raft has it. */
  end(done: Done): void;
  abort(error: Error): void;
}

export interface PeerRequest {
  readonly method: string;
  /** The path with its query, as in "/members/promote/123". */
  readonly path: string;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: Uint8Array;
  /** Only for outgoing requests. Default: 5 s. */
  readonly timeoutMs?: number;
}

export interface PeerResponse {
  readonly status: number;
  /** Names are in lower case. */
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Uint8Array;
}

// The outside world of one member: everything that a simulation replaces.

export interface World {
  readonly clock: Clock;
  readonly random: Random;
  readonly disk: Disk;
  readonly network: Network;
}

/** Removes a temporary file. One that stays does no harm, and is removed later. */
export function removeQuietly(disk: Pick<Disk, "remove">, path: string): void {
  try {
    disk.remove(path);
  } catch {
    // The disk may fail or be read-only.
  }
}

// Files of a line or two.

const BYTES_MAX = 4096;

/** Writes and syncs a file. The caller syncs the directory. */
export function writeSmall(disk: Disk, path: string, text: string): void {
  const file = disk.open(path, { mode: "create" });
  try {
    file.writeNow(Buffer.from(text), 0);
    file.syncNow();
  } finally {
    file.close();
  }
}

/** Returns the beginning of a file, which is all of it for those that `writeSmall` has written. */
export function readSmall(disk: Disk, path: string): string {
  const file = disk.open(path, { mode: "read" });
  try {
    const bytes = new Uint8Array(Math.min(BYTES_MAX, file.sizeBytes()));
    file.read(bytes, 0);
    return Buffer.from(bytes).toString();
  } finally {
    file.close();
  }
}
