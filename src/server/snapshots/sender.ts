// Sends the database to a follower that needs entries which have been compacted from the log. Raft
// only signals that a snapshot is needed. We send the current applied state: the database as of one
// backend commit, with the index, term and configuration of exactly that commit. The commit is
// pinned (its pages are not reused) for the duration of the transfer. The WAL keeps the entries
// that the follower will need afterward (wal-catch-up.ts).
//
// A quarantined member (one whose data was found to be corrupted) requests the same transfer
// outside of Raft, to repair its database (repair/in-quarantine.ts).
//
// A member that may have diverged sends no snapshot, because the recipient would inherit its data.
//
// A database is verified before it is installed. Quorate does that when it receives one, but etcd
// does not, so the sender verifies it first unless it knows that the recipient runs Quorate. It
// also does so after a failed transfer, because it must find out if its own file was the cause.
//
//   MsgSnap ─► check the source ─► openSnapshot ─► network.sendSnapshot ─► raft.reportSnapshot

import { assert } from "../../base/assert.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import type { Network, SnapshotSource } from "../../io/io.ts";
import { attempt, Condition, race, type Task, type TaskScope, waitFor } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import { idText } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import type { Backend } from "../../storage/backend.ts";
import type { BackendSnapshot } from "../../storage/backend-snapshot.ts";
import { encodeV2Store } from "../../storage/snapshot/v2-store.ts";
import { type Message, MessageType, newMessage } from "../../wire/generated/messages/raft.ts";
import type { WalCatchUp } from "./wal-catch-up.ts";

/**
 * Maximum number of concurrent transfers, because each pins a commit and reads the whole database
 * (etcd: maxInFlightMsgSnap).
 */
const MAX_IN_FLIGHT = 16;
/**
 * Maximum attempts to pin a backend commit that includes the latest conf change. The first retry
 * usually succeeds.
 */
const MAX_PIN_ATTEMPTS = 10;

/** Decides whether this member's data may be copied. See `ConsistencyCheck`. */
export interface SourceCheck {
  readonly mayHaveDiverged: boolean;
  /**
   * Returns "quorate" if the recipient has just responded in a way that only Quorate does.
   * @throws Error if the snapshot must not be sent
   */
  checkSnapshotSource(to: bigint): Task<"quorate" | "unknown">;
}

interface SnapshotSenderDeps {
  readonly sourceCheck: SourceCheck;
  readonly log: Logger;
  readonly tasks: TaskScope;
  readonly network: Network;
  readonly raft: Raft;
  readonly state: State;
  readonly backend: Backend;
  readonly catchUp: Pick<WalCatchUp, "onSnapshotStarted">;
  readonly memberId: bigint;
  /** Notifies the Ready loop that Raft has work. */
  readonly wake: () => void;
}

/** Raft is not waiting for the result of a transfer that a newer one has superseded. */
type TransferResult = "sent" | "failed" | "superseded";

export class SnapshotSender {
  readonly #deps: SnapshotSenderDeps;
  /** The databases being sent, by recipient. */
  readonly #outgoing = new KeyedMap<bigint, BackendSnapshot>();
  /** The transfers in progress, including those that are still being prepared. */
  readonly #inFlight = new Set<Message>();
  /** The index of the last configuration change. */
  #lastConfChangeIndex = 0;
  /** True if a transfer has failed since the database was last verified for one. */
  #hasUnexplainedFailure = false;
  /** Notified when a transfer in `#outgoing` is superseded, or this member may have diverged. */
  readonly #interruption = new Condition();

  constructor(deps: SnapshotSenderDeps) {
    this.#deps = deps;
  }

  onConfigurationChanged(index: number): void {
    this.#lastConfChangeIndex = index;
  }

  /** Aborts the transfers in progress, because this member may have diverged. */
  onDisputed(): void {
    this.#interruption.notify();
  }

  send(message: Message): void {
    assert(message.type === MessageType.MsgSnap, "not a snapshot message", message.type);
    if (this.#inFlight.size >= MAX_IN_FLIGHT) {
      if (!isForRepair(message)) this.#deps.raft.reportSnapshot(message.to, /* ok */ false);
      return;
    }
    this.#deps.tasks.spawn("snapshot sender", this.#sendAndReport(message));
  }

  /** Sends the database to a quarantined member. This member need not be the leader. */
  sendForRepair(to: bigint): void {
    const message = newMessage();
    message.type = MessageType.MsgSnap;
    message.from = this.#deps.memberId;
    message.to = to;
    this.send(message);
  }

