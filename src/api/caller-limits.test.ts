import assert from "node:assert/strict";
import { test } from "node:test";
import { startSingleMember } from "../../test/simulation/test-cluster.ts";
import { FakeUnary } from "../../test/support/fake-call.ts";
import { ManualClock } from "../../test/support/manual-clock.ts";
import { ClientTable } from "../additions/usage/client-table.ts";
import { silentLogger } from "../base/log.ts";
import type { CallerLimits } from "../config/flags.ts";
import { SharedBudget } from "../io/shared-budget.ts";
import { JsonGateway } from "../net/gateway/gateway.ts";
import { GrpcMetrics } from "../net/grpc/metrics.ts";
import { ignoreBody } from "../net/http1/exchange.ts";
import { Admission } from "../server/admission/admission.ts";
import { RateLimiter } from "../server/admission/rate-limiter.ts";
import { decodeWritersResponse } from "../wire/generated/messages/quorate.ts";
import { encodePutRequest, encodeRangeRequest } from "../wire/generated/messages/rpc-kv.ts";
import { encodeTxnRequest } from "../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../wire/generated/services.ts";
import { type Caller, ClientInfo, type Method, type UnaryCall } from "../wire/rpc.ts";
import { Guard } from "./guard.ts";

const NONE: CallerLimits = { requests: 0, bytes: 0, rate: 0 };
const TOO_MANY = "etcdserver: too many requests";
const AUTH = {
  isEnabled: false,
  authInfoOf: (call: Caller) => ({ username: call.metadata("token") ?? "", authRevision: 1 }),
};

/** Rate-limited methods that never respond on their own. A call's token is its user name. */
class Harness {
  nowMs = 0;
  readonly calls: UnaryCall[] = [];
  readonly limiter: RateLimiter;
  readonly methods: ReadonlyMap<string, Method>;

  constructor(perConnection: Partial<CallerLimits> = {}, perUser: Partial<CallerLimits> = {}) {
    const handle = (call: UnaryCall): void => void this.calls.push(call);
    const method = { kind: "unary", handle } as const;
    this.limiter = new RateLimiter({
      options: {
        connectionLimits: { ...NONE, ...perConnection },
        userLimits: { ...NONE, ...perUser },
      },
      auth: AUTH,
      clock: { monotonicMs: () => this.nowMs, wallMs: () => this.nowMs },
    });
    // All other checks pass.
    const admission = new Admission({
      options: { maxRequestBytes: 1024 },
      rateLimiter: this.limiter,
      clients: new ClientTable(),
      time: { nowMs: 0 },
      availability: { hasLeader: true, learnerRejection: null },
      auth: AUTH,
    } as never);
    const guard = new Guard({ admission } as never);
    const paths = [Paths.KV.Put, Paths.KV.Range, Paths.KV.DeleteRange];
    this.methods = new Map(paths.map((path) => [path, guard.wrap(path, method)]));
  }

  /** Returns the call's error message, or "" if it reached the handler. */
  call(user: string, clientInfo: ClientInfo, sizeBytes = 1, path: string = Paths.KV.Put): string {
    const call = Object.assign(new FakeUnary({ token: user }), { clientInfo });
    const method = this.methods.get(path);
    assert.ok(method?.kind === "unary");
    method.handle(call, new Uint8Array(sizeBytes), 0, sizeBytes);
    return call.error?.message ?? "";
  }
}

const newConnection = (): ClientInfo => new ClientInfo("127.0.0.1:1");

test("in-flight requests are limited per connection, except for requests that free space", () => {
  const harness = new Harness({ requests: 2 });
  const [first, second] = [newConnection(), newConnection()];
  assert.deepEqual([harness.call("", first), harness.call("", first)], ["", ""]);
  assert.equal(harness.call("", first), TOO_MANY);
  assert.equal(harness.call("", first, 1, Paths.KV.DeleteRange), "");
  assert.equal(harness.call("", second), "");
  // Responding twice must free only one slot.
  harness.calls[0]!.send();
  harness.calls[0]!.send();
  assert.deepEqual([harness.call("", first), harness.call("", first)], ["", TOO_MANY]);
});

test("a user's in-flight bytes are limited across connections", () => {
  const harness = new Harness({}, { bytes: 10 });
  assert.equal(harness.call("ann", newConnection(), 50), "");
  assert.equal(harness.call("ann", newConnection(), 1), TOO_MANY);
  assert.equal(harness.call("ben", newConnection(), 5), "");
  assert.equal(harness.call("ben", newConnection(), 5), "");
  assert.equal(harness.call("", newConnection(), 50), "");
});

