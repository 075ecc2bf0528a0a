// Tests which messages pass between the network and Raft, in both directions.

import assert from "node:assert/strict";
import { describe, it, test } from "node:test";
import { AppliedState } from "../../../test/model/applied-state.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { raftOf } from "../../../test/support/raft-node.ts";
import { silentLogger } from "../../base/log.ts";
import type { Network } from "../../io/io.ts";
import { PeerError } from "../../io/peer-error.ts";
import { EntryType } from "../../raft/ready.ts";
import type { MemberRecord } from "../../state/members.ts";
import { type Message, MessageType, newMessage } from "../../wire/generated/messages/raft.ts";
import { ServerMetrics } from "../server-metrics.ts";
import { HeldProposals, Peers } from "./peers.ts";

const NO_NETWORK: Network = {
  listen() {},
  addPeer() {},
  updatePeer() {},
  removePeer() {},
  send() {},
  sendSnapshot(_, database, done) {
    database.close();
    done(/* isOk */ false);
  },
  request(url, _, done) {
    done(new PeerError("local", `this member runs without a network and cannot reach ${url}`));
  },
  activeSinceMs: () => undefined,
  close() {},
};

const LOCAL = 1n;

function messageOf(type: MessageType, fields: Partial<Message>): Message {
  return { ...newMessage(), type, from: LOCAL, to: 2n, ...fields };
}

class Fixture {
  readonly stepped: Message[] = [];
  readonly sent: Message[] = [];
  readonly snapshots: Message[] = [];
  readonly warnings: string[] = [];
  readonly clock: ManualClock = new ManualClock();
  readonly metrics: ServerMetrics = new ServerMetrics();
  readonly peers: Peers;
  /** Changes to the transport's list of peers. */
  readonly peerChanges: string[] = [];
  members: MemberRecord[] = [];
  readonly removed: Set<bigint> = new Set();

  constructor() {
    const { members } = new AppliedState().state;
    const network: Network = {
      ...NO_NETWORK,
      send: (messages) => void this.sent.push(...messages),
      addPeer: (id, urls) => void this.peerChanges.push(`add ${id} ${urls}`),
      updatePeer: (id, urls) => void this.peerChanges.push(`update ${id} ${urls}`),
      removePeer: (id) => void this.peerChanges.push(`remove ${id}`),
    };
    members.isRemoved = (id) => this.removed.has(id);
    members.find = (id) => this.members.find((member) => member.id === id);
    members.all = () => this.members;
    this.peers = new Peers({
      failoverRank: () => 0,
      clock: this.clock,
      metrics: this.metrics,
      network,
      members,
      log: { ...silentLogger, warn: (text) => void this.warnings.push(text) },
      raft: Object.assign(raftOf(), {
        step: (message: Message) => void this.stepped.push(message),
      }),
      memberId: LOCAL,
      clusterId: 7n,
      tickMs: 100,
      electionMs: 1000,
      configuredPeerUrls: ["http://own"],
      wake: () => {},
      receiver: { stop: () => {} } as never,
      sender: { send: (message: Message) => void this.snapshots.push(message) } as never,
      handleRequest: () => assert.fail("unexpected peer request"),
      onRemoved: () => {},
    });
  }
}

