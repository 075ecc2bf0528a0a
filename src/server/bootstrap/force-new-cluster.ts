// `--force-new-cluster`: recovers from quorum loss by restarting one member as a single-member
// cluster. Before the member starts, conf changes that remove all other members are appended to the
// WAL, and the whole log is marked as committed.
//
// For example, on m1 in a cluster of m1, m2 and m3, where │ is the commit index:
//
//   before   committed entries │ other entries in the WAL
//   after    committed entries, other entries in the WAL, remove m2, remove m3 │
//
// Entries after the stored commit index are kept. An update of only the commit index is not synced
// to disk, so after a crash any entry in the WAL may have been committed and acknowledged to a
// client. Keeping an entry that was never committed is also safe: its client got no response, so it
// must already assume that the request may take effect.
//
// The result is a new incarnation of the cluster: the same cluster ID with a different history.
// This member rejects the removed members from now on, because they still have the old history
// (cluster/incarnation.ts).

import { ETCD_VERSION } from "../../base/etcd-version.ts";
import { Job } from "../../base/job.ts";
import { KeyedMap } from "../../base/keyed-map.ts";
import type { Logger } from "../../base/log.ts";
import { UnusableDataError } from "../../base/unusable-data-error.ts";
import type { Clock, Disk } from "../../io/io.ts";
import { encodeMember, encodePromotion, idText, Members } from "../../state/members.ts";
import type { Backend } from "../../storage/backend.ts";
import { DataDir } from "../../storage/data-dir.ts";
import { Records } from "../../storage/local-record-table.ts";
import { validSnapshots } from "../../storage/wal/log-summary.ts";
import { Wal } from "../../storage/wal/wal.ts";
import { decodeMetadata } from "../../wire/generated/messages/etcdserver.ts";
import {
  type ConfChangeInit,
  ConfChangeType,
  type Entry,
  EntryType,
  encodeConfChange,
} from "../../wire/generated/messages/raft.ts";
import { recordForcedIncarnation } from "../cluster/incarnation.ts";
import { confChangeOf } from "../conf-change.ts";
import type { MemberOptions } from "../options.ts";
import { settleForced } from "./directory-facts.ts";
import {
  type BackendOptionName,
  checkHasDatabase,
  checkWalEnd,
  installReceivedDatabase,
  openBackendSteps,
} from "./log-and-database.ts";

interface ForceDeps {
  readonly clock: Clock;
  readonly disk: Disk;
  readonly log: Logger;
  readonly options: ForceOptions;
}

type ForceOptions = Pick<MemberOptions, "dataDir" | BackendOptionName> & {
  readonly walDir: string | undefined;
};

/**
 * Returns the index of the last entry that is kept from the old log. Rejects with an Error if the
 * log or the database cannot be used.
 */
