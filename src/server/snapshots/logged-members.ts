// Reconstructs the membership from the WAL, to correct the copy in the database.
//
// Up to 3.5, etcd loads the membership from the v2 store in the `.snap` file and from the later log
// entries. Those versions never read the copy in the database, so bugs in that copy went unnoticed:
//
//   3.4             did not delete removed members. If the copy were trusted, they would count as
//                   voters, which can prevent the election of a leader (etcd #13196, #20967).
//   3.5.1 – 3.5.19  never updated a member's record. A promoted learner is still listed as a
//                   learner, so in a two-member cluster the other member would consider itself the
//                   only voter and accept writes alone (#19557). New peer URLs, names and
//                   client URLs are missing.
//
// Later versions load the membership from the database, and so does Quorate. We therefore compare
// the database with the WAL whenever the database was last written by a program other than Quorate.

import { ETCD_VERSION } from "../../base/etcd-version.ts";
import type { Logger } from "../../base/log.ts";
import type { Disk } from "../../io/io.ts";
import { applyLegacyMetadata } from "../../state/legacy-metadata.ts";
import { encodeMember, idText, Members } from "../../state/members.ts";
import type { State } from "../../state/state.ts";
import type { DataDir } from "../../storage/data-dir.ts";
import { Bucket } from "../../storage/schema.ts";
import { readV2Dump } from "../../storage/snapshot/snapshots.ts";
import { decodeV2Store, type V2Membership } from "../../storage/snapshot/v2-store.ts";
import type { WalEntry } from "../../storage/wal/record.ts";
import { decodeClusterMemberAttrSetRequest } from "../../wire/generated/messages/membership.ts";
import { EntryType } from "../../wire/generated/messages/raft.ts";
import { Proposal, RequestField, readProposal } from "../../wire/internal-raft-request.ts";
import { decodeLegacyRequest } from "../../wire/legacy-request.ts";
import { ProtoError } from "../../wire/protobuf/reader.ts";
import { confChangeOf } from "../conf-change.ts";

const NO_MEMBERS: V2Membership = { members: [], removed: [], version: undefined };

interface LoggedMembersDeps {
  readonly disk: Disk;
  readonly snapDirectory: string;
  /** The snapshot that `entries` follow. */
  readonly snapshot: { readonly index: number };
  readonly entries: readonly WalEntry[];
  /** The last entry that the database contains. */
  readonly appliedIndex: number;
  readonly maxLearners: number;
}

/** Corrects the membership in a database that etcd wrote, and logs each correction. */
export function correctMembersFromWal({
  log,
  state,
  dataDir,
  ...deps
}: Omit<LoggedMembersDeps, "snapDirectory"> & {
  readonly log: Logger;
  readonly state: Pick<State, "members">;
  readonly dataDir: Pick<DataDir, "snapDirectory">;
}): void {
  const logged = membersFromWal({ ...deps, snapDirectory: dataDir.snapDirectory });
  if (logged === undefined) return;
  const corrections = state.members.findCorrections(logged);
  state.members.correct(corrections);
  for (const { id, description } of corrections) {
    const fields = { "member-id": idText(id), "according-to-the-log": description };
    log.warn("corrected an outdated member record that an older etcd left in the database", fields);
  }
}

/**
 * Returns the membership as of `appliedIndex`, or undefined if the `.snap` file is missing or
 * unreadable.
 */
export function membersFromWal(deps: LoggedMembersDeps): Members | undefined {
  const dumped = snapFileMembers(deps);
  return dumped && replayMembers(dumped, deps);
}

/** Applies the entries that follow `dumped`. Returns undefined if the result has no voters. */
export function replayMembers(
  dumped: V2Membership,
  deps: Pick<LoggedMembersDeps, "entries" | "appliedIndex" | "maxLearners">,
): Members | undefined {
  const { entries, appliedIndex, maxLearners } = deps;
  const encoder = new TextEncoder();
  // A stand-in for the database: it serves the `.snap` file's members and discards all writes.
  const records = {
    get: () => undefined,
    put: () => {},
    delete: () => {},
    forEach(bucket: string, visit: (key: Uint8Array, value: Uint8Array) => unknown): void {
      const empty = new Uint8Array(0);
      if (bucket === Bucket.members) {
        for (const member of dumped.members) visit(empty, encodeMember(member));
      } else if (bucket === Bucket.membersRemoved) {
        for (const id of dumped.removed) visit(encoder.encode(id.toString(16)), empty);
      }
    },
  };
  const members = new Members(records, { maxLearners, serverVersion: ETCD_VERSION });
  members.restore();
  for (const entry of entries) {
    if (entry.index > appliedIndex) break;
    if (entry.type === EntryType.EntryNormal) applyAttributes(members, entry.data);
    else {
      const change = confChangeOf(entry);
      if (members.validate(change) === null) members.apply(change);
    }
  }
  return members.confState().voters.length > 0 ? members : undefined;
}

/**
 * Returns the membership stored in the v2 store of the snapshot's `.snap` file, or undefined if
 * that file does not contain one.
 */
export function snapFileMembers({
  disk,
  snapDirectory,
  snapshot,
}: Pick<LoggedMembersDeps, "disk" | "snapDirectory" | "snapshot">): V2Membership | undefined {
  if (snapshot.index === 0) return NO_MEMBERS;
  const dump = readV2Dump(disk, snapDirectory, snapshot.index);
  try {
    return dump === undefined ? undefined : decodeV2Store(dump);
  } catch (error) {
    // The checksum was valid, so the file has an unknown format.
    if (error instanceof SyntaxError) return undefined;
    throw error;
  }
}

/** Applies a request that sets a member's name and client URLs, in either of its encodings. */
function applyAttributes(members: Members, data: Uint8Array): void {
  try {
    const proposal = new Proposal();
    readProposal(data, proposal);
    if (proposal.field !== RequestField.ClusterMemberAttrSet) return;
    const request = decodeClusterMemberAttrSetRequest(data, proposal.start, proposal.end);
    const { name = "", clientUrls = [] } = request.memberAttributes ?? {};
    members.setAttributes(request.memberID, name, clientUrls);
  } catch (error) {
    if (!(error instanceof ProtoError)) throw error;
    const request = decodeLegacyRequest(data);
    if (request !== undefined) applyLegacyMetadata(members, request);
  }
}
