import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { FakeCluster } from "../../../test/support/fake-cluster.ts";
import { CONTEXT_CANCELED } from "../../net/grpc/client-errors.ts";
import type { KeyValue } from "../../wire/generated/messages/kv.ts";
import { NOT_LEADER, SESSION_EXPIRED } from "../../wire/lock-queue.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { bytes, text } from "./bytes.ts";
import { Candidate, firstInQueue, observeElection, type QueueHead } from "./candidate.ts";
import type { Client } from "./client.ts";
import { Session } from "./session.ts";

// FakeCluster grants lease IDs from 0x10 upward, so the first session's key ends in "/10".

const UNAVAILABLE = new RpcError(Code.Unavailable, "error reading from server: EOF");

/** Opens a session that is orphaned when the test ends. */
async function open(t: TestContext, client: Client): Promise<Session> {
  // A TTL so long that no renewal happens during the test.
  const session = await Session.open(client, { ttlSeconds: 1e9 });
  t.after(() => session.orphan());
  return session;
}

test("the first session gets the lock immediately, and the others in FIFO order", async (t) => {
  const cluster = new FakeCluster();
  const client = cluster.client();
  const order: string[] = [];
  let holders = 0;
  const owners: Promise<void>[] = [];
  for (const name of ["a", "b", "c"]) {
    const lock = new Candidate(await open(t, client), "lock");
    const owner = lock.enter().then(async () => {
      assert.equal(++holders, 1);
      order.push(name);
      await new Promise(setImmediate);
      holders--;
      await lock.leave();
    });
    owners.push(owner);
    // Join one after the other, because the test asserts the order.
    await cluster.until(() => cluster.keys.size + order.length >= owners.length);
  }
  await Promise.all(owners);
  assert.deepEqual(order, ["a", "b", "c"]);
  assert.deepEqual([...cluster.keys], []);
});

test("acquiring a free lock takes one call and uses etcd's key format", async (t) => {
  const cluster = new FakeCluster();
  const lock = new Candidate(await open(t, cluster.client()), "lock");
  await lock.enter();
  assert.deepEqual(cluster.calls, ["LeaseGrant", "Txn"]);
  assert.deepEqual([...cluster.keys.keys()], ["lock/10"]);
  assert.equal(text(lock.key), "lock/10");
  assert.equal(cluster.keys.get("lock/10")?.lease, 0x10n);
  assert.equal(lock.header?.revision, 2);
});

test("each session watches only its predecessor", async (t) => {
  const cluster = new FakeCluster();
  cluster.put("lock/x", "");
  cluster.put("lock/y", "");
  const locked = new Candidate(await open(t, cluster.client()), "lock").enter();
  await cluster.until(() => cluster.watched.length === 1);
  assert.deepEqual(cluster.watched, ["lock/y"]);
  cluster.delete("lock/y");
  await cluster.until(() => cluster.watched.length === 2);
  assert.deepEqual(cluster.watched, ["lock/y", "lock/x"]);
  cluster.delete("lock/x");
  await locked;
});

test("the revision increases with each owner, and is 0 without the lock", async (t) => {
  const cluster = new FakeCluster();
  const client = cluster.client();
  const [a, b] = [
    new Candidate(await open(t, client), "l"),
    new Candidate(await open(t, client), "l"),
  ];
  assert.equal(a.revision, 0);
  await a.enter();
  const first = a.revision;
  const second = b.enter();
  await cluster.until(() => cluster.watched.length === 1);
  await a.leave();
  await second;
  assert.ok(first > 0 && b.revision > first);
  assert.equal(a.revision, 0);
});

test("the lock is reentrant within a session", async (t) => {
  const cluster = new FakeCluster();
  const session = await open(t, cluster.client());
  const [one, two] = [new Candidate(session, "lock"), new Candidate(session, "lock")];
  await one.enter();
  await one.enter();
  await two.enter();
  assert.equal(two.revision, one.revision);
  assert.equal(await two.tryEnter(), true);
});

test("a session that stops waiting leaves the queue", async (t) => {
  const cluster = new FakeCluster();
  cluster.put("lock/x", "");
  const controller = new AbortController();
  const lock = new Candidate(await open(t, cluster.client()), "lock");
  const locked = lock.enter(undefined, { signal: controller.signal });
  await cluster.until(() => cluster.watched.length === 1);
  assert.equal(cluster.keys.size, 2);
  controller.abort();
  await assert.rejects(locked, (error) => error === CONTEXT_CANCELED);
  assert.deepEqual([...cluster.keys.keys()], ["lock/x"]);
  assert.equal(lock.revision, 0);
});

