// The part of --auto-join that runs in a member with data. It admits joiners (members that are
// empty, meaning that they have no data, and ask to join), announces this member to disconnected
// peers, and promotes this member if it has joined as a learner. A joiner's predecessor is the
// existing member with the same peer URLs. An admission has these steps:
//
//   linearizable read ─► find the predecessor ─► probe the joiner's URLs
//                     ─► evict a dead learner, if --max-learners is reached
//                     ─► evict the predecessor, if any ─► add the joiner as a learner
//
// An admission keeps no state. Each attempt derives its steps from the membership, so the joiner
// resumes an interrupted admission by asking any member again. docs/internals/auto-join.md explains
// why no step can lose a quorum.

import { KeyedMap } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import type { Clock, Network, PeerRequest, PeerResponse, Random } from "../../io/io.ts";
import { attempt, sleep, type Task, type TaskScope, waitFor } from "../../io/task.ts";
import { quorumOf } from "../../raft/quorum.ts";
import type { Raft } from "../../raft/raft.ts";
import { isAutoJoinId } from "../../server/cluster/identity-file.ts";
import type { MembersDone, Membership } from "../../server/cluster/membership.ts";
import type { PeerStatus } from "../../server/cluster/peer-status.ts";
import { type MemberOptions, MIN_CLUSTER_VERSION } from "../../server/options.ts";
import { awaitReadBarrier, type ReadWaiter } from "../../server/replication/reads.ts";
import {
  compareMajorMinor,
  idText,
  isVersion,
  type MemberRecord,
  type Members,
} from "../../state/members.ts";
import { RpcError } from "../../wire/status.ts";
import {
  haveSameUrls,
  JoinChannel,
  JoinRejection,
  type JoinRequest,
  JoinStatus,
  type PeerState,
} from "./protocol.ts";

/** The interval of announcements and of attempts at promotion. */
const JOIN_PERIOD_MS = 1000;
/** A learner logs why it was not promoted each time that this many attempts have failed. */
const ATTEMPTS_PER_WARNING = 10;
/**
 * How long a learner must be disconnected before it has to make way for a joiner. This outlasts a
 * restart of its process. A learner that returns later joins again.
 */
const DEAD_LEARNER_MS = 30_000;

const NO_QUORUM =
  "the cluster has no quorum; if a majority of the members has lost its data, an operator must " +
  'recover the cluster (see "etcdctl runbook quorum-loss")';

interface JoinServiceDeps {
  readonly clock: Clock;
  readonly tasks: TaskScope;
  readonly random: Random;
  readonly log: Logger;
  readonly options: Pick<
    MemberOptions,
    "autoJoin" | "electionMs" | "initialCluster" | "maxLearners"
  >;
  readonly memberId: bigint;
  readonly clusterId: bigint;
  readonly network: Pick<Network, "request" | "activeSinceMs">;
  readonly raft: Pick<Raft, "lead">;
  readonly members: Members;
  readonly peerStatus: Pick<PeerStatus, "checkCopies">;
  readonly membership: Pick<Membership, "addMember" | "evict" | "promote">;
  /** Returns true if a linearizable read can be served now. Otherwise calls `waiter` later. */
  readonly readyOrWait: (waiter: ReadWaiter) => boolean;
}

export class JoinService {
  readonly #deps: JoinServiceDeps;
  readonly #channel: JoinChannel;
  /** When this member first saw each currently disconnected learner as disconnected. */
  #disconnectedSinceMs = new KeyedMap<bigint, number>();
  #isAdmitting = false;

  constructor(deps: JoinServiceDeps) {
    this.#deps = deps;
    this.#channel = new JoinChannel(deps, deps.options.autoJoin?.secret);
  }

