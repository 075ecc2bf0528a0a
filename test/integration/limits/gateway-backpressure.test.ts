// Gets of a large value through the JSON gateway, which together exceed the budget for clients.

import assert from "node:assert/strict";
import { once } from "node:events";
import { type IncomingMessage, request } from "node:http";
import { json } from "node:stream/consumers";
import { type TestContext, test } from "node:test";
import { setImmediate as nextIteration } from "node:timers/promises";
import { silentLogger } from "../../../src/base/log.ts";
import { collectAllGenerations } from "../../../src/io/garbage-collector.ts";
import { SharedBudget } from "../../../src/io/shared-budget.ts";
import { JsonGateway } from "../../../src/net/gateway/gateway.ts";
import { GrpcMetrics } from "../../../src/net/grpc/metrics.ts";
import { defaultLimits, STOPPED_READER_SECONDS } from "../../../src/net/limits.ts";
import { RangeResponse_DESCRIPTOR } from "../../../src/wire/generated/descriptors/rpc-kv.ts";
import { encodeRangeResponse } from "../../../src/wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { JsonMessagePrinter } from "../../../src/wire/json/to-json.ts";
import { unary } from "../../../src/wire/rpc.ts";
import { SteppedClock } from "../../support/manual-clock.ts";
import { TestServer } from "../../support/net/test-server.ts";

/** More than the kernel buffers for a socket, so that unread output stays in the process. */
const VALUE_BYTES = 12 << 20;
const BUDGET_BYTES = 80 << 20;
const CLIENTS = 7;
/** The JSON of three values fills half of the budget, and one more always gets a turn. */
const FITTING_COUNT = 4;
const RESPONSE = encodeRangeResponse({ kvs: [{ value: new Uint8Array(VALUE_BYTES) }] });

/** Starts the gets, and returns once each has either produced its value or is waiting. */
async function start(t: TestContext) {
  let producedCount = 0;
  const next = (): Uint8Array => {
    producedCount++;
    return RESPONSE;
  };
  const range = unary((call) => call.sendFrom!(RESPONSE.length, { next, close() {} }));
  const methods = new Map([[Paths.KV.Range, range]]);
  const clock = new SteppedClock();
  const budget = new SharedBudget(clock, BUDGET_BYTES);
  const metrics = new GrpcMetrics(methods);
  const limits = defaultLimits;
  const gateway = new JsonGateway({ clock, log: silentLogger, methods, limits, metrics, budget });
  const target = new TestServer({ methods, gateway, budget });
  const url = `http://${await target.listen()}/v3/kv/range`;
  t.after(() => target.close());
  const responses = Array.from({ length: CLIENTS }, async () => {
    const sent = request(url, { method: "POST", agent: false }).end("{}");
    const [response] = (await once(sent, "response")) as [IncomingMessage];
    return response;
  });
  await target.until(
    () => producedCount >= FITTING_COUNT && producedCount + budget.waitingCount === CLIENTS,
  );
  assert.equal(producedCount, FITTING_COUNT);
  const readAll = () => Promise.allSettled(responses.map(async (one) => json(await one)));
  return { target, budget, readAll };
}

test("gateway responses wait for memory, and all reach clients that read", async (t) => {
  const { budget, readAll } = await start(t);
  assert.ok((await readAll()).every(({ status }) => status === "fulfilled"));
  assert.equal(budget.evictionCount, 0);
});

test("gateway clients that have stopped reading make room for those that wait", async (t) => {
  const { target, readAll } = await start(t);
  target.clock.advance((STOPPED_READER_SECONDS + 1) * 1000);
  const served = (await readAll()).filter(({ status }) => status === "fulfilled");
  assert.equal(served.length, CLIENTS - FITTING_COUNT);
});

test("a printer that waits for its next chunk does not keep the previous one", async () => {
  const printer = new JsonMessagePrinter(RangeResponse_DESCRIPTOR, RESPONSE.length + 2, "spaced");
  const push = (): WeakRef<Uint8Array> => {
    const chunk = new Uint8Array(RESPONSE);
    printer.push(chunk);
    return new WeakRef(chunk);
  };
  const chunk = push();
  // A WeakRef keeps its target until the current job ends.
  await nextIteration();
  collectAllGenerations();
  assert.deepEqual([chunk.deref() === undefined, printer.isDone], [true, false]);
});
