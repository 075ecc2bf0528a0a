import assert from "node:assert/strict";
import { test } from "node:test";
import {
  CLUSTER_ID,
  LOCAL_ID,
  MembershipFixture,
} from "../../../test/support/membership-fixture.ts";
import { silentLogger } from "../../base/log.ts";
import { TaskScope } from "../../io/task.ts";
import type { Raft } from "../../raft/raft.ts";
import { Leadership } from "./leadership.ts";

const TWO = 0x22n;
const THREE = 0x33n;

/** Returns a leader that is shutting down, in a connected three-member cluster. */
function stoppingLeader() {
  const cluster = new MembershipFixture();
  cluster
    .withMember(LOCAL_ID, "http://1:1")
    .withMember(TWO, "http://2:2")
    .withMember(THREE, "http://3:3");
  cluster.connected(TWO).clock.advance(1);
  cluster.connected(THREE);
  const targets: bigint[] = [];
  const raft = {
    isLeader: true,
    lead: LOCAL_ID,
    transferLeadership: (to: bigint) => targets.push(to),
  };
  const tasks = new TaskScope();
  const leadership = new Leadership({
    tasks,
    peerStatus: { ...cluster.peerStatus, checkCopy: cluster.peerStatus.checkCopies },
    clock: cluster.clock,
    log: silentLogger,
    network: { activeSinceMs: (id) => cluster.activeSinceMs.get(id), request() {} },
    raft: raft as unknown as Raft,
    members: cluster.applied.state.members,
    memberId: LOCAL_ID,
    clusterId: CLUSTER_ID,
    options: { electionMs: 1000, tickMs: 100, initialElectionTickAdvance: true, name: "m1" },
    placement: { rankSuccessors: (ids) => [...ids], holdLeadership() {} },
    wake() {},
  });
  tasks.spawn("shutdown", leadership.transferForShutdown());
  return {
    ...cluster,
    targets,
    raft,
    get isDone() {
      return tasks.runningNames.length === 0;
    },
  };
}

test("at shutdown, the leader transfers to the longest-connected voter and waits for it", () => {
  const leader = stoppingLeader();
  leader.clock.advance(1000);
  assert.deepEqual([leader.targets, leader.isDone], [[TWO], false]);
  leader.raft.lead = TWO;
  // It keeps running briefly to forward proposals.
  leader.clock.advance(100);
  assert.equal(leader.isDone, false);
  leader.clock.advance(200);
  assert.equal(leader.isDone, true);
});

test("if the next leader stops too, another member takes over", () => {
  const leader = stoppingLeader();
  leader.activeSinceMs.delete(TWO);
  leader.clock.advance(100);
  assert.deepEqual([leader.targets, leader.isDone], [[TWO, THREE], false]);
});

test("if all other members stop too, the leader does not wait for a timeout", () => {
  const leader = stoppingLeader();
  leader.activeSinceMs.clear();
  leader.clock.advance(100);
  assert.equal(leader.isDone, true);
});

test("shutdown proceeds if a member other than the transferee is elected", () => {
  const leader = stoppingLeader();
  leader.raft.lead = 0n;
  leader.clock.advance(100);
  assert.equal(leader.isDone, false);
  leader.raft.lead = THREE;
  leader.clock.advance(300);
  assert.equal(leader.isDone, true);
});
