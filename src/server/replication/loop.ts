// The Raft Ready loop, the only place where Raft, the WAL, the peers and the state machine meet.
// Each Ready cycle runs these steps. A leader sends its messages before the WAL write, and a
// follower sends them after it:
//
//   raft.ready() ─► (leader) send ─► WAL: one write for all new entries ─► (follower) send
//        ▲                               │ meanwhile: apply durable, committed entries
//        └── advance ◄───────────────────┘
//
// This yields group commit: proposals that arrive during a write share the next write, and the
// entries of the previous write are applied and acknowledged while the next is in progress.
//
// Some peer messages need not wait for the write in progress: acknowledgments that commit
// previously written entries, heartbeats and forwarded requests. They are handled during the write
// (`Raft.earlyReady`). Heartbeats and their responses stop once the write has taken a whole tick
// (`Raft.isWriteOverdue`), so that a member with a hung disk counts as failed.
//
// Entries that are slow to apply wait in a queue (apply-queue.ts) while the loop continues. The
// loop waits for that queue to drain in three cases: when the queue is full, after a conf change
// (because Raft counts votes by the applied configuration), and before it records a snapshot from
// the leader in the WAL.
//
// Installing the leader's snapshot can take minutes, but later entries can be appended to the WAL
// as soon as the snapshot is recorded there. During the installation, this member still votes,
// responds to heartbeats, and stores and acknowledges entries. Raft withholds committed entries
// from the state machine until the installation is complete, and stops acknowledging entries
// if too many are waiting (`maxUnappliedBytes`).
//
// Two invariants hold: a follower sends its messages only after its entries are durable, and an
// entry is applied only once it is durable on this member. etcd lost an acknowledged write because
// it did not enforce the second invariant (etcd #14370).

import { assert } from "../../base/assert.ts";
import type { Clock, Done, Timer } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import { type Entry, EntryType, type HardState, type Ready } from "../../raft/ready.ts";
import type { Wal } from "../../storage/wal/wal.ts";
import { MessageType, type Snapshot } from "../../wire/generated/messages/raft.ts";
import type { MemberOptions } from "../options.ts";
import { type ApplyHooks, ApplyQueue } from "./apply-queue.ts";

/** Callbacks of the loop, implemented in member/loop-callbacks.ts. */
export interface LoopHooks extends ApplyHooks {
  /** Called before the loop takes a Ready, to submit the batched reads to Raft. */
  beforeReady(): void;
  send(ready: Pick<Ready, "messages">): void;
  /**
   * Resets the WAL to start at the index of the leader's snapshot. Called once the snapshot's
   * database file has been received.
   */
  recordSnapshot(snapshot: Snapshot, hardState: HardState, done: Done): void;
  /**
   * Replaces the state machine with the recorded snapshot. A shutdown cancels it without `done`.
   */
  replaceState(index: number, done: Done): void;
  /** Called when the leader has changed or reads were confirmed. */
  onRaftUpdate(ready: Pick<Ready, "softState" | "readStates">): void;
  /**
   * Whether entries that commit during a WAL write may be applied before that write completes.
   * False while the WAL and the database must be written in strict order, as during a downgrade.
   */
  readonly canApplyEarly: boolean;
  /**
   * Called when Raft has advanced past a Ready, so that the log can be truncated. `submittedCommit`
   * is the commit index last passed to the WAL.
   */
  advanced(submittedCommit: number): void;
  fatal(error: Error): void;
}

export class Loop {
  readonly #clock: Clock;
  readonly #raft: Raft;
  readonly #wal: Wal;
  readonly #hooks: LoopHooks;
  readonly #commitDeferral: CommitDeferral;
  readonly #queue: ApplyQueue;
  #currentReady: Ready | undefined;
  /** The number of entries in `#currentReady.committed` that were passed to the apply queue. */
  #enqueuedCount = 0;
  #durableIndex: number;
  #submittedCommit = 0;
  #isLeader = false;
  /**
   * True if this member is the leader and the only voter, so no peer messages need handling during
   * a WAL write.
   */
  #isOnlyVoter = false;
  /** False while the current Ready is waiting to be written to the WAL. */
  #isWritten = true;
  /** The number of ticks for which the current Ready has waited for the disk. */
  #ticksInWrite = 0;
  /** True during the call to `wal.append`, which may invoke its callback synchronously. */
  #isInAppend = false;
  /** True while a recorded snapshot is being installed. */
  #isInstallingSnapshot = false;
  #isScheduled = false;
  #isStopped = false;
  #onStopped: (() => void) | undefined;
  /** The rest of a Ready cycle that is waiting for the apply queue or a snapshot installation. */
  #pausedCycle: (() => void) | undefined;

