// Creates the WAL and the Raft node of a member that founds a cluster, or joins one.

import type { Steps } from "../../base/job.ts";
import { encodeMember, idText, isPublished, type MemberRecord } from "../../state/members.ts";
import type { Backend } from "../../storage/backend.ts";
import { Records } from "../../storage/local-record-table.ts";
import { NO_SNAPSHOT, readLogSteps, type WalSnapshot } from "../../storage/wal/read-log.ts";
import { checkTail } from "../../storage/wal/scan.ts";
import { Wal, type WalOptions } from "../../storage/wal/wal.ts";
import { decodeMetadata, encodeMetadata } from "../../wire/generated/messages/etcdserver.ts";
import { clusterIdOf } from "../cluster/identity.ts";
import type { BootDeps, BootedRaft, OpenDirectory } from "./boot.ts";
import { settleAtStartup } from "./directory-facts.ts";
import { checkDatabaseIsNew } from "./log-and-database.ts";
import { EMPTY_RAFT_STATE, newRaft } from "./raft-node.ts";

/**
 * Reports whether a crash interrupted the first startup of a new cluster's member before anything
 * was committed. Such a member can be bootstrapped again. Returns false for a member that joined an
 * existing cluster, because it gets its log from the leader.
 */
export function* canBootstrapAgain(
  { disk, directory }: WalOptions,
  backend: Backend,
  founderId: bigint | undefined,
  snapshotRecords: readonly WalSnapshot[],
): Steps<boolean> {
  if (backend.appliedIndex > 0) return false;
  // The log may begin with a leader's snapshot, in which case it cannot be read from the start.
  if ((snapshotRecords.at(-1)?.index ?? 0) > 0) return false;
  const { contents, tail } = yield* readLogSteps(disk, directory, NO_SNAPSHOT);
  // No database can reveal lost entries here, so samples of the rest of the segment are not enough.
  yield* checkTail(disk, directory, { tail, lastIndex: contents.lastIndex, readsAll: true });
  const { metadata, hardState, snapshots } = contents;
  if ((hardState !== undefined && hardState.term > 0) || snapshots.length > 1) return false;
  return founderId === decodeMetadata(metadata).nodeID;
}

export function bootstrap(
  deps: BootDeps,
  walOptions: WalOptions,
  directory: OpenDirectory,
  members: readonly MemberRecord[],
): BootedRaft {
  const { options, log } = deps;
  const { backend, dataDir } = directory;
  checkDatabaseIsNew(backend.appliedIndex, dataDir);
  log.info("bootstrapping cluster");
  // Create the buckets now, because etcd's tools cannot read a database without them.
  backend.commit();
  const { joined } = options;
  const clusterId = joined?.clusterId ?? clusterIdOf(members.map((member) => member.id));
  const memberId = joined?.memberId ?? members.find(({ name }) => name === options.name)!.id;
  const { records } = dataDir;
  const durableIndex = (): number => backend.appliedIndex;
  const verdict = settleAtStartup(
    {
      ...directory,
      records,
      wal: { kind: "none", clusterId, memberId, lastIndex: 0, durableIndex },
      hasRunBefore: isPublished(joined?.members.find(({ id }) => id === memberId)),
    },
    log,
  );
  // With --auto-join, an empty member has a new ID. A lone founder has no peer to ask.
  const mustAsk = joined === undefined && options.autoJoin === undefined && members.length > 1;
  if (verdict === "wiped") records.write(Records.abstention, "wiped");
  else if (mustAsk) records.write(Records.abstention, "unasked");
  const wal = Wal.create(walOptions, encodeMetadata({ nodeID: memberId, clusterID: clusterId }));
  const raft = newRaft(deps, memberId, EMPTY_RAFT_STATE, []);
  if (joined === undefined) {
    raft.bootstrap(members.map((member) => ({ id: member.id, context: encodeMember(member) })));
  }
  log.info("starting local member", {
    "local-member-id": idText(memberId),
    "cluster-id": idText(clusterId),
  });
  const memberLists =
    joined === undefined
      ? { founders: members, remotes: [] }
      : { founders: [], remotes: joined.members };
  return {
    memberId,
    clusterId,
    wal,
    raft,
    snapshotIndex: 0,
    ...memberLists,
  };
}