test("a waiter whose session expires or whose key is deleted does not get the lock", async (t) => {
  for (const isOrphaned of [false, true]) {
    const cluster = new FakeCluster();
    cluster.put("lock/x", "");
    const session = await open(t, cluster.client());
    const locked = new Candidate(session, "lock").enter();
    await cluster.until(() => cluster.watched.length === 1);
    if (isOrphaned) session.orphan();
    cluster.delete("lock/10");
    cluster.delete("lock/x");
    await assert.rejects(locked, (error) => error === SESSION_EXPIRED);
  }
});

test("joining with unknown outcome is not retried and leaves no key behind", async (t) => {
  const cluster = new FakeCluster();
  const lock = new Candidate(await open(t, cluster.client()), "lock");
  for (const acquire of [() => lock.enter(), () => lock.tryEnter()]) {
    cluster.fail("Txn", UNAVAILABLE, { isApplied: true });
    await assert.rejects(acquire(), (error) => error === UNAVAILABLE);
    assert.equal(cluster.keys.size, 0);
  }
});

test("an owner whose second lock call fails keeps the lock", async (t) => {
  const cluster = new FakeCluster();
  const lock = new Candidate(await open(t, cluster.client()), "lock");
  await lock.enter();
  cluster.fail("Txn", UNAVAILABLE, { isApplied: false });
  await assert.rejects(lock.enter(), (error) => error === UNAVAILABLE);
  assert.equal(cluster.keys.size, 1);
  await lock.leave();
});

test("tryEnter on a held lock only reads", async (t) => {
  const cluster = new FakeCluster();
  cluster.put("lock/x", "");
  const lock = new Candidate(await open(t, cluster.client()), "lock");
  const before = cluster.revision;
  for (let i = 0; i < 3; i++) assert.equal(await lock.tryEnter(), false);
  assert.deepEqual(cluster.calls, ["LeaseGrant", "Range", "Range", "Range"]);
  assert.equal(cluster.revision, before);
  cluster.delete("lock/x");
  assert.equal(await lock.tryEnter(), true);
  assert.equal(cluster.value("lock/10"), "");
});

test("tryEnter fails if another session joins between its read and its write", async (t) => {
  const cluster = new FakeCluster();
  const lock = new Candidate(await open(t, cluster.client()), "lock");
  cluster.onCall = (name) => {
    if (name === "Txn") cluster.put("lock/x", "");
  };
  assert.equal(await lock.tryEnter(), false);
  assert.deepEqual([...cluster.keys.keys()], ["lock/x"]);
});

test("leave can be retried after a failure, and is a no-op without the lock", async (t) => {
  const cluster = new FakeCluster();
  const lock = new Candidate(await open(t, cluster.client()), "lock");
  await lock.enter();
  cluster.fail("Txn", UNAVAILABLE, { isApplied: false });
  await assert.rejects(lock.leave(), (error) => error === UNAVAILABLE);
  await lock.leave();
  assert.equal(cluster.keys.size, 0);
  cluster.put("lock/10", "from a later acquisition");
  await lock.leave();
  assert.equal(cluster.keys.size, 1);
});

test("a transaction that includes ownershipCondition succeeds only for the owner", async (t) => {
  const cluster = new FakeCluster();
  const client = cluster.client();
  const lock = new Candidate(await open(t, client), "lock");
  const write = async (): Promise<boolean> => {
    const success = [{ requestPut: { key: bytes("k"), value: bytes("v") } }];
    return (await client.kv.txn({ compare: [lock.ownershipCondition()], success })).succeeded;
  };
  assert.equal(await write(), false);
  await lock.enter();
  assert.equal(await write(), true);
  cluster.delete("lock/10");
  assert.equal(await write(), false);
});

async function candidate(t: TestContext, client: Client): Promise<Candidate> {
  return new Candidate(await open(t, client), "e");
}

function format(kv: KeyValue | undefined): string {
  return kv === undefined ? "" : `${text(kv.key)}=${text(kv.value)}`;
}

test("candidates lead in order and proclaim their values", async (t) => {
  const cluster = new FakeCluster();
  const client = cluster.client();
  const [a, b] = [await candidate(t, client), await candidate(t, client)];
  assert.equal(await firstInQueue(client, "e"), undefined);
  await a.enter(bytes("a"));
  const second = b.enter(bytes("b"));
  await cluster.until(() => cluster.watched.length === 1);
  assert.equal(format(await firstInQueue(client, "e")), "e/10=a");
  const first = a.revision;
  await a.leave();
  await second;
  assert.equal(format(await firstInQueue(client, "e")), "e/11=b");
  assert.ok(first > 0 && b.revision > first);
  assert.equal(a.revision, 0);
  await a.leave();
});

