// A long startup must yield to the event loop regularly, so that signals, health probes and systemd
// notifications are still handled.

import assert from "node:assert/strict";
import { test } from "node:test";
import { type Fields, silentLogger } from "../../src/base/log.ts";
import { boot } from "../../src/server/bootstrap/boot.ts";
import { encodePutRequest } from "../../src/wire/generated/messages/rpc-kv.ts";
import { RequestField } from "../../src/wire/internal-raft-request.ts";
import { TestCluster } from "./test-cluster.ts";

const PUTS = 6000;
const VALUE_BYTES = 1500;
const LIMIT_MS = 60_000;

test("startup yields to the event loop while it reads a large WAL and database", () => {
  const cluster = new TestCluster({ size: 1, options: { snapshotCount: 10 * PUTS } });
  const first = cluster.start(1);
  const { world } = cluster;
  let settled = 0;
  const waiter = {
    settle: () => settled++,
    fail: () => assert.fail("a put failed"),
  };
  assert.ok(world.runUntil(() => first.replication.reads.isReady, LIMIT_MS));
  for (let at = 0; at < PUTS; at++) {
    const body = encodePutRequest({ key: Buffer.from(`k${at}`), value: Buffer.alloc(VALUE_BYTES) });
    first.admission.chain.writeInternal(RequestField.Put, body, waiter);
    if (at % 100 === 99) assert.ok(world.runUntil(() => settled === at + 1, LIMIT_MS));
  }
  const { options, log } = first;
  const { revision } = first.status;
  cluster.stop(1);

  const steps = boot({ io: world.machine(1n).start(), options, log, onFatal: assert.fail });
  let yields = 0;
  while (steps.next().done !== true) yields++;
  // Startup yields after every 4 MiB of WAL, which is read twice, and every 5,000 database records.
  assert.ok(yields >= 5, `${yields} yields`);
  cluster.kill(1);
  const member = cluster.start(1);
  assert.equal(member.status.revision, revision);
  assert.ok(world.runUntil(() => member.replication.reads.isReady, LIMIT_MS));
});

test("the freelist scan logs its remaining time, and moves to the background after 5 s", () => {
  const cluster = TestCluster.started({ size: 1 });
  const { options } = cluster.leader!;
  const log = silentLogger;
  cluster.putMany(cluster.leader!, 4000);
  assert.ok(cluster.awaitResponses());
  cluster.world.runFor(10_000);
  cluster.crash(1);
  const io = cluster.world.machine(1n).start();
  let yields = 0;
  // Each step takes two seconds.
  const clock = Object.create(io.clock, {
    monotonicMs: { value: () => 2000 * yields },
    after: { value: io.clock.after.bind(io.clock) },
    setImmediate: { value: io.clock.setImmediate.bind(io.clock) },
  }) as typeof io.clock;
  const estimates: unknown[] = [];
  let backgroundAtMs = 0;
  const info = (message: string, fields: Fields = {}): void => {
    if (message.endsWith("scan in the background")) backgroundAtMs = clock.monotonicMs();
    if (message === "scanning for free pages") estimates.push(fields["remaining"]);
  };
  const named = () => ({ ...log, info });
  const deps = { io: { ...io, clock }, options, log: { ...log, named }, onFatal: () => {} };
  const steps = boot(deps);
  let step = steps.next();
  for (; step.done !== true; step = steps.next()) yields++;
  const { sizeBytes, sizeInUseBytes } = step.value.backend;
  assert.ok(sizeInUseBytes < 0.9 * sizeBytes, "the size in use must be estimated during the scan");
  assert.ok(estimates.length >= 2, `${estimates.length} lines`);
  assert.equal(backgroundAtMs, 6000);
  for (const text of estimates) assert.match(String(text), /^(\d+m)?\d+s$/);
});
