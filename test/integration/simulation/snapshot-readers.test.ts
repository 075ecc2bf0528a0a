// Requests that a follower is serving while it installs a snapshot. Neither may fail the other.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  decodeRangeResponse,
  encodeRangeRequest,
  SortOrder,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  encodeCompactionRequest,
  encodeTxnRequest,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { RequestField } from "../../../src/wire/internal-raft-request.ts";
import type { ResponseSource, ResponseStream } from "../../../src/wire/rpc.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { FakeUnary } from "../../support/fake-call.ts";
import { overrideLimits } from "../../support/override-limits.ts";
import { SEED } from "../../support/seed.ts";

const KEYS = 2500;
const ALL = { key: Buffer.of(0), rangeEnd: Buffer.of(0), serializable: true };
const OPTIONS = { snapshotCount: 50, snapshotCatchupEntries: 10 };

class SlowCall extends FakeUnary {
  source: ResponseSource | undefined;
  sizeBytes = 0;
  isAborted = false;

  sendFrom(sizeBytes: number, source: ResponseSource): ResponseStream {
    this.source = source;
    this.sizeBytes = sizeBytes;
    return { abort: () => (this.isAborted = true) };
  }
}

function start() {
  overrideLimits({ MAX_IN_PLACE_BYTES: 100 });
  const cluster = TestCluster.started({ seed: SEED, size: 3, options: OPTIONS });
  const { world } = cluster;
  const leader = cluster.leader!;
  const follower = cluster.running.find((member) => member !== leader)!;
  const machine = BigInt(cluster.numberOf(follower));
  const { methods } = cluster.api(follower);
  cluster.putMany(leader, KEYS);
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  const send = <Call extends FakeUnary>(path: string, request: Uint8Array, call: Call): Call => {
    const method = methods.get(path)!;
    assert.ok(method.kind === "unary");
    method.handle(call, request, 0, request.length);
    return call;
  };
  /**
   * Deletes and compacts all keys while the follower is away. Returns when it begins to install.
   */
  const beginInstall = (): void => {
    world.network.isolate(machine);
    cluster.delete(leader, "\0", "\0");
    for (let n = 0; n < 400; n++) cluster.put(leader, "other", "x".repeat(5000));
    assert.ok(cluster.awaitResponses());
    const request = encodeCompactionRequest({ revision: leader.mvcc.currentRevision });
    leader.admission.chain.writeInternal(RequestField.Compaction, request, {
      settle() {},
      fail() {},
    });
    world.runFor(10_000);
    world.network.heal();
    assert.ok(cluster.until(() => follower.tasks.runningNames.includes("snapshot installation")));
  };
  return { cluster, leader, follower, disk: world.machine(machine).disk, send, beginInstall };
}

for (const [path, request] of [
  [Paths.KV.Range, encodeRangeRequest(ALL)],
  [Paths.KV.Txn, encodeTxnRequest({ success: Array(4).fill({ requestRange: ALL }) })],
] as const) {
  test(`overlapping calls of ${path} succeed, and do not starve an installation`, () => {
    const { cluster, follower, send, beginInstall } = start();
    beginInstall();
    const calls: FakeUnary[] = [];
    while (follower.tasks.runningNames.includes("snapshot installation")) {
      assert.ok(calls.length < 500, "the installation is starved");
      if (calls.filter((call) => !call.isDone).length < 4)
        calls.push(send(path, request, new FakeUnary()));
      cluster.world.schedule.step();
    }
    assert.ok(cluster.until(() => calls.every((call) => call.response !== undefined)));
  });
}

test("streamed ranges outlive an installation that lacks their revision, until space is short", (t) => {
  const { cluster, follower, disk, send, beginInstall } = start();
  const requests = [ALL, { ...ALL, sortOrder: SortOrder.DESCEND }, { ...ALL, keysOnly: true }].map(
    (r) => encodeRangeRequest(r),
  );
  const expected = requests.map((request) => send(Paths.KV.Range, request, new FakeUnary()));
  const calls = requests.map((request) => send(Paths.KV.Range, request, new SlowCall()));
  const stalled = send(Paths.KV.Range, requests[0]!, new SlowCall());
  beginInstall();
  const heads = calls.map(({ source }) => [1, 2].map(() => Buffer.from(source!.next(1000))));
  assert.ok(cluster.awaitApplied());
  for (const [at, call] of calls.entries()) {
    let response = Buffer.concat(heads[at]!);
    while (response.length < call.sizeBytes) {
      assert.ok(!call.isAborted);
      response = Buffer.concat([response, call.source!.next(10_000)]);
      cluster.world.runFor(200);
    }
    call.source!.close();
    assert.equal(decodeRangeResponse(response).kvs.length, KEYS);
    assert.ok(response.equals(expected[at]!.response!));
  }
  assert.ok(!stalled.isAborted);
  t.mock.method(disk, "freeBytes", () => 1);
  assert.ok(cluster.until(() => stalled.isAborted));
  assert.ok(!follower.tasks.runningNames.includes("old readers"));
});

test("a streamed transaction outlives an installation too", () => {
  const { cluster, leader, send, beginInstall } = start();
  cluster.put(leader, "single", "value");
  assert.ok(cluster.awaitResponses() && cluster.awaitApplied());
  const single = { key: Buffer.from("single"), serializable: true };
  const request = encodeTxnRequest({ success: [{ requestRange: ALL }, { requestRange: single }] });
  const expected = send(Paths.KV.Txn, request, new FakeUnary());
  const call = send(Paths.KV.Txn, request, new SlowCall());
  beginInstall();
  assert.ok(cluster.awaitApplied());
  let response = Buffer.alloc(0);
  while (response.length < call.sizeBytes) {
    assert.ok(!call.isAborted);
    response = Buffer.concat([response, call.source!.next(10_000)]);
    cluster.world.runFor(200);
  }
  call.source!.close();
  assert.ok(response.equals(expected.response!));
});

test("a physical compaction waits for the unfinished compaction in a snapshot", (t) => {
  const { cluster, leader, follower, send, beginInstall } = start();
  const [, step] = [leader, follower].map(({ state }) =>
    t.mock.method(state.compaction, "step", () => "blocked"),
  );
  const request = encodeCompactionRequest({ revision: KEYS, physical: true });
  const call = send(Paths.KV.Compact, request, new FakeUnary());
  assert.ok(cluster.until(() => follower.mvcc.compactRevision === KEYS));
  beginInstall();
  assert.ok(cluster.awaitApplied());
  cluster.world.runFor(1000);
  assert.ok(!call.isDone);
  step!.mock.restore();
  assert.ok(cluster.until(() => call.response !== undefined));
});
