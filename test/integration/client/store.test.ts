// The client's API against a real member. Each test has its own namespace.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  binary,
  connect,
  type EtcdError,
  type InvalidEntry,
  json,
  type ListOptions,
  type Lock,
  type Schema,
  type SchemaResult,
  type Store,
} from "../../../packages/client/src/index.ts";
import { atIntervals, until } from "../../support/until.ts";
import { checkLargeTransactions } from "./large-transactions.ts";
import { useMember } from "./member-fixture.ts";

const member = useMember();
const newStore = (): Store<string, string | Uint8Array> => member.newStore();

function failsWith(code: EtcdError["code"], text: RegExp = /./) {
  return (error: EtcdError): boolean => {
    assert.equal(error.code, code);
    assert.match(error.message, text);
    assert.ok(error instanceof Error);
    return true;
  };
}

test("values can be strings or bytes, for writing and reading", async () => {
  const app = newStore();
  assert.equal(await app.get("level"), undefined);
  const revision = await app.put("level", "info");
  await app.put(new TextEncoder().encode("ä"), new TextEncoder().encode("ö"));
  assert.equal(await app.get("level"), "info");
  assert.equal(await app.get("ä"), "ö");
  assert.equal(await member.etcd.get(`${app.prefix}level`), "info");
  assert.deepEqual(await app.getMany(["ä", "none", "level"]), ["ö", undefined, "info"]);
  const entry = await app.entry("level");
  assert.deepEqual(entry, {
    key: "level",
    value: "info",
    revision,
    createRevision: revision,
    version: 1,
    lease: undefined,
  });
  assert.equal(JSON.parse(JSON.stringify(entry)).value, "info");
});

test("puts and deletes reach the server in the order of the calls", async () => {
  // Use a new client, so that any lazy initialization is covered.
  await using other = await connect(member.endpoint);
  const app = other.namespace(newStore().prefix);
  await Promise.all([app.put("a", "1"), app.delete("a"), app.put("a", "2")]);
  assert.equal(await app.get("a"), "2");
  await Promise.all([app.deleteAll(""), app.put("b", "3")]);
  assert.deepEqual(await app.getMany(["a", "b"]), [undefined, "3"]);
});

test("a raw API request can be omitted if all of its fields are optional", async () => {
  const { members } = await member.etcd.raw.cluster.memberList();
  assert.equal(members.length, 1);
  assert.deepEqual((await member.etcd.raw.maintenance.alarm()).alarms, []);
  assert.ok((await member.etcd.raw.maintenance.hashKV()).hash > 0);
});

test("a codec error names the key", async () => {
  const app = newStore();
  await app.put("bad", Uint8Array.of(0xff, 0xfe));
  await assert.rejects(app.get("bad"), failsWith("InvalidValue", /"bad"/));
  await assert.rejects(app.typed("", json()).get("bad"), failsWith("InvalidValue", /"bad"/));
  assert.deepEqual(await app.typed("", binary).get("bad"), Uint8Array.of(0xff, 0xfe));
});

test("a schema validates reads and writes, whose types may differ", async () => {
  const app = newStore();
  const validate = (value: unknown): SchemaResult<Date> => {
    const date = new Date(String(value));
    return Number.isNaN(date.getTime())
      ? { issues: [{ message: "no date", path: ["since", { key: 0 }] }, { message: "at all" }] }
      : { value: date };
  };
  const schema: Schema<Date, string> = { "~standard": { version: 1, vendor: "test", validate } };
  // arktype schemas are functions.
  for (const variant of [schema, Object.assign(() => {}, schema)]) {
    const dates = app.typed("dates/", json(variant));
    await dates.put("a", "2026-01-02");
    assert.equal((await dates.get("a"))!.getFullYear(), 2026);
    assert.equal(await app.get("dates/a"), '"2026-01-02"');
    await assert.rejects(
      dates.put("a", "soon"),
      failsWith("InvalidValue", /since\.0: no date; at/),
    );
    await app.put("dates/b", '"soon"');
    await assert.rejects(dates.get("b"), failsWith("InvalidValue", /"b".*no date/));
  }
});

