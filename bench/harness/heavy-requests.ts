// The most expensive valid request for each RPC, for a store with many keys under PREFIX.

import { encodeUsageRequest } from "../../src/wire/generated/messages/quorate.ts";
import {
  encodeDeleteRangeRequest,
  encodePutRequest,
  encodeRangeRequest,
  type RangeRequestInit,
  SortOrder,
  SortTarget,
} from "../../src/wire/generated/messages/rpc-kv.ts";
import {
  encodeLeaseRevokeRequest,
  encodeLeaseTimeToLiveRequest,
} from "../../src/wire/generated/messages/rpc-lease.ts";
import { encodeHashKVRequest } from "../../src/wire/generated/messages/rpc-maintenance.ts";
import {
  type CompareInit,
  CompareResult,
  CompareTarget,
  encodeCompactionRequest,
  encodeTxnRequest,
  type RequestOpInit,
} from "../../src/wire/generated/messages/rpc-txn.ts";
import { encodeWatchRequest } from "../../src/wire/generated/messages/rpc-watch.ts";
import { encodeLockRequest } from "../../src/wire/generated/messages/v3lock.ts";
import { Paths } from "../../src/wire/generated/services.ts";
import type { RawClient } from "./raw-client.ts";

export type HeavyClient = Pick<
  RawClient,
  "call" | "callWithTimeout" | "listen" | "watchers" | "get" | "post"
>;

export interface HeavyRequest {
  readonly name: string;
  /** True if etcd does not have the method. */
  readonly isQuorateOnly?: boolean;
  /** True if the request uses HTTP/1.1 instead of gRPC. */
  readonly isHttp?: boolean;
  readonly run: (client: HeavyClient) => Promise<unknown>;
}

/** All keys are attached to this lease. */
export const LEASE = 0x57a11n;
const text = (value: string): Buffer => Buffer.from(value);
export const PREFIX = "/registry/fill/";
const all = { key: text(PREFIX), rangeEnd: text("/registry/fill0") };
const NOTHING = new Uint8Array(0);
const WATCHERS = 100_000;
/** How long to wait for a contended lock before canceling the request. */
const LOCK_MS = 1500;

function unary(name: string, path: string, body: Uint8Array): HeavyRequest {
  return { name, run: (client) => client.call(path, body) };
}

function range(name: string, request: RangeRequestInit): HeavyRequest {
  return unary(`Range, ${name}`, Paths.KV.Range, encodeRangeRequest({ ...all, ...request }));
}

function sorted(target: keyof typeof SortTarget, order: keyof typeof SortOrder): HeavyRequest {
  const request = { sortTarget: SortTarget[target], sortOrder: SortOrder[order], limit: 100 };
  return range(`sorted by ${target}, ${order.toLowerCase()}ing, limit 100`, request);
}

const firstByValue: RequestOpInit = {
  requestRange: { ...all, sortTarget: SortTarget.VALUE, sortOrder: SortOrder.DESCEND, limit: 1 },
};
const compareAllKeys: CompareInit = {
  ...all,
  target: CompareTarget.VALUE,
  result: CompareResult.GREATER,
  value: NOTHING,
};
const put: RequestOpInit = { requestPut: { key: text("stalls"), value: text("1") } };

/** Returns a nested transaction just below the limit on operations per request. */
function manyOps(): Uint8Array {
  const range: RequestOpInit = { requestRange: { key: text("a") } };
  let ops = Array<RequestOpInit>(8).fill(range);
  for (const width of [16, 22, 3]) {
    ops = Array<RequestOpInit>(width).fill({ requestTxn: { success: ops } });
  }
  return encodeTxnRequest({ success: [put, ...ops] });
}

/** The requests that take longest to apply. The cluster benchmark sends only these. */
export const slowestToApply = (): readonly HeavyRequest[] => [COMPARES, DELETE];

/** Returns lists of requests in execution order. Each list needs a fresh copy of the store. */
export function requestLists(keys: number): readonly (readonly HeavyRequest[])[] {
  return [[...reads(keys), DELETE, compact(keys)], [REVOKE]];
}

