import { humanSize } from "../../base/human-size.ts";
import type { EtcdUrl } from "../../base/urls.ts";
import type { CommandBody } from "../../cli/command.ts";
import type { Flag, FlagSet } from "../../cli/flag-set.ts";
import { ParseError } from "../../cli/go-text.ts";
import { parseClusterUrls, parseUrls, urlTexts } from "../../config/urls.ts";
import {
  type ClusterUrls,
  checkNewCluster,
  type Resolve,
  withRetries,
} from "../../daemon/config/initial-cluster.ts";
import { toPromise } from "../../io/task.ts";
import { lookupHost } from "../../net/resolver.ts";
import { clusterIdOf, memberIdOf } from "../../server/cluster/identity.ts";
import { encodeMember } from "../../state/members.ts";
import { type BackupStatus, backupStatus } from "../../storage/backup/backup.ts";
import {
  checkRestoreTarget,
  type RestoredMember,
  type RestoreOptions,
  restoreDataDir,
} from "../../storage/backup/restore.ts";
import { bumpByClock } from "../../storage/backup/revision-bump.ts";
import { badArguments, Exit, ExitCode, onlyArgument } from "../common/exit.ts";
import { openSnapshot } from "../common/open-snapshot.ts";
import { boxTable, field, textView, type View } from "../common/printers.ts";
import { ProgressLine } from "../common/progress-line.ts";
import { asUser, findDirectoryOwner } from "./as-owner.ts";
import type { UtlSession } from "./utl-session.ts";

/** The default of --initial-memory-map-size, which is accepted for compatibility but ignored. */
const MEMORY_MAP_BYTES = 10n * 1024n ** 3n;
const DEFAULT_PEER_URL = "http://localhost:2380";
const UNBUMPED_WARNING =
  "the revision goes back to the snapshot's, so a watch that resumes only after the cluster has " +
  "reached its revision again will silently miss changes: restart the clients, or restore with " +
  '--mark-compacted and the --bump-revision that "etcdutl snapshot suggest-bump" prints';
const UNCOORDINATED_BUMP =
  "all members need the same new revision, which separate runs of this command cannot choose; " +
  'write one file with --output and see "etcdctl runbook restore", or pass the same ' +
  "--bump-revision on every host (0 keeps the backup's revision)";

type RestoreFlags = Record<
  "dataDir" | "walDir" | "name" | "cluster" | "token" | "peerUrls",
  Flag<string>
> &
  Record<"skipHashCheck" | "markCompacted", Flag<boolean>> & { bumpRevision: Flag<bigint> };

export function defineRestoreFlags(flags: FlagSet): RestoreFlags {
  const restoreFlags = {
    dataDir: flags.string("data-dir", "", "data directory to create (default <name>.etcd)"),
    walDir: flags.string("wal-dir", "", "WAL directory (default: in the data directory)"),
    name: flags.string("name", "default", "name of this member"),
    cluster: flags.string(
      "initial-cluster",
      `default=${DEFAULT_PEER_URL}`,
      "members of the new cluster",
    ),
    token: flags.string("initial-cluster-token", "etcd-cluster", "token of the new cluster"),
    peerUrls: flags.string(
      "initial-advertise-peer-urls",
      DEFAULT_PEER_URL,
      "peer URLs to advertise to the other members",
    ),
    skipHashCheck: flags.boolean(
      "skip-hash-check",
      false,
      "do not require or check the SHA-256; use this for a file copied from a data directory",
    ),
    markCompacted: flags.boolean(
      "mark-compacted",
      false,
      "treat all revisions before the new latest revision as compacted (must be used with --bump-revision)",
    ),
    bumpRevision: flags.unsigned(
      "bump-revision",
      0n,
      "amount to add to the latest revision (use the same value on every member)",
    ),
  };
  flags.unsigned(
    "initial-memory-map-size",
    MEMORY_MAP_BYTES,
    "ignored; accepted for etcd compatibility",
  );
  return restoreFlags;
}

async function restore(
  session: UtlSession,
  flags: RestoreFlags,
  args: readonly string[],
): Promise<void> {
  const path = onlyArgument(args, "snapshot restore requires exactly one argument");
  await (await prepareRestore(session, flags, { bumpsByDefault: false }))(path);
}

