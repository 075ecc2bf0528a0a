// The Cluster service: membership queries and changes.

import type {
  MemberAddRequestInit,
  MemberAddResponse,
  MemberListRequestInit,
  MemberListResponse,
  MemberPromoteRequestInit,
  MemberPromoteResponse,
  MemberRemoveRequestInit,
  MemberRemoveResponse,
  MemberUpdateRequestInit,
  MemberUpdateResponse,
} from "../../wire/generated/codecs/rpc-cluster.ts";
import {
  MemberAddRequest_DESCRIPTOR,
  MemberAddResponse_DESCRIPTOR,
  MemberListRequest_DESCRIPTOR,
  MemberListResponse_DESCRIPTOR,
  MemberPromoteRequest_DESCRIPTOR,
  MemberPromoteResponse_DESCRIPTOR,
  MemberRemoveRequest_DESCRIPTOR,
  MemberRemoveResponse_DESCRIPTOR,
  MemberUpdateRequest_DESCRIPTOR,
  MemberUpdateResponse_DESCRIPTOR,
} from "../../wire/generated/descriptors/rpc-cluster.ts";
import { ClusterPaths } from "../../wire/generated/paths/cluster.ts";
import type { CallOptions, Calls } from "./call-engine.ts";
import { unaryMethod } from "./methods.ts";

const memberAdd = unaryMethod(
  ClusterPaths.MemberAdd,
  "write",
  MemberAddRequest_DESCRIPTOR,
  MemberAddResponse_DESCRIPTOR,
);
const memberRemove = unaryMethod(
  ClusterPaths.MemberRemove,
  "write",
  MemberRemoveRequest_DESCRIPTOR,
  MemberRemoveResponse_DESCRIPTOR,
);
const memberUpdate = unaryMethod(
  ClusterPaths.MemberUpdate,
  "write",
  MemberUpdateRequest_DESCRIPTOR,
  MemberUpdateResponse_DESCRIPTOR,
);
const memberPromote = unaryMethod(
  ClusterPaths.MemberPromote,
  "write",
  MemberPromoteRequest_DESCRIPTOR,
  MemberPromoteResponse_DESCRIPTOR,
);
const memberList = unaryMethod(
  ClusterPaths.MemberList,
  "read",
  MemberListRequest_DESCRIPTOR,
  MemberListResponse_DESCRIPTOR,
);

/** The Cluster service: membership queries and changes. */
export class Cluster {
  readonly #engine: Calls;

  constructor(engine: Calls) {
    this.#engine = engine;
  }

  /** Adds a member, optionally as a learner. The new member must then be started. */
  memberAdd(request: MemberAddRequestInit, options?: CallOptions): Promise<MemberAddResponse> {
    return this.#engine.unary(memberAdd, request, options);
  }

  /** Removes a member permanently. It cannot rejoin with the same ID. */
  memberRemove(
    request: MemberRemoveRequestInit,
    options?: CallOptions,
  ): Promise<MemberRemoveResponse> {
    return this.#engine.unary(memberRemove, request, options);
  }

  /** Changes the peer URLs of a member. */
  memberUpdate(
    request: MemberUpdateRequestInit,
    options?: CallOptions,
  ): Promise<MemberUpdateResponse> {
    return this.#engine.unary(memberUpdate, request, options);
  }

  /** Promotes a learner that has caught up to a voter. */
  memberPromote(
    request: MemberPromoteRequestInit,
    options?: CallOptions,
  ): Promise<MemberPromoteResponse> {
    return this.#engine.unary(memberPromote, request, options);
  }

  /** Returns all members. Set `linearizable` to rule out a stale list. */
  memberList(
    request: MemberListRequestInit = {},
    options?: CallOptions,
  ): Promise<MemberListResponse> {
    return this.#engine.unary(memberList, request, options);
  }
}
