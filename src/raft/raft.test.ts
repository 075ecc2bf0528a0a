import assert from "node:assert/strict";
import test from "node:test";
import { confStateOf, drain, message, raftOf } from "../../test/support/raft-node.ts";
import { InvariantError } from "../base/assert.ts";
import {
  ConfChangeType,
  decodeConfChange,
  encodeConfChange,
  MessageType,
  newMessage,
} from "../wire/generated/messages/raft.ts";
import type { Raft } from "./raft.ts";
import { type Entry, EntryType } from "./ready.ts";

const noData = new Uint8Array(0);

function entriesOf(...terms: number[]): Entry[] {
  return terms.map((term, i) => ({ term, index: i + 1, type: EntryType.Normal, data: noData }));
}

function leaderOf(...voters: bigint[]): Raft {
  const raft = raftOf({ confState: confStateOf(...voters) });
  raft.campaign();
  drain(raft);
  for (const type of [MessageType.MsgPreVoteResp, MessageType.MsgVoteResp]) {
    for (const from of voters) if (from !== 1n) raft.step(message({ type, from, term: 1 }));
    drain(raft);
  }
  assert.equal(raft.role, "leader");
  return raft;
}

test("one Ready is outstanding at a time, and only that one can be advanced", () => {
  const raft = leaderOf(1n);
  raft.propose(new Uint8Array(1));
  const ready = raft.ready();
  assert.throws(() => raft.ready(), InvariantError);
  assert.throws(() => raft.advance({ ...ready }), InvariantError);
  raft.advance(ready);
  assert.throws(() => raft.advance(ready), InvariantError);
});

test("entries are not copied between proposal and apply", () => {
  const raft = leaderOf(1n);
  const data = new Uint8Array([1, 2, 3]);
  assert.equal(raft.propose(data), "ok");
  const first = raft.ready();
  raft.advance(first);
  const second = raft.ready();
  assert.equal(first.entries[0]?.data, data);
  assert.equal(second.committed[0], first.entries[0]);
});

test("a restored commit index must be in the log", () => {
  const hardState = { term: 2, vote: 0n, commit: 3 };
  assert.throws(() => raftOf({ hardState, entries: entriesOf(1, 2) }), InvariantError);
  const snapshotted = { snapshotIndex: 5, snapshotTerm: 2, entries: [] };
  assert.throws(() => raftOf({ hardState, ...snapshotted }), InvariantError);
  // An empty hard state carries no commit index: everything up to the snapshot is committed.
  assert.equal(raftOf(snapshotted).commit, 5);
});

test("after a restart, only committed entries after the applied index are returned", () => {
  const hardState = { term: 1, vote: 0n, commit: 3 };
  const entries = entriesOf(1, 1, 1, 1, 1);
  const committedAfter = (applied: number) => {
    const raft = raftOf({ hardState, entries, applied });
    return raft.hasReady() ? raft.ready().committed.map(({ index }) => index) : [];
  };
  assert.deepEqual(committedAfter(0), [1, 2, 3]);
  assert.deepEqual(committedAfter(2), [3]);
  // The commit index is not synced, so after a restart it may be older than the applied index.
  assert.deepEqual(committedAfter(5), []);
});

test("restored entries must be contiguous with the snapshot and with each other", () => {
  assert.throws(() => raftOf({ snapshotIndex: 3, snapshotTerm: 1, entries: entriesOf(1) }));
  const [first, , third] = entriesOf(1, 1, 1);
  assert.throws(() => raftOf({ entries: [first!, third!] }), InvariantError);
});

test("only an empty log can be bootstrapped", () => {
  const peers = [{ id: 1n, context: noData }];
  assert.throws(() => raftOf({ entries: entriesOf(1) }).bootstrap(peers), InvariantError);
  assert.throws(() => raftOf().bootstrap([]), InvariantError);
});

test("invalid options are rejected", () => {
  for (const options of [
    { id: 0n },
    { id: 2n ** 64n - 1n },
    { id: 2n ** 64n - 2n },
    { heartbeatTicks: 0 },
    { electionTicks: 1 },
    { maxInflightCount: 0 },
  ]) {
    assert.throws(() => raftOf({}, options), InvariantError);
  }
});

test("a heartbeat with a commit index beyond the log is fatal", () => {
  const raft = raftOf({ confState: confStateOf(1n, 2n), entries: entriesOf(1) });
  const heartbeat = { type: MessageType.MsgHeartbeat, from: 2n, term: 1, commit: 2 };
  assert.throws(() => raft.step(message(heartbeat)), InvariantError);
});

