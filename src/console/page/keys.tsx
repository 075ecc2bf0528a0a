// The keys as a tree. It reads one directory at a time, so its size does not matter.

import { useEffect, useRef, useState } from "preact/hooks";
import { countText } from "../figures.ts";
import {
  isPlaceInQueue,
  type KeyEntry,
  LISTING_MAX,
  type Listing,
  listKeys,
  parentsOf,
  searchKeys,
  searchOf,
} from "../key-tree.ts";
import { keyText, typedKey } from "../value-text.ts";
import { KeyView } from "./key-view.tsx";
import {
  ask,
  characters,
  type Failure,
  int,
  PERMISSION_DENIED,
  type RangeResponse,
  user,
} from "./member.ts";
import { addressOf, Empty, Path, Problem, Size } from "./parts.tsx";
import { Queue } from "./queue.tsx";

interface Found {
  readonly name: string;
}

const TYPING_MS = 250;

/** `place` is an encoded prefix, or "at/" and an encoded key. */
export function Keys({ place }: { readonly place: string }) {
  const isKey = place.startsWith("at/");
  const name = decodeURIComponent(isKey ? place.slice("at/".length) : place);
  const directory = isKey ? (parentsOf(name).at(-1) ?? "") : name;
  return (
    <>
      <Search name={name} />
      <Path name={name} view="keys" />
      <div class={`split ${isKey ? "has-key" : ""}`}>
        <Directory prefix={directory} current={isKey ? name : undefined} />
        {isKey ? (
          <KeyView key={name} name={name} />
        ) : (
          <div class="detail none">
            <Empty>Choose a key to see its value and history.</Empty>
          </div>
        )}
      </div>
    </>
  );
}

function Search({ name }: { readonly name: string }) {
  const input = useRef<HTMLInputElement>(null);
  const timer = useRef(0);
  useEffect(() => {
    if (document.activeElement !== input.current) input.current!.value = keyText(name);
  }, [name]);
  useEffect(() => {
    const focus = (event: KeyboardEvent): void => {
      if (event.key !== "/" || event.target instanceof HTMLInputElement) return;
      event.preventDefault();
      input.current!.select();
    };
    addEventListener("keydown", focus);
    return () => removeEventListener("keydown", focus);
  }, []);
  const search = (): void => {
    clearTimeout(timer.current);
    timer.current = window.setTimeout(() => {
      location.replace(addressOf("keys", typedKey(input.current!.value)));
    }, TYPING_MS);
  };
  return (
    <input
      ref={input}
      class="search code"
      type="search"
      placeholder="A key, or a part of its name"
      aria-label="Search keys"
      title="Press / to search"
      spellcheck={false}
      autocomplete="off"
      autocapitalize="off"
      onInput={search}
    />
  );
}

interface Listed {
  readonly prefix: string;
  readonly entries: readonly KeyEntry<Found>[];
  readonly next: string | undefined;
}

/** Reports whether a directory contains only another one, which is not worth a click. */
function isPassage(prefix: string, entries: readonly KeyEntry<Found>[]): boolean {
  const isDirectory = prefix === "" || prefix.endsWith("/");
  return isDirectory && entries.length === 1 && entries[0]!.found === undefined;
}

