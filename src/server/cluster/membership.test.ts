import assert from "node:assert/strict";
import { test } from "node:test";
import {
  LOCAL_ID,
  MembershipFixture,
  recordResponse,
} from "../../../test/support/membership-fixture.ts";
import { PeerError } from "../../io/peer-error.ts";
import { decodeMember } from "../../state/members.ts";
import { Errors } from "../../wire/errors.ts";
import { ConfChangeType } from "../../wire/generated/messages/raft.ts";
import { memberIdOf } from "./identity.ts";

const TWO = 0x22n;
const THREE = 0x33n;
const FOUR = 0x44n;

function threeMembers(isStrict = true): MembershipFixture {
  return new MembershipFixture(isStrict)
    .withMember(LOCAL_ID, "http://1:1")
    .withMember(TWO, "http://2:2")
    .withMember(THREE, "http://3:3")
    .connected(TWO, THREE);
}

test("an added member's ID comes from its URLs and the time; the response waits for raft", () => {
  const cluster = threeMembers();
  const { membership, clock } = cluster;
  const response = recordResponse();
  membership.add(["http://5:5", "http://4:4"], /* isLearner */ true, response.done);
  const [change] = cluster.proposed;
  const second = Math.floor(clock.wallMs() / 1000);
  assert.equal(change!.nodeId, memberIdOf(["http://4:4", "http://5:5"], `${second}`));
  assert.equal(change!.type, ConfChangeType.ConfChangeAddLearnerNode);
  assert.deepEqual(decodeMember(change!.context), {
    id: change!.nodeId,
    peerUrls: ["http://4:4", "http://5:5"],
    isLearner: true,
    name: "",
    clientUrls: [],
    isPromote: false,
  });
  cluster.apply(cluster.proposed.shift()!);
  assert.deepEqual([response.value], [undefined]);
  membership.sendResponses();
  assert.equal(response.value?.length, 4);
});

test("a removal must leave a quorum of copies that are as good as the removed one", () => {
  const cases = [
    [["usable", "usable", "quarantined"], false],
    [["usable", "usable", "disputed"], false],
    [["usable", "usable", "unknown"], false],
    [["disputed", "usable", "disputed"], false],
    [["usable", "disputed", "quarantined"], false],
    [["usable", "quarantined", "usable"], true],
    [["usable", "unknown", "usable"], true],
    [["disputed", "disputed", "usable"], true],
  ] as const;
  for (const [[local, removed, other], isAllowed] of cases) {
    const cluster = threeMembers().connected(TWO, THREE);
    cluster.copies.set(LOCAL_ID, local).set(TWO, removed).set(THREE, other);
    cluster.membership.remove(TWO, () => {});
    assert.equal(cluster.proposed.length === 1, isAllowed, `${[local, removed, other]}`);
  }
});

test("a quarantined learner is not promoted", () => {
  const cluster = threeMembers().withMember(0x44n, "http://4:4", { isLearner: true });
  cluster.copies.set(0x44n, "quarantined");
  const response = recordResponse();
  cluster.membership.promote(0x44n, response.done);
  assert.equal(response.value, Errors.LearnerNotReady.message);
});

test("the last voter cannot be removed, strict check or not", () => {
  const cluster = new MembershipFixture(/* isStrict */ false).withMember(LOCAL_ID, "http://1:1");
  const response = recordResponse();
  cluster.membership.remove(LOCAL_ID, response.done);
  assert.equal(response.value, Errors.MemberNotEnoughStarted.message);
  assert.deepEqual(cluster.proposed, []);
});

test("a change that fails validation at apply time returns that error", () => {
  const cluster = threeMembers();
  const response = recordResponse();
  cluster.membership.update(TWO, ["http://3:3"], response.done);
  cluster.settle();
  assert.equal(response.value, Errors.PeerURLExist.message);
  cluster.membership.remove(0x99n, response.done);
  cluster.settle();
  assert.equal(response.value, Errors.MemberNotFound.message);
});

test("without a leader a change waits for one until it times out", () => {
  const cluster = threeMembers();
  const response = recordResponse();
  cluster.proposeResult = "unavailable";
  cluster.membership.update(TWO, ["http://2:9"], response.done);
  cluster.clock.advance(100);
  cluster.membership.tick();
  assert.equal(cluster.proposed.length, 0);
  cluster.proposeResult = "ok";
  cluster.membership.tick();
  cluster.membership.tick();
  assert.equal(cluster.proposed.length, 1);
  cluster.clock.advance(7000);
  cluster.membership.tick();
  assert.equal(response.value, Errors.Timeout.message);
  cluster.settle();
  assert.equal(response.value, Errors.Timeout.message);
});

