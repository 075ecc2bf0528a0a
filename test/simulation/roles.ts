// Changes the roles of members in a `SmallCluster`.

import assert from "node:assert/strict";
import type { Member } from "../../src/server/member/member.ts";
import { textResponse } from "../../src/server/peer-http.ts";
import type { SmallCluster } from "./small-cluster.ts";

/** Restarts a member so that, like etcd, it runs no consistency check and reports no status. */
export function restartAsEtcd(cluster: SmallCluster, at: number): Member {
  if (cluster.running.some(({ options }) => options.name === `m${at}`)) cluster.stop(at);
  const member = cluster.start(at, { consistencyCheckMs: 0 });
  const handleRequest = () => textResponse(404, "404 page not found");
  Object.assign(member.consistency, { handleRequest });
  Object.assign(member.peerStatus, { handleRequest });
  assert.ok(cluster.awaitReady());
  return member;
}

export function moveLeader(cluster: SmallCluster, to: Member): void {
  assert.ok(cluster.until(() => cluster.leader !== undefined));
  cluster.leader!.leadership.move(to.id, () => {});
  assert.ok(cluster.until(() => cluster.leader === to));
}
