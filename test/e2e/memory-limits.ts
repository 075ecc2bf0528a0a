// Runs requests that touch all data on a member with the smallest memory limit, and with as much
// data as the sizing guide allows for it. The member must never exit by itself.
//
//   npm run test:e2e -- memory-limits [PATTERN]      needs root
//
// PATTERN selects cases by their names, such as "1000 B keys, revocation, killed".

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { cpSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { humanSize } from "../../src/base/human-size.ts";
import { bytes } from "../../src/client/rpc/bytes.ts";
import type { Client } from "../../src/client/rpc/client.ts";
import { sizeField } from "../../src/io/host-limits.ts";
import { SortOrder, SortTarget } from "../../src/wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../src/wire/generated/services.ts";
import { call, open, whileStalled } from "../support/counted-calls.ts";
import { OUR_ETCD } from "../support/member-process.ts";
import { type ClusterMember, ProcessCluster } from "../support/process-cluster.ts";

const MEMORY_BYTES = 256 << 20;
/** From docs/guides/sizing.md, which asks for twice the baseline. */
const KEY_BUDGET_BYTES = MEMORY_BYTES / 2 - 60e6;
const KEY_OVERHEAD_BYTES = 75;
const LEASE_OVERHEAD_BYTES = 130;
const LARGE_VALUE_COUNT = 300;
const PUTS_PER_TXN = 128;
const LEASE = { id: 7n, ttl: 20 };
const ALL = { key: bytes("/"), rangeEnd: bytes("0") };
const SLOW = { timeoutMs: 120_000 };
/** Every removal takes longer than this to be applied and committed. */
const KILL_AFTER_MS = 100;
const MAX_WATCHERS = 2_000_000;

interface Shape {
  readonly keyBytes: number;
  readonly valueBytes: number;
}

const SHAPES: Readonly<Record<string, Shape>> = {
  "20 B keys": { keyBytes: 20, valueBytes: 1 },
  "200 B keys": { keyBytes: 200, valueBytes: 1 },
  "1000 B keys": { keyBytes: 1000, valueBytes: 1 },
  "1 MB values": { keyBytes: 20, valueBytes: 1e6 },
};

interface Case {
  readonly name: string;
  readonly hasLease: boolean;
  run(member: ClusterMember, keyCount: number): Promise<void>;
}

/** Each resolves at about the time at which its entry is applied, or later. */
const REMOVALS: Readonly<Record<string, (client: Client) => Promise<unknown>>> = {
  delete: ({ kv }) => kv.deleteRange(ALL, SLOW),
  transaction: ({ kv }) => kv.txn({ success: [{ requestDeleteRange: ALL }] }, SLOW),
  revocation: ({ lease }) => lease.leaseRevoke({ id: LEASE.id }, SLOW),
  async expiry({ lease }) {
    while ((await lease.leaseTimeToLive({ id: LEASE.id }, SLOW)).ttl > 0) await sleep(50);
  },
};

function removalCase(name: string, isKilled: boolean): Case {
  const remove = REMOVALS[name]!;
  const run = async (member: ClusterMember, keyCount: number): Promise<void> => {
    const client = member.connect();
    try {
      const { header } = await client.kv.range({ key: ALL.key });
      const startRevision = header!.revision + 1;
      const watcher = client.watcher({ ...ALL, prevKv: true, startRevision });
      const received = watcher.next();
      if (isKilled) {
        const removal = remove(client).catch(() => {});
        // A lease reports 0 during its last second.
        if (name === "expiry") await removal.then(() => sleep(1000));
        await sleep(KILL_AFTER_MS);
        await member.stop("SIGKILL");
        member.start();
        await member.untilHealthy();
        // The request may not have reached the log.
        if ((await client.kv.range({ ...ALL, countOnly: true }, SLOW)).count > 0)
          await remove(client);
      } else await remove(client);
      const { events, compactRevision } = (await received)!;
      const previousCount = events.filter(({ prevKv }) => prevKv !== undefined).length;
      // The deleted keys can exceed the memory for history, which is then compacted within seconds.
      if (compactRevision > 0) console.log("the watcher was canceled by a compaction");
      else assert.equal(previousCount, keyCount);
      const { header: last } = await client.kv.put({ key: bytes("after") }, SLOW);
      await client.kv.compact({ revision: last!.revision, physical: true }, SLOW);
    } finally {
      client.close();
    }
  };
  const hasLease = name === "revocation" || name === "expiry";
  return { name: isKilled ? `${name}, killed` : name, hasLease, run };
}

const CASES: readonly Case[] = [
  ...Object.keys(REMOVALS).flatMap((name) => [removalCase(name, false), removalCase(name, true)]),
  {
    name: "delete with prev_kv",
    hasLease: false,
    async run({ client }, keyCount) {
      const { prevKvs } = await client.kv.deleteRange({ ...ALL, prevKv: true }, SLOW);
      assert.equal(prevKvs.length, keyCount);
    },
  },
  {
    name: "transaction that reads and keeps values",
    hasLease: false,
    async run({ client }, keyCount) {
      const limit = PUTS_PER_TXN - 1;
      const { kvs } = await client.kv.range({ ...ALL, keysOnly: true, limit }, SLOW);
      const puts = kvs.map(({ key }) => ({ requestPut: { key, ignoreValue: true, prevKv: true } }));
      const { responses } = await client.kv.txn(
        { success: [...puts, { requestRange: ALL }] },
        SLOW,
      );
      assert.equal(responses.at(-1)!.responseRange!.kvs.length, keyCount);
    },
  },
  {
    name: "watchers until one is refused",
    hasLease: false,
    async run({ client }) {
      const stream = await client.watch.watch();
      let reason = "";
      for (let count = 0; reason === ""; count += 1000) {
        assert.ok(count < MAX_WATCHERS, "no watcher was refused");
        for (let n = count; n < count + 1000; n++)
          stream.send({ createRequest: { key: bytes(`watched/${n}`) } });
        for (let n = 0; n < 1000; n++) reason ||= (await stream.next())!.cancelReason;
      }
      assert.match(reason, /not enough memory for new watchers/);
      await client.kv.put({ key: bytes("watched/0") }, SLOW);
    },
  },
  {
    name: "concurrent listings of a lease's keys",
    hasLease: true,
    async run(member, keyCount) {
      const keepAlives = await member.client.lease.leaseKeepAlive();
      const renewal = setInterval(() => keepAlives.send({ id: LEASE.id }), 1000);
      const list = () => call(member, Paths.Lease.LeaseTimeToLive, { id: LEASE.id, keys: true });
      try {
        // Together, the listings of a full member can exceed the memory for clients.
        for (const result of await Promise.allSettled(Array.from({ length: 4 }, list))) {
          if (result.status === "fulfilled") assert.ok(result.value > 20 * keyCount);
          else assert.match(`${result.reason}`, /ENHANCE_YOUR_CALM/);
        }
        assert.ok((await list()) > 20 * keyCount);
      } finally {
        clearInterval(renewal);
      }
    },
  },
  {
    name: "250 concurrent gets of 1.4 MB",
    hasLease: false,
    async run(member) {
      const { kv } = member.client;
      const key = bytes("large");
      const value = randomBytes(1_400_000);
      await kv.put({ key, value }, SLOW);
      const gets = (get: () => Promise<void>) => Promise.all(Array.from({ length: 250 }, get));
      await gets(async () =>
        assert.ok(value.equals((await kv.range({ key }, SLOW)).kvs[0]!.value)),
      );
      // The same with a connection for each get, over gRPC and through the JSON gateway.
      await gets(async () =>
        assert.ok((await call(member, Paths.KV.Range, { key })) > value.length),
      );
      const body = JSON.stringify({ key: btoa("large") });
      await gets(async () => {
        const response = await fetch(`http://${member.endpoint}/v3/kv/range`, {
          method: "POST",
          body,
        });
        assert.ok((await response.arrayBuffer()).byteLength > value.length);
      });
    },
  },
  {
    name: "concurrent clients that stop reading",
    hasLease: false,
    async run(member) {
      const byValue = { ...ALL, sortTarget: SortTarget.VALUE, sortOrder: SortOrder.DESCEND };
      await whileStalled(100, () => open(member, Paths.KV.Range, { ...byValue, limit: 1 }));
      await whileStalled(100, () => open(member, Paths.Admin.Usage, {}));
      await whileStalled(200, () => open(member, Paths.Maintenance.Snapshot, {}));
      const createRequest = { ...ALL, startRevision: 1, prevKv: true };
      await whileStalled(300, () => open(member, Paths.Watch.Watch, { createRequest }));
      await call(member, Paths.KV.Range, { key: ALL.key });
    },
  },
];

/** Writes random keys, which share no prefix in the index. Returns their number. */
async function load({ client }: ClusterMember, shape: Shape, hasLease: boolean): Promise<number> {
  const { keyBytes, valueBytes } = shape;
  const perKeyBytes = KEY_OVERHEAD_BYTES + keyBytes + (hasLease ? LEASE_OVERHEAD_BYTES : 0);
  const isLarge = valueBytes > 1000;
  const count = isLarge ? LARGE_VALUE_COUNT : Math.floor(KEY_BUDGET_BYTES / perKeyBytes);
  const value = randomBytes(valueBytes);
  const lease = hasLease ? (await client.lease.leaseGrant(LEASE)).id : 0n;
  const keepAlives = await client.lease.leaseKeepAlive();
  const renewal = setInterval(() => keepAlives.send({ id: lease }), 1000);
  try {
    for (let done = 0; done < count; ) {
      const length = Math.min(isLarge ? 1 : PUTS_PER_TXN, count - done);
      const success = Array.from({ length }, () => {
        const key = Buffer.concat([ALL.key, randomBytes(keyBytes - 1)]);
        return { requestPut: { key, value, lease } };
      });
      await client.kv.txn({ success }, SLOW);
      done += length;
    }
  } finally {
    clearInterval(renewal);
  }
  return count;
}

/** Rejects if the member exits while `work` runs, unless the test has stopped it. */
async function whileAlive(member: ClusterMember, work: Promise<void>): Promise<string> {
  let peakBytes = 0;
  const done = work.then(() => true);
  while (!(await Promise.race([done, sleep(20, false)]))) {
    if (member.isStopped) continue;
    assert.ok(member.isRunning, `the member has exited: ${member.exitStatus}`);
    const status = readFileSync(`/proc/${member.pid}/status`, "utf8");
    peakBytes = Math.max(peakBytes, sizeField(status, "RssAnon"));
  }
  return `peak ${humanSize(peakBytes)}`;
}

async function runCases(shapeName: string, cases: readonly Case[]): Promise<void> {
  const directory = mkdtempSync(join(tmpdir(), "quorate-memory-limits-"));
  const limits = { memoryBytes: MEMORY_BYTES };
  const cluster = await ProcessCluster.start(directory, [OUR_ETCD], { limits });
  try {
    const member = cluster.members[0]!;
    const { dataDir } = member.config;
    const keyCount = await load(member, SHAPES[shapeName]!, cases[0]!.hasLease);
    await member.stop("SIGTERM");
    cpSync(dataDir, `${dataDir}.loaded`, { recursive: true });
    for (const { name, run } of cases) {
      rmSync(dataDir, { recursive: true });
      cpSync(`${dataDir}.loaded`, dataDir, { recursive: true });
      member.start();
      await member.untilHealthy();
      const peak = await whileAlive(member, run(member, keyCount));
      console.log(`${shapeName}, ${name}: ${keyCount} keys, ${peak}`);
      await member.stop();
    }
  } finally {
    await cluster.close();
  }
  rmSync(directory, { recursive: true });
}

const pattern = new RegExp(process.argv[3] ?? "");
const selections = Object.keys(SHAPES)
  .flatMap((shape) => [false, true].map((hasLease) => ({ shape, hasLease })))
  .map(({ shape, hasLease }) => ({
    shape,
    cases: CASES.filter((c) => c.hasLease === hasLease && pattern.test(`${shape}, ${c.name}`)),
  }))
  .filter(({ cases }) => cases.length > 0);
assert.ok(selections.length > 0, `no case matches ${pattern}`);
for (const { shape, cases } of selections) await runCases(shape, cases);
