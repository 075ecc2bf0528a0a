// Decides when a member with a hung disk (disk-hang.ts) disconnects its clients, and when it
// takes them back. etcd's Go client neither retries most writes nor checks a member's health, so
// only a closed connection moves it to another member.
//
// Shedding helps only if the other members can serve. Disks that share a host or a storage network
// hang together, but do not start or recover at the same instant, so it is not enough that the
// others look healthy for a moment. A member sheds its clients only if all of this holds:
//
// 1. A quorum of the other voters has been applying new entries for EVIDENCE_MS of this hang. A
//    member applies an entry only once it is durable there, so this proves that their disks work.
// 2. This hang is much longer than those that the best of them has had recently. If all disks
//    hang now and then, this one will probably recover too, and moving clients would only fail
//    requests.
//
// It takes its clients back when it has recovered and caught up, or when the others stop being a
// healthy quorum.

import { KeyedMap } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import { Counter } from "../../base/metrics.ts";
import type { Clock } from "../../io/io.ts";
import { sleep, type Task, type TaskScope } from "../../io/task.ts";
import { quorumOf } from "../../raft/quorum.ts";
import type { Raft } from "../../raft/raft.ts";
import type { Members } from "../../state/members.ts";
import type { Backend } from "../../storage/backend.ts";
import type { MemberReport } from "../../wire/generated/messages/quorate.ts";
import { AlarmAction, encodeAlarmRequest } from "../../wire/generated/messages/rpc-maintenance.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import type { InternalWriter } from "../admission/internal-write.ts";
import type { PeerStatus } from "../cluster/peer-status.ts";
import type { EventRecorder } from "../recorders.ts";
import type { DiskHang } from "./disk-hang.ts";
import {
  DATABASE_HANG_MS,
  EVIDENCE_MS,
  EVIDENCE_POLL_MS,
  PEER_WAIT_MS,
  PEER_WAIT_RATIO,
  RECOVERY_POLL_MS,
} from "./hang-timings.ts";

/** By which factor this hang must exceed the recent hangs of the best peer. */
const OUTLIER_FACTOR = 3;
/** The others may lack a healthy quorum for this long, which covers an election. */
const QUORUM_LOSS_MS = 5000;

interface ClientSheddingDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly log: Logger;
  readonly raft: Pick<Raft, "commit">;
  readonly members: Pick<Members, "confState">;
  readonly backend: Pick<Backend, "appliedIndex">;
  readonly admission: InternalWriter;
  readonly peerStatus: Pick<PeerStatus, "poll">;
  readonly events: Pick<EventRecorder, "record">;
  readonly diskHang: Pick<DiskHang, "waitMs" | "isSuspected" | "isHung" | "isResponsive">;
  /** Called after each change of `isActive`. */
  readonly onChange: () => void;
}

/**
 * Another voter that responds and whose disk is not hung. It may be quarantined, because such a
 * member still stores entries.
 */
interface HealthyPeer {
  readonly id: bigint;
  readonly appliedIndex: number;
  /** Undefined if the peer runs etcd. */
  readonly report: MemberReport | undefined;
}

export class ClientShedding {
  /** How often this member has begun to shed its clients. */
  readonly sheds: Counter = new Counter();
  readonly #deps: ClientSheddingDeps;
  #isRunning = false;
  #isActive = false;

  constructor(deps: ClientSheddingDeps) {
    this.#deps = deps;
  }

  /** True while this member rejects clients. After a hang, it first has to catch up. */
  get isActive(): boolean {
    return this.#isActive;
  }

  tick(): void {
    const { tasks, diskHang } = this.#deps;
    if (diskHang.isSuspected && !this.#isRunning) tasks.spawn("client shedding", this.#run());
  }

  *#run(): Task {
    const { log, events, onChange } = this.#deps;
    this.#isRunning = true;
    if (yield* this.#awaitEvidence()) {
      log.warn("shedding clients, because the disk is hung and other members can serve them");
      events.record("disk-hang", "Disconnected its clients: the disk is hung", {
        failed: true,
      });
      this.#isActive = true;
      this.sheds.add();
      onChange();
      const reason = yield* this.#awaitReasonToResume();
      log.info("serving clients again", { reason });
      events.record("disk-hang", `Serving clients again: ${reason}`);
      this.#isActive = false;
      onChange();
    }
    this.#isRunning = false;
  }

