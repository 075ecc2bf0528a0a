// Lists the deleted keys under a prefix that are still in the uncompacted history, and so can be
// restored. The member finds them (`Admin.DeletedKeys`), as it does for `etcdctl history`.

import { useState } from "preact/hooks";
import { deletedKeysText } from "../../client/history.ts";
import { type KeyRange, prefixRange } from "../access.ts";
import { formatTimeWindow } from "../format.ts";
import { decodeKey, type Int64, type TimeWindow, toNumber } from "../messages.ts";
import { call } from "./api.ts";
import { AsOf, QueryResult } from "./components.tsx";
import { KeyEntries, type KeysView } from "./key-entries.tsx";
import { ownWriteCount, permittedParts } from "./kv.ts";
import { usePolling } from "./queries.ts";

const DELETED_KEYS_PER_PAGE = 200;
/** Each poll visits every key under the prefix. */
const POLL_MS = 60_000;

interface DeletedKey {
  readonly key: string;
  readonly revision: string;
  readonly time: TimeWindow;
}

interface DeletedKeysResponse {
  readonly keys?: readonly DeletedKey[];
  readonly count?: Int64;
  readonly compact_revision?: Int64;
}

/** Returns the `limit` latest deletions in a range. */
async function loadRange({ key, rangeEnd }: KeyRange, limit: number, abort: AbortSignal) {
  const request = { key: btoa(key), range_end: btoa(rangeEnd), serializable: true };
  const keys: DeletedKey[] = [];
  for (;;) {
    const body = { ...request, limit: limit - keys.length, after: keys.at(-1) };
    const page = await call<DeletedKeysResponse>("admin/deleted-keys", body, abort);
    const count = keys.length + toNumber(page.count);
    keys.push(...(page.keys ?? []));
    if (keys.length >= Math.min(count, limit))
      return { keys, count, compactRevision: toNumber(page.compact_revision) };
  }
}

/** A request covers one range, but a user's permissions can split a prefix into several. */
async function load(prefix: string, limit: number, abort: AbortSignal) {
  const all = { keys: [] as DeletedKey[], count: 0, compactRevision: 0 };
  for (const range of permittedParts(prefixRange(prefix))) {
    const { keys, count, compactRevision } = await loadRange(range, limit, abort);
    all.keys = [...all.keys, ...keys]
      .sort((a, b) => toNumber(b.revision) - toNumber(a.revision))
      .slice(0, limit);
    all.count += count;
    all.compactRevision = compactRevision;
  }
  return all;
}

/** Must be remounted when `prefix` changes. */
export function DeletedKeys({ prefix, selected }: KeysView) {
  const [limit, setLimit] = useState(DELETED_KEYS_PER_PAGE);
  const query = usePolling((abort) => load(prefix, limit, abort), {
    id: prefix,
    intervalMs: POLL_MS,
    isCostly: true,
    version: `${limit} ${ownWriteCount.value}`,
  });
  return (
    <QueryResult query={query}>
      {(list) => (
        <>
          <p class="note" role="status">
            {deletedKeysText(list)}
          </p>
          <AsOf unixMs={query.updatedMs} onRefresh={query.refresh} />
          <KeyEntries
            prefix={prefix}
            selected={selected}
            entries={list.keys.map(({ key, revision, time }) => ({
              name: decodeKey(key),
              note: <span title={formatTimeWindow(time, Date.now())}>revision {revision}</span>,
            }))}
            omittedBytes={prefix.lastIndexOf("/") + 1}
          />
          {list.keys.length < list.count && (
            <button type="button" class="link" onClick={() => setLimit(2 * list.keys.length)}>
              Show more
            </button>
          )}
        </>
      )}
    </QueryResult>
  );
}