test("a candidate that campaigns again keeps its place and updates its value", async (t) => {
  const cluster = new FakeCluster();
  const election = await candidate(t, cluster.client());
  await election.enter(bytes("one"));
  const { revision } = election;
  await election.enter(bytes("two"));
  assert.deepEqual([election.revision, cluster.value("e/10")], [revision, "two"]);
});

test("a candidate that stops waiting leaves the queue", async (t) => {
  const cluster = new FakeCluster();
  cluster.put("e/x", "");
  const election = await candidate(t, cluster.client());
  const controller = new AbortController();
  const campaign = election.enter(bytes("a"), { signal: controller.signal });
  await cluster.until(() => cluster.watched.length === 1);
  controller.abort();
  await assert.rejects(campaign, (error) => error === CONTEXT_CANCELED);
  assert.deepEqual([...cluster.keys.keys()], ["e/x"]);
});

test("only the leader may proclaim", async (t) => {
  const cluster = new FakeCluster();
  const election = await candidate(t, cluster.client());
  const isNotLeader = (error: unknown): boolean => error === NOT_LEADER;
  await assert.rejects(election.proclaim(bytes("x")), isNotLeader);
  await election.enter(bytes("a"));
  await election.proclaim(bytes("b"));
  assert.equal(cluster.value("e/10"), "b");
  assert.equal(cluster.keys.get("e/10")?.lease, 0x10n);
  assert.equal(election.header?.revision, cluster.revision);
  cluster.delete("e/10");
  await assert.rejects(election.proclaim(bytes("c")), isNotLeader);
  assert.equal(cluster.keys.size, 0);
});

test("another process can take over a session's queue position with its lease", async (t) => {
  const cluster = new FakeCluster();
  const client = cluster.client();
  const before = await candidate(t, client);
  await before.enter(bytes("a"));
  const session = await Session.open(client, { lease: 0x10n });
  t.after(() => session.orphan());
  const after = new Candidate(session, "e");
  await after.enter();
  assert.deepEqual([after.revision, cluster.value("e/10")], [before.revision, "a"]);
  await after.proclaim(bytes("b"));
  assert.equal(cluster.value("e/10"), "b");
  await after.leave();
  assert.equal(cluster.keys.size, 0);
});

test("an observer sees every leader and each value it proclaims", async () => {
  const cluster = new FakeCluster();
  const controller = new AbortController();
  const seen = observeElection(cluster.client(), "e", { signal: controller.signal });
  const next = async (): Promise<string> => format(((await seen.next()).value as QueueHead).kv);
  const first = next();
  await cluster.until(() => cluster.watched.length === 1);
  cluster.put("e/a", "1");
  assert.equal(await first, "e/a=1");
  cluster.put("e/a", "2");
  cluster.put("e/a", "3");
  cluster.put("e/b", "other");
  assert.equal(await next(), "e/a=2");
  assert.equal(await next(), "e/a=3");
  cluster.delete("e/a");
  assert.equal(await next(), "e/b=other");
  const end = seen.next();
  controller.abort();
  assert.equal((await end).done, true);
});

test("an observer sees a new leader that joined before its predecessor last proclaimed", async () => {
  const cluster = new FakeCluster();
  cluster.put("e/a", "1");
  cluster.put("e/b", "other");
  cluster.put("e/a", "2");
  const seen = observeElection(cluster.client(), "e");
  const next = async (): Promise<string> => format(((await seen.next()).value as QueueHead).kv);
  assert.equal(await next(), "e/a=2");
  cluster.delete("e/a");
  assert.equal(await next(), "e/b=other");
  await seen.return();
});

test("an aborted wait returns within a second even if its key cannot be deleted", async (t) => {
  const cluster = new FakeCluster();
  cluster.put("lock/x", "", 0x99n);
  const stop = new AbortController();
  cluster.onCall = (name) => {
    if (name !== "Range") return;
    cluster.connection.become("failed");
    stop.abort();
  };
  const lock = new Candidate(await open(t, cluster.client()), "lock");
  const sinceMs = cluster.clock.monotonicMs();
  await assert.rejects(lock.enter(undefined, { signal: stop.signal }));
  assert.equal(cluster.clock.monotonicMs() - sinceMs, 1000);
});