test("onInvalid skips, reports or throws on entries that cannot be decoded", async () => {
  const app = newStore();
  const nonUtf8Key = Uint8Array.of(0xff);
  await app.putAll([
    ["a", "1"],
    ["b", "no JSON"],
    [nonUtf8Key, "2"],
  ]);
  const numbers = app.typed("", json<number>());
  const modRevision = (await app.entry("b"))!.revision;
  await assert.rejects(numbers.list().toMap(), {
    code: "InvalidValue",
    key: "b",
    revision: modRevision,
  });
  await assert.rejects(numbers.getMany(["b"]), {
    code: "InvalidValue",
    key: "b",
    revision: modRevision,
  });
  const reading = numbers.transaction((tx) => tx.get("b"));
  await assert.rejects(reading, { code: "InvalidValue", key: "b", revision: modRevision });
  const seen: unknown[] = [];
  const onInvalid = (entry: InvalidEntry): void => void seen.push(entry);
  assert.deepEqual([...(await numbers.list("", { onInvalid }).toMap())], [["a", 1]]);
  const value = new TextEncoder().encode("no JSON");
  assert.deepEqual(seen, [
    { key: "b", value, revision: modRevision },
    { key: nonUtf8Key, value: new TextEncoder().encode("2"), revision: modRevision },
  ]);
  const lenient = numbers.with({ onInvalid: "skip" });
  assert.deepEqual(await lenient.getMany(["a", "b"]), [1, undefined]);
  assert.equal((await lenient.list().toArray()).length, 1);
  await assert.rejects(lenient.list("", { onInvalid: "throw" }).toArray(), /"b"/);
  await assert.rejects(lenient.get("b"), failsWith("InvalidValue"));
});

test("values of the wrong type are rejected", async () => {
  const app = newStore();
  await assert.rejects(app.put("a", 5 as unknown as string), failsWith("InvalidValue", /number/));
  await assert.rejects(app.get(5 as unknown as string), /a key must be a string or a Uint8Array/);
  const raw = member.etcd.raw.kv;
  const wrong = { key: "a", rangeEnd: "b" } as unknown as { key: Uint8Array };
  await app.put("kept", "1");
  await assert.rejects(raw.deleteRange(wrong), /expected a Uint8Array, got a string/);
  await assert.rejects(raw.put({ ...wrong, value: "x" as unknown as Uint8Array }), TypeError);
  assert.equal(await app.get("kept"), "1");
});

test("a time to live is positive, and rounded up to whole seconds", async () => {
  const app = newStore();
  for (const ttlSeconds of [0, -1, Number.NaN]) {
    await assert.rejects(app.put("a", "1", { ttlSeconds }), RangeError);
    await assert.rejects(app.lock("a", { ttlSeconds }), RangeError);
    await assert.rejects(app.register("a", "1", { ttlSeconds }), RangeError);
    await assert.rejects(
      app.election("a").lead("1", () => {}, { ttlSeconds }),
      RangeError,
    );
  }
  await app.put("a", "1", { ttlSeconds: 99.5 });
  const { lease } = (await app.entry("a"))!;
  const { grantedTTL } = await member.etcd.raw.lease.leaseTimeToLive({ id: BigInt(`0x${lease}`) });
  assert.equal(grantedTTL, 100);
});

test("conditional writes report whether they were applied", async () => {
  const app = newStore();
  assert.equal(await app.create("a", "1"), true);
  assert.equal(await app.create("a", "2"), false);
  const { revision } = (await app.entry("a"))!;
  assert.equal(await app.putIf("a", "3", revision), true);
  assert.equal(await app.putIf("a", "4", revision), false);
  assert.equal(await app.deleteIf("a", revision), false);
  assert.equal(await app.get("a"), "3");
  assert.equal(await app.delete("a"), true);
  assert.equal(await app.delete("a"), false);
});

test("writeIf applies several changes under conditions on several keys", async () => {
  const app = newStore();
  await app.putAll({ a: "1", b: "1" });
  const [a, b] = [(await app.entry("a"))!.revision, (await app.entry("b"))!.revision];
  const changes = { put: { a: "2", c: "2" }, delete: ["b"] };
  assert.equal(await app.writeIf({ a, b, c: 1 }, changes, { ttlSeconds: 50 }), false);
  assert.equal(await app.writeIf({ a, b, c: 0 }, changes, { ttlSeconds: 50 }), true);
  assert.deepEqual(Object.fromEntries(await app.list().toMap()), { a: "2", c: "2" });
  assert.equal((await app.entry("a"))!.lease, (await app.entry("c"))!.lease);
  assert.equal(await app.writeIf({ a }, { put: { a: "3" } }), false);
});

test("a rejected write leaves no lease behind", async () => {
  const app = newStore();
  await app.put("a", "1");
  const leases = async () => (await member.etcd.raw.lease.leaseLeases()).leases.length;
  const before = await leases();
  assert.equal(await app.create("a", "2", { ttlSeconds: 50 }), false);
  assert.equal(await app.writeIf({ a: 0 }, { put: { a: "2" } }, { ttlSeconds: 50 }), false);
  assert.equal(await leases(), before);
});

