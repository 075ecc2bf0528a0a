// Properties of automatic leadership transfers (src/server/leader/):
//
//   at any time              the reason of a transfer is one that the run's plan can cause, so
//                            without faults and priorities, there is no transfer at all
//   once the faults stop     leadership settles on a running voter with the highest priority,
//                            after a bounded number of transfers
//   in a partial partition   it moves to a voter that reaches all others
//   in an MTU black hole     it leaves a leader that cannot send large entries

import { quorumOf } from "../../../src/raft/quorum.ts";
import type { Reason } from "../../../src/server/leader/transfer-rules.ts";
import {
  AlarmAction,
  encodeAlarmRequest,
} from "../../../src/wire/generated/messages/rpc-maintenance.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import type { SimCluster } from "./cluster.ts";
import type { SimNode } from "./sim-node.ts";
import type { FaultKind } from "./swarm.ts";
import { require, Violation } from "./violation.ts";

const SETTLES = "leadership settles on a best-ranked member";
/** Outlasts the 30 s for which a disk is remembered as slow, the waits, and a few elections. */
const SETTLE_LIMIT_MS = 120_000;
/** Longer than `maxPlacementWaitMs`, and than the time between two periodic reports. */
const QUIET_MS = 12_000;
const REROUTE_LIMIT_MS = 15_000;

const DISK_FAULTS: readonly FaultKind[] = ["slowDisk", "slowDisks", "hungDisk", "laggard"];
/** The faults that can make some, but not all, of a member's links silent. */
const LINK_FAULTS: readonly FaultKind[] = [
  "isolate",
  "halves",
  "bridge",
  "oneWay",
  "lossyLink",
  "smallPackets",
];

export class PlacementOracle {
  readonly #cluster: SimCluster;
  /** The number of automatic transfers that have been attempted. */
  #transferCount = 0;
  #hasCutLink = false;

  constructor(cluster: SimCluster) {
    this.#cluster = cluster;
  }

  onLogged(node: SimNode, message: string, fields: object | undefined): void {
    if (message !== "transferring leadership automatically") return;
    const { reason } = fields as { reason: Reason };
    this.#transferCount++;
    this.#cluster.count(`recovery transfer for ${reason}`);
    if (this.#canCause(reason)) return;
    const detail = `m${node.number} gave "${reason}", which no fault or setting explains`;
    this.#cluster.fail(new Violation("leadership moves only for a reason", detail));
  }

  /** Must be called when all faults have ended, and the cluster has recovered. */
  checkAfterRecovery(): void {
    const { leaderPriorities, endsWithPartialPartition } = this.#cluster.plan;
    if (leaderPriorities.length === 0 && !endsWithPartialPartition) return;
    this.#expectSettled();
    if (!endsWithPartialPartition || !this.#partitionPartially()) return;
    this.#expectSettled();
    this.#dropLargePackets();
    this.#expectSettled();
  }

  #dropLargePackets(): void {
    const cluster = this.#cluster;
    const { world, nodes } = cluster;
    const leader = cluster.leader!;
    const { status, admission } = leader.member!;
    const { term } = status;
    for (const { machine } of nodes) {
      world.network.degrade(leader.machine.id, machine.id, { maxBytes: 1400 });
    }
    // Listing the alarms changes nothing, and is admitted even while one is active.
    const request = encodeAlarmRequest({ action: AlarmAction.GET });
    for (let count = 0; count < 100; count++) {
      admission.chain.writeInternal(RequestField.Alarm, request, { settle() {}, fail() {} });
    }
    const hasGivenWay = (): boolean =>
      status.term > term ||
      status.raftStatus().progress.get(leader.memberId!)?.match === status.commitIndex;
    cluster.runFor(1000);
    require(this.#runUntil(
      hasGivenWay,
      2 * REROUTE_LIMIT_MS,
    ), "a leader commits or gives way", () => {
      return `m${leader.number} still leads`;
    });
    world.network.heal();
  }