  constructor(deps: {
    clock: Clock;
    raft: Raft;
    wal: Wal;
    hooks: LoopHooks;
    options: Pick<MemberOptions, "memoryBytes">;
    durableIndex: number;
  }) {
    this.#clock = deps.clock;
    this.#raft = deps.raft;
    this.#wal = deps.wal;
    this.#hooks = deps.hooks;
    this.#durableIndex = deps.durableIndex;
    this.#commitDeferral = new CommitDeferral({ ...deps, wake: this.wake });
    this.#queue = new ApplyQueue(deps.clock, deps.hooks, this.#onDrained, deps.options);
  }

  /**
   * Schedules a Ready cycle, after a tick, a message or a proposal that may have given Raft work.
   */
  readonly wake = (): void => {
    if (this.#isScheduled || this.#isStopped) return;
    if (this.#currentReady !== undefined && this.#isOnlyVoter) return;
    this.#isScheduled = true;
    this.#clock.setImmediate(this.#run);
  };

  /** Called on every tick. Most ticks produce no Ready. */
  onTick(): void {
    const isWriting = !this.#isWritten && this.#pausedCycle === undefined;
    // The first tick may come right after the write began.
    if (isWriting && ++this.#ticksInWrite > 1) this.#raft.isWriteOverdue = true;
    if (this.#currentReady !== undefined || this.#raft.hasReady()) this.wake();
  }

  /** Stops the loop. Calls `done` when the current Ready cycle has ended. */
  stop(done: () => void): void {
    this.#isStopped = true;
    this.#queue.stop(() => {
      this.#onStopped = done;
      this.#checkIdle();
    });
  }

  /** Calls the callback that was passed to `stop`, if no work is in progress. */
  #checkIdle(): void {
    // A cycle that is waiting for the stopped apply queue will never resume, so it counts as idle.
    const isIdle = this.#currentReady === undefined || this.#pausedCycle !== undefined;
    if (!isIdle) return;
    this.#commitDeferral.stop();
    const done = this.#onStopped;
    this.#onStopped = undefined;
    done?.();
  }

  readonly #onDrained = (): void => {
    const next = this.#pausedCycle;
    this.#pausedCycle = undefined;
    next?.();
    if (this.#currentReady === undefined) this.#hooks.advanced(this.#submittedCommit);
  };

  /** True while committed entries or a snapshot have yet to be applied. */
  get #isBehind(): boolean {
    return this.#queue.isBehind || this.#isInstallingSnapshot;
  }

