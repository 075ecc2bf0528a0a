// The key browser. It loads one level of the key hierarchy at a time, so it stays fast on a store
// of any size.

import { useEffect, useRef, useState } from "preact/hooks";
import { countOf } from "../../base/english.ts";
import { formatCount } from "../format.ts";
import {
  isLockKey,
  type KeyEntry,
  type Listing,
  listKeys,
  MAX_PAGE_ENTRIES,
  parentPrefixes,
  planSearch,
  searchKeys,
} from "../key-tree.ts";
import { decodeKey, toNumber } from "../messages.ts";
import { formatKey, parseKey } from "../value-text.ts";
import { type ApiError, call, canWrite, PERMISSION_DENIED, user } from "./api.ts";
import { Breadcrumbs, Choice, PageHeader, Placeholder, pageUrl, Size } from "./components.tsx";
import { DeletedKeys } from "./deleted-keys.tsx";
import { KeyEditor } from "./key-editor.tsx";
import { KeyView } from "./key-view.tsx";
import { readKeys } from "./kv.ts";
import { LockQueue } from "./lock-queue.tsx";
import { RevertForm } from "./revert-form.tsx";
import type { UsageResponse } from "./storage.tsx";

const SEARCH_DEBOUNCE_MS = 250;

const LIST_MODES = [
  ["live", "Live"],
  ["deleted", "Deleted"],
] as const;

/** `subpath` is a percent-encoded prefix, or "at/" followed by a percent-encoded key. */
export function KeysPage({ subpath }: { readonly subpath: string }) {
  const isKey = subpath.startsWith("at/");
  const keyOrPrefix = decodeURIComponent(isKey ? subpath.slice("at/".length) : subpath);
  const prefix = isKey ? (parentPrefixes(keyOrPrefix).at(-1) ?? "") : keyOrPrefix;
  const selected = isKey ? keyOrPrefix : undefined;
  const [mode, setMode] = useState<"live" | "deleted">("live");
  const [form, setForm] = useState<"create" | "revert">();
  // `writeCount` is the list's `key`, so the list remounts and reloads after each write.
  const [writeCount, setWriteCount] = useState(0);
  useEffect(() => setForm(undefined), [subpath]);
  const onWrite = (): void => setWriteCount((count) => count + 1);
  const onCreated = (key: string): void => {
    setForm(undefined);
    onWrite();
    location.hash = pageUrl("keys/at", key);
  };
  return (
    <>
      <PageHeader title="Keys">
        <SearchBox name={keyOrPrefix} />
        {canWrite.value && (
          <div class="actions">
            <button type="button" onClick={() => setForm("revert")}>
              Revert prefix
            </button>
            <button type="button" class="primary" onClick={() => setForm("create")}>
              New key
            </button>
          </div>
        )}
      </PageHeader>
      <Breadcrumbs name={keyOrPrefix} page="keys" />
      <div class={`split ${isKey || form !== undefined ? "has-detail" : ""}`}>
        <div class="card key-list">
          <Choice label="Keys to list" options={LIST_MODES} value={mode} onChange={setMode} />
          {mode === "live" ? (
            <Directory key={writeCount} prefix={prefix} selected={selected} />
          ) : (
            <DeletedKeys key={`${writeCount} ${prefix}`} prefix={prefix} selected={selected} />
          )}
        </div>
        <div class="card key-detail">
          {form === "revert" ? (
            <RevertForm
              key={prefix}
              prefix={prefix}
              onWrite={onWrite}
              onClose={() => setForm(undefined)}
            />
          ) : form === "create" ? (
            <>
              <h2>New key</h2>
              <KeyEditor
                name={prefix}
                base={undefined}
                onSaved={onCreated}
                onCancel={() => setForm(undefined)}
              />
            </>
          ) : isKey ? (
            <KeyView key={keyOrPrefix} name={keyOrPrefix} onWrite={onWrite} />
          ) : (
            <Placeholder>Select a key to see its value and history.</Placeholder>
          )}
        </div>
      </div>
    </>
  );
}

function SearchBox({ name }: { readonly name: string }) {
  const input = useRef<HTMLInputElement>(null);
  const timer = useRef(0);
  useEffect(() => {
    if (document.activeElement !== input.current) input.current!.value = formatKey(name);
  }, [name]);
  useEffect(() => {
    const focusOnSlash = (event: KeyboardEvent): void => {
      if (event.key !== "/" || (event.target as Element).matches("input, textarea")) return;
      event.preventDefault();
      input.current!.select();
    };
    addEventListener("keydown", focusOnSlash);
    return () => {
      removeEventListener("keydown", focusOnSlash);
      clearTimeout(timer.current);
    };
  }, []);
  const search = (): void => {
    clearTimeout(timer.current);
    timer.current = window.setTimeout(() => {
      location.replace(pageUrl("keys", parseKey(input.current!.value)));
    }, SEARCH_DEBOUNCE_MS);
  };
  return (
    <input
      ref={input}
      class="search code"
      type="search"
      placeholder="Prefix or part of a key name"
      aria-label="Search keys"
      title="Press / to search"
      spellcheck={false}
      autocomplete="off"
      autocapitalize="off"
      onInput={search}
    />
  );
}

