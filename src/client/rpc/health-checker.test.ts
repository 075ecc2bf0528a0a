import assert from "node:assert/strict";
import { after, test } from "node:test";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import {
  FakeConnection,
  type Responder,
  SkippingClock,
} from "../../../test/support/fake-cluster.ts";
import { Errors } from "../../wire/errors.ts";
import { encodePutResponse, encodeRangeResponse } from "../../wire/generated/messages/rpc-kv.ts";
import { HealthPaths } from "../../wire/generated/paths/health.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { bytes } from "./bytes.ts";
import { dial } from "./dial.ts";
import { Kv } from "./kv.ts";

const key = bytes("k");
const never = new Promise<never>(() => {});

/** A fake member that responds to health checks with `health` and to other calls with `respond`. */
function member(
  health: () => Uint8Array | Promise<Uint8Array>,
  respond: Responder,
): FakeConnection {
  return new FakeConnection((call) => (call.path === HealthPaths.Check ? health() : respond(call)));
}

const healthy = (): Uint8Array => new Uint8Array(0);
const leaderless = (): never => {
  throw new RpcError(Code.Unavailable, Errors.NoLeader.message);
};
const unresponsive = (): Promise<never> => never;
const found = (): Uint8Array => encodeRangeResponse({ count: 1 });

function connect(...connections: FakeConnection[]): Kv {
  return connectAt(new SkippingClock(), ...connections);
}

function connectAt(clock: SkippingClock, ...connections: FakeConnection[]): Kv {
  let next = 0;
  const engine = dial({
    endpoints: connections.map((_, index) => `127.0.0.1:${index + 1}`),
    clock,
    random: new SimRandom(1),
    healthChecks: true,
    connect: () => connections[next++]!,
  });
  after(() => engine.close());
  return new Kv(engine);
}

test("a read fails over from a leaderless or unresponsive member to a healthy member", async () => {
  for (const health of [leaderless, unresponsive]) {
    const partitioned = member(health, () => never);
    const kv = connect(partitioned, member(healthy, found));
    assert.equal((await kv.range({ key })).count, 1);
    assert.equal(partitioned.reconnectReasons.length, health === unresponsive ? 1 : 0);
    // Later calls avoid it.
    const before = partitioned.calls.length;
    for (let n = 0; n < 4; n++) await kv.range({ key });
    assert.equal(partitioned.calls.length, before);
  }
});

test("calls do not fail over while no member has a leader", async () => {
  let isElected = false;
  let respond = (_: Uint8Array): void => {};
  const health = (): Uint8Array => (isElected ? healthy() : leaderless());
  const first = member(health, () => new Promise((resolve) => (respond = resolve)));
  const other = member(health, found);
  const read = connect(first, other).range({ key });
  while (other.calls.length < 3) await new Promise(setImmediate);
  isElected = true;
  respond(encodeRangeResponse({ count: 2 }));
  assert.equal((await read).count, 2);
});

test("calls to the only member are retried with exponential backoff while it is leaderless", async () => {
  const only = member(leaderless, () => never);
  const clock = new SkippingClock();
  void connectAt(clock, only).range({ key });
  while (clock.monotonicMs() < 100_000) await new Promise(setImmediate);
  const reads = only.calls.filter(({ path }) => path !== HealthPaths.Check);
  // After 3, 9, 21, 45 and 93 seconds.
  assert.equal(reads.length, 6);
});

test("an unresponsive connection is replaced immediately, even with a single member", async () => {
  let isHalfOpen = true;
  const respond = (now: () => Uint8Array) => () => (isHalfOpen ? never : now());
  const only = member(respond(healthy), respond(found));
  const clock = new SkippingClock();
  only.reconnect = () => {
    isHalfOpen = false;
  };
  assert.equal((await connectAt(clock, only).range({ key })).count, 1);
  assert.ok(clock.monotonicMs() < 4000);
});

test("a write fails over to another member only if it is idempotent", async () => {
  const respond = (): Uint8Array => encodePutResponse({ header: { revision: 7 } });
  const partitioned = member(leaderless, () => never);
  const alternative = member(healthy, respond);
  const kv = connect(partitioned, alternative);
  void kv.put({ key });
  while (partitioned.reconnectReasons.length === 0) await new Promise(setImmediate);
  assert.deepEqual(partitioned.reconnectReasons, [Errors.NoLeader.message]);
  const isWrite = ({ path }: { readonly path: string }): boolean => path !== HealthPaths.Check;
  assert.equal(alternative.calls.filter(isWrite).length, 0);
  const again = connect(
    member(leaderless, () => never),
    member(healthy, respond),
  );
  assert.equal((await again.put({ key }, { idempotent: true })).header?.revision, 7);
});

test("health checks run only while calls are open", async () => {
  const only = member(healthy, found);
  const kv = connect(only);
  await kv.range({ key });
  for (let i = 0; i < 20; i++) await new Promise(setImmediate);
  assert.equal(only.calls.length, 1);
});

test("calls recover within two election timeouts when all connections go half-open", async () => {
  const clock = new SkippingClock();
  const members = [0, 1, 2].map(() => {
    let isHalfOpen = true;
    const respond = (now: () => Uint8Array) => () => (isHalfOpen ? never : now());
    const connection = member(respond(healthy), respond(found));
    connection.reconnect = () => {
      isHalfOpen = false;
    };
    return connection;
  });
  const beganMs = clock.monotonicMs();
  await connectAt(clock, ...members).range({ key });
  // The clock is simulated.
  const tookMs = clock.monotonicMs() - beganMs;
  assert.ok(tookMs < 2000, `${tookMs} ms`);
});

test("a retryable call fails over from a connection that received GOAWAY", async () => {
  const retiring = member(healthy, () => never);
  const read = connect(retiring, member(healthy, found)).range({ key });
  while (retiring.calls.length < 2) await new Promise(setImmediate);
  // After GOAWAY, probes use the next connection, which may lead to a different member.
  retiring.become("failed");
  retiring.become("ready");
  assert.equal((await read).count, 1);
});

test("a member is not considered unresponsive while its connection transfers data", async () => {
  const clock = new SkippingClock();
  const slow = member(unresponsive, () => never);
  void connectAt(clock, slow).put({ key });
  while (clock.monotonicMs() < 20_000) {
    slow.progress++;
    await new Promise(setImmediate);
  }
  assert.deepEqual(slow.reconnectReasons, []);
  while (slow.reconnectReasons.length === 0) await new Promise(setImmediate);
  assert.ok(clock.monotonicMs() < 22_000);
});
