// Opens an existing WAL, checks that the member may start on it, and restores the Raft node.

import type { Steps } from "../../base/job.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import { type Entry, EntryType } from "../../raft/ready.ts";
import { idText } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import { wasLastAppliedByQuorate } from "../../storage/schema.ts";
import { readV2Dump } from "../../storage/snapshot/snapshots.ts";
import type { WalContents, WalSnapshot } from "../../storage/wal/read-log.ts";
import { Wal, type WalOptions } from "../../storage/wal/wal.ts";
import { decodeMetadata } from "../../wire/generated/messages/etcdserver.ts";
import { MISSING_LEGACY_ACCESS } from "../auth/legacy-access.ts";
import { isHalfRestored, lastSnapFile } from "../repair/inspect/inspection.ts";
import { correctMembersFromWal } from "../snapshots/logged-members.ts";
import { checkV2Keys, findV2Keys } from "../snapshots/v2-data.ts";
import type { BootDeps, BootedRaft, BootOptions, OpenDirectory } from "./boot.ts";
import { settleAtStartup } from "./directory-facts.ts";
import { checkLearnerLimit } from "./join.ts";
import {
  checkQuarantined,
  checkWalEnd,
  checkWalMatches,
  requireWalSnapshot,
} from "./log-and-database.ts";
import { EMPTY_RAFT_STATE, newRaft } from "./raft-node.ts";
import { isJustRestored } from "./restored.ts";

export function* restart(
  deps: BootDeps,
  walOptions: WalOptions,
  directory: OpenDirectory,
  snapshotRecords: readonly WalSnapshot[],
): Steps<BootedRaft> {
  const { log, io, options } = deps;
  const { backend, state, dataDir, isRepairing } = directory;
  const { appliedIndex } = backend;
  const snapshot = requireWalSnapshot(snapshotRecords, appliedIndex, state, dataDir);
  const { voters, learners } = state.members.confState();
  const hasFollowers = voters.length + learners.length > 1;
  // Followers and continuous backup may still need entries that this member has applied.
  const retainsAppliedEntries = hasFollowers || options.backup?.isContinuous === true;
  const quarantinedIndex = isRepairing ? yield* checkQuarantined(io.disk, options) : 0;
  const readOptions = {
    appliedIndex,
    retainBytes: retainsAppliedEntries ? undefined : 0,
    // If etcd wrote the database last, the code below searches the applied entries for v2 keys and
    // membership changes. To save memory, only small entries are loaded for that search.
    includeSmallApplied: !wasLastAppliedByQuorate(backend),
    check(contents: WalContents): void {
      checkWalMatches(contents, backend, state, dataDir);
      const database = {
        appliedIndex,
        hasKeys: state.mvcc.currentRevision > 1,
      };
      if (
        isHalfRestored(io.disk, options, database, voters.length, {
          snapshot,
          lastIndex: contents.lastIndex,
        })
      )
        throw new UnusableDataError("the database was restored from a backup, but the log was not");
      // A member that is alone gets no snapshots from a leader, so it has applied its .snap files.
      const isAlone = (): boolean =>
        contents.entries.filter(({ type }) => type !== EntryType.Normal).length === 1;
      if (appliedIndex === 0 && isAlone()) {
        checkWalEnd(contents.lastIndex, lastSnapFile(io.disk, options).index, dataDir);
      }
      checkWalEnd(contents.lastIndex, quarantinedIndex, dataDir);
    },
  };
  const { wal, contents } = yield* Wal.openSteps(walOptions, snapshot, readOptions);
  const { nodeID, clusterID } = decodeMetadata(contents.metadata);
  if (!wasLastAppliedByQuorate(backend)) {
    const { maxLearners } = options;
    const entries = [...contents.smallAppliedEntries, ...contents.entries];
    const v2Keys = findV2Keys(readV2Dump(io.disk, dataDir.snapDirectory, snapshot.index), entries);
    checkV2Keys(v2Keys, deps);
    const replay = { snapshot, entries, appliedIndex, maxLearners };
    correctMembersFromWal({ ...replay, disk: io.disk, log, state, dataDir });
    // The peers may have gone back to etcd together with this member.
    dataDir.records.remove(Records.peers);
  } else if (appliedIndex === 0 && !isRepairing) {
    // The database may have been lost, so it does not show who wrote the log.
    checkV2Keys(findV2Keys(undefined, contents.entries), deps);
  }
  // A restore or recovery by Quorate's etcdutl does not make this choice for the operator.
  checkLegacyAccess(options, state, dataDir);
  checkLearnerLimit(state.members.all(), options.maxLearners);
  const { records } = dataDir;
  const opened = {
    kind: !isRepairing && isJustRestored(snapshot, contents, state) ? "restored" : "used",
    clusterId: clusterID,
    memberId: nodeID,
    lastIndex: contents.lastIndex,
    durableIndex: () => backend.appliedIndex,
  } as const;
  settleAtStartup({ ...directory, records, wal: opened, hasRunBefore: false }, log);
  // A founder that has not asked its peers stays in term 1, so etcd has run here since.
  const hasVoted = (contents.hardState?.term ?? 0) > 1;
  if (hasVoted && records.read(Records.abstention) === "unasked")
    records.remove(Records.abstention);
  const hardState = contents.hardState ?? EMPTY_RAFT_STATE.hardState;
  const { base } = contents;
  const commit = Math.max(hardState.commit, base.index);
  const confState = state.members.confState();
  const raftState = {
    hardState: { ...hardState, commit },
    confState: { ...confState, votersOutgoing: [], learnersNext: [], autoLeave: false },
    base,
    applied: Math.max(appliedIndex, snapshot.index),
  };
  const raft = newRaft(deps, nodeID, raftState, contents.entries as Entry[]);
  log.info("restarting local member", {
    "cluster-id": idText(clusterID),
    "local-member-id": idText(nodeID),
    "commit-index": commit,
  });
  return {
    memberId: nodeID,
    clusterId: clusterID,
    wal,
    raft,
    snapshotIndex: snapshot.index,
    remotes: [],
    founders: [],
  };
}

/** @throws Error if this is the first startup on etcd's data, and it requires the setting */
function checkLegacyAccess(options: BootOptions, state: State, { records }: DataDir): void {
  const isAffected = state.authStore.isEnabled && state.members.hasOldClients;
  if (!isAffected || options.legacyAccess !== undefined || records.read(Records.started)) return;
  throw new Error(MISSING_LEGACY_ACCESS);
}