function hasOnlyOneSubdirectory(prefix: string, entries: readonly KeyEntry[]): boolean {
  const isDirectory = prefix === "" || prefix.endsWith("/");
  return isDirectory && entries.length === 1 && entries[0]!.isDirectory;
}

function Directory(props: { readonly prefix: string; readonly selected: string | undefined }) {
  const { prefix, selected } = props;
  const [listing, setListing] = useState<Listing & { readonly prefix: string }>();
  const [error, setError] = useState<ApiError>();
  // The prefix for which the user clicked "Search anywhere in key names".
  const [searchedPrefix, setSearchedPrefix] = useState<string>();
  const sizes = useDirectorySizes(prefix);
  // The latest props, or undefined after unmounting. A load that was started for a different prefix
  // is stale and must not navigate.
  const latestProps = useRef<{ prefix: string; selected: string | undefined }>(undefined);
  latestProps.current = props;
  useEffect(
    () => () => {
      latestProps.current = undefined;
    },
    [],
  );
  const load = async (from: string, loaded: readonly KeyEntry[]): Promise<void> => {
    let { entries, next }: Listing = { entries: loaded, next: from };
    try {
      while (next !== undefined && entries.length < loaded.length + MAX_PAGE_ENTRIES) {
        const page: Listing = await listKeys(prefix, next, readKeys);
        if (latestProps.current?.prefix !== prefix) return;
        entries = [...entries, ...page.entries];
        next = page.next;
        // If the directory contains only one subdirectory, navigate directly into it.
        const canSkipLevel = next === undefined && latestProps.current.selected === undefined;
        if (canSkipLevel && hasOnlyOneSubdirectory(prefix, entries)) {
          location.replace(pageUrl("keys", entries[0]!.name));
          return;
        }
        setListing({ prefix, entries, next });
      }
      setError(undefined);
    } catch (error) {
      if (latestProps.current?.prefix === prefix) setError(error as ApiError);
    }
  };
  useEffect(() => void load(prefix, []), [prefix]);
  if (error !== undefined) {
    return (
      <>
        <Placeholder>{error.message}</Placeholder>
        {error.code === PERMISSION_DENIED && <ReadableRanges />}
      </>
    );
  }
  if (listing === undefined) return <Placeholder>Loading…</Placeholder>;
  const { entries, next } = listing;
  const directoryLength = listing.prefix.lastIndexOf("/") + 1;
  if (entries.length === 0 && (listing.prefix === "" || selected !== undefined)) {
    return <Placeholder>No keys.</Placeholder>;
  }
  // If no key starts with the prefix, search for it anywhere in key names.
  if (entries.length === 0 || searchedPrefix === listing.prefix) {
    return <SearchResults key={listing.prefix} text={listing.prefix} />;
  }
  // The member may have no size for a small directory. Show sizes only if every directory has one,
  // because a partial list would be misleading.
  const hasSizes = entries.every(({ name, isDirectory }) => !isDirectory || sizes?.has(name));
  return (
    <>
      {entries.every(({ name }) => isLockKey(name)) && <LockQueue prefix={listing.prefix} />}
      <ul class="entries" onKeyDown={moveFocus}>
        {entries.map(({ name, isDirectory }) => {
          const size = isDirectory && hasSizes ? sizes?.get(name) : undefined;
          return (
            <li key={name}>
              <a
                href={pageUrl(isDirectory ? "keys" : "keys/at", name)}
                aria-current={name === selected ? "true" : undefined}
              >
                <span class="code">{formatKey(name.slice(directoryLength)) || "(this key)"}</span>
                {size !== undefined && (
                  <span class="note number">
                    {countOf(size.keys, "key")} <Size bytes={size.bytes} />
                  </span>
                )}
              </a>
            </li>
          );
        })}
      </ul>
      {next !== undefined && (
        <button type="button" class="link" onClick={() => load(next, entries)}>
          Show more
        </button>
      )}
      {directoryLength < listing.prefix.length && (
        <button type="button" class="link" onClick={() => setSearchedPrefix(listing.prefix)}>
          Search anywhere in key names
        </button>
      )}
    </>
  );
}

