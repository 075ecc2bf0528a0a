import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { FakeStream } from "../../../test/support/fake-call.ts";
import { SyncedWatchers } from "../../state/watch/synced-watchers.ts";
import { Backend } from "../../storage/backend.ts";
import {
  decodeWatchResponse,
  encodeWatchRequest,
} from "../../wire/generated/messages/rpc-watch.ts";
import { Paths } from "../../wire/generated/services.ts";

/** Each fills a chunk of the write buffer. */
const VALUES = ["a", "b", "c", "d"].map((letter) => letter.repeat(200_000));

/** Returns which values reach a watcher intact if their delivery waits until after their commit. */
function deliverLate(t: TestContext): boolean[] {
  const cluster = TestCluster.started({ size: 1 });
  const responses: Buffer[] = [];
  const call = new FakeStream((bytes) => responses.push(Buffer.from(bytes)));
  const request = encodeWatchRequest({ createRequest: { key: Buffer.from("key") } });
  cluster.api(1).open(Paths.Watch.Watch, call).onMessage(request, 0, request.length);
  const flush = t.mock.method(SyncedWatchers.prototype, "flush", () => {});
  for (const value of VALUES) cluster.put(cluster.leader!, "key", value);
  cluster.leader!.backend.commit();
  cluster.world.runFor(1000);
  assert.equal(responses.filter((bytes) => decodeWatchResponse(bytes).created).length, 1);
  assert.equal(responses.length, 1);
  flush.mock.restore();
  cluster.leader!.watch.flush();
  cluster.world.runFor(1000);
  const received = Buffer.concat(responses);
  return VALUES.map((value) => received.includes(value));
}

test("an event that is sent after its record was committed has its value", (t) => {
  assert.deepEqual(deliverLate(t), [true, true, true, true]);
});

test("watchers that keep the records without borrowing them send garbage", (t) => {
  t.mock.method(Backend.prototype, "lendRecords", () => {});
  assert.deepEqual(deliverLate(t), [false, false, false, true]);
});
