// The main loop, the only place where raft, disk, peers and state meet. One turn takes raft's Ready
// through these steps:
//
//   raft.ready() ─► (leader) send ─► WAL: one write for all that came in ─► (follower) send
//        ▲                               │ meanwhile: apply what is already durable and committed
//        └── advance ◄───────────────────┘
//
// This gives group commit for free: proposals that arrive during a write share the next write, and
// during that one the first group is applied and answered.
//
// In a cluster, messages from peers that arrive during a write need not wait for it:
// acknowledgements that commit the previous group, heartbeats, and forwarded requests. They are
// handled early (`Raft.early`). So a leader stays on a slow disk as long as the others' disks are
// no better. If one of them is, the leader hands over to that member.
//
// Entries that take long to apply wait in a queue (apply-queue.ts) while the turns go on. The loop
// waits for the queue only after a configuration change, because raft counts votes by it, and
// before it records a snapshot from the leader.
//
// Such a snapshot may take minutes to replace the state, but the log continues behind it as soon as
// it is recorded. So the turns go on: this member stores and acknowledges entries, answers the
// leader, and votes. Raft keeps back what is committed until the state is the new one.
//
// Two rules are asserted: a follower's messages leave only after its entries are durable, and an
// entry is applied only if it is durable on this member (etcd #14370 lost an acknowledged write
// without this rule).

import { assert } from "../../base/assert.ts";
import type { Clock, Done } from "../../io/io.ts";
import { payloadBytes } from "../../raft/log.ts";
import type { Raft } from "../../raft/raft.ts";
import { type Entry, EntryType, type HardState, type Ready } from "../../raft/ready.ts";
import type { Wal } from "../../storage/wal/wal.ts";
import type { Snapshot } from "../../wire/generated/messages/raft.ts";
import { fitMemory, type MemberOptions } from "../options.ts";
import { type ApplyHooks, ApplyQueue } from "./apply-queue.ts";

/** Callbacks of the loop; `LoopCallbacks` implements them. */
export interface LoopHooks extends ApplyHooks {
  /** Called before the loop takes a Ready: hands collected reads to raft. */
  begin(): void;
  send(ready: Pick<Ready, "messages">): void;
  /** Lets the log start over behind a snapshot from the leader, whose database was received. */
  recordSnapshot(snapshot: Snapshot, hardState: HardState, done: Done): void;
  /** Replaces the state by that of the recorded snapshot. */
  replaceState(index: number, done: Done): void;
  /** Called when the leader has changed or reads were confirmed. */
  news(ready: Pick<Ready, "softState" | "readStates">): void;
  /** False while log and database must be written in strict order, as during a downgrade. */
  readonly canApplyEarly: boolean;
  /** Called when raft has advanced past the turn's entries: the log may be trimmed. */
  advanced(): void;
  fatal(error: Error): void;
}

/**
 * For this many election timeouts a leader waits for its disk although a follower has stored the
 * same entries. An election on slow disks takes about as long.
 */
const OUTPACED_TIMEOUTS = 2;
/**
 * Maximum size of the entries that are stored while a snapshot replaces the state. Beyond it this
 * member acknowledges no more until it can apply them.
 */
const KEPT_BACK_BYTES_MAX = 256 << 20;

export class Loop {
  readonly #clock: Clock;
  readonly #raft: Raft;
  readonly #wal: Wal;
  readonly #hooks: LoopHooks;
  readonly #electionMs: number;
  readonly #keptBackBytesMax: number;
  readonly #hold: CommitHold;
  readonly #queue: ApplyQueue;
  #current: Ready | undefined;
  /** How many of `#current.committed` were given to the apply queue. */
  #appliedCount = 0;
  #durableIndex: number;
  #handedCommit = 0;
  #isLeader = false;
  /** True if this member is the only voter and leads, so there are no messages to handle early. */
  #isAlone = false;
  #written = true;
  #isBeginning = false;
  /** When a follower was first seen to have stored what this leader is still writing. */
  #outpacedMs = 0;
  /** True while a recorded snapshot replaces the state. */
  #isReplacing = false;
  /** The size of the entries stored since then. */
  #keptBackBytes = 0;
  #scheduled = false;
  #stopped = false;
  #whenIdle: (() => void) | undefined;
  #whenDrained: (() => void) | undefined;

