// Behavior that etcd members and tools depend on, and that a Quorate-only cluster would not
// exercise.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Disk } from "../../src/io/io.ts";
import { decodeMember } from "../../src/state/members.ts";
import { NO_SNAPSHOT, readLog, type WalContents } from "../../src/storage/wal/read-log.ts";
import {
  decodeConfChange,
  EntryType,
  type Message,
} from "../../src/wire/generated/messages/raft.ts";
import { RecordingLog } from "../support/net/peers.ts";
import { contentOf, replaceFile } from "./content-of.ts";
import { TestCluster } from "./test-cluster.ts";

const DATABASE = "/data/member/snap/db";
const WAL = "/data/member/wal";

function diskOf(cluster: TestCluster, node: number): Disk {
  return cluster.world.machine(BigInt(node)).disk;
}

type LogEntry = WalContents["entries"][number];

/** Returns all WAL entries of a member that has not taken a snapshot yet. */
function logOf(cluster: TestCluster, node: number): readonly LogEntry[] {
  return readLog(diskOf(cluster, node), WAL, NO_SNAPSHOT).contents.entries;
}

test("all initial members write identical bootstrap entries, sorted by member ID", () => {
  const cluster = TestCluster.started({ size: 3 });
  const ids = cluster.running.map(({ id }) => id);
  const byId = [...ids].sort((a, b) => (a < b ? -1 : 1));
  assert.notDeepEqual(ids, byId, "the configured order must differ from the ID order");
  const first = logOf(cluster, 1).slice(0, 3);
  for (const node of [2, 3]) assert.deepEqual(logOf(cluster, node).slice(0, 3), first);
  const changes = first.map(({ data }) => decodeConfChange(data));
  assert.deepEqual(
    changes.map(({ nodeId }) => nodeId),
    byId,
  );
  for (const [at, { term, index, type }] of first.entries()) {
    assert.deepEqual([term, index, type], [1, at + 1, EntryType.EntryConfChange]);
    const { id, nodeId, context } = changes[at]!;
    assert.equal(id, 0n, "bootstrap entries have no request ID");
    const member = decodeMember(context);
    assert.equal(member.id, nodeId);
    assert.equal(
      member.name,
      `m${cluster.numberOf(cluster.running.find((m) => m.id === nodeId)!)}`,
    );
  }
});

test("a snapshot has the membership in the format that etcd 3.6 needs", () => {
  const options = { snapshotCount: 50, snapshotCatchupEntries: 10, backendBatchIntervalMs: 20 };
  const cluster = TestCluster.started({ size: 3, options });
  const follower = cluster.running.find((member) => member !== cluster.leader)!;
  const machine = BigInt(cluster.numberOf(follower));
  const handlers = cluster.world.network.networkOf(machine)!.handlers!;
  const receive = handlers.onSnapshot.bind(handlers);
  const received: Message[] = [];
  handlers.onSnapshot = (message) => {
    received.push(message);
    return receive(message);
  };
  cluster.world.network.isolate(machine);
  cluster.putMany(cluster.leader!, 400);
  assert.ok(cluster.awaitResponses());
  cluster.world.network.heal();
  assert.ok(cluster.awaitApplied());
  const { data, metadata } = received[0]!.snapshot!;
  assert.ok(metadata!.index > 0);
  const tree = new TextDecoder().decode(data);
  for (const { id, name } of cluster.leader!.state.members.all()) {
    assert.ok(tree.includes(`/members/${id.toString(16)}`), `${name} is in ${tree}`);
  }
});

/** Returns a stopped member, and a copy of its files from several snapshots earlier. */
function stoppedWithOlderFiles(): {
  cluster: TestCluster;
  disk: Disk;
  older: Map<string, Uint8Array>;
} {
  const cluster = new TestCluster({
    size: 1,
    options: { snapshotCount: 5, snapshotCatchupEntries: 1 },
  });
  const disk = diskOf(cluster, 1);
  cluster.startAll();
  assert.ok(cluster.awaitReady());
  cluster.stop(1);
  const paths = [DATABASE, ...disk.list(WAL).map((name) => `${WAL}/${name}`)];
  const older = new Map(paths.map((path) => [path, contentOf(disk, path)]));
  const member = cluster.start(1);
  cluster.putMany(member, 100);
  assert.ok(cluster.awaitResponses());
  const hasSnapshot = (): boolean => cluster.snapshotsOf(member).some((index) => index > 50);
  assert.ok(cluster.until(hasSnapshot));
  cluster.stop(1);
  return { cluster, disk, older };
}

test("without auto-repair, startup fails if the database is older than the WAL, or missing", () => {
  const { cluster, disk, older } = stoppedWithOlderFiles();
  replaceFile(disk, DATABASE, older.get(DATABASE)!);
  cluster.configure(1, { autoRepair: false });
  // Tools look for etcd's exact message.
  const etcdText = "failed to find database snapshot file \\(snap: snapshot file doesn't exist\\)";
  assert.throws(
    () => cluster.start(1),
    new RegExp(`the database is older than the log.*${etcdText}`),
  );
  cluster.world.machine(1n).kill();
  disk.remove(DATABASE);
  assert.throws(() => cluster.start(1), new RegExp(`there is no database.*${etcdText}`));
});

test("startup fails without a WAL, but continues from the only member's database if the WAL is older", () => {
  const { cluster, disk, older } = stoppedWithOlderFiles();
  for (const name of disk.list(WAL)) disk.remove(`${WAL}/${name}`);
  assert.throws(() => cluster.start(1), /there is no write-ahead log in/);
  cluster.world.machine(1n).kill();
  for (const [path, bytes] of older) if (path !== DATABASE) replaceFile(disk, path, bytes);
  cluster.checks.beginHistory();
  cluster.launch(1);
  assert.ok(cluster.until(() => cluster.node(1).isReady));
});

test("leader changes are logged with etcd's text", () => {
  const cluster = new TestCluster({ size: 3 });
  const log = new RecordingLog();
  cluster.log = log;
  cluster.startAll();
  assert.ok(cluster.awaitReady());
  const count = (pattern: RegExp): number =>
    log.lines.filter(({ message }) => pattern.test(message)).length;
  assert.equal(count(/^raft\.node: \w+ elected leader \w+ at term \d+$/), 3);
  cluster.kill(1);
  cluster.kill(2);
  cluster.world.runFor(5000);
  assert.equal(count(/^raft\.node: \w+ lost leader \w+ at term \d+$/), 1);
});
