// Transfers leadership on an operator's request, and at shutdown so that clients need not wait for
// an election timeout. Also shortens the wait before the first election after startup.

import type { Logger } from "../../base/log.ts";
import type { Clock, Network, Timer } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import { idText, type Members } from "../../state/members.ts";
import { Errors } from "../../wire/errors.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { type MemberOptions, requestTimeoutMs } from "../options.ts";

/** How often, and for how long after startup, to check whether the peers are connected. */
const PEERS_CHECK_MS = 50;
const PEERS_WAIT_MS = 5000;

const timedOut: RpcError = new RpcError(
  Code.Unknown,
  "etcdserver: request timed out, leader transfer took too long",
);

interface LeadershipDeps {
  readonly clock: Clock;
  readonly log: Logger;
  readonly network: Pick<Network, "activeSinceMs">;
  readonly raft: Raft;
  readonly members: Members;
  readonly memberId: bigint;
  readonly options: Pick<
    MemberOptions,
    "electionMs" | "tickMs" | "initialElectionTickAdvance" | "name"
  >;
  /**
   * Reports whether a peer was quarantined at the last contact. A quarantined peer has a corrupted
   * database and would ignore a leadership transfer.
   */
  readonly isQuarantined: (id: bigint) => boolean;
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
  #transferTimer: Timer | undefined;
  #peersTimer: Timer | undefined;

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
    this.#move(to, done);
  }

  /**
   * `onDisconnected` is passed only for a transfer at shutdown, which differs in two ways. If `to`
   * disconnects, `onDisconnected` is called instead of `done`. And the transfer succeeds as soon as
   * any other member leads, even if that member is not `to`.
   */
  #move(to: bigint, done: (error: RpcError | null) => void, onDisconnected?: () => void): void {
    const { clock, log, network, raft, members, memberId, options, wake } = this.#deps;
    const target = members.find(to);
    if (target === undefined || target.isLearner) {
      done(Errors.BadLeaderTransferee);
      return;
    }
    const beganMs = clock.monotonicMs();
    const from = raft.lead;
    const fields = { "local-member-id": idText(memberId) };
    const toField = { "transferee-member-id": idText(to) };
    log.info("leadership transfer starting", {
      ...fields,
      "current-leader-member-id": idText(from),
      ...toField,
    });
    raft.transferLeadership(to);
    wake();
    const check = (): void => {
      const tookMs = clock.monotonicMs() - beganMs;
      const { lead } = raft;
      const hasOtherLeader = lead !== memberId && lead !== 0n;
      if (lead === to || (hasOtherLeader && onDisconnected !== undefined)) {
        const took = `${tookMs.toFixed(3)}ms`;
        const leaders = {
          "old-leader-member-id": idText(from),
          "new-leader-member-id": idText(lead),
        };
        log.info("leadership transfer finished", { ...fields, ...leaders, took });
        done(null);
      } else if (onDisconnected !== undefined && network.activeSinceMs(to) === undefined) {
        onDisconnected();
      } else if (tookMs >= requestTimeoutMs(options)) {
        done(timedOut);
      } else {
        this.#transferTimer = clock.after(options.tickMs, check);
      }
    };
    check();
  }

  /**
   * Transfers leadership before shutdown, to the voter that has been connected the longest. If that
   * voter also shuts down, the next voter is tried, so that stopping a whole cluster does not wait
   * for a timeout.
   */
  transferForShutdown(done: () => void): void {
    const { clock, log, raft, members, memberId, options } = this.#deps;
    const fields = {
      "local-member-id": idText(memberId),
      "current-leader-member-id": idText(raft.lead),
    };
    if (!raft.isLeader) {
      log.info("skipped leadership transfer; local server is not leader", fields);
      done();
      return;
    }
    const { voters } = members.confState();
    if (voters.length <= 1) {
      log.info("skipped leadership transfer for single voting member cluster", fields);
      done();
      return;
    }
    const finish = (error: RpcError | null): void => {
      if (error === null) {
        this.#transferTimer = clock.after(FORWARDING_TICKS * options.tickMs, done);
        return;
      }
      const local = { "local-member-id": idText(memberId) };
      log.warn("leadership transfer failed", { ...local, error: error.message });
      done();
    };
    const moveToNext = (): void => {
      // Prefer voters that are not quarantined. A quarantined voter is still tried as a last
      // resort, because its quarantine may have ended since the last contact.
      const healthy = voters.filter((id) => !this.#deps.isQuarantined(id));
      const target = this.#longestConnected(healthy) ?? this.#longestConnected(voters);
      if (target === undefined) finish(Errors.Unhealthy);
      else this.#move(target, finish, moveToNext);
    };
    moveToNext();
  }

  #longestConnected(voters: readonly bigint[]): bigint | undefined {
    const { network, memberId } = this.#deps;
    let longest: bigint | undefined;
    let earliestMs = Number.POSITIVE_INFINITY;
    for (const id of voters) {
      const sinceMs = id === memberId ? undefined : network.activeSinceMs(id);
      if (sinceMs === undefined || sinceMs >= earliestMs) continue;
      longest = id;
      earliestMs = sinceMs;
    }
    return longest;
  }

  /**
   * Shortens the wait before the first election after startup. Once the peers are connected, an
   * existing leader's heartbeat would arrive within a few ticks, so most of the election timeout
   * can be skipped.
   */
  shortenFirstElectionWait(): void {
    const { clock, options } = this.#deps;
    if (options.initialElectionTickAdvance === false) return;
    const untilMs = clock.monotonicMs() + PEERS_WAIT_MS;
    const check = (): void => {
      // Like etcd, wait for at least two connected peers.
      if (this.#activePeerCount() > 1) this.#skipTicks();
      else if (clock.monotonicMs() < untilMs) {
        this.#peersTimer = clock.after(PEERS_CHECK_MS, check);
      }
    };
    this.#peersTimer = clock.after(PEERS_CHECK_MS, check);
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

  stop(): void {
    this.#transferTimer?.cancel();
    this.#peersTimer?.cancel();
  }
}
