// The features that write keys, or that read or remove their history.

import assert from "node:assert/strict";
import { bytes, text } from "../../../src/client/rpc/bytes.ts";
import { encodeDeleteRangeRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  CompareResult,
  CompareTarget,
  encodeTxnRequest,
  type RequestOpInit,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import {
  type Context,
  type Dataset,
  type ServerFeature,
  type ToolFeature,
  WRITE,
} from "./feature.ts";
import {
  ALL,
  compactAll,
  currentRevision,
  each,
  http,
  keyFor,
  PREFIX,
  putKeys,
  valueFor,
  watchEvents,
} from "./requests.ts";

const PUTS: ServerFeature = {
  ...WRITE,
  name: "N puts",
  run: ({ client }, { size }) =>
    each(size, (n) => client.kv.put({ key: keyFor(n), value: valueFor(n) })),
};

/** Returns a transaction with about `count` operations, nested because each list allows 128. */
function nestedTxn(count: number): Uint8Array {
  const reads = Array.from({ length: 10 }, (_, n) => ({ requestRange: { key: bytes(`${n}`) } }));
  const nested = (ops: RequestOpInit[], width: number): RequestOpInit[] =>
    Array<RequestOpInit>(width).fill({ requestTxn: { success: ops } });
  const put = { requestPut: { key: keyFor(0), value: valueFor(0) } };
  return encodeTxnRequest({ success: [put, ...nested(nested(reads, 16), count / 200)] });
}

function application(name: string, operation: string, divisor: number): ToolFeature {
  const command = ({ side, size }: Context) => side.application(operation, "/app/", size / divisor);
  return { via: "client library", name, command };
}

export const WRITES: Dataset = {
  name: "writes",
  size: 600,
  features: [
    PUTS,
    { ...PUTS, via: "grpc-proxy" },
    { ...PUTS, via: "gateway" },
    {
      ...WRITE,
      name: "N compare-and-swap transactions",
      run: ({ client }, { size }) =>
        each(size, (n) => {
          const key = keyFor(n);
          const isOld = { target: CompareTarget.MOD, result: CompareResult.LESS };
          const compare = [{ key, ...isOld, modRevision: 2 ** 40 }];
          const success = [{ requestPut: { key, value: valueFor(n) } }];
          return client.kv.txn({ compare, success, failure: [{ requestRange: { key } }] });
        }),
    },
    {
      ...WRITE,
      name: "10 transactions of N nested operations",
      run: ({ raw }, { size }) => {
        const body = nestedTxn(size);
        return each(10, () => raw.call(Paths.KV.Txn, body), 1);
      },
    },
    {
      ...WRITE,
      via: "JSON gateway",
      name: "N/2 puts",
      run: (to, { size }) =>
        each(size / 2, (n) => http(to, "/v3/kv/put", { key: keyFor(n), value: valueFor(n) })),
    },
    application("N puts", "put", 1),
    application("N/2 transactions", "transaction", 2),
    application("N/2 locks", "lock", 2),
  ],
};

async function refill({ side: { member }, size }: Context): Promise<void> {
  await compactAll(member.client);
  await putKeys(member.client, size);
}

export const DELETIONS: Dataset = {
  name: "deletions",
  size: 3000,
  features: [
    {
      ...WRITE,
      name: "Create N keys in transactions of 100",
      prepare: async ({ side: { member } }) => {
        await member.client.kv.deleteRange(ALL);
        await compactAll(member.client);
      },
      run: ({ client }, { size }) => putKeys(client, size),
    },
    {
      ...WRITE,
      name: "Delete N keys with prev_kv, and compact",
      prepare: refill,
      run: async ({ client, raw }) => {
        await raw.call(Paths.KV.DeleteRange, encodeDeleteRangeRequest({ ...ALL, prevKv: true }));
        await compactAll(client);
      },
    },
    {
      ...WRITE,
      name: "Revoke a lease with N keys",
      prepare: async ({ side: { member }, size }) => {
        await compactAll(member.client);
        await member.client.lease.leaseGrant({ id: 1n, ttl: 600 });
        await putKeys(member.client, size, { lease: 1n });
      },
      run: ({ client }) => client.lease.leaseRevoke({ id: 1n }),
    },
    {
      ...WRITE,
      name: "Defragment after half of N keys were deleted",
      prepare: async (context) => {
        const { client } = context.side.member;
        await refill(context);
        await client.kv.deleteRange({ key: ALL.key, rangeEnd: bytes(`${PREFIX}32`) });
        await compactAll(client);
      },
      run: ({ client }) => client.maintenance.defragment(),
    },
    {
      via: "etcdctl",
      name: "del --prev-kv of N keys",
      prepare: refill,
      command: ({ side }) => side.etcdctl("del", "--prefix", "--prev-kv", PREFIX),
    },
  ],
};

export const QUEUE: Dataset = {
  name: "queue",
  size: 10_000,
  fill: async ({ side: { member }, size }) => {
    await putKeys(member.client, size);
    await member.client.kv.deleteRange(ALL);
    await putKeys(member.client, 10, { prefix: `${PREFIX}z` });
    return undefined;
  },
  features: [
    {
      via: "gRPC",
      name: "20 times the first key after N deleted ones",
      run: ({ client }) =>
        each(20, async () => assert.equal((await client.kv.range({ ...ALL, limit: 1 })).count, 10)),
    },
  ],
};

const HOT_KEY = keyFor(0);

function putVersions({ side: { member }, size }: Context): Promise<void> {
  return each(size, (n) => member.client.kv.put({ key: HOT_KEY, value: valueFor(n) }), 200);
}

export const VERSIONS: Dataset = {
  name: "versions",
  size: 2000,
  fill: (context) => putVersions(context).then(() => undefined),
  features: [
    {
      via: "gRPC",
      name: "Get N/4 of a key's N versions",
      run: ({ client }, { size, firstRevision }) =>
        each(size / 4, (n) => client.kv.range({ key: HOT_KEY, revision: firstRevision + 4 * n })),
    },
    {
      via: "gRPC",
      name: "Watch a key's N versions with prev_kv",
      run: ({ client }, { size, firstRevision }) =>
        watchEvents(client, [{ key: HOT_KEY, startRevision: firstRevision, prevKv: true }], size),
    },
    { via: "gRPC", name: "HashKV of N versions", run: ({ client }) => client.maintenance.hashKV() },
    {
      via: "etcdctl",
      name: "history of N versions",
      isQuorateOnly: true,
      command: ({ side }) => side.etcdctl("history", text(HOT_KEY)),
    },
    {
      ...WRITE,
      name: "Remove N versions in 20 compactions",
      prepare: async (context) => {
        await compactAll(context.side.member.client);
        await putVersions(context);
      },
      run: async ({ client }, { size }) => {
        const last = await currentRevision(client);
        for (let remaining = 19; remaining >= 0; remaining--) {
          await client.kv.compact({ revision: last - (remaining * size) / 20, physical: true });
        }
      },
    },
  ],
};
