// Responses whose items are larger than the clients' windows, and together exceed the budget.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { frame, RawClient } from "../../../test/support/net/raw-client.ts";
import { TestServer } from "../../../test/support/net/test-server.ts";
import { type Method, unary } from "../../wire/rpc.ts";
import { MIN_READ_BYTES_PER_SECOND, STOPPED_READER_SECONDS, TICK_MS } from "../limits.ts";
import { ErrorCode, FrameType, Setting } from "./frames.ts";

const BUDGET_BYTES = 8 << 20;
const ITEM = new Uint8Array(1_400_000);
/** Four items fill half of the budget, and one more always gets a turn. */
const FITTING_COUNT = 5;
const MAX_WINDOW_BYTES = 1 << 30;

async function start(t: TestContext) {
  const counts = { produced: 0, closed: 0 };
  const get = unary((call) => {
    const next = (): Uint8Array => {
      counts.produced++;
      return ITEM;
    };
    call.sendFrom!(ITEM.length, { next, close: () => counts.closed++ });
  });
  const medium = unary((call) => {
    call.reserve(call.isCongested ? 0 : 1);
    call.send();
  });
  const methods = new Map<string, Method>([
    ["/test.T/Get", get],
    ["/test.T/Medium", medium],
  ]);
  const target = new TestServer({ methods, limits: { maxHeldBytes: BUDGET_BYTES } });
  const address = await target.listen();
  t.after(() => target.close());
  const connect = (count: number, windowBytes = 65_535) => {
    const client = new RawClient(address).handshake([[Setting.InitialWindowSize, windowBytes]]);
    t.after(() => client.destroy());
    client.send(client.windowUpdate(0, MAX_WINDOW_BYTES));
    const ids = Array.from({ length: count }, (_, at) => 2 * at + 1);
    for (const id of ids) client.call(id, "/test.T/Get", Buffer.alloc(0));
    const resets = (): number[] =>
      client.frames
        .filter(({ type }) => type === FrameType.RstStream)
        .map(({ payload }) => payload.readUInt32BE(0));
    return {
      client,
      resets,
      /** Opens the first stream's window, and waits until the server has seen that. */
      async read(bytes: number): Promise<void> {
        const count = client.framesOf(FrameType.Settings, 0).length;
        client.send(client.windowUpdate(1, bytes), frame(FrameType.Settings, 0, 0));
        await client.until(() => client.framesOf(FrameType.Settings, 0).length > count);
      },
      async readAll(): Promise<void> {
        for (const id of ids) client.send(client.windowUpdate(id, 2 * ITEM.length));
        const isEnded = (id: number) => client.framesOf(FrameType.Headers, id).length === 2;
        await client.until(() => resets().length > 0 || ids.every(isEnded));
        assert.deepEqual([resets(), client.isClosed], [[], false]);
      },
    };
  };
  return { target, budget: target.server.budget, counts, connect };
}

for (const [connections, calls] of [
  [1, 20],
  [20, 1],
] as const) {
  test(`${calls} calls on each of ${connections} connections wait, and hold nothing`, async (t) => {
    const { target, budget, counts, connect } = await start(t);
    const readers = Array.from({ length: connections }, () => connect(calls));
    await target.until(
      () => counts.produced >= FITTING_COUNT && counts.produced + budget.waitingCount === 20,
    );
    assert.equal(counts.produced, FITTING_COUNT);
    await Promise.all(readers.map((reader) => reader.readAll()));
    assert.deepEqual([counts.closed, budget.evictionCount, budget.isCongested], [20, 0, false]);
  });
}

test("a client that stops reading is evicted only once another response waits", async (t) => {
  const { target, budget, counts, connect } = await start(t);
  const stopped = connect(FITTING_COUNT);
  await target.until(() => counts.produced === FITTING_COUNT);
  target.clock.advance(5 * STOPPED_READER_SECONDS * 1000);
  assert.equal(budget.evictionCount, 0);
  const reader = connect(1);
  await target.until(() => budget.waitingCount === 1);
  target.clock.advance(1000);
  await reader.readAll();
  await stopped.client.until(() => stopped.resets().length === FITTING_COUNT);
  assert.deepEqual(new Set(stopped.resets()), new Set([ErrorCode.EnhanceYourCalm]));
});

test("a client at the minimum rate is spared, and one below it is not", async (t) => {
  const { target, budget, counts, connect } = await start(t);
  const steady = connect(1);
  const slow = Array.from({ length: FITTING_COUNT - 1 }, () => connect(1));
  await target.until(() => counts.produced === FITTING_COUNT);
  const waiting = connect(1);
  await target.until(() => budget.waitingCount === 1);
  for (let second = 0; second <= STOPPED_READER_SECONDS; second++) {
    assert.equal(budget.evictionCount, 0);
    await steady.read(MIN_READ_BYTES_PER_SECOND);
    for (const reader of slow) await reader.read(MIN_READ_BYTES_PER_SECOND / 16);
    target.clock.advance(1000);
  }
  assert.equal(budget.evictionCount, slow.length);
  await Promise.all([steady.readAll(), waiting.readAll()]);
});

test("output in the socket of a client that has stopped reading counts too", async (t) => {
  const { target, budget, connect } = await start(t);
  const stopped = Array.from({ length: 24 }, () => connect(10, MAX_WINDOW_BYTES));
  for (const { client } of stopped) client.socket.pause();
  await target.until(() => {
    target.clock.advance(budget.waitingCount > 0 ? TICK_MS : 0);
    assert.ok(budget.usedBytes <= BUDGET_BYTES);
    return budget.evictionCount > 0;
  });
});

test("a call knows that others wait, and a canceled call stops waiting", async (t) => {
  const { target, budget, counts, connect } = await start(t);
  const isInPlace = async (): Promise<boolean> => {
    const { client } = connect(0);
    client.call(1, "/test.T/Medium", Buffer.alloc(0));
    return (await client.response(1)).body.length > 5;
  };
  assert.equal(await isInPlace(), true);
  const { client } = connect(FITTING_COUNT + 1);
  await target.until(() => counts.produced === FITTING_COUNT && budget.waitingCount === 1);
  assert.equal(await isInPlace(), false);
  client.send(client.reset(2 * FITTING_COUNT + 1, ErrorCode.Cancel));
  await target.until(() => budget.waitingCount === 0);
  client.destroy();
  await target.until(() => !budget.isCongested);
});

test("responses proceed one at a time while other output fills the share", async (t) => {
  const { budget, connect } = await start(t);
  budget.open("other", { evict: () => assert.fail() }).countUnsent(BUDGET_BYTES);
  await connect(10).readAll();
});
