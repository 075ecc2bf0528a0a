// The etcdserverpb.Cluster service. Membership changes are implemented in
// server/cluster/membership.ts.

import { parseEtcdUrl } from "../base/urls.ts";
import type { LearnerPromotion } from "../server/cluster/learner-promotion.ts";
import type { Membership } from "../server/cluster/membership.ts";
import type { ReadBarrier } from "../server/replication/reads.ts";
import type { MemberRecord, Members } from "../state/members.ts";
import { Errors } from "../wire/errors.ts";
import {
  decodeMemberAddRequest,
  decodeMemberListRequest,
  decodeMemberPromoteRequest,
  decodeMemberRemoveRequest,
  decodeMemberUpdateRequest,
  encodeMemberAddResponse,
  encodeMemberListResponse,
  encodeMemberPromoteResponse,
  encodeMemberRemoveResponse,
  encodeMemberUpdateResponse,
  type MemberInit,
  type MemberListResponseInit,
} from "../wire/generated/messages/rpc-cluster.ts";
import { Paths } from "../wire/generated/services.ts";
import { type Method, type UnaryCall, unary } from "../wire/rpc.ts";
import { RpcError } from "../wire/status.ts";
import type { ResponseHeaders } from "./common/context.ts";
import { sendBytes } from "./common/send.ts";

/** What the Cluster service needs from the member. */
interface ClusterAdmin extends Pick<Membership, "add" | "remove" | "update"> {
  readonly headers: ResponseHeaders;
  readonly reads: ReadBarrier;
  readonly members: Pick<Members, "all" | "find">;
  readonly promote: LearnerPromotion["promote"];
  /** True if a promotion would be forwarded to a leader that authenticates it. */
  promotionNeedsToken(): boolean;
}

type Handle = (
  member: ClusterAdmin,
  call: UnaryCall,
  bytes: Uint8Array,
  start: number,
  end: number,
) => void;

const HANDLERS: Readonly<Record<string, Handle>> = {
  [Paths.Cluster.MemberAdd]: add,
  [Paths.Cluster.MemberRemove](member, call, bytes, start, end) {
    const { id } = decodeMemberRemoveRequest(bytes, start, end);
    member.remove(id, memberListResponder(member, call, encodeMemberRemoveResponse));
  },
  [Paths.Cluster.MemberUpdate](member, call, bytes, start, end) {
    const { id, peerURLs } = decodeMemberUpdateRequest(bytes, start, end);
    const urls = validatePeerUrls(peerURLs);
    const done = memberListResponder(member, call, encodeMemberUpdateResponse);
    if (urls !== undefined) member.update(id, urls, done);
    else if (member.members.find(id) === undefined) call.fail(Errors.MemberNotFound);
    else call.fail(Errors.MemberBadURLs);
  },
  [Paths.Cluster.MemberPromote](member, call, bytes, start, end) {
    const { id } = decodeMemberPromoteRequest(bytes, start, end);
    const token = call.metadata("token") ?? call.metadata("authorization");
    // The leader re-authorizes a forwarded promotion, but it cannot see the client's certificate.
    if (token === undefined && member.promotionNeedsToken()) {
      call.fail(Errors.NotLeader);
      return;
    }
    const done = memberListResponder(member, call, encodeMemberPromoteResponse);
    member.promote(id, done, token);
  },
  [Paths.Cluster.MemberList](member, call, bytes, start, end) {
    const { linearizable } = decodeMemberListRequest(bytes, start, end);
    const done = memberListResponder(member, call, encodeMemberListResponse);
    const ready = (): void => done(member.members.all());
    if (!linearizable || member.reads.confirm({ ready, fail: done })) ready();
  },
};

export function clusterMethods(member: ClusterAdmin): [string, Method][] {
  return Object.entries(HANDLERS).map(([path, handle]) => [
    path,
    unary((call, bytes, start, end) => {
      // Check the size first, because decoding a million empty URLs would stall the event loop.
      if (end - start > MAX_REQUEST_BYTES) call.fail(Errors.MemberBadURLs);
      else handle(member, call, bytes, start, end);
    }),
  ]);
}

function add(
  member: ClusterAdmin,
  call: UnaryCall,
  bytes: Uint8Array,
  start: number,
  end: number,
): void {
  const { peerURLs, isLearner } = decodeMemberAddRequest(bytes, start, end);
  const urls = validatePeerUrls(peerURLs);
  if (urls === undefined) {
    call.fail(Errors.MemberBadURLs);
    return;
  }
  member.add(urls, isLearner, (result, added) => {
    if (result instanceof RpcError) call.fail(result);
    else {
      const header = member.headers.at(0);
      sendBytes(
        call,
        encodeMemberAddResponse({
          header,
          member: toMessage(added),
          members: result.map(toMessage),
        }),
      );
    }
  });
}

/** Returns a callback that sends `header` and `members`, which every Cluster response has. */
function memberListResponder(
  member: ClusterAdmin,
  call: UnaryCall,
  encode: (message: MemberListResponseInit) => Uint8Array,
): (result: readonly MemberRecord[] | RpcError) => void {
  return (result) => {
    if (result instanceof RpcError) call.fail(result);
    // Responses of this service carry no revision.
    else sendBytes(call, encode({ header: member.headers.at(0), members: result.map(toMessage) }));
  };
}

function toMessage({ id, name, peerUrls, clientUrls, isLearner }: MemberRecord): MemberInit {
  return { id, name, peerURLs: peerUrls, clientURLs: clientUrls, isLearner };
}

/**
 * Maximum total length of a member's peer URLs. While the member is down, its peers try and log
 * every URL. A real member needs a few dozen characters.
 */
const MAX_URLS_LENGTH = 16 * 1024;
const MAX_REQUEST_BYTES: number = 2 * MAX_URLS_LENGTH;

/**
 * Validates peer URLs and returns them in the given order, normalized as etcd stores them. Returns
 * undefined if the list is empty or too long, or if a URL is malformed. This must run before the
 * change is proposed, because etcd members exit if the membership contains a malformed URL.
 */
export function validatePeerUrls(urls: readonly string[]): string[] | undefined {
  const length = urls.reduce((sum, url) => sum + url.length, 0);
  if (urls.length === 0 || length > MAX_URLS_LENGTH) return undefined;
  try {
    return urls.map((url) => parseEtcdUrl(url).text);
  } catch {
    return undefined;
  }
}
