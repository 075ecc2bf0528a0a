// A member that has lost its disk and returns under its old ID, without --auto-join.

import assert from "node:assert/strict";
import { test } from "node:test";
import { MessageType } from "../../../src/wire/generated/messages/raft.ts";
import { TestCluster } from "../test-cluster.ts";
import { Supervisor } from "./supervisor.ts";

const REPLACE = /"etcdctl member replace [0-9a-f]+"/;

function put(cluster: TestCluster, value: string): void {
  assert.ok(cluster.until(() => cluster.leader !== undefined));
  cluster.put(cluster.leader!, "k", value);
  assert.ok(cluster.awaitResponses());
  assert.deepEqual(cluster.failures, []);
}

/** Returns a cluster that m1 leads, in which every member knows that all have started. */
function settled(size: number): { cluster: TestCluster; supervisor: Supervisor } {
  const cluster = TestCluster.started({ size });
  cluster.elect(1);
  put(cluster, "old");
  cluster.world.runFor(3000);
  return { cluster, supervisor: new Supervisor(cluster) };
}

/** Leaves all members down. Only m1 has the last write, because m2 has lost its disk. */
function withOneCopy(): ReturnType<typeof settled> {
  const { cluster, supervisor } = settled(3);
  cluster.kill(3);
  put(cluster, "new");
  cluster.kill(1);
  supervisor.wipe(2);
  return { cluster, supervisor };
}

test("a wiped member elects no leader, even after a restart, and votes once it has caught up", () => {
  const { cluster, supervisor } = withOneCopy();
  supervisor.start(3, "existing");
  for (let round = 0; round < 2; round++) {
    cluster.kill(2);
    supervisor.start(2, "existing");
    assert.ok(!cluster.until(() => cluster.leader !== undefined));
  }
  supervisor.start(1, "existing");
  assert.ok(cluster.awaitReady() && cluster.awaitApplied());
  cluster.world.runFor(1000);
  for (const member of cluster.running) assert.equal(cluster.read(member, "k"), "new");
  cluster.kill(1);
  put(cluster, "without m1");
  assert.deepEqual([...supervisor.errors], []);
});

test("a wiped founder that starts before its peers exits when the first one responds", () => {
  const { cluster, supervisor } = withOneCopy();
  supervisor.start(2, "new");
  cluster.world.runFor(5000);
  supervisor.start(3, "new");
  // Changing the flag does not help, because the first startup has left a WAL.
  for (const state of ["new", "existing"] as const) {
    assert.ok(!cluster.until(() => cluster.leader !== undefined));
    assert.match(supervisor.errors.get(2)!, /has already been bootstrapped/);
    assert.match(supervisor.errors.get(2)!, REPLACE);
    supervisor.start(2, state);
  }
  supervisor.start(1, "new");
  assert.ok(cluster.until(() => cluster.read(cluster.member(3), "k") === "new"));
});

test("two wiped founders of five do not confirm each other", () => {
  const { cluster, supervisor } = settled(5);
  for (const at of [4, 5]) cluster.kill(at);
  put(cluster, "new");
  cluster.kill(1);
  for (const at of [2, 3]) supervisor.wipe(at);
  for (const at of [2, 3]) supervisor.start(at, "new");
  cluster.world.runFor(5000);
  supervisor.start(4, "new");
  assert.ok(!cluster.until(() => cluster.leader !== undefined));
  assert.deepEqual([...supervisor.errors.keys()].sort(), [2, 3]);
});

test("a founder that starts late for the first time votes", () => {
  const cluster = new TestCluster({ size: 3 });
  for (const at of [1, 2]) cluster.start(at);
  put(cluster, "old");
  assert.ok(cluster.awaitReady());
  cluster.kill(1);
  new Supervisor(cluster).start(3, "new");
  assert.ok(cluster.awaitReady());
  put(cluster, "new");
});

test("a wiped member exits while the leader remembers it, and catches up from the next one", () => {
  const { cluster, supervisor } = settled(3);
  supervisor.wipe(2);
  supervisor.start(2, "existing");
  assert.ok(cluster.until(() => !cluster.node(2).isRunning));
  assert.match(supervisor.errors.get(2)!, REPLACE);
  cluster.elect(3);
  supervisor.start(2, "existing");
  assert.ok(cluster.awaitReady());
  assert.equal(cluster.read(cluster.member(2), "k"), "old");
});

test("a wiped member does not respond to a leader that no other member confirms", () => {
  const { cluster, supervisor } = settled(3);
  const { id } = cluster.member(2);
  supervisor.wipe(2);
  cluster.elect(3);
  const sent = new Set<MessageType>();
  cluster.onSent = ({ from, type }) => void (from === id && sent.add(type));
  supervisor.start(2, "existing");
  assert.equal(cluster.leader, cluster.member(3));
  cluster.world.network.partition([1n], [3n]);
  cluster.world.runFor(10_000);
  assert.deepEqual([...supervisor.errors], []);
  assert.deepEqual([...sent], [MessageType.MsgReadIndex]);
});
