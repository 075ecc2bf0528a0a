// Counts the work for one write that arrives alone. Such a write costs mostly wakeups, and unlike
// CPU time, their number does not depend on the host.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { Raft } from "../../src/raft/raft.ts";
import { SimClock } from "./sim-clock.ts";
import { TestCluster } from "./test-cluster.ts";

const WRITES = 10;
/** Long enough for a write to finish everywhere, and for the leader not to count as loaded. */
const INTERVAL_MS = 30;

/** Returns the sums over all members. Each is the minimum of several writes, without heartbeats. */
function countWork(t: TestContext, through: "leader" | "follower"): Record<string, number> {
  const cluster = TestCluster.started({ size: 3 });
  cluster.world.runFor(5000);
  const member = cluster.running.find(
    (other) => (other === cluster.leader) === (through === "leader"),
  )!;
  const readys = t.mock.method(Raft.prototype, "ready").mock;
  const immediates = t.mock.method(SimClock.prototype, "setImmediate").mock;
  let messages = 0;
  cluster.onSent = () => messages++;
  const totals = (): Record<string, number> => ({
    messages,
    diskWrites: [1n, 2n, 3n].reduce(
      (sum, id) => sum + cluster.world.machine(id).disk.calls.write,
      0,
    ),
    readyCycles: readys.callCount(),
    immediates: immediates.callCount(),
  });
  const least: Record<string, number> = {};
  for (let count = 0; count < WRITES; count++) {
    const before = totals();
    cluster.put(member, "key", "value");
    cluster.world.runFor(INTERVAL_MS);
    for (const [name, total] of Object.entries(totals()))
      least[name] = Math.min(least[name] ?? Number.POSITIVE_INFINITY, total - before[name]!);
  }
  assert.deepEqual(cluster.failures, []);
  return least;
}

for (const [through, steps] of [
  ["leader", 6],
  // Forwarding adds one message and its Ready cycle.
  ["follower", 7],
] as const) {
  test(`a write through the ${through} does only what Raft needs`, (t) => {
    const { immediates, ...counts } = countWork(t, through);
    assert.deepEqual(counts, { messages: steps, diskWrites: 3, readyCycles: steps });
    // A cycle that directly follows a WAL write needs none.
    assert.ok(immediates! <= steps, `${immediates} immediates for ${steps} Ready cycles`);
  });
}
