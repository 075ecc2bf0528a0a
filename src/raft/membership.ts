// Applies configuration changes to a running member. As in etcd-io/raft, a change takes effect when
// it is applied, not when it is appended, so it is committed under the previous configuration.

import type { ConfChange, ConfChangeV2 } from "../wire/generated/messages/raft.ts";
import { EMPTY_BYTES } from "../wire/protobuf/reader.ts";
import { asV2, type Configuration, changeConfiguration, confStateOf } from "./confchange.ts";
import type { Core } from "./core.ts";
import { propose } from "./proposals.ts";
import { type ConfState, EntryType } from "./ready.ts";
import { advanceCommit } from "./replication.ts";

/**
 * Applies a committed change.
 * @throws InvariantError if the change is invalid for the current configuration
 */
export function applyConfChange(core: Core, change: ConfChange | ConfChangeV2): ConfState {
  if (core.supersededConfiguration !== undefined) {
    // While the server was still applying earlier entries, Raft accepted a snapshot from the leader
    // and switched to its configuration, which already includes this change. So apply the change
    // only to the configuration from before that snapshot.
    core.supersededConfiguration = changeConfiguration(core.supersededConfiguration, asV2(change));
    return confStateOf(core.supersededConfiguration);
  }
  switchConfiguration(core, changeConfiguration(core.tracker.configuration, asV2(change)));
  return core.tracker.confState();
}

export function switchConfiguration(core: Core, configuration: Configuration): void {
  const { tracker } = core;
  tracker.switchTo(configuration, core.log.last);
  core.logger.info(`${core.idHex} switched to configuration ${formatConfiguration(configuration)}`);
  const self = tracker.self;
  core.isLearner = self?.isLearner ?? false;
  // A leader that was removed or demoted keeps replicating until the server stops it.
  if (core.role !== "leader" || self === undefined || self.isLearner) return;
  // The quorum may have shrunk, which can commit more entries. New members need the log, and
  // `appendsPending` makes the next Ready send it.
  advanceCommit(core);
  core.appendsPending = true;
  const { incoming, outgoing } = configuration;
  const transferee = core.leadTransferee;
  if (!incoming.has(transferee) && !outgoing.has(transferee)) core.leadTransferee = 0n;
}

/**
 * If the cluster is in a joint configuration with `autoLeave` set, proposes the empty change that
 * leaves it. Called whenever entries have been applied.
 */
export function maybeLeaveJoint(core: Core): void {
  const { autoLeave } = core.tracker.configuration;
  if (!autoLeave || core.role !== "leader" || core.log.applied < core.pendingConfIndex) return;
  // The proposal is rejected during a leadership transfer, and retried after the next apply.
  propose(core, EntryType.ConfChangeV2, EMPTY_BYTES);
}

function formatConfiguration({
  incoming,
  outgoing,
  learners,
  learnersNext,
  autoLeave,
}: Configuration): string {
  const parts = [
    `voters=${formatIds(incoming)}${outgoing.size > 0 ? `&&${formatIds(outgoing)}` : ""}`,
  ];
  if (learners.size > 0) parts.push(`learners=${formatIds(learners)}`);
  if (learnersNext.size > 0) parts.push(`learners_next=${formatIds(learnersNext)}`);
  if (autoLeave) parts.push("autoleave");
  return parts.join(" ");
}

function formatIds(ids: ReadonlySet<bigint>): string {
  return `(${[...ids].map((id) => id.toString(16)).join(" ")})`;
}