const reads = (keys: number): readonly HeavyRequest[] => [
  range("all keys", {}),
  range("keys only", { keysOnly: true }),
  // The store was filled at 100 keys per revision, so this revision has half of the keys.
  range("count at an old revision", { countOnly: true, revision: keys / 200 }),
  range("max_mod_revision filter", { maxModRevision: 5 }),
  range("all keys sorted by value", { sortTarget: SortTarget.VALUE }),
  sorted("KEY", "DESCEND"),
  sorted("VERSION", "ASCEND"),
  sorted("CREATE", "DESCEND"),
  sorted("MOD", "ASCEND"),
  sorted("VALUE", "DESCEND"),
  unary("RangeStream", Paths.KV.RangeStream, encodeRangeRequest(all)),
  unary(
    "Txn, two ranges sorted by value",
    Paths.KV.Txn,
    encodeTxnRequest({ success: Array<RequestOpInit>(2).fill(firstByValue) }),
  ),
  COMPARES,
  unary("Txn, 9,500 nested operations", Paths.KV.Txn, manyOps()),
  unary(
    "Put of 1.5 MB",
    Paths.KV.Put,
    encodePutRequest({ key: text("large"), value: new Uint8Array(1.5e6) }),
  ),
  {
    name: "Watch from revision 1 with prev_kv",
    run: (client) => {
      const createRequest = { ...all, startRevision: 1, prevKv: true };
      // Reads the stream until it has delivered 100 bytes per key.
      return client.listen(Paths.Watch.Watch, encodeWatchRequest({ createRequest }), keys * 100);
    },
  },
  {
    name: "Put of a key with 100,000 watchers",
    run: (client) => {
      const request = encodeWatchRequest({ createRequest: { key: text("stalls") } });
      const change = encodeTxnRequest({ success: [put] });
      // Creates the watchers, sends the put, and waits until each watcher has received its event.
      return client.watchers(request, WATCHERS, () => client.call(Paths.KV.Txn, change));
    },
  },
  unary(
    "LeaseTimeToLive with all keys",
    Paths.Lease.LeaseTimeToLive,
    encodeLeaseTimeToLiveRequest({ id: LEASE, keys: true }),
  ),
  unary("LeaseLeases", Paths.Lease.LeaseLeases, NOTHING),
  unary("HashKV", Paths.Maintenance.HashKV, encodeHashKVRequest({ revision: 0 })),
  unary("Hash", Paths.Maintenance.Hash, NOTHING),
  unary("Status", Paths.Maintenance.Status, NOTHING),
  unary("Snapshot", Paths.Maintenance.Snapshot, NOTHING),
  unary("Defragment", Paths.Maintenance.Defragment, NOTHING),
  unary("MemberList", Paths.Cluster.MemberList, NOTHING),
  {
    name: "Lock with every key as a waiter",
    run: (client) => {
      // Every key under PREFIX counts as an earlier waiter for this lock.
      const request = encodeLockRequest({ name: text("/registry/fill") });
      return client.callWithTimeout(Paths.Lock.Lock, request, LOCK_MS);
    },
  },
  {
    ...unary("Admin.Usage", Paths.Admin.Usage, encodeUsageRequest({ depth: 5 })),
    isQuorateOnly: true,
  },
  { name: "GET /metrics", isHttp: true, run: (client) => client.get("/metrics") },
  {
    name: "Range, all keys as JSON",
    isHttp: true,
    run: (client) =>
      client.post("/v3/kv/range", {
        key: text(PREFIX).toString("base64"),
        range_end: all.rangeEnd.toString("base64"),
      }),
  },
];

const COMPARES: HeavyRequest = unary(
  "Txn, range compares, a put and a sorted range",
  Paths.KV.Txn,
  encodeTxnRequest({ compare: [compareAllKeys, compareAllKeys], success: [put, firstByValue] }),
);

const DELETE: HeavyRequest = unary(
  "DeleteRange of all keys with prev_kv",
  Paths.KV.DeleteRange,
  encodeDeleteRangeRequest({ ...all, prevKv: true }),
);

const REVOKE: HeavyRequest = unary(
  "LeaseRevoke with all keys",
  Paths.Lease.LeaseRevoke,
  encodeLeaseRevokeRequest({ id: LEASE }),
);

/** Compacts almost the entire history of a store that was filled at 100 keys per transaction. */
function compact(keys: number): HeavyRequest {
  const body = encodeCompactionRequest({ revision: keys / 100, physical: true });
  return unary("Compact, all revisions", Paths.KV.Compact, body);
}