/** Validates the flags. Returns the function that restores a snapshot file. @throws Exit */
export async function prepareRestore(
  session: UtlSession,
  flags: RestoreFlags,
  { bumpsByDefault }: { readonly bumpsByDefault: boolean },
): Promise<(path: string) => Promise<void>> {
  const bumpRevision =
    bumpsByDefault && !flags.bumpRevision.changed ? "clock" : revisionBump(flags);
  const name = flags.name.value;
  const resolve = withRetries(lookupHost, session.log, session.deps.clock);
  const { cluster, ownPeerUrls } = await parseMembers(flags, resolve);
  if (bumpRevision === "clock" && cluster.size > 1) throw badArguments(UNCOORDINATED_BUMP);
  const token = flags.token.value;
  const ids = new Map(
    [...cluster].map(([member, urls]) => [member, memberIdOf(urlTexts(urls), token)]),
  );
  const members = [...cluster]
    .map(([member, urls]) => toMember(member, ids.get(member)!, urlTexts(urls)))
    .sort((left, right) => (left.id < right.id ? -1 : 1));
  const progress = new ProgressLine(session.deps.console, () => session.deps.clock.monotonicMs());
  const { disk, clock } = session.deps;
  const directories = {
    dataDir: flags.dataDir.value === "" ? `${name}.etcd` : flags.dataDir.value,
    walDir: flags.walDir.value === "" ? undefined : flags.walDir.value,
  };
  // Fail before a download or a decompression, which can take a long time.
  checkRestoreTarget(disk, directories);
  return async (path) => {
    const owner = findDirectoryOwner(directories);
    // The owner often cannot read the backups, so root opens the file.
    const source = await openSnapshot(disk, path);
    const options: Omit<RestoreOptions, keyof typeof directories> = {
      source,
      onCopied(bytes, totalBytes) {
        progress.update(bytes, totalBytes, `${humanSize(bytes)} of ${humanSize(totalBytes)}`);
        if (bytes === totalBytes) progress.end();
      },
      disk,
      clock,
      log: session.log,
      path,
      skipHashCheck: flags.skipHashCheck.value,
      memberId: memberIdOf(urlTexts(ownPeerUrls), token),
      clusterId: clusterIdOf([...ids.values()]),
      members,
      bumpRevision,
    };
    await asUser(owner, directories, (paths) =>
      toPromise(restoreDataDir({ ...options, ...paths })),
    ).finally(() => source.close());
    if (bumpRevision === 0) session.log.warn(UNBUMPED_WARNING);
  };
}

/**
 * Returns the amount to add to the snapshot's revision. As in etcd, it depends only on the flags,
 * because all members must end up at the same revision, even if some are restored by etcd's own
 * etcdutl or from a renamed copy of the snapshot file.
 * @throws Exit
 */
function revisionBump({ bumpRevision, markCompacted }: RestoreFlags): number {
  const bump = Number(bumpRevision.value);
  // The two flags must be given together.
  if (bump > 0 !== markCompacted.value) {
    // This is etcd's message, including the wrong name for --bump-revision.
    throw badArguments("--mark-compacted required if --revision-bump > 0");
  }
  return bump;
}

/** Parses the new cluster's members. @throws Exit if this member is not among them */
async function parseMembers(
  flags: RestoreFlags,
  resolve: Resolve,
): Promise<{ cluster: ClusterUrls; ownPeerUrls: readonly EtcdUrl[] }> {
  try {
    const advertisePeerUrls = parseUrls(flags.peerUrls.value.split(","));
    const cluster = parseClusterUrls(flags.cluster.value);
    const member = { name: flags.name.value, advertisePeerUrls };
    const problem = await checkNewCluster(member, cluster, resolve);
    if (problem !== undefined) throw new Exit(ExitCode.Error, problem);
    return { cluster, ownPeerUrls: cluster.get(member.name)! };
  } catch (error) {
    throw error instanceof ParseError ? new Exit(ExitCode.Error, error.message) : error;
  }
}

function toMember(name: string, id: bigint, peerUrls: string[]): RestoredMember {
  const json = encodeMember({ id, peerUrls, isLearner: false, name, clientUrls: [] });
  return { id, name, peerUrls, json };
}

/** `etcdutl snapshot restore`, and the implementation of its deprecated alias in etcdctl. */
export const restoreCommand: CommandBody<UtlSession> = {
  prepare(flags) {
    const restoreFlags = defineRestoreFlags(flags);
    return (session, args) => restore(session, restoreFlags, args);
  },
};

const HEADERS = ["hash", "revision", "total keys", "total size", "version"];

function statusView(status: BackupStatus): View {
  const { hash, revision, totalKey, totalSizeBytes, version } = status;
  const hashText = hash.toString(16);
  const size = humanSize(totalSizeBytes);
  const cells = [hashText, String(revision), String(totalKey), size, version];
  return {
    simple: () => [`${cells.join(", ")}\n`],
    json: () => [
      `{"hash":${hash},"revision":${revision},"totalKey":${totalKey},` +
        `"totalSize":${totalSizeBytes},"version":${JSON.stringify(version)}}\n`,
    ],
    table: () => [boxTable(HEADERS, [cells])],
    fields: () => [
      field("Hash", hash),
      field("Revision", revision),
      field("Keys", totalKey),
      field("Size", totalSizeBytes),
      field("Version", version),
    ],
  };
}

/** Reads a snapshot's status. The deprecated `etcdctl snapshot status` also calls this function. */
async function readStatus(session: UtlSession, path: string): Promise<BackupStatus> {
  session.checkExists(path);
  const store = await session.openReadOnly(path);
  try {
    return backupStatus(store);
  } finally {
    store.closeWhenUnused();
  }
}

export const suggestBumpCommand: CommandBody<UtlSession> = {
  long: `Prints the value for "snapshot restore --bump-revision" that keeps the restored cluster from
reusing a revision, even after earlier restores and recoveries. It is derived from this host's time.
Run the command once for each restore, and pass the same value on every member.`,
  prepare: () => async (session, args) => {
    const path = onlyArgument(args, "snapshot suggest-bump requires exactly one argument");
    session.checkOutputFormat();
    const { revision } = await readStatus(session, path);
    const bumpRevision = bumpByClock(revision, session.deps.clock.wallMs());
    session.show(textView(`${bumpRevision}\n`, { bumpRevision }));
  },
};

export const statusCommand: CommandBody<UtlSession> = {
  long: `Verifies a snapshot and prints its hash, revision, key count, size and storage version.`,
  prepare: () => async (session, args) => {
    const path = onlyArgument(args, "snapshot status requires exactly one argument");
    session.checkOutputFormat();
    session.show(statusView(await readStatus(session, path)));
  },
};
