import assert from "node:assert/strict";
import { test } from "node:test";
import { startSingleMember, TestCluster } from "../../../test/simulation/test-cluster.ts";
import { FakeStream, FakeUnary } from "../../../test/support/fake-call.ts";
import { QUOTA_KEY_PREFIX } from "../../server/admission/quota-keys.ts";
import { THROTTLE_PREFIX } from "../../server/admission/throttle-keys.ts";
import type { MemberOptions } from "../../server/options.ts";
import { Errors } from "../../wire/errors.ts";
import {
  type ClientSelectorInit,
  decodeThrottleResponse,
  encodeThrottleAddRequest,
  encodeThrottleRemoveRequest,
  type ThrottleAddRequestInit,
} from "../../wire/generated/messages/quorate.ts";
import {
  decodeAuthenticateResponse,
  encodeAuthenticateRequest,
  encodeAuthUserAddRequest,
  encodeAuthUserGrantRoleRequest,
} from "../../wire/generated/messages/rpc-auth.ts";
import { encodePutRequest, encodeRangeRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { encodeTxnRequest } from "../../wire/generated/messages/rpc-txn.ts";
import { METHODS, Paths } from "../../wire/generated/services.ts";
import { policyOf } from "../../wire/method-policy.ts";
import { ClientInfo } from "../../wire/rpc.ts";

const TOO_MANY = "etcdserver: too many requests";
const MINUTE_MS = 60_000;
const EMPTY = new Uint8Array(0);
const key = Buffer.from("k");
const PUT = encodePutRequest({ key });
const RUNAWAY = new ClientInfo("10.0.0.7:1", "batch", "loop/1");
const OPERATOR = new ClientInfo("10.0.0.1:1", "admin", "etcdctl");
const THROTTLED_METHODS = new Set(
  [...METHODS.keys()].filter((path) => policyOf(path).throttledAs === "write"),
);

class Harness {
  readonly cluster: TestCluster;

  constructor(size: number, options: Partial<MemberOptions> = {}) {
    this.cluster = TestCluster.started({ size, options });
  }

  call(path: string, request: Uint8Array, clientInfo = OPERATOR, memberId = 1): FakeUnary {
    const call = Object.assign(new FakeUnary(), { clientInfo });
    return this.cluster.api(memberId).complete(path, request, call);
  }

  stream(path: string, request: Uint8Array, clientInfo: ClientInfo, memberId: number): FakeStream {
    const call = Object.assign(new FakeStream(() => {}), { clientInfo });
    this.cluster.api(memberId).callServerStream(path, request, call);
    assert.ok(this.cluster.until(() => call.isCanceled));
    return call;
  }

  /** `put`, `add` and `remove` return the error message, or "" on success. */
  put(clientInfo: ClientInfo, memberId = 1): string {
    return this.call(Paths.KV.Put, PUT, clientInfo, memberId).error?.message ?? "";
  }

  add(request: ThrottleAddRequestInit): string {
    return (
      this.call(Paths.Admin.ThrottleAdd, encodeThrottleAddRequest(request)).error?.message ?? ""
    );
  }

  remove(selector: ClientSelectorInit, clientInfo = OPERATOR, memberId = 1): string {
    const request = encodeThrottleRemoveRequest({ selector });
    return (
      this.call(Paths.Admin.ThrottleRemove, request, clientInfo, memberId).error?.message ?? ""
    );
  }

  list(memberId = 1) {
    const { response } = this.call(Paths.Admin.ThrottleList, EMPTY, OPERATOR, memberId);
    return decodeThrottleResponse(response!).throttles;
  }
}

test("a throttle applies on all members, survives a restart, and is removed through any member", () => {
  const harness = new Harness(3);
  const { cluster } = harness;
  const selector = { certificateName: "batch" };
  assert.equal(harness.add({ selector, block: true }), "");
  cluster.stop(3);
  cluster.start(3);
  assert.ok(cluster.awaitReady());
  for (const memberId of [1, 2, 3]) {
    assert.equal(harness.list(memberId).length, 1);
    assert.deepEqual(
      [harness.put(RUNAWAY, memberId), harness.put(OPERATOR, memberId)],
      [TOO_MANY, ""],
    );
    assert.equal(harness.list(memberId)[0]!.rejected, 1);
  }
  // An operator who matches the throttle is not locked out.
  assert.equal(harness.remove(selector, RUNAWAY, 2), "");
  assert.ok(cluster.awaitApplied());
  for (const memberId of [1, 2, 3]) assert.equal(harness.put(RUNAWAY, memberId), "");
});

test("a throttle expires after an hour by default, and its key is deleted", () => {
  const harness = new Harness(1);
  const { cluster } = harness;
  harness.add({ selector: { agent: "loop/1" }, block: true });
  harness.add({ selector: { user: "other" }, block: true, durationMs: -1 });
  cluster.world.runFor(59 * MINUTE_MS);
  assert.equal(harness.put(RUNAWAY), TOO_MANY);
  const name = `${THROTTLE_PREFIX}agent=loop%2F1`;
  assert.notEqual(cluster.read(cluster.member(1), name), undefined);
  cluster.world.runFor(MINUTE_MS);
  assert.equal(harness.put(RUNAWAY), "");
  assert.deepEqual(
    harness.list().map(({ expiresInMs }) => expiresInMs),
    [-1],
  );
  assert.ok(cluster.until(() => cluster.read(cluster.member(1), name) === undefined));
});

test("all connections of a client share one rate", () => {
  const harness = new Harness(1);
  harness.add({ selector: { address: "10.0.0.7", agent: "loop/1" }, writesPerSecond: 3 });
  const puts = (): string[] =>
    [1, 2, 3, 4].map((port) => harness.put(new ClientInfo(`10.0.0.7:${port}`, "", "loop/1")));
  assert.deepEqual(puts(), ["", "", "", TOO_MANY]);
  assert.equal(harness.put(new ClientInfo("10.0.0.7:9", "", "other")), "");
  harness.cluster.world.runFor(5000);
  assert.deepEqual(puts(), ["", "", "", TOO_MANY]);
});

test("a write limit covers every way of writing, and no read", () => {
  const harness = new Harness(1);
  harness.add({ selector: { address: "10.0.0.7" }, block: true });
  const errorOf = (path: string, request: Uint8Array): string | undefined =>
    harness.call(path, request, RUNAWAY).error?.message;
  const { appliedIndex } = harness.cluster.member(1).status;
  for (const path of [...THROTTLED_METHODS, Paths.KV.DeleteRange])
    assert.equal(errorOf(path, PUT), TOO_MANY, path);
  for (const op of [{ requestPut: { key } }, { requestDeleteRange: { key } }]) {
    for (const txn of [{ success: [op] }, { failure: [{ requestTxn: { success: [op] } }] }]) {
      assert.equal(errorOf(Paths.KV.Txn, encodeTxnRequest(txn)), TOO_MANY);
    }
  }
  assert.equal(harness.cluster.member(1).status.appliedIndex, appliedIndex);
  assert.equal(errorOf(Paths.KV.Range, encodeRangeRequest({ key })), undefined);
  const readOnly = encodeTxnRequest({ success: [{ requestRange: { key } }] });
  assert.equal(errorOf(Paths.KV.Txn, readOnly), undefined);
  // A new method must be throttled, or be added to this list deliberately.
  const exempt =
    /\.(Watch|Cluster|Maintenance|Admin|Health)\/|\/(Txn|DeleteRange|Range|RangeStream|LeaseKeepAlive|LeaseTimeToLive|LeaseLeases|Leader|Observe|AuthStatus|Authenticate|(User|Role)(Get|List|Delete|Revoke\w+))$/;
  for (const path of METHODS.keys()) {
    assert.notEqual(THROTTLED_METHODS.has(path), exempt.test(path), path);
  }
});

test("a read limit covers every way of reading, and no write", () => {
  const harness = new Harness(3);
  assert.equal(harness.add({ selector: { agent: "loop/1" }, blockReads: true }), "");
  assert.ok(harness.cluster.awaitApplied());
  const list = { key, rangeEnd: Buffer.from("z") };
  const errorsOf = (clientInfo: ClientInfo, memberId: number) => {
    const requests = [
      [Paths.KV.Range, encodeRangeRequest(list)],
      [Paths.KV.Range, encodeRangeRequest({ key, serializable: true })],
      [Paths.KV.Txn, encodeTxnRequest({ success: [{ requestRange: list }] })],
    ] as const;
    const calls = requests.map(([path, request]) =>
      harness.call(path, request, clientInfo, memberId),
    );
    const stream = harness.stream(
      Paths.KV.RangeStream,
      encodeRangeRequest(list),
      clientInfo,
      memberId,
    );
    return new Set([...calls, stream].map(({ error }) => error?.message));
  };
  for (const memberId of [1, 2, 3]) {
    assert.deepEqual(errorsOf(RUNAWAY, memberId), new Set([TOO_MANY]));
    assert.deepEqual(errorsOf(OPERATOR, memberId), new Set([undefined]));
    assert.equal(harness.put(RUNAWAY, memberId), "");
  }
  const { writesPerSecond, readsPerSecond, rejected } = harness.list()[0]!;
  assert.deepEqual([writesPerSecond, readsPerSecond, rejected], [-1, 0, 4]);
  assert.equal(harness.remove({ agent: "loop/1" }, RUNAWAY), "");
  assert.deepEqual(errorsOf(RUNAWAY, 1), new Set([undefined]));
});

test("reads that exceed their rate do not use up the rate for writes", () => {
  const harness = new Harness(1);
  harness.add({ selector: { agent: "loop/1" }, writesPerSecond: 1, readsPerSecond: 2 });
  const get = () =>
    harness.call(Paths.KV.Range, encodeRangeRequest({ key }), RUNAWAY).error?.message;
  assert.deepEqual([get(), get(), get()], [undefined, undefined, TOO_MANY]);
  assert.deepEqual([harness.put(RUNAWAY), harness.put(RUNAWAY)], ["", TOO_MANY]);
  harness.cluster.world.runFor(1000);
  assert.equal(get(), undefined);
});

test("a throttle selects an authenticated user, and expires while authentication is enabled", () => {
  const server = startSingleMember();
  const call = (path: string, request: Uint8Array, token?: string): FakeUnary => {
    const pending = server.call(path, request, new FakeUnary(token === undefined ? {} : { token }));
    assert.ok(server.world.runUntil(() => pending.isDone, MINUTE_MS));
    return pending;
  };
  const users = ["root", "alice"];
  for (const name of users) {
    call(Paths.Auth.UserAdd, encodeAuthUserAddRequest({ name, password: "p" }));
    call(Paths.Auth.UserGrantRole, encodeAuthUserGrantRoleRequest({ user: name, role: "root" }));
  }
  assert.equal(call(Paths.Auth.AuthEnable, EMPTY).error, undefined);
  const [root, alice] = users.map((name) => {
    const request = encodeAuthenticateRequest({ name, password: "p" });
    return decodeAuthenticateResponse(call(Paths.Auth.Authenticate, request).response!).token;
  });
  const add = encodeThrottleAddRequest({
    selector: { user: "alice" },
    block: true,
    durationMs: 5000,
  });
  assert.notEqual(call(Paths.Admin.ThrottleAdd, add).error, undefined);
  assert.equal(call(Paths.Admin.ThrottleAdd, add, root).error, undefined);
  assert.equal(call(Paths.KV.Put, PUT, alice).error?.message, TOO_MANY);
  assert.equal(call(Paths.KV.Put, PUT, root).error, undefined);
  assert.ok(
    server.world.runUntil(
      () => !server.member.admission.rateLimiter.hasThrottleRules("write"),
      MINUTE_MS,
    ),
  );
});

test("removing a throttle that does not exist is an error that lists the active ones", () => {
  const harness = new Harness(1);
  harness.add({ selector: { certificateName: "batch", address: "10.0.0.7" }, block: true });
  assert.equal(
    harness.remove({ certificateName: "batch" }),
    "etcdserver: no throttle has the selector cn=batch (active: cn=batch address=10.0.0.7)",
  );
  assert.equal(harness.put(RUNAWAY), TOO_MANY);
});

test("invalid throttles are rejected, and IPv6 addresses match in any notation", () => {
  const harness = new Harness(1);
  const selector = { user: "a" };
  for (const request of [
    { block: true },
    { selector: {}, block: true },
    { selector },
    { selector, writesPerSecond: -1 },
    { selector, writesPerSecond: 1, block: true },
    { selector, block: true, readsPerSecond: -1 },
    { selector, readsPerSecond: 1, blockReads: true },
    { selector, block: true, durationMs: -2 },
    { selector: { agent: "x".repeat(3000) }, block: true },
    ...["10.0.0.7:1", "n7.example", "10.0.7", "[::1]:1"].map((address) => ({
      selector: { address },
      block: true,
    })),
  ]) {
    assert.match(harness.add(request), /invalid throttle/, JSON.stringify(request));
  }
  assert.equal(harness.add({ selector: { address: "FD00:0::07" }, block: true }), "");
  assert.equal(harness.put(new ClientInfo("[fd00::7]:1")), TOO_MANY);
});

test("malformed throttle keys are ignored", () => {
  const harness = new Harness(1);
  const { cluster } = harness;
  for (const name of ["", "%", "host=x", "user="])
    cluster.put(cluster.member(1), THROTTLE_PREFIX + name, "rate=0");
  cluster.put(cluster.member(1), `${THROTTLE_PREFIX}cn=batch`, "none");
  cluster.put(cluster.member(1), `${THROTTLE_PREFIX}address=10.0.0.7`, "expires=999999999999999");
  assert.ok(cluster.awaitResponses());
  assert.deepEqual([harness.list(), harness.put(RUNAWAY)], [[], ""]);
});

test("throttles and prefix quotas can be changed while the backend quota is exhausted", () => {
  const harness = new Harness(3, { quotaBackendBytes: 200_000, autoMaintenance: "off" });
  const { cluster } = harness;
  const put = (name: string, value: string): string => {
    const request = encodePutRequest({ key: Buffer.from(name), value: Buffer.from(value) });
    return harness.call(Paths.KV.Put, request, OPERATOR, 2).error?.message ?? "";
  };
  for (let n = 0; put(`/logs/${n}`, "x".repeat(20_000)) === ""; n++) cluster.world.runFor(200);
  cluster.world.runFor(1000);
  const request = { selector: { user: "a" }, block: true };
  const changes = [
    () => harness.add(request),
    () => put(`${QUOTA_KEY_PREFIX}/logs/`, "100K"),
    () => harness.remove(request.selector),
  ];
  for (const change of changes) {
    assert.equal(change(), "");
    cluster.world.runFor(1000);
    for (const { status } of cluster.running) assert.equal(status.alarms.length, 1);
  }
  assert.equal(cluster.member(3).admission.prefixQuotas.states.length, 1);
  assert.equal(put(`${THROTTLE_PREFIX}large`, "x".repeat(20_000)), Errors.NoSpace.message);
  assert.equal(harness.put(RUNAWAY), Errors.NoSpace.message);
});

test("puts under the control prefix exceed the backend quota only by a bounded amount", () => {
  const harness = new Harness(1, { quotaBackendBytes: 1, autoMaintenance: "off" });
  const countAccepted = (keyOf: (n: number) => string): number => {
    for (let n = 0; n < 300; n++) {
      const request = encodePutRequest({ key: Buffer.from(keyOf(n)), value: Buffer.alloc(4000) });
      const { error } = harness.call(Paths.KV.Put, request, OPERATOR, 1);
      if (error?.message === Errors.NoSpace.message) return n;
    }
    return Number.POSITIVE_INFINITY;
  };
  assert.equal(
    countAccepted((n) => `quorate.io/other/${n}`),
    0,
  );
  // Both new keys and history count, and one kind of setting cannot block the other.
  for (const keyOf of [(n: number) => `${QUOTA_KEY_PREFIX}${n}/a`, () => `${THROTTLE_PREFIX}a`]) {
    const count = countAccepted(keyOf);
    assert.ok(count > 250 && count < 265, `${count} puts were accepted`);
  }
});
