// Transfers leadership on purpose: when an operator asks for it, or when this member stops, so that
// clients need not wait for an election timeout. Also shortens the wait before the first election
// after a start.

import type { Logger } from "../../base/log.ts";
import type { Clock, Network, Timer } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import { idText, type Members } from "../../state/members.ts";
import { Errors } from "../../wire/errors.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { type MemberOptions, requestTimeoutMs } from "../options.ts";

/** After a start: how often, and for how long, to check whether the peers are connected. */
const PEERS_CHECK_MS = 50;
const PEERS_WAIT_MS = 5000;

const timedOut: RpcError = new RpcError(
  Code.Unknown,
  "etcdserver: request timed out, leader transfer took too long",
);

interface LeadershipParts {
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
  /** Reports whether a peer was quarantined at the last contact. It would ignore a transfer. */
  readonly isQuarantined: (id: bigint) => boolean;
  /** Tells the loop that raft has work. */
  readonly wake: () => void;
}

/**
 * How long a former leader goes on before it stops. Members that have not heard of the next leader
 * yet still forward proposals to it, and it passes them on.
 */
const FORWARDING_TICKS = 2;

export class Leadership {
  readonly #parts: LeadershipParts;
  #timer: Timer | undefined;
  #waitingForPeers: Timer | undefined;

  constructor(parts: LeadershipParts) {
    this.#parts = parts;
  }

  /**
   * Starts an election at once if this member is the only voter. Raft refuses while configuration
   * changes wait to be applied, so this is retried after each turn.
   */
  campaignIfAlone(): void {
    const { raft, members, memberId } = this.#parts;
    if (raft.role !== "follower" || raft.applied < raft.commit) return;
    const { voters } = members.confState();
    if (voters.length === 1 && voters[0] === memberId) raft.campaign();
  }

  /**
   * Transfers leadership to `to`; call it on the leader. Calls `done` when this member sees `to`
   * lead, or with an error after a timeout.
   */
  move(to: bigint, done: (error: RpcError | null) => void): void {
    this.#move(to, done);
  }

  /**
   * A member that stops passes `onDisconnected`: it is called instead of `done` when `to` loses its
   * connection, and any other member may become the leader.
   */
  #move(to: bigint, done: (error: RpcError | null) => void, onDisconnected?: () => void): void {
    const { clock, log, network, raft, members, memberId, options, wake } = this.#parts;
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
      const isOther = lead !== memberId && lead !== 0n;
      if (lead === to || (isOther && onDisconnected !== undefined)) {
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
        this.#timer = clock.after(options.tickMs, check);
      }
    };
    check();
  }

  /**
   * Transfers leadership before this member stops, to the voter that has been connected longest. If
   * that one stops as well, tries the next, so that a whole cluster stops without a timeout.
   */
  handOver(done: () => void): void {
    const { clock, log, raft, members, memberId, options } = this.#parts;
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
    const ended = (error: RpcError | null): void => {
      if (error === null) {
        this.#timer = clock.after(FORWARDING_TICKS * options.tickMs, done);
        return;
      }
      const local = { "local-member-id": idText(memberId) };
      log.warn("leadership transfer failed", { ...local, error: error.message });
      done();
    };
    const moveToNext = (): void => {
      // The quarantine may have ended since the last contact, so such a voter is a last resort.
      const healthy = voters.filter((id) => !this.#parts.isQuarantined(id));
      const target = this.#longestConnected(healthy) ?? this.#longestConnected(voters);
      if (target === undefined) ended(Errors.Unhealthy);
      else this.#move(target, ended, moveToNext);
    };
    moveToNext();
  }

  #longestConnected(voters: readonly bigint[]): bigint | undefined {
    const { network, memberId } = this.#parts;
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
   * Shortens the wait before the first election after a start. Once the peers are connected, an
   * existing leader would be heard within a few ticks, so most of the election timeout can be
   * skipped.
   */
  startElection(): void {
    const { clock, options } = this.#parts;
    if (options.initialElectionTickAdvance === false) return;
    const untilMs = clock.monotonicMs() + PEERS_WAIT_MS;
    const check = (): void => {
      if (this.#activePeers() > 1) this.#skipTicks();
      else if (clock.monotonicMs() < untilMs) {
        this.#waitingForPeers = clock.after(PEERS_CHECK_MS, check);
      }
    };
    this.#waitingForPeers = clock.after(PEERS_CHECK_MS, check);
  }

  #activePeers(): number {
    const { network, members } = this.#parts;
    return members.all().filter(({ id }) => network.activeSinceMs(id) !== undefined).length;
  }

  #skipTicks(): void {
    const { log, raft, memberId, options, wake } = this.#parts;
    const electionTicks = Math.floor(options.electionMs / options.tickMs);
    const ticks = electionTicks - 2;
    log.info("initialized peer connections; fast-forwarding election ticks", {
      "local-member-id": idText(memberId),
      "forward-ticks": ticks,
      "forward-duration": `${ticks * options.tickMs}ms`,
      "election-ticks": electionTicks,
      "election-timeout": `${options.electionMs}ms`,
      "active-remote-members": this.#activePeers(),
    });
    for (let tick = 0; tick < ticks; tick++) raft.tick();
    wake();
  }

  stop(): void {
    this.#timer?.cancel();
    this.#waitingForPeers?.cancel();
  }
}