test("ttl reports a key's remaining time, and touch resets it", async () => {
  const app = newStore();
  await app.put("a", "1", { ttlSeconds: 100 });
  await app.put("b", "1");
  assert.deepEqual([await app.ttl("b"), await app.touch("b")], [Infinity, Infinity]);
  assert.deepEqual([await app.ttl("none"), await app.touch("none")], [undefined, undefined]);
  await until(async () => (await app.ttl("a")) !== 100, atIntervals);
  assert.equal(await app.touch("a"), 100);
  assert.ok((await app.ttl("a"))! >= 98);
});

test("keys that share a lease are deleted with it", async () => {
  const app = newStore();
  const lease = await app.lease({ ttlSeconds: 50 });
  await app.put("a", "1", { lease });
  await app.create("b", "1", { lease });
  await app.transaction((tx) => tx.put("c", "1", { lease }));
  assert.deepEqual(
    (await app.list().toArray()).map((entry) => entry.lease),
    [lease.id, lease.id, lease.id],
  );
  assert.equal(lease.signal.aborted, false);
  await lease.close();
  assert.equal(lease.signal.aborted, true);
  assert.equal(await app.count(), 0);
});

test("getMany reads more keys than fit in one transaction", async () => {
  const app = newStore();
  await app.putAll(Array.from({ length: 300 }, (_, n) => [`k${n}`, `v${n}`] as const));
  const keys = Array.from({ length: 301 }, (_, n) => `k${300 - n}`);
  const values = await app.getMany(keys);
  assert.deepEqual(values, [undefined, ...keys.slice(1).map((key) => key.replace("k", "v"))]);
  assert.deepEqual(await app.getMany([]), []);
});

test("a read at a revision that the member has not applied yet waits for it", async () => {
  const app = newStore();
  const revision = (await app.put("a", "1")) + 1;
  const [list, values] = [app.list("", { revision }).toArray(), app.getMany(["a"], { revision })];
  // This read shares their connection, so its response means that the member has received them.
  await app.get("a");
  assert.equal(await app.put("a", "2"), revision);
  assert.equal((await list)[0]!.value, "2");
  assert.deepEqual(await values, ["2"]);
});

test("concurrent updates are all applied", async () => {
  interface Counter {
    readonly count: number;
  }
  const counters = newStore().typed("counters/", json<Counter>());
  const add = ({ count }: Counter): Counter => ({ count: count + 1 });
  await assert.rejects(counters.update("a", add), failsWith("NotFound", /"a"/));
  const initial = { count: 0 };
  await Promise.all(Array.from({ length: 20 }, () => counters.update("a", add, { initial })));
  assert.deepEqual(await counters.get("a"), { count: 20 });
  assert.deepEqual(await counters.update("a", add), { count: 21 });
});

test("hundreds of concurrent writers to one key all succeed", async () => {
  // The timeout includes the wait in the queue, which is long on a busy machine.
  const counters = newStore().with({ timeoutMs: 0 }).typed("counters/", json<number>());
  const writers = Array.from({ length: 400 });
  await counters.put("a", 0);
  await Promise.all(writers.map(() => counters.update("a", (count) => count + 1)));
  assert.equal(await counters.get("a"), 400);
  const add = (): Promise<void> =>
    counters.transaction(async (tx) => tx.put("a", (await tx.get("a"))! + 1));
  await Promise.all(writers.map(add));
  assert.equal(await counters.get("a"), 800);
});

test("a nested update of the same key does not deadlock, and a queued update can abort", async () => {
  const app = newStore();
  await app.put("a", "1");
  let hasNested = false;
  const outer = app.update("a", async (value) => {
    if (!hasNested) {
      hasNested = true;
      await app.update("a", (innerValue) => `${innerValue}2`);
    }
    return `${value}3`;
  });
  assert.equal(await outer, "123");
  const controller = new AbortController();
  let finishSlow = (_value: string): void => {};
  const slowResult = new Promise<string>((resolve) => (finishSlow = resolve));
  const slow = app.update("a", () => slowResult);
  const waiting = app.update("a", (value) => value, { signal: controller.signal });
  controller.abort(new Error("enough"));
  await assert.rejects(waiting, /enough/);
  finishSlow("4");
  assert.equal(await slow, "4");
});

