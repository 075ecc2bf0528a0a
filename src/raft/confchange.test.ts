import assert from "node:assert/strict";
import test from "node:test";
import fc from "fast-check";
import { InvariantError } from "../base/assert.ts";
import {
  type ConfChangeSingle,
  type ConfChangeTransition,
  ConfChangeType,
  type ConfChangeV2,
} from "../wire/generated/messages/raft.ts";
import {
  asV2,
  changeConfiguration,
  configurationOf,
  confStateOf,
  isLeaveJoint,
} from "./confchange.ts";
import type { ConfState } from "./ready.ts";

const context = new Uint8Array(0);

/**
 * Parses a change such as `+1 ~2 -3`: `+` adds a voter, `~` adds a learner, `-` removes a node, and
 * `=` updates a node. An optional first word names the transition.
 */
function changeOf(text: string): ConfChangeV2 {
  const words = text.split(" ").filter((word) => word !== "");
  const names = ["auto", "implicit", "explicit"];
  const transition = Math.max(0, names.indexOf(words[0] ?? "")) as ConfChangeTransition;
  const singles = words.filter((word) => !names.includes(word));
  const changes = singles.map((word): ConfChangeSingle => {
    const type = "+-=~".indexOf(word[0]!) as ConfChangeType;
    return { type, nodeId: BigInt(word.slice(1)) };
  });
  return { transition, changes, context };
}

/** Parses `1 2 3 & 1 2 | 4 | 5 auto`: incoming & outgoing | learners | learners next. */
function stateOf(text: string): ConfState {
  const idsOf = (part: string | undefined) => (part?.match(/\d+/g) ?? []).map(BigInt);
  const [voters, learners, learnersNext] = text.split("|");
  const [incoming, outgoing] = voters!.split("&");
  return {
    voters: idsOf(incoming),
    votersOutgoing: idsOf(outgoing),
    learners: idsOf(learners),
    learnersNext: idsOf(learnersNext),
    autoLeave: text.includes("auto"),
  };
}

function applyChange(from: string, change: string): ConfState {
  return confStateOf(changeConfiguration(configurationOf(stateOf(from)), changeOf(change)));
}

test("each change gives the expected configuration", () => {
  for (const [from, change, to] of [
    ["", "+1", "1"],
    ["1", "+2", "1 2"],
    ["1 2", "-2", "1"],
    ["1 2", "~3", "1 2 | 3"],
    ["1 2 | 3", "+3", "1 2 3"],
    ["1 2 | 3", "-3", "1 2"],
    ["1 2", "~2", "1 | 2"],
    ["1 2", "-9", "1 2"],
    ["1 2", "+2", "1 2"],
    ["1 2", "=2", "1 2"],
    ["1 2", "-0", "1 2"],
    ["1 2", "explicit +3", "1 2 3 & 1 2"],
    ["1 2", "implicit +3", "1 2 3 & 1 2 | | auto"],
    ["1 2", "+3 -1", "2 3 & 1 2 | | auto"],
    ["1 2 3", "~2 +4 -3", "1 4 & 1 2 3 | | 2 auto"],
    ["1 4 & 1 2 3 | | 2 auto", "", "1 4 | 2"],
    ["1 2 3 | 5", "explicit ~2 ~4 -5", "1 3 & 1 2 3 | 4 | 2"],
    ["1 2 3 | 5", "explicit +5 ~1", "2 3 5 & 1 2 3 | | 1"],
    ["1 2 & 3 4", "", "1 2"],
  ] as const) {
    assert.deepEqual(applyChange(from, change), stateOf(to), `(${from}) ${change}`);
  }
});

test("an invalid change is fatal", () => {
  for (const [from, change] of [
    ["1", "-1"],
    ["1", "~1"],
    ["", "~1"],
    ["1 2", ""],
    ["1 2 & 1", "+3"],
    ["1 2 & 1", "explicit +3"],
    ["", "explicit +3"],
    ["1 2", "explicit -1 -2"],
  ] as const) {
    assert.throws(() => applyChange(from, change), InvariantError, `(${from}) ${change}`);
  }
  const unknownType = { ...changeOf("+1"), changes: [{ type: 9 as ConfChangeType, nodeId: 1n }] };
  assert.throws(
    () => changeConfiguration(configurationOf(stateOf("1 2")), unknownType),
    InvariantError,
  );
});

test("an invalid configuration is rejected", () => {
  for (const text of ["1 | 1", "1 & 2 | 2", "1 | | 2", "1 2 & 2 | | 2", "1 | | auto"]) {
    assert.throws(() => configurationOf(stateOf(text)), InvariantError, text);
  }
});

test("a V1 change is a V2 change of one member", () => {
  const type = ConfChangeType.ConfChangeRemoveNode;
  const v2 = asV2({ id: 5n, type, nodeId: 7n, context });
  assert.deepEqual(v2, changeOf("-7"));
  assert.equal(isLeaveJoint(v2), false);
  assert.equal(isLeaveJoint(changeOf("")), true);
  assert.equal(isLeaveJoint(changeOf("explicit")), false);
});

const id = fc.integer({ min: 1, max: 7 }).map(BigInt);
const singles = fc.array(fc.record({ type: fc.constantFrom(0, 1, 2, 3), nodeId: id }), {
  minLength: 1,
  maxLength: 5,
});
const initialVoters = fc.uniqueArray(id, { minLength: 1, maxLength: 5 });

test("a joint change gives the same configuration as the equivalent simple changes", () => {
  fc.assert(
    fc.property(initialVoters, singles, (voters, drawn) => {
      const changes = drawn as ConfChangeSingle[];
      const from = configurationOf({ ...stateOf(""), voters });
      let simple = from;
      try {
        for (const single of changes) {
          simple = changeConfiguration(simple, { transition: 0, changes: [single], context });
        }
      } catch (error) {
        assert.ok(error instanceof InvariantError);
        return;
      }
      const joint = changeConfiguration(from, { transition: 1, changes, context });
      assert.deepEqual(confStateOf(joint).votersOutgoing, confStateOf(from).voters);
      const left = changeConfiguration(joint, { transition: 0, changes: [], context });
      assert.deepEqual(confStateOf(left), confStateOf(simple));
      // A configuration read back from a snapshot equals the one that was written.
      assert.deepEqual(confStateOf(configurationOf(confStateOf(joint))), confStateOf(joint));
    }),
  );
});
