// The part of --auto-join that runs in a member with data. It admits joiners (members that are
// empty, meaning that they have no data, and ask to join), announces this member to disconnected
// peers, and promotes this member if it has joined as a learner. A joiner's predecessor is the
// existing member with the same peer URLs. An admission has these steps:
//
//   linearizable read ─► find the predecessor ─► probe the joiner's URLs
//                     ─► remove the predecessor, if any ─► add the joiner as a learner
//
// An admission keeps no state. Each attempt derives its steps from the membership, so the joiner
// resumes an interrupted admission by asking any member again. docs/internals/auto-join.md explains
// why no step can lose a quorum.

import type { Logger } from "../../base/log.ts";
import { every } from "../../io/every.ts";
import type { Clock, Network, PeerRequest, PeerResponse, Timer } from "../../io/io.ts";
import type { Raft } from "../../raft/raft.ts";
import { compareMajorMinor, idText, type MemberRecord, type Members } from "../../state/members.ts";
import { RpcError } from "../../wire/status.ts";
import type { Membership } from "../cluster/membership.ts";
import { type MemberOptions, MIN_CLUSTER_VERSION } from "../options.ts";
import type { ReadWaiter } from "../replication/reads.ts";
import {
  haveSameUrls,
  JoinChannel,
  JoinRejection,
  type JoinResult,
  STATUS_REMOVED,
} from "./protocol.ts";

/** The interval of announcements and of attempts at promotion. */
const PERIOD_MS = 1000;
/** A learner logs why it was not promoted each time that this many attempts have failed. */
const ATTEMPTS_PER_WARNING = 10;

const NO_QUORUM =
  "the cluster has no quorum; if a majority of the members has lost its data, an operator must " +
  'recover the cluster (see "etcdctl runbook quorum-loss")';

interface JoinServiceDeps {
  readonly clock: Clock;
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
  readonly membership: Pick<Membership, "addMember" | "remove" | "promote">;
  /** Returns true if a linearizable read can be served now. Otherwise calls `waiter` later. */
  readonly readyOrWait: (waiter: ReadWaiter) => boolean;
  /**
   * False if an operator added this member. It then does not promote itself, because the operator
   * may want it to remain a learner.
   */
  readonly isAutoJoined: boolean;
}

type Done = (error?: Error) => void;

export class JoinService {
  readonly #deps: JoinServiceDeps;
  readonly #channel: JoinChannel;
  #timer: Timer | undefined;
  #isAdmitting = false;
  #isPromoting = false;
  #failedPromotions = 0;

  constructor(deps: JoinServiceDeps) {
    this.#deps = deps;
    this.#channel = new JoinChannel(deps.network, deps.options.autoJoin?.secret);
  }