test("a transaction with a missing await fails without writing", async () => {
  const app = newStore();
  await app.put("a", "1");
  let late: Promise<void> | undefined;
  const forgetful = app.transaction((tx) => {
    tx.put("b", "1");
    late = tx.get("a").then((value) => tx.put("a", `${value}2`));
  });
  await assert.rejects(forgetful, failsWith("Closed", /missing `await`/));
  await assert.rejects(late!, failsWith("Closed", /missing `await`/));
  assert.deepEqual([...(await app.list().toMap())], [["a", "1"]]);
});

test("a transaction spans several stores of its client", async () => {
  const app = newStore();
  const users = app.typed("users/", json<{ name: string }>());
  const names = app.namespace("names/");
  await users.transaction((tx) => {
    tx.put("17", { name: "Anna" });
    tx.in(names).put("Anna", "17");
  });
  assert.equal(await app.get("users/17"), '{"name":"Anna"}');
  assert.equal(await names.get("Anna"), "17");
  await using other = await connect(member.endpoint);
  await assert.rejects(
    users.transaction((tx) => tx.in(other).put("a", "1")),
    TypeError,
  );
});

test("a transaction can read any number of keys, and write thousands", async () => {
  const app = newStore();
  const keys = Array.from({ length: 1000 }, (_, n) => `k${1000 + n}`);
  await app.transaction((tx) => {
    for (const key of keys) tx.put(key, key);
  });
  const entries = await app.list().toArray();
  assert.deepEqual(
    entries.map(({ value }) => value),
    keys,
  );
  assert.equal(new Set(entries.map(({ revision }) => revision)).size, 1);
  assert.deepEqual(await app.transaction((tx) => tx.getMany(keys)), keys);
  const some = keys.slice(0, 128);
  await app.transaction(async (tx) => {
    for (const value of await tx.getMany(some)) tx.put(value!, "new");
  });
  assert.deepEqual(new Set(await app.getMany(some)), new Set(["new"]));
});

test("a transaction over thousands of keys detects every conflict", async () => {
  await checkLargeTransactions(newStore());
});

test("the default Store and Lock types accept clients, namespaces and their locks", async () => {
  const upper = (store: Store, key: string): Promise<string> =>
    store.update(key, (value) => value.toUpperCase());
  const release = (lock: Lock): Promise<void> => lock.release();
  await member.etcd.put("typed", "a");
  assert.equal(await upper(member.etcd, "typed"), "A");
  await member.etcd.put("types/b", "b");
  assert.equal(await upper(member.etcd.namespace("types/"), "b"), "B");
  await release(await member.etcd.lock("typed"));
});

test("lists are paginated at one revision and stay within the prefix", async () => {
  const app = newStore();
  const pairs = Array.from({ length: 1500 }, (_, n) => [`i/${1000 + n}`, `v${n}`] as const);
  const progress: number[] = [];
  const onProgress = (written: number): void => void progress.push(written);
  assert.equal(await app.putAll(pairs, { onProgress }), 1500);
  assert.equal(progress.at(-1), 1500);
  assert.equal(progress.length, Math.ceil(1500 / 128));
  await app.put("j", "not below i/");
  const listing = app.list("i/");
  const keys: string[] = [];
  for await (const { key } of listing) {
    // The list must not include a change made while it is being read.
    if (keys.length === 0) await app.put("i/9999", "late");
    keys.push(key);
  }
  assert.deepEqual(keys, pairs.map(([key]) => key).sort());
  assert.equal(await app.count("i/"), 1501);
  assert.equal((await app.list("i/", { limit: 7 }).toArray()).length, 7);
  assert.equal((await app.list("i/", { revision: listing.revision }).toMap()).size, 1500);
  assert.equal(await app.deleteAll("i/"), 1501);
  assert.deepEqual([...(await app.list().toMap())], [["j", "not below i/"]]);
});

test("lists support after, descending order and keysOnly", async () => {
  const app = newStore();
  await app.putAll(Array.from({ length: 300 }, (_, n) => [`i/${100 + n}`, "1"] as const));
  await app.putAll({ h: "before", j: "behind" });
  const keys = async (options: ListOptions, prefix = "i/") =>
    (await app.list(prefix, options).toArray()).map(({ key }) => key);
  assert.deepEqual(await keys({ after: "i/397" }), ["i/398", "i/399"]);
  assert.deepEqual(await keys({ after: "i/397", order: "descending", limit: 2 }), [
    "i/396",
    "i/395",
  ]);
  const all = await keys({});
  assert.equal(all.length, 300);
  assert.deepEqual(await keys({ order: "descending" }), all.toReversed());
  assert.deepEqual(await keys({ after: "h" }), all);
  assert.deepEqual(await keys({ after: "j", order: "descending" }), all.toReversed());
  assert.deepEqual(await keys({ after: "j" }), []);
  assert.deepEqual(await keys({ after: "h", order: "descending" }), []);
  assert.deepEqual(await keys({ after: "i/399", order: "ascending" }, ""), ["j"]);
  const [first] = await app.typed("", json()).list("i/", { keysOnly: true }).toArray();
  assert.deepEqual([first!.key, first!.value, first!.version], ["i/100", undefined, 1]);
  // The annotation checks at compile time that keysOnly removes the value's type.
  const none: undefined = first!.value;
  assert.equal(none, undefined);
});

