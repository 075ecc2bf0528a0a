// Presents etcd's flat keyspace as a tree of slash-separated directories.
//
// A listing is a skip scan: it reads the first keys under a prefix, and if the last key read is
// inside a subdirectory, the next read starts after that subdirectory. Its cost therefore does not
// depend on how many keys the directories contain.
//
//   last key read         entry listed   next read starts at ("0" follows "/" in ASCII)
//   /registry/pods/a/1    pods/          /registry/pods0
//   /registry/services/…  services/      /registry/services0
//
// Keys are strings with one character per byte, so that they compare in the store's order.

export interface KeyEntry {
  /** A full key, or a directory including its trailing slash. */
  readonly name: string;
  readonly isDirectory: boolean;
}

export interface Listing {
  readonly entries: readonly KeyEntry[];
  /** The key at which the next page starts; undefined on the last page. */
  readonly next: string | undefined;
}

/** Returns up to `limit` keys in `[from, end)`. */
type ReadKeys = (from: string, end: string, limit: number) => Promise<readonly string[]>;

/** The page size of listings and search results: a few screens. */
export const MAX_PAGE_ENTRIES = 200;
const KEYS_PER_READ = 100;
/**
 * The number of keys to read if the last entry listed is a directory. One large read can cover many
 * small directories.
 */
const KEYS_PER_DIRECTORY_READ = 1000;
/** Maximum number of range requests per page, which bounds the page's latency. */
const MAX_READS_PER_PAGE = 4;

/** Lists one page of the direct children of `prefix`, which need not end with a slash. */
export async function listKeys(prefix: string, from: string, read: ReadKeys): Promise<Listing> {
  const entries: KeyEntry[] = [];
  const end = prefixEnd(prefix);
  let next: string | undefined = from < prefix ? prefix : from;
  for (let reads = 0; next !== undefined && reads < MAX_READS_PER_PAGE; reads++) {
    const limit = entries.at(-1)?.isDirectory ? KEYS_PER_DIRECTORY_READ : KEYS_PER_READ;
    const keys = await read(next, end, limit);
    for (const key of keys) {
      const slash = key.indexOf("/", prefix.length);
      const name = slash < 0 ? key : key.slice(0, slash + 1);
      if (entries.at(-1)?.name !== name) entries.push({ name, isDirectory: slash >= 0 });
    }
    const last = entries.at(-1);
    if (keys.length < limit || last === undefined) next = undefined;
    else next = last.isDirectory ? prefixEnd(last.name) : `${last.name}\0`;
    const surplus = entries.splice(MAX_PAGE_ENTRIES);
    if (surplus.length > 0) return { entries, next: surplus[0]!.name };
  }
  return { entries, next };
}

/** The batch size of a search. A member reads one batch in a few milliseconds. */
const KEYS_PER_SEARCH_READ = 5000;

interface SearchPlan {
  readonly prefix: string;
  readonly text: string;
}

interface SearchPage {
  readonly matches: readonly string[];
  /** The number of keys examined. */
  readonly scanned: number;
  /** The key at which to continue; undefined at the end. */
  readonly next: string | undefined;
}

/**
 * Scans one batch of keys under `prefix` and returns up to `MAX_PAGE_ENTRIES` that contain `text`
 * after the prefix, ignoring ASCII case. The store has no substring index, so this is a full scan.
 */
export async function searchKeys(
  { prefix, text }: SearchPlan,
  from: string,
  read: ReadKeys,
): Promise<SearchPage> {
  // Bytes above 127 are parts of UTF-8 sequences, so they must not be case-folded.
  const fold = (key: string): string => key.replace(/[A-Z]+/g, (run) => run.toLowerCase());
  const needle = fold(text);
  const keys = await read(from, prefixEnd(prefix), KEYS_PER_SEARCH_READ);
  const matches: string[] = [];
  for (const [scanned, key] of keys.entries()) {
    if (!fold(key).includes(needle, prefix.length)) continue;
    if (matches.length === MAX_PAGE_ENTRIES) return { matches, scanned, next: key };
    matches.push(key);
  }
  const next = keys.length < KEYS_PER_SEARCH_READ ? undefined : `${keys.at(-1)!}\0`;
  return { matches, scanned: keys.length, next };
}

/**
 * Splits search input into `prefix` and `text`. `prefix` is the longest directory that starts the
 * input and contains keys. `text` is the rest of the input, and is searched for in that directory.
 */
export async function planSearch(input: string, read: ReadKeys): Promise<SearchPlan> {
  for (const prefix of parentPrefixes(input).reverse()) {
    const keys = await read(prefix, prefixEnd(prefix), 1);
    if (keys.length > 0) return { prefix, text: input.slice(prefix.length) };
  }
  return { prefix: "", text: input };
}

/** Returns the range end that selects all keys with a prefix. "\0" means no upper bound. */
export function prefixEnd(prefix: string): string {
  const trimmed = prefix.replace(/\xff+$/, "");
  if (trimmed === "") return "\0";
  return trimmed.slice(0, -1) + String.fromCharCode(trimmed.charCodeAt(trimmed.length - 1) + 1);
}

/** Returns the directories that contain a key or directory, outermost first. */
export function parentPrefixes(key: string): string[] {
  const parents: string[] = [];
  for (let i = key.indexOf("/"); i >= 0 && i < key.length - 1; i = key.indexOf("/", i + 1)) {
    parents.push(key.slice(0, i + 1));
  }
  return parents;
}

/** Lease IDs have 63 bits, so they almost always have at least 12 hexadecimal digits. */
const LEASE_ID_SUFFIX = /\/[0-9a-f]{12,16}$/;

/**
 * Reports whether a key belongs to a lock or an election, whose keys end with their lease ID in
 * hexadecimal. `lease` is the key's lease ID in decimal. If it is omitted, the function checks only
 * whether the key ends with something that looks like a lease ID.
 */
export function isLockKey(key: string, lease?: string): boolean {
  if (lease === undefined) return LEASE_ID_SUFFIX.test(key);
  return key.endsWith(`/${BigInt(lease).toString(16)}`);
}
