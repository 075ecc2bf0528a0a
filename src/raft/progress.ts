// What a leader knows about one member, and how fast it may send to it.
//
//                  became leader
//                        │          acknowledged
//                        ▼      ┌──────────────────►┌───────────┐
//   snapshot arrived ┌───────┐  │                   │ Replicate │ many messages under way,
//   or failed ┌─────►│ Probe │──┘   rejected, or    │           │ `next` runs ahead
//             │      │       │◄─────unreachable─────└───────────┘
//             │      └───────┘                            │
//             │          │ one message, then wait         │
//             │          │ for a response or a heartbeat   │
//             │          ▼ what is needed was compacted   ▼
//         ┌────────────────────────────────────────────────┐
//         │ Snapshot: nothing is sent                      │
//         └────────────────────────────────────────────────┘
//           leaves also when an acknowledgement shows that the log of the leader reaches it
//
// The member is known to have `match`; the leader sends `next` next; match < next always holds.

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
  /** True when the member has answered since the last check of the quorum. */
  recentActive = false;
  /** How many checks of the quorum in a row have found the member silent. */
  silentChecks = 0;
  /** The leader's ticks since the member has answered last. */
  silentTicks = 0;
  /** True from the start of a snapshot until the member has all entries behind it. */
  isRestoring = false;
  /** Probe: a message with entries is unanswered. Replicate: the window is full. */
  paused = false;
  /** The highest commit index sent to the member; lowered when that message may have been lost. */
  sentCommit = 0;
  /** The highest commit index that a client of the member waits for; 0 means none. */
  awaited = 0;
  isLearner: boolean;

  constructor(id: bigint, next: number, inflights: Inflights, isLearner: boolean) {
    this.id = id;
    this.next = next;
    this.inflights = inflights;
    this.isLearner = isLearner;
  }

  /** Forgets everything, at the beginning of a term. */
  reset(next: number, match: number): void {
    this.match = match;
    this.next = next;
    this.recentActive = false;
    this.silentChecks = 0;
    this.silentTicks = 0;
    this.isRestoring = false;
    this.sentCommit = 0;
    this.awaited = 0;
    this.#enter("probe");
  }

  becomeProbe(): void {
    // A snapshot that arrived covers everything up to its index, so sending goes on behind it.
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
    this.isRestoring = true;
    this.pendingSnapshot = index;
    this.next = index + 1;
    this.sentCommit = index;
  }

  /** Records that the member has answered. */
  heard(): void {
    this.recentActive = true;
    this.silentTicks = 0;
  }

  /** Records at the end of an election timeout whether the member was heard in it. */
  endCheck(): void {
    this.silentChecks = this.recentActive ? 0 : this.silentChecks + 1;
    this.recentActive = false;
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

  /** Reports whether the member would learn a commit index that no earlier message carried. */
  canBumpCommit(commit: number): boolean {
    return commit > this.sentCommit && this.sentCommit < this.next - 1;
  }

  /** Reports whether a client of the member waits for this commit index. */
  get isAwaiting(): boolean {
    return this.awaited > this.sentCommit;
  }

  /** Records that a client of the member waits for the commit index `index`. */
  awaitCommit(index: number): void {
    if (index > this.awaited) this.awaited = index;
  }

  /** Records an append with `count` entries. */
  sent(count: number, bytes: number, commit: number): void {
    if (this.state === "replicate") {
      if (count > 0) {
        this.next += count;
        this.inflights.add(this.next - 1, bytes);
      }
      // With a full window an empty message is a probe: send one, then wait.
      this.paused = this.inflights.isFull();
    } else {
      assert(this.state === "probe", "append sent to a member in state", this.state);
      if (count > 0) this.paused = true;
    }
    this.sentCommit = commit;
  }

  /** Records that the member has everything up to `index`. Returns false if that was known. */
  acknowledge(index: number): boolean {
    if (index <= this.match) return false;
    this.match = index;
    this.next = Math.max(this.next, index + 1);
    this.paused = false;
    return true;
  }

  /**
   * Records that the member rejected what follows `rejected`, and goes back to `hint`, where the
   * logs may match. Returns false for a rejection that is older than what is known.
   */
  retreat(rejected: number, hint: number): boolean {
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

// Appends in flight to one member: a window limited by count and by bytes. The window stores the
// last index of each message; acknowledging an index frees all messages up to it.

/** The ring grows from this size to the limit, so that idle members cost little memory. */
const RING_SLOTS_MIN = 16;

export class Inflights {
  readonly countMax: number;
  /** 0 means no limit. */
  readonly bytesMax: number;
  count = 0;
  bytes = 0;
  #start = 0;
  #indexes: Float64Array;
  #sizes: Float64Array;

  constructor(countMax: number, bytesMax: number) {
    this.countMax = countMax;
    this.bytesMax = bytesMax;
    const slots = Math.min(RING_SLOTS_MIN, countMax);
    this.#indexes = new Float64Array(slots);
    this.#sizes = new Float64Array(slots);
  }

  /**
   * Reports whether the window is full. One message may exceed the byte limit; the next one then
   * waits.
   */
  isFull(): boolean {
    return this.count === this.countMax || (this.bytesMax > 0 && this.bytes >= this.bytesMax);
  }

  add(lastIndex: number, bytes: number): void {
    assert(
      !this.isFull(),
      "append sent through a full window: count, bytes",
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
    const slots = Math.min(this.#indexes.length * 2, this.countMax);
    const indexes = new Float64Array(slots);
    const sizes = new Float64Array(slots);
    for (let at = 0; at < this.count; at++) {
      const slot = (this.#start + at) % this.#indexes.length;
      indexes[at] = this.#indexes[slot]!;
      sizes[at] = this.#sizes[slot]!;
    }
    this.#indexes = indexes;
    this.#sizes = sizes;
    this.#start = 0;
  }
}