  constructor(parts: {
    clock: Clock;
    raft: Raft;
    wal: Wal;
    hooks: LoopHooks;
    options: Pick<MemberOptions, "electionMs" | "memoryBytes">;
    durableIndex: number;
  }) {
    this.#clock = parts.clock;
    this.#raft = parts.raft;
    this.#wal = parts.wal;
    this.#hooks = parts.hooks;
    this.#electionMs = parts.options.electionMs;
    this.#keptBackBytesMax = fitMemory(parts.options, KEPT_BACK_BYTES_MAX);
    this.#durableIndex = parts.durableIndex;
    this.#hold = new CommitHold({ ...parts, wake: this.wake });
    this.#queue = new ApplyQueue(parts.clock, parts.hooks, this.#onDrained, parts.options);
  }

  /** Schedules a turn: a tick, a message or a proposal may have given raft work. */
  readonly wake = (): void => {
    if (this.#scheduled || this.#stopped) return;
    if (this.#current !== undefined && this.#isAlone) return;
    this.#scheduled = true;
    this.#clock.endOfTurn(this.#turn);
  };

  /** Called on every tick. Most of them give raft nothing to do. */
  ticked(): void {
    if (this.#current !== undefined || this.#raft.hasReady()) this.wake();
  }

  /** The commit index last written to the log. A snapshot record must not be ahead of it. */
  get handedCommit(): number {
    return this.#handedCommit;
  }

  /** Starts no further turn. Calls `done` when the current one has ended. */
  stop(done: () => void): void {
    this.#stopped = true;
    this.#queue.stop(() => {
      this.#whenIdle = done;
      this.#checkIdle();
    });
  }

  /** Tells the caller of `stop` when nothing is going on any more. */
  #checkIdle(): void {
    // A turn that waits for the queue will not continue, so do not wait for it.
    const isIdle = this.#current === undefined || this.#whenDrained !== undefined;
    if (!isIdle || this.#isReplacing) return;
    const done = this.#whenIdle;
    this.#whenIdle = undefined;
    done?.();
  }

  readonly #onDrained = (): void => {
    const next = this.#whenDrained;
    this.#whenDrained = undefined;
    next?.();
    if (this.#current === undefined) this.#hooks.advanced();
  };

  /** True while something that was committed is not in the state yet. */
  get #isBehind(): boolean {
    return this.#queue.isBehind || this.#isReplacing;
  }

  /** Calls `next` when everything handed out is applied, usually at once. */
  #afterApply(next: () => void): void {
    if (this.#isBehind) this.#whenDrained = next;
    else next();
  }