  start(): void {
    const { clock, members, memberId, isAutoJoined } = this.#deps;
    this.#timer = every(clock, PERIOD_MS, () => {
      const self = members.find(memberId);
      // A member has no name until it has published its attributes at its first startup.
      if (self === undefined || self.name === "") return;
      this.#announce(self);
      if (self.isLearner && isAutoJoined) this.#promoteIfCaughtUp();
    });
  }

  stop(): void {
    this.#timer?.cancel();
  }

  handleRequest(request: PeerRequest, respond: (response: PeerResponse) => void): void {
    const { clusterId, members } = this.#deps;
    const state = (): JoinResult => ({ isEmpty: false, clusterId, members: members.all() });
    this.#channel.receive(request, respond, ({ action, members: [joiner], query }, done) => {
      // "prepare" asks an empty member to help bootstrap a new cluster. "probe" and "announce" only
      // get this member's state as their response (protocol.ts).
      if (action === "prepare") done(new Error("it is a member of a cluster"));
      else if (action !== "admit") done(state());
      else if (this.#isAdmitting) done(new Error("another admission is in progress"));
      else {
        this.#isAdmitting = true;
        this.#admit(joiner!, query["version"] ?? "", (error) => {
          this.#isAdmitting = false;
          done(error ?? state());
        });
      }
    });
  }

  /**
   * Announces this member to disconnected peers, so that an empty peer can find the cluster even if
   * its --initial-cluster does not list this member.
   */
  #announce(self: MemberRecord): void {
    const { members, network, options } = this.#deps;
    const all = members.all();
    const disconnected = all
      .filter(({ id }) => id !== self.id && network.activeSinceMs(id) === undefined)
      .map(({ peerUrls }) => peerUrls);
    // The founders are the members in --initial-cluster. The membership may contain none of them,
    // if only while one is being replaced. In that case, announce to the founders too. Otherwise
    // they would not learn that this cluster exists, and could bootstrap a second one.
    const hasFounder = all.some(({ name }) => options.initialCluster.has(name));
    const founders = hasFounder ? [] : options.initialCluster.values();
    for (const urls of [...disconnected, ...founders]) {
      this.#channel.send(urls, { action: "announce", members: [self] }, () => {});
    }
  }

  #admit(joiner: MemberRecord, version: string, done: Done): void {
    const { members } = this.#deps;
    this.#catchUp((readError) => {
      if (readError !== undefined || members.find(joiner.id) !== undefined) {
        done(readError);
        return;
      }
      // Find the predecessor first. If the probe then reaches the empty joiner at the same URLs,
      // the predecessor's disk must be gone.
      const predecessor = members.all().find((member) => haveSameUrls(member, joiner));
      const obstacle = this.#checkJoiner(joiner, version, predecessor);
      if (obstacle !== undefined) {
        done(obstacle);
        return;
      }
      this.#verifyUrls(joiner, (probeError) => {
        if (probeError !== undefined) done(probeError);
        else if (predecessor === undefined) this.#addLearner(joiner, done);
        else this.#replace(predecessor, joiner, done);
      });
    });
  }

  /** Returns why the joiner cannot become a member, or undefined. */
  #checkJoiner(
    { id, name, peerUrls }: MemberRecord,
    version: string,
    predecessor: MemberRecord | undefined,
  ): Error | undefined {
    const { members } = this.#deps;
    if (members.isRemoved(id))
      return new JoinRejection(STATUS_REMOVED, "the member ID has been removed from the cluster");
    const clusterVersion = members.clusterVersion ?? MIN_CLUSTER_VERSION;
    // The negation also rejects NaN, which a non-numeric minor version can produce.
    if (!(compareMajorMinor(version, clusterVersion) >= 0)) {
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
  #verifyUrls({ id, peerUrls }: MemberRecord, done: Done): void {
    this.#channel.send(peerUrls, { action: "probe" }, (state) => {
      if (state instanceof Error) done(new Error(`failed to probe ${peerUrls}: ${state.message}`));
      else if (state.isEmpty && state.members[0]!.id === id) done();
      else done(new Error(`another member is running at ${peerUrls}`));
    });
  }

  #replace(predecessor: MemberRecord, joiner: MemberRecord, done: Done): void {
    const { log, membership } = this.#deps;
    log.warn("removing a member that has lost its data", {
      name: joiner.name,
      "removed-member-id": idText(predecessor.id),
      "replacement-member-id": idText(joiner.id),
    });
    membership.remove(predecessor.id, (result) => {
      if (result instanceof RpcError)
        done(new Error(`failed to remove the old member: ${result.message}`));
      else this.#addLearner(joiner, done);
    });
  }

  #addLearner({ id, peerUrls }: MemberRecord, done: Done): void {
    const { members, membership, options } = this.#deps;
    const { learners } = members.confState();
    if (learners.length >= options.maxLearners) {
      done(new Error(`--max-learners is reached; the learners are [${learners.map(idText)}]`));
      return;
    }
    membership.addMember({ id, peerUrls, isLearner: true, name: "", clientUrls: [] }, (result) => {
      if (result instanceof RpcError) done(new Error(`failed to add a learner: ${result.message}`));
      else done();
    });
  }

  /**
   * Proposes this learner's promotion if it can catch up within one election timeout. The learner
   * makes the proposal itself, because asking the leader to promote it would require an
   * administrator's token when auth is enabled.
   */
  #promoteIfCaughtUp(): void {
    if (this.#isPromoting) return;
    const { clock, log, members, membership, memberId, options } = this.#deps;
    const deadlineMs = clock.monotonicMs() + options.electionMs;
    const finish = (reason?: string): void => {
      this.#isPromoting = false;
      if (reason !== undefined && ++this.#failedPromotions % ATTEMPTS_PER_WARNING === 0) {
        log.warn("waiting to be promoted", { reason });
      }
    };
    this.#isPromoting = true;
    this.#catchUp((error) => {
      if (!members.find(memberId)?.isLearner) finish();
      else if (error !== undefined) finish(error.message);
      else if (clock.monotonicMs() > deadlineMs) finish("it lags by more than an election timeout");
      else {
        membership.promote(memberId, (result) =>
          finish(result instanceof RpcError ? result.message : undefined),
        );
      }
    });
  }

  /** Waits until this member has applied everything that is committed now. */
  #catchUp(done: Done): void {
    const { raft, readyOrWait } = this.#deps;
    if (raft.lead === 0n) done(new Error(NO_QUORUM));
    else if (readyOrWait({ ready: done, fail: ({ message }) => done(new Error(message)) })) done();
  }
}
