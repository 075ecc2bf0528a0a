import assert from "node:assert/strict";
import { test } from "node:test";
import { hashOf } from "../../../test/model/hash-of.ts";
import {
  CLUSTER_ID,
  LOCAL_ID,
  MembershipFixture,
} from "../../../test/support/membership-fixture.ts";
import { ETCD_VERSION } from "../../base/etcd-version.ts";
import { silentLogger } from "../../base/log.ts";
import type { PeerRequest, PeerResponse } from "../../io/io.ts";
import { TaskScope, waitFor } from "../../io/task.ts";
import { NO_USER } from "../../state/auth/permissions.ts";
import { checkHashRevision } from "../../state/mvcc/hash.ts";
import { Errors } from "../../wire/errors.ts";
import {
  decodeLeaseInternalResponse,
  encodeLeaseInternalRequest,
} from "../../wire/generated/messages/lease.ts";
import {
  decodeLeaseKeepAliveResponse,
  encodeLeaseKeepAliveRequest,
} from "../../wire/generated/messages/rpc-lease.ts";
import { type RpcError, RpcFailure } from "../../wire/status.ts";
import { LeaseClock } from "../leases/clock.ts";
import type { ReadWaiter } from "../replication/reads.ts";
import { ServerMetrics } from "../server-metrics.ts";
import { PeerRequests } from "./peer-requests.ts";

const LEARNER = 0x44n;

class Peer {
  readonly cluster: MembershipFixture;
  readonly leaseClock: LeaseClock;
  readonly requests: PeerRequests;
  /** The error of linearizable reads; undefined if they succeed. */
  readError: RpcError | undefined;

  /** The error for callers who are not administrators, or null. */
  denial: RpcError | null = null;

  constructor() {
    this.cluster = new MembershipFixture().withMember(LOCAL_ID, "http://1:1");
    const { clock, applied, promotion, appliedWait } = this.cluster;
    const { state } = applied;
    const readyOrWait = (waiter: ReadWaiter): boolean => {
      if (this.readError !== undefined) waiter.fail(this.readError);
      return this.readError === undefined;
    };
    this.leaseClock = new LeaseClock({
      tasks: new TaskScope(),
      clock,
      log: silentLogger,
      leases: state.leases,
      pendingRevokes: new Set(),
      readyOrWait,
      isQuorumActiveWithin: () => true,
      pauses: { recentTickCount: 0 },
      electionMs: 1000,
      retryMs: 500,
      sharesCheckpoints: false,
      memberId: LOCAL_ID,
      options: { name: "m1", clientUrls: [] },
      term: () => 1,
      admission: { writeInternal() {} },
      systemUser: () => NO_USER,
      isLeader: () => true,
    });
    this.requests = new PeerRequests({
      autoJoin: undefined,
      clock,
      log: silentLogger,
      clusterId: CLUSTER_ID,
      options: { electionMs: 1000 },
      state,
      members: state.members,
      promotion,
      applied: appliedWait,
      leaseClock: this.leaseClock,
      readyOrWait,
      status: { isQuarantined: false },
      rpc: { handle: () => assert.fail("unexpected request") },
      tasks: new TaskScope(),
      hashKv: (revision) =>
        waitFor((resume) => {
          const error = checkHashRevision(state.mvcc, revision);
          resume(error === null ? hashOf(state, revision) : new RpcFailure(error));
        }),
      metrics: new ServerMetrics(),
      auth: { checkAdminCall: () => this.denial },
    });
    state.setStorageVersion("3.7.0");
  }

  send(request: PeerRequest): PeerResponse {
    let found: PeerResponse | undefined;
    this.requests.handle(request, (response) => {
      found = response;
    });
    this.cluster.settle();
    this.cluster.clock.advance(0);
    assert.ok(found !== undefined, "no response");
    return found;
  }

  /** Sends a request and returns the status and text of the response. */
  statusAndText(method: string, path: string, body?: string | Uint8Array): [number, string] {
    const bytes = typeof body === "string" ? Buffer.from(body) : body;
    const response = this.send({ method, path, ...(bytes === undefined ? {} : { body: bytes }) });
    return [response.status, Buffer.from(response.body).toString()];
  }
}

test("GET /members and /version respond as etcd does", () => {
  const peer = new Peer();
  const { status, headers, body } = peer.send({ method: "GET", path: "/members" });
  assert.equal(status, 200);
  assert.deepEqual(headers, {
    "content-type": "application/json",
    "x-etcd-cluster-id": "cc",
  });
  assert.equal(
    Buffer.from(body).toString(),
    '[{"id":17,"peerURLs":["http://1:1"],"name":"m17"}]\n',
  );
  assert.deepEqual(peer.statusAndText("GET", "/version"), [
    200,
    `{"etcdserver":"${ETCD_VERSION}","etcdcluster":"not_decided","storage":"3.7.0"}`,
  ]);
});

test("invalid requests get etcd's status codes", () => {
  const peer = new Peer();
  assert.deepEqual(peer.statusAndText("GET", "/nothing"), [404, "404 page not found\n"]);
  const post = peer.send({ method: "POST", path: "/members" });
  assert.deepEqual([post.status, post.headers["allow"]], [405, "GET"]);
  assert.equal(peer.send({ method: "GET", path: "/members/promote/1" }).headers["allow"], "POST");
  for (const method of ["GET", "PUT", "DELETE"]) {
    assert.deepEqual(peer.statusAndText(method, "/leases"), [405, "Method Not Allowed\n"]);
  }
});