function Directory(props: { readonly prefix: string; readonly current: string | undefined }) {
  const { prefix, current } = props;
  const [listed, setListed] = useState<Listed>();
  const [failure, setFailure] = useState<Failure>();
  const [searched, setSearched] = useState<string>();
  const sizes = useSizes(prefix);
  const latest = useRef(prefix);
  latest.current = prefix;
  const load = async (from: string, before: readonly KeyEntry<Found>[]): Promise<void> => {
    let [entries, next]: [readonly KeyEntry<Found>[], string | undefined] = [before, from];
    try {
      // Shows each part as soon as it is there.
      while (next !== undefined && entries.length < before.length + LISTING_MAX) {
        const part: Listing<Found> = await listKeys(prefix, next, readKeys);
        if (latest.current !== prefix) return;
        entries = [...entries, ...part.entries];
        next = part.next;
        if (next === undefined && isPassage(prefix, entries)) {
          location.replace(addressOf("keys", entries[0]!.name));
          return;
        }
        setListed({ prefix, entries, next });
      }
      setFailure(undefined);
    } catch (error) {
      if (latest.current === prefix) setFailure(error as Failure);
    }
  };
  useEffect(() => void load(prefix, []), [prefix]);
  if (failure !== undefined) {
    return (
      <div>
        <Problem failure={failure} />
        {failure.code === PERMISSION_DENIED && <ReadableRanges />}
      </div>
    );
  }
  if (listed === undefined) return <Empty>Loading …</Empty>;
  const { entries, next } = listed;
  const shared = listed.prefix.lastIndexOf("/") + 1;
  if (searched === listed.prefix) return <Matches key={searched} typed={searched} />;
  if (entries.length === 0) {
    if (listed.prefix === "") return <Empty>The store is empty.</Empty>;
    return <Matches key={listed.prefix} typed={listed.prefix} />;
  }
  // Of many small directories the member only knows the sum.
  const hasSizes = entries.every(({ name, found }) => found !== undefined || sizes?.has(name));
  const isQueue = entries.every(({ name, found }) => found !== undefined && isPlaceInQueue(name));
  return (
    <div class="directory">
      {isQueue && <Queue prefix={listed.prefix} />}
      <ul class="entries" onKeyDown={moveFocus}>
        {entries.map(({ name, found }) => (
          <li key={name}>
            <a
              href={addressOf(found === undefined ? "keys" : "keys/at", name)}
              aria-current={name === current ? "true" : undefined}
            >
              <span class="code">{keyText(name.slice(shared)) || "(this key)"}</span>
              {found === undefined && hasSizes && <DirectorySize size={sizes!.get(name)!} />}
            </a>
          </li>
        ))}
      </ul>
      {next !== undefined && (
        <button type="button" class="quiet" onClick={() => load(next, entries)}>
          Show more
        </button>
      )}
      {shared < listed.prefix.length && (
        <button type="button" class="quiet" onClick={() => setSearched(listed.prefix)}>
          Search inside names, too
        </button>
      )}
    </div>
  );
}

/** A search pauses after this many keys, so that a typing error does not read a huge store. */
const SEARCHED_KEYS_MAX = 1_000_000;

interface Matched {
  readonly names: readonly string[];
  readonly count: number;
  readonly state: "running" | "paused" | "done";
  readonly prefix?: string;
  readonly next?: string | undefined;
}

/** Searches for a part of a name, as long as the user stays here. */
function Matches({ typed }: { readonly typed: string }) {
  const [matched, setMatched] = useState<Matched>({ names: [], count: 0, state: "running" });
  const [failure, setFailure] = useState<Failure>();
  const isShown = useRef(true);
  const search = async (before: Matched): Promise<void> => {
    const wanted = await searchOf(typed, readKeys);
    let now: Matched = { next: wanted.prefix, ...before, state: "running" };
    setMatched(now);
    while (now.state === "running" && isShown.current) {
      const { names, count, next } = await searchKeys(wanted, now.next!, readKeys);
      const sums = { names: [...now.names, ...names], count: now.count + count };
      const isEnough =
        sums.names.length >= before.names.length + LISTING_MAX ||
        sums.count > before.count + SEARCHED_KEYS_MAX;
      const state = next === undefined ? "done" : isEnough ? "paused" : "running";
      now = { ...sums, state, prefix: wanted.prefix, next };
      setMatched(now);
    }
  };
  useEffect(() => {
    search(matched).catch(setFailure);
    return () => {
      isShown.current = false;
    };
  }, []);
  if (failure !== undefined) return <Problem failure={failure} />;
  const { names, count, state, prefix = "" } = matched;
  return (
    <div class="directory">
      <p class="note" role="status">
        {countText(names.length)} found in {state === "done" ? "all" : "the first"}{" "}
        {countText(count)} names{prefix === "" ? "" : ` below ${keyText(prefix)}`}
        {state === "running" ? " …" : "."}
      </p>
      <ul class="entries" onKeyDown={moveFocus}>
        {names.map((name) => (
          <li key={name}>
            <a class="code" href={addressOf("keys/at", name)}>
              {keyText(name.slice(prefix.length))}
            </a>
          </li>
        ))}
      </ul>
      {state === "paused" && (
        <button type="button" class="quiet" onClick={() => search(matched).catch(setFailure)}>
          Search on
        </button>
      )}
    </div>
  );
}

