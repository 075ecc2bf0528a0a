// The features that read a store with many keys, through every interface.

import assert from "node:assert/strict";
import { rmSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { keyAfter } from "../../../src/client/rpc/key-range.ts";
import { encodeUsageRequest } from "../../../src/wire/generated/messages/quorate.ts";
import {
  encodeRangeRequest,
  type RangeRequestInit,
  SortOrder,
  SortTarget,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import { CompareResult, CompareTarget } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import type { Context, Dataset, Feature, ServerFeature, ToolFeature } from "./feature.ts";
import {
  ALL,
  compactAll,
  currentRevision,
  each,
  http,
  keyFor,
  openHttp,
  PREFIX,
  putKeys,
  under,
  untilOccurrences,
  watchEvents,
} from "./requests.ts";

const COPY = "/copy/";
const NOTHING = new Uint8Array(0);

function range(name: string, request: RangeRequestInit): ServerFeature {
  const body = encodeRangeRequest({ ...ALL, ...request });
  return { via: "gRPC", name, run: ({ raw }) => raw.call(Paths.KV.Range, body) };
}

function call(name: string, path: string, body: Uint8Array = NOTHING): ServerFeature {
  return { via: "gRPC", name, run: ({ raw }) => raw.call(path, body) };
}

/** These also run through both proxies. */
const READS: readonly ServerFeature[] = [
  { ...range("List N keys", {}), roundsFactor: 2 },
  {
    via: "gRPC",
    name: "Get N/10 of N keys, one by one",
    run: ({ client }, { size }) => each(size / 10, (n) => client.kv.range({ key: keyFor(n * 7) })),
  },
  {
    via: "gRPC",
    name: "Watch N past events",
    run: ({ client }, { size, firstRevision }) =>
      watchEvents(client, [{ ...ALL, startRevision: firstRevision }], size),
  },
];

const GRPC: readonly ServerFeature[] = [
  range("List N keys without values", { keysOnly: true }),
  range("Count N keys", { countOnly: true }),
  range("Last of N keys", { sortOrder: SortOrder.DESCEND, limit: 1 }),
  range("Sort N keys by value", { sortTarget: SortTarget.VALUE }),
  range("Newest 100 of N keys", {
    sortTarget: SortTarget.MOD,
    sortOrder: SortOrder.DESCEND,
    limit: 100,
  }),
  range("Filter N keys by revision", { maxModRevision: 1 }),
  call("RangeStream of N keys", Paths.KV.RangeStream, encodeRangeRequest(ALL)),
  {
    via: "gRPC",
    name: "List N keys in pages of 500",
    run: async ({ client }) => {
      for (let [key, revision, more] = [ALL.key, 0, true]; more; ) {
        const page = await client.kv.range({ ...ALL, key, revision, limit: 500 });
        [key, more] = [keyAfter(page.kvs.at(-1)!.key), page.more];
        revision ||= page.header!.revision;
      }
    },
  },
  {
    via: "gRPC",
    name: "Compare N values in a transaction",
    run: async ({ client }) => {
      const isNotEmpty = { target: CompareTarget.VALUE, result: CompareResult.GREATER };
      const compare = [{ ...ALL, ...isNotEmpty, value: NOTHING }];
      assert.ok((await client.kv.txn({ compare })).succeeded);
    },
  },
  { ...call("HashKV of N keys", Paths.Maintenance.HashKV), roundsFactor: 2 },
  { ...call("Hash of N keys", Paths.Maintenance.Hash), roundsFactor: 2 },
  call("Snapshot of N keys", Paths.Maintenance.Snapshot),
  {
    via: "gRPC",
    name: "500 times Status and MemberList, N keys",
    run: ({ client }) =>
      each(500, () => Promise.all([client.maintenance.status(), client.cluster.memberList()])),
  },
  {
    ...call("Usage by prefix of N keys", Paths.Admin.Usage, encodeUsageRequest({ depth: 5 })),
    isQuorateOnly: true,
  },
];

const JSON_RANGE = { key: ALL.key, range_end: ALL.rangeEnd };

const GATEWAY: readonly ServerFeature[] = [
  { via: "JSON gateway", name: "List N keys", run: (to) => http(to, "/v3/kv/range", JSON_RANGE) },
  {
    via: "JSON gateway",
    name: "Get N/20 of N keys, one by one",
    run: (to, { size }) => each(size / 20, (n) => http(to, "/v3/kv/range", { key: keyFor(n * 7) })),
  },
  {
    via: "JSON gateway",
    name: "Watch N past events",
    run: async (to, { size, firstRevision }) => {
      const body = { create_request: { ...JSON_RANGE, start_revision: firstRevision } };
      await untilOccurrences(await openHttp(to, "/v3/watch", body), '"kv"', size);
    },
  },
  {
    via: "JSON gateway",
    name: "20 times /metrics, N keys",
    run: (to) => each(20, () => http(to, "/metrics"), 1),
  },
];

function etcdctl(name: string, ...args: string[]): ToolFeature {
  return { via: "etcdctl", name, command: ({ side }) => side.etcdctl(...args) };
}

async function removeCopy({ side: { member } }: Context): Promise<void> {
  await member.client.kv.deleteRange(under(COPY));
}

const ETCDCTL: readonly ToolFeature[] = [
  etcdctl("get of N keys", "get", "--prefix", PREFIX),
  ...["--keys-only", "-w json", "-w protobuf", "-w fields"].map((flag) =>
    etcdctl(`get ${flag} of N keys`, "get", "--prefix", PREFIX, ...flag.split(" ")),
  ),
  {
    via: "etcdctl",
    name: "watch of N past events",
    command: ({ side, size, firstRevision }) =>
      side.etcdctlUntil(["watch", "--prefix", PREFIX, `--rev=${firstRevision}`], (output) =>
        untilOccurrences(output, "PUT\n", size),
      ),
  },
  {
    via: "etcdctl",
    name: "snapshot save of N keys",
    command: ({ side }) => side.etcdctl("snapshot", "save", side.path("saved.db")),
  },
  {
    via: "etcdctl",
    name: "export of N keys (etcd: get -w json)",
    command: ({ side }) =>
      side.kind === "quorate"
        ? side.etcdctl("export", PREFIX)
        : side.etcdctl("get", "--prefix", PREFIX, "-w", "json"),
  },
  { ...etcdctl("du of N keys", "du", PREFIX), isQuorateOnly: true },
  { ...etcdctl("ls of N/50 keys", "ls", `${PREFIX}7/`), isQuorateOnly: true },
  { ...etcdctl("status, N keys", "status"), isQuorateOnly: true },
];

async function restore({ side }: Context): ReturnType<ToolFeature["command"]> {
  rmSync(side.path("restored"), { recursive: true, force: true });
  const dataDir = `--data-dir=${side.path("restored")}`;
  return side.etcdutl("snapshot", "restore", side.path("snapshot.db"), dataDir);
}

function ofSnapshot(...args: string[]): ToolFeature {
  const name = `${args.join(" ")} of N keys`;
  return {
    via: "etcdutl",
    name,
    command: ({ side }) => side.etcdutl(...args, side.path("snapshot.db")),
  };
}

const ETCDUTL: readonly ToolFeature[] = [
  ofSnapshot("snapshot", "status"),
  { ...ofSnapshot("doctor"), isQuorateOnly: true },
  { via: "etcdutl", name: "snapshot restore of N keys", command: restore },
  {
    via: "etcdutl",
    name: "hashkv of N keys",
    // etcd writes to the file, so it gets a copy.
    prepare: restore,
    command: ({ side }) => side.etcdutl("hashkv", side.path("restored/member/snap/db")),
  },
  {
    via: "etcdutl",
    name: "defrag of N keys",
    prepare: restore,
    command: ({ side }) => side.etcdutl("defrag", `--data-dir=${side.path("restored")}`),
  },
];

const LIBRARY: readonly ToolFeature[] = [
  {
    via: "client library",
    name: "List N keys",
    command: ({ side, size }) => side.application("list", PREFIX, size),
  },
  {
    via: "client library",
    name: "Watch N past events",
    command: ({ side, size, firstRevision }) =>
      side.application("watch", PREFIX, size, firstRevision),
  },
  {
    via: "client library",
    name: "N/10 gets",
    command: ({ side, size }) =>
      side.application("get", Buffer.from(keyFor(0)).toString(), size / 10),
  },
];

/** Copies one of the 50 directories. It writes key by key, so more would take too long. */
function mirror({ side, size }: Context): ReturnType<ToolFeature["command"]> {
  const { address, client } = side.member;
  const args = ["make-mirror", `--prefix=${PREFIX}7/`, `--dest-prefix=${COPY}`, address];
  return side.etcdctlUntil(args, async () => {
    const request = { ...under(COPY), countOnly: true };
    while ((await client.kv.range(request)).count < size / 50) await sleep(10);
  });
}

/** These come last, because they add to the history that the other features read. */
const COPIES: readonly Feature[] = [
  { via: "etcdctl", name: "make-mirror of N/50 keys", prepare: removeCopy, command: mirror },
  {
    via: "etcdctl",
    name: "import of N keys",
    isQuorateOnly: true,
    prepare: async (context) => {
      await removeCopy(context);
      await compactAll(context.side.member.client);
      rmSync(context.side.path("keys.jsonl"), { force: true });
      await context.side.etcdctl("export", PREFIX, context.side.path("keys.jsonl"));
    },
    command: ({ side }) => side.etcdctl("import", side.path("keys.jsonl"), `--dest-prefix=${COPY}`),
  },
  {
    via: "etcdctl",
    name: "revert of N deleted keys",
    isQuorateOnly: true,
    prepare: ({ side }) => side.member.client.kv.deleteRange(ALL),
    command: async ({ side }) => {
      const revision = (await currentRevision(side.member.client)) - 1;
      return side.etcdctl("revert", PREFIX, `--to-revision=${revision}`, "--yes");
    },
  },
];

export const STORED_KEYS: Dataset = {
  name: "keys",
  size: 10_000,
  fill: async ({ side, size }) => {
    await putKeys(side.member.client, size);
    await side.etcdctl("snapshot", "save", side.path("snapshot.db"));
    return undefined;
  },
  features: [
    ...READS,
    ...GRPC,
    ...GATEWAY,
    ...READS.map((feature): ServerFeature => ({ ...feature, via: "grpc-proxy" })),
    ...READS.map((feature): ServerFeature => ({ ...feature, via: "gateway" })),
    ...ETCDCTL,
    ...ETCDUTL,
    ...LIBRARY,
    ...COPIES,
  ],
};
