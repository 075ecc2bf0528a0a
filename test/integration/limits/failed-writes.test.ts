// An error must never say "no effect" about a write that may have been applied. A simulated member
// behind real sockets lets each test hold a write at one stage, end its call in one way, and then
// compare what the client was told with the store.

import assert from "node:assert/strict";
import { once } from "node:events";
import { type TestContext, test } from "node:test";
import { WebSocket } from "ws";
import { toEtcdError } from "../../../packages/client/src/error-mapping.ts";
import type { EtcdError } from "../../../packages/client/src/etcd-error.ts";
import { silentLogger } from "../../../src/base/log.ts";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { Client } from "../../../src/client/rpc/client.ts";
import { SharedBudget } from "../../../src/io/shared-budget.ts";
import { JsonGateway } from "../../../src/net/gateway/gateway.ts";
import { GrpcMetrics } from "../../../src/net/grpc/metrics.ts";
import { ErrorCode, FrameType, Setting } from "../../../src/net/http2/frames.ts";
import { defaultLimits, LARGE_RESPONSE_STALL_MS } from "../../../src/net/limits.ts";
import { runProxy } from "../../../src/proxy/commands.ts";
import { Errors } from "../../../src/wire/errors.ts";
import {
  decodeRangeResponse,
  encodePutRequest,
  encodeRangeRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import { encodeTxnRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { type Method, type UnaryCall, unary } from "../../../src/wire/rpc.ts";
import { Code, isOutcomeUnknown, RpcError } from "../../../src/wire/status.ts";
import { startSingleMember } from "../../simulation/test-cluster.ts";
import { SteppedClock } from "../../support/manual-clock.ts";
import { frame, grpcHeaders, message, RawClient, uint32 } from "../../support/net/raw-client.ts";
import { TestServer } from "../../support/net/test-server.ts";
import { freePort } from "../../support/ports.ts";
import { recordingLogger } from "../../support/recording-logger.ts";
import { until } from "../../support/until.ts";

const KEY = bytes("key");
const OLD_VALUE = new Uint8Array(400_000);
const PUT = { key: KEY, value: bytes("new"), prevKv: true };
const DEADLINE_MS = 2 * LARGE_RESPONSE_STALL_MS;

/** The member runs only when the test lets it, so a write stays proposed until then. */
async function start(t: TestContext) {
  const api = startSingleMember();
  api.complete(Paths.KV.Put, encodePutRequest({ key: KEY, value: OLD_VALUE }));
  const calls: UnaryCall[] = [];
  const methods = new Map<string, Method>();
  for (const [path, method] of api.methods) {
    if (method.kind !== "unary") continue;
    const recorded = unary((call, ...request) => {
      calls.push(call);
      method.handle(call, ...request);
    });
    methods.set(path, recorded);
  }
  const clock = new SteppedClock();
  const budget = new SharedBudget(clock, 1 << 30);
  const metrics = new GrpcMetrics(methods);
  const limits = defaultLimits;
  const gateway = new JsonGateway({ clock, log: silentLogger, methods, limits, metrics, budget });
  const target = new TestServer({ methods, gateway, budget });
  const address = await target.listen();
  t.after(() => target.close());
  return {
    api,
    target,
    gateway,
    address,
    calls,
    /** Lets the member work until `result` has settled. */
    async serve<Result>(result: Promise<Result>): Promise<Result> {
      let isSettled = false;
      void Promise.allSettled([result]).then(() => (isSettled = true));
      await until(() => {
        api.world.runFor(10);
        return isSettled;
      });
      return result;
    },
    /** Fills the budget, and waits until no client holds anything. */
    async evict(): Promise<void> {
      target.clock.advance(3000);
      clock.advance(3000);
      budget.limitBytes = 0;
      const trigger = budget.open("other", { evict: () => trigger.close() });
      trigger.charge(1);
      await until(() => budget.usedBytes === 0);
    },
    isApplied(): boolean {
      api.world.runFor(1000);
      const request = encodeRangeRequest({ key: KEY });
      return api.invoke(Paths.KV.Range, request, decodeRangeResponse).kvs[0]!.version > 1;
    },
  };
}

type Fixture = Awaited<ReturnType<typeof start>>;
type Fault = (fixture: Fixture, client: RawClient) => unknown;

/** Each ends stream 1, unless it does not apply at the stage. The deadline then does. */
const GRPC_FAULTS: Readonly<Record<string, Fault>> = {
  eviction: (fixture) => fixture.evict(),
  "a limit's error": ({ calls }) => calls[0]?.fail(Errors.RequestTooManyRequests),
  "a revoked pin": ({ api }) => api.member.mvcc.pins.revoke(),
  "a stall": ({ target }) => target.clock.advance(LARGE_RESPONSE_STALL_MS + 2000),
  "a second message that is too large": (_, client) =>
    client.send(client.data(1, Buffer.concat([Buffer.alloc(1), uint32(1 << 30)]))),
  "an overflow of the stream's window": (_, client) =>
    client.send(client.windowUpdate(1, 2 ** 31 - 1), client.windowUpdate(1, 2 ** 31 - 1)),
  "an overflow of the connection's window": (_, client) =>
    client.send(client.windowUpdate(0, 2 ** 31 - 1)),
  "too many pings": (_, client) =>
    client.send(...Array.from({ length: 6 }, () => frame(FrameType.Ping, 0, 0, Buffer.alloc(8)))),
  shutdown: ({ target }) => target.close(),
};

/** The codes that gRPC libraries report as a rejection, or after which they retry by themselves. */
const REJECTING_CODES: readonly number[] = [
  ErrorCode.RefusedStream,
  ErrorCode.EnhanceYourCalm,
  ErrorCode.FlowControlError,
  ErrorCode.InadequateSecurity,
];

async function saysNoEffect(client: RawClient): Promise<boolean> {
  const { fields } = await client.response(1);
  const code = Number(fields.get("grpc-status") ?? -1) as Code;
  if (code >= 0) return code !== Code.OK && !isOutcomeUnknown(new RpcError(code, ""));
  const [reset] = client.framesOf(FrameType.RstStream, 1);
  if (reset !== undefined) return REJECTING_CODES.includes(reset.payload.readUInt32BE(0));
  const goAway = client.framesOf(FrameType.GoAway, 0).at(-1)?.payload;
  if (goAway === undefined) return false;
  return goAway.readUInt32BE(0) < 1 || REJECTING_CODES.includes(goAway.readUInt32BE(4));
}

const WRITES = {
  [Paths.KV.Put]: encodePutRequest(PUT),
  [Paths.KV.Txn]: encodeTxnRequest({ success: [{ requestPut: PUT }] }),
};

for (const [path, request] of Object.entries(WRITES)) {
  for (const stage of ["arriving", "proposed", "responding"] as const) {
    for (const [name, inject] of Object.entries(GRPC_FAULTS)) {
      test(`${path}, ${stage}: ${name}`, async (t) => {
        const fixture = await start(t);
        const { target, calls } = fixture;
        const client = new RawClient(fixture.address).handshake([[Setting.InitialWindowSize, 0]]);
        t.after(() => client.destroy());
        /** The server has handled all earlier frames once it has acknowledged these settings. */
        const roundTrip = async (): Promise<void> => {
          const count = client.framesOf(FrameType.Settings, 0).length;
          client.send(frame(FrameType.Settings, 0, 0));
          await client.until(() => client.framesOf(FrameType.Settings, 0).length > count);
        };
        await client.until(() => client.framesOf(FrameType.Settings, 0).length === 2);
        client.send(
          client.headers(1, grpcHeaders(path, ["grpc-timeout", `${DEADLINE_MS}m`])),
          client.data(1, message(request).subarray(0, stage === "arriving" ? 6 : undefined)),
        );
        await roundTrip();
        assert.equal(calls.length, stage === "arriving" ? 0 : 1);
        if (stage === "responding") await fixture.serve(client.frame(FrameType.Headers, 1));

        await inject(fixture, client);
        await roundTrip();
        target.clock.advance(2 * DEADLINE_MS);
        const isRejected = await saysNoEffect(client);
        assert.equal(fixture.isApplied(), stage !== "arriving");
        if (stage !== "arriving") assert.equal(isRejected, false);
        else if (name === "eviction") assert.equal(isRejected, true);
      });
    }
  }
}

const JSON_PUT = JSON.stringify({ key: btoa("key"), value: btoa("new"), prev_kv: true });

/** Each resolves to the JSON response, or rejects if the connection is closed without one. */
const JSON_TRANSPORTS: Readonly<Record<string, (address: string) => Promise<unknown>>> = {
  HTTP: async (address) =>
    (await fetch(`http://${address}/v3/kv/put`, { method: "POST", body: JSON_PUT })).json(),
  async WebSocket(address) {
    const socket = new WebSocket(`ws://${address}/v3/kv/put`);
    await once(socket, "open");
    socket.send(JSON_PUT);
    return new Promise((resolve, reject) => {
      socket.on("message", (data: Buffer) => resolve(JSON.parse(data.toString())));
      socket.on("close", () => reject(new Error("closed")));
    });
  },
};

/** Each has the code that the client must get, or undefined for a closed connection. */
const JSON_FAULTS: Readonly<Record<string, [Code | undefined, (fixture: Fixture) => unknown]>> = {
  eviction: [undefined, (fixture) => fixture.evict()],
  "a limit's error": [Code.Unknown, ({ calls }) => calls[0]!.fail(Errors.RequestTooManyRequests)],
  "a response that is too large": [
    Code.Unknown,
    ({ calls }) => calls[0]!.sendFrom!(2 ** 31, { next: () => assert.fail(), close() {} }),
  ],
  shutdown: [Code.Unavailable, ({ gateway }) => gateway.abortAll()],
};

for (const [transport, put] of Object.entries(JSON_TRANSPORTS)) {
  for (const [name, [code, inject]] of Object.entries(JSON_FAULTS)) {
    test(`${transport}, proposed: ${name}`, async (t) => {
      const fixture = await start(t);
      const response = put(fixture.address).catch(() => ({})) as Promise<{ code?: number }>;
      await until(() => fixture.calls.length > 0);
      await inject(fixture);
      assert.equal((await response).code, code);
      assert.ok(fixture.isApplied());
    });
  }
}

async function startProxy(t: TestContext, member: string, ...flags: string[]): Promise<string> {
  const address = `127.0.0.1:${await freePort()}`;
  const args = [`--endpoints=${member}`, `--listen-addr=${address}`, ...flags];
  await runProxy(["grpc-proxy", "start", ...args], {
    log: () => recordingLogger([]),
    ready: (_, stop) => t.after(stop),
  });
  return address;
}

const SMALL_RESPONSES = "--max-recv-bytes=1000";
const ROUTES: Readonly<Record<string, (t: TestContext, member: string) => Promise<Client>>> = {
  "the client's limit on responses": async (_, member) =>
    new Client({ endpoints: [member], maxReceiveBytes: 1000 }),
  "the proxy's limit on responses": async (t, member) =>
    new Client({ endpoints: [await startProxy(t, member, SMALL_RESPONSES)] }),
  "the leasing proxy's limit on responses": async (t, member) =>
    new Client({
      endpoints: [await startProxy(t, member, SMALL_RESPONSES, "--experimental-leasing-prefix=l/")],
    }),
};

for (const [name, connect] of Object.entries(ROUTES)) {
  test(`${name} leaves a write's outcome unknown, and a rejection definite`, async (t) => {
    const fixture = await start(t);
    const client = await connect(t, fixture.address);
    t.after(() => client.close());
    const errorOf = async (result: Promise<unknown>, effect: "read" | "write") => {
      const thrown = await fixture.serve(result).catch((error: unknown) => error);
      const { code, outcomeUnknown } = toEtcdError(thrown, "", effect) as EtcdError;
      return [code, outcomeUnknown, fixture.isApplied()];
    };
    const read = client.kv.range({ key: KEY, serializable: true });
    assert.deepEqual(await errorOf(read, "read"), ["ResourceExhausted", false, false]);
    const rejected = client.kv.put({ ...PUT, lease: 1n });
    assert.deepEqual(await errorOf(rejected, "write"), ["LeaseNotFound", false, false]);
    assert.deepEqual(await errorOf(client.kv.put(PUT), "write"), ["Unknown", true, true]);
  });
}

test("the proxy reports no rejection while the member has its write", async (t) => {
  const fixture = await start(t);
  const client = new RawClient(await startProxy(t, fixture.address)).handshake();
  t.after(() => client.destroy());
  const request = message(WRITES[Paths.KV.Put]);
  client.send(client.headers(1, grpcHeaders(Paths.KV.Put)), client.data(1, request));
  await until(() => fixture.calls.some(({ mayHaveWritten }) => mayHaveWritten));
  await GRPC_FAULTS["too many pings"]!(fixture, client);
  assert.deepEqual([await saysNoEffect(client), fixture.isApplied()], [false, true]);
});
