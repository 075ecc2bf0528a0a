// `etcdctl history --prefix`: the revisions that changed a prefix and how to revert them, or its
// deleted keys.

import { bytesOf } from "../../../../base/byte-text.ts";
import { countOf } from "../../../../base/english.ts";
import { pushAll } from "../../../../base/lists.ts";
import { deletedKeysText, historyEndText, revertCommandText } from "../../../../client/history.ts";
import type { Admin } from "../../../../client/rpc/generated/admin.ts";
import {
  type ChangesRequest,
  type ChangesResponse,
  ChangesResponse_DESCRIPTOR,
  type DeletedKey,
  type DeletedKeysResponse,
  DeletedKeysResponse_DESCRIPTOR,
  type RevisionChanges,
} from "../../../../wire/generated/messages/quorate.ts";
import { Exit, ExitCode } from "../../../common/exit.ts";
import { messageView, tableView } from "../../../common/printers.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { prefixRange } from "./bulk-keys.ts";
import { isOnlyEtcd, queryWithFailover } from "./endpoints.ts";
import { chooseEtcdMember, isSnapshotSafe, SNAPSHOT_RISK } from "./etcd-member.ts";
import type { EtcdSnapshot } from "./etcd-snapshot.ts";
import { keyText } from "./maintenance.ts";
import { approximateTimeText } from "./time-text.ts";

const HEADERS = ["revision", "time", "puts", "deletes", "first key"];
/** Deletions this close belong to one burst. Kubernetes gives a pod 30 s to terminate. */
const BURST_GAP_MS = 30_000;
/** Bounds the search for the start of a burst, because each page of 1,000 scans the prefix. */
const MAX_BURST_PAGES = 5;
const NAMESPACE_HINT = `These commands do not undo "kubectl delete namespace". That needs --kubernetes-namespace and --to-time:
  etcdctl runbook accidental-delete`;

interface Options {
  readonly upTo: number;
  readonly limit: number;
  readonly deletesOnly: boolean;
  /** If given, it is read instead of the cluster. */
  readonly snapshot: EtcdSnapshot | undefined;
}

/** Explains why `subject` cannot be read from a running etcd, and what to do instead. */
export function missingHistoryText(subject: string): string {
  return `${subject} cannot be listed, because ${SNAPSHOT_RISK}. Pass a backup with --snapshot FILE, or a file from "etcdctl snapshot save" if there is enough headroom.`;
}

/** @throws Exit if a download is not safe */
async function downloadSnapshot(session: CtlSession): Promise<EtcdSnapshot> {
  const member = await chooseEtcdMember(session);
  if (!isSnapshotSafe(member.status)) {
    throw new Exit(ExitCode.Error, missingHistoryText("the history of a prefix"));
  }
  return (await import("./etcd-snapshot.ts")).EtcdSnapshot.download(session, member);
}

/** Returns a function that asks the cluster, or else a snapshot, which it downloads only once. */
function historyQuery(session: CtlSession, snapshot: EtcdSnapshot | undefined) {
  return async <Response>(
    ofCluster: (admin: Admin) => Promise<Response>,
    ofSnapshot: (snapshot: EtcdSnapshot) => Response,
  ): Promise<Response> => {
    if (snapshot !== undefined) return ofSnapshot(snapshot);
    try {
      return await queryWithFailover(session, ofCluster);
    } catch (error) {
      if (!isOnlyEtcd(error)) throw error;
      snapshot = await downloadSnapshot(session);
      return ofSnapshot(snapshot);
    }
  };
}

export async function showDeletedKeys(
  session: CtlSession,
  prefix: string,
  { limit, snapshot }: Options,
): Promise<void> {
  const query = historyQuery(session, snapshot);
  const listAfter = (keys: readonly DeletedKey[]): Promise<DeletedKeysResponse> => {
    // The member caps the limit, but it must fit into the field.
    const left = limit && Math.min(limit - keys.length, 2 ** 31 - 1);
    const request = { ...prefixRange(bytesOf(prefix)), limit: left, after: keys.at(-1) };
    return query(
      (admin) => admin.deletedKeys(request, session.callOptions),
      (file) => file.deletedKeys(request),
    );
  };
  const keys: DeletedKey[] = [];
  let page: DeletedKeysResponse;
  do {
    page = await listAfter(keys);
    pushAll(keys, page.keys);
  } while (page.keys.length < page.count && keys.length !== limit);
  const unlistedCount = page.count - page.keys.length;
  const response = { ...page, keys, count: keys.length + unlistedCount };
  const rows = keys.map(({ revision, time, key }) => [
    String(revision),
    approximateTimeText(time),
    keyText(key),
  ]);
  session.show({
    ...messageView(response, DeletedKeysResponse_DESCRIPTOR),
    ...tableView((table) => [
      rows.length > 0 ? `${table(["revision", "time", "key"], rows)}\n` : "",
      `${deletedKeysText(response)}\n`,
      unlistedCount > 0 ? "To list all of them, use --limit=0.\n" : "",
    ]),
  });
}