  /** Calls `next` when all committed entries have been applied, which is usually immediately. */
  #afterApply(next: () => void): void {
    assert(this.#pausedCycle === undefined, "two Ready cycles are paused");
    if (this.#isBehind) this.#pausedCycle = next;
    else next();
  }

  readonly #run = (): void => {
    this.#isScheduled = false;
    if (this.#isStopped) return;
    if (this.#currentReady === undefined) this.#processReadys();
    else this.#runDuringWrite(this.#currentReady);
  };

  /**
   * Runs during a disk write: applies entries that are committed and durable by now, and sends
   * responses.
   */
  #runDuringWrite(ready: Ready): void {
    const isAllEnqueued = this.#enqueuedCount === ready.committed.length;
    const canApply = isAllEnqueued && this.#hooks.canApplyEarly && !this.#queue.isFull;
    this.#commitDeferral.updateDeferral();
    // A durable index of 0 makes Raft return no committed entries.
    const early = this.#raft.earlyReady(canApply ? this.#durableIndex : 0);
    if (this.#isLeader) this.#commitDeferral.onMessagesTaken(/* hadEntries */ false);
    if (early === undefined) return;
    const { readStates, messages, committed } = early;
    if (readStates.length > 0) this.#hooks.onRaftUpdate({ softState: undefined, readStates });
    if (messages.length > 0) this.#send(early);
    for (let at = 0; at < committed.length; at++) this.#apply(committed[at]!);
    this.#queue.flush();
  }

  /** Processes Readys until one has to wait for the disk. */
  #processReadys(): void {
    assert(this.#currentReady === undefined, "a Ready was taken before the last one was finished");
    this.#hooks.beforeReady();
    while (this.#raft.hasReady() && !this.#isStopped) {
      this.#commitDeferral.updateDeferral();
      const ready = this.#raft.ready();
      this.#currentReady = ready;
      // Read the role once per cycle, because it decides whether messages are sent before or after
      // the write. If the role were read again after the write, a role change could cause the
      // messages to be sent twice or not at all.
      this.#isLeader = this.#raft.isLeader;
      this.#isOnlyVoter = this.#raft.isOnlyVoterAndLeader;
      this.#enqueuedCount = 0;
      this.#ticksInWrite = 0;
      if (this.#isLeader) this.#commitDeferral.onMessagesTaken(ready.entries.length > 0);
      if (ready.hardState !== undefined) this.#submittedCommit = ready.hardState.commit;
      if (ready.softState !== undefined || ready.readStates.length > 0)
        this.#hooks.onRaftUpdate(ready);
      // New entries may replace the end of the log; those indexes are not durable until they are
      // written.
      const first = ready.entries[0];
      if (first !== undefined) this.#durableIndex = Math.min(this.#durableIndex, first.index - 1);
      this.#isWritten = false;
      if (ready.messages.length > 0 && this.#isLeader) this.#send(ready);
      if (ready.snapshot !== undefined) {
        const { snapshot } = ready;
        this.#afterApply(() => this.#recordSnapshot(ready, snapshot));
        return;
      }
      if (ready.entries.length === 0 && ready.hardState === undefined) this.#isWritten = true;
      else {
        this.#isInAppend = true;
        this.#wal.append(ready.entries, ready.hardState, ready.mustSync, this.#onWritten);
        this.#isInAppend = false;
      }
      this.#applyDurable(ready);
      if (!this.#isWritten || !this.#finish(ready)) return;
    }
    if (this.#isStopped) this.#checkIdle();
  }

  readonly #onWritten = (error: Error | null): void => {
    if (error !== null) {
      this.#hooks.fatal(error);
      return;
    }
    const ready = this.#currentReady;
    assert(
      ready !== undefined && !this.#isWritten,
      "the WAL completed a write that the loop did not start",
    );
    const last = ready.entries.at(-1);
    if (last !== undefined) this.#durableIndex = last.index;
    this.#isWritten = true;
    this.#raft.isWriteOverdue = false;
    if (this.#isInAppend) return;
    if (this.#finish(ready)) this.#processReadys();
  };

  /**
   * Resets the WAL to the snapshot, starts installing the snapshot, and concurrently appends the
   * entries that follow it.
   */
  #recordSnapshot(ready: Ready, snapshot: Snapshot): void {
    const { hardState, entries } = ready;
    assert(hardState !== undefined, "a snapshot came without a new commit index");
    const { index } = snapshot.metadata!;
    // The commit index may include the entries, and must not reach the WAL before they do.
    this.#hooks.recordSnapshot(snapshot, { ...hardState, commit: index }, (error) => {
      if (error !== null) {
        this.#hooks.fatal(error);
        return;
      }
      this.#durableIndex = index;
      if (!this.#isStopped) {
        this.#isInstallingSnapshot = true;
        this.#hooks.replaceState(index, (replaceError) =>
          this.#onSnapshotInstalled(index, replaceError),
        );
      }
      if (entries.length > 0)
        this.#wal.append(entries, hardState, /* mustSync */ true, this.#onWritten);
      else this.#onWritten(null);
    });
  }

  #onSnapshotInstalled(index: number, error: Error | null): void {
    this.#isInstallingSnapshot = false;
    if (this.#isStopped) return;
    if (error !== null) {
      this.#hooks.fatal(error);
      return;
    }
    this.#raft.snapshotApplied(index);
    this.#onDrained();
    this.wake();
  }

  /**
   * Finishes a durable Ready: sends a follower's messages, applies the remaining entries and
   * advances Raft. Returns false if it must wait for the apply queue.
   */
  #finish(ready: Ready): boolean {
    // Apply conf changes first, because elections use the applied configuration.
    const hasConfChange = ready.committed.some(isConfChange);
    if (hasConfChange) this.#applyDurable(ready);
    if ((hasConfChange || this.#queue.isFull) && this.#isBehind && !this.#isStopped) {
      this.#pausedCycle = () => {
        this.#advance(ready);
        this.#processReadys();
      };
      return false;
    }
    this.#advance(ready);
    return true;
  }

  #advance(ready: Ready): void {
    assert(this.#isWritten, "Raft advanced past a Ready that is not in the WAL");
    if (ready.messages.length > 0 && !this.#isLeader) this.#send(ready);
    this.#applyDurable(ready);
    assert(
      this.#enqueuedCount === ready.committed.length,
      "committed entries are not durable on this member (durable index, last committed index)",
      this.#durableIndex,
      ready.committed.at(-1)?.index,
    );
    this.#raft.advance(ready);
    this.#currentReady = undefined;
    this.#hooks.advanced(this.#submittedCommit);
  }

  /**
   * Applies the committed entries that are durable on this member. A follower's new entries are not
   * durable yet.
   */
  #applyDurable(ready: Ready): void {
    const committed = ready.committed;
    let at = this.#enqueuedCount;
    if (at === committed.length) return;
    while (at < committed.length && committed[at]!.index <= this.#durableIndex) {
      this.#apply(committed[at]!);
      at++;
    }
    if (at === this.#enqueuedCount) return;
    this.#enqueuedCount = at;
    this.#queue.flush();
  }

  #apply(entry: Entry): void {
    const { index } = entry;
    const durable = this.#durableIndex;
    assert(
      index <= durable,
      "applying an entry that is not durable (index, durable)",
      index,
      durable,
    );
    assert(!this.#isInstallingSnapshot, "applying an entry during a snapshot installation", index);
    this.#queue.add(entry);
  }

  #send(ready: Pick<Ready, "messages">): void {
    const durable = this.#durableIndex;
    for (const { type, reject, term, index } of ready.messages) {
      if (reject) continue;
      // The entries that were acknowledged in an earlier term may have been replaced since.
      if (type === MessageType.MsgAppResp && term === this.#raft.term) {
        assert(
          index <= durable,
          "acknowledged entry is not durable (index, durable)",
          index,
          durable,
        );
      } else if (type === MessageType.MsgVoteResp) {
        assert(this.#isWritten, "granted vote is not durable (term)", term);
      }
    }
    this.#hooks.send(ready);
  }
}

function isConfChange(entry: Entry): boolean {
  return entry.type !== EntryType.Normal;
}

// Defers messages that only carry a new commit index, so that the index can be piggybacked on the
// next entries, which a leader under load sends a moment later. A separate message costs the leader
// a write, and each follower a Ready cycle. A follower that needs the index to respond to a client
// still gets it immediately (raft/replication.ts). The cost is that watchers on other members see a
// change a millisecond later.
//
// The leader defers only while it sends batches of entries at most 1 ms apart. If no entries follow
// within 1 ms of a commit, it sends the commit index in a separate message.

/**
 * Maximum time for which a new commit index is deferred. The leader also counts as under load if
 * its batches of entries are no further apart than this. With 5 ms, the 250 writes per second of a
 * large Kubernetes cluster counted as load, and its watchers waited longer than on etcd.
 */
const MAX_COMMIT_DELAY_MS = 1;

class CommitDeferral {
  readonly #clock: Clock;
  readonly #raft: Raft;
  readonly #wake: () => void;
  /** When the last new entries were sent. */
  #lastEntriesSentMs = Number.NEGATIVE_INFINITY;
  /** True if the last two batches of entries were at most MAX_COMMIT_DELAY_MS apart. */
  #isUnderLoad = false;
  #timer: Timer | undefined;
  #deferredSinceMs: number | undefined;

  constructor(deps: { clock: Clock; raft: Raft; wake: () => void }) {
    this.#clock = deps.clock;
    this.#raft = deps.raft;
    this.#wake = deps.wake;
  }

  /**
   * Decides whether Raft may defer commit indexes. Called before the loop takes Raft's outgoing
   * messages.
   */
  updateDeferral(): void {
    this.#raft.defersCommitUpdates =
      this.#isUnderLoad &&
      this.#clock.monotonicMs() - this.#lastEntriesSentMs <= MAX_COMMIT_DELAY_MS;
  }

  /** Called after the loop has taken a leader's messages. */
  onMessagesTaken(hadEntries: boolean): void {
    if (hadEntries) {
      const nowMs = this.#clock.monotonicMs();
      this.#isUnderLoad = nowMs - this.#lastEntriesSentMs <= MAX_COMMIT_DELAY_MS;
      this.#lastEntriesSentMs = nowMs;
    }
    if (!this.#raft.hasUnsentCommit) {
      this.#deferredSinceMs = undefined;
      return;
    }
    this.#deferredSinceMs ??= this.#clock.monotonicMs();
    if (this.#timer === undefined) this.#arm(MAX_COMMIT_DELAY_MS);
  }

  stop(): void {
    this.#timer?.cancel();
  }

  #arm(delayMs: number): void {
    this.#timer = this.#clock.after(delayMs, () => {
      this.#timer = undefined;
      if (this.#deferredSinceMs === undefined) return;
      const remainingMs = this.#deferredSinceMs + MAX_COMMIT_DELAY_MS - this.#clock.monotonicMs();
      if (remainingMs > 0) {
        this.#arm(Math.ceil(remainingMs));
        return;
      }
      this.#raft.flushCommitUpdates();
      this.#wake();
    });
  }
}