  /** Returns true once the clients are better off elsewhere, or false if the disk recovers. */
  *#awaitEvidence(): Task<boolean> {
    const { clock, diskHang } = this.#deps;
    const progress = new PeerProgress();
    let quorumSinceMs: number | undefined;
    while (diskHang.isSuspected) {
      const peers = yield* this.#pollHealthyPeers();
      const nowMs = clock.monotonicMs();
      const maxWaitMs = Math.max(PEER_WAIT_MS, PEER_WAIT_RATIO * diskHang.waitMs);
      const writing = peers.filter(({ report }) => (report?.diskHangMs ?? 0) < maxWaitMs);
      const progressing = writing.filter((peer) => progress.observe(peer, nowMs) <= 2 * maxWaitMs);
      quorumSinceMs = this.#isQuorum(progressing) ? (quorumSinceMs ?? nowMs) : undefined;
      const hasEvidence = quorumSinceMs !== undefined && nowMs - quorumSinceMs >= EVIDENCE_MS;
      if (hasEvidence && diskHang.isHung && diskHang.waitMs >= outlierMs(progressing)) {
        return true;
      }
      if (this.#isQuorum(writing)) this.#proposeNoOp();
      yield* sleep(clock, EVIDENCE_POLL_MS);
    }
    return false;
  }

  /**
   * Gives the peers something to write, because an idle cluster would produce no evidence that
   * their disks work. The request lists the alarms, which has no side effects. An empty entry is
   * not an option, because a leader treats one as the start of its term and resets all leases.
   */
  #proposeNoOp(): void {
    const request = encodeAlarmRequest({ action: AlarmAction.GET });
    this.#deps.admission.writeInternal(RequestField.Alarm, request, { settle() {}, fail() {} });
  }

  *#awaitReasonToResume(): Task<string> {
    const { clock, backend, diskHang } = this.#deps;
    let lastQuorumMs = clock.monotonicMs();
    // The highest index that a peer applied during the hang. This member must reach it before it
    // serves clients again. It stops advancing when the disk recovers, because under load, the
    // member might never reach a moving target.
    let missedIndex = 0;
    for (;;) {
      yield* sleep(clock, RECOVERY_POLL_MS);
      const peers = yield* this.#pollHealthyPeers();
      const nowMs = clock.monotonicMs();
      if (this.#isQuorum(peers.filter(hasLeader))) lastQuorumMs = nowMs;
      if (!diskHang.isResponsive) {
        for (const { appliedIndex } of peers) missedIndex = Math.max(missedIndex, appliedIndex);
      } else if (backend.appliedIndex >= missedIndex) {
        return "the disk has recovered";
      }
      if (nowMs - lastQuorumMs >= QUORUM_LOSS_MS) return "the other members have no healthy quorum";
    }
  }

  *#pollHealthyPeers(): Task<HealthyPeer[]> {
    const { raft, members, peerStatus } = this.#deps;
    const responses = yield* peerStatus.poll();
    // A hung member soon stops learning the commit index from Raft, so use the peers' applied
    // indexes as a lower bound.
    let { commit } = raft;
    for (const response of responses.values()) {
      if (!(response instanceof Error))
        commit = Math.max(commit, response.report?.appliedIndex ?? 0);
    }
    return members.confState().voters.flatMap((id) => {
      const response = responses.get(id);
      if (response === undefined || response instanceof Error) return [];
      const { report } = response;
      if (report?.diskHung || report?.sheddingClients) return [];
      // Two kinds of peers have no useful applied index: etcd sends no report, and a quarantined
      // member applies only membership changes. Use the commit index for them, because it also
      // advances only while a quorum is writing.
      //
      // If all peers run etcd, this member learns the commit index only from Raft. Those updates
      // stop when the leader changes or its window of unacknowledged messages is full. This member
      // may then lack the evidence to shed its clients.
      const isApplying = report !== undefined && !report.quarantined;
      return { id, appliedIndex: isApplying ? report.appliedIndex : commit, report };
    });
  }

  /** Reports whether these peers can commit entries, and at least one of them serves clients. */
  #isQuorum(peers: readonly HealthyPeer[]): boolean {
    const quorum = quorumOf(this.#deps.members.confState().voters.length);
    return peers.length >= quorum && peers.some(({ report }) => !report?.quarantined);
  }
}

/** A peer that runs etcd is assumed to have a leader. */
function hasLeader({ report }: HealthyPeer): boolean {
  return report?.leaderId !== 0n;
}

/**
 * Returns how long this member's hang must last to be much longer than the recent hangs of the best
 * of these peers. The result is at most `DATABASE_HANG_MS`.
 */
function outlierMs(peers: readonly HealthyPeer[]): number {
  return peers.reduce(
    (minMs, { report }) => Math.min(minMs, OUTLIER_FACTOR * (report?.longestDiskHangMs ?? 0)),
    DATABASE_HANG_MS,
  );
}

/** Remembers when each peer's applied index was last seen to advance. */
class PeerProgress {
  readonly #peers = new KeyedMap<bigint, { appliedIndex: number; advancedAtMs: number }>();

  /** Records a peer's response. Returns the milliseconds since it last made progress. */
  observe({ id, appliedIndex }: HealthyPeer, nowMs: number): number {
    const last = this.#peers.get(id) ?? { appliedIndex, advancedAtMs: Number.NEGATIVE_INFINITY };
    const advancedAtMs = appliedIndex > last.appliedIndex ? nowMs : last.advancedAtMs;
    this.#peers.set(id, { appliedIndex, advancedAtMs });
    return nowMs - advancedAtMs;
  }
}
