// Paginated reads of a prefix. The first page fixes the revision and later pages are read at that
// revision, so the result is a consistent snapshot. The next page is prefetched while the caller
// processes the current page.

import {
  type CheckedKv,
  isUnbounded,
  type KeyValue,
  keyAfter,
  SortOrder,
} from "../../../src/client/index.ts";
import type { DecodeOptions, Entry, Key, RequestOptions, Scope } from "./scope.ts";

/** Options for `Store.list`. */
export interface ListOptions extends RequestOptions, DecodeOptions {
  /** Reads the store as of this revision. */
  readonly revision?: number | undefined;
  /** Lets a member respond without contacting the leader. The result may be stale. */
  readonly serializable?: boolean | undefined;
  /** Limits the number of keys. */
  readonly limit?: number | undefined;
  /** Starts after this key, typically the last key of the previous page. */
  readonly after?: Key | undefined;
  /** The order of the keys. Default: "ascending". */
  readonly order?: "ascending" | "descending" | undefined;
  /** Omits the values. Quorate and etcd 3.7 also omit the leases. */
  readonly keysOnly?: boolean | undefined;
}

/** The result of `Store.list`. Iterate with `for await`, or collect with `toArray` or `toMap`. */
export class Listing<Value = string> implements AsyncIterable<Entry<Value>> {
  readonly #scope: Scope<Value, never>;
  readonly #prefix: Key;
  readonly #options: ListOptions;
  #revision: number;

  constructor(scope: Scope<Value, never>, prefix: Key, options: ListOptions = {}) {
    this.#scope = scope;
    this.#prefix = prefix;
    this.#options = options;
    this.#revision = options.revision ?? 0;
  }

  /**
   * The revision of the snapshot, or 0 before the first page is read. Watch from `revision + 1` to
   * receive every later change.
   */
  get revision(): number {
    return this.#revision;
  }

  /** @throws EtcdError `Compacted` if the revision is compacted during iteration */
  async *[Symbol.asyncIterator](): AsyncGenerator<Entry<Value>, void, undefined> {
    for await (const page of this.#pages()) for (const entry of page) yield entry;
  }

  /** Iterating by page avoids several promises per entry. */
  async *#pages(): AsyncGenerator<Iterable<Entry<Value>>, void, undefined> {
    const options = { ...this.#options, revision: this.#revision };
    for await (const { revision, kvs } of readPages(this.#scope, this.#prefix, options)) {
      this.#revision = revision;
      yield this.#scope.entries(kvs, options);
    }
  }

  /**
   * Returns all entries as an array.
   * @throws EtcdError
   */
  async toArray(): Promise<Entry<Value>[]> {
    const entries: Entry<Value>[] = [];
    for await (const page of this.#pages()) for (const entry of page) entries.push(entry);
    return entries;
  }

  /**
   * Returns a map from key to value.
   * @throws EtcdError
   */
  async toMap(): Promise<Map<string, Value>> {
    const values = new Map<string, Value>();
    for await (const page of this.#pages()) {
      for (const { key, value } of page) values.set(key, value);
    }
    return values;
  }
}

interface KeyRange {
  readonly key: Uint8Array;
  readonly rangeEnd: Uint8Array;
}

/**
 * The number of keys in the first page. Later pages are sized to about `PAGE_BYTES`, based on the
 * average entry in the previous page.
 */
const FIRST_PAGE_KEYS = 100;
const MAX_PAGE_KEYS = 5_000;
const PAGE_BYTES = 1 << 20;

interface Page {
  /** The revision of the snapshot. */
  readonly revision: number;
  readonly kvs: readonly KeyValue[];
}

export async function* readPages<Value>(
  scope: Scope<Value, never>,
  prefix: Key,
  options: ListOptions,
): AsyncGenerator<Page, void, undefined> {
  const { after, serializable = false, keysOnly = false, order } = options;
  const isDescending = order === "descending";
  const sortOrder = isDescending ? SortOrder.DESCEND : SortOrder.NONE;
  let revision = options.revision ?? 0;
  let remaining = options.limit ?? Number.POSITIVE_INFINITY;
  let range = scope.range(prefix);
  if (after !== undefined) range = rangeAfter(range, scope.encodeKey(after), isDescending);
  const read = (limit: number): ReturnType<CheckedKv["range"]> => {
    const request = { ...range, revision, limit, serializable, keysOnly, sortOrder };
    return scope.call(/* verb */ "list", prefix, /* effect */ "read", options, (call) =>
      scope.kv.range(request, call),
    );
  };
  let next = remaining > 0 ? read(Math.min(FIRST_PAGE_KEYS, remaining)) : undefined;
  while (next !== undefined) {
    const { header, kvs, more } = await next;
    revision ||= header.revision;
    remaining -= kvs.length;
    next = undefined;
    if (more && remaining > 0) {
      range = rangeAfter(range, kvs.at(-1)!.key, isDescending);
      next = read(Math.min(nextPageLimit(kvs), remaining));
      // Avoid an unhandled rejection if the caller stops iterating and the prefetch fails.
      next.catch(() => {});
    }
    yield { revision, kvs };
  }
}

/** Returns the part of the range that follows `last` in iteration order. */
function rangeAfter(
  { key, rangeEnd }: KeyRange,
  last: Uint8Array,
  isDescending: boolean,
): KeyRange {
  if (isDescending) {
    const isPastEnd = !isUnbounded(rangeEnd) && Buffer.compare(last, rangeEnd) >= 0;
    return { key, rangeEnd: isPastEnd ? rangeEnd : last };
  }
  const next = keyAfter(last);
  return { key: Buffer.compare(next, key) < 0 ? key : next, rangeEnd };
}

function nextPageLimit(kvs: readonly KeyValue[]): number {
  const bytes = kvs.reduce((sum, kv) => sum + kv.key.length + kv.value.length, 0);
  return Math.max(1, Math.min(MAX_PAGE_KEYS, Math.floor((PAGE_BYTES * kvs.length) / (bytes + 1))));
}
