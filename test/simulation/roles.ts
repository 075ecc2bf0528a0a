// Changes the roles of members in a `TestCluster`.

import assert from "node:assert/strict";
import type { PeerHandlers } from "../../src/io/io.ts";
import type { Member } from "../../src/server/member/member.ts";
import { textResponse } from "../../src/server/peer-http.ts";
import { PEER_RPC_PREFIX, type PeerMethod } from "../../src/server/peer-rpc.ts";
import type { MessageType } from "../../src/wire/generated/messages/raft.ts";
import type { TestCluster } from "./test-cluster.ts";

/** Restarts a member so that, like etcd, it runs no consistency check and reports no status. */
export function restartAsEtcd(cluster: TestCluster, at: number): Member {
  if (cluster.running.some(({ options }) => options.name === `m${at}`)) cluster.stop(at);
  const member = cluster.start(at, { consistencyCheckMs: 0 });
  for (const method of ["Report", "Checksums"] as const) {
    interceptPeerMethod(member, method, (_, respond) =>
      respond(textResponse(404, "404 page not found")),
    );
  }
  assert.ok(cluster.awaitReady());
  return member;
}

/** Lets `intercept` handle the member's incoming requests for one method of the peer protocol. */
export function interceptPeerMethod(
  { peerRequests }: Member,
  method: PeerMethod,
  intercept: PeerHandlers["onRequest"],
): void {
  const handle = peerRequests.handle.bind(peerRequests);
  peerRequests.handle = (request, respond) =>
    (request.path === PEER_RPC_PREFIX + method ? intercept : handle)(request, respond);
}

export function moveLeader(cluster: TestCluster, to: Member): void {
  assert.ok(cluster.until(() => cluster.leader !== undefined));
  cluster.leader!.cluster.leadership.move(to.id, () => {});
  assert.ok(cluster.until(() => cluster.leader === to));
}

/** Makes a member ignore one type of Raft message, unnoticed by any cause check, until undone. */
export function dropMessages(cluster: TestCluster, node: number, type: MessageType): () => void {
  const handlers = cluster.world.network.networkOf(BigInt(node))!.handlers!;
  const onMessage = handlers.onMessage.bind(handlers);
  handlers.onMessage = (message, ...rest) => {
    if (message.type !== type) onMessage(message, ...rest);
  };
  return () => {
    handlers.onMessage = onMessage;
  };
}
