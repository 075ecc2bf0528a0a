// Pauses a member while it handles lock, election and lease requests. Whatever it grants after
// resuming must still be valid in the cluster.

import assert from "node:assert/strict";
import { test } from "node:test";
import type { Member } from "../../../src/server/member/member.ts";
import { encodeDeleteRangeRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  decodeLeaseKeepAliveResponse,
  encodeLeaseKeepAliveRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import {
  decodeCampaignResponse,
  encodeCampaignRequest,
} from "../../../src/wire/generated/messages/v3election.ts";
import {
  decodeLockResponse,
  encodeLockRequest,
} from "../../../src/wire/generated/messages/v3lock.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import type { MethodTable } from "../../../src/wire/rpc.ts";
import type { RpcError } from "../../../src/wire/status.ts";
import { SimCall } from "../../simulation/cluster/sim-call.ts";
import { NO_FAULTS } from "../../simulation/sim-network.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { FakeStream } from "../../support/fake-call.ts";

type Result = Uint8Array | RpcError;

const SEEDS = [1, 2];
const NAME = Buffer.from("job");
const PAUSE_MS = 20_000;
/** Shorter than a request's timeout. */
const SHORT_PAUSE_MS = 6500;

interface Fixture {
  readonly cluster: TestCluster;
  readonly leader: Member;
  readonly follower: Member;
  readonly api: ReadonlyMap<Member, MethodTable>;
}

function start(seed: number): Fixture {
  const cluster = TestCluster.started({ seed, size: 3 });
  const leader = cluster.leader!;
  const follower = cluster.running.find((member) => member !== leader)!;
  const api = new Map(cluster.running.map((member) => [member, cluster.api(member).methods]));
  return { cluster, leader, follower, api };
}

function pause({ cluster }: Fixture, member: Member, durationMs = PAUSE_MS): void {
  cluster.world.machine(BigInt(cluster.numberOf(member))).pause(durationMs);
}

/** Writes enough that a member needs several event-loop iterations to catch up. */
function fill({ cluster, leader }: Fixture): void {
  for (let i = 0; i < 100; i++) cluster.put(leader, `big${i}`, "x".repeat(20_000));
  assert.ok(cluster.awaitResponses());
}

/** Calls a method and returns an array that will receive its response. */
function invoke({ api }: Fixture, member: Member, path: string, request: Uint8Array): Result[] {
  const responses: Result[] = [];
  const method = api.get(member)!.get(path);
  assert.ok(method?.kind === "unary");
  const call = new SimCall((response) => responses.push(response));
  method.handle(call, request, 0, request.length);
  return responses;
}

const KINDS = {
  Lock: {
    path: Paths.Lock.Lock,
    request: (lease: bigint) => encodeLockRequest({ name: NAME, lease }),
    keyIn: (response: Uint8Array) => decodeLockResponse(response).key,
  },
  Campaign: {
    path: Paths.Election.Campaign,
    request: (lease: bigint) => encodeCampaignRequest({ name: NAME, lease, value: NAME }),
    keyIn: (response: Uint8Array) => decodeCampaignResponse(response).leader!.key,
  },
} as const;

function assertGranted(responses: readonly Result[]): Uint8Array {
  const [response] = responses;
  assert.ok(response instanceof Uint8Array, "the request was not granted");
  return response;
}

for (const [name, { path, request, keyIn }] of Object.entries(KINDS)) {
  test(`${name}: a follower paused while waiting does not grant what another client holds`, () => {
    for (const seed of SEEDS) {
      const fixture = start(seed);
      const { cluster, leader, follower } = fixture;
      for (const [id, ttl] of [
        [1n, 600],
        [2n, 5],
        [3n, 600],
      ] as const) {
        cluster.grant(leader, id, ttl);
      }
      assert.ok(cluster.awaitResponses());
      const first = invoke(fixture, leader, path, request(1n));
      assert.ok(cluster.until(() => first.length > 0));
      const waiting = invoke(fixture, follower, path, request(2n));
      cluster.world.runFor(1000);
      assert.equal(waiting.length, 0);
      pause(fixture, follower);
      const key = keyIn(assertGranted(first));
      invoke(fixture, leader, Paths.KV.DeleteRange, encodeDeleteRangeRequest({ key }));
      fill(fixture);
      assert.ok(cluster.until(() => leader.state.leases.find(2n) === undefined));
      const next = invoke(fixture, leader, path, request(3n));
      assert.ok(cluster.until(() => next.length > 0));
      assertGranted(next);
      assert.ok(cluster.until(() => waiting.length > 0));
      assert.ok(!(waiting[0] instanceof Uint8Array), `seed ${seed}: two clients hold the lock`);
      assert.match(waiting[0]!.message, /session is expired/);
    }
  });

  test(`${name}: a follower paused while proposing does not grant an expired key`, () => {
    for (const seed of SEEDS) {
      const fixture = start(seed);
      const { cluster, leader, follower } = fixture;
      cluster.grant(leader, 2n, 2);
      cluster.grant(leader, 3n, 600);
      assert.ok(cluster.awaitResponses());
      const early = invoke(fixture, follower, path, request(2n));
      assert.ok(cluster.until(() => leader.status.revision > 1));
      assert.equal(early.length, 0);
      pause(fixture, follower, SHORT_PAUSE_MS);
      fill(fixture);
      assert.ok(cluster.until(() => leader.state.leases.find(2n) === undefined));
      const next = invoke(fixture, leader, path, request(3n));
      assert.ok(cluster.until(() => next.length > 0));
      assertGranted(next);
      assert.ok(cluster.until(() => early.length > 0));
      assert.ok(!(early[0] instanceof Uint8Array), `seed ${seed}: two clients hold the lock`);
    }
  });
}

for (const [role, ttl] of [
  ["leader", 10],
  ["follower", 2],
] as const) {
  test(`a lease lasts for the TTL in its keepalive response, even if the ${role} was paused`, (t) => {
    for (const seed of SEEDS) {
      const fixture = start(seed);
      const { cluster, api } = fixture;
      const member = fixture[role];
      const others = cluster.running.filter((peer) => peer !== member);
      cluster.grant(member, 1n, ttl);
      assert.ok(cluster.awaitResponses());
      cluster.world.network.faults = { ...NO_FAULTS, delayMs: [1, 1] };
      const method = api.get(member)!.get(Paths.Lease.LeaseKeepAlive);
      assert.ok(method?.kind === "bidi-stream");
      const ttls: number[] = [];
      const onResponse = (bytes: Uint8Array): void => {
        ttls.push(decodeLeaseKeepAliveResponse(bytes).ttl);
      };
      const call = new FakeStream(onResponse, {}, "root");
      const body = encodeLeaseKeepAliveRequest({ id: 1n });
      // Make the leader confirm its leadership, instead of responding immediately.
      t.mock.method(member.leases.clock, "hasRecentQuorum", () => false, { times: 1 });
      method.open(call).onMessage(body, 0, body.length);
      // The request has reached the peers. Their response arrives during the pause, and their later
      // messages arrive after it.
      cluster.world.runFor(1.5);
      assert.deepEqual(ttls, []);
      pause(fixture, member, SHORT_PAUSE_MS);
      cluster.world.runFor(1);
      for (const other of role === "leader" ? others : []) {
        const [from, to] = [other, member].map((peer) => BigInt(cluster.numberOf(peer)));
        cluster.world.network.clog(from!, to!, SHORT_PAUSE_MS, SHORT_PAUSE_MS);
      }
      cluster.world.runFor(SHORT_PAUSE_MS - 2);
      assert.ok(cluster.until(() => ttls.length > 0 || call.error !== undefined));
      cluster.world.runFor((ttls[0] ?? 0) * 1000 - 100);
      const isAlive = others.every(({ state }) => state.leases.find(1n) !== undefined);
      assert.ok(isAlive || (ttls[0] ?? 0) === 0, `seed ${seed}: the lease expired early`);
    }
  });
}
