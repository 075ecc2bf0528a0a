// Lists one level of the key hierarchy, or the results of a search in key names.

import { useEffect, useRef, useState } from "preact/hooks";
import { countOf } from "../../base/english.ts";
import { formatCount } from "../format.ts";
import {
  isLockKey,
  type KeyEntry,
  type Listing,
  listKeys,
  MAX_PAGE_ENTRIES,
  planSearch,
  searchKeys,
} from "../key-tree.ts";
import { decodeKey, toNumber } from "../messages.ts";
import { formatKey } from "../value-text.ts";
import { call } from "./api.ts";
import { AsOf, Placeholder, QueryResult, Size } from "./components.tsx";
import { directoryOf, KeyEntries, type KeysView } from "./key-entries.tsx";
import { ownWriteCount, readKeys } from "./kv.ts";
import { LockQueue } from "./lock-queue.tsx";
import { mayAdminister } from "./permissions.ts";
import { usePolling } from "./queries.ts";
import type { UsageResponse } from "./storage.tsx";

const POLL_MS = 5000;
/** Poll slowly, because the member scans all keys for a usage report. */
const SIZES_POLL_MS = 30_000;

async function loadListing(prefix: string, count: number, abort: AbortSignal): Promise<Listing> {
  const entries: KeyEntry[] = [];
  let next: string | undefined = prefix;
  while (next !== undefined && entries.length < count) {
    abort.throwIfAborted();
    const page: Listing = await listKeys(prefix, next, readKeys);
    entries.push(...page.entries);
    next = page.next;
  }
  return { entries, next };
}

/** Must be remounted when `prefix` changes. */
export function KeyList({ prefix, selected }: KeysView) {
  const [count, setCount] = useState(MAX_PAGE_ENTRIES);
  const [isSearching, setSearching] = useState(false);
  const [searchCount, setSearchCount] = useState(0);
  const query = usePolling((abort) => loadListing(prefix, count, abort), {
    id: prefix,
    intervalMs: POLL_MS,
    isCostly: true,
    version: `${count} ${ownWriteCount.value}`,
  });
  const directoryLength = prefix.lastIndexOf("/") + 1;
  const sizes = useDirectorySizes(prefix.slice(0, directoryLength), query.data?.entries ?? []);
  const render = ({ entries, next }: Listing) => {
    const isKeyDirectory = selected !== undefined && prefix === directoryOf(selected);
    if (entries.length === 0 && (prefix === "" || isKeyDirectory)) {
      return <Placeholder>No keys.</Placeholder>;
    }
    // If no key starts with the prefix, search for it anywhere in key names.
    if (entries.length === 0 || isSearching) {
      const onRefresh = (): void => setSearchCount(searchCount + 1);
      const key = `${searchCount} ${ownWriteCount.value}`;
      return <SearchResults key={key} prefix={prefix} selected={selected} onRefresh={onRefresh} />;
    }
    // The member may have no size for a small directory. Show sizes only if every directory has
    // one, because a partial list would be misleading.
    const hasSizes = entries.every(({ name, isDirectory }) => !isDirectory || sizes?.has(name));
    const rows = entries.map((entry) => {
      const size = entry.isDirectory && hasSizes ? sizes?.get(entry.name) : undefined;
      const note = size && (
        <>
          {countOf(size.keys, "key")} <Size bytes={size.bytes} />
        </>
      );
      return { ...entry, note };
    });
    const isSelectedLater = isKeyDirectory && next !== undefined && selected >= next;
    return (
      <>
        {entries.every(({ name }) => isLockKey(name)) && <LockQueue prefix={prefix} />}
        <KeyEntries
          prefix={prefix}
          selected={selected}
          entries={isSelectedLater ? [...rows, { name: selected, note: "further down" }] : rows}
          omittedBytes={directoryLength}
        />
        {next !== undefined && (
          <button
            type="button"
            class="link"
            onClick={() => setCount(entries.length + MAX_PAGE_ENTRIES)}
          >
            Show more
          </button>
        )}
        {directoryLength < prefix.length && (
          <button type="button" class="link" onClick={() => setSearching(true)}>
            Search anywhere in key names
          </button>
        )}
      </>
    );
  };
  return <QueryResult query={query}>{render}</QueryResult>;
}

