// The etcdserverpb.Cluster service. Membership changes are implemented in
// server/cluster/membership.ts.

import { parseEtcdUrl } from "../base/urls.ts";
import type { LearnerPromotion } from "../server/cluster/learner-promotion.ts";
import type { MembersDone, Membership } from "../server/cluster/membership.ts";
import type { ReadBarrier } from "../server/replication/reads.ts";
import type { MemberRecord, Members } from "../state/members.ts";
import { Errors } from "../wire/errors.ts";
import type { MemberInit, MemberListResponseInit } from "../wire/generated/messages/rpc-cluster.ts";
import { Paths } from "../wire/generated/services.ts";
import { type Method, type UnaryCall, type UnaryHandler, unary } from "../wire/rpc.ts";
import { isOutcomeUnknown, RpcError } from "../wire/status.ts";
import type { ResponseHeaders } from "./common/context.ts";
import { afterReadBarrier, unaryRpc } from "./common/send.ts";

/** What the Cluster service needs from the local member. */
interface ClusterAdmin extends Pick<Membership, "add" | "remove" | "update"> {
  readonly headers: ResponseHeaders;
  readonly reads: ReadBarrier;
  readonly members: Pick<Members, "all" | "find">;
  readonly promote: LearnerPromotion["promote"];
  /** True if a promotion would be forwarded to a leader that authenticates it. */
  promotionNeedsToken(): boolean;
}

export function clusterMethods(admin: ClusterAdmin): [string, Method][] {
  /**
   * Returns a callback that sends `header` and `members`, which every response of this service has.
   * The header carries no revision.
   */
  const sendMembers =
    (call: UnaryCall, respond: (response: MemberListResponseInit) => void) =>
    (result: readonly MemberRecord[] | RpcError): void => {
      if (result instanceof RpcError) call.fail(result);
      else
        respond({
          header: admin.headers.encode(/* revision */ 0),
          members: result.map(toMessage),
        });
    };
  return [
    unaryRpc(Paths.Cluster.MemberAdd, (call, { peerURLs, isLearner }, respond) => {
      const urls = validatePeerUrls(peerURLs);
      if (urls === undefined) {
        call.fail(Errors.MemberBadURLs);
        return;
      }
      admin.add(
        urls,
        isLearner,
        (result, added) => {
          sendMembers(call, (list) => respond({ ...list, member: toMessage(added) }))(result);
        },
        call,
      );
    }),
    unaryRpc(Paths.Cluster.MemberRemove, (call, { id }, respond) => {
      admin.remove(id, sendMembers(call, respond), call);
    }),
    unaryRpc(Paths.Cluster.MemberUpdate, (call, { id, peerURLs }, respond) => {
      const urls = validatePeerUrls(peerURLs);
      if (urls !== undefined) admin.update(id, urls, sendMembers(call, respond), call);
      else if (admin.members.find(id) === undefined) call.fail(Errors.MemberNotFound);
      else call.fail(Errors.MemberBadURLs);
    }),
    unaryRpc(Paths.Cluster.MemberPromote, (call, { id }, respond) => {
      const token = call.metadata("token") ?? call.metadata("authorization");
      // The leader re-authorizes a forwarded promotion, but it cannot see the client's certificate.
      // A client without a token must therefore send the request to the leader.
      if (token === undefined && admin.promotionNeedsToken()) return call.fail(Errors.NotLeader);
      const done: MembersDone = (result) => {
        if (result instanceof RpcError) call.mayHaveWritten = isOutcomeUnknown(result);
        sendMembers(call, respond)(result);
      };
      // The promotion is proposed here or forwarded to the leader, possibly several times.
      call.mayHaveWritten = true;
      admin.promote(id, done, token);
    }),
    unaryRpc(Paths.Cluster.MemberList, (call, { linearizable }, respond) => {
      const ready = (): void => sendMembers(call, respond)(admin.members.all());
      if (linearizable) afterReadBarrier(admin, call, ready);
      else ready();
    }),
  ].map(([path, { handle }]) => [path, withSizeLimit(handle)]);
}

/** Checks the size before decoding, because a million empty URLs would stall the event loop. */
function withSizeLimit(handle: UnaryHandler): Method {
  return unary((call, bytes, start, end) => {
    if (end - start > MAX_REQUEST_BYTES) call.fail(Errors.MemberBadURLs);
    else handle(call, bytes, start, end);
  });
}

function toMessage({ id, name, peerUrls, clientUrls, isLearner }: MemberRecord): MemberInit {
  return { id, name, peerURLs: peerUrls, clientURLs: clientUrls, isLearner };
}

/**
 * Maximum total length of a member's peer URLs. It is limited because, while the member is down,
 * its peers dial every URL and log each failure. A real member needs a few dozen characters.
 * @atLeast 256 An ordinary member must fit.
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