export async function forceNewCluster(deps: ForceDeps): Promise<number> {
  const { clock, disk, log, options } = deps;
  const walDir = options.walDir === "" ? undefined : options.walDir;
  const dataDir = DataDir.open(disk, log, { ...options, walDir });
  const onFatal = (error: Error): never => {
    throw error;
  };
  const walOptions = { disk, clock, log, directory: dataDir.walDirectory };
  const snapshotRecords = dataDir.hasWal ? validSnapshots(disk, dataDir.walDirectory) : [];
  // Finish an interrupted snapshot installation first. Otherwise the membership would come from an
  // older database, or be empty.
  const wasInstalled = installReceivedDatabase(walOptions, dataDir, snapshotRecords);
  // Opening the backend would create an empty database, which ends the quarantine.
  if (dataDir.isQuarantined) {
    throw new Error(
      "cannot force a new cluster: this member is quarantined, and its corrupted database was " +
        `moved to ${dataDir.corruptedPath}; use a healthy member, or see ` +
        '"etcdctl runbook corrupted-member"',
    );
  }
  // A new database would make the member rebuild its data from the WAL.
  if (!wasInstalled)
    checkHasDatabase(disk, dataDir, 'use "etcdutl recover" instead of --force-new-cluster');
  const backend = Job.runSync(openBackendSteps({ ...deps, path: dataDir.databasePath, onFatal }));
  try {
    const snapshot = snapshotRecords.at(-1);
    // Without a WAL snapshot record, there is no log to append to.
    if (snapshot === undefined) return 0;
    // The membership would be outdated. Before etcd 3.5, a restore stored no applied index.
    const isRestored = backend.appliedIndex === 0 && backend.lastRevision > 1;
    const isOutdated = backend.appliedIndex < snapshot.index && !isRestored;
    // A member that removed the others and then failed would hide them from `etcdutl recover`.
    if (isOutdated || backend.checkIntegrity().length > 0) {
      const problem = isOutdated ? "older than the log" : "corrupted";
      throw new UnusableDataError(
        `cannot force a new cluster: the database ${dataDir.databasePath} is ${problem}`,
        'use "etcdutl recover" instead',
      );
    }
    const { wal, contents } = Wal.open(walOptions, snapshot, {
      appliedIndex: backend.appliedIndex,
      check({ lastIndex }) {
        if (backend.appliedIndex > lastIndex) {
          log.error("adjusted commit index is ahead of the last WAL entry", {
            "adjusted-commit-index": backend.appliedIndex,
            "last-wal-entry-index": lastIndex,
          });
        }
        // Appending after a gap would corrupt the WAL.
        checkWalEnd(lastIndex, backend.appliedIndex, dataDir);
      },
    });
    try {
      const { lastIndex } = contents;
      const { nodeID, clusterID } = decodeMetadata(contents.metadata);
      const stored = contents.hardState ?? { term: 0, vote: 0n, commit: 0 };
      // A member that has never heard from a leader is in term 0, which no entry may have. A crash
      // can also keep the first entries of a term, and lose the hard state that follows them.
      const term = Math.max(1, stored.term, contents.entries.at(-1)?.term ?? 0);
      const hardState = { ...stored, term };
      const commit = Math.max(hardState.commit, backend.appliedIndex, snapshot.index);
      const entries = withoutOwnRemoval(contents.entries, nodeID, commit, log);
      const lastKeptIndex = Math.max(commit, entries.at(-1)?.index ?? 0);
      const { isLearnerById, removedIds } = membersAfter(backend, entries);
      // A removed ID can never be added again. etcd fails with the same words.
      if (removedIds.includes(nodeID)) {
        throw new UnusableDataError(
          `cannot force a new cluster: member ${idText(nodeID)} has been permanently removed from ` +
            "its cluster (removed all voters)",
          "force a member that is still in the cluster, or restore this member's database with " +
            '"etcdutl snapshot restore --skip-hash-check"',
        );
      }
      const changes = changesToSingleMember(isLearnerById, nodeID, hardState.term, lastKeptIndex);
      const hasDiscarded = entries.length < contents.entries.length;
      // The WAL forgets the discarded entries only when a new entry overwrites them.
      const forcedEntries =
        changes.length === 0 && hasDiscarded
          ? [emptyEntry(hardState.term, lastKeptIndex + 1)]
          : changes;
      const newCommit = lastKeptIndex + forcedEntries.length;
      // The only record that is written below follows the `append`, which makes this index durable.
      const { records } = dataDir;
      const durableIndex = (): number => newCommit;
      const ids = { clusterId: clusterID, memberId: nodeID };
      settleForced(records, { ...ids, lastIndex, durableIndex }, log);
      records.remove(Records.evicted);
      await append(wal, forcedEntries, { ...hardState, commit: newCommit });
      const removed = [...isLearnerById.keys()].filter((id) => id !== nodeID);
      recordForcedIncarnation(records, removed, newCommit);
      log.info("forcing restart member", {
        "cluster-id": idText(clusterID),
        "local-member-id": idText(nodeID),
        "wal-commit-index": hardState.commit,
        "commit-index": newCommit,
      });
      return lastKeptIndex;
    } finally {
      wal.close();
    }
  } finally {
    await new Promise<void>((resolve) => backend.close(resolve));
  }
}

