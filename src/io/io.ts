import type { Message } from "../wire/generated/messages/raft.ts";
import type { JobQueues } from "./job-queue.ts";
import type { PeerError } from "./peer-error.ts";

// The four interfaces to the outside world: `Clock`, `Random`, `Disk` and `Network`. All
// nondeterminism (time, randomness, files, peers) goes through them, so a whole cluster can be
// simulated in one process from one seed. `raft/`, `state/` and `storage/bolt/` are pure: they use
// neither the outside world nor these interfaces.
//
// Asynchronous operations take callbacks rather than returning promises. This saves a microtask on
// the hot path and lets the simulator choose the order of completions.

export interface Clock {
  /** Returns fractional milliseconds since an arbitrary origin. Never decreases. */
  monotonicMs(): number;
  /** Returns milliseconds since the Unix epoch. May jump. */
  wallMs(): number;
  after(delayMs: number, task: () => void): Timer;
  /** Runs `task` once, after the event loop has handled pending I/O. */
  setImmediate(task: () => void): void;
  /**
   * The queues that run long jobs a few milliseconds at a time, so that they do not block the event
   * loop. All users of a clock share the same queues.
   */
  readonly jobs: JobQueues;
}

export interface Timer {
  cancel(): void;
  /** Allows the process to exit while the timer is pending. */
  unref?(): void;
}

/**
 * Resolves after `delayMs`. For `async` code, such as the client and the command lines. A member's
 * background work uses `sleep` from task.ts instead, which can be canceled.
 */
export function delay(clock: Pick<Clock, "after">, delayMs: number): Promise<void> {
  return new Promise((resolve) => void clock.after(delayMs, resolve));
}

export interface Random {
  /** Returns a uniform integer in [0, bound), bound ≤ 2^48. */
  below(bound: number): number;
  bytes(length: number): Uint8Array;
  /**
   * Returns an independent generator, so that one component's use of an extra random number does
   * not shift the sequences of other components.
   */
  fork(label: string): Random;
}

/**
 * Completion callback, called once; `null` means success. A failed sync must be treated as fatal.
 */
export type Done = (error: Error | null) => void;

export interface OpenOptions {
  /**
   * "read" and "write" require an existing file; "create" fails if the file exists. All modes allow
   * reading.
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
   * Returns the available bytes on the file system that contains `path`, which must exist. With
   * `usesRootReserve`, they include the blocks that are reserved for root if this process is root.
   * It is an estimate, because a write can also fail for a user's quota or for lack of metadata.
   */
  freeBytes(path: string, usesRootReserve?: boolean): number;
  /** Like `freeBytes`, for the number of files that can be created. Infinity without a limit. */
  freeInodes(path: string): number;
  /**
   * Identifies the pool from which `directory` takes its free space, or returns undefined if that
   * is unknown. Writes to one pool do not reduce the free space of another.
   */
  spacePool(directory: string): string | undefined;
  /** Returns the names in the directory, sorted. */
  list(directory: string): string[];
  /** Creates a directory and all missing parents, each with mode 0700. */
  makeDirectory(path: string): void;
  rename(from: string, to: string): void;
  /**
   * Removes a file or directory tree, if it exists. A large file's space is freed in the
   * background, so the caller does not block on the disk.
   */
  remove(path: string): void;
  /**
   * Makes creations, renames and removals in `directory` durable. Synchronous unless `done` is
   * given.
   */
  syncDirectory(directory: string, done?: Done): void;
}

