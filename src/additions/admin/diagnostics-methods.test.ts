import assert from "node:assert/strict";
import { test } from "node:test";
import { startMemberWithAuth, TestCluster } from "../../../test/simulation/test-cluster.ts";
import { FakeStream, type FakeUnary } from "../../../test/support/fake-call.ts";
import { startTask } from "../../../test/support/run-task.ts";
import { latin1 } from "../../base/latin1.ts";
import { DEFAULT_AUTH } from "../../server/options.ts";
import { callPeer, type PeerCaller } from "../../server/peer-rpc.ts";
import { Errors } from "../../wire/errors.ts";
import {
  decodeActivityResponse,
  decodeEventsResponse,
  decodeTimeSeriesResponse,
  encodeActivityRequest,
  encodeEventsRequest,
  encodeTimeSeriesRequest,
} from "../../wire/generated/messages/quorate.ts";
import { encodeRangeRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { encodeCompactionRequest } from "../../wire/generated/messages/rpc-txn.ts";
import { encodeWatchRequest } from "../../wire/generated/messages/rpc-watch.ts";
import { Paths } from "../../wire/generated/services.ts";
import { Code } from "../../wire/status.ts";

/** Starts three members and returns a function that calls a unary method on one of them. */
function startCluster() {
  const cluster = TestCluster.started({ size: 3 });
  const call = (number: number, path: string, request: Uint8Array): FakeUnary =>
    cluster.api(number).complete(path, request);
  return { cluster, call };
}

test("one member reports another member's readers, watchers and expensive ranges", () => {
  const { cluster, call } = startCluster();
  cluster.putMany(cluster.member(2), 1001);
  assert.ok(cluster.awaitResponses());
  const all = { key: Buffer.from("k"), rangeEnd: Buffer.from("l") };
  for (const limit of [0, 0, 10]) call(2, Paths.KV.Range, encodeRangeRequest({ ...all, limit }));
  const stream = cluster.api(2).open(Paths.Watch.Watch, new FakeStream(() => {}));
  const create = encodeWatchRequest({ createRequest: all });
  for (let i = 0; i < 2; i++) stream.onMessage(create, 0, create.length);
  const activityOf = (memberId: bigint) =>
    decodeActivityResponse(
      call(1, Paths.Admin.Activity, encodeActivityRequest({ memberId })).response!,
    );

  const { header, readers, watchers, costlyRequests } = activityOf(cluster.member(2).id);
  assert.equal(header?.memberId, cluster.member(1).id);
  assert.deepEqual(
    readers.map(({ client, reads, keys }) => [client?.address, reads, keys]),
    [["127.0.0.1", 3, 2012]],
  );
  assert.deepEqual(
    watchers.map((row) => [row.streams, row.watchers]),
    [[1, 2]],
  );
  assert.deepEqual(
    costlyRequests.map(({ method, key, count, maxKeys }) => [method, latin1(key), count, maxKeys]),
    [["Range", "k", 2, 1001]],
  );
  // The responding member has served only the two Activity calls.
  assert.deepEqual(
    activityOf(0n).readers.map(({ reads, keys }) => [reads, keys]),
    [[2, 0]],
  );
  stream.onCancel();
  assert.deepEqual(activityOf(cluster.member(2).id).watchers, []);
});

test("the event log has the startup, membership changes, elections and compactions", () => {
  const { cluster, call } = startCluster();
  cluster.putMany(cluster.member(1), 5);
  assert.ok(cluster.awaitResponses());
  call(1, Paths.KV.Compact, encodeCompactionRequest({ revision: 4 }));
  assert.ok(cluster.awaitApplied());
  const request = encodeEventsRequest({ memberId: cluster.member(3).id });
  const { events } = decodeEventsResponse(call(1, Paths.Admin.Events, request).response!);
  const log = events.map(({ text }) => text).join("\n");
  assert.match(log, /^Member started$/m);
  assert.match(log, /^m2 was added as a voting member$/m);
  assert.match(log, /^m\d became the leader in term \d+$/m);
  assert.match(log, /^Compacted to revision 4$/m);
});

test("a time series request fails if the member is down or unknown", () => {
  const { cluster, call } = startCluster();
  const { id } = cluster.member(3);
  const query = (memberId: bigint) =>
    call(1, Paths.Admin.TimeSeries, encodeTimeSeriesRequest({ memberId }));
  assert.equal(decodeTimeSeriesResponse(query(id).response!).stepMs, 10_000);
  cluster.crash(3);
  assert.equal(query(id).error?.code, Code.Unavailable);
  assert.equal(query(12345n).error, Errors.MemberNotFound);
});

test("reports with names require an administrator on both the client and the peer port", () => {
  // The peer port is open to everyone, so a certificate name that arrives there proves nothing.
  const authMember = startMemberWithAuth({ auth: { ...DEFAULT_AUTH, clientCertAuth: true } });
  const { id, clusterId, peerRequests } = authMember.served.member;
  for (const path of [
    Paths.Admin.Events,
    Paths.Admin.Activity,
    Paths.Admin.Leases,
    Paths.Admin.BackupList,
  ]) {
    assert.equal(authMember.callForError("ann", path), Errors.PermissionDenied.message);
  }
  const caller: PeerCaller = {
    clusterId,
    memberId: 1n,
    network: {
      request: (_, request, done) => peerRequests.handle(request, done),
      activeSinceMs: () => 0,
    },
  };
  const outcomeOf = (report: string, memberId: bigint): string => {
    const peer = { id: memberId, peerUrls: ["http://m1:2380"] };
    let outcome = "no response";
    const request = { report, certificateName: "root" };
    startTask(callPeer(caller, { peer, method: "Diagnostics", request }), (result) => {
      outcome = result instanceof Error ? result.message : "ok";
    });
    return outcome;
  };
  for (const report of ["events", "activity", "leases", "backups"]) {
    assert.equal(outcomeOf(report, id), Errors.UserEmpty.message);
  }
  assert.equal(outcomeOf("hour", id), "ok");
  assert.equal(outcomeOf("hour", id + 1n), "member ID mismatch");
});
