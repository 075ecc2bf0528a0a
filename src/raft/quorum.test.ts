import assert from "node:assert/strict";
import test from "node:test";
import fc from "fast-check";
import { configurationOf } from "./confchange.ts";
import { jointVote, majorityValue, majorityVote, quorumOf, type VoteResult } from "./quorum.ts";
import { Tracker } from "./tracker.ts";

const limits = { maxInflightCount: 4, maxInflightBytes: 0 };

/** Reference implementation: the highest value that a quorum has reached. */
function referenceMajority(values: readonly number[]): number {
  const candidates = values.filter(
    (value) => values.filter((other) => other >= value).length >= quorumOf(values.length),
  );
  return values.length === 0 ? Number.POSITIVE_INFINITY : Math.max(...candidates);
}

/** Reference implementation: enumerates all possible responses of the remaining voters. */
function referenceVote(responses: readonly (boolean | undefined)[]): VoteResult {
  const outcomes = new Set<boolean>();
  const pendingCount = responses.filter((response) => response === undefined).length;
  for (let mask = 0; mask < 2 ** pendingCount; mask++) {
    let bit = 0;
    const yes = responses.filter((response) => response ?? ((mask >> bit++) & 1) === 1).length;
    outcomes.add(responses.length === 0 || yes >= quorumOf(responses.length));
  }
  if (outcomes.size === 2) return "pending";
  return outcomes.has(true) ? "won" : "lost";
}

test("a quorum is more than half", () => {
  assert.deepEqual([1, 2, 3, 4, 5, 6, 7].map(quorumOf), [1, 2, 2, 3, 3, 4, 4]);
});

test("the majority index matches the reference implementation", () => {
  fc.assert(
    fc.property(fc.array(fc.nat(12), { maxLength: 9 }), (values) => {
      assert.equal(majorityValue([...values]), referenceMajority(values));
    }),
  );
});

test("the vote result matches the reference implementation", () => {
  const response = fc.constantFrom(true, false, undefined);
  const responses = fc.array(response, { maxLength: 7 });
  const resultOf = (list: readonly (boolean | undefined)[]) =>
    majorityVote(
      list.length,
      list.filter((vote) => vote === true).length,
      list.filter((vote) => vote === false).length,
    );
  fc.assert(
    fc.property(responses, responses, (incoming, outgoing) => {
      assert.equal(resultOf(incoming), referenceVote(incoming));
      const halves = [referenceVote(incoming), referenceVote(outgoing)];
      const expected = halves.includes("lost")
        ? "lost"
        : halves.includes("pending")
          ? "pending"
          : "won";
      assert.equal(jointVote(resultOf(incoming), resultOf(outgoing)), expected);
    }),
  );
});

/** Voters of two overlapping halves, learners, and the index that each member has reached. */
const joint = fc
  .record({
    incoming: fc.uniqueArray(fc.integer({ min: 1, max: 9 }), { minLength: 1, maxLength: 6 }),
    outgoing: fc.uniqueArray(fc.integer({ min: 1, max: 9 }), { maxLength: 6 }),
    matches: fc.array(fc.nat(9), { minLength: 20, maxLength: 20 }),
    responses: fc.array(fc.constantFrom(true, false, undefined), { minLength: 20, maxLength: 20 }),
  })
  .map((drawn) => ({ ...drawn, learners: [10, 11] }));

test("a joint configuration needs a majority in both halves; learners do not count", () => {
  fc.assert(
    fc.property(joint, ({ incoming, outgoing, learners, matches, responses: votes }) => {
      const configuration = configurationOf({
        voters: incoming.map(BigInt),
        votersOutgoing: outgoing.map(BigInt),
        learners: learners.map(BigInt),
        learnersNext: [],
        autoLeave: false,
      });
      const tracker = new Tracker(1n, configuration, 20, limits);
      const positions = new Map<bigint, number>();
      for (const member of tracker.members) {
        const at = Number(member.id);
        member.acknowledge(matches[at]!);
        positions.set(member.id, matches[at]!);
        member.recentActive = votes[at] === true;
        if (votes[at] !== undefined) tracker.recordVote(member.id, votes[at]);
        // Only the first response of a member counts.
        if (votes[at] !== undefined) tracker.recordVote(member.id, !votes[at]);
      }
      const reached = (ids: readonly number[]) => referenceMajority(ids.map((id) => matches[id]!));
      assert.equal(tracker.committed(), Math.min(reached(incoming), reached(outgoing)));
      assert.equal(tracker.quorumPosition(positions), tracker.committed());
      const vote = (ids: readonly number[]) => referenceVote(ids.map((id) => votes[id]));
      assert.equal(tracker.voteResult(), jointVote(vote(incoming), vote(outgoing)));
      const active = (ids: readonly number[]) =>
        ids.length === 0 || ids.filter((id) => votes[id]).length >= quorumOf(ids.length);
      assert.equal(tracker.isQuorumActive(), active(incoming) && active(outgoing));
      assert.equal(tracker.isJoint, outgoing.length > 0);
      assert.equal(tracker.isSingleton, incoming.length === 1 && outgoing.length === 0);
      const voters = [...new Set([...incoming, ...outgoing])].sort((a, b) => a - b);
      assert.deepEqual(
        tracker.voters().map(({ id }) => Number(id)),
        voters,
      );
    }),
  );
});
