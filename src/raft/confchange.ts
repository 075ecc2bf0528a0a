// Cluster configurations and the rules for changing them (Raft dissertation, chapter 4). These are
// pure functions. `membership.ts` applies the result to a running member.
//
//   simple:  (1 2 3)  ── add 4 ──►  (1 2 3 4)                  at most one voter differs, so any
//                                                              two majorities overlap
//   joint:   (1 2 3)  ── enter ──►  (2 3 4)&(1 2 3)  ── leave ──►  (2 3 4)
//                                   decisions need a majority of both sets
//
// A voter that is being demoted stays in `learnersNext` until the joint configuration ends, because
// it still votes in the outgoing (old) set of voters. `incoming` is the new set, or the only set if
// the configuration is not joint.

import { assert } from "../base/assert.ts";
import {
  type ConfChange,
  type ConfChangeSingle,
  ConfChangeTransition,
  ConfChangeType,
  type ConfChangeV2,
} from "../wire/generated/messages/raft.ts";
import type { ConfState } from "./ready.ts";

export interface Configuration {
  readonly incoming: ReadonlySet<bigint>;
  /** The voters of the old configuration. Empty unless the configuration is joint. */
  readonly outgoing: ReadonlySet<bigint>;
  readonly learners: ReadonlySet<bigint>;
  readonly learnersNext: ReadonlySet<bigint>;
  readonly autoLeave: boolean;
}

interface MutableConfiguration {
  incoming: Set<bigint>;
  outgoing: Set<bigint>;
  learners: Set<bigint>;
  learnersNext: Set<bigint>;
  autoLeave: boolean;
}

export function configurationOf(state: ConfState): Configuration {
  const configuration = {
    incoming: new Set(state.voters),
    outgoing: new Set(state.votersOutgoing),
    learners: new Set(state.learners),
    learnersNext: new Set(state.learnersNext),
    autoLeave: state.autoLeave,
  };
  checkInvariants(configuration);
  return configuration;
}

export function confStateOf(configuration: Configuration): ConfState {
  return {
    voters: sorted(configuration.incoming),
    learners: sorted(configuration.learners),
    votersOutgoing: sorted(configuration.outgoing),
    learnersNext: sorted(configuration.learnersNext),
    autoLeave: configuration.autoLeave,
  };
}

function isJoint(configuration: Configuration): boolean {
  return configuration.outgoing.size > 0;
}

export function isV2(change: ConfChange | ConfChangeV2): change is ConfChangeV2 {
  return "changes" in change;
}

export function asV2(change: ConfChange | ConfChangeV2): ConfChangeV2 {
  if (isV2(change)) return change;
  const { type, nodeId, context } = change;
  return {
    transition: ConfChangeTransition.ConfChangeTransitionAuto,
    changes: [{ type, nodeId }],
    context,
  };
}

/**
 * Reports whether this is an empty V2 change. An empty change is the request to exit joint
 * consensus.
 */
export function isLeaveJoint(change: ConfChangeV2): boolean {
  return (
    change.transition === ConfChangeTransition.ConfChangeTransitionAuto &&
    change.changes.length === 0
  );
}

/**
 * Returns the configuration that results from the change.
 * @throws InvariantError if the change is invalid. A correct leader never appends such a change.
 */
export function changeConfiguration(from: Configuration, change: ConfChangeV2): Configuration {
  if (isLeaveJoint(change)) return leaveJoint(from);
  const wantsJoint =
    change.transition !== ConfChangeTransition.ConfChangeTransitionAuto ||
    change.changes.length > 1;
  assert(!isJoint(from), "conf change while the configuration is joint");
  const draft = mutableCopy(from);
  if (wantsJoint) {
    assert(from.incoming.size > 0, "joint conf change of a configuration without voters");
    draft.outgoing = new Set(from.incoming);
    draft.autoLeave = change.transition !== ConfChangeTransition.ConfChangeTransitionJointExplicit;
  }
  for (const single of change.changes) applySingle(draft, single);
  assert(draft.incoming.size > 0, "conf change removes the last voter");
  if (!wantsJoint) {
    const differing = symmetricDifferenceSize(from.incoming, draft.incoming);
    assert(differing <= 1, "simple conf change modifies more than one voter", differing);
  }
  checkInvariants(draft);
  return draft;
}

function leaveJoint(from: Configuration): Configuration {
  assert(isJoint(from), "conf change leaves a configuration that is not joint");
  const draft = mutableCopy(from);
  for (const id of draft.learnersNext) draft.learners.add(id);
  draft.learnersNext = new Set();
  draft.outgoing = new Set();
  draft.autoLeave = false;
  checkInvariants(draft);
  return draft;
}

function applySingle(draft: MutableConfiguration, { type, nodeId }: ConfChangeSingle): void {
  // etcd sets the node ID to 0 when it rejects a change at apply time.
  if (nodeId === 0n) return;
  switch (type) {
    case ConfChangeType.ConfChangeAddNode:
      draft.learners.delete(nodeId);
      draft.learnersNext.delete(nodeId);
      draft.incoming.add(nodeId);
      break;
    case ConfChangeType.ConfChangeAddLearnerNode:
      draft.incoming.delete(nodeId);
      if (draft.outgoing.has(nodeId)) draft.learnersNext.add(nodeId);
      else draft.learners.add(nodeId);
      break;
    case ConfChangeType.ConfChangeRemoveNode:
      draft.incoming.delete(nodeId);
      draft.learners.delete(nodeId);
      draft.learnersNext.delete(nodeId);
      break;
    default:
      // UpdateNode only changes the application's metadata for the member.
      assert(type === ConfChangeType.ConfChangeUpdateNode, "conf change of unknown type", type);
  }
}

function mutableCopy(from: Configuration): MutableConfiguration {
  return {
    incoming: new Set(from.incoming),
    outgoing: new Set(from.outgoing),
    learners: new Set(from.learners),
    learnersNext: new Set(from.learnersNext),
    autoLeave: from.autoLeave,
  };
}

function checkInvariants(configuration: Configuration): void {
  const { incoming, outgoing, learners, learnersNext, autoLeave } = configuration;
  for (const id of learners) {
    assert(!incoming.has(id) && !outgoing.has(id), "member is both a voter and a learner", id);
  }
  for (const id of learnersNext) {
    assert(
      outgoing.has(id) && !incoming.has(id),
      "member in learnersNext is not an outgoing-only voter",
      id,
    );
  }
  assert(
    isJoint(configuration) || !autoLeave,
    "autoLeave is set on a configuration that is not joint",
  );
}

function symmetricDifferenceSize(a: ReadonlySet<bigint>, b: ReadonlySet<bigint>): number {
  let size = 0;
  for (const id of a) if (!b.has(id)) size++;
  for (const id of b) if (!a.has(id)) size++;
  return size;
}

function sorted(ids: Iterable<bigint>): bigint[] {
  return [...ids].sort(ascending);
}

export function ascending(a: bigint, b: bigint): number {
  return a < b ? -1 : a > b ? 1 : 0;
}