/** Number of keys after which a search pauses, so that a typo does not scan a huge store. */
const MAX_SCANNED_KEYS = 1_000_000;

interface SearchProgress {
  readonly matches: readonly string[];
  readonly scanned: number;
  readonly state: "running" | "paused" | "done";
  readonly directory?: string;
  readonly next?: string | undefined;
}

/** Runs a substring search for `prefix` over key names for as long as it is mounted. */
function SearchResults(props: KeysView & { readonly onRefresh: () => void }) {
  const { prefix, selected } = props;
  const [progress, setProgress] = useState<SearchProgress>({
    matches: [],
    scanned: 0,
    state: "running",
  });
  const [error, setError] = useState<Error>();
  const [beganMs] = useState(Date.now);
  const isMounted = useRef(true);
  const resume = async (start: SearchProgress): Promise<void> => {
    const plan = await planSearch(prefix, readKeys);
    let current: SearchProgress = { next: plan.prefix, ...start, state: "running" };
    setProgress(current);
    while (current.state === "running" && isMounted.current) {
      const page = await searchKeys(plan, current.next!, readKeys);
      const matches = [...current.matches, ...page.matches];
      const scanned = current.scanned + page.scanned;
      const shouldPause =
        matches.length >= start.matches.length + MAX_PAGE_ENTRIES ||
        scanned > start.scanned + MAX_SCANNED_KEYS;
      const state = page.next === undefined ? "done" : shouldPause ? "paused" : "running";
      current = { matches, scanned, state, directory: plan.prefix, next: page.next };
      setProgress(current);
    }
  };
  useEffect(() => {
    resume(progress).catch(setError);
    return () => {
      isMounted.current = false;
    };
  }, []);
  const asOf = <AsOf unixMs={beganMs} onRefresh={props.onRefresh} />;
  if (error !== undefined) {
    return (
      <>
        <Placeholder>{error.message}</Placeholder>
        {asOf}
      </>
    );
  }
  const { matches, scanned, state, directory = "" } = progress;
  return (
    <>
      <p class="note" role="status">
        {countOf(matches.length, "match", "matches")} in {state === "done" ? "all" : "the first"}{" "}
        {formatCount(scanned)} keys{directory !== "" && ` under ${formatKey(directory)}`}
        {state === "running" && "…"}
      </p>
      {asOf}
      <KeyEntries
        prefix={prefix}
        selected={selected}
        entries={matches.map((name) => ({ name }))}
        omittedBytes={directory.length}
      />
      {state === "paused" && (
        <button type="button" class="link" onClick={() => resume(progress).catch(setError)}>
          Continue search
        </button>
      )}
    </>
  );
}

type DirectorySizes = ReadonlyMap<string, { readonly keys: number; readonly bytes: number }>;

/** Returns the size of each subdirectory. Only administrators get a result. */
function useDirectorySizes(
  directory: string,
  entries: readonly KeyEntry[],
): DirectorySizes | undefined {
  const load = async (abort: AbortSignal): Promise<DirectorySizes> => {
    const request = { prefix: btoa(directory), depth: 1 };
    const { prefixes = [] } = await call<UsageResponse>("admin/usage", request, abort);
    return new Map(
      prefixes.map(({ prefix, keys, live_bytes }) => [
        decodeKey(prefix),
        { keys: toNumber(keys), bytes: toNumber(live_bytes) },
      ]),
    );
  };
  const subdirectoryCount = entries.filter(({ isDirectory }) => isDirectory).length;
  const { data, error } = usePolling(load, {
    id: directory,
    intervalMs: SIZES_POLL_MS,
    isPaused: subdirectoryCount === 0 || !mayAdminister.value,
    version: `${subdirectoryCount} ${ownWriteCount.value}`,
  });
  // Sizes are optional, and the listing reports connection errors.
  return error === undefined ? data : undefined;
}