interface Permission {
  readonly permType?: string;
  readonly key?: string;
  readonly range_end?: string;
}

/** Links to the keys that the user may read. */
function ReadableRanges() {
  const [ranges, setRanges] = useState<readonly string[]>([]);
  const name = user.value;
  useEffect(() => {
    if (name === undefined) return;
    const find = async (): Promise<void> => {
      const { roles = [] } = await ask<{ roles?: string[] }>("auth/user/get", { name });
      const found = roles.map((role) => ask<{ perm?: Permission[] }>("auth/role/get", { role }));
      const permissions = (await Promise.all(found)).flatMap(({ perm = [] }) => perm);
      const readable = permissions.filter(({ permType }) => permType !== "WRITE");
      setRanges([...new Set(readable.map(({ key }) => characters(key)))]);
    };
    // The problem above says enough if this fails.
    find().catch(() => {});
  }, [name]);
  if (ranges.length === 0) return null;
  return (
    <>
      <p>These keys are open to {name}:</p>
      <ul class="entries">
        {ranges.map((range) => (
          <li key={range}>
            <a class="code" href={addressOf("keys", range)}>
              {keyText(range)}
            </a>
          </li>
        ))}
      </ul>
    </>
  );
}

/** Reads keys without their values from this member, which also works without a quorum. */
async function readKeys(from: string, end: string, limit: number): Promise<Found[]> {
  const { kvs = [] } = await ask<RangeResponse>("kv/range", {
    key: btoa(from === "" ? "\0" : from),
    range_end: btoa(end),
    limit,
    keys_only: true,
    serializable: true,
  });
  return kvs.map(({ key }) => ({ name: characters(key) }));
}

/** Moves between the entries with the arrow keys. */
function moveFocus(event: KeyboardEvent): void {
  const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (step === undefined) return;
  const links = [...(event.currentTarget as Element).querySelectorAll("a")];
  const at = links.indexOf(document.activeElement as HTMLAnchorElement);
  links[at + step]?.focus();
  event.preventDefault();
}

interface DirectorySizeFigures {
  readonly keys: number;
  readonly bytes: number;
}

function DirectorySize({ size }: { readonly size: DirectorySizeFigures }) {
  return (
    <span class="note number">
      {countText(size.keys)} <span class="extra">{size.keys === 1 ? "key" : "keys"}</span>
      <Size bytes={size.bytes} />
    </span>
  );
}

interface UsageRow {
  readonly prefix?: string;
  readonly keys?: string;
  readonly live_bytes?: string;
}

/** Returns how much is in the directories below a prefix, as far as the user may know. */
function useSizes(prefix: string): ReadonlyMap<string, DirectorySizeFigures> | undefined {
  const [sizes, setSizes] = useState<Map<string, DirectorySizeFigures>>();
  useEffect(() => {
    const stop = new AbortController();
    setSizes(undefined);
    const above = prefix.slice(0, prefix.lastIndexOf("/") + 1);
    ask<{ prefixes?: UsageRow[] }>("admin/usage", { prefix: btoa(above), depth: 1 }, stop.signal)
      .then(({ prefixes = [] }) => {
        const entries = prefixes.map((row): [string, DirectorySizeFigures] => {
          return [characters(row.prefix), { keys: int(row.keys), bytes: int(row.live_bytes) }];
        });
        setSizes(new Map(entries));
      })
      // The listing says so if something is wrong.
      .catch(() => {});
    return () => stop.abort();
  }, [prefix]);
  return sizes;
}
