// The leader's view of each follower, and replication flow control. The states are the same as in
// etcd-io/raft's tracker package:
//
//   probe      The initial state. The end of the follower's log is unknown, so the leader sends one
//              append and waits for an append or heartbeat response.
//   replicate  Appends are pipelined, up to the in-flight window, and `next` advances
//              optimistically. Entered when an append is acknowledged. A rejection or an
//              unreachable report returns to probe.
//   snapshot   The entries that the follower needs are gone, so appends are paused. Returns
//              to probe when the transfer succeeds or fails, or to replicate when an
//              acknowledgment shows that the follower can catch up from the log.
//
// `match` is the highest index known to be replicated, and `next` is the next index to send.
// Invariant: match < next.

import { assert } from "../base/assert.ts";

export type ProgressState = "probe" | "replicate" | "snapshot";

export class Progress {
  readonly id: bigint;
  readonly inflights: Inflights;
  match = 0;
  next: number;
  state: ProgressState = "probe";
  /** Index of the snapshot that is being sent; 0 means none. */
  pendingSnapshot = 0;
  /** True if the member has responded since the last quorum check. */
  recentActive = false;
  /** Leader ticks since the member's last response. */
  inactiveTicks = 0;
  /** True from the start of a snapshot transfer until the member has caught up with the log. */
  isCatchingUpFromSnapshot = false;
  /**
   * True in probe state while an append with entries awaits its response, and in replicate state
   * while the in-flight window is full.
   */
  paused = false;
  /** The highest commit index sent to the member; lowered when that message may have been lost. */
  sentCommit = 0;
  /**
   * The highest log index that a client of this follower is waiting to see committed, or 0 if no
   * client is waiting.
   */
  awaitedCommit = 0;
  isLearner: boolean;

  constructor(id: bigint, next: number, inflights: Inflights, isLearner: boolean) {
    this.id = id;
    this.next = next;
    this.inflights = inflights;
    this.isLearner = isLearner;
  }

  /** Resets the progress at the start of a term. */
  reset(next: number, match: number): void {
    this.match = match;
    this.next = next;
    this.recentActive = false;
    this.inactiveTicks = 0;
    this.isCatchingUpFromSnapshot = false;
    this.sentCommit = 0;
    this.awaitedCommit = 0;
    this.#enter("probe");
  }

  becomeProbe(): void {
    // After a successful snapshot, resume from the snapshot's index.
    this.next = Math.max(this.match, this.state === "snapshot" ? this.pendingSnapshot : 0) + 1;
    this.#enter("probe");
    this.sentCommit = Math.min(this.sentCommit, this.next - 1);
  }

  becomeReplicate(): void {
    this.next = this.match + 1;
    this.#enter("replicate");
  }

  becomeSnapshot(index: number): void {
    this.#enter("snapshot");
    this.isCatchingUpFromSnapshot = true;
    this.pendingSnapshot = index;
    this.next = index + 1;
    this.sentCommit = index;
  }

  /** Records a response from the member. */
  markActive(): void {
    this.recentActive = true;
    this.inactiveTicks = 0;
  }

