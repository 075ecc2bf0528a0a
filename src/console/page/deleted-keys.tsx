// Lists the deleted keys under a prefix that are still in the uncompacted history, and so can be
// restored.

import { useEffect, useState } from "preact/hooks";
import { countOf } from "../../base/english.ts";
import { type Deletion, replayRetained } from "../../client/history.ts";
import { formatKey } from "../value-text.ts";
import { Placeholder, pageUrl } from "./components.tsx";
import { deletionReplay, readKeys } from "./kv.ts";

const MAX_DELETED_KEYS = 200;

/** Returns the most recently deleted keys that have not been recreated, newest first. */
async function findDeletedKeys(prefix: string, signal: AbortSignal) {
  const latest = new Map<string, Deletion>();
  let isTruncated = false;
  for await (const batch of replayRetained(deletionReplay({ prefix }, signal))) {
    for (const deletion of batch.deletions) {
      // Reinsert the key, so that the map stays ordered by the time of deletion.
      latest.delete(deletion.key);
      latest.set(deletion.key, deletion);
      if (latest.size > MAX_DELETED_KEYS) {
        latest.delete(latest.keys().next().value!);
        isTruncated = true;
      }
    }
  }
  signal.throwIfAborted();
  const candidates = [...latest.values()].reverse();
  // With an empty range end, `readKeys` reads just that key.
  const existing = await Promise.all(candidates.map(({ key }) => readKeys(key, "", /* limit */ 1)));
  return { deletions: candidates.filter((_, i) => existing[i]!.length === 0), isTruncated };
}

export function DeletedKeys(props: {
  readonly prefix: string;
  readonly selected: string | undefined;
}) {
  const { prefix, selected } = props;
  const [result, setResult] = useState<Awaited<ReturnType<typeof findDeletedKeys>> | Error>();
  useEffect(() => {
    const controller = new AbortController();
    findDeletedKeys(prefix, controller.signal).then(setResult, setResult);
    return () => controller.abort();
  }, [prefix]);
  if (result === undefined) return <Placeholder>Searching the history…</Placeholder>;
  if (result instanceof Error) return <Placeholder>{result.message}</Placeholder>;
  const { deletions, isTruncated } = result;
  return (
    <>
      <p class="note" role="status">
        {countOf(deletions.length, "deleted key")} still in history.
        {isTruncated && ` Only the last ${MAX_DELETED_KEYS} deletions were checked.`}
      </p>
      <ul class="entries">
        {deletions.map(({ key, revision }) => (
          <li key={key}>
            <a href={pageUrl("keys/at", key)} aria-current={key === selected ? "true" : undefined}>
              <span class="code">{formatKey(key.slice(prefix.lastIndexOf("/") + 1))}</span>
              <span class="note number">revision {revision}</span>
            </a>
          </li>
        ))}
      </ul>
    </>
  );
}