export async function showPrefixHistory(
  session: CtlSession,
  prefix: string,
  { upTo, limit, deletesOnly, snapshot }: Options,
): Promise<void> {
  const range = prefixRange(bytesOf(prefix));
  const query = historyQuery(session, snapshot);
  const list = (request: Partial<ChangesRequest>): Promise<ChangesResponse> =>
    query(
      (admin) => admin.changes({ ...range, ...request }, session.callOptions),
      (file) => file.changes({ ...range, ...request }),
    );
  const response = await list({ revision: upTo, limit, deletesOnly });
  const hints = await revertHints(prefix, response, (revision) =>
    list({ revision, deletesOnly: true }),
  );
  const { changes, more, compactRevision } = response;
  const rows = changes.map(({ revision, time, puts, deletes, firstKey }) => [
    String(revision),
    approximateTimeText(time),
    String(puts),
    String(deletes),
    keyText(firstKey),
  ]);
  const filterHint = deletesOnly ? "" : " To list only deletions, use --deletes.";
  const ending = more
    ? `To list earlier changes, use --rev=${changes.at(-1)!.revision - 1}.${filterHint}`
    : deletesOnly && compactRevision === 0
      ? "There are no earlier deletions."
      : historyEndText(compactRevision);
  session.show({
    ...messageView(response, ChangesResponse_DESCRIPTOR),
    ...tableView((table) => [
      rows.length > 0
        ? `${table(HEADERS, rows)}\n`
        : `The history has no ${deletesOnly ? "deletions" : "changes"} under this prefix.\n`,
      `${ending}\n`,
      ...hints.map((hint) => `\n${hint}\n`),
    ]),
  });
}

/**
 * Returns the commands that undo the latest burst of deletions, the largest burst and the largest
 * single deletion, or else the latest change. Tools such as kubectl delete one key per revision.
 */
async function revertHints(
  prefix: string,
  listed: ChangesResponse,
  listDeletions: (upTo: number) => Promise<ChangesResponse>,
): Promise<string[]> {
  const hint = (action: string, first: RevisionChanges): string =>
    `To ${action}:\n  ${revertCommandText(prefix, first)}`;
  const undoAll = (first: RevisionChanges): string =>
    hint(`undo the changes made at revision ${first.revision} and later`, first);
  const deletions = listed.changes.filter(({ deletes }) => deletes > 0);
  if (deletions.length === 0) {
    return listed.changes.slice(0, 1).map(undoAll);
  }
  // The oldest listed burst may have begun before the list does.
  let bursts = burstsOf(deletions);
  const listedCount = bursts.length;
  let page = listed;
  const isCutOff = (): boolean => page.more && bursts.length === listedCount;
  for (let count = 0; count < MAX_BURST_PAGES && isCutOff(); count++) {
    page = await listDeletions(page.changes.at(-1)!.revision - 1);
    bursts = burstsOf([...bursts.flat(), ...page.changes]);
  }
  const largest = (candidates: Burst[]): Burst[] =>
    candidates
      .filter((burst) => sizeOf(burst) > 1)
      .sort((a, b) => sizeOf(b) - sizeOf(a))
      .slice(0, 1);
  const notable = [
    bursts[0]!,
    ...largest(bursts.slice(0, listedCount)),
    ...largest(deletions.map((one) => [one])),
  ];
  const hints = notable
    .filter((burst, at) => notable.findIndex((other) => other.at(-1) === burst.at(-1)) === at)
    .map((burst) => {
      const [first, last] = [burst.at(-1)!, burst[0]!];
      const revisions =
        first === last
          ? `revision ${first.revision}`
          : `revisions ${first.revision} to ${last.revision}`;
      // Restoring only the deleted keys would undo half of a transaction, such as a rename.
      const puts = burst.reduce((sum, change) => sum + change.puts, 0);
      const text =
        puts > 0
          ? undoAll({ ...first, puts })
          : hint(
              `undo ${countOf(sizeOf(burst), "deletion")} at ${revisions}, and any later ones`,
              first,
            );
      return isCutOff() && burst === bursts.at(-1)
        ? `${text}\nThe deletions may have begun earlier. To check, use --rev=${first.revision - 1}.`
        : text;
    });
  const isKubernetes = deletions.some(({ firstKey }) =>
    /^\/registry\/|\/namespaces\/[^/]+$/.test(keyText(firstKey)),
  );
  return isKubernetes ? [...hints, NAMESPACE_HINT] : hints;
}

/** Newest first, and never empty. */
type Burst = RevisionChanges[];

function burstsOf(deletions: readonly RevisionChanges[]): Burst[] {
  const bursts: Burst[] = [];
  for (const [at, deletion] of deletions.entries()) {
    if (at > 0 && isSameBurst(deletion, deletions[at - 1]!)) bursts.at(-1)!.push(deletion);
    else bursts.push([deletion]);
  }
  return bursts;
}

function isSameBurst(older: RevisionChanges, newer: RevisionChanges): boolean {
  // A member knows no times from before its startup.
  if (!older.time?.afterUnixMs || !newer.time) return newer.revision === older.revision + 1;
  return newer.time.afterUnixMs - older.time.beforeUnixMs <= BURST_GAP_MS;
}

function sizeOf(burst: Burst): number {
  return burst.reduce((sum, { deletes }) => sum + deletes, 0);
}