describe("Peers", () => {
  it("connects a joining member to its initial peers, and keeps unchanged ones after a snapshot", () => {
    const fixture = new Fixture();
    const memberOf = (id: bigint, url = `http://${id}`): MemberRecord => ({
      id,
      peerUrls: [url],
      name: `m${id}`,
      clientUrls: [],
      isLearner: false,
    });
    fixture.peers.start([LOCAL, 2n, 3n, 4n].map((id) => memberOf(id)));
    assert.deepEqual(fixture.peerChanges.splice(0), [
      "add 2 http://2",
      "add 3 http://3",
      "add 4 http://4",
    ]);
    fixture.members = [memberOf(LOCAL), memberOf(2n), memberOf(3n, "http://new"), memberOf(5n)];
    fixture.peers.onSnapshotInstalled();
    assert.deepEqual(fixture.peerChanges, ["update 3 http://new", "remove 4", "add 5 http://5"]);
  });

  it("gives Raft only messages to this member, and none from removed members", () => {
    const fixture = new Fixture();
    fixture.removed.add(9n);
    const valid = messageOf(MessageType.MsgApp, { from: 2n, to: LOCAL });
    fixture.peers.onMessage(valid);
    fixture.peers.onMessage(messageOf(MessageType.MsgApp, { from: 9n, to: LOCAL }));
    fixture.peers.onMessage(messageOf(MessageType.MsgProp, { from: 9n, to: LOCAL }));
    fixture.peers.onMessage(messageOf(MessageType.MsgApp, { from: 2n, to: 5n }));
    assert.deepEqual(fixture.stepped, [valid]);
    assert.deepEqual(fixture.warnings, [
      "rejected Raft message from removed member",
      "rejected Raft message from removed member",
      "rejected Raft message to mismatch member",
    ]);
  });

  it("ignores a snapshot message without its database", () => {
    const fixture = new Fixture();
    fixture.peers.onMessage(messageOf(MessageType.MsgSnap, { from: 2n, to: LOCAL }));
    assert.deepEqual(fixture.stepped, []);
    let rejection: Error | null = null;
    fixture.removed.add(9n);
    const fromRemoved = messageOf(MessageType.MsgSnap, { from: 9n, to: LOCAL });
    fixture.peers.onSnapshot(fromRemoved).write(new Uint8Array(1), (error) => {
      rejection = error;
    });
    assert.match(String(rejection), /not for this member/);
  });

  it("sends only the highest acknowledgment of a batch, but every rejection", () => {
    const fixture = new Fixture();
    const appendResponse = (index: number, reject = false): Message =>
      messageOf(MessageType.MsgAppResp, { index, reject });
    const vote = messageOf(MessageType.MsgVoteResp, { to: 3n });
    fixture.peers.send([
      appendResponse(5),
      appendResponse(9),
      appendResponse(4, /* reject */ true),
      vote,
      appendResponse(7),
    ]);
    assert.deepEqual(
      fixture.sent.map(({ type, index }) => [type, index]),
      [
        [MessageType.MsgAppResp, 9],
        [MessageType.MsgAppResp, 4],
        [MessageType.MsgVoteResp, 0],
      ],
    );
  });

  it("passes snapshot messages to the sender, which adds the database", () => {
    const fixture = new Fixture();
    const snapshot = messageOf(MessageType.MsgSnap, {});
    const append = messageOf(MessageType.MsgApp, { index: 3 });
    fixture.peers.send([append, snapshot, append]);
    assert.deepEqual(fixture.snapshots, [snapshot]);
    assert.deepEqual(fixture.sent, [append, append]);
  });

  it("warns of late heartbeats, but not across a change of leader", () => {
    const fixture = new Fixture();
    const heartbeatAfter = (afterMs: number): void => {
      fixture.clock.advance(afterMs);
      fixture.peers.send([messageOf(MessageType.MsgHeartbeat, {})]);
    };
    heartbeatAfter(0);
    heartbeatAfter(150);
    assert.equal(fixture.metrics.heartbeatSendFailures.value, 0);
    heartbeatAfter(250);
    assert.equal(fixture.metrics.heartbeatSendFailures.value, 1);
    fixture.peers.leaderChanged();
    heartbeatAfter(5000);
    assert.equal(fixture.metrics.heartbeatSendFailures.value, 1);
  });

  it("reports its configured peer URLs until the log has them", () => {
    assert.deepEqual(new Fixture().peers.peerUrls(), ["http://own"]);
  });
});

test("forwarded proposals wait in order for a leader, and expire", () => {
  const stepped: Message[] = [];
  const raft = {
    acceptsProposals: true,
    awaitsSnapshot: () => false,
    step: (message: Message) => void stepped.push(message),
  };
  const held = new HeldProposals(raft, 1000);
  const [a, b, c, d, e] = Array.from({ length: 5 }, () => ({
    ...newMessage(),
    type: MessageType.MsgProp,
  }));
  held.offer(a!, 0);
  assert.deepEqual(stepped.splice(0), [a]);
  raft.acceptsProposals = false;
  held.offer(b!, 0);
  held.offer(c!, 500);
  held.offer(d!, 600);
  held.release(900);
  assert.deepEqual(stepped, []);
  raft.acceptsProposals = true;
  held.offer(e!, 1200);
  assert.deepEqual(stepped, [c, d, e]);
});

test("a follower that awaits a snapshot cannot fill the leader's memory with proposals", () => {
  const stepped: Message[] = [];
  const raft = {
    acceptsProposals: true,
    awaitsSnapshot: () => true,
    step: (message: Message) => void stepped.push(message),
  };
  const held = new HeldProposals(raft, 1000);
  const entries = [{ term: 0, index: 0, type: EntryType.Normal, data: new Uint8Array(1 << 20) }];
  const propose = (count: number, nowMs: number): Message[] =>
    Array.from({ length: count }, (_, index) => {
      const message = messageOf(MessageType.MsgProp, { entries, index });
      held.offer(message, nowMs);
      return message;
    });
  const indexesOf = (messages: Message[]) => messages.map(({ index }) => index);
  const offered = propose(20, 0);
  assert.deepEqual(indexesOf(stepped.splice(0)), indexesOf(offered.slice(0, 4)));
  // Expired proposals no longer count toward the limit.
  held.release(2000);
  propose(16, 2000);
  assert.equal(stepped.length, 0);
});
