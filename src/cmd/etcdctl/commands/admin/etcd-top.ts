// Measures the writes to an etcd cluster with a watch, because etcd does not count them by key.

import { bytesOf } from "../../../../base/byte-text.ts";
import { latin1, latin1Bytes } from "../../../../base/latin1.ts";
import { Maintenance } from "../../../../client/rpc/generated/maintenance.ts";
import { prefixEnd } from "../../../../client/rpc/key-range.ts";
import { Watcher } from "../../../../client/rpc/watcher.ts";
import {
  newPrefixUsage,
  newUsageResponse,
  type PrefixUsage,
  type UsageResponse,
} from "../../../../wire/generated/messages/quorate.ts";
import { Exit, ExitCode } from "../../../common/exit.ts";
import type { CtlSession } from "../../session/ctl-session.ts";
import { type EndpointClient, queryAny } from "./endpoints.ts";
import { quotaOf } from "./etcd-facts.ts";

/** Further keys and prefixes are ignored. One that is written often is likely to come early. */
const MAX_COUNTED_NAMES = 100_000;

interface WatchedWrites {
  readonly before: UsageResponse;
  /** Its prefixes have only write counts, for the keys directly under them. */
  readonly after: UsageResponse;
  /** The same counts by key. */
  readonly keys: PrefixUsage[];
}

/** @throws Exit or RpcError */
export async function watchWrites(
  session: CtlSession,
  endpoints: readonly EndpointClient[],
  { prefix, durationMs }: { readonly prefix: string; readonly durationMs: number },
): Promise<WatchedWrites> {
  // A member without a leader would see no writes.
  const options = { ...session.callOptions, requireLeader: true };
  const { client, response } = await queryAny(session, endpoints, async (_, connection) => ({
    connection,
    status: await new Maintenance(connection).status(options),
  }));
  const { connection, status } = response;
  const { dbSize, dbSizeInUse } = status;
  const dbSizeQuota = await quotaOf(session, client.endpoint, status);
  const range = { key: bytesOf(prefix || "\0"), rangeEnd: prefixEnd(bytesOf(prefix)) };
  const watcher = new Watcher(connection, range, { requireLeader: true });
  const [prefixes, keys] = [new Map<string, PrefixUsage>(), new Map<string, PrefixUsage>()];
  const before = { ...newUsageResponse(), header: status.header };
  void watcher.created.then(({ header }) => (before.header = header));
  void session.deps.sleep(durationMs).then(watcher.close);
  for await (const { canceled, cancelReason, events } of watcher) {
    if (canceled) throw new Exit(ExitCode.Error, `failed to watch: ${cancelReason}`);
    for (const { kv } of events) {
      const key = latin1(kv!.key);
      const bytes = key.length + kv!.value.length;
      count(keys, key, bytes);
      count(prefixes, key.slice(0, key.lastIndexOf("/") + 1), bytes);
    }
  }
  const { header } = await new Maintenance(connection).status(options);
  const after = { ...before, header, dbSize, dbSizeInUse, dbSizeQuota, uptimeMs: durationMs };
  return {
    before,
    after: { ...after, prefixes: [...prefixes.values()] },
    keys: [...keys.values()],
  };
}

function count(rows: Map<string, PrefixUsage>, name: string, bytes: number): void {
  const row = rows.get(name) ?? { ...newPrefixUsage(), prefix: latin1Bytes(name) };
  if (rows.size < MAX_COUNTED_NAMES) rows.set(name, row);
  row.updates++;
  row.writtenBytes += bytes;
}
