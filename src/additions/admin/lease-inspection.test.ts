import assert from "node:assert/strict";
import { test } from "node:test";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { FakeStream } from "../../../test/support/fake-call.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import { Errors } from "../../wire/errors.ts";
import {
  decodeLeasesResponse,
  encodeLeasesRequest,
} from "../../wire/generated/messages/quorate.ts";
import {
  encodeDeleteRangeRequest,
  encodePutRequest,
} from "../../wire/generated/messages/rpc-kv.ts";
import {
  encodeLeaseGrantRequest,
  encodeLeaseKeepAliveRequest,
  encodeLeaseRevokeRequest,
} from "../../wire/generated/messages/rpc-lease.ts";
import { encodeCompactionRequest } from "../../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../wire/generated/services.ts";

/** Member 1 is the leader, and member 3 receives everything but renewals. */
function start() {
  const cluster = TestCluster.started({ size: 3 });
  cluster.elect(1);
  const send = (path: string, request: Uint8Array): void =>
    cluster.api(3).invoke(path, request, () => {});
  const put = (key: string, lease: bigint): void =>
    send(Paths.KV.Put, encodePutRequest({ key: latin1Bytes(key), lease }));
  return {
    cluster,
    send,
    put,
    grant(id: bigint, ttl: number, key?: string): void {
      send(Paths.Lease.LeaseGrant, encodeLeaseGrantRequest({ id, ttl }));
      if (key !== undefined) put(key, id);
    },
    renew(at: number, id: bigint, name: string): void {
      const call = new FakeStream(() => {});
      call.clientInfo.agent = name;
      const request = encodeLeaseKeepAliveRequest({ id });
      const stream = cluster.api(at).open(Paths.Lease.LeaseKeepAlive, call);
      stream.onMessage(request, 0, request.length);
      cluster.world.runFor(50);
      stream.onCancel();
    },
    inspect(prefix = "", limit = 0) {
      const request = encodeLeasesRequest({ prefix: latin1Bytes(prefix), limit });
      return cluster.api(3).invoke(Paths.Admin.Leases, request, decodeLeasesResponse);
    },
  };
}

test("the last renewal is found on any member, and is unknown once that member has lost it", () => {
  const { cluster, grant, renew, inspect } = start();
  const last = () => inspect().leases[0]!.lastRenewal!;
  grant(1n, 600, "key");
  assert.equal(last().isGrant, true);
  renew(1, 1n, "first");
  cluster.world.runFor(5000);
  renew(2, 1n, "second");
  cluster.world.runFor(3000);
  assert.deepEqual([last().client?.agent, Math.round(last().ageMs / 1000)], ["second", 3]);
  assert.equal(Math.round(inspect().leases[0]!.remainingMs / 1000), 597);

  cluster.kill(2);
  assert.match(inspect().errors.join(), /^failed to query m2/);
  assert.deepEqual([last().client, last().earlierClient?.agent], [undefined, "first"]);
  cluster.start(2);
  assert.ok(cluster.awaitReady());
  assert.equal(last().client, undefined);
  assert.ok(last().ageMs > 3000, "the leader still knows the time");
  cluster.elect(3);
  assert.deepEqual([last().client, last().ageMs], [undefined, -1]);
});

test("only renewed leases that expired with keys are recorded", () => {
  const { cluster, send, grant, renew, inspect } = start();
  grant(1n, 10, "expires");
  grant(2n, 10, "never-renewed");
  grant(3n, 10);
  grant(4n, 10, "revoked");
  for (const id of [1n, 3n, 4n]) renew(2, id, "app");
  cluster.world.runFor(8000);
  send(Paths.Lease.LeaseRevoke, encodeLeaseRevokeRequest({ id: 4n }));
  cluster.world.runFor(5000);
  const rows = () =>
    inspect().expired.map(({ lease, ageMs, confirmed, revision }) => {
      const { client, earlierClient, ageMs: renewedMs } = lease!.lastRenewal!;
      const silence = renewedMs < 0 ? "unknown" : Math.round((renewedMs - ageMs) / 1000);
      return [
        latin1(lease!.keys[0]!),
        revision,
        (client ?? earlierClient)?.agent,
        silence,
        confirmed,
      ];
    });
  const { revision } = cluster.member(3).status;
  assert.deepEqual(rows(), [["expires", revision, "app", 10, true]]);
  assert.deepEqual(inspect("other").expired, []);
  cluster.kill(1);
  assert.deepEqual(rows(), [["expires", revision, "app", "unknown", false]]);
});