test("messages with numbers beyond the safe range are ignored", () => {
  const raft = raftOf({ confState: confStateOf(1n, 2n) });
  raft.step(message({ type: MessageType.MsgApp, from: 2n, term: 2 ** 60 }));
  raft.step(message({ type: MessageType.MsgApp, from: 2n, term: 2, index: 2 ** 60 }));
  assert.equal(raft.term, 0);
});

test("messages of unknown types change nothing except the term", () => {
  const raft = raftOf({ confState: confStateOf(1n, 2n) });
  raft.step(message({ type: 99 as MessageType, from: 2n, term: 7 }));
  assert.equal(raft.term, 7);
  for (const role of ["follower", "leader"]) {
    const member = role === "leader" ? leaderOf(1n, 2n) : raft;
    const before = member.status();
    member.step(message({ type: 99 as MessageType, from: 2n, term: member.term }));
    assert.deepEqual(member.status(), before);
  }
});

test("a leader ignores appends, heartbeats and snapshots of its own term", () => {
  const raft = leaderOf(1n, 2n);
  const before = raft.status();
  for (const type of [MessageType.MsgApp, MessageType.MsgHeartbeat, MessageType.MsgSnap]) {
    raft.step(message({ type, from: 2n, term: raft.term, commit: 9, index: 9 }));
  }
  assert.deepEqual(raft.status(), before);
});

test("the number of unconfirmed reads is limited", () => {
  const raft = leaderOf(1n, 2n);
  raft.step(message({ type: MessageType.MsgAppResp, from: 2n, term: raft.term, index: 1 }));
  drain(raft);
  for (let count = 0; count < 10_000; count++) raft.readIndex(noData);
  const heartbeat = raft.ready().messages.find((sent) => sent.type === MessageType.MsgHeartbeat);
  // The heartbeat's context contains the sequence number of the newest waiting read.
  const position = new DataView(heartbeat!.context.buffer).getBigUint64(0, true);
  assert.equal(position, 4096n);
});

test("a single voter serves reads locally once it has committed in its term", () => {
  assert.equal(leaderOf(1n).isOnlyVoterAndLeader, true);
  assert.equal(raftOf().isOnlyVoterAndLeader, false);
  assert.equal(leaderOf(1n, 2n).isOnlyVoterAndLeader, false);

  // After a restart, the commit index may be lower than one that clients have already observed.
  const raft = raftOf({ hardState: { term: 1, vote: 0n, commit: 2 }, entries: entriesOf(1, 1, 1) });
  raft.campaign();
  while (!raft.isLeader) raft.advance(raft.ready());
  assert.equal(raft.isOnlyVoterAndLeader, false);
  raft.readIndex(noData);
  const early = raft.ready();
  assert.deepEqual(early.readStates, []);
  raft.advance(early);
  assert.deepEqual(raft.ready().readStates, [{ index: 4, context: noData }]);
  assert.equal(raft.isOnlyVoterAndLeader, true);
});

test("a removed leader confirms reads with the remaining voter", () => {
  const raft = leaderOf(1n, 2n);
  raft.proposeConfChange({
    id: 0n,
    type: /* ConfChangeRemoveNode */ 1,
    nodeId: 1n,
    context: noData,
  });
  drain(raft);
  raft.step(message({ type: MessageType.MsgAppResp, from: 2n, term: 1, index: 2 }));
  const ready = raft.ready();
  assert.deepEqual(raft.applyConfChange(decodeConfChange(ready.committed[1]!.data)).voters, [2n]);
  raft.advance(ready);
  assert.equal(raft.isLeader, true);
  assert.equal(raft.isOnlyVoterAndLeader, false);
  raft.readIndex(noData);
  const afterRead = raft.ready();
  assert.deepEqual(afterRead.readStates, []);
  assert.ok(afterRead.messages.some(({ type }) => type === MessageType.MsgHeartbeat));
});

test("a change that is applied after a newer snapshot keeps the snapshot's configuration", () => {
  const change = { id: 0n, type: ConfChangeType.ConfChangeAddNode, nodeId: 5n, context: noData };
  const data = encodeConfChange(change);
  const raft = raftOf({
    hardState: { term: 1, vote: 0n, commit: 1 },
    confState: confStateOf(1n, 2n),
    entries: [{ term: 1, index: 1, type: EntryType.ConfChange, data }],
  });
  const ready = raft.ready();
  assert.equal(ready.committed.length, 1);
  const metadata = { index: 9, term: 1, confState: confStateOf(1n, 2n, 3n) };
  const snapshot = { data: noData, metadata };
  raft.step(message({ type: MessageType.MsgSnap, from: 2n, term: 1, snapshot }));
  // The returned configuration is as of that entry. Raft's own configuration is newer.
  assert.deepEqual(raft.applyConfChange(change), confStateOf(1n, 2n, 5n));
  assert.deepEqual(raft.status().confState, confStateOf(1n, 2n, 3n));
  raft.advance(ready);
  assert.equal(raft.ready().snapshot, snapshot);
  assert.deepEqual(raft.applyConfChange(change).voters, [1n, 2n, 3n, 5n]);
});

