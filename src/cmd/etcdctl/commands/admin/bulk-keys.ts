// Reads, writes and lists many keys, for the commands that work on a whole prefix.

import { numberText } from "../../../../base/english.ts";
import { latin1Bytes } from "../../../../base/latin1.ts";
import { quote } from "../../../../cli/go-text.ts";
import { guardedTxn } from "../../../../client/guarded-txn.ts";
import type { KeyReport, KeySection } from "../../../../client/key-report.ts";
import { prefixEnd, SMALLEST_KEY } from "../../../../client/rpc/key-range.ts";
import {
  type Page,
  type PagedRange,
  type PageSource,
  readPages,
} from "../../../../client/rpc/pager.ts";
import type { CheckedKv } from "../../../../client/rpc/response-checks.ts";
import type { GuardedWrite } from "../../../../client/write-batcher.ts";
import { encodeBase64 } from "../../../../wire/json/base64.ts";
import type { CtlSession } from "../../session/ctl-session.ts";

export function prefixRange(prefix: Uint8Array): { key: Uint8Array; rangeEnd: Uint8Array } {
  // etcd rejects an empty key, so an empty prefix starts at the smallest key, "\0".
  return { key: prefix.length > 0 ? prefix : SMALLEST_KEY, rangeEnd: prefixEnd(prefix) };
}

/** Bounds a page in which the values are much larger than in the previous one. */
const MAX_PAGE_KEYS = 128;

export function readInChunks(
  { longRunningOptions }: CtlSession,
  kv: CheckedKv,
  range: PagedRange,
): AsyncGenerator<Page> {
  const source: PageSource = {
    range: (request) => kv.range(request, longRunningOptions),
    rangeStream: (request) => kv.rangeStream(request, longRunningOptions),
  };
  return readPages(source, range, { firstKeys: 1, maxKeys: MAX_PAGE_KEYS });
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
