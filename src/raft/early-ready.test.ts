// Tests which effects raft releases while a Ready is outstanding, and which it withholds.

import assert from "node:assert/strict";
import { test } from "node:test";
import { confStateOf, drain, message, raftOf } from "../../test/support/raft-node.ts";
import { ConfChangeType, MessageType } from "../wire/generated/messages/raft.ts";
import type { Raft } from "./raft.ts";
import { EntryType, type Ready } from "./ready.ts";

const VOTERS = [1n, 2n, 3n];

function newRaft(): Raft {
  return raftOf({ confState: confStateOf(...VOTERS) }, { preVote: false });
}

/** Returns a leader in term 1 whose first entry is on all members. */
function newLeader(): Raft {
  const raft = newRaft();
  raft.campaign();
  drain(raft);
  raft.step(message({ type: MessageType.MsgVoteResp, from: 2n, to: 1n, term: 1 }));
  drain(raft);
  for (const from of [2n, 3n]) acknowledge(raft, from, 1);
  drain(raft);
  assert.equal(raft.commit, 1);
  return raft;
}

function acknowledge(raft: Raft, from: bigint, index: number): void {
  raft.step(message({ type: MessageType.MsgAppResp, from, to: 1n, term: 1, index }));
}

/**
 * Proposes entries 2 and 3 in separate batches. The first is durable on the leader, and the second
 * is being written.
 */
function proposeTwoBatches(raft: Raft): Ready {
  raft.propose(Uint8Array.of(2));
  raft.advance(raft.ready());
  raft.propose(Uint8Array.of(3));
  return raft.ready();
}

/** Returns a follower whose log has one durable entry. */
function followerOf(lead: bigint): Raft {
  const raft = newRaft();
  const entries = [{ type: EntryType.Normal, term: 1, index: 1, data: Uint8Array.of(1) }];
  raft.step(message({ type: MessageType.MsgApp, from: lead, to: 1n, term: 1, entries }));
  drain(raft);
  assert.equal(raft.lastIndex, 1);
  return raft;
}

test("an acknowledged batch is committed and applied while the next batch is being written", () => {
  const raft = newLeader();
  const ready = proposeTwoBatches(raft);
  assert.equal(raft.earlyReady(2), undefined);
  acknowledge(raft, 2n, 2);
  const early = raft.earlyReady(2)!;
  assert.deepEqual(
    early.committed.map(({ index }) => index),
    [2],
  );
  assert.deepEqual(
    early.messages.map(({ type, to, commit }) => [type, to, commit]),
    [
      [MessageType.MsgApp, 2n, 2],
      [MessageType.MsgApp, 3n, 2],
    ],
  );
  assert.equal(raft.applied, 2);
  raft.advance(ready);
  acknowledge(raft, 2n, 3);
  assert.deepEqual(
    raft.ready().committed.map(({ index }) => index),
    [3],
    "no entry is returned twice",
  );
});

test("under load, a commit-only append is sent only to members with a waiting client", () => {
  const raft = newLeader();
  raft.defersCommitUpdates = true;
  proposeTwoBatches(raft);
  const entries = [{ type: EntryType.Normal, term: 0, index: 0, data: Uint8Array.of(4) }];
  raft.step(message({ type: MessageType.MsgProp, from: 3n, to: 1n, entries }));
  acknowledge(raft, 2n, 2);
  const { committed, messages } = raft.earlyReady(2)!;
  assert.equal(committed.length, 1);
  assert.ok(messages.every(({ commit }) => commit === 2));
  assert.deepEqual(
    messages.map(({ to, entries: { length } }) => [to, length]),
    [
      [2n, 1],
      [3n, 1],
    ],
    "the forwarded proposal is sent with the commit index",
  );
  acknowledge(raft, 2n, 3);
  acknowledge(raft, 3n, 3);
  assert.deepEqual(
    raft.earlyReady(2)!.messages.map(({ to, commit }) => [to, commit]),
    [[3n, 3]],
  );
  assert.ok(raft.hasUnsentCommit);
  raft.flushCommitUpdates();
  assert.deepEqual(
    raft.earlyReady(2)!.messages.map(({ to, commit }) => [to, commit]),
    [[2n, 3]],
  );
  assert.ok(!raft.hasUnsentCommit);
});

