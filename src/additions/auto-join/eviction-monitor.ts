// Brings back a member that auto-join has evicted although it still had its data. That happens if
// the member started once before its volume was mounted, or was down for too long as a learner.
//
// A member that learns of its removal stops first: it leaves Raft (replication/peers.ts) and drops
// its clients. From then on, and while it has no leader, it asks its peers for its standing:
//
//   evicted by auto-join     mark the data to be set aside, and restart as an empty member
//   removed by an operator   stop permanently, as etcd does
//   unknown                  keep the data, and ask again
//
// A peer reports an eviction only if it has this member's cluster ID and has just confirmed a
// quorum. So data is set aside only while its own cluster is running and has every acknowledged
// write.
//
// The volume may also be mounted while the member that has joined in its place is running. That
// member then restarts, because it opens files by path and would overwrite the volume's data.

import type { Logger } from "../../base/log.ts";
import type { Clock, Disk, Network, Random } from "../../io/io.ts";
import { all, attempt, sleep, type Task } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import { IdentityFile } from "../../server/cluster/identity-file.ts";
import { isForcedIncarnation } from "../../server/cluster/incarnation.ts";
import type { MemberOptions } from "../../server/options.ts";
import { idText, type Members } from "../../state/members.ts";
import { localRecordsOf, memberPaths } from "../../storage/data-dir.ts";
import { hasWal } from "../../storage/wal/segment.ts";
import { EvictedData } from "./evicted-data.ts";
import { JoinChannel, JoinRejection, JoinStatus } from "./protocol.ts";

const INTERVAL_MS = 1000;
const LOG_INTERVAL_MS = 10_000;

interface EvictionMonitorDeps {
  readonly clock: Clock;
  readonly disk: Disk;
  readonly random: Random;
  readonly log: Logger;
  readonly options: Pick<
    MemberOptions,
    "name" | "dataDir" | "walDir" | "autoJoin" | "initialCluster"
  >;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly network: Pick<Network, "request">;
  readonly raft: Pick<Raft, "lead">;
  readonly members: Members;
  /** Returns true if the log has not grown since this member was restored from a backup. */
  readonly isJustRestored: () => boolean;
  readonly restart: () => void;
  readonly suspendClients: () => void;
  readonly stopPermanently: () => void;
}

export class EvictionMonitor {
  readonly #deps: EvictionMonitorDeps;
  readonly #channel: JoinChannel;
  /** Undefined if this member got its ID without --auto-join, for example from a restore. */
  readonly #identityFile: IdentityFile | undefined;
  readonly #wasForced: boolean;
  #isRemovalReported = false;
  #nextLogMs = 0;

  constructor(deps: EvictionMonitorDeps) {
    this.#deps = deps;
    this.#channel = new JoinChannel(deps, deps.options.autoJoin?.secret);
    const identityFile = new IdentityFile(deps.disk, deps.options);
    this.#identityFile = identityFile.read()?.id === deps.memberId ? identityFile : undefined;
    this.#wasForced = isForcedIncarnation(localRecordsOf(deps.disk, deps.options));
  }

  /** Called when this member has applied its own removal, or a peer has reported it. */
  onRemoved(): void {
    const { members, memberId, suspendClients, stopPermanently } = this.#deps;
    this.#isRemovalReported = true;
    if (members.isRemoved(memberId) && !members.isEvicted(memberId)) stopPermanently();
    else suspendClients();
  }

  /** Must keep running in quarantine, because an evicted member cannot be repaired. */
  *run(): Task {
    const { clock, log, options, raft, isJustRestored, restart, stopPermanently } = this.#deps;
    for (;;) {
      yield* sleep(clock, INTERVAL_MS);
      // A member that was just restored does not query its standing merely because it has no
      // leader. The old cluster may still be running with the same IDs, and report it as evicted.
      const mayBeRemoved = this.#isRemovalReported || (raft.lead === 0n && !isJustRestored());
      const standing = mayBeRemoved ? yield* this.#queryStanding() : "unknown";
      if (this.#isDirectoryReplaced()) {
        log.warn("the data directory was replaced; restarting", { "data-dir": options.dataDir });
        return restart();
      }
      if (standing === "removed") return stopPermanently();
      if (standing === "evicted" && this.#markData()) return restart();
      if (standing === "unknown" && this.#isRemovalReported) {
        this.#logWaiting("no member with a quorum has confirmed why this member was removed");
      }
    }
  }

  /**
   * Reports whether the data directory now holds another member's data, as after a late mount. An
   * emptied directory does not count, because the open files may be the only copy left.
   */
  #isDirectoryReplaced(): boolean {
    const { disk, memberId, options } = this.#deps;
    if (this.#identityFile === undefined) return false;
    try {
      return this.#identityFile.read()?.id !== memberId && hasWal(disk, memberPaths(options).wal);
    } catch {
      // For example, the process has run out of file descriptors.
      return false;
    }
  }

  *#queryStanding(): Task<"evicted" | "removed" | "unknown"> {
    const { memberId, clusterId } = this.#deps;
    const query = { cluster: idText(clusterId), member: idText(memberId) };
    const results = yield* all(
      this.#peerUrls().map((urls) =>
        attempt(this.#channel.send(urls, { action: "standing", query })),
      ),
    );
    const statuses = results.map((result) => (result instanceof JoinRejection ? result.status : 0));
    // A reported eviction takes precedence over a reported removal, because a peer that got its
    // database from an etcd member reports every eviction as a removal.
    if (statuses.includes(JoinStatus.Evicted)) return "evicted";
    if (statuses.includes(JoinStatus.Removed)) return "removed";
    const isUnsupported = statuses.every((status) => status === JoinStatus.Unsupported);
    return isUnsupported && this.#isRemovalReported ? "removed" : "unknown";
  }

  /**
   * Includes the founders, because a learner knows no members until it has received the log. After
   * a recovery from quorum loss, they may still run the old cluster, whose decisions are void.
   */
  #peerUrls(): (readonly string[])[] {
    const { members, memberId, options } = this.#deps;
    const listed = members.all().filter(({ id }) => id !== memberId);
    const founders = [...options.initialCluster].filter(
      ([name]) =>
        !this.#wasForced && name !== options.name && !listed.some((member) => member.name === name),
    );
    return [...listed.map(({ peerUrls }) => peerUrls), ...founders.map(([, urls]) => urls)];
  }

  /** Returns false if the disk is full or failing. */
  #markData(): boolean {
    const { disk, log, options, memberId } = this.#deps;
    try {
      new EvictedData(disk, options).mark(memberId);
    } catch (error) {
      this.#logWaiting((error as Error).message);
      return false;
    }
    log.warn("auto-join has evicted this member; restarting to join again under a new ID", {
      "local-member-id": idText(memberId),
    });
    return true;
  }

  #logWaiting(reason: string): void {
    const { clock, log } = this.#deps;
    if (clock.monotonicMs() < this.#nextLogMs) return;
    this.#nextLogMs = clock.monotonicMs() + LOG_INTERVAL_MS;
    log.warn("waiting to rejoin the cluster", { reason });
  }
}