test("the log in memory is compacted only up to a snapshot of applied entries", () => {
  const raft = leaderOf(1n);
  for (let count = 0; count < 9; count++) raft.propose(new Uint8Array(1));
  assert.throws(() => raft.createSnapshot(5, confStateOf(1n)), InvariantError);
  drain(raft);
  assert.throws(() => raft.compact(5), InvariantError);
  assert.equal(raft.createSnapshot(10, confStateOf(1n)), true);
  assert.equal(raft.createSnapshot(10, confStateOf(1n)), false);
  assert.equal(raft.compact(6), true);
  assert.equal(raft.compact(6), false);
  assert.deepEqual([raft.firstIndex, raft.lastIndex, raft.applied], [7, 10, 10]);
  assert.deepEqual([raft.termAt(5), raft.termAt(6), raft.termAt(11)], [-1, 1, -1]);
});

test("a leader considers its quorum active for one election timeout after the last response", () => {
  for (let lastTick = 0; lastTick < 10; lastTick++) {
    const raft = leaderOf(1n, 2n, 3n);
    for (let tick = 0; tick < lastTick; tick++) raft.tick();
    const type = MessageType.MsgHeartbeatResp;
    raft.step({ ...newMessage(), type, from: 2n, to: 1n, term: raft.term });
    let ticks = 0;
    for (; raft.hasActiveLeader; ticks++) raft.tick();
    assert.equal(ticks, 10, `after a response at tick ${lastTick}`);
  }
});

test("a follower withholds its acknowledgment until it has applied enough entries", () => {
  const options = { maxUnappliedBytes: 2500, maxSizePerMessageBytes: 1 };
  const raft = raftOf({ confState: confStateOf(1n, 2n) }, options);
  const entries = entriesOf(1, 1, 1, 1, 1, 1).map((entry) => ({
    ...entry,
    data: new Uint8Array(1000),
  }));
  const append = { type: MessageType.MsgApp, from: 2n, term: 1 };
  // Entries that are not committed never delay it, because they may need it to commit.
  raft.step(message({ ...append, entries: entries.slice(0, 5) }));
  const first = raft.ready();
  raft.advance(first);
  assert.equal(first.messages[0]?.index, 5);
  raft.step(message({ ...append, index: 5, logTerm: 1, entries: entries.slice(5), commit: 6 }));
  const acknowledgments: [index: number, applied: number][] = [];
  while (raft.hasReady()) {
    const ready = raft.ready();
    raft.advance(ready);
    for (const { index } of ready.messages) acknowledgments.push([index, raft.applied]);
  }
  assert.deepEqual(acknowledgments, [[6, 4]]);
});

test("a leader recognizes its transfer when a third member reports the new term first", () => {
  const transferTermAfter = (term: number, transferee?: bigint): number => {
    const raft = leaderOf(1n, 2n, 3n);
    if (transferee !== undefined) raft.transferLeadership(transferee);
    raft.step(message({ type: MessageType.MsgAppResp, from: 3n, term }));
    return raft.transferTerm;
  };
  assert.equal(transferTermAfter(2, 2n), 2);
  assert.equal(transferTermAfter(3, 2n), -1, "a later term began with another election");
  assert.equal(transferTermAfter(2), -1, "no transfer was in progress");
});

test("after the leader has exited, a member with a longer election timeout campaigns later", () => {
  const ticksUntilCampaign = (id: bigint, electionTicks: number): number => {
    const raft = raftOf(
      { confState: confStateOf(1n, 2n, 3n) },
      { id, electionTicks, preVote: true },
    );
    raft.step(message({ type: MessageType.MsgHeartbeat, from: 3n, to: id, term: 1 }));
    raft.reportLeaderGone(/* rank */ Number(id) - 1);
    let ticks = 0;
    for (; raft.role === "follower"; ticks++) raft.tick();
    return ticks;
  };
  assert.deepEqual([ticksUntilCampaign(1n, 50), ticksUntilCampaign(2n, 10)], [5, 3]);
});