test("a bulk write can be aborted while it waits for its source", async () => {
  const app = newStore();
  const controller = new AbortController();
  async function* source(): AsyncGenerator<[string, string]> {
    yield ["a", "1"];
    setImmediate(() => controller.abort(new Error("enough")));
    await new Promise(() => {});
  }
  await assert.rejects(app.putAll(source(), { signal: controller.signal }), /enough/);
});

test("if a bulk write has two values for a key, the later value wins", async () => {
  const app = newStore();
  await app.putAll([
    ["a", "1"],
    ["b", "1"],
    ["a", "2"],
  ]);
  await app.putAll({ b: "2" });
  assert.deepEqual(Object.fromEntries(await app.list().toMap()), { a: "2", b: "2" });
});

test("a watch starts when it is created, and its events can have previous values", async () => {
  const app = newStore();
  await app.put("jobs/1", "old");
  const changes = app.watch("jobs/", { previous: true });
  await changes.started;
  await app.put("jobs/1", "new");
  await app.put("other", "x");
  await app.delete("jobs/1");
  const seen: unknown[] = [];
  for await (const { type, key, value, previous } of changes) {
    seen.push([type, key, value, previous]);
    if (type === "delete") break;
  }
  assert.deepEqual(seen, [
    ["put", "jobs/1", "new", "old"],
    ["delete", "jobs/1", undefined, "new"],
  ]);
});

test("a watch from a compacted revision throws", async () => {
  const app = newStore();
  const from = await app.put("a", "1");
  const last = await app.put("a", "2");
  await member.etcd.raw.kv.compact({ revision: last });
  const read = async () => {
    for await (const _ of app.watch("a", { from }));
  };
  await assert.rejects(read(), failsWith("Compacted", /compacted/));
  await assert.rejects(app.get("a", { revision: from }), failsWith("Compacted"));
});

test("an aborted signal ends calls, lists and watches with its reason", async () => {
  const app = newStore();
  const reason = new Error("enough");
  const aborted = AbortSignal.abort(reason);
  await assert.rejects(app.get("a", { signal: aborted }), reason);
  await assert.rejects(app.with({ signal: aborted }).put("a", "1"), reason);
  const controller = new AbortController();
  const changes = app.watch("", { signal: controller.signal });
  await changes.started;
  setImmediate(() => controller.abort(reason));
  await assert.rejects(async () => {
    for await (const _ of changes);
  }, reason);
});

test("a key with a time to live gets a lease, which other keys can share", async () => {
  const app = newStore();
  await app.put("a", "1", { ttlSeconds: 100 });
  const { lease } = (await app.entry("a"))!;
  const left = await member.etcd.raw.lease.leaseTimeToLive({ id: BigInt(`0x${lease}`) });
  assert.ok(left.ttl > 50 && left.ttl <= 100);
  await app.put("b", "1", { lease });
  await member.etcd.raw.lease.leaseRevoke({ id: BigInt(`0x${lease}`) });
  assert.equal(await app.count(), 0);
});

test("raw API responses work with JSON.stringify", async () => {
  const response = await member.etcd.raw.kv.range({ key: Uint8Array.of(65) });
  const { header } = JSON.parse(JSON.stringify(response));
  assert.equal(header.clusterId, String(response.header!.clusterId));
});

test("the stack trace of an error includes the caller", async () => {
  async function saveSettings(): Promise<void> {
    await member.etcd.put("", "x");
  }
  await assert.rejects(saveSettings(), (error: Error) => {
    assert.match(error.stack!, /saveSettings/);
    return true;
  });
  async function readTheFuture(): Promise<void> {
    await member.etcd.get("a", { revision: 1_000_000_000 });
  }
  await assert.rejects(readTheFuture(), (error: Error) => {
    assert.match(error.stack!, /readTheFuture/);
    return true;
  });
});