  start(): void {
    const { tasks, memberId } = this.#deps;
    tasks.spawn("auto-join announcements", this.#watchPeers());
    // An operator who has added this member may want it to remain a learner.
    if (isAutoJoinId(memberId)) tasks.spawn("auto-join promotion", this.#becomeVoter());
  }

  handleRequest(request: PeerRequest, respond: (response: PeerResponse) => void): void {
    const { tasks } = this.#deps;
    this.#channel.receive(request, respond, (join, done) => {
      if (join.action === "probe" || join.action === "announce") done(this.#state());
      else if (join.action === "prepare" || join.action === "bootstrap")
        done(new Error("it is a member of a cluster"));
      else {
        const ifCanceled = new Error("it is quarantined or stopping");
        tasks.serve("auto-join request", attempt(this.#serve(join)), done, ifCanceled);
      }
    });
  }

  /** Reports whether auto-join has added this learner, and it has been disconnected for long. */
  isDeadLearner({ id }: MemberRecord): boolean {
    const { clock, network } = this.#deps;
    const sinceMs = this.#disconnectedSinceMs.get(id) ?? Number.POSITIVE_INFINITY;
    const isDisconnected = network.activeSinceMs(id) === undefined;
    return isAutoJoinId(id) && isDisconnected && clock.monotonicMs() - sinceMs >= DEAD_LEARNER_MS;
  }

  /**
   * Checks that the cluster can do without a member's data, which may be intact on a volume that is
   * not mounted. A quorum does not prove that, because corrupted and diverged members vote too.
   *
   * @throws Error unless a majority of the other voters has usable data
   */
  *requireUsableMajority(excludedId: bigint): Task {
    const { members, peerStatus } = this.#deps;
    const copyOf = yield* peerStatus.checkCopies();
    const others = members.confState().voters.filter((id) => id !== excludedId);
    const usable = others.filter((id) => copyOf(id) === "usable");
    if (usable.length >= quorumOf(others.length)) return;
    const copies = others.map((id) => `${idText(id)}: ${copyOf(id)}`);
    throw new Error(`too few members have usable data (${copies.join("; ")})`);
  }

  #state(): PeerState {
    const { clusterId, members } = this.#deps;
    return { isEmpty: false, clusterId, members: members.all() };
  }

  *#serve({ action, members: [joiner], query }: Required<JoinRequest>): Task<PeerState> {
    if (action === "admit") yield* this.#admitOneAtATime(joiner!, query["version"] ?? "");
    else yield* this.#checkStanding(query);
    return this.#state();
  }

  /** @throws JoinRejection if the member has been removed */
  *#checkStanding({ cluster, member = "", damaged }: Readonly<Record<string, string>>): Task {
    const { clusterId, members } = this.#deps;
    if (cluster !== idText(clusterId)) throw new Error("it belongs to another cluster");
    if (!/^[0-9a-f]{1,16}$/.test(member)) throw new Error("malformed member ID");
    const id = BigInt(`0x${member}`);
    // Only an operator's removal is final, so any other response needs a quorum.
    if (!members.isRemoved(id) || members.isEvicted(id)) yield* this.#catchUp();
    const givesUpData = members.isRemoved(id) ? members.isEvicted(id) : damaged !== undefined;
    if (givesUpData) yield* this.requireUsableMajority(id);
    // Check again, because an operator may have removed the successor in the meantime.
    if (members.isEvicted(id)) throw new JoinRejection(JoinStatus.Evicted, "it was evicted");
    if (members.isRemoved(id)) throw new JoinRejection(JoinStatus.Removed, "it was removed");
  }

  // --- Announcements

  *#watchPeers(): Task {
    const { clock, members, memberId, network } = this.#deps;
    for (;;) {
      yield* sleep(clock, JOIN_PERIOD_MS);
      const nowMs = clock.monotonicMs();
      this.#disconnectedSinceMs = new KeyedMap(
        members
          .confState()
          .learners.filter((id) => id !== memberId && network.activeSinceMs(id) === undefined)
          .map((id) => [id, this.#disconnectedSinceMs.get(id) ?? nowMs]),
      );
      const self = members.find(memberId);
      // A member has no name until it has published its attributes at its first startup.
      if (self !== undefined && self.name !== "") this.#announce(self);
    }
  }

