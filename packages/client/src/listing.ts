// Reads of a prefix as one consistent snapshot, which arrives in pages.

import {
  isUnbounded,
  keyAfter,
  type Page,
  type PageSource,
  readPages,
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
    for await (const { revision, kvs } of listPages(this.#scope, this.#prefix, options)) {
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

/** Most lists fit the first page, and so take one request. */
const FIRST_PAGE_KEYS = 100;
const MAX_PAGE_KEYS = 5_000;

export function listPages<Value>(
  scope: Scope<Value, never>,
  prefix: Key,
  options: ListOptions,
): AsyncGenerator<Page, void, undefined> {
  const { after, revision, limit, serializable, keysOnly } = options;
  const isDescending = options.order === "descending";
  let range = scope.range(prefix);
  if (after !== undefined) range = rangeAfter(range, scope.encodeKey(after), isDescending);
  const source: PageSource = {
    range: (request) =>
      scope.call(/* verb */ "list", prefix, /* effect */ "read", options, (call) =>
        scope.kv.range(request, call),
      ),
    rangeStream: (request) => scope.stream(options, (call) => scope.kv.rangeStream(request, call)),
  };
  const paged = { ...range, revision, limit, serializable, keysOnly, isDescending };
  return readPages(source, paged, { firstKeys: FIRST_PAGE_KEYS, maxKeys: MAX_PAGE_KEYS });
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