/** Number of keys after which a search pauses, so that a typo does not scan a huge store. */
const MAX_SCANNED_KEYS = 1_000_000;

interface SearchProgress {
  readonly matches: readonly string[];
  readonly scanned: number;
  readonly state: "running" | "paused" | "done";
  readonly prefix?: string;
  readonly next?: string | undefined;
}

/** Runs a substring search over key names for as long as it is mounted. */
function SearchResults({ text }: { readonly text: string }) {
  const [progress, setProgress] = useState<SearchProgress>({
    matches: [],
    scanned: 0,
    state: "running",
  });
  const [error, setError] = useState<ApiError>();
  const isMounted = useRef(true);
  const resume = async (start: SearchProgress): Promise<void> => {
    const plan = await planSearch(text, readKeys);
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
      current = { matches, scanned, state, prefix: plan.prefix, next: page.next };
      setProgress(current);
    }
  };
  useEffect(() => {
    resume(progress).catch(setError);
    return () => {
      isMounted.current = false;
    };
  }, []);
  if (error !== undefined) return <Placeholder>{error.message}</Placeholder>;
  const { matches, scanned, state, prefix = "" } = progress;
  return (
    <>
      <p class="note" role="status">
        {countOf(matches.length, "match", "matches")} in {state === "done" ? "all" : "the first"}{" "}
        {formatCount(scanned)} keys{prefix !== "" && ` under ${formatKey(prefix)}`}
        {state === "running" && "…"}
      </p>
      <ul class="entries" onKeyDown={moveFocus}>
        {matches.map((name) => (
          <li key={name}>
            <a class="code" href={pageUrl("keys/at", name)}>
              {formatKey(name.slice(prefix.length))}
            </a>
          </li>
        ))}
      </ul>
      {state === "paused" && (
        <button type="button" class="link" onClick={() => resume(progress).catch(setError)}>
          Continue search
        </button>
      )}
    </>
  );
}

interface Permission {
  readonly permType?: string;
  readonly key?: string;
}

/** Links to the start of each key range that the user may read. */
function ReadableRanges() {
  const [ranges, setRanges] = useState<readonly string[]>([]);
  const name = user.value;
  useEffect(() => {
    if (name === undefined) return;
    const load = async (): Promise<void> => {
      const { roles = [] } = await call<{ roles?: string[] }>("auth/user/get", { name });
      const responses = await Promise.all(
        roles.map((role) => call<{ perm?: Permission[] }>("auth/role/get", { role })),
      );
      const readable = responses
        .flatMap(({ perm = [] }) => perm)
        .filter(({ permType }) => permType !== "WRITE");
      setRanges([...new Set(readable.map(({ key }) => decodeKey(key)))]);
    };
    // The list is only a hint next to the permission error, so ignore failures.
    load().catch(() => {});
  }, [name]);
  if (ranges.length === 0) return null;
  return (
    <>
      <p>User {name} can read:</p>
      <ul class="entries">
        {ranges.map((range) => (
          <li key={range}>
            <a class="code" href={pageUrl("keys", range)}>
              {formatKey(range)}
            </a>
          </li>
        ))}
      </ul>
    </>
  );
}

/** Moves the focus between list entries with the arrow keys. */
function moveFocus(event: KeyboardEvent): void {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (step === undefined) return;
  const links = [...(event.currentTarget as Element).querySelectorAll("a")];
  links[links.indexOf(document.activeElement as HTMLAnchorElement) + step]?.focus();
  event.preventDefault();
}

type DirectorySizes = ReadonlyMap<string, { readonly keys: number; readonly bytes: number }>;

/** Returns the size of each directory under a prefix. Only administrators get a result. */
function useDirectorySizes(prefix: string): DirectorySizes | undefined {
  const [sizes, setSizes] = useState<DirectorySizes>();
  const directory = prefix.slice(0, prefix.lastIndexOf("/") + 1);
  useEffect(() => {
    const controller = new AbortController();
    setSizes(undefined);
    call<UsageResponse>("admin/usage", { prefix: btoa(directory), depth: 1 }, controller.signal)
      .then(({ prefixes = [] }) => {
        const entries = prefixes.map(
          (row) =>
            [
              decodeKey(row.prefix),
              { keys: toNumber(row.keys), bytes: toNumber(row.live_bytes) },
            ] as const,
        );
        setSizes(new Map(entries));
      })
      // Sizes are optional, and the listing reports connection errors.
      .catch(() => {});
    return () => controller.abort();
  }, [directory]);
  return sizes;
}