  /**
   * Announces this member to disconnected peers, so that an empty peer can find the cluster even if
   * its --initial-cluster does not list this member.
   */
  #announce(self: MemberRecord): void {
    const { members, network, options, tasks } = this.#deps;
    const all = members.all();
    const disconnected = all
      .filter(({ id }) => id !== self.id && network.activeSinceMs(id) === undefined)
      .map(({ peerUrls }) => peerUrls);
    // The founders are the members in --initial-cluster. The membership may contain none of them,
    // if only while one is being replaced. In that case, announce to the founders too. Otherwise
    // a founder that restarts at that moment would never find this cluster.
    const hasFounder = all.some(({ name }) => options.initialCluster.has(name));
    const founders = hasFounder ? [] : options.initialCluster.values();
    for (const urls of [...disconnected, ...founders]) {
      // Do not wait for the response, because an unreachable peer would delay the next round.
      const announcement = this.#channel.send(urls, { action: "announce", members: [self] });
      tasks.spawn("auto-join announcement", attempt(announcement));
    }
  }

  // --- Admissions

  *#admitOneAtATime(joiner: MemberRecord, version: string): Task {
    if (this.#isAdmitting) throw new Error("another admission is in progress");
    this.#isAdmitting = true;
    try {
      yield* this.#admit(joiner, version);
    } finally {
      this.#isAdmitting = false;
    }
  }

  /** @throws Error with the reason for the joiner's log */
  *#admit(joiner: MemberRecord, version: string): Task {
    const { members, membership } = this.#deps;
    yield* this.#catchUp();
    const existing = members.find(joiner.id);
    if (existing !== undefined && haveSameUrls(existing, joiner)) return;
    // Find the predecessor first. If the probe then reaches the empty joiner at the same URLs, the
    // predecessor is not running.
    const predecessor = members.all().find((member) => haveSameUrls(member, joiner));
    const obstacle = this.#checkJoiner(joiner, version, predecessor);
    if (obstacle !== undefined) throw obstacle;
    if (predecessor?.isLearner === false) yield* this.requireUsableMajority(predecessor.id);
    yield* this.#verifyUrls(joiner);
    // Do not evict the predecessor before its replacement can be added.
    if (!predecessor?.isLearner) yield* this.#makeRoomForLearner();
    if (predecessor !== undefined) {
      yield* this.#evict(predecessor, "removing a member that has lost its data", joiner);
    }
    yield* change("failed to add a learner", (done) =>
      membership.addMember({ ...joiner, isLearner: true, name: "" }, done),
    );
  }

  /** Returns why the joiner cannot become a member, or undefined. */
  #checkJoiner(
    { id, name, peerUrls }: MemberRecord,
    version: string,
    predecessor: MemberRecord | undefined,
  ): Error | undefined {
    const { members } = this.#deps;
    if (members.isRemoved(id) || members.find(id) !== undefined) {
      return new JoinRejection(JoinStatus.Removed, "the member ID has already been used");
    }
    if (predecessor?.isLearner && !isAutoJoinId(predecessor.id)) {
      return new Error(
        "an operator has added a learner with its peer URLs; start it without --auto-join, or " +
          `run "etcdctl member remove ${idText(predecessor.id)}"`,
      );
    }
    if (!isVersion(version)) return new Error("its version is malformed");
    const clusterVersion = members.clusterVersion ?? MIN_CLUSTER_VERSION;
    if (compareMajorMinor(version, clusterVersion) < 0) {
      return new Error(`version ${version} is older than the cluster version ${clusterVersion}`);
    }
    // A member has no name until it has started for the first time.
    const conflict = members
      .all()
      .find((member) =>
        member === predecessor
          ? member.name !== name && member.name !== ""
          : member.name === name || member.peerUrls.some((url) => peerUrls.includes(url)),
      );
    if (conflict === undefined) return undefined;
    return new Error(
      `its name or peer URLs conflict with ${conflict.name}=${conflict.peerUrls}; correct the ` +
        `configuration, or run "etcdctl member remove ${idText(conflict.id)}"`,
    );
  }

  /** Checks that the joiner is still empty, and that its peer URLs lead to it. */
  *#verifyUrls({ id, peerUrls }: MemberRecord): Task {
    const state = yield* attempt(this.#channel.send(peerUrls, { action: "probe" }));
    if (state instanceof Error) {
      // The joiner has chosen the URLs, so it must not learn what they respond with.
      const reason = state instanceof JoinRejection ? `HTTP status ${state.status}` : state.message;
      throw new Error(`failed to probe ${peerUrls}: ${reason}`);
    }
    if (!state.isEmpty || state.self.id !== id) {
      throw new Error(`another member is running at ${peerUrls}`);
    }
  }

  /** @throws Error if --max-learners is reached and no learner is dead */
  *#makeRoomForLearner(): Task {
    const { members, options } = this.#deps;
    const learners = members.all().filter(({ isLearner }) => isLearner);
    if (learners.length < options.maxLearners) return;
    const dead = learners.find((learner) => this.isDeadLearner(learner));
    if (dead === undefined) {
      const ids = learners.map(({ id }) => idText(id));
      throw new Error(
        `--max-learners is reached; the learners are [${ids}]; a standby needs a limit of 2`,
      );
    }
    yield* this.#evict(dead, "removing a learner that has failed while joining");
  }

  *#evict({ id, peerUrls }: MemberRecord, message: string, replacement?: MemberRecord): Task {
    const { log, membership } = this.#deps;
    log.warn(message, {
      "removed-member-id": idText(id),
      "removed-member-peer-urls": peerUrls,
      ...(replacement && {
        name: replacement.name,
        "replacement-member-id": idText(replacement.id),
      }),
    });
    yield* change("failed to remove the old member", (done) => membership.evict(id, done));
  }

  // --- Promotion

  *#becomeVoter(): Task {
    const { clock, log, members, memberId } = this.#deps;
    let failureCount = 0;
    while (members.find(memberId)?.isLearner !== false) {
      yield* sleep(clock, JOIN_PERIOD_MS);
      const self = members.find(memberId);
      // Wait until this member has received its own addition and has published its name.
      if (!self?.isLearner || self.name === "") continue;
      const error = yield* attempt(this.#promoteIfCaughtUp());
      if (error instanceof Error && ++failureCount % ATTEMPTS_PER_WARNING === 0) {
        log.warn("waiting to be promoted", { reason: error.message });
      }
    }
  }

  /**
   * Proposes this learner's promotion if it can catch up within one election timeout. The learner
   * makes the proposal itself, because asking the leader to promote it would require an
   * administrator's token when auth is enabled.
   */
  *#promoteIfCaughtUp(): Task {
    const { clock, members, membership, memberId, options } = this.#deps;
    const deadlineMs = clock.monotonicMs() + options.electionMs;
    yield* this.#catchUp();
    if (!members.find(memberId)?.isLearner) return;
    if (clock.monotonicMs() > deadlineMs)
      throw new Error("it lags by more than an election timeout");
    yield* change("the promotion failed", (done) => membership.promote(memberId, done));
  }

  /** Waits until this member has applied everything that is committed now. */
  *#catchUp(): Task {
    const { raft, readyOrWait } = this.#deps;
    if (raft.lead === 0n) throw new Error(NO_QUORUM);
    yield* awaitReadBarrier(readyOrWait);
  }
}

/** Waits for a membership change. @throws Error that starts with `errorPrefix` */
function* change(errorPrefix: string, propose: (done: MembersDone) => void): Task {
  const result = yield* waitFor<readonly MemberRecord[] | RpcError>(propose);
  if (result instanceof RpcError) throw new Error(`${errorPrefix}: ${result.message}`);
}
