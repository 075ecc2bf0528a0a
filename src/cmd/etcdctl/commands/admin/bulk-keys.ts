// Reads, writes and lists many keys, for the commands that work on a whole prefix.

import { numberText } from "../../../../base/english.ts";
import { latin1Bytes } from "../../../../base/latin1.ts";
import { maxOf } from "../../../../base/lists.ts";
import { quote } from "../../../../cli/go-text.ts";
import { guardedTxn } from "../../../../client/guarded-txn.ts";
import type { KeyReport, KeySection } from "../../../../client/key-report.ts";
import {
  isUnbounded,
  keyAfter,
  prefixEnd,
  SMALLEST_KEY,
} from "../../../../client/rpc/key-range.ts";
import type { CheckedKv } from "../../../../client/rpc/response-checks.ts";
import type { GuardedWrite } from "../../../../client/write-batcher.ts";
import type { RangeChecksumRequest } from "../../../../wire/generated/messages/quorate.ts";
import type { RangeResponse } from "../../../../wire/generated/messages/rpc-kv.ts";
import { encodeBase64 } from "../../../../wire/json/base64.ts";
import { Code } from "../../../../wire/status.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { codeOf } from "./endpoints.ts";

export function prefixRange(prefix: Uint8Array): { key: Uint8Array; rangeEnd: Uint8Array } {
  // etcd rejects an empty key, so an empty prefix starts at the smallest key, "\0".
  return { key: prefix.length > 0 ? prefix : SMALLEST_KEY, rangeEnd: prefixEnd(prefix) };
}

/** etcd builds a response in memory, so a page should have about this size. */
const PAGE_BYTES = 4 << 20;
/** Bounds a page in which the values are much larger than in the previous one. */
const MAX_PAGE_KEYS = 128;
/** Up to this many keys, counting them for each page costs etcd about as much as the request. */
const MAX_WINDOW_KEYS = 4096;

/** Reads a range at a revision other than 0. It reads pages from etcd before 3.7. */
export async function* readInChunks(
  session: CtlSession,
  kv: CheckedKv,
  range: RangeChecksumRequest,
): AsyncGenerator<RangeResponse> {
  try {
    return yield* kv.rangeStream(range, session.longRunningOptions);
  } catch (error) {
    if (codeOf(error) !== Code.Unimplemented) throw error;
  }
  yield* readPages(range, (request) => kv.range(request, session.longRunningOptions));
}

/** The keys that are left under the first `depth` bytes of some key. They end before `end`. */
interface Window {
  readonly depth: number;
  readonly end: Uint8Array;
}

/**
 * For each page, etcd counts all keys up to the end of the requested range, so plain pagination
 * takes quadratic time. While many keys are left, we therefore narrow the range to a longer prefix
 * of the last key, and return to the enclosing range when that prefix is exhausted.
 */
export async function* readPages(
  range: RangeChecksumRequest,
  read: (request: RangeChecksumRequest & { limit: number }) => Promise<RangeResponse>,
): AsyncGenerator<RangeResponse> {
  const windows: Window[] = [{ depth: 0, end: range.rangeEnd }];
  for (let { key } = range, limit = 1; windows.length > 0; ) {
    const window = windows.at(-1)!;
    const page = await read({ ...range, key, rangeEnd: window.end, limit });
    yield page;
    if (!page.more) {
      key = windows.pop()!.end;
      continue;
    }
    const lastKey = page.kvs.at(-1)!.key;
    key = keyAfter(lastKey);
    const narrower = page.count > MAX_WINDOW_KEYS ? narrow(window, lastKey) : undefined;
    if (narrower !== undefined) windows.push(narrower);
    const largestBytes = maxOf(
      page.kvs.map(({ value }) => value.length),
      1,
    );
    limit = Math.min(2 * limit, MAX_PAGE_KEYS, Math.ceil(PAGE_BYTES / largestBytes));
  }
}

/** Returns the window of the shortest prefix of `key` that ends before `outer` does. */
function narrow(outer: Window, key: Uint8Array): Window | undefined {
  for (let depth = outer.depth + 1; depth <= key.length; depth++) {
    const end = prefixEnd(key.subarray(0, depth));
    if (isUnbounded(end)) continue;
    if (isUnbounded(outer.end) || Buffer.compare(end, outer.end) < 0) return { depth, end };
  }
  return undefined;
}

/** Implements `WriteBatcherDeps.send`. */
export async function sendGuardedWrites(
  session: CtlSession,
  kv: CheckedKv,
  writes: readonly GuardedWrite[],
): Promise<boolean[]> {
  const { responses } = await kv.txn({ success: writes.map(guardedTxn) }, session.callOptions);
  return responses.map(({ responseTxn }) => responseTxn!.succeeded);
}

/** Prints a line. With `-w json`, it goes to standard error, to keep standard output parseable. */
export function printText(session: CtlSession, text: string): void {
  if (session.style().format === "json") session.console.err(`${text}\n`);
  else session.print(`${text}\n`);
}

/** Quotes the keys, because a key with a line break could otherwise forge lines of the plan. */
export function sectionsText(sections: readonly KeySection<string>[]): string {
  const lines = sections.flatMap(({ heading, keys, unlistedCount }) => [
    "",
    `${heading}:`,
    ...keys.map((key) => `  ${quote(latin1Bytes(key))}`),
    ...(unlistedCount > 0 ? [`  and ${numberText(unlistedCount)} more (see --limit)`] : []),
  ]);
  return lines.map((line) => `${line}\n`).join("");
}

/** Encodes keys in base64, like all of etcdctl's JSON output. */
export function reportJson(report: KeyReport<string>): object {
  const groups = Object.entries(report).map(([outcome, { count, keys }]) => [
    outcome,
    { count, keys: keys.map((key) => encodeBase64(latin1Bytes(key))) },
  ]);
  return Object.fromEntries(groups);
}