export interface File {
  readonly path: string;
  sizeBytes(): number;
  /**
   * Fills `target` from `position`. Returns the number of bytes read, which is short only at EOF.
   */
  read(target: Uint8Array, position: number): number;
  /**
   * Fills `target[start, end)` from `position` without blocking on the disk. Returns false if the
   * range is not fully in the page cache or extends past EOF.
   */
  readCached(target: Uint8Array, position: number, start?: number, end?: number): boolean;
  /**
   * Loads a range into the page cache in the thread pool, so that a `read` after `done` does not
   * block. Errors are ignored here and surface in that `read`.
   */
  prefetch(position: number, lengthBytes: number, done: () => void): void;
  /**
   * Writes synchronously to the page cache. Use it only for small writes. The data is visible
   * immediately and durable after a sync.
   */
  writeBlocking(bytes: Uint8Array, position: number): void;
  /**
   * Writes in the thread pool. `bytes` must not change until `done`. If the file was opened as
   * `durable`, the data is durable when `done` is called.
   */
  write(bytes: Uint8Array, position: number, done: Done): void;
  /** Runs fdatasync in the thread pool. It does not cover writes that are still in flight. */
  sync(done: Done): void;
  /** Runs fdatasync synchronously. Only for startup, shutdown and offline tools. */
  syncBlocking(): void;
  truncate(sizeBytes: number): void;
  /**
   * Extends the file to at least `sizeBytes` and allocates its blocks with fallocate(2), so that
   * writes within that size succeed on a full disk. Without fallocate, it only extends the file.
   * @throws an I/O error, after which some of the blocks may be allocated
   */
  allocate(sizeBytes: number): void;
  /**
   * Allocates the blocks of a range without changing the file's size, even beyond its end, where
   * they stay until the file is truncated. Returns false if the disk lacks the space, in which case
   * some of them may be allocated. Does nothing if the file system cannot allocate in advance.
   */
  reserve(position: number, lengthBytes: number): boolean;
  /** Returns the disk space that the file takes, which excludes its holes. */
  allocatedBytes(): number;
  /**
   * Truncates the file in small steps in the thread pool, because freeing 1 GB in one call blocks
   * all writes to the file system for a second.
   */
  truncateGradually(sizeBytes: number, done: Done): void;
  /**
   * Locks this open file with flock(2), exclusive or shared. Returns false when another process
   * holds a conflicting lock. On NFS, an exclusive lock on a regular file needs write access.
   */
  tryLock(kind: "exclusive" | "shared"): boolean;
  /**
   * Returns true only if the file provably has no other name and is not open through another
   * descriptor, so that overwriting it destroys nothing else. Only local file systems can prove it.
   */
  isExclusive(): boolean;
  /** Returns false if `path` is known to lead to another file, or to none. Never throws. */
  isAt(path: string): boolean;
  /** Returns true if the file system reports that the file has no name left. Never throws. */
  isUnlinked(): boolean;
  /**
   * Returns true if the file is known to be open through another descriptor, for example in `cp`.
   * Only Linux reports this, and not on network file systems.
   */
  isOpenElsewhere(): boolean;
  /**
   * Reserves a worker thread that can read this file, for one bulk job (storage/bulk.ts). Without
   * one, the job runs inline. The session must be closed before the file. Urgent jobs do not share
   * their worker with the others.
   */
  openWorkerSession?(isUrgent?: boolean): WorkerSession | undefined;
  close(): void;
}

export interface WorkerSession {
  /**
   * Calls `done` exactly once, when the worker has stopped reading: with its reply, or with an
   * Error if it could not start or has crashed.
   */
  request(request: unknown, done: (reply: unknown) => void): void;
  /** No request may be in flight. */
  close(): void;
}

// The peer transport. The production implementation, `net/peer/`, speaks etcd's rafthttp over
// HTTP/1.1. The simulated network, `test/simulation/sim-network.ts`, drops, delays, duplicates and
// reorders the encoded messages. Delivery is best effort, because raft tolerates message loss.
//
// Below, `~~►` crosses the network from the sender (left) to the receiver (right):
//
//   raft ─ Ready messages ─────► send ~~~~~~~~~~~~~~► PeerHandlers.onMessage ─► raft.step
//        ─ MsgSnap + database ─► sendSnapshot ~~~~~~► PeerHandlers.onSnapshot ─► SnapshotSink
//        ─ anything else ──────► request ~~~~~~~~~~~► PeerHandlers.onRequest (GET /members, …)

export interface Network {
  /** Sets the handlers. Must be called exactly once, before any method other than `request`. */
  listen(handlers: PeerHandlers): void;
  /**
   * Adds another member of the cluster. The transport keeps connections to it until it is removed.
   */
  addPeer(id: bigint, urls: readonly string[]): void;
  updatePeer(id: bigint, urls: readonly string[]): void;
  removePeer(id: bigint): void;
  /**
   * Sends each message to `message.to`. Messages of the same kind to the same peer stay in order.
   * Messages are encoded before this returns. Never blocks: if a queue is full, the message is
   * dropped and the peer is reported as unreachable. Messages to unknown members are dropped. A
   * MsgSnap needs `sendSnapshot`.
   */
  send(messages: readonly Message[]): void;
  /** Sends a MsgSnap followed by the database. Closes `database` and calls `done` exactly once. */
  sendSnapshot(message: Message, database: SnapshotSource, done: (isOk: boolean) => void): void;
  /** Sends a request to a peer URL. `done` is called exactly once, even after a timeout. */
  request(
    url: string,
    request: PeerRequest,
    done: (response: PeerResponse | PeerError) => void,
  ): void;
  /** Returns the monotonic time at which the peer became reachable, or undefined if it is not. */
  activeSinceMs(id: bigint): number | undefined;
  /** Closes all connections. No more messages are received. */
  close(): void;
}

