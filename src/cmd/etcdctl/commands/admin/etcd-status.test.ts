import assert from "node:assert/strict";
import { test } from "node:test";
import { newMemberReport, newWaits } from "../../../../wire/generated/messages/quorate.ts";
import { newResponseHeader } from "../../../../wire/generated/messages/rpc.ts";
import { newMember } from "../../../../wire/generated/messages/rpc-cluster.ts";
import { newStatusResponse } from "../../../../wire/generated/messages/rpc-maintenance.ts";
import { addEtcdReports, type EtcdFacts } from "./etcd-status.ts";

const IDS = [1n, 2n, 3n];

/** Member 1 counts `linkCount` connections to member 2. All other counts are 1. */
function factsOf(id: bigint, linkCount: number): EtcdFacts {
  const lines = IDS.filter((other) => other !== id).map((other) => {
    const count = id === 1n && other === 2n ? linkCount : 1;
    return `etcd_network_active_peers{Local="${id}",Remote="${other}"} ${count}`;
  });
  const header = { ...newResponseHeader(), clusterId: 9n, memberId: id };
  return {
    endpoint: `m${id}:2379`,
    status: { ...newStatusResponse(), header, leader: 3n },
    members: IDS.map((member) => ({ ...newMember(), id: member, name: `m${member}` })),
    metrics: lines.join("\n"),
    own: { ...newMemberReport(), etcdVersion: "3.5.1", leaderId: 3n, waits: newWaits() },
  };
}

test("a peer that etcd counts once or twice is reachable", () => {
  const isReachable = (linkCount: number): boolean => {
    const facts = IDS.map((id) => factsOf(id, linkCount));
    return addEtcdReports(facts, [])[0]!.report!.members[1]!.reachable;
  };
  assert.deepEqual([0, 1, 2].map(isReachable), [false, true, true]);
});
