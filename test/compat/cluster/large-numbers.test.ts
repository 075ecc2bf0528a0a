// Two Quorate members and one etcd member cross 2^31 or 2^32 in every counter that only grows: the
// revision, the Raft index and term, a key's version, the auth revision, the bbolt transaction ID
// and the WAL sequence number. JavaScript's bitwise operators and typed arrays truncate there.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { mkdirSync, mkdtempSync, readdirSync } from "node:fs";
import { dirname, join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { pushAll } from "../../../src/base/lists.ts";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import type { Event, KeyValue } from "../../../src/wire/generated/messages/kv.ts";
import { SortOrder, SortTarget } from "../../../src/wire/generated/messages/rpc-kv.ts";
import { CompareResult, CompareTarget } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { listBackups } from "../../support/backup-directory.ts";
import { OUR_ETCD } from "../../support/member-process.ts";
import { type ClusterMember, ProcessCluster } from "../../support/process-cluster.ts";
import { programPath } from "../../support/programs.ts";
import { variants } from "../../support/scale.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";
import { atIntervals, eventually, until, within } from "../../support/until.ts";
import { StockEtcd, stockPrograms } from "../stock-etcd.ts";
import { ageDataDir } from "./aged-data-dir.ts";
import { SHORT_LOG } from "./mixed-cluster.ts";

const root = temporaryDirectory("large-numbers");
const stock = stockPrograms("3.7");
const TOKEN = "large-numbers";
/** Every write updates this key, whose version starts just below the boundary. */
const COUNTER = bytes("counter");
const ITEMS = { key: bytes("/items/"), rangeEnd: bytes("/items0") };
/** The revision, the Raft index and the key's version start this far below the boundary. */
const LEAD = 200;

async function run(program: string, ...args: string[]): Promise<string> {
  return (await promisify(execFile)(program, args, { timeout: 120_000 })).stdout;
}

class AgedCluster {
  readonly cluster: ProcessCluster;
  readonly boundary: number;
  readonly directory: string;
  readonly backupDir: string;
  /** `first` and `second` run Quorate. */
  readonly first: ClusterMember;
  readonly second: ClusterMember;
  readonly etcd: ClusterMember;

  constructor(cluster: ProcessCluster, boundary: number) {
    this.cluster = cluster;
    this.boundary = boundary;
    this.first = cluster.members[0]!;
    this.second = cluster.members[1]!;
    this.etcd = cluster.members[2]!;
    this.directory = dirname(this.first.config.dataDir);
    this.backupDir = join(this.directory, "backups");
  }

  async createDataDirs(): Promise<void> {
    const { boundary, cluster } = this;
    mkdirSync(this.backupDir);
    const seedPath = join(this.directory, "seed.db");
    const seed = await StockEtcd.create(stock, this.directory);
    await seed.start();
    const value = "room for a longer version";
    seed.ctl(undefined, "put", "counter", value);
    seed.ctl(undefined, "snapshot", "save", seedPath);
    await seed.stop();
    const revisions = { createRevision: 2, modRevision: 2, version: 1 };
    const record: KeyValue = { key: COUNTER, value: bytes(value), lease: 0n, ...revisions };
    const counters = {
      index: boundary - LEAD,
      keyVersion: boundary - LEAD,
      term: boundary - 2,
      authRevision: boundary - 2,
      walSequence: boundary - 1,
      transactionIdOffset: boundary - 30,
    };
    const peers = cluster.members.map(({ config }) => `${config.name}=${config.peerUrl}`);
    for (const { config } of cluster.members) {
      await run(
        stock.etcdutl,
        ...["snapshot", "restore", seedPath, `--data-dir=${config.dataDir}`],
        ...[`--name=${config.name}`, `--initial-advertise-peer-urls=${config.peerUrl}`],
        ...[`--initial-cluster=${peers}`, `--initial-cluster-token=${TOKEN}`],
        ...[`--bump-revision=${boundary - LEAD - 2}`, "--mark-compacted"],
      );
      ageDataDir(config.dataDir, counters, record);
    }
  }

  start(member: ClusterMember): void {
    const flags = [`--backup-dir=${this.backupDir}`, "--backup-continuous", "--scrub-interval=2s"];
    member.start(member === this.etcd ? [] : flags);
  }

  etcdctl(...args: string[]): Promise<string> {
    const flags = [`--endpoints=${this.first.endpoint}`, "--command-timeout=60s"];
    return run(programPath("etcdctl"), ...flags, ...args);
  }

  /** Creates `count` revisions, each with a put, a delete and an update of `COUNTER`. */
  async write(count: number, valueBytes = 10): Promise<void> {
    const itemOf = (at: number): Uint8Array => bytes(`/items/${at % 53}`);
    for (let at = 0; at < count; at++) {
      const success = [
        { requestPut: { key: itemOf(at), value: bytes(`${at}`.padEnd(valueBytes)) } },
        { requestDeleteRange: { key: itemOf(at + 20) } },
        { requestPut: { key: COUNTER } },
      ];
      await this.first.client.kv.txn({ success });
    }
  }

  async valuesAt(revision: number): Promise<Uint8Array[][]> {
    const { kvs } = await this.first.client.kv.range({ ...ITEMS, revision });
    return kvs.map(({ key, value }) => [key, value]);
  }

  /** Asserts that all members return what etcd returns. */
  async assertSame(read: (client: Client) => Promise<unknown>): Promise<void> {
    const expected = await read(this.etcd.client);
    for (const { client } of [this.first, this.second])
      assert.deepEqual(await read(client), expected);
  }
}

async function crossBoundary(aged: AgedCluster): Promise<void> {
  const { cluster, boundary, first, second, etcd } = aged;
  const eventsOf = async (client: Client): Promise<Event[]> => {
    const events: Event[] = [];
    const watcher = client.watcher({ ...ITEMS, prevKv: true, startRevision: boundary - LEAD + 1 });
    for await (const response of watcher) {
      pushAll(events, response.events);
      if (events.at(-1)?.kv?.modRevision === boundary + LEAD) break;
    }
    return events;
  };
  const live = Promise.all([first, etcd].map(({ client }) => eventsOf(client)));
  await aged.write(2 * LEAD);
  const [ours, expected] = await within(live, "the live events");
  assert.deepEqual(ours, expected);
  assert.deepEqual(await within(eventsOf(second.client), "the past events"), expected);
  for (const member of [etcd, second, first]) await cluster.makeLeader(member);
  const { raftIndex, raftTerm } = await first.status();
  assert.ok(raftIndex > boundary && raftTerm > boundary, `index ${raftIndex}, term ${raftTerm}`);
  await cluster.assertEqual();
}

async function checkReads(aged: AgedCluster): Promise<void> {
  const { boundary, first } = aged;
  const revision = boundary + 10;
  const requests = [
    { revision: boundary - 1 },
    { revision: boundary },
    { revision, sortTarget: SortTarget.MOD, sortOrder: SortOrder.DESCEND },
    { revision, sortTarget: SortTarget.CREATE, sortOrder: SortOrder.ASCEND },
    { revision, minModRevision: boundary - 5, maxModRevision: boundary + 5 },
  ];
  for (const request of requests) {
    await aged.assertSame(async ({ kv }) => (await kv.range({ ...ITEMS, ...request })).kvs);
  }
  const compare = [
    {
      key: COUNTER,
      target: CompareTarget.MOD,
      result: CompareResult.GREATER,
      modRevision: boundary,
    },
    { key: COUNTER, target: CompareTarget.VERSION, version: boundary + LEAD },
  ];
  assert.ok((await first.client.kv.txn({ compare })).succeeded);
  const body = JSON.stringify({ key: btoa("counter"), revision: `${boundary}` });
  const response = await fetch(`http://${first.endpoint}/v3/kv/range`, { method: "POST", body });
  assert.match(await response.text(), new RegExp(`"mod_revision":"${boundary}"`));
  assert.match(await aged.etcdctl("lock", "mutex", "echo", "held"), /held/);
}

async function checkRevertAndCompaction(aged: AgedCluster): Promise<void> {
  const { cluster, boundary, first, backupDir } = aged;
  const [early, late] = [boundary - 9, boundary + 9];
  const [earlyValues, lateValues] = [await aged.valuesAt(early), await aged.valuesAt(late)];
  await aged.etcdctl("revert", "/items/", `--to-revision=${early}`, "--yes");
  assert.deepEqual(await aged.valuesAt(0), earlyValues);
  for (const revision of [boundary - 1, boundary, boundary + 30]) {
    await first.client.kv.compact({ revision, physical: true });
    await cluster.assertEqual();
  }
  // The continuous backup is a few seconds behind.
  const output = join(aged.directory, "restored.db");
  const restore = ["backup", "restore", backupDir, `--to-revision=${late}`, `--output=${output}`];
  await eventually(() => run(programPath("etcdutl"), ...restore));
  const status = await run(stock.etcdutl, "snapshot", "status", output, "--write-out=json");
  assert.equal(JSON.parse(status).revision, late);
  const fromBackups = [`--to-revision=${late}`, `--backup-dir=${backupDir}`, "--yes"];
  await aged.etcdctl("revert", "/items/", ...fromBackups);
  assert.deepEqual(await aged.valuesAt(0), lateValues);
}

async function checkRecovery(aged: AgedCluster): Promise<void> {
  const { cluster, boundary, first, second, etcd } = aged;
  const restart = async (member: ClusterMember): Promise<void> => {
    aged.start(member);
    await cluster.untilHealthy();
    await cluster.assertEqual();
    await cluster.makeLeader(first);
  };
  // Both need a snapshot, after which Quorate starts a new WAL segment.
  for (const member of [second, etcd]) {
    await member.stop();
    await aged.write(300, /* valueBytes */ 60_000);
    await restart(member);
  }
  const segments = readdirSync(join(second.config.dataDir, "member/wal"));
  assert.ok(
    segments.some((name) => Number.parseInt(name, 16) >= boundary),
    `${segments}`,
  );
  await first.stop("SIGTERM");
  const files = readdirSync(join(first.config.dataDir, "member"));
  assert.ok(
    files.some((name) => name.startsWith("quorate-index")),
    `no index checkpoint among ${files}`,
  );
  await restart(first);
  await aged.write(50);
  const { header } = await first.client.kv.range({ key: COUNTER });
  await first.client.kv.compact({ revision: header!.revision, physical: true });
  await first.client.maintenance.defragment();
  await first.stop();
  await restart(first);
  await aged.assertSame(async ({ kv }) => (await kv.range(ITEMS)).kvs);
}

async function checkToolsAndRollback(aged: AgedCluster): Promise<void> {
  const { cluster, first, second } = aged;
  for (const command of [["backup"], ["du"], ["top", "--count=1"]]) await aged.etcdctl(...command);
  await run(programPath("etcdutl"), "backup", "verify", aged.backupDir);
  await second.stop();
  await run(programPath("etcdutl"), "doctor", second.config.dataDir);
  second.start([], stock.etcd);
  await cluster.untilHealthy();
  await cluster.assertEqual();
  assert.doesNotMatch(first.log, /quarantin/);
}

async function checkAuth({ cluster, first, boundary }: AgedCluster): Promise<void> {
  await first.client.auth.userAdd({ name: "root", password: "secret" });
  await first.client.auth.roleAdd({ name: "root" });
  await first.client.auth.userGrantRole({ user: "root", role: "root" });
  await first.client.auth.authEnable({});
  for (const { endpoint } of cluster.members) {
    const client = new Client({ endpoints: [endpoint], username: "root", password: "secret" });
    try {
      await eventually(() => client.kv.put({ key: COUNTER }));
      assert.equal(Number((await client.auth.authStatus({})).authRevision), boundary + 1);
    } finally {
      client.close();
    }
  }
}

for (const bits of variants([32, 31], 1)) {
  test(`a mixed cluster works across 2^${bits}`, { timeout: 600_000 }, async () => {
    const programs = [OUR_ETCD, OUR_ETCD, stock.etcd];
    const options = { flags: SHORT_LOG, token: TOKEN, peerLinks: "direct" } as const;
    const cluster = await ProcessCluster.create(mkdtempSync(join(root, "c-")), programs, options);
    try {
      const aged = new AgedCluster(cluster, 2 ** bits);
      await aged.createDataDirs();
      for (const member of cluster.members) aged.start(member);
      await cluster.untilHealthy();
      await cluster.makeLeader(aged.first);
      // A point-in-time restore needs a full backup from before the boundary.
      await until(() => listBackups(aged.backupDir).length > 0, atIntervals);
      await crossBoundary(aged);
      await checkReads(aged);
      await checkRevertAndCompaction(aged);
      await checkRecovery(aged);
      await checkToolsAndRollback(aged);
      await checkAuth(aged);
    } finally {
      await cluster.close();
    }
  });
}
