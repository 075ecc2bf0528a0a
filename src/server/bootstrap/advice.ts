// Builds recovery instructions for a member with corrupted data, including the exact commands. IDs,
// names and URLs are read from the corrupted data directory on a best-effort basis.

import { UnusableDataError } from "../../base/unusable-data-error.ts";
import type { Disk } from "../../io/io.ts";
import { decodeMember, idText, type MemberRecord } from "../../state/members.ts";
import { FileRecords } from "../../state/mvcc/file-records.ts";
import { openDatabase } from "../../storage/backup/backup.ts";
import { type DataDirOptions, memberPaths } from "../../storage/data-dir.ts";
import { Bucket } from "../../storage/schema.ts";
import { listSnapshots, readSnapshot } from "../../storage/snapshot/snapshots.ts";
import { readWalMetadata } from "../../storage/wal/read-log.ts";
import { decodeMetadata } from "../../wire/generated/messages/etcdserver.ts";
import type { AutoJoinOptions } from "../options.ts";

type PartialMember = Pick<MemberRecord, "id"> & Partial<MemberRecord>;

/** The placeholder ID of a member whose record cannot be read. */
const UNKNOWN_ID = 0n;
/** The advice for a single-member cluster. */
const SINGLE_MEMBER_ADVICE =
  'restore the newest backup into a new data directory ("etcdutl snapshot restore")';

interface Options extends DataDirOptions {
  /** The member's configured name, if known. */
  readonly name?: string;
  readonly initialCluster?: ReadonlyMap<string, readonly string[]>;
  readonly autoJoin?: AutoJoinOptions | undefined;
}

/** Replaces the generic advice in an UnusableDataError with advice for this member. */
export function addRecoveryAdvice(error: unknown, disk: Disk, options: Options): void {
  if (error instanceof UnusableDataError) error.advise(recoveryAdvice(disk, options));
}

/** Returns the advice. `members` defaults to what can be read from the data directory. */
export function recoveryAdvice(
  disk: Disk,
  options: Options,
  members: readonly PartialMember[] = membersInDatabase(disk, memberPaths(options).database) ??
    membersInSnapshot(disk, options),
): string {
  if (members.length === 1) return SINGLE_MEMBER_ADVICE;
  const metadata = attempt(() => readWalMetadata(disk, memberPaths(options).wal));
  const id = metadata === undefined ? undefined : decodeMetadata(metadata).nodeID;
  const local =
    members.find((member) => member.id === id) ?? members.find(({ name }) => name === options.name);
  const name = local?.name ?? options.name ?? "NAME";
  const peerUrls = local?.peerUrls ?? options.initialCluster?.get(name) ?? ["URL"];
  const memberId = id ?? local?.id;
  const steps = options.autoJoin
    ? `remove ${options.dataDir} and start this member again`
    : `"etcdctl member remove ${memberId === undefined ? "ID" : idText(memberId)}", ` +
      `"etcdctl member add ${name} --peer-urls=${peerUrls.join(",")}", ` +
      `then remove ${options.dataDir} and start this member with --initial-cluster-state=existing`;
  return (
    `if a majority of the members is running, replace this one: ${steps}; do ` +
    "not restore a backup on it alone, because it would diverge from the others; if it is the only " +
    "member, or a majority has failed permanently, restore the same backup on every host " +
    '("etcdutl snapshot restore")'
  );
}

/** Reads the members from a database that may be corrupted. Returns undefined if that fails. */
export function membersInDatabase(disk: Disk, path: string): PartialMember[] | undefined {
  const file = attempt(() => disk.open(path, { mode: "read" }));
  if (file === undefined) return undefined;
  try {
    return attempt(() => {
      const members: PartialMember[] = [];
      new FileRecords(openDatabase(file)).forEach(Bucket.members, (_, value) => {
        members.push(attempt(() => decodeMember(value)) ?? { id: UNKNOWN_ID });
      });
      return members;
    });
  } finally {
    file.close();
  }
}

/** Reads the member IDs from the newest readable `.snap` file. */
function membersInSnapshot(disk: Disk, options: DataDirOptions): PartialMember[] {
  const { snap } = memberPaths(options);
  for (const name of attempt(() => listSnapshots(disk, snap)) ?? []) {
    const found = attempt(() => readSnapshot(disk, `${snap}/${name}`));
    if (found === undefined) continue;
    const { voters = [], learners = [] } = found.confState;
    return [...voters, ...learners].map((id) => ({ id }));
  }
  return [];
}

/** Returns undefined on any error, because reading corrupted data can fail in arbitrary ways. */
function attempt<Result>(read: () => Result): Result | undefined {
  try {
    return read();
  } catch {
    return undefined;
  }
}
