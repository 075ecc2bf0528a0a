// Tests which messages pass between the network and raft, in both directions.

import assert from "node:assert/strict";
import { describe, it, test } from "node:test";
import { AppliedState } from "../../../test/model/applied-state.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { silentLogger } from "../../base/log.ts";
import type { Network } from "../../io/io.ts";
import type { MemberRecord } from "../../state/members.ts";
import { type Message, MessageType, newMessage } from "../../wire/generated/messages/raft.ts";
import { NO_NETWORK } from "../ask-peer.ts";
import { ServerMetrics } from "../server-metrics.ts";
import { HeldProposals, Peers } from "./peers.ts";

const OWN = 1n;

function messageOf(type: MessageType, fields: Partial<Message>): Message {
  return { ...newMessage(), type, from: OWN, to: 2n, ...fields };
}

class Bench {
  readonly stepped: Message[] = [];
  readonly sent: Message[] = [];
  readonly snapshots: Message[] = [];
  readonly warnings: string[] = [];
  readonly clock: ManualClock = new ManualClock();
  readonly metrics: ServerMetrics = new ServerMetrics();
  readonly peers: Peers;
  /** Changes to the transport's list of peers. */
  readonly links: string[] = [];
  members: MemberRecord[] = [];
  readonly removed: Set<bigint> = new Set();

  constructor() {
    const { members } = new AppliedState().state;
    const network: Network = {
      ...NO_NETWORK,
      send: (messages) => void this.sent.push(...messages),
      addPeer: (id, urls) => void this.links.push(`add ${id} ${urls}`),
      updatePeer: (id, urls) => void this.links.push(`update ${id} ${urls}`),
      removePeer: (id) => void this.links.push(`remove ${id}`),
    };
    members.isRemoved = (id) => this.removed.has(id);
    members.find = (id) => this.members.find((member) => member.id === id);
    members.all = () => this.members;
    this.peers = new Peers({
      clock: this.clock,
      metrics: this.metrics,
      network,
      members,
      log: { ...silentLogger, warn: (text) => void this.warnings.push(text) },
      raft: { step: (message: Message) => void this.stepped.push(message) } as never,
      memberId: OWN,
      clusterId: 7n,
      tickMs: 100,
      electionMs: 1000,
      ownUrls: ["http://own"],
      wake: () => {},
      receiver: { stop: () => {} } as never,
      sender: { send: (message: Message) => void this.snapshots.push(message) } as never,
      answer: () => assert.fail("unexpected peer request"),
      onRemoved: () => {},
    });
  }
}

describe("Peers", () => {
  it("connects a joining member to its initial peers, and keeps unchanged ones after a snapshot", () => {
    const bench = new Bench();
    const memberOf = (id: bigint, url = `http://${id}`): MemberRecord => ({
      ...{ id, peerUrls: [url], name: `m${id}`, clientUrls: [], isLearner: false },
    });
    bench.peers.start([OWN, 2n, 3n, 4n].map((id) => memberOf(id)));
    assert.deepEqual(bench.links.splice(0), ["add 2 http://2", "add 3 http://3", "add 4 http://4"]);
    bench.members = [memberOf(OWN), memberOf(2n), memberOf(3n, "http://new"), memberOf(5n)];
    bench.peers.replaced();
    assert.deepEqual(bench.links, ["update 3 http://new", "remove 4", "add 5 http://5"]);
  });

  it("gives raft only messages to this member, and none from removed members", () => {
    const bench = new Bench();
    bench.removed.add(9n);
    const usual = messageOf(MessageType.MsgApp, { from: 2n, to: OWN });
    bench.peers.message(usual);
    bench.peers.message(messageOf(MessageType.MsgApp, { from: 9n, to: OWN }));
    bench.peers.message(messageOf(MessageType.MsgProp, { from: 9n, to: OWN }));
    bench.peers.message(messageOf(MessageType.MsgApp, { from: 2n, to: 5n }));
    assert.deepEqual(bench.stepped, [usual]);
    assert.deepEqual(bench.warnings, [
      "rejected Raft message from removed member",
      "rejected Raft message from removed member",
      "rejected Raft message to mismatch member",
    ]);
  });

  it("ignores a snapshot message without its database", () => {
    const bench = new Bench();
    bench.peers.message(messageOf(MessageType.MsgSnap, { from: 2n, to: OWN }));
    assert.deepEqual(bench.stepped, []);
    let refusal: Error | null = null;
    bench.removed.add(9n);
    const stranger = messageOf(MessageType.MsgSnap, { from: 9n, to: OWN });
    bench.peers.snapshot(stranger).write(new Uint8Array(1), (error) => {
      refusal = error;
    });
    assert.match(String(refusal), /not for this member/);
  });

  it("sends only the highest acknowledgment of a batch, but every rejection", () => {
    const bench = new Bench();
    const answer = (index: number, reject = false): Message =>
      messageOf(MessageType.MsgAppResp, { index, reject });
    const vote = messageOf(MessageType.MsgVoteResp, { to: 3n });
    bench.peers.send([answer(5), answer(9), answer(4, true), vote, answer(7)]);
    assert.deepEqual(
      bench.sent.map(({ type, index }) => [type, index]),
      [
        [MessageType.MsgAppResp, 9],
        [MessageType.MsgAppResp, 4],
        [MessageType.MsgVoteResp, 0],
      ],
    );
  });

  it("passes snapshot messages to the sender, which adds the database", () => {
    const bench = new Bench();
    const snapshot = messageOf(MessageType.MsgSnap, {});
    const append = messageOf(MessageType.MsgApp, { index: 3 });
    bench.peers.send([append, snapshot, append]);
    assert.deepEqual(bench.snapshots, [snapshot]);
    assert.deepEqual(bench.sent, [append, append]);
  });

  it("warns of late heartbeats, but not across a change of leader", () => {
    const bench = new Bench();
    const beat = (afterMs: number): void => {
      bench.clock.pass(afterMs);
      bench.peers.send([messageOf(MessageType.MsgHeartbeat, {})]);
    };
    beat(0);
    beat(150);
    assert.equal(bench.metrics.heartbeatSendFailures.value, 0);
    beat(250);
    assert.equal(bench.metrics.heartbeatSendFailures.value, 1);
    bench.peers.leaderChanged();
    beat(5000);
    assert.equal(bench.metrics.heartbeatSendFailures.value, 1);
  });

  it("reports its configured peer URLs until the log has them", () => {
    assert.deepEqual(new Bench().peers.peerUrls(), ["http://own"]);
  });
});

test("forwarded proposals wait in order for a leader, and expire", () => {
  const stepped: Message[] = [];
  const raft = { acceptsProposals: true, step: (message: Message) => void stepped.push(message) };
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
