// `etcdctl history --prefix`: the revisions that changed a prefix, and how to revert them.

import { bytesOf } from "../../../../cli/byte-text.ts";
import { historyEndText, revertCommandText } from "../../../../client/history.ts";
import { prefixEnd } from "../../../../client/rpc/key-range.ts";
import {
  ChangesResponse_DESCRIPTOR,
  type RevisionChanges,
} from "../../../../wire/generated/messages/quorate.ts";
import { messageView, tableView } from "../../../common/printers.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { queryWithFailover } from "./endpoints.ts";
import { keyText } from "./maintenance.ts";
import { approximateTimeText } from "./time-text.ts";

const HEADERS = ["revision", "time", "puts", "deletes", "first key"];

interface Options {
  readonly upTo: number;
  readonly limit: number;
  readonly deletesOnly: boolean;
}

export async function showPrefixHistory(
  session: CtlSession,
  prefix: string,
  { upTo, limit, deletesOnly }: Options,
): Promise<void> {
  const range = { key: bytesOf(prefix || "\0"), rangeEnd: prefixEnd(bytesOf(prefix)) };
  const response = await queryWithFailover(session, (admin) =>
    admin.changes({ ...range, revision: upTo, limit, deletesOnly }, session.callOptions),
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
      ...notableChanges(changes).map((change) => revertHint(prefix, change)),
    ]),
  });
}

/** Returns the latest and the largest deletion, or else the latest change. */
function notableChanges(changes: readonly RevisionChanges[]): RevisionChanges[] {
  const deletions = changes.filter(({ deletes }) => deletes > 0);
  if (deletions.length === 0) return changes.slice(0, 1);
  return [...new Set([deletions[0]!, deletions.toSorted((a, b) => b.deletes - a.deletes)[0]!])];
}

function revertHint(prefix: string, change: RevisionChanges): string {
  const action = change.deletes > 0 ? "restore the keys deleted" : "undo the changes made";
  return `\nTo ${action} at revision ${change.revision} and later:\n  ${revertCommandText(prefix, change)}\n`;
}