/**
 * Drops the entry that removes this member and all entries after it, unless that entry is known to
 * be committed. Keeping it would exclude this member permanently, because a removed member ID can
 * never be added again.
 */
function withoutOwnRemoval(
  entries: readonly Entry[],
  localId: bigint,
  commit: number,
  log: Logger,
): readonly Entry[] {
  const at = entries.findIndex((entry) => {
    if (entry.index <= commit || entry.type !== EntryType.EntryConfChange) return false;
    const change = confChangeOf(entry);
    return change.type === ConfChangeType.ConfChangeRemoveNode && change.nodeId === localId;
  });
  if (at < 0) return entries;
  log.info("discarding uncommitted WAL entries", {
    "entry-index": entries[at]!.index,
    "commit-index-from-wal": commit,
    "number-of-discarded-entries": entries.length - at,
  });
  return entries.slice(0, at);
}

/** Returns the membership after the last entry. */
function membersAfter(
  backend: Backend,
  entries: readonly Entry[],
): { isLearnerById: ReadonlyMap<bigint, boolean>; removedIds: readonly bigint[] } {
  const members = new Members(backend, { maxLearners: Infinity, serverVersion: ETCD_VERSION });
  members.restore();
  const isLearnerById = new KeyedMap(members.all().map(({ id, isLearner }) => [id, isLearner]));
  const removedIds = [...members.removed()];
  for (const entry of entries) {
    const isApplied = entry.index <= backend.appliedIndex;
    if (isApplied || entry.type !== EntryType.EntryConfChange) continue;
    const change = confChangeOf(entry);
    if (change.type === ConfChangeType.ConfChangeRemoveNode) {
      if (isLearnerById.delete(change.nodeId)) removedIds.push(change.nodeId);
    } else if (change.type !== ConfChangeType.ConfChangeUpdateNode) {
      isLearnerById.set(change.nodeId, change.type === ConfChangeType.ConfChangeAddLearnerNode);
    }
  }
  return { isLearnerById, removedIds };
}

/**
 * Returns the conf changes that leave this member as the only member and a voter. If it is not a
 * voter yet, it is added or promoted first, because Raft cannot have a configuration without
 * voters.
 */
function changesToSingleMember(
  isLearnerById: ReadonlyMap<bigint, boolean>,
  localId: bigint,
  term: number,
  lastIndex: number,
): Entry[] {
  const changes: ConfChangeInit[] = [];
  const isLearner = isLearnerById.get(localId);
  if (isLearner === true) {
    changes.push({
      type: ConfChangeType.ConfChangeAddNode,
      nodeId: localId,
      context: encodePromotion(localId),
    });
  } else if (isLearner === undefined) {
    // This member is not in the membership, so its URL is unknown. Use etcd's default peer URL.
    const peerUrls = ["http://localhost:2380"];
    const member = { id: localId, peerUrls, isLearner: false, name: "", clientUrls: [] };
    const context = encodeMember(member);
    changes.push({ type: ConfChangeType.ConfChangeAddNode, nodeId: localId, context });
  }
  for (const id of [...isLearnerById.keys()].sort((a, b) => (a < b ? -1 : 1))) {
    if (id === localId) continue;
    changes.push({ type: ConfChangeType.ConfChangeRemoveNode, nodeId: id });
  }
  return changes.map((change, at) => ({
    type: EntryType.EntryConfChange,
    term,
    index: lastIndex + 1 + at,
    data: encodeConfChange(change),
  }));
}

/**
 * Returns an empty entry. Appending it to the WAL overwrites the uncommitted entries that
 * `withoutOwnRemoval` dropped.
 */
function emptyEntry(term: number, index: number): Entry {
  return { type: EntryType.EntryNormal, term, index, data: new Uint8Array(0) };
}

function append(
  wal: Wal,
  entries: readonly Entry[],
  hardState: { readonly term: number; readonly vote: bigint; readonly commit: number },
): Promise<void> {
  return new Promise((resolve, reject) => {
    wal.append(entries, hardState, /* mustSync */ true, (error) => {
      if (error === null) resolve();
      else reject(error);
    });
  });
}
