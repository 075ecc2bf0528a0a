// Transfers leadership on an operator's request, at shutdown so that clients need not wait for an
// election timeout, and to a better voter (leader/placement.ts). Also shortens the wait before the
// first election after startup.

import type { Logger } from "../../base/log.ts";
import type { Clock, Network } from "../../io/io.ts";
import { all, attemptRpc, sleep, type Task, type TaskScope } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import { idText, type MemberRecord, type Members } from "../../state/members.ts";
import { Errors } from "../../wire/errors.ts";
import { Code, RpcError, RpcFailure } from "../../wire/status.ts";
import { type MemberOptions, requestTimeoutMs } from "../options.ts";
import { callPeer } from "../peer-rpc.ts";
import { type CopyStates, canStandIn, type PeerStatus, STATUS_TIMEOUT_MS } from "./peer-status.ts";

/** How often, and for how long after startup, to check whether the peers are connected. */
const PEERS_CHECK_MS = 50;
const PEERS_WAIT_MS = 5000;

const timedOut: RpcError = new RpcError(
  Code.Unknown,
  "etcdserver: request timed out, leader transfer took too long",
);

/** `LeaderPlacement` implements and documents this. */
export interface SuccessorPolicy {
  rankSuccessors(ids: readonly bigint[], copyOf: CopyStates): bigint[];
  holdLeadership(): void;
}

interface LeadershipDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly network: Pick<Network, "activeSinceMs" | "request">;
  readonly raft: Raft;
  readonly members: Members;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly options: Pick<
    MemberOptions,
    "electionMs" | "tickMs" | "initialElectionTickAdvance" | "name"
  >;
  readonly peerStatus: Pick<PeerStatus, "checkCopies" | "checkCopy">;
  readonly placement: SuccessorPolicy;
  /** Notifies the Ready loop that Raft has work. */
  readonly wake: () => void;
}

/**
 * How long a former leader delays its shutdown. Followers that do not know the new leader yet still
 * send proposals to the former leader, which forwards them.
 */
const FORWARDING_TICKS = 2;

export class Leadership {
  readonly #deps: LeadershipDeps;

  constructor(deps: LeadershipDeps) {
    this.#deps = deps;
  }

  /**
   * Starts an election immediately if this member is the only voter. Raft does not campaign while
   * conf changes are unapplied, so this is retried after each Ready cycle.
   */
  campaignIfAlone(): void {
    const { raft, members, memberId } = this.#deps;
    if (raft.role !== "follower" || raft.applied < raft.commit) return;
    const { voters } = members.confState();
    if (voters.length === 1 && voters[0] === memberId) raft.campaign();
  }

  /**
   * Transfers leadership to `to`. Must be called on the leader. Calls `done` when this member sees
   * `to` as the leader, or with an error after a timeout.
   */
  move(to: bigint, done: (error: RpcError | null) => void): void {
    const { tasks } = this.#deps;
    const respond = (error: unknown): void => done(error instanceof RpcError ? error : null);
    tasks.serve("leadership transfer", attemptRpc(this.#move(to)), respond, Errors.Stopped);
  }

  *#move(to: bigint): Task {
    const { log, raft, members, memberId, peerStatus } = this.#deps;
    const target = members.find(to);
    if (target === undefined || target.isLearner) throw new RpcFailure(Errors.BadLeaderTransferee);
    const [copyOf] = yield* all([peerStatus.checkCopy(to), this.#announceChoice(target)]);
    // Like etcd, try a member that does not respond. The transfer then times out.
    if (copyOf(to) !== "unknown" && !canStandIn(copyOf(to), copyOf(memberId))) {
      log.warn("rejecting leadership transfer; the transferee has no usable copy of the data", {
        "transferee-member-id": idText(to),
        "transferee-data": copyOf(to),
      });
      throw new RpcFailure(Errors.BadLeaderTransferee);
    }
    yield* this.#transfer(to, () => raft.lead === to);
  }

  /** Asks the member that an operator has chosen to keep leadership, whatever its priority. */
  *#announceChoice(peer: MemberRecord): Task {
    const { network, memberId, placement } = this.#deps;
    if (peer.id === memberId) placement.holdLeadership();
    else if (network.activeSinceMs(peer.id) !== undefined) {
      // Errors are ignored. An etcd member, for example, keeps leadership anyway.
      const timeoutMs = STATUS_TIMEOUT_MS;
      yield* callPeer(this.#deps, { peer, method: "HoldLeadership", request: {}, timeoutMs });
    }
  }

  /**
   * Transfers leadership to `to`, which the caller has vetted. Must be called on the leader.
   * Returns once any other member leads.
   * @throws RpcFailure if this member has resumed leading
   */
  *handOver(to: bigint): Task {
    const { raft } = this.#deps;
    yield* this.#transfer(to, () => {
      if (raft.isLeader && raft.acceptsProposals) throw new RpcFailure(timedOut);
      return !raft.isLeader && raft.lead !== 0n;
    });
  }

  /**
   * Starts a transfer, and calls `isComplete` on every tick until it returns true.
   * @throws RpcFailure after a timeout, or whatever `isComplete` throws
   */
  *#transfer(to: bigint, isComplete: () => boolean): Task {
    const { clock, log, raft, memberId, options, wake } = this.#deps;
    const beganMs = clock.monotonicMs();
    const from = raft.lead;
    const fields = { "local-member-id": idText(memberId) };
    log.info("leadership transfer starting", {
      ...fields,
      "current-leader-member-id": idText(from),
      "transferee-member-id": idText(to),
    });
    raft.transferLeadership(to);
    wake();
    while (!isComplete()) {
      const waitedMs = clock.monotonicMs() - beganMs;
      if (waitedMs >= requestTimeoutMs(options)) throw new RpcFailure(timedOut);
      yield* sleep(clock, options.tickMs);
    }
    log.info("leadership transfer finished", {
      ...fields,
      "old-leader-member-id": idText(from),
      "new-leader-member-id": idText(raft.lead),
      took: `${(clock.monotonicMs() - beganMs).toFixed(3)}ms`,
    });
  }