  isSendingTo(id: bigint): boolean {
    return [...this.#inFlight].some(({ to }) => to === id);
  }

  *#sendAndReport(message: Message): Task {
    const { raft, wake } = this.#deps;
    let result: TransferResult;
    this.#inFlight.add(message);
    try {
      result = yield* this.#send(message);
    } finally {
      this.#inFlight.delete(message);
    }
    if (result === "superseded" || isForRepair(message)) return;
    raft.reportSnapshot(message.to, result === "sent");
    wake();
  }

  *#send(message: Message): Task<TransferResult> {
    const { backend, log, sourceCheck } = this.#deps;
    const recipient = yield* attempt(sourceCheck.checkSnapshotSource(message.to));
    if (recipient instanceof Error) return "failed";
    const isVerifiedByRecipient = recipient === "quorate" && !this.#hasUnexplainedFailure;
    for (let count = 0; count < MAX_PIN_ATTEMPTS; count++) {
      const database = yield* attempt(backend.openSnapshot({ isVerifiedByRecipient }));
      if (database instanceof Error) {
        log.warn("failed to verify the database for a snapshot", { error: database });
        return "failed";
      }
      if (!isVerifiedByRecipient) this.#hasUnexplainedFailure = false;
      try {
        // If a configuration change came after this commit, the configuration as of the commit is
        // no longer known. Retry with a newer commit.
        if (this.#lastConfChangeIndex > database.appliedIndex) continue;
        if (!this.#fillMetadata(message, database)) return "failed";
        return yield* this.#transfer(message, database);
      } finally {
        database.close();
      }
    }
    return "failed";
  }

  /** Fills in the metadata. Returns false if the snapshot can no longer be sent. */
  #fillMetadata(message: Message, database: BackendSnapshot): boolean {
    const { raft, state } = this.#deps;
    const index = database.appliedIndex;
    // The term is -1 if a new leader's snapshot has replaced the log.
    const term = isForRepair(message) ? database.term : raft.pastTermAt(index);
    // A repair must not supersede a transfer whose result Raft is waiting for.
    const isWanted = isForRepair(message)
      ? !this.#outgoing.has(message.to)
      : raft.isLeader && raft.term === message.term && term >= 0;
    if (!isWanted || this.#deps.sourceCheck.mayHaveDiverged) return false;
    const { members } = state;
    const { voters, learners } = members.confState();
    // As in etcd, the snapshot's `data` holds the membership in the format of the old v2 store.
    const data = encodeV2Store({
      members: members.all(),
      removed: members.removed(),
      version: members.clusterVersion,
    });
    const notJoint = { votersOutgoing: [], learnersNext: [], autoLeave: false };
    const metadata = { index, term, confState: { voters, learners, ...notJoint } };
    message.snapshot = { data, metadata };
    return true;
  }

  *#transfer(message: Message, database: BackendSnapshot): Task<TransferResult> {
    const { log, memberId, network, sourceCheck } = this.#deps;
    const { to } = message;
    log.info("sending merged snapshot", {
      from: idText(memberId),
      to: idText(to),
      "snapshot-index": database.appliedIndex,
      bytes: database.sizeBytes,
    });
    if (!isForRepair(message)) this.#deps.catchUp.onSnapshotStarted(to);
    // The transport keeps reading after an interruption, when the database is already closed. Its
    // reads then return 0 bytes, which makes it fail the transfer.
    let hasEnded = false;
    const source: SnapshotSource = {
      sizeBytes: database.sizeBytes,
      prefetch: (position, lengthBytes, done) =>
        hasEnded ? done() : database.prefetch(position, lengthBytes, done),
      read: (position, target) => (hasEnded ? 0 : database.read(position, target)),
      close() {},
    };
    const isSuperseded = (): boolean => this.#outgoing.get(to) !== database;
    this.#outgoing.set(to, database);
    this.#interruption.notify();
    try {
      const isOk = yield* race<unknown>([
        waitFor<boolean>((resume) => network.sendSnapshot(message, source, resume)),
        this.#interruption.until(() => isSuperseded() || sourceCheck.mayHaveDiverged),
      ]);
      if (isSuperseded()) return "superseded";
      if (isOk === true) return "sent";
      this.#hasUnexplainedFailure = true;
      return "failed";
    } finally {
      hasEnded = true;
      if (!isSuperseded()) this.#outgoing.delete(to);
    }
  }
}

/**
 * Reports whether a MsgSnap repairs a quarantined member (server/repair/). Such a message has
 * term 0, whereas a MsgSnap from Raft always has a nonzero term.
 */
export function isForRepair({ term }: Message): boolean {
  return term === 0;
}