test("a rate limit allows a one-second burst and refills over time", () => {
  const harness = new Harness({}, { rate: 3 });
  const burst = (): string[] =>
    Array.from({ length: 4 }, () => harness.call("ann", newConnection()));
  assert.deepEqual(burst(), ["", "", "", TOO_MANY]);
  harness.nowMs = 400;
  assert.deepEqual(burst(), ["", TOO_MANY, TOO_MANY, TOO_MANY]);
  harness.nowMs = 5000;
  assert.deepEqual(burst(), ["", "", "", TOO_MANY]);
});

test("a user's limit is not reset by more users than the limiter or the statistics track", () => {
  const harness = new Harness({}, { rate: 1 });
  const put = (user: string): string => harness.call(user, newConnection());
  assert.deepEqual([put("ann"), put("ann")], ["", TOO_MANY]);
  for (let i = 0; i < 2000; i++) assert.deepEqual([put(`u${i}`), put(`u${i}`)], ["", TOO_MANY]);
  assert.equal(put("ann"), TOO_MANY);
});

test("of the requests that a limit rejects, only writes count as rejected writes", () => {
  const served = startSingleMember({ connectionLimits: { ...NONE, rate: 1 } });
  const clientInfo = new ClientInfo("10.0.0.7:1");
  const send = (path: string, request: Uint8Array): FakeUnary =>
    served.call(path, request, Object.assign(new FakeUnary(), { clientInfo }));
  const rejectedAfter = (path: string, request: Uint8Array): number | undefined => {
    assert.equal(send(path, request).error?.message, TOO_MANY);
    const { writers } = served.invoke(
      Paths.Admin.Writers,
      new Uint8Array(0),
      decodeWritersResponse,
    );
    return writers[0]?.rejected;
  };
  const key = Buffer.from("k");
  const compare = [{ key }];
  const get = { requestRange: { key } };
  const put = { requestPut: { key } };
  assert.equal(send(Paths.KV.Put, encodePutRequest({ key })).error, undefined);

  assert.equal(rejectedAfter(Paths.KV.Range, encodeRangeRequest({ key })), 0);
  assert.equal(rejectedAfter(Paths.KV.Txn, encodeTxnRequest({ compare, success: [get] })), 0);
  assert.equal(rejectedAfter(Paths.Cluster.MemberList, new Uint8Array(0)), 0);
  const malformed = Uint8Array.of(0x12, 0x7f);
  assert.equal(rejectedAfter(Paths.KV.Txn, malformed), 0);

  assert.equal(rejectedAfter(Paths.KV.Put, encodePutRequest({ key })), 1);
  const update = encodeTxnRequest({ compare, success: [get], failure: [put] });
  assert.equal(rejectedAfter(Paths.KV.Txn, update), 2);
  assert.equal(served.member.additions.usage.clients.rejectedWrites, 2);
});

test("JSON gateway requests share their connection's limit, even with different user agents", () => {
  const { methods, calls } = new Harness({ rate: 2 });
  const clock = new ManualClock();
  const gateway = new JsonGateway({
    clock,
    log: silentLogger,
    methods,
    limits: { maxMessageBytes: 1000 },
    metrics: new GrpcMetrics(methods),
    budget: new SharedBudget(clock, 1 << 20),
  });
  const statuses: number[] = [];
  const put = (clientInfo: ClientInfo, agent: string): void => {
    const exchange = {
      method: "POST",
      url: "/v3/kv/put",
      headers: { "user-agent": agent },
      clientInfo,
      network: "127.0.0.1",
      body: ignoreBody,
      respond: (status: number) => void statuses.push(status),
    };
    gateway.handle(exchange as never, /* isCertificateLogin */ false);
    exchange.body.onData(Buffer.from("{}"));
    exchange.body.onEnd();
    clock.advance(1);
  };
  const connection = newConnection();
  for (const agent of ["a", "b", "c"]) put(connection, agent);
  put(newConnection(), "d");
  assert.deepEqual(statuses, [429]);
  // Throttles and usage statistics still see each request's own agent.
  assert.deepEqual(
    calls.map(({ clientInfo }) => clientInfo.agent),
    ["a", "b", "d"],
  );
});