/** The transport as used by a member that has no ID yet. */
export interface RequestNetwork extends Pick<Network, "request"> {
  /** Passes requests to `handle` and rejects raft traffic, until `Network.listen` is called. */
  serveRequests(handle: PeerHandlers["onRequest"]): void;
}

/**
 * What the transport needs from the server: this member's identity and handlers for incoming
 * traffic.
 */
export interface PeerHandlers {
  readonly memberId: bigint;
  readonly clusterId: bigint;
  /** This member's version, such as "3.7.5", and the oldest peer version that it supports. */
  readonly version: string;
  readonly minClusterVersion: string;
  /** Returns this member's current peer URLs, which are sent to peers that do not know us. */
  peerUrls(): readonly string[];
  isRemoved(id: bigint): boolean;
  /** Called with a compatible peer's version, such as "3.5.1", whenever it sends a request. */
  onPeerVersion?(id: bigint, version: string): void;
  /** Receives a message for this member. The receiver owns its bytes. */
  onMessage(message: Message): void;
  /**
   * Called when a snapshot begins to arrive. The transport writes the database, which follows the
   * MsgSnap, to the returned sink.
   */
  onSnapshot(message: Message): SnapshotSink;
  /** Called when a message to this peer was dropped or its connection broke. */
  onUnreachable(id: bigint): void;
  /**
   * Called when connecting fails with ECONNREFUSED on all of the peer's URLs, which means that its
   * host is up but its process has exited.
   */
  onRefused(id: bigint): void;
  /**
   * Called when a peer reports that this member was removed. The member must shut down permanently.
   */
  onRemoved(): void;
  /** Handles a request other than raft traffic. `respond` must be called once. */
  onRequest(request: PeerRequest, respond: (response: PeerResponse) => void): void;
}

/** A point-in-time view of the database, for one transfer. Implemented by `BackendSnapshot`. */
export interface SnapshotSource {
  readonly sizeBytes: number;
  /** Fills `target` from `position`. Returns the number of bytes read. */
  read(position: number, target: Uint8Array): number;
  /** Calls `done` when `read` can return this range without blocking on the disk. */
  prefetch(position: number, lengthBytes: number, done: () => void): void;
  /** Releases the snapshot. Must be called even if it was not read completely. */
  close(): void;
}

/** Receives a database. Exactly one of `end` and `abort` is called at the end. */
export interface SnapshotSink {
  /**
   * Writes the next chunk. The caller waits for `done` before the next write, and then reuses
   * `bytes`. An error fails the transfer.
   */
  write(bytes: Uint8Array, done: Done): void;
  /** Completes the transfer. Calls `done` once the database is durable and handed to raft. */
  end(done: Done): void;
  abort(error: Error): void;
}

export interface PeerRequest {
  readonly method: string;
  /** The path with its query, as in "/members/promote/123". */
  readonly path: string;
  readonly headers?: Readonly<Record<string, string>>;
  readonly body?: Uint8Array | undefined;
  /** Only for outgoing requests. Default: 5 s. */
  readonly timeoutMs?: number;
  /** Only for outgoing requests. Allows a response body of more than 1 MiB. */
  readonly maxResponseBytes?: number | undefined;
  /** Only for outgoing requests. If true, the request opens a connection of its own. */
  readonly bypassesPool?: boolean;
  /** Only for outgoing requests. If true, it may be sent twice. Default: true for a GET. */
  readonly isIdempotent?: boolean;
  /**
   * Only for outgoing requests. If true, the request briefly waits for other periodic requests, so
   * that they all share one connection.
   */
  readonly isPeriodic?: boolean;
}

export interface PeerResponse {
  readonly status: number;
  /** Names are in lower case. */
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Uint8Array;
}

// A member's external dependencies: everything that the simulator replaces.

export interface Io {
  readonly clock: Clock;
  readonly random: Random;
  readonly disk: Disk;
  readonly network: Network;
}

/**
 * Removes a temporary file, ignoring errors. A leftover file is harmless and is cleaned up later.
 */
export function removeQuietly(disk: Pick<Disk, "remove">, path: string): void {
  try {
    disk.remove(path);
  } catch {
    // The disk may fail or be read-only.
  }
}

/** @throws an I/O error */
export function fileSizeBytes(disk: Disk, path: string): number {
  const file = disk.open(path, { mode: "read" });
  try {
    return file.sizeBytes();
  } finally {
    file.close();
  }
}
