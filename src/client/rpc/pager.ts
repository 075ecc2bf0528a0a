// Reads a range of any size at one revision, for the tools, the client package and the console.
// It therefore does not use Node.js.
//
//   a first page, if the revision is not known ─► RangeStream ─► pages, if the stream fails
//
// A stream cannot be retried, and etcd lacks it before 3.7. Whatever ends it early, pages therefore
// continue after its last key. They are retried on other members, and report a lasting error.

import { maxOf } from "../../base/lists.ts";
import type { ResponseHeader } from "../../wire/generated/codecs/rpc.ts";
import type { RangeRequestInit, RangeResponse } from "../../wire/generated/codecs/rpc-kv.ts";
import { SortOrder } from "../../wire/generated/enums/rpc-kv.ts";
import { RpcError } from "../../wire/status.ts";
import { isUnbounded, keyAfter, prefixEnd } from "./key-range.ts";

/** etcd builds a response in memory, so a page should have about this size. */
const PAGE_BYTES = 4 << 20;
/** Up to this many keys, counting them for each page costs etcd about as much as the request. */
const MAX_WINDOW_KEYS = 4096;

/** Sends the pager's requests with the caller's timeouts. */
export interface PageSource {
  range(request: RangeRequestInit): Promise<RangeResponse & { header: ResponseHeader }>;
  /** The JSON gateway lacks it. */
  rangeStream?(request: RangeRequestInit): AsyncIterable<RangeResponse>;
}

export interface PagedRange {
  readonly key: Uint8Array;
  readonly rangeEnd: Uint8Array;
  /** Default: the revision at which the first page is read. */
  readonly revision?: number | undefined;
  /** The number of keys in all pages together. Default: no limit. */
  readonly limit?: number | undefined;
  readonly serializable?: boolean | undefined;
  readonly keysOnly?: boolean | undefined;
  readonly isDescending?: boolean | undefined;
}

/** The keys per page. Both bound a page whose values are larger than any before. */
interface PageSizes {
  readonly firstKeys: number;
  readonly maxKeys: number;
}

export interface Page extends Pick<RangeResponse, "header" | "kvs"> {
  /** The revision that is being read. A header has the member's current one. */
  readonly revision: number;
}

/** The keys that are left under the first `depth` bytes of some key. They end before `end`. */
interface Window {
  readonly depth: number;
  readonly end: Uint8Array;
}

/**
 * Yields at least one page, unless the limit is 0. Pages may be empty.
 *
 * For each page, etcd counts all keys up to the end of the requested range, so plain pagination
 * takes quadratic time. While many keys are left, we therefore narrow an ascending range to a
 * longer prefix of the last key, and return to the enclosing range when that prefix is exhausted.
 */
export async function* readPages(
  source: PageSource,
  range: PagedRange,
  sizes: PageSizes,
): AsyncGenerator<Page, void, undefined> {
  const { serializable = false, keysOnly = false, isDescending = false } = range;
  const sortOrder = isDescending ? SortOrder.DESCEND : SortOrder.NONE;
  let { key, revision = 0, limit: remaining = Number.POSITIVE_INFINITY } = range;
  const windows: Window[] = [{ depth: 0, end: range.rangeEnd }];
  const request = (rangeEnd: Uint8Array, limit: number): RangeRequestInit => {
    return { key, rangeEnd, limit, revision, serializable, keysOnly, sortOrder };
  };
  let pageKeys = sizes.firstKeys;
  const readPage = () => source.range(request(windows.at(-1)!.end, Math.min(pageKeys, remaining)));
  // RangeStream has no descending order.
  let mayStream = !isDescending && source.rangeStream !== undefined;
  let prefetched: ReturnType<typeof readPage> | undefined;
  const hasMore = (): boolean => windows.length > 0 && remaining > 0;
  while (hasMore()) {
    if (mayStream && revision > 0) {
      mayStream = false;
      const rest = request(range.rangeEnd, Number.isFinite(remaining) ? remaining : 0);
      try {
        for await (const { header, kvs } of source.rangeStream!(rest)) {
          if (kvs.length > 0) key = keyAfter(kvs.at(-1)!.key);
          remaining -= kvs.length;
          yield { header, kvs, revision };
        }
        return;
      } catch (error) {
        if (!(error instanceof RpcError)) throw error;
        continue;
      }
    }
    const { header, kvs, more, count } = await (prefetched ?? readPage());
    revision ||= header.revision;
    remaining -= kvs.length;
    const lastKey = kvs.at(-1)?.key;
    if (!more || lastKey === undefined) key = windows.pop()!.end;
    else if (isDescending) windows[0] = { depth: 0, end: lastKey };
    else {
      key = keyAfter(lastKey);
      // A stream could end beyond the window.
      if (!mayStream && count > MAX_WINDOW_KEYS) narrow(windows, lastKey);
    }
    const largestBytes = maxOf(
      kvs.map((kv) => kv.key.length + kv.value.length),
      1,
    );
    pageKeys = Math.min(2 * pageKeys, sizes.maxKeys, Math.ceil(PAGE_BYTES / largestBytes));
    prefetched = hasMore() && !mayStream ? readPage() : undefined;
    // Avoid an unhandled rejection if the caller stops iterating and the prefetch fails.
    prefetched?.catch(() => {});
    yield { header, kvs, revision };
  }
}

/** Adds the window of the shortest prefix of `key` that ends before the innermost one, if any. */
function narrow(windows: Window[], key: Uint8Array): void {
  const outer = windows.at(-1)!;
  for (let depth = outer.depth + 1; depth <= key.length; depth++) {
    const end = prefixEnd(key.subarray(0, depth));
    if (isUnbounded(end)) continue;
    if (isUnbounded(outer.end) || isBefore(end, outer.end)) {
      windows.push({ depth, end });
      return;
    }
  }
}

function isBefore(a: Uint8Array, b: Uint8Array): boolean {
  const at = a.findIndex((byte, i) => byte !== b[i]);
  return at < 0 ? a.length < b.length : a[at]! < (b[at] ?? -1);
}