test("committed entries are withheld until they are locally durable", () => {
  const raft = newLeader();
  proposeTwoBatches(raft);
  for (const from of [2n, 3n]) acknowledge(raft, from, 3);
  assert.equal(raft.commit, 3);
  const { committed } = raft.earlyReady(2)!;
  assert.deepEqual(
    committed.map(({ index }) => index),
    [2],
  );
  assert.equal(raft.earlyReady(2), undefined);
});

test("a conf change and later entries wait for the next Ready", () => {
  const raft = newLeader();
  const type = ConfChangeType.ConfChangeUpdateNode;
  raft.proposeConfChange({ id: 1n, type, nodeId: 2n, context: new Uint8Array(0) });
  raft.advance(raft.ready());
  const ready = proposeTwoBatches(raft);
  acknowledge(raft, 2n, 3);
  assert.deepEqual(raft.earlyReady(3)!.committed, []);
  raft.advance(ready);
  assert.deepEqual(
    raft.ready().committed.map(({ index }) => index),
    [2, 3],
  );
});

test("new entries alone wait for the next Ready", () => {
  const raft = newLeader();
  proposeTwoBatches(raft);
  raft.propose(Uint8Array.of(4));
  assert.equal(raft.earlyReady(2), undefined);
});

test("a follower forwards requests early, but acknowledges entries only when they are durable", () => {
  const raft = followerOf(2n);
  const entries = [{ type: EntryType.Normal, term: 1, index: 2, data: Uint8Array.of(2) }];
  const append = { type: MessageType.MsgApp, from: 2n, to: 1n, term: 1, index: 1, logTerm: 1 };
  raft.step(message({ ...append, entries }));
  const ready = raft.ready();
  raft.propose(Uint8Array.of(9));
  raft.readIndex(Uint8Array.of(1));
  const laterEntries = [{ ...entries[0]!, index: 3 }];
  raft.step(message({ ...append, index: 2, commit: 2, entries: laterEntries }));
  const early = raft.earlyReady(1)!;
  assert.deepEqual(
    early.messages.map(({ type }) => type),
    [MessageType.MsgProp, MessageType.MsgReadIndex],
  );
  assert.deepEqual(
    early.committed.map(({ index }) => index),
    [1],
  );
  raft.advance(ready);
  const next = raft.ready();
  assert.deepEqual(
    next.messages.map(({ type }) => type),
    [MessageType.MsgAppResp],
  );
  assert.deepEqual(
    next.committed.map(({ index }) => index),
    [2],
  );
});

test("a leader that has lost its leadership sends nothing early", () => {
  const raft = newLeader();
  proposeTwoBatches(raft);
  raft.tick();
  raft.step(message({ type: MessageType.MsgApp, from: 3n, to: 1n, term: 2, index: 2, logTerm: 1 }));
  assert.equal(raft.role, "follower");
  assert.equal(raft.earlyReady(2), undefined);
});

test("a follower whose write is overdue responds only afterward, to the newest heartbeat", () => {
  const raft = followerOf(2n);
  const ready = raft.ready();
  raft.isWriteOverdue = true;
  for (const position of [1, 2, 3]) {
    const context = Uint8Array.of(position);
    raft.step(message({ type: MessageType.MsgHeartbeat, from: 2n, to: 1n, term: 1, context }));
    assert.equal(raft.earlyReady(1), undefined);
  }
  raft.isWriteOverdue = false;
  raft.advance(ready);
  assert.deepEqual(
    raft.ready().messages.map(({ context }) => context[0]),
    [3],
  );
});