  #enter(state: ProgressState): void {
    this.state = state;
    this.paused = false;
    this.pendingSnapshot = 0;
    this.inflights.clear();
  }

  isPaused(): boolean {
    return this.state === "snapshot" || this.paused;
  }

  /**
   * Reports whether sending `commit` could advance the member's commit index. That requires
   * `commit` to be higher than `sentCommit`, and the member to have been sent entries beyond
   * `sentCommit`.
   */
  canBumpCommit(commit: number): boolean {
    return commit > this.sentCommit && this.sentCommit < this.next - 1;
  }

  /** True if a client of this member is waiting for a commit index that has not been sent yet. */
  get isAwaitingCommit(): boolean {
    return this.awaitedCommit > this.sentCommit;
  }

  /** Records that a client of this member is waiting for `index` to commit. */
  recordAwaitedCommit(index: number): void {
    if (index > this.awaitedCommit) this.awaitedCommit = index;
  }

  /** Records an append with `count` entries. */
  recordSent(count: number, bytes: number, commit: number): void {
    if (this.state === "replicate") {
      if (count > 0) {
        this.next += count;
        this.inflights.add(this.next - 1, bytes);
      }
      // Pause while the in-flight window is full. Each heartbeat response lifts the pause for one
      // empty append.
      this.paused = this.inflights.isFull();
    } else {
      assert(this.state === "probe", "append sent to a member in state", this.state);
      if (count > 0) this.paused = true;
    }
    this.sentCommit = commit;
  }

  /**
   * Records that the member's log matches up to `index`. Returns false for a stale acknowledgment.
   */
  acknowledge(index: number): boolean {
    if (index <= this.match) return false;
    this.match = index;
    this.next = Math.max(this.next, index + 1);
    this.paused = false;
    return true;
  }

  /**
   * Lowers `next` after the member rejected the append that follows index `rejected`. `hint` is the
   * highest index at which the logs may match. Returns false for a stale rejection.
   */
  maybeDecrTo(rejected: number, hint: number): boolean {
    if (this.state === "replicate") {
      if (rejected <= this.match) return false;
      this.next = this.match + 1;
    } else {
      if (rejected !== this.next - 1) return false;
      this.next = Math.max(Math.min(rejected, hint + 1), this.match + 1);
      this.paused = false;
    }
    this.sentCommit = Math.min(this.sentCommit, this.next - 1);
    return true;
  }
}

// A sliding window of in-flight appends to one member, limited by message count and by bytes. It
// stores the last index of each message, and acknowledging an index frees all messages up to it.

/**
 * The initial capacity of the ring buffer in `Inflights`. It grows on demand, so idle members use
 * little memory.
 */
const MIN_RING_SLOTS = 16;

export class Inflights {
  readonly maxCount: number;
  /** 0 means no limit. */
  readonly maxBytes: number;
  count = 0;
  bytes = 0;
  #start = 0;
  #indexes: Float64Array;
  #sizes: Float64Array;

  constructor(maxCount: number, maxBytes: number) {
    this.maxCount = maxCount;
    this.maxBytes = maxBytes;
    const slots = Math.min(MIN_RING_SLOTS, maxCount);
    this.#indexes = new Float64Array(slots);
    this.#sizes = new Float64Array(slots);
  }

  /** Reports whether the window is full. The byte limit is soft: the last message may exceed it. */
  isFull(): boolean {
    return this.count === this.maxCount || (this.maxBytes > 0 && this.bytes >= this.maxBytes);
  }

  add(lastIndex: number, bytes: number): void {
    assert(
      !this.isFull(),
      "append sent while the in-flight window is full (count, bytes)",
      this.count,
      this.bytes,
    );
    if (this.count === this.#indexes.length) this.#grow();
    const slot = (this.#start + this.count) % this.#indexes.length;
    this.#indexes[slot] = lastIndex;
    this.#sizes[slot] = bytes;
    this.count++;
    this.bytes += bytes;
  }

  freeUpTo(index: number): void {
    while (this.count > 0 && this.#indexes[this.#start]! <= index) {
      this.bytes -= this.#sizes[this.#start]!;
      this.count--;
      this.#start = (this.#start + 1) % this.#indexes.length;
    }
  }

  clear(): void {
    this.count = 0;
    this.bytes = 0;
    this.#start = 0;
  }

  #grow(): void {
    const slots = Math.min(this.#indexes.length * 2, this.maxCount);
    const indexes = new Float64Array(slots);
    const sizes = new Float64Array(slots);
    for (let i = 0; i < this.count; i++) {
      const slot = (this.#start + i) % this.#indexes.length;
      indexes[i] = this.#indexes[slot]!;
      sizes[i] = this.#sizes[slot]!;
    }
    this.#indexes = indexes;
    this.#sizes = sizes;
    this.#start = 0;
  }
}
