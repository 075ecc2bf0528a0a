// A fixture for one member's membership services, with a fake raft node and scripted peers.

import { silentLogger } from "../../src/base/log.ts";
import type { PeerRequest, PeerResponse } from "../../src/io/io.ts";
import { PeerError } from "../../src/io/peer-error.ts";
import { type Task, TaskScope, waitFor } from "../../src/io/task.ts";
import type { ProgressStatus, RaftStatus } from "../../src/raft/ready.ts";
import { LearnerPromotion } from "../../src/server/cluster/learner-promotion.ts";
import { Membership } from "../../src/server/cluster/membership.ts";
import type { CopyState, CopyStates } from "../../src/server/cluster/peer-status.ts";
import { ReconfigCheck } from "../../src/server/cluster/reconfig-check.ts";
import { AppliedWait } from "../../src/server/replication/applied-wait.ts";
import type { MemberRecord } from "../../src/state/members.ts";
import { Errors } from "../../src/wire/errors.ts";
import { encodeClusterMemberAttrSetRequest } from "../../src/wire/generated/messages/membership.ts";
import type { ConfChange } from "../../src/wire/generated/messages/raft.ts";
import { ConfChangeType } from "../../src/wire/generated/messages/raft.ts";
import { RequestField } from "../../src/wire/internal-raft-request.ts";
import { RpcError } from "../../src/wire/status.ts";
import { AppliedState } from "../model/applied-state.ts";
import { SimRandom } from "../simulation/sim-random.ts";
import { ManualClock } from "./manual-clock.ts";

export const LOCAL_ID = 0x11n;
export const CLUSTER_ID = 0xccn;

/** The result of a change: the members' peer URLs, or the error message. */
type ResponseValue = string[] | string;

export class MembershipFixture {
  readonly clock: ManualClock = new ManualClock();
  readonly applied: AppliedState = new AppliedState({ maxLearners: 1 });
  readonly tasks: TaskScope = new TaskScope();
  readonly membership: Membership;
  readonly promotion: LearnerPromotion;
  readonly appliedWait: AppliedWait;
  /** The changes proposed to raft, in order. */
  readonly proposed: ConfChange[] = [];
  /** The time at which each peer connected. Peers without an entry are down. */
  readonly activeSinceMs: Map<bigint, number> = new Map();
  /** The state of members' data. Default: usable if the member is connected. */
  readonly copies: Map<bigint, CopyState> = new Map();
  readonly peerStatus = {
    checkCopies: (): Task<CopyStates> =>
      waitFor((resume) =>
        resume((id) => {
          const isUp = id === LOCAL_ID || this.activeSinceMs.has(id);
          return this.copies.get(id) ?? (isUp ? "usable" : "unknown");
        }),
      ),
  };
  readonly peerRequests: (PeerRequest & { readonly url: string })[] = [];
  /** Each member's match index, as the leader sees it. */
  readonly match: Map<bigint, number> = new Map();
  responses: ((url: string) => PeerResponse | PeerError)[] = [];
  proposeResult: "ok" | "dropped" | "unavailable" = "ok";
  lead: bigint = LOCAL_ID;
  commitIndex = 0;

  constructor(isStrict = true) {
    const { clock } = this;
    const log = silentLogger;
    const { members } = this.applied.state;
    const network = {
      activeSinceMs: (id: bigint) => this.activeSinceMs.get(id),
      request: (
        url: string,
        request: PeerRequest,
        done: (response: PeerResponse | PeerError) => void,
      ) => {
        this.peerRequests.push({ ...request, url });
        done(this.responses.shift()?.(url) ?? new PeerError("refused", "connection refused"));
      },
    };
    const ids = { memberId: LOCAL_ID, clusterId: CLUSTER_ID };
    const check = isStrict
      ? new ReconfigCheck({ clock, log, members, network, peerStatus: this.peerStatus, ...ids })
      : undefined;
    const options = { electionMs: 1000 };
    this.membership = new Membership({
      clock,
      random: new SimRandom(1),
      tasks: this.tasks,
      log,
      members,
      check,
      options,
      memberId: LOCAL_ID,
      raft: {
        proposeConfChange: (change) => {
          if (this.proposeResult === "ok") this.proposed.push(change as ConfChange);
          return this.proposeResult;
        },
      },
      timeoutError: () => Errors.Timeout,
      wake() {},
    });
    this.appliedWait = new AppliedWait(
      clock,
      () => this.commitIndex,
      () => this.applied.state.appliedIndex,
    );
    const raft = this.#raft();
    this.promotion = new LearnerPromotion({
      clock,
      tasks: this.tasks,
      log,
      members,
      reconfigCheck: check,
      options,
      network,
      raft,
      memberId: LOCAL_ID,
      membership: this.membership,
      appliedWait: this.appliedWait,
    });
  }

  /** Adds a member without proposing a change. */
  withMember(id: bigint, url: string, given: { name?: string; isLearner?: boolean } = {}): this {
    const { name = `m${id}`, isLearner = false } = given;
    const context = Buffer.from(
      `{"id":${id},"peerURLs":["${url}"]${isLearner ? ',"isLearner":true' : ""}}`,
    );
    const type = isLearner
      ? ConfChangeType.ConfChangeAddLearnerNode
      : ConfChangeType.ConfChangeAddNode;
    this.apply({ type, nodeId: id, context, id: 1n });
    if (name !== "") {
      const memberAttributes = { name, clientUrls: [] };
      const request = encodeClusterMemberAttrSetRequest({ memberID: id, memberAttributes });
      this.applied.apply(RequestField.ClusterMemberAttrSet, request);
    }
    return this;
  }

  /** Marks the given peers as connected for a long time. */
  connected(...ids: bigint[]): this {
    for (const id of ids) this.activeSinceMs.set(id, this.clock.monotonicMs() - 60_000);
    return this;
  }

  apply(change: ConfChange): void {
    const { state } = this.applied;
    const confState = {
      voters: [],
      learners: [],
      votersOutgoing: [],
      learnersNext: [],
      autoLeave: false,
    };
    const outcome = state.applyConfChange(state.appliedIndex + 1, 1, change, () => confState);
    this.membership.prepareResponse(outcome);
  }

  /** Applies all proposed changes, then lets raft advance. */
  settle(): void {
    for (const change of this.proposed.splice(0)) this.apply(change);
    this.membership.sendResponses();
    this.appliedWait.notifyApplied();
  }

  #raft() {
    const cluster = this;
    return {
      get isLeader() {
        return cluster.lead === LOCAL_ID;
      },
      get lead() {
        return cluster.lead;
      },
      status: (): RaftStatus => {
        const progress = new Map(
          [...cluster.match].map(([id, match]) => [id, { match } as ProgressStatus]),
        );
        return { id: LOCAL_ID, progress } as unknown as RaftStatus;
      },
    };
  }
}

/** Records the response of a request. */
class ResponseRecorder {
  value: ResponseValue | undefined;

  readonly done = (result: readonly MemberRecord[] | RpcError): void => {
    this.value =
      result instanceof RpcError
        ? result.message
        : result.map(({ peerUrls }) => peerUrls.join(" "));
  };
}

export function recordResponse(): ResponseRecorder {
  return new ResponseRecorder();
}
