// What a client can do, and what it can cost, before it has logged in.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Errors } from "../../../src/wire/errors.ts";
import { encodeAuthenticateRequest } from "../../../src/wire/generated/messages/rpc-auth.ts";
import { encodePutRequest } from "../../../src/wire/generated/messages/rpc-kv.ts";
import {
  encodeLeaseGrantRequest,
  encodeLeaseKeepAliveRequest,
} from "../../../src/wire/generated/messages/rpc-lease.ts";
import { encodeWatchRequest } from "../../../src/wire/generated/messages/rpc-watch.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { bytes } from "../../simulation/features/auth.ts";
import { TestCluster } from "../../simulation/test-cluster.ts";
import { collidingIds } from "../../support/colliding-ids.ts";
import { FakeStream } from "../../support/fake-call.ts";

const LARGE_BYTES = 1_000_000;

const WAITING_REQUESTS = {
  "logins with a long password": [
    Paths.Auth.Authenticate,
    encodeAuthenticateRequest({ name: "ann", password: "p".repeat(LARGE_BYTES) }),
  ],
  "logins with a long name": [
    Paths.Auth.Authenticate,
    encodeAuthenticateRequest({ name: "n".repeat(LARGE_BYTES), password: "p" }),
  ],
  "denied puts": [Paths.KV.Put, encodePutRequest({ key: new Uint8Array(LARGE_BYTES) })],
} as const;

for (const [name, [path, request]] of Object.entries(WAITING_REQUESTS)) {
  test(`${name} count against the memory budget while they wait`, () => {
    const cluster = TestCluster.started({ size: 3, auth: true });
    const budget = cluster.node(1).clientBudget!;
    budget.limitBytes = 5 * LARGE_BYTES;
    const calls = Array.from({ length: 20 }, () => cluster.api(1).call(path, request));
    assert.ok(budget.usedBytes >= 20 * LARGE_BYTES, `${budget.usedBytes}`);
    cluster.until(() => calls.every(({ error }) => error !== undefined));
    const evicted = calls.filter(({ error }) => error === Errors.RequestTooManyRequests);
    assert.ok(evicted.length >= 15 && evicted.length < 20, `${evicted.length}`);
    assert.match(cluster.auth.logIn("ann", "ann-password"), /^\w{16}\.\d+$/);
    assert.equal(budget.usedBytes, 0);
  });
}

test("a denied watch counts against the memory budget while it waits", () => {
  const cluster = TestCluster.started({ size: 3, auth: true });
  let chargedBytes = 0;
  const call = Object.assign(new FakeStream(() => {}), {
    charge: (change: number) => (chargedBytes += change),
  });
  const request = encodeWatchRequest({ createRequest: { key: new Uint8Array(LARGE_BYTES) } });
  cluster.api(1).open(Paths.Watch.Watch, call).onMessage(request, 0, request.length);
  assert.ok(chargedBytes >= LARGE_BYTES);
  cluster.world.runFor(1000);
  assert.equal(chargedBytes, 0);
});

for (const legacyAccess of ["deny", undefined] as const) {
  test(`a migrated cluster requires a login if --auth-legacy-access is ${legacyAccess}`, () => {
    const cluster = TestCluster.started({ size: 1, auth: true, options: { legacyAccess } });
    const { auth } = cluster;
    cluster.member(1).state.members.setClusterVersion("3.5.0");
    auth.mustCall("root", Paths.Lease.LeaseGrant, encodeLeaseGrantRequest({ id: 7n, ttl: 60 }));
    const renewals = new FakeStream(() => {});
    const renewal = encodeLeaseKeepAliveRequest({ id: 7n });
    auth.served.open(Paths.Lease.LeaseKeepAlive, renewals).onMessage(renewal, 0, renewal.length);
    auth.run(100);
    const errors = [
      auth.callForError("", Paths.Cluster.MemberList),
      auth.callForError("", Paths.Maintenance.Status),
      renewals.error?.message ?? "",
    ];
    assert.deepEqual(errors, new Array(3).fill(Errors.UserEmpty.message));
  });
}

const COUNT = 15_000;
const SENDERS: Readonly<Record<string, (cluster: TestCluster, ids: readonly bigint[]) => void>> = {
  renewals(cluster, ids) {
    // The client reads no responses, so the requests wait in the member.
    const call = Object.defineProperty(new FakeStream(() => {}), "queuedBytes", { value: 1e9 });
    const stream = cluster.api(1).open(Paths.Lease.LeaseKeepAlive, call);
    for (const id of ids) {
      const request = encodeLeaseKeepAliveRequest({ id });
      stream.onMessage(request, 0, request.length);
    }
    stream.onCancel();
  },
  watches(cluster, ids) {
    const stream = cluster.api(1).open(Paths.Watch.Watch, new FakeStream(() => {}));
    for (const watchId of ids) {
      const request = encodeWatchRequest({ createRequest: { key: bytes("k"), watchId } });
      stream.onMessage(request, 0, request.length);
    }
    stream.onCancel();
  },
  // Beyond 8,192 leases, the table is sharded, which would hide most of the cost.
  grants(cluster, ids) {
    for (const id of ids.slice(0, 8000)) cluster.grant(cluster.member(1), id, 9000);
    cluster.awaitResponses();
  },
};

for (const [name, send] of Object.entries(SENDERS)) {
  test(`${name} cost no more with IDs that collide in V8's hash tables`, () => {
    const cpuMsOf = (ids: readonly bigint[]): number => {
      const cluster = TestCluster.started({ size: 1 });
      const before = process.cpuUsage();
      send(cluster, ids);
      return process.cpuUsage(before).user / 1000;
    };
    const usualMs = cpuMsOf(Array.from({ length: COUNT }, (_, at) => BigInt(at + 1) << 40n));
    const chosenMs = cpuMsOf(collidingIds(COUNT));
    assert.ok(chosenMs < 2 * usualMs + 200, `${chosenMs} ms, against ${usualMs} ms`);
  });
}
