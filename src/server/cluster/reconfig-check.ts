// `--strict-reconfig-check`: rejects membership changes that would put the quorum at risk. The
// check runs before the change is proposed and uses this member's local view: which members have
// ever started (published a name), and which have been connected to it for a while.
//
// etcd's checks count votes. A quarantined member votes although it has no data, so the methods
// whose names end in `Copies` repeat the checks, counting only usable copies (peer-status.ts).

import type { Logger } from "../../base/log.ts";
import type { Clock, Network } from "../../io/io.ts";
import type { Task } from "../../io/task.ts";
import { quorumOf } from "../../raft/quorum.ts";
import { idText, type MemberRecord, type Members } from "../../state/members.ts";
import { Errors } from "../../wire/errors.ts";
import { type RpcError, RpcFailure } from "../../wire/status.ts";
import { type CopyStates, canStandIn, type PeerStatus } from "./peer-status.ts";

/**
 * How long a connection must have lasted for its member to count as healthy (etcd: HealthInterval).
 */
const MIN_CONNECTED_MS = 5000;

interface ReconfigCheckDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly members: Members;
  readonly network: Pick<Network, "activeSinceMs">;
  readonly peerStatus: Pick<PeerStatus, "checkCopies">;
  readonly memberId: bigint;
  readonly clusterId: bigint;
}

export class ReconfigCheck {
  readonly #deps: ReconfigCheckDeps;

  constructor(deps: ReconfigCheckDeps) {
    this.#deps = deps;
  }

