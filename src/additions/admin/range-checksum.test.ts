import assert from "node:assert/strict";
import { test } from "node:test";
import { flipBitIn } from "../../../test/simulation/corruption.ts";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { FakeUnary } from "../../../test/support/fake-call.ts";
import { addChecksum, keyChecksum } from "../../base/key-checksum.ts";
import { latin1Bytes } from "../../base/latin1.ts";
import {
  decodeRangeChecksumResponse,
  encodeRangeChecksumRequest,
  encodeThrottleAddRequest,
} from "../../wire/generated/messages/quorate.ts";
import {
  decodeRangeResponse,
  encodeDeleteRangeRequest,
  encodePutRequest,
  encodeRangeRequest,
} from "../../wire/generated/messages/rpc-kv.ts";
import { encodeLeaseGrantRequest } from "../../wire/generated/messages/rpc-lease.ts";
import { encodeCompactionRequest } from "../../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../wire/generated/services.ts";

const PATH = Paths.Admin.RangeChecksum;

function start() {
  const cluster = TestCluster.started({ size: 1 });
  const { world } = cluster;
  const { machine } = cluster.node(1);
  const served = cluster.api(1);
  const send = (path: string, request: Uint8Array): void => served.invoke(path, request, () => {});
  const put = (key: string, value: string, lease = 0n): void =>
    send(
      Paths.KV.Put,
      encodePutRequest({ key: latin1Bytes(key), value: latin1Bytes(value), lease }),
    );
  return { world, machine, served, send, put };
}

const rangeOf = (key: string, rangeEnd: string, revision: number) => ({
  key: latin1Bytes(key),
  rangeEnd: latin1Bytes(rangeEnd),
  revision,
});
const ALL_AT_2 = encodeRangeChecksumRequest(rangeOf("\0", "\0", 2));

test("the checksum covers exactly the keys that a range returns at that revision", () => {
  const { served, send, put } = start();
  send(Paths.Lease.LeaseGrant, encodeLeaseGrantRequest({ id: -7n, ttl: 600 }));
  for (const [i, key] of [..."abcabdba"].entries()) put(key, "v".repeat(i), i === 4 ? -7n : 0n);
  send(Paths.KV.DeleteRange, encodeDeleteRangeRequest(rangeOf("b", "d", 0)));
  put("c", "again");
  send(Paths.KV.Compact, encodeCompactionRequest({ revision: 5 }));
  for (let revision = 5; revision <= 11; revision++) {
    for (const [key, end] of [
      ["\0", "\0"],
      ["b", ""],
      ["b", "d"],
      ["d", "a"],
    ] as const) {
      const range = rangeOf(key, end, revision);
      const { kvs } = served.invoke(Paths.KV.Range, encodeRangeRequest(range), decodeRangeResponse);
      assert.equal(
        served.invoke(PATH, encodeRangeChecksumRequest(range), decodeRangeChecksumResponse)
          .checksum,
        kvs.map((kv) => keyChecksum(kv.key, kv.value, kv.lease)).reduce(addChecksum, 0),
        `${key} to ${end} at ${revision}`,
      );
    }
  }
  const errorAt = (revision: number): string =>
    served.invokeForError(PATH, encodeRangeChecksumRequest(rangeOf("a", "", revision)));
  assert.match(errorAt(0), /must be positive/);
  assert.match(errorAt(4), /compacted/);
  assert.match(errorAt(12), /future revision/);
  assert.equal(served.member.mvcc.pins.count, 0);
});

test("a quiet range has a checksum below an automatic compaction, so revert can restore it", () => {
  const { served, send, put } = start();
  for (const key of "abbb") put(key, "v");
  served.member.state.compaction.schedule(5, "auto-maintenance");
  send(Paths.KV.DeleteRange, encodeDeleteRangeRequest(rangeOf("a", "", 0)));
  const requestFor = (key: string) => encodeRangeChecksumRequest(rangeOf(key, "", 3));
  const { checksum } = served.invoke(PATH, requestFor("a"), decodeRangeChecksumResponse);
  assert.equal(checksum, addChecksum(0, keyChecksum(latin1Bytes("a"), latin1Bytes("v"), 0n)));
  assert.match(served.invokeForError(PATH, requestFor("b")), /compacted/);
});

test("a member with a corrupted old value returns no checksum", () => {
  const { world, machine, served, put } = start();
  put("balance", "old-amount");
  put("balance", "new");
  world.runFor(1000);
  flipBitIn(machine.disk, "old-amount");
  const call = served.call(PATH, ALL_AT_2);
  assert.ok(world.runUntil(() => call.isDone, 10_000));
  assert.match(call.error!.message, /quarantined/);
});

test("a client that floods the member delays another by at most two scans", () => {
  const { world, served, put } = start();
  for (let i = 0; i < 40; i++) put(`key-${i}`, "v".repeat(100_000));
  const flood = Array.from({ length: 30 }, () => served.call(PATH, ALL_AT_2));
  const other = new FakeUnary();
  Object.assign(other, { remoteAddress: "10.0.0.2:1" });
  served.call(PATH, ALL_AT_2, other);
  assert.ok(world.runUntil(() => other.isDone, 10_000));
  assert.equal(other.error, undefined);
  assert.equal(flood.filter((call) => call.response !== undefined).length, 2);
  assert.match(flood.at(-1)!.error?.message ?? "", /too many/);
  // Canceled requests must not block the queue.
  for (const call of flood) call.isCanceled = true;
  served.invoke(PATH, ALL_AT_2, () => {});
});

test("Admin methods count as reads, in the client's statistics and in throttles", () => {
  const { served, send, put } = start();
  put("key", "v".repeat(1_200_000));
  send(PATH, ALL_AT_2);
  send(Paths.Admin.Forecast, new Uint8Array(0));
  const { activity, clients } = served.member.additions.usage;
  assert.equal(clients.readers()[0]?.reads, 2);
  assert.equal(activity.costlyRequests()[0]?.method, "RangeChecksum");
  const throttle = { selector: { address: "127.0.0.1" }, blockReads: true, durationMs: 60_000 };
  send(Paths.Admin.ThrottleAdd, encodeThrottleAddRequest(throttle));
  for (const path of [PATH, Paths.Admin.Forecast, Paths.Admin.Usage, Paths.Admin.TimeSeries]) {
    assert.match(served.invokeForError(path, new Uint8Array(0)), /too many/);
  }
  send(Paths.Admin.Status, new Uint8Array(0));
  send(Paths.Admin.ThrottleList, new Uint8Array(0));
});