test("a lease that expires after its client's member and the leader died is still listed", () => {
  const { cluster, grant, renew, inspect } = start();
  grant(1n, 10, "/service/main/leader");
  renew(1, 1n, "patroni");
  cluster.kill(1);
  cluster.world.runFor(20_000);
  const { lease, confirmed } = inspect("/service/").expired[0]!;
  assert.deepEqual(
    [confirmed, lease!.lastRenewal!.ageMs, lease!.lastRenewal!.client],
    [true, -1, undefined],
  );
});

test("a lock is held since its predecessor left, even if that session has queued again", () => {
  const { cluster, send, put, grant, inspect } = start();
  const remove = (key: string): void =>
    send(Paths.KV.DeleteRange, encodeDeleteRangeRequest({ key: latin1Bytes(key) }));
  for (const id of [3n, 2n, 1n]) grant(id, 600, `job/${id}`);
  cluster.world.runFor(25_000);
  remove("job/3");
  const acquiredMs = inspect().nowUnixMs;
  cluster.world.runFor(25_000);
  put("job/3", 3n);
  remove("job/3");
  put("job/3", 3n);
  const queue = inspect("job").contenders.map(({ position, lease }) => `${position}:${lease!.id}`);
  assert.deepEqual(queue, ["0:2", "1:1", "2:3"]);
  assert.deepEqual(inspect("job/1").contenders, []);
  const { afterUnixMs, beforeUnixMs } = inspect("", 1).contenders[0]!.since!;
  assert.ok(afterUnixMs <= acquiredMs && acquiredMs <= beforeUnixMs);
  assert.ok(beforeUnixMs - afterUnixMs < 11_000);
  const { revision } = cluster.member(3).status;
  send(Paths.KV.Compact, encodeCompactionRequest({ revision, physical: true }));
  const { since, sinceRequested } = inspect().contenders[0]!;
  assert.ok(sinceRequested && since!.beforeUnixMs < acquiredMs);
});

test("only a bounded number of scans of leases or clients run concurrently", () => {
  const cluster = TestCluster.started({ size: 1 });
  for (const path of [Paths.Admin.Leases, Paths.Admin.Activity]) {
    const calls = Array.from({ length: 40 }, () => cluster.api(1).call(path, new Uint8Array(0)));
    cluster.world.runFor(100);
    assert.equal(calls.filter(({ response }) => response !== undefined).length, 16);
    assert.equal(calls.at(-1)!.error, Errors.RequestTooManyRequests);
  }
});

test("a client that any older key under the lock's name blocks is not the holder", () => {
  const { send, put, grant, inspect } = start();
  put("job/config", 0n);
  grant(1n, 600, "db/users/1");
  grant(2n, 600, "db/2");
  grant(3n, 600, "job/3");
  const positions = () => inspect().contenders.map((row) => `${latin1(row.name)} ${row.position}`);
  assert.deepEqual(positions(), ["db 1", "db/users 0", "job 1"]);
  send(Paths.KV.DeleteRange, encodeDeleteRangeRequest({ key: latin1Bytes("job/config") }));
  assert.equal(positions()[2], "job 0");
});

test("an expired lease whose keys are not all recorded is listed after the certain matches", () => {
  const { cluster, grant, put, renew, inspect } = start();
  for (const [id, keys] of [
    [1n, ["/b/lock"]],
    [2n, ["/a/1", "/a/2", "/a/3", "/a/4"]],
    [3n, ["/a/5", "/a/6", "/a/7", "/a/8", "/b/unrecorded"]],
  ] as const) {
    grant(id, 5);
    for (const key of keys) put(key, id);
    renew(1, id, "client");
    cluster.world.runFor(10_000);
  }
  const idsUnder = (prefix: string) => inspect(prefix).expired.map(({ lease }) => lease!.id);
  assert.deepEqual(
    [idsUnder("/b/"), idsUnder("/a/")],
    [
      [1n, 3n],
      [3n, 2n],
    ],
  );
});