  /** Returns the error that rejects the addition, or null if it is allowed. */
  checkAddition(added: MemberRecord): RpcError | null {
    const { memberId } = this.#deps;
    const fields = {
      "local-member-id": idText(memberId),
      "requested-member-add": formatMember(added),
    };
    if (!added.isLearner && !this.#hasEnoughStartedToAdd()) {
      const message = "rejecting member add request; not enough healthy members";
      return this.#reject(message, fields, Errors.MemberNotEnoughStarted);
    }
    const voters = this.#voters();
    // The connected voters must still form a quorum if the new member is counted as a voter that is
    // down. The exception is a cluster with a single voter, which could otherwise never grow.
    if (voters.length === 1 || this.#countConnected(voters) >= quorumOf(voters.length + 1))
      return null;
    const message =
      "rejecting member add request; local member has not been connected to majority peers, " +
      "reconfigure breaks active quorum";
    return this.#reject(message, fields, Errors.Unhealthy);
  }

  /** Returns the error that rejects the removal, or null if it is allowed. */
  checkRemoval(id: bigint): RpcError | null {
    const { memberId, members, network } = this.#deps;
    if (members.find(id)?.isLearner === true) return null;
    const voters = this.#voters();
    const others = voters.filter((voter) => voter.id !== id);
    const fields = { "local-member-id": idText(memberId), "requested-member-remove": idText(id) };
    if (!this.#hasStartedQuorum("remove", countStarted(others), others.length)) {
      const message = "rejecting member remove request; not enough healthy members";
      return this.#reject(message, fields, Errors.MemberNotEnoughStarted);
    }
    // Removing a member that is down does not reduce the number of healthy ones.
    if (id !== memberId && network.activeSinceMs(id) === undefined) return null;
    const active = this.#countConnected(voters);
    if (active - 1 >= quorumOf(voters.length - 1)) return null;
    const message =
      "rejecting member remove request; local member has not been connected to all peers, " +
      "reconfigure breaks active quorum";
    return this.#reject(message, { ...fields, "active-peers": active }, Errors.Unhealthy);
  }

  /** Returns the error that rejects the promotion, or null if it is allowed. */
  checkPromotion(id: bigint): RpcError | null {
    const voters = this.#voters();
    if (this.#hasStartedQuorum("promote", countStarted(voters) + 1, voters.length + 1)) return null;
    const fields = {
      "local-member-id": idText(this.#deps.memberId),
      // etcd's log line also says "remove" for a promotion.
      "requested-member-remove-id": idText(id),
    };
    const message = "rejecting member promote request; not enough healthy members";
    return this.#reject(message, fields, Errors.MemberNotEnoughStarted);
  }

  /** @throws RpcFailure if there are too few usable copies for an addition */
  *checkAdditionCopies(): Task {
    const copyOf = yield* this.#deps.peerStatus.checkCopies();
    const voters = this.#voters();
    const usable = voters.filter(({ id }) => copyOf(id) === "usable");
    if (voters.length === 1 || usable.length >= quorumOf(voters.length + 1)) return;
    throw this.#rejectForCopies("add", copyOf, Errors.Unhealthy);
  }

  /** @throws RpcFailure if there are too few usable copies for the removal */
  *checkRemovalCopies(id: bigint): Task {
    const { members, memberId, network, peerStatus } = this.#deps;
    const copyOf = yield* peerStatus.checkCopies();
    const removed = copyOf(id);
    const others = this.#voters().filter((voter) => voter.id !== id);
    if (members.find(id)?.isLearner === true || removed === "quarantined") return;
    // Removing a member that is down costs no copy that the cluster can use. A connected member
    // that was too slow to respond may have a usable one.
    if (id !== memberId && network.activeSinceMs(id) === undefined) return;
    const remaining = others.filter((voter) => canStandIn(copyOf(voter.id), removed));
    if (remaining.length >= quorumOf(others.length)) return;
    throw this.#rejectForCopies("remove", copyOf, Errors.Unhealthy);
  }

  /** @throws RpcFailure if there are too few usable copies for the promotion */
  *checkPromotionCopies(id: bigint): Task {
    const copyOf = yield* this.#deps.peerStatus.checkCopies(id);
    // As in etcd, a member that is down does not prevent a promotion.
    const isUnusable = (of: bigint): boolean => !["usable", "unknown"].includes(copyOf(of));
    // A quarantined learner stores every entry, so it looks caught up to the leader.
    if (isUnusable(id)) throw this.#rejectForCopies("promote", copyOf, Errors.LearnerNotReady);
    const others = this.#voters().filter((voter) => voter.id !== id);
    const usable = others.filter((voter) => !isUnusable(voter.id));
    if (usable.length + 1 >= quorumOf(others.length + 1)) return;
    throw this.#rejectForCopies("promote", copyOf, Errors.MemberNotEnoughStarted);
  }

  #rejectForCopies(action: string, copyOf: CopyStates, error: RpcError): RpcFailure {
    const { members, memberId } = this.#deps;
    const copies = members.all().map(({ id }) => `${idText(id)}: ${copyOf(id)}`);
    const message = `rejecting member ${action} request; not enough usable copies of the data`;
    const fields = { "local-member-id": idText(memberId), copies };
    return new RpcFailure(this.#reject(message, fields, error));
  }

  /**
   * Returns how many of `members` have been connected to the local member for `MIN_CONNECTED_MS`.
   * The local member itself always counts as connected.
   */
  #countConnected(members: readonly MemberRecord[]): number {
    const { clock, network, memberId } = this.#deps;
    const cutoffMs = clock.monotonicMs() - MIN_CONNECTED_MS;
    const isConnected = ({ id }: MemberRecord): boolean => {
      const sinceMs = network.activeSinceMs(id);
      return id === memberId || (sinceMs !== undefined && sinceMs < cutoffMs);
    };
    return members.filter(isConnected).length;
  }

  #hasEnoughStartedToAdd(): boolean {
    const voters = this.#voters();
    const started = countStarted(voters);
    // Allows a cluster that was restored with one member to grow again.
    if (started === 1 && voters.length === 1) return true;
    return this.#hasStartedQuorum("add", started, voters.length + 1);
  }

  /** Reports whether the started voters form a quorum. Logs a warning if they do not. */
  #hasStartedQuorum(action: string, started: number, voterCount: number): boolean {
    const { log, clusterId, memberId } = this.#deps;
    const quorum = quorumOf(voterCount);
    if (started >= quorum) return true;
    log.warn(`rejecting member ${action}; started member will be less than quorum`, {
      "number-of-started-member": started,
      quorum,
      "cluster-id": idText(clusterId),
      "local-member-id": idText(memberId),
    });
    return false;
  }

  #voters(): MemberRecord[] {
    return this.#deps.members.all().filter((member) => !member.isLearner);
  }

  #reject(message: string, fields: Readonly<Record<string, unknown>>, error: RpcError): RpcError {
    this.#deps.log.warn(message, { ...fields, error: error.message });
    return error;
  }
}

/** Counts the members that have published a name, that is, have run at least once. */
function countStarted(members: readonly MemberRecord[]): number {
  return members.filter((member) => member.name !== "").length;
}

/** Formats a member for the log in the same way that etcd prints its Go `Member` struct. */
function formatMember({ id, peerUrls, isLearner, name, clientUrls }: MemberRecord): string {
  return (
    `{ID:${idText(id)} RaftAttributes:{PeerURLs:[${peerUrls.join(" ")}] IsLearner:${isLearner}} ` +
    `Attributes:{Name:${name} ClientURLs:[${clientUrls.join(" ")}]}}`
  );
}