test("a stopping member fails all pending changes", () => {
  const cluster = threeMembers();
  const [before, after] = [recordResponse(), recordResponse()];
  cluster.membership.update(TWO, ["http://2:9"], before.done);
  cluster.tasks.cancel();
  cluster.membership.stop();
  cluster.membership.update(TWO, ["http://2:9"], after.done);
  assert.deepEqual([before.value, after.value], [Errors.Stopped.message, Errors.Stopped.message]);
});

test("strict check: an addition needs a connected quorum of the new configuration", () => {
  const cluster = threeMembers();
  const add = (isLearner = false) => {
    const response = recordResponse();
    cluster.membership.add(["http://4:4"], isLearner, response.done);
    return response.value ?? "proposed";
  };
  assert.equal(add(), "proposed");
  cluster.activeSinceMs.delete(THREE);
  assert.equal(add(), Errors.Unhealthy.message);
  assert.equal(add(/* isLearner */ true), Errors.Unhealthy.message);
  cluster.activeSinceMs.set(THREE, cluster.clock.monotonicMs() - 5000);
  assert.equal(add(), Errors.Unhealthy.message);
  cluster.clock.advance(1);
  assert.equal(add(), "proposed");
});

test("strict check: no addition while earlier added members have not started", () => {
  const cluster = new MembershipFixture().withMember(LOCAL_ID, "http://1:1");
  const add = (isLearner = false) => {
    const response = recordResponse();
    cluster.membership.add(["http://9:9"], isLearner, response.done);
    return response.value ?? "proposed";
  };
  // A cluster of one may always add a member, although it has no connections.
  assert.equal(add(), "proposed");
  cluster.withMember(TWO, "http://2:2", { name: "" }).connected(TWO);
  assert.equal(add(), Errors.MemberNotEnoughStarted.message);
  assert.equal(add(/* isLearner */ true), "proposed");
});

test("strict check: a removal must leave a healthy quorum", () => {
  const cluster = threeMembers();
  const remove = (id: bigint) => {
    const response = recordResponse();
    cluster.membership.remove(id, response.done);
    return response.value ?? "proposed";
  };
  assert.equal(remove(THREE), "proposed");
  cluster.activeSinceMs.delete(THREE);
  // Two of three members are up: only the one that is down may be removed.
  assert.equal(remove(TWO), Errors.Unhealthy.message);
  assert.equal(remove(LOCAL_ID), Errors.Unhealthy.message);
  assert.equal(remove(THREE), "proposed");
  cluster.withMember(FOUR, "http://4:4", { isLearner: true, name: "" });
  assert.equal(remove(FOUR), "proposed");
  const alone = new MembershipFixture().withMember(LOCAL_ID, "http://1:1");
  const response = recordResponse();
  alone.membership.remove(LOCAL_ID, response.done);
  assert.equal(response.value, Errors.MemberNotEnoughStarted.message);
});

test("without the strict check every change is proposed", () => {
  const cluster = threeMembers(/* isStrict */ false);
  cluster.activeSinceMs.clear();
  cluster.membership.add(["http://4:4"], /* isLearner */ false, recordResponse().done);
  cluster.membership.remove(TWO, recordResponse().done);
  assert.equal(cluster.proposed.length, 2);
});

// --- promotion

/** Returns a cluster whose leader is at index 1000 and whose learner is at index `match`. */
function withLearner(match: number): MembershipFixture {
  const cluster = threeMembers().withMember(FOUR, "http://4:4", { isLearner: true });
  cluster.match.set(LOCAL_ID, 1000).set(TWO, 1000).set(THREE, 990).set(FOUR, match);
  return cluster;
}

