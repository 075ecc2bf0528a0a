// Chooses the error for a timed-out request so that it indicates the cause: an election during the
// wait, a lost connection to the leader (or, on the leader, to a quorum), or just a slow cluster.

import type { Clock, Network } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import type { Members } from "../../state/members.ts";
import { Errors } from "../../wire/errors.ts";
import type { RpcError } from "../../wire/status.ts";

interface TimeoutsDeps {
  readonly clock: Clock;
  readonly network: Pick<Network, "activeSinceMs">;
  readonly raft: Raft;
  readonly members: Members;
  readonly memberId: bigint;
  readonly options: { readonly electionMs: number };
}

export class Timeouts {
  readonly #deps: TimeoutsDeps;
  /** When this member last became leader. */
  #electedAtMs = Number.NEGATIVE_INFINITY;

  constructor(deps: TimeoutsDeps) {
    this.#deps = deps;
  }

  /** Called when this member has become leader. */
  onElected(): void {
    this.#electedAtMs = this.#deps.clock.monotonicMs();
  }

  /** Returns the error for a request that began at `sinceMs`. */
  errorFor(sinceMs: number): RpcError {
    const { raft, memberId, options } = this.#deps;
    // Assume that the previous leader failed two election timeouts before this member won.
    const previousLeaderFailedAtMs = this.#electedAtMs - 2 * options.electionMs;
    if (sinceMs > previousLeaderFailedAtMs && sinceMs < this.#electedAtMs)
      return Errors.TimeoutDueToLeaderFail;
    const { lead } = raft;
    if (lead === 0n) return Errors.Timeout;
    const isConnected =
      lead === memberId
        ? this.#isQuorumConnectedSince(sinceMs)
        : this.#isConnectedSince(lead, sinceMs);
    return isConnected ? Errors.Timeout : Errors.TimeoutDueToConnectionLost;
  }

  #isQuorumConnectedSince(sinceMs: number): boolean {
    const { members, memberId } = this.#deps;
    const { voters } = members.confState();
    const count = voters.filter(
      (id) => id === memberId || this.#isConnectedSince(id, sinceMs),
    ).length;
    return count > voters.length / 2;
  }

  #isConnectedSince(id: bigint, sinceMs: number): boolean {
    const connectedAtMs = this.#deps.network.activeSinceMs(id);
    return connectedAtMs !== undefined && connectedAtMs < sinceMs;
  }
}