test("GET /downgrade/enabled needs a linearizable read", () => {
  const peer = new Peer();
  assert.deepEqual(peer.statusAndText("GET", "/downgrade/enabled"), [200, "false"]);
  peer.readError = Errors.Timeout;
  assert.deepEqual(peer.statusAndText("GET", "/downgrade/enabled"), [
    500,
    "failed linearized read: etcdserver: request timed out\n",
  ]);
});

test("promotion: errors have the status codes that etcd's members expect", () => {
  const peer = new Peer();
  const { cluster } = peer;
  cluster.withMember(LEARNER, "http://4:4", { isLearner: true });
  cluster.match.set(LOCAL_ID, 100).set(LEARNER, 50);
  const promote = (id: bigint | string) => peer.statusAndText("POST", `/members/promote/${id}`);
  assert.deepEqual(promote("x1"), [404, "member x1 not found in cluster\n"]);
  assert.deepEqual(promote(2n ** 64n), [404, `member ${2n ** 64n} not found in cluster\n`]);
  assert.deepEqual(promote(5n), [404, "membership: ID not found\n"]);
  assert.deepEqual(promote(LEARNER), [412, `${Errors.LearnerNotReady.message}\n`]);
  cluster.match.set(LEARNER, 100);
  const [status, members] = promote(LEARNER);
  assert.equal(status, 200);
  assert.match(members, /"id":68,"peerURLs":\["http:\/\/4:4"\],"name":"m68"/);
  assert.deepEqual(promote(LEARNER), [412, "membership: can only promote a learner member\n"]);
  cluster.commitIndex = 1000;
  let status500 = 0;
  peer.requests.handle({ method: "POST", path: "/members/promote/68" }, (response) => {
    status500 = response.status;
  });
  cluster.clock.advance(1000);
  assert.equal(status500, 500);
});

test("GET /members/hashkv returns the hash of a revision", () => {
  const peer = new Peer();
  peer.cluster.applied.put("k", "v");
  const hash = hashOf(peer.cluster.applied.state, 2);
  const [status, text] = peer.statusAndText("GET", "/members/hashkv", '{"revision":2}');
  assert.equal(status, 200);
  assert.deepEqual(JSON.parse(text), {
    header: { revision: 2 },
    hash: hash.hash,
    ...(hash.compactRevision === 0 ? {} : { compact_revision: hash.compactRevision }),
    hash_revision: 2,
  });
  assert.equal(peer.statusAndText("GET", "/members/hashkv", "{}")[0], 200);
  assert.deepEqual(peer.statusAndText("GET", "/members/hashkv", '{"revision":3}'), [
    400,
    "mvcc: required revision is a future revision\n",
  ]);
  for (const wrong of ["", "x", "[]x", '{"revision":"2"}', '{"revision":1.5}']) {
    assert.deepEqual(peer.statusAndText("GET", "/members/hashkv", wrong), [
      400,
      "error unmarshalling request\n",
    ]);
  }
  const headers = { "x-etcd-cluster-id": "cd" };
  const other = peer.send({ method: "GET", path: "/members/hashkv", headers });
  assert.equal(other.status, 412);
  assert.equal(Buffer.from(other.body).toString(), "cluster ID mismatch\n");
});

test("leases: a leader handles forwarded renewals and TimeToLive requests", () => {
  const peer = new Peer();
  const { applied, clock } = peer.cluster;
  applied.grant(7n, 60);
  const renew = (id: bigint) =>
    peer.statusAndText("POST", "/leases", encodeLeaseKeepAliveRequest({ id }));
  const remaining = (id: bigint, keys = true) => {
    const leaseTimeToLiveRequest = { id, keys };
    const body = encodeLeaseInternalRequest({ leaseTimeToLiveRequest });
    return peer.send({ method: "POST", path: "/leases/internal", body });
  };
  assert.deepEqual(renew(7n), [400, "not a primary lessor\n"]);
  assert.equal(remaining(7n).status, 500);
  peer.leaseClock.promote();
  assert.deepEqual(renew(8n), [404, "lease not found\n"]);
  assert.equal(remaining(8n).status, 404);
  clock.advance(1000);
  const body = encodeLeaseKeepAliveRequest({ id: 7n });
  const renewed = peer.send({ method: "POST", path: "/leases", body });
  assert.equal(renewed.headers["content-type"], "application/protobuf");
  const { id, ttl } = decodeLeaseKeepAliveResponse(renewed.body);
  assert.deepEqual([id, ttl], [7n, 60]);
  clock.advance(1500);
  const response = decodeLeaseInternalResponse(remaining(7n).body).leaseTimeToLiveResponse;
  assert.deepEqual([response?.id, response?.ttl, response?.grantedTTL], [7n, 58, 60]);
});

test("leases: invalid requests are rejected, and a member that is behind times out", () => {
  const peer = new Peer();
  const broken = Uint8Array.of(0xff);
  assert.deepEqual(peer.statusAndText("POST", "/leases", broken), [
    400,
    "error unmarshalling request\n",
  ]);
  const long = new Uint8Array(64 * 1024 + 1);
  assert.deepEqual(peer.statusAndText("POST", "/leases/internal", long), [
    413,
    "request body too large\n",
  ]);
  peer.cluster.commitIndex = 1000;
  let late: PeerResponse | undefined;
  const body = encodeLeaseKeepAliveRequest({ id: 7n });
  peer.requests.handle({ method: "POST", path: "/leases", body }, (response) => {
    late = response;
  });
  peer.cluster.clock.advance(1000);
  assert.equal(late?.status, 408);
});
