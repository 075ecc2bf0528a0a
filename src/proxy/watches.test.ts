import assert from "node:assert/strict";
import { test } from "node:test";
import { SimRandom } from "../../test/simulation/sim-random.ts";
import { FakeStream } from "../../test/support/fake-call.ts";
import { FakeCluster, FakeConnection, SkippingClock } from "../../test/support/fake-cluster.ts";
import { until } from "../../test/support/until.ts";
import { bytes } from "../client/rpc/bytes.ts";
import { dial } from "../client/rpc/dial.ts";
import {
  decodeWatchRequest,
  decodeWatchResponse,
  encodeWatchRequest,
  encodeWatchResponse,
  type WatchResponse,
} from "../wire/generated/codecs/rpc-watch.ts";
import { WatchCoalescer } from "./watches.ts";

test("a response without a header cancels the watcher that it belongs to", async () => {
  const stream = () => [encodeWatchResponse({ created: true })];
  const upstream = dial({
    endpoints: ["a:1"],
    clock: new SkippingClock(),
    random: new SimRandom(1),
    connect: () => new FakeConnection(() => new Uint8Array(0), { stream }),
  });
  const responses: WatchResponse[] = [];
  const call = new FakeStream((message) => responses.push(decodeWatchResponse(message)));
  const request = encodeWatchRequest({ createRequest: { key: bytes("k") } });
  const handler = new WatchCoalescer(upstream, () => {}).open(call, {}, (same) => same);
  handler.onMessage(request, 0, request.length);
  await until(() => responses.length > 0);
  const { created, canceled, cancelReason } = responses[0]!;
  assert.deepEqual([created, canceled], [true, true]);
  assert.match(cancelReason, /the server's response has no header/);
});

test("merging watchers requests progress only if a client is waiting for it", async () => {
  const cluster = new FakeCluster();
  const coalescer = new WatchCoalescer(cluster.client().engine, () => {});
  const responses: WatchResponse[] = [];
  const call = new FakeStream((message) => responses.push(decodeWatchResponse(message)));
  const handler = coalescer.open(call, {}, (same) => same);
  const request = encodeWatchRequest({ createRequest: { key: bytes("k") } });
  for (let n = 0; n < 5; n++) handler.onMessage(request, 0, request.length);
  await until(() => responses.length === 5);
  cluster.put("k", "v");
  await until(() => responses.length === 10);
  handler.onCancel();
  const { calls } = cluster.connection;
  assert.equal(coalescer.coalescedResponses.value, 4);
  assert.ok(calls.every(({ message }) => !decodeWatchRequest(message).progressRequest));
});
