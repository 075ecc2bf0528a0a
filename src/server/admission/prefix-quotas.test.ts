import assert from "node:assert/strict";
import { test } from "node:test";
import { AppliedState, bytes } from "../../../test/model/applied-state.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { silentLogger } from "../../base/log.ts";
import { encodePutRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { encodeTxnRequest, type TxnRequestInit } from "../../wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { type Admission, PrefixQuotas, QuotaRoom } from "./prefix-quotas.ts";
import { QUOTA_KEYS, QUOTAS_MAX } from "./quota-keys.ts";

const lost = new RpcError(Code.Unavailable, "lost");

/** Reserves quota for a put. The caller must release the reservation. */
function admitPut(quotas: PrefixQuotas, key: string, valueBytes = 1): Admission {
  const body = encodePutRequest({ key: bytes(key), value: new Uint8Array(valueBytes) });
  return admitted(quotas, RequestField.Put, body);
}

function admitted(quotas: PrefixQuotas, field: number, body: Uint8Array): Admission {
  const waiter = { proposedAtMs: 0, settle: () => {}, fail: () => {} };
  return quotas.admission(field, body, 0, body.length, waiter);
}

class Bench {
  readonly applied = new AppliedState({ pinnedPrefixes: [QUOTA_KEYS] });
  readonly clock = new ManualClock();
  readonly quotas = new PrefixQuotas(this.applied.state.mvcc, silentLogger, this.clock);

  constructor(limits: Readonly<Record<string, string>> = {}) {
    for (const [prefix, limit] of Object.entries(limits)) this.limit(prefix, limit);
  }

  put(key: string, value = ""): void {
    this.applied.put(key, value);
    this.quotas.refresh();
  }

  limit(prefix: string, limits: string): void {
    this.put(QUOTA_KEYS + prefix, limits);
  }

  delete(key: string, rangeEnd = ""): void {
    this.applied.delete(key, rangeEnd);
    this.quotas.refresh();
  }

  /** Returns why a put would be rejected, without proposing it. */
  refusal(key: string, valueBytes = 1): string | undefined {
    const admission = admitPut(this.quotas, key, valueBytes);
    admission.cancel();
    return admission.refusal?.message;
  }
}

test("keys: a new key over the limit is rejected, existing keys may change", () => {
  const bench = new Bench({ "/jobs/": ":2" });
  bench.put("/jobs/a", "1");
  assert.equal(bench.refusal("/jobs/b/c"), undefined);
  bench.put("/jobs/b/c", "1");
  assert.equal(
    bench.refusal("/jobs/d"),
    'etcdserver: quota of prefix "/jobs/" exceeded: 2 of 2 keys',
  );
  assert.equal(bench.refusal("/jobs/a", 1000), undefined);
  assert.equal(bench.refusal("/jobs"), undefined, "not under the prefix");
  bench.delete("/jobs/a");
  assert.equal(bench.refusal("/jobs/d"), undefined);
});

test("puts count while they are proposed, and afterwards only if they were applied", () => {
  for (const limits of [":2", "300"]) {
    const bench = new Bench({ "/jobs/": limits });
    const first = admitPut(bench.quotas, "/jobs/a", 100);
    const again = admitPut(bench.quotas, "/jobs/a", 100);
    const second = admitPut(bench.quotas, "/jobs/b", 100);
    for (const { refusal } of [first, again, second]) assert.equal(refusal, null);
    const full = /exceeded: 0 of \d+ (keys|bytes)/;
    assert.match(bench.refusal("/jobs/c", 100) ?? "", full);
    first.fail(lost);
    assert.match(bench.refusal("/jobs/c", 100) ?? "", full, "the same key is still proposed");
    again.fail(lost);
    assert.equal(bench.refusal("/jobs/c", 100), undefined);
    second.settle(bench.applied.put("/jobs/b", "v".repeat(100)));
    assert.equal(bench.refusal("/jobs/c", 100), undefined);
    bench.put("/jobs/c", "v".repeat(100));
    // Writes through other members are noticed when the cached size expires.
    bench.clock.pass(100);
    assert.match(bench.refusal("/jobs/d", 100) ?? "", /exceeded: (2 of 2 keys|\d+ of 300 bytes)/);
    bench.delete("/jobs/c");
    assert.equal(bench.refusal("/jobs/d", 100), undefined, "a deletion frees quota immediately");
  }
});

test("bytes: the newest records at any depth under the prefix count, history does not", () => {
  const bench = new Bench({ "/t/x/": "2000" });
  for (let i = 0; i < 20; i++) bench.put("/t/x/deep/k", "v".repeat(900));
  bench.put("/t/other", "v".repeat(5000));
  const proposed = admitPut(bench.quotas, "/t/x/l", 900);
  assert.equal(proposed.refusal, null);
  assert.match(
    bench.refusal("/t/x/m", 900) ?? "",
    /quota of prefix "\/t\/x\/" exceeded: \d+ of 2000 bytes/,
  );
  assert.equal(bench.refusal("/t/x/deep/k", 900), undefined, "an overwrite of the same size fits");
  proposed.fail(lost);
  assert.equal(bench.refusal("/t/x/m", 900), undefined);
});

test("a prefix without its own accounting node is measured by a scan", () => {
  const bench = new Bench();
  for (let i = 0; i < 20; i++) bench.put(`/tenant/a/k${i}`, "v");
  for (let i = 0; i < 6000; i++) bench.put(`/tenant/t${i}/k`, "v".repeat(5000));
  const { space } = bench.applied.state.mvcc;
  assert.equal(space.tree.at("/tenant/a/"), undefined, "it was folded");
  bench.limit("/tenant/a/", "1M");
  const [state] = bench.quotas.states;
  assert.equal(state?.room.keys(), 20);
  const bytesBefore = state?.room.bytes() ?? 0;
  assert.ok(bytesBefore > 20 * 12 && bytesBefore < 20 * 60, `${bytesBefore}`);
  bench.delete("/tenant/a/k0", "/tenant/a/k1");
  assert.ok(state!.room.bytes() < bytesBefore);
  bench.limit("/tenant/a/", "300");
  assert.match(bench.refusal("/tenant/a/new") ?? "", /"\/tenant\/a\/" exceeded: \d+ of 300 bytes/);
});

test("a large prefix without its own node is scanned over several iterations", () => {
  const { applied, clock } = new Bench();
  const { mvcc } = applied.state;
  const keys = 20_000;
  for (let i = 0; i < keys; i++) applied.put(`/tenant/k${i}`, "v");
  const { index } = mvcc;
  const collect = index.collectLive;
  let visited = 0;
  index.collectLive = (...args) => {
    const count = collect.apply(index, args);
    visited += count;
    return count;
  };
  const quota = { prefix: "/tenant/k", bytesMax: 300_000, keysMax: Number.POSITIVE_INFINITY };
  const room = new QuotaRoom(mvcc, quota.prefix, clock);
  const refusal = (): string | null => {
    const full = room.hold(quota, "/tenant/key", 1);
    room.release("/tenant/key", false);
    return full;
  };
  assert.equal(refusal(), null, "the size is not known yet");
  assert.ok(visited < keys, `${visited} keys in the first iteration`);
  clock.pass(1);
  assert.equal(visited, keys);
  assert.match(refusal() ?? "", /^\d{6,} of 300000 bytes$/);
});

test("a prefix with a quota keeps its node, however many others there are", () => {
  const bench = new Bench({ "/tenant/a/": "200" });
  for (let i = 0; i < 6000; i++) bench.put(`/tenant/t${i}/k`, "v".repeat(50));
  bench.put("/tenant/a/k", "v".repeat(150));
  const { tree } = bench.applied.state.mvcc.space;
  assert.ok(tree.isClosed(tree.at("/tenant/")!));
  assert.notEqual(tree.at("/tenant/a/"), undefined);
  assert.notEqual(bench.refusal("/tenant/a/l", 10), undefined);
  assert.equal(bench.refusal("/tenant/b/l", 10), undefined);
});

test("a quota follows the changes of its key; an invalid one is listed with the reason", () => {
  const bench = new Bench();
  assert.equal(bench.refusal("/a/k"), undefined);
  bench.limit("/a/", ":0");
  assert.notEqual(bench.refusal("/a/k"), undefined);
  bench.limit("/a/", ":1");
  assert.equal(bench.refusal("/a/k"), undefined);
  bench.limit("/a/", "much");
  bench.limit("/b", "1");
  assert.deepEqual(
    bench.quotas.states.map(({ prefix, quota }) => [prefix, typeof quota]),
    [
      ["/a/", "string"],
      ["/b", "string"],
    ],
  );
  assert.equal(bench.refusal("/a/k"), undefined);
  bench.delete(QUOTA_KEYS, "quorate.io/quotas0");
  assert.deepEqual(bench.quotas.states, []);
});

test("quota keys do not count towards quotas, so that a quota can always be raised", () => {
  const bench = new Bench({ "quorate.io/": "0:0" });
  assert.equal(bench.refusal(`${QUOTA_KEYS}quorate.io/`), undefined);
  assert.notEqual(bench.refusal("quorate.io/other"), undefined);
});

test("a restarted member still enforces its quotas", () => {
  const { applied } = new Bench({ "/a/": ":0" });
  const again = applied.restarted({ pinnedPrefixes: [QUOTA_KEYS] });
  const quotas = new PrefixQuotas(again.state.mvcc, silentLogger, new ManualClock());
  quotas.refresh();
  assert.notEqual(admitPut(quotas, "/a/k").refusal, null);
});

test("quotas beyond the maximum number are not enforced", () => {
  const bench = new Bench();
  for (let i = 0; i < QUOTAS_MAX + 3; i++) bench.limit(`/q${1000 + i}/`, ":0");
  const [last, behind] = [`/q${1000 + QUOTAS_MAX - 1}/k`, `/q${1000 + QUOTAS_MAX}/k`];
  assert.notEqual(bench.refusal(last), undefined);
  assert.equal(bench.refusal(behind), undefined);
  assert.match(String(bench.quotas.states.at(-1)?.quota), /more than 64/);
});

test("a quota is enforced however many were set and removed before it", () => {
  const bench = new Bench();
  // An earlier version did not enforce the next quota after 130 of them, and looped forever after
  // 3584.
  for (let i = 0; i < 5000; i++) {
    bench.limit(`/gone/${i}/`, ":1");
    bench.delete(`${QUOTA_KEYS}/gone/${i}/`);
    if (i !== 130 && i !== 4999) continue;
    bench.limit("/jobs/", ":0");
    assert.notEqual(bench.refusal("/jobs/a"), undefined, `after ${i + 1} others`);
    bench.delete(`${QUOTA_KEYS}/jobs/`);
    assert.equal(bench.refusal("/jobs/a"), undefined);
  }
  for (let i = 0; i < 6000; i++) bench.put(`/tenant/t${i}/k`, "v");
  assert.ok(bench.applied.state.mvcc.space.tree.count <= 4096);
});

test("puts in transactions are checked, nested ones too", () => {
  const { quotas } = new Bench({ "q/": ":0" });
  const put = (key: string) => ({ requestPut: { key: bytes(key), value: bytes("") } });
  const refusal = (request: TxnRequestInit): RpcError | null =>
    admitted(quotas, RequestField.Txn, encodeTxnRequest(request)).refusal;
  assert.equal(refusal({ success: [put("p/a")] }), null);
  assert.notEqual(refusal({ success: [put("p/a")], failure: [put("q/a")] }), null);
  const nested = { requestTxn: { success: [put("q/b")] } };
  assert.notEqual(refusal({ success: [nested] }), null);
});

test("a failed transaction with thousands of puts releases its reservations", () => {
  const bench = new Bench({ "q/": ":3000" });
  const ops = Array.from({ length: 3000 }, (_, i) => ({ requestPut: { key: bytes(`q/${i}`) } }));
  const body = encodeTxnRequest({ success: ops });
  const admission = admitted(bench.quotas, RequestField.Txn, body);
  assert.equal(admission.refusal, null);
  assert.match(bench.refusal("q/more") ?? "", /exceeded: 0 of 3000 keys/);
  admission.fail(lost);
  bench.clock.pass(1);
  assert.equal(bench.refusal("q/more"), undefined);
});