  #canCause(reason: Reason): boolean {
    const { faults, leaderPriorities, checksDiagnosis } = this.#cluster.plan;
    if (reason === "election-timeout") return false;
    if (reason === "priority") return leaderPriorities.length > 0;
    if (reason === "blocked-writes") {
      return (
        leaderPriorities.length > 0 && (faults.size > 0 || this.#hasCutLink || checksDiagnosis)
      );
    }
    // Such a run injects its own faults.
    if (checksDiagnosis) return true;
    if (reason !== "reachability") return DISK_FAULTS.some((kind) => faults.has(kind));
    return this.#hasCutLink || LINK_FAULTS.some((kind) => faults.has(kind));
  }

  #expectSettled(): void {
    const cluster = this.#cluster;
    const isBestLeading = (): boolean => {
      const priority = cluster.leader?.options.leaderPriority;
      if (priority === undefined) return false;
      return this.#runningVoters().every(({ options }) => options.leaderPriority <= priority);
    };
    const awaitBest = (): void =>
      require(this.#runUntil(isBestLeading, SETTLE_LIMIT_MS), SETTLES, () => {
        return `m${cluster.leader?.number} leads, with priorities ${cluster.plan.leaderPriorities}`;
      });
    const transfersBefore = this.#transferCount;
    awaitBest();
    const [transfersWhenSettled, term] = [this.#transferCount, this.#term];
    cluster.runFor(QUIET_MS);
    // Short election timeouts cause elections even without faults, and each may need a transfer.
    const lateTransfers = this.#transferCount - transfersWhenSettled;
    const elections = Math.max(0, this.#term - term - lateTransfers);
    const isBounded =
      transfersWhenSettled - transfersBefore <= cluster.nodes.length && lateTransfers <= elections;
    require(isBounded, SETTLES, () => {
      return `${transfersWhenSettled - transfersBefore} transfers, and then ${lateTransfers} more`;
    });
    awaitBest();
    cluster.count("check leader placement");
  }

  /** Cuts one of the leader's links for a while. Returns false if too few voters are running. */
  #partitionPartially(): boolean {
    const cluster = this.#cluster;
    const { leader, world } = cluster;
    const followers = this.#runningVoters().filter((node) => node !== leader);
    const voterCount = leader?.member?.state.members.confState().voters.length ?? 0;
    if (leader === undefined || followers.length < Math.max(2, quorumOf(voterCount))) return false;
    const random = world.random.fork("partial partition");
    const victim = random.pick(followers);
    const [one, other] = [leader.machine.id, victim.machine.id];
    const direction = random.pick(["both", "both", "out", "in"]);
    cluster.trace.add(`cut m${leader.number} from m${victim.number}: ${direction}`);
    this.#hasCutLink = true;
    if (direction !== "in") world.network.cut(one, other);
    if (direction !== "out") world.network.cut(other, one);

    const isRerouted = (): boolean => {
      const now = cluster.leader;
      if (now === undefined || now === leader || now === victim) return false;
      return victim.member!.status.raftStatus().lead === now.memberId;
    };
    // Without pre-vote, the victim's higher term deposes the new leader, and anyone may win then.
    const limitMs = leader.options.preVote ? REROUTE_LIMIT_MS : SETTLE_LIMIT_MS;
    require(this.#runUntil(isRerouted, limitMs), "the leader reaches every running voter", () => {
      return `m${cluster.leader?.number} leads, and m${leader.number} is cut from m${victim.number}`;
    });
    world.network.heal();
    cluster.count("check partial partition");
    return true;
  }

  /** Evaluates `condition` only ten times a second, because it is expensive. */
  #runUntil(condition: () => boolean, limitMs: number): boolean {
    for (let ms = 0; ms < limitMs && !condition(); ms += 100) this.#cluster.runFor(100);
    return condition();
  }

  #runningVoters(): SimNode[] {
    const { leader, upNodes } = this.#cluster;
    const voters = leader?.member?.state.members.confState().voters ?? [];
    return upNodes.filter(({ memberId }) => voters.includes(memberId!));
  }

  get #term(): number {
    return this.#cluster.upNodes.reduce((max, { member }) => Math.max(max, member!.status.term), 0);
  }
}
