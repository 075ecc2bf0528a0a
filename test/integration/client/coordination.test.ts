// Locks, elections, registrations, transactions and mirrors against a real member.

import assert from "node:assert/strict";
import { mock, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";
import {
  type InvalidEntry,
  isEtcdError,
  json,
  type Lock,
  type Store,
  type WatchOptions,
} from "../../../packages/client/src/index.ts";
import { Kv } from "../../../src/client/rpc/kv.ts";
import { atIntervals, until } from "../../support/until.ts";
import { useMember } from "./member-fixture.ts";

/**
 * Short, because a client notices the loss of a lease at its next renewal, but long enough that a
 * busy machine renews in time.
 */
const TTL_SECONDS = 6;
const member = useMember();
const newStore = (): Store<string, string | Uint8Array> => member.newStore();

test("a lock is mutually exclusive, and its fencing tokens increase", async () => {
  const app = newStore();
  const tokens: number[] = [];
  let inside = 0;
  const work = async ({ token }: Lock<string, string | Uint8Array>) => {
    assert.equal(++inside, 1);
    tokens.push(token);
    // Hold the lock across a round trip, during which another holder would enter.
    await app.get("any");
    inside--;
  };
  await Promise.all(Array.from({ length: 5 }, () => app.lock("nightly", work)));
  assert.equal(tokens.length, 5);
  assert.deepEqual(
    tokens,
    [...tokens].sort((a, b) => a - b),
  );
  assert.equal(await app.count(), 0);
});

test("the holder of a lost lock is notified, and its writes are rejected", async () => {
  const app = newStore();
  const lock = await app.lock("nightly", { ttlSeconds: TTL_SECONDS });
  await lock.store.put("report", "1");
  const { lease } = (await app.list("nightly/").toArray())[0]!;
  await member.etcd.raw.lease.leaseRevoke({ id: BigInt(`0x${lease}`) });
  await assert.rejects(lock.store.put("report", "2"), { code: "LockLost" });
  await assert.rejects(lock.store.delete("report"), { code: "LockLost" });
  await until(() => lock.signal.aborted, atIntervals);
  assert.ok(isEtcdError(lock.signal.reason, "LockLost"));
  assert.throws(() => lock.throwIfLost(), { code: "LockLost" });
  assert.equal(await app.get("report"), "1");
  await lock.release();
});

test("a callback that the lock's signal aborts fails with LockLost", async () => {
  const app = newStore();
  const waitForAbort = ({ signal }: { readonly signal: AbortSignal }) =>
    sleep(60_000, "", { signal });
  const calls = [
    app.lock("work", waitForAbort, { ttlSeconds: 2 }),
    app.election("work/leader").lead("a", waitForAbort, { ttlSeconds: 2 }),
  ];
  const rejected = calls.map((work) => assert.rejects(work, { code: "LockLost" }));
  await until(async () => (await app.count("work/")) === 2);
  for await (const { lease } of app.list("work/")) {
    await member.etcd.raw.lease.leaseRevoke({ id: BigInt(`0x${lease}`) });
  }
  await Promise.all(rejected);
  const thrown = new Error("its own reason");
  await assert.rejects(
    app.lock("work", () => {
      throw thrown;
    }),
    thrown,
  );
});

test("tryLock acquires a lock only if it is free", async () => {
  const app = newStore();
  const first = await app.tryLock("free");
  assert.ok(first !== undefined);
  assert.equal(await app.tryLock("free"), undefined);
  assert.equal(await app.count(), 1);
  await first.release();
  await using second = await app.tryLock("free");
  assert.ok(second!.token > first.token);
});

test("locks and elections reject a prefix with unrelated keys instead of waiting forever", async () => {
  const app = newStore();
  await app.put("jobs/1", "not a lock");
  const failure = { code: "FailedPrecondition", message: /"test-\d+\/jobs\/1" has no lease/ };
  await assert.rejects(app.lock("jobs"), failure);
  await assert.rejects(app.tryLock("jobs"), failure);
  await assert.rejects(
    app.election("jobs").lead("a", () => {}),
    failure,
  );
  assert.equal(await app.count(), 1);
});

test("throwIfLost detects an expired lease after the event loop was blocked", async () => {
  const app = newStore();
  const blocked = app.lock(
    "nightly",
    async (lock) => {
      const untilMs = performance.now() + 2200;
      while (performance.now() < untilMs);
      assert.throws(() => lock.throwIfLost(), { code: "LockLost" });
    },
    { ttlSeconds: 2 },
  );
  await assert.rejects(blocked, { code: "LockLost" });
});

test("a caller can abort its wait for a lock", async () => {
  const app = newStore();
  await using held = await app.lock("nightly");
  assert.ok(held.token > 0);
  const reason = new Error("the caller gave up");
  const controller = new AbortController();
  const waiting = app.lock("nightly", () => "never", { signal: controller.signal });
  await until(async () => (await app.count("nightly/")) === 2);
  controller.abort(reason);
  await assert.rejects(waiting, reason);
});

test("one candidate leads, and all others see its value", async () => {
  const election = newStore().election("scheduler");
  assert.equal(await election.leader(), undefined);
  const seen: string[] = [];
  const observer = (async () => {
    for await (const value of election.observe()) {
      seen.push(value);
      if (value === "host-2") return;
    }
  })();
  const result = await election.lead("host-1", async (lead) => {
    assert.equal(await election.leader(), "host-1");
    await until(() => seen.includes("host-1"));
    await lead.proclaim("host-1b");
    await until(() => seen.includes("host-1b"));
    return "done";
  });
  assert.equal(result, "done");
  await election.lead("host-2", () => observer);
  assert.deepEqual(seen, ["host-1", "host-1b", "host-2"]);
});

test("a registration is recreated after its lease is lost", async () => {
  const app = newStore();
  const lost: string[] = [];
  const unsubscribe = member.etcd.on("leaseLost", ({ lease }) => lost.push(lease));
  const registration = await app.register("web/a", "10.0.0.1", { ttlSeconds: TTL_SECONDS });
  const first = registration.lease!;
  assert.equal((await app.entry("web/a"))!.lease, first);
  await member.etcd.raw.lease.leaseRevoke({ id: BigInt(`0x${first}`) });
  assert.equal(await app.get("web/a"), undefined);
  await until(() => registration.lease !== first, atIntervals);
  assert.equal(await app.get("web/a"), "10.0.0.1");
  assert.deepEqual(lost, [first]);
  await registration.update("10.0.0.2");
  assert.equal(await app.get("web/a"), "10.0.0.2");
  await registration.close();
  assert.equal(await app.get("web/a"), undefined);
  unsubscribe();
});

test("conflicting transactions run again, and no update is lost", async () => {
  const app = newStore();
  await app.putAll({ a: "100", b: "0" });
  const move = () =>
    app.transaction(async (tx) => {
      const [a, b] = await tx.getMany(["a", "b"]);
      tx.put("a", String(Number(a) - 1));
      tx.put("b", String(Number(b) + 1));
    });
  await Promise.all(Array.from({ length: 10 }, move));
  assert.deepEqual(await app.getMany(["a", "b"]), ["90", "10"]);
  await assert.rejects(
    app.transaction(
      async (tx) => {
        await app.put("a", String(await tx.get("a")));
        tx.put("a", "x");
      },
      { attempts: 3 },
    ),
    { code: "Conflict" },
  );
});

test("a mirror follows the changes of its keys", async () => {
  const app = newStore();
  await app.putAll({ "config/a": "1", "config/b": "1", other: "x" });
  using mirror = await app.mirror("config/");
  const changes: string[] = [];
  mirror.on("change", ({ type, key, value, previous }) => {
    changes.push(`${type} ${key} ${previous} ${value}`);
  });
  assert.deepEqual(
    [...mirror],
    [
      ["config/a", "1"],
      ["config/b", "1"],
    ],
  );
  await app.put("config/a", "2");
  await until(() => mirror.get("config/a") === "2");
  await app.delete("config/b");
  await until(() => !mirror.has("config/b"));
  assert.deepEqual(changes, ["put config/a 1 2", "delete config/b 1 undefined"]);
  assert.equal(JSON.stringify(mirror), '{"config/a":"2"}');
});

test("a mirror keeps the last valid value when another client writes an invalid value", async () => {
  const app = newStore();
  const numbers = app.typed("", json<number>());
  await app.put("rate", "1");
  using mirror = await numbers.mirror();
  const errors: string[] = [];
  mirror.on("invalid", ({ message }) => errors.push(message));
  await app.put("rate", "{oops");
  await until(() => errors.length === 1);
  assert.match(errors[0]!, /^failed to decode the value of "rate": /);
  assert.equal(mirror.get("rate"), 1);
  await app.put("rate", "2");
  await until(() => mirror.get("rate") === 2);
  await app.put("other", "{oops");
  const failure = { code: "InvalidValue", message: /"other"/, key: "other" };
  await assert.rejects(numbers.mirror("", { onInvalid: "throw" }), failure);
});

test("a mirror loads and keeps updating despite invalid entries", async () => {
  const app = newStore();
  await app.put("bad", "{oops");
  await app.put(Uint8Array.of(0xff), "1");
  using mirror = await app.typed("", json<number>()).mirror();
  const errors: unknown[] = [];
  mirror.on("invalid", ({ key }) => errors.push(key));
  await until(() => errors.length === 2);
  errors.sort();
  await app.put(Uint8Array.of(0xfe), "1");
  await app.put("good", "2");
  await until(() => mirror.get("good") === 2);
  assert.deepEqual(errors, [Uint8Array.of(0xff), "bad", Uint8Array.of(0xfe)]);
  assert.deepEqual([...mirror], [["good", 2]]);
});

test("a watch can skip invalid values, or continue after one", async () => {
  const app = newStore();
  const numbers = app.typed("", json<number>());
  const from = await app.put("a", "1");
  const bad = await app.put("a", "{oops");
  await app.put("a", "3");
  const seen: unknown[] = [];
  const read = async (options: WatchOptions): Promise<void> => {
    for await (const { value } of numbers.watch("", options)) {
      seen.push(value);
      if (value === 3) return;
    }
  };
  await assert.rejects(read({ from }), { code: "InvalidValue", key: "a", revision: bad });
  await read({ from: bad + 1 });
  await read({ from, onInvalid: ({ key, revision }) => seen.push(key, revision) });
  assert.deepEqual(seen, [1, 3, 1, "a", bad, 3]);
});

test("an observer of an election can skip invalid values", async () => {
  const app = newStore();
  const seen: unknown[] = [];
  const observer = (async () => {
    const options = { onInvalid: ({ value }: InvalidEntry) => void seen.push(value.length) };
    for await (const value of app.typed("", json<number>()).election("e").observe(options)) {
      seen.push(value);
      if (value === 2) return;
    }
  })();
  await app.election("e").lead("1", async ({ proclaim }) => {
    for (const [index, value] of ["{oops", "2"].entries()) {
      await until(() => seen.length > index);
      await proclaim(value);
    }
    await observer;
  });
  // 5 is the length of the invalid value "{oops".
  assert.deepEqual(seen, [1, 5, 2]);
});

test("a registered key is recreated after it is deleted", async () => {
  const app = newStore();
  await using registration = await app.register("web/a", "1", { ttlSeconds: 60 });
  for (const value of ["1", "2"]) {
    await registration.update(value);
    await app.delete("web/a");
    await until(async () => (await app.get("web/a")) === value);
  }
  assert.equal((await app.entry("web/a"))!.lease, registration.lease);
});

test("a registered key that is not UTF-8 is recreated after it is deleted", async () => {
  const [app, key] = [newStore(), Uint8Array.of(0xff, 0xfe)];
  await using registration = await app.register(key, "1", { ttlSeconds: 60 });
  for (const value of ["1", "2"]) {
    await registration.update(value);
    await app.delete(key);
    await until(async () => (await app.get(key)) === value);
  }
});

test("an update waits for re-registration after the lease is lost", async () => {
  const app = newStore();
  const lost: string[] = [];
  const unsubscribe = member.etcd.on("leaseLost", ({ key }) => lost.push(key));
  await using registration = await app.register("web/a", "1", { ttlSeconds: 60 });
  await member.etcd.raw.lease.leaseRevoke({ id: BigInt(`0x${registration.lease}`) });
  await registration.update("2");
  assert.equal(await app.get("web/a"), "2");
  assert.deepEqual(lost, ["web/a"]);
  unsubscribe();
});

test("aborting the signal passed to register does not affect later updates", async () => {
  const app = newStore();
  const controller = new AbortController();
  const { signal } = controller;
  await using registration = await app.register("web/a", "1", { signal });
  controller.abort();
  await registration.update("2");
  assert.equal(await app.get("web/a"), "2");
});

test("waiting for a lock or leadership can time out", async () => {
  const app = newStore();
  const timedOut = { code: "DeadlineExceeded", message: /"busy": not acquired within 50 ms/ };
  await app.lock("busy", () => assert.rejects(app.lock("busy", { timeoutMs: 50 }), timedOut));
  const election = app.election("busy");
  await election.lead("a", () =>
    assert.rejects(
      election.lead("b", () => {}, { timeoutMs: 50 }),
      timedOut,
    ),
  );
  await until(async () => (await app.count()) === 0, atIntervals);
});

test("a lock's methods can be destructured", async () => {
  const { throwIfLost, release } = await newStore().lock("parts");
  throwIfLost();
  await release();
  assert.throws(throwIfLost, { code: "LockLost" });
});

test("a mirror of 100,000 keys is complete and follows their changes", async () => {
  const app = newStore();
  const count = 100_000;
  const pairs = function* (): Generator<readonly [string, string]> {
    for (let n = 0; n < count; n++) yield [`key-${n}`, `value-${n}`];
  };
  assert.equal(await app.putAll(pairs()), count);
  using mirror = await app.mirror();
  assert.equal(mirror.size, count);
  for (const [key, value] of pairs()) if (mirror.get(key) !== value) assert.fail(key);
  assert.equal(await app.deleteAll("key-9"), 11_111);
  await until(() => mirror.size === count - 11_111);
});

test("transactions and registrations through a lost lock's store are rejected", async () => {
  const app = newStore();
  const { store, release } = await app.lock("l");
  await app.transaction((tx) => tx.in(store).put("a", "held"));
  await release();
  const writes = [
    () => app.transaction((tx) => tx.in(store).put("a", "lost")),
    () => store.transaction((tx) => tx.put("a", "lost")),
    () => store.register("a", "lost"),
  ];
  for (const write of writes) await assert.rejects(write, { code: "LockLost" });
  assert.equal(await app.get("a"), "held");
});

test("an update is not lost while its key is being registered again", async () => {
  const app = newStore();
  await using registration = await app.register("a", "old");
  const id = BigInt(`0x${registration.lease}`);
  // Call update just as the client sends the old value with its new lease.
  const { put } = Kv.prototype;
  let updated: Promise<void> | undefined;
  const spy = mock.method(
    Kv.prototype,
    "put",
    function (this: Kv, ...args: Parameters<typeof put>) {
      if (args[0].lease !== id) updated ??= registration.update("new");
      return put.apply(this, args);
    },
  );
  await member.etcd.raw.lease.leaseRevoke({ id });
  await until(() => updated !== undefined);
  spy.mock.restore();
  await updated;
  assert.equal(await app.get("a"), "new");
});