  readonly #turn = (): void => {
    this.#scheduled = false;
    if (this.#stopped) return;
    if (this.#current === undefined) this.#begin();
    else this.#runDuringWrite(this.#current);
  };

  /**
   * Runs during a disk write: applies entries that are committed and durable by now, and sends
   * responses.
   */
  #runDuringWrite(ready: Ready): void {
    if (this.#isLeader && !this.#written) this.#judgeDisk();
    const isInOrder = this.#appliedCount === ready.committed.length;
    const canApply = isInOrder && this.#hooks.canApplyEarly && !this.#queue.isFull;
    this.#hold.begin();
    const early = this.#raft.earlyReady(canApply ? this.#durableIndex : 0);
    if (this.#isLeader) this.#hold.taken(false);
    if (early === undefined) return;
    const { readStates, messages, committed } = early;
    if (readStates.length > 0) this.#hooks.news({ softState: undefined, readStates });
    if (messages.length > 0) this.#hooks.send(early);
    for (let at = 0; at < committed.length; at++) this.#queue.add(committed[at]!);
    this.#queue.flush();
  }

  /** Hands the leadership over if this member's disk hangs and another's does not. */
  #judgeDisk(): void {
    const nowMs = this.#clock.monotonicMs();
    const { writeStartMs } = this.#wal;
    if (nowMs - writeStartMs <= this.#electionMs) return;
    const quicker = this.#raft.fasterVoter;
    if (quicker === 0n) return;
    if (this.#outpacedMs < writeStartMs) this.#outpacedMs = nowMs;
    else if (nowMs - this.#outpacedMs > OUTPACED_TIMEOUTS * this.#electionMs) {
      this.#outpacedMs = nowMs;
      this.#raft.transferLeadership(quicker);
    }
  }

  /** Handles Readies until one has to wait for the disk. */
  #begin(): void {
    this.#hooks.begin();
    while (this.#raft.hasReady() && !this.#stopped) {
      this.#hold.begin();
      const ready = this.#raft.ready();
      this.#current = ready;
      // Read the role once per turn. If it changed during the write, the messages could be sent
      // twice or never.
      this.#isLeader = this.#raft.isLeader;
      this.#isAlone = this.#raft.isOnlyVoterAndLeader;
      this.#appliedCount = 0;
      if (this.#isLeader) this.#hold.taken(ready.entries.length > 0);
      if (ready.hardState !== undefined) this.#handedCommit = ready.hardState.commit;
      if (ready.softState !== undefined || ready.readStates.length > 0) this.#hooks.news(ready);
      if (ready.messages.length > 0 && this.#isLeader) this.#hooks.send(ready);
      // New entries may replace the end of the log; those indexes are not durable until they are
      // written.
      const first = ready.entries[0];
      if (first !== undefined) this.#durableIndex = Math.min(this.#durableIndex, first.index - 1);
      if (this.#isReplacing) this.#keptBackBytes += payloadBytes(ready.entries);
      if (ready.snapshot !== undefined) {
        const { snapshot } = ready;
        this.#written = false;
        this.#afterApply(() => this.#record(ready, snapshot));
        return;
      }
      this.#written = true;
      if (ready.entries.length > 0 || ready.hardState !== undefined) {
        this.#written = false;
        this.#isBeginning = true;
        this.#wal.append(ready.entries, ready.hardState, ready.mustSync, this.#onWritten);
        this.#isBeginning = false;
      }
      this.#applyDurable(ready);
      if (!this.#written || !this.#finish(ready)) return;
    }
    if (this.#stopped) this.#checkIdle();
  }

  readonly #onWritten = (error: Error | null): void => {
    if (error !== null) {
      this.#hooks.fatal(error);
      return;
    }
    const ready = this.#current;
    assert(
      ready !== undefined && !this.#written,
      "the log finished a write that no turn had started",
    );
    const last = ready.entries.at(-1);
    if (last !== undefined) this.#durableIndex = last.index;
    this.#written = true;
    if (this.#isBeginning) return;
    if (this.#finish(ready)) this.#begin();
  };

  /**
   * Lets the log start over behind the snapshot, and appends the entries that follow it. Meanwhile
   * the state begins to be replaced.
   */
  #record(ready: Ready, snapshot: Snapshot): void {
    const { hardState, entries } = ready;
    assert(hardState !== undefined, "a snapshot came without a new commit index");
    const { index } = snapshot.metadata!;
    this.#hooks.recordSnapshot(snapshot, hardState, (error) => {
      if (error !== null) {
        this.#hooks.fatal(error);
        return;
      }
      this.#durableIndex = index;
      if (!this.#stopped) {
        this.#isReplacing = true;
        this.#hooks.replaceState(index, (problem) => this.#onReplaced(index, problem));
      }
      if (entries.length > 0) this.#wal.append(entries, undefined, true, this.#onWritten);
      else this.#onWritten(null);
    });
  }

  #onReplaced(index: number, error: Error | null): void {
    this.#isReplacing = false;
    this.#keptBackBytes = 0;
    if (this.#stopped) {
      this.#checkIdle();
      return;
    }
    if (error !== null) {
      this.#hooks.fatal(error);
      return;
    }
    this.#raft.snapshotApplied(index);
    this.#onDrained();
    this.wake();
  }

  /**
   * Finishes a durable Ready: sends a follower's messages, applies the rest, advances raft. Returns
   * false if it must wait for the apply queue.
   */
  #finish(ready: Ready): boolean {
    // A follower votes and counts by the configuration it has applied, so apply changes first.
    const hasConfChange = ready.committed.some(isConfChange);
    if (hasConfChange) this.#applyDurable(ready);
    const isFull = this.#queue.isFull || this.#keptBackBytes > this.#keptBackBytesMax;
    if ((hasConfChange || isFull) && this.#isBehind && !this.#stopped) {
      this.#whenDrained = () => {
        this.#conclude(ready);
        this.#begin();
      };
      return false;
    }
    this.#conclude(ready);
    return true;
  }

  #conclude(ready: Ready): void {
    if (ready.messages.length > 0 && !this.#isLeader) this.#hooks.send(ready);
    this.#applyDurable(ready);
    assert(
      this.#appliedCount === ready.committed.length,
      "committed entries are not durable on this member: durable up to, last committed",
      this.#durableIndex,
      ready.committed.at(-1)?.index,
    );
    this.#raft.advance(ready);
    this.#current = undefined;
    this.#hooks.advanced();
  }

  /**
   * Applies the committed entries that are durable on this member. A follower's new entries are not
   * durable yet.
   */
  #applyDurable(ready: Ready): void {
    const committed = ready.committed;
    let at = this.#appliedCount;
    if (at === committed.length) return;
    while (at < committed.length && committed[at]!.index <= this.#durableIndex) {
      this.#queue.add(committed[at]!);
      at++;
    }
    if (at === this.#appliedCount) return;
    this.#appliedCount = at;
    this.#queue.flush();
  }
}

function isConfChange(entry: Entry): boolean {
  return entry.type !== EntryType.Normal;
}

// Delays messages that only carry a new commit index. A leader under load sends its next entries a
// moment later, and they carry the commit index anyway. A separate message costs every member a
// turn, a response and a write; with one client, these were a third of all messages. A member whose
// client waits for the index gets it at once (raft/replication.ts). Watchers on the other members
// see a change a few milliseconds later.
//
//   entries ─► entries ─► committed … entries ─► committed … … … … send the commit index
//      └─ ≤ HOLD_MS ─┘       └ sent with them       └── HOLD_MS ──┘

/**
 * Maximum delay of a commit index. Entries that follow each other within this time count as load.
 */
const HOLD_MS = 5;

class CommitHold {
  readonly #clock: Clock;
  readonly #raft: Raft;
  readonly #wake: () => void;
  /** When the last new entries were sent. */
  #lastMs = Number.NEGATIVE_INFINITY;
  /** True if the last entries were sent within HOLD_MS of those before. */
  #isLoad = false;
  #isArmed = false;
  #owedSinceMs: number | undefined;

  constructor(parts: { clock: Clock; raft: Raft; wake: () => void }) {
    this.#clock = parts.clock;
    this.#raft = parts.raft;
    this.#wake = parts.wake;
  }

  /**
   * Called before the loop takes raft's messages: decides whether raft may hold back commit
   * indexes.
   */
  begin(): void {
    this.#raft.defersCommits = this.#isLoad && this.#clock.monotonicMs() - this.#lastMs <= HOLD_MS;
  }

  /**
   * Called after the loop took a leader's messages. `hadEntries` tells whether there were new
   * entries.
   */
  taken(hadEntries: boolean): void {
    if (hadEntries) {
      const nowMs = this.#clock.monotonicMs();
      this.#isLoad = nowMs - this.#lastMs <= HOLD_MS;
      this.#lastMs = nowMs;
    }
    if (!this.#raft.hasUnsentCommit) {
      this.#owedSinceMs = undefined;
      return;
    }
    this.#owedSinceMs ??= this.#clock.monotonicMs();
    if (!this.#isArmed) this.#arm(HOLD_MS);
  }

  #arm(delayMs: number): void {
    this.#isArmed = true;
    this.#clock.after(delayMs, () => {
      this.#isArmed = false;
      if (this.#owedSinceMs === undefined) return;
      const restMs = this.#owedSinceMs + HOLD_MS - this.#clock.monotonicMs();
      if (restMs > 0) {
        this.#arm(Math.ceil(restMs));
        return;
      }
      this.#raft.flushDeferredCommits();
      this.#wake();
    });
  }
}