  /**
   * Transfers leadership before shutdown, to the best-ranked voter. If that voter also shuts down,
   * the next voter is tried, so that stopping a whole cluster does not wait for a timeout.
   */
  *transferForShutdown(): Task {
    const { clock, log, raft, members, memberId, options } = this.#deps;
    const fields = {
      "local-member-id": idText(memberId),
      "current-leader-member-id": idText(raft.lead),
    };
    if (!raft.isLeader) {
      log.info("skipped leadership transfer; local server is not leader", fields);
      return;
    }
    const { voters } = members.confState();
    if (voters.length <= 1) {
      log.info("skipped leadership transfer for single voting member cluster", fields);
      return;
    }
    const error = yield* attemptRpc(this.#transferToAny(voters));
    if (error instanceof RpcError) {
      const local = { "local-member-id": idText(memberId) };
      log.warn("leadership transfer failed", { ...local, error: error.message });
    } else yield* sleep(clock, FORWARDING_TICKS * options.tickMs);
  }

  *#transferToAny(voters: readonly bigint[]): Task {
    const { network, raft, memberId, peerStatus, placement } = this.#deps;
    const copyOf = yield* peerStatus.checkCopies();
    // Exclude only quarantined members, which would ignore the transfer. Excluding any other voter
    // would be pointless, because it could win the election after this member has stopped.
    const eligible = voters.filter((id) => copyOf(id) !== "quarantined");
    const hasOtherLeader = (): boolean => raft.lead !== memberId && raft.lead !== 0n;
    while (!hasOtherLeader()) {
      const [to] = placement.rankSuccessors(this.#longestConnectedFirst(eligible), copyOf);
      if (to === undefined) throw new RpcFailure(Errors.Unhealthy);
      const isComplete = (): boolean => {
        if (hasOtherLeader()) return true;
        if (network.activeSinceMs(to) === undefined) throw new RpcFailure(Errors.Unhealthy);
        return false;
      };
      const error = yield* attemptRpc(this.#transfer(to, isComplete));
      if (error instanceof RpcError && error !== Errors.Unhealthy) throw new RpcFailure(error);
    }
  }

  /**
   * Returns the connected peers, longest-connected first. etcd chooses its successor in this order,
   * so we use it to break ties in the ranking.
   */
  #longestConnectedFirst(voters: readonly bigint[]): bigint[] {
    const { network, memberId } = this.#deps;
    return voters
      .filter((id) => id !== memberId && network.activeSinceMs(id) !== undefined)
      .sort((a, b) => network.activeSinceMs(a)! - network.activeSinceMs(b)!);
  }

  /**
   * Shortens the wait before the first election after startup. Once the peers are connected, an
   * existing leader's heartbeat would arrive within a few ticks, so most of the election timeout
   * can be skipped.
   */
  shortenFirstElectionWait(): void {
    const { tasks, options } = this.#deps;
    if (!options.initialElectionTickAdvance) return;
    tasks.spawn("first election", this.#skipTicksOnceConnected());
  }

  *#skipTicksOnceConnected(): Task {
    const { clock } = this.#deps;
    const untilMs = clock.monotonicMs() + PEERS_WAIT_MS;
    while (clock.monotonicMs() < untilMs) {
      yield* sleep(clock, PEERS_CHECK_MS);
      // Like etcd, wait for at least two connected peers.
      if (this.#activePeerCount() > 1) {
        this.#skipTicks();
        return;
      }
    }
  }

  #activePeerCount(): number {
    const { network, members } = this.#deps;
    return members.all().filter(({ id }) => network.activeSinceMs(id) !== undefined).length;
  }

  #skipTicks(): void {
    const { log, raft, memberId, options, wake } = this.#deps;
    const electionTicks = Math.floor(options.electionMs / options.tickMs);
    // Like etcd, leave two ticks in which an existing leader's heartbeat can arrive.
    const ticks = electionTicks - 2;
    log.info("initialized peer connections; fast-forwarding election ticks", {
      "local-member-id": idText(memberId),
      "forward-ticks": ticks,
      "forward-duration": `${ticks * options.tickMs}ms`,
      "election-ticks": electionTicks,
      "election-timeout": `${options.electionMs}ms`,
      "active-remote-members": this.#activePeerCount(),
    });
    for (let tick = 0; tick < ticks; tick++) raft.tick();
    wake();
  }
}