test("a learner with 90% of the leader's log is promoted", () => {
  const cluster = withLearner(899);
  const response = recordResponse();
  cluster.promotion.promote(FOUR, response.done);
  assert.equal(response.value, Errors.LearnerNotReady.message);
  cluster.match.set(FOUR, 900);
  cluster.promotion.promote(FOUR, response.done);
  const [change] = cluster.proposed;
  assert.equal(
    Buffer.from(change!.context).toString(),
    `{"id":${FOUR},"peerURLs":null,"isPromote":true}`,
  );
  cluster.settle();
  assert.equal(cluster.applied.state.members.find(FOUR)?.isLearner, false);
  assert.equal(cluster.promotion.successes.value, 1);
  cluster.promotion.promote(FOUR, response.done);
  cluster.settle();
  assert.equal(response.value, Errors.MemberNotLearner.message);
  cluster.promotion.promote(0x99n, response.done);
  assert.equal(response.value, Errors.MemberNotFound.message);
});

test("the leader checks a learner only after applying all committed entries", () => {
  const cluster = withLearner(1000);
  const response = recordResponse();
  cluster.commitIndex = cluster.applied.state.appliedIndex + 1;
  cluster.promotion.promote(FOUR, response.done);
  assert.equal(cluster.proposed.length, 0);
  cluster.clock.advance(1000);
  assert.equal(response.value, Errors.TimeoutWaitAppliedIndex.message);
});

test("a follower forwards to the leader, and retries when the response is not usable", () => {
  const cluster = withLearner(1000);
  cluster.lead = TWO;
  const body = Buffer.from('[{"id":18446744073709551615,"peerURLs":["http://x:1"],"name":"x"}]\n');
  cluster.responses = [
    () => new PeerError("refused", "connection refused"),
    () => ({ status: 500, headers: {}, body: Buffer.from("Internal Server Error") }),
    () => ({ status: 200, headers: {}, body }),
  ];
  const response = recordResponse();
  cluster.promotion.promote(FOUR, response.done);
  cluster.clock.advance(1000);
  assert.deepEqual(response.value, ["http://x:1"]);
  assert.equal(cluster.peerRequests.length, 3);
  assert.equal(cluster.peerRequests[0]!.url, "http://2:2");
  assert.equal(cluster.peerRequests[0]!.path, `/members/promote/${FOUR}`);
});

test("a promotion whose response was lost succeeds and happens once", () => {
  const cluster = withLearner(1000);
  cluster.lead = TWO;
  const rejectionBody = Buffer.from("membership: can only promote a learner member\n");
  const rejected = () => ({ status: 412, headers: {}, body: rejectionBody });
  cluster.responses = [
    () => new PeerError("network", "read: connection reset by peer"),
    rejected,
    rejected,
  ];
  const response = recordResponse();
  cluster.promotion.promote(FOUR, response.done);
  cluster.clock.advance(100);
  assert.equal(cluster.peerRequests.length, 2);
  // This member has not applied the promotion yet.
  assert.deepEqual([response.value], [undefined]);
  cluster.membership.promote(FOUR, recordResponse().done);
  cluster.settle();
  cluster.clock.advance(100);
  assert.equal(response.value?.length, 4);
});

test("the leader's rejection of a promotion is final", () => {
  const cases = [
    [404, "membership: ID not found\n", Errors.MemberNotFound],
    [412, `${Errors.LearnerNotReady.message}\n`, Errors.LearnerNotReady],
    [412, "membership: can only promote a learner member\n", Errors.MemberNotLearner],
  ] as const;
  for (const [status, text, error] of cases) {
    const cluster = withLearner(1000);
    cluster.lead = THREE;
    cluster.responses = [() => ({ status, headers: {}, body: Buffer.from(text) })];
    const response = recordResponse();
    cluster.promotion.promote(FOUR, response.done);
    assert.equal(response.value, error.message);
  }
});

test("a promotion on a follower without a leader times out", () => {
  const cluster = withLearner(1000);
  cluster.lead = 0n;
  const response = recordResponse();
  cluster.promotion.promote(FOUR, response.done);
  cluster.clock.advance(6999);
  assert.equal(response.value, undefined);
  cluster.clock.advance(1);
  assert.equal(response.value, Errors.NoLeader.message);
});

test("a member that is removed and added again within a second gets a new ID", () => {
  const cluster = threeMembers();
  const { membership, proposed } = cluster;
  const ids = [1, 2, 3].map(() => {
    membership.add(["http://4:4"], /* isLearner */ true, () => {});
    const added = proposed.shift()!;
    cluster.apply(added);
    membership.remove(added.nodeId, () => {});
    cluster.apply(proposed.shift()!);
    return added.nodeId;
  });
  assert.equal(new Set(ids).size, 3);
});
