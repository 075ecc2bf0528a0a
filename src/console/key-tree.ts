// The tree of keys, read one directory at a time. etcd has no directories: a key belongs to those
// that its slashes name. So a listing reads the first keys below a prefix and jumps over each
// directory that it meets, whatever it contains:
//
//   /registry/pods/a/1    ─► pods/       next read from  /registry/pods0   ("0" follows "/")
//   /registry/services/…  ─► services/
//
// Keys are strings with one character per byte, because their order is then that of the store.

export interface KeyEntry<Found> {
  /** The key, or the directory with its slash. */
  readonly name: string;
  /** Undefined for a directory. */
  readonly found: Found | undefined;
}

export interface Listing<Found> {
  readonly entries: readonly KeyEntry<Found>[];
  /** Where the next part of the listing begins; undefined after the last one. */
  readonly next: string | undefined;
}

/** Returns up to `limit` keys from `from` on and before `end`. */
type ReadKeys<Found> = (from: string, end: string, limit: number) => Promise<readonly Found[]>;

/** How many entries a listing has at most: a few screens. */
export const LISTING_MAX = 200;
/** Keys per read. */
const READ_KEYS = 100;
/** Keys per read among directories: a read ends in one, and those before it cost nothing. */
const DEEP_KEYS = 1000;
/** Limits the reads of a listing, so that each part of it comes soon. */
const READS_MAX = 4;

/** Lists what lies directly below a prefix, which need not end with a slash. */
export async function listKeys<Found extends { readonly name: string }>(
  prefix: string,
  from: string,
  read: ReadKeys<Found>,
): Promise<Listing<Found>> {
  const entries: KeyEntry<Found>[] = [];
  const end = endOf(prefix);
  let next: string | undefined = from < prefix ? prefix : from;
  for (let reads = 0; next !== undefined && reads < READS_MAX; reads++) {
    const isDeep = entries.length > 0 && entries.at(-1)!.found === undefined;
    const limit = isDeep ? DEEP_KEYS : READ_KEYS;
    const keys = await read(next, end, limit);
    for (const found of keys) {
      const slash = found.name.indexOf("/", prefix.length);
      if (slash < 0) entries.push({ name: found.name, found });
      else {
        const name = found.name.slice(0, slash + 1);
        if (entries.at(-1)?.name !== name) entries.push({ name, found: undefined });
      }
    }
    const last = entries.at(-1);
    if (keys.length < limit || last === undefined) next = undefined;
    else next = last.found === undefined ? endOf(last.name) : `${last.name}\0`;
    const surplus = entries.splice(LISTING_MAX);
    if (surplus.length > 0) return { entries, next: surplus[0]!.name };
  }
  return { entries, next };
}

/** Keys per read of a search: the member needs a few milliseconds for them. */
const SEARCH_KEYS = 5000;

interface Searched {
  readonly names: readonly string[];
  /** How many keys were read. */
  readonly count: number;
  /** Where the search goes on; undefined at the end. */
  readonly next: string | undefined;
}

/**
 * Reads some keys below a prefix, and returns at most `LISTING_MAX` that contain a text behind the
 * prefix, in upper or lower case. The store has no index for that, so a search reads all names.
 */
export async function searchKeys(
  { prefix, text }: { readonly prefix: string; readonly text: string },
  from: string,
  read: ReadKeys<{ readonly name: string }>,
): Promise<Searched> {
  // Other bytes are parts of UTF-8, and have no case of their own.
  const lower = (name: string): string => name.replace(/[A-Z]+/g, (run) => run.toLowerCase());
  const wanted = lower(text);
  const keys = await read(from, endOf(prefix), SEARCH_KEYS);
  const names: string[] = [];
  for (const [count, { name }] of keys.entries()) {
    if (!lower(name).includes(wanted, prefix.length)) continue;
    if (names.length === LISTING_MAX) return { names, count, next: name };
    names.push(name);
  }
  const next = keys.length < SEARCH_KEYS ? undefined : `${keys.at(-1)!.name}\0`;
  return { names, count: keys.length, next };
}

/**
 * Returns where to search for what the user has typed, and for what: in the deepest directory of it
 * that exists, for the rest.
 */
export async function searchOf(
  typed: string,
  read: ReadKeys<{ readonly name: string }>,
): Promise<{ prefix: string; text: string }> {
  for (const prefix of parentsOf(typed).reverse()) {
    const keys = await read(prefix, endOf(prefix), 1);
    if (keys.length > 0) return { prefix, text: typed.slice(prefix.length) };
  }
  return { prefix: "", text: typed };
}

/** Returns the first key behind all keys with a prefix. "\0" stands for the end of the store. */
export function endOf(prefix: string): string {
  const own = prefix.replace(/\xff+$/, "");
  if (own === "") return "\0";
  return own.slice(0, -1) + String.fromCharCode(own.charCodeAt(own.length - 1) + 1);
}

/** Returns the directories above a key or directory, the outermost first. */
export function parentsOf(key: string): string[] {
  const parents: string[] = [];
  for (let at = key.indexOf("/"); at >= 0 && at < key.length - 1; at = key.indexOf("/", at + 1)) {
    parents.push(key.slice(0, at + 1));
  }
  return parents;
}

/** Ids of leases in hexadecimal: they have 63 bits, and the highest are hardly ever zero. */
const LEASE_ID = /\/[0-9a-f]{12,16}$/;

/**
 * Reports whether a key is a place in the queue of a lock or an election: its name ends with the
 * lease that it belongs to. The oldest such key holds the lock. Without a lease, reports whether
 * the key looks like one.
 */
export function isPlaceInQueue(name: string, lease?: string): boolean {
  if (lease === undefined) return LEASE_ID.test(name);
  return name.endsWith(`/${BigInt(lease).toString(16)}`);
}
