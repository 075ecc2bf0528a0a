// Serves the live data of Admin.Usage for an etcd cluster, from ordinary reads. They pin no pages,
// so unlike a snapshot, they cannot make etcd's file grow. The keys are not all read at the same
// revision, because a compaction would then end the scan.

import { findPatterns, prefixRows, type ScannedKey } from "../../../../additions/usage/usage.ts";
import { latin1, latin1Bytes } from "../../../../base/latin1.ts";
import { keyAfter, prefixEnd, SMALLEST_KEY } from "../../../../client/rpc/key-range.ts";
import { CheckedKv } from "../../../../client/rpc/response-checks.ts";
import { Column } from "../../../../state/accounting/prefix-tree.ts";
import { SpaceUsage } from "../../../../state/mvcc/space-usage.ts";
import { Errors } from "../../../../wire/errors.ts";
import { sizeKeyValue } from "../../../../wire/generated/messages/kv.ts";
import {
  newPrefixUsage,
  newUsageResponse,
  type PrefixUsage,
  type UsageRequest,
  type UsageResponse,
} from "../../../../wire/generated/messages/quorate.ts";
import { isError } from "../../../../wire/status.ts";
import { badArguments } from "../../../common/exit.ts";
import { ProgressLine } from "../../../common/progress-line.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { readInChunks } from "./bulk-keys.ts";
import type { EtcdMember } from "./etcd-member.ts";

/** The length of the lists of largest and most written keys, as in a member's response. */
const LISTED_KEY_COUNT = 20;

/** The counters of history and of writes are 0 in the result. @throws Exit, RpcError */
export async function readLiveUsage(
  session: CtlSession,
  { client, status }: EtcdMember,
  request: UsageRequest,
): Promise<UsageResponse> {
  const prefix = latin1(request.prefix);
  if (prefix !== "" && !prefix.endsWith("/"))
    throw badArguments("the prefix must end with a slash");
  const { header, dbSize, dbSizeInUse, dbSizeQuota } = status;
  const currentRevision = header?.revision ?? 0;
  const kv = await client.call(async (_, connection) => new CheckedKv(connection));
  const space = new SpaceUsage(prefix === "" ? [] : [prefix]);
  const keys = await scanKeys(session, kv, request.prefix, space);
  const compactRevision = await findCompactRevision(session, kv, request.prefix, currentRevision);
  const largest = keys.toSorted((a, b) => b.bytes - a.bytes);
  const mostWritten = keys.sort((a, b) => b.version - a.version);
  const findings = findPatterns({
    space,
    currentRevision,
    compactRevision,
    isAutoCompacted: false,
    mostWritten,
    largestHistory: undefined,
    leaseCount: 0,
    emptyLeaseCount: 0,
    consecutiveGrowthMinutes: () => 0,
    recentLockAttempts: () => 0,
  });
  const listed = (ranked: readonly ScannedKey[]): UsageResponse["largest"] =>
    ranked.slice(0, LISTED_KEY_COUNT).map((one) => ({ ...one, key: latin1Bytes(one.key) }));
  return {
    ...newUsageResponse(),
    header,
    prefixes: prefixUsages(space, prefix, request.depth || Infinity, largest),
    largest: listed(largest),
    mostWritten: listed(mostWritten),
    findings: findings.map((finding) => ({ ...finding, subject: latin1Bytes(finding.subject) })),
    dbSize,
    dbSizeInUse,
    dbSizeQuota,
    compactRevision,
  };
}

/** Counts the keys under `prefix` in `space`, and returns them without their values. */
async function scanKeys(
  session: CtlSession,
  kv: CheckedKv,
  prefix: Uint8Array,
  space: SpaceUsage,
): Promise<ScannedKey[]> {
  const keys: ScannedKey[] = [];
  const progress = new ProgressLine(session.console, session.deps.nowMs);
  const rangeEnd = prefixEnd(prefix);
  let key = prefix.length === 0 ? SMALLEST_KEY : prefix;
  try {
    for (;;) {
      const countBefore = keys.length;
      try {
        const range = { key, rangeEnd, revision: 0, serializable: true };
        for await (const { kvs } of readInChunks(session, kv, range)) {
          for (const pair of kvs) {
            const { version, createRevision, modRevision } = pair;
            const [slot, name] = [keys.length, latin1(pair.key)];
            space.addKey(slot, name);
            space.countRestoredRecord(slot, /* tombstone */ false, sizeKeyValue(pair));
            keys.push({
              key: name,
              bytes: space.sizeOf(slot),
              version,
              createRevision,
              modRevision,
            });
          }
          progress.update(keys.length, /* total */ 0, `${keys.length} keys`);
        }
        return keys;
      } catch (error) {
        // The first page's revision may be compacted by now, or not yet applied on another member.
        const isRevisionMissing =
          isError(error, Errors.Compacted) || isError(error, Errors.FutureRev);
        if (!isRevisionMissing || keys.length === countBefore) throw error;
        key = keyAfter(latin1Bytes(keys.at(-1)!.key));
      }
    }
  } finally {
    progress.end();
  }
}

/**
 * Bisects, because a watch from revision 1 would load an uncompacted history into etcd's memory.
 */
async function findCompactRevision(
  session: CtlSession,
  kv: CheckedKv,
  prefix: Uint8Array,
  currentRevision: number,
): Promise<number> {
  const key = prefix.length === 0 ? SMALLEST_KEY : prefix;
  let [low, high] = [1, currentRevision];
  while (low < high) {
    const revision = Math.floor((low + high) / 2);
    try {
      await kv.range({ key, revision, countOnly: true, serializable: true }, session.callOptions);
      high = revision;
    } catch (error) {
      if (!isError(error, Errors.Compacted)) throw error;
      low = revision + 1;
    }
  }
  return low === 1 ? 0 : low;
}

/** `keys` must be sorted by size, largest first. */
function prefixUsages(
  space: SpaceUsage,
  prefix: string,
  maxDepth: number,
  keys: readonly ScannedKey[],
): PrefixUsage[] {
  const usages = new Map<string, PrefixUsage>();
  for (const row of prefixRows(space, prefix, maxDepth, /* scan */ undefined) ?? []) {
    usages.set(row.prefix, {
      ...newPrefixUsage(),
      prefix: latin1Bytes(row.prefix),
      depth: row.depth,
      keys: row.sums[Column.Keys]!,
      liveBytes: row.sums[Column.LiveBytes]!,
      truncated: row.isTruncated,
    });
  }
  for (const { key, bytes } of keys) {
    // Visits "", and then each prefix of the key that ends with a slash.
    let end = 0;
    do {
      const usage = usages.get(key.slice(0, end));
      if (usage?.largestBytes === 0)
        [usage.largestBytes, usage.largestKey] = [bytes, latin1Bytes(key)];
      end = key.indexOf("/", end) + 1;
    } while (end > 0);
  }
  return [...usages.values()];
}
