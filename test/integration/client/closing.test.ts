// What happens to watches, locks and registrations when the client is closed or its signal aborts.

import assert from "node:assert/strict";
import { once } from "node:events";
import { after, before, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import { connect, type Etcd, EtcdError } from "../../../packages/client/src/index.ts";
import type { EmbeddedCluster } from "../../../src/embed/embedded.ts";
import { startEtcd } from "../../../src/embed/start-etcd.ts";
import { atIntervals, until } from "../../support/until.ts";

let cluster: EmbeddedCluster;
let observer: Etcd;
before(async () => {
  cluster = await startEtcd({ memory: true });
  observer = await connect(cluster.endpoints);
});
after(async () => {
  void observer.close();
  await cluster.stop();
});

/** Revokes the lease of a key, as if its owner had not renewed it. */
async function revokeLeaseOf(key: string): Promise<void> {
  const { lease } = (await observer.entry(key))!;
  await observer.raw.lease.leaseRevoke({ id: BigInt(`0x${lease}`) });
}

test("calls on a closed client fail with a definite outcome", async () => {
  const etcd = await connect(cluster.endpoints);
  void etcd.close();
  for (const call of [() => etcd.put("a", "1"), () => etcd.get("a"), () => etcd.lock("a")]) {
    await assert.rejects(call, (error: EtcdError) => {
      assert.ok(error instanceof EtcdError);
      assert.equal(error.code, "Closed");
      assert.match(error.message, /: the client is closed$/);
      assert.equal(error.outcomeUnknown, false);
      return true;
    });
  }
  assert.throws(() => etcd.watch("a"), { code: "Closed" });
});

test("watch and observe loops end without an error when the client is closed", async () => {
  const etcd = await connect(cluster.endpoints);
  const seen: string[] = [];
  const watching = etcd.watch("loops/");
  const loops = [
    (async () => {
      for await (const { key } of watching) seen.push(key);
    })(),
    (async () => {
      for await (const leader of etcd.election("leader").observe()) seen.push(leader);
    })(),
  ];
  await watching.started;
  await etcd.put("loops/a", "1");
  await until(() => seen.length === 1);
  void etcd.close();
  await Promise.all(loops);
  assert.deepEqual(seen, ["loops/a"]);
});

test("a mirror keeps its content and reports no error when the client is closed", async () => {
  const etcd = await connect(cluster.endpoints);
  await etcd.put("mirrored", "1");
  const mirror = await etcd.mirror("mirrored");
  const errors: unknown[] = [];
  mirror.on("error", (error) => errors.push(error));
  await etcd.close();
  // A round trip to the member leaves time for a late event or error to arrive.
  await observer.put("mirrored", "2");
  assert.deepEqual([...mirror], [["mirrored", "1"]]);
  assert.deepEqual(errors, []);
});

test("closing completes in-flight writes and releases locks and registrations", async () => {
  const etcd = await connect(cluster.endpoints);
  await etcd.register("given/back", "1", { ttlSeconds: 3600 });
  await etcd.lock("given/lock", { ttlSeconds: 3600 });
  const writes = Array.from({ length: 100 }, (_, n) => etcd.put(`sent/${n}`, "1"));
  void etcd.close();
  await etcd.close();
  assert.equal(await observer.count("sent/"), 100);
  await Promise.all(writes);
  assert.equal(await observer.count("given/"), 0);
});

test("a lock stays held while its callback is still running after close", async () => {
  const etcd = await connect(cluster.endpoints);
  let finishWork: (() => void) | undefined;
  const work = etcd.lock("going/on", () => new Promise<void>((resolve) => (finishWork = resolve)));
  // The key exists before the callback starts, and closing in between would cancel the attempt.
  await until(() => finishWork !== undefined);
  await etcd.close();
  assert.equal(await observer.tryLock("going/on"), undefined);
  finishWork!();
  await assert.rejects(work, { code: "LockLost" });
  assert.equal(
    await observer.count("going/"),
    0,
    "the lock must be released when the callback returns",
  );
});

test("closing waits for a leader's cleanup, and then resigns", async () => {
  const etcd = await connect(cluster.endpoints);
  let isLeading = false;
  const work = etcd.election("cleanup").lead("old", async ({ signal }) => {
    isLeading = true;
    await once(signal, "abort");
    await observer.put("cleaned-up", "1");
  });
  const rejected = assert.rejects(work, { code: "LockLost" });
  await until(() => isLeading);
  await etcd.close();
  assert.equal(await observer.election("cleanup").leader(), undefined);
  assert.equal(await observer.get("cleaned-up"), "1");
  await rejected;
});

test("a callback that stops on its signal releases the lock during close", async () => {
  const etcd = await connect(cluster.endpoints);
  let isHolding = false;
  const work = etcd.lock("ending", ({ signal }) => {
    isHolding = true;
    return sleep(3_600_000, "", { signal });
  });
  const rejected = assert.rejects(work, { code: "LockLost" });
  await until(() => isHolding);
  assert.equal(await observer.count("ending/"), 1);
  await Promise.all([etcd.close(), rejected]);
  assert.equal(await observer.count("ending/"), 0);
});

test("a lock's signal aborts as soon as the client is closed", async () => {
  const etcd = await connect(cluster.endpoints);
  const { signal } = await etcd.lock("closed", { ttlSeconds: 3600 });
  void etcd.close();
  await until(() => signal.aborted, atIntervals);
  assert.equal(signal.reason.code, "LockLost");
});

test("a registration stops re-registering after the client's signal aborts", async () => {
  const controller = new AbortController();
  const etcd = await connect(cluster.endpoints, { signal: controller.signal });
  let lost = 0;
  // Fail instead of hanging if the client retries in a busy loop.
  etcd.on("leaseLost", () => assert.ok(++lost < 100));
  await etcd.register("aborted", "1", { ttlSeconds: 2 });
  controller.abort();
  await revokeLeaseOf("aborted");
  await until(() => lost > 0, atIntervals);
  // A retry loop would spin during this round trip.
  assert.equal(await observer.get("aborted"), undefined);
  assert.equal(lost, 1);
  void etcd.close();
});

test("watch and observe loops throw their signal's reason", async () => {
  const reason = new Error("enough");
  for (const begin of [
    (signal: AbortSignal) => observer.watch("x", { signal }),
    (signal: AbortSignal) => observer.election("x").observe({ signal }),
  ]) {
    const controller = new AbortController();
    // The client does not report when a loop is waiting. The result must be the same at any time.
    setTimeout(() => controller.abort(reason), 50);
    await assert.rejects(async () => {
      for await (const _ of begin(controller.signal));
    }, reason);
  }
});

test("locks, registrations and leases can be released after the client's signal aborts", async () => {
  const stop = new AbortController();
  await using etcd = await connect(cluster.endpoints, { signal: stop.signal });
  const lock = await etcd.lock("stopped/lock");
  const registration = await etcd.register("stopped/registered", "1");
  const lease = await etcd.lease();
  await etcd.put("stopped/leased", "1", { lease });
  stop.abort();
  await Promise.all([lock.release(), registration.close(), lease.close()]);
  assert.equal(await observer.count("stopped/"), 0);
});

test("disposing of locks, registrations and leases after close does not throw", async () => {
  const etcd = await connect(cluster.endpoints);
  await using _lock = await etcd.lock("disposed/lock");
  await using _registration = await etcd.register("disposed/registered", "1");
  await using _lease = await etcd.lease();
  await etcd.close();
});
