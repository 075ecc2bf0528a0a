import assert from "node:assert/strict";
import { test } from "node:test";
import { SimRandom } from "../../../test/simulation/sim-random.ts";
import {
  type FakeCall,
  FakeConnection,
  type Responder,
  SkippingClock,
} from "../../../test/support/fake-cluster.ts";
import { type Logger, silentLogger } from "../../base/log.ts";
import {
  CLIENT_IS_CLOSING,
  CONTEXT_DEADLINE_EXCEEDED,
  NO_AVAILABLE_ENDPOINTS,
  Unprocessed,
} from "../../net/grpc/client-errors.ts";
import { Errors } from "../../wire/errors.ts";
import {
  decodeAuthenticateRequest,
  encodeAuthenticateResponse,
} from "../../wire/generated/messages/rpc-auth.ts";
import { encodePutResponse, encodeRangeResponse } from "../../wire/generated/messages/rpc-kv.ts";
import { encodeTxnResponse } from "../../wire/generated/messages/rpc-txn.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { bytes } from "./bytes.ts";
import type { CallEngine } from "./call-engine.ts";
import { type ClientOptions, dial } from "./dial.ts";
import { failureLogger } from "./failure-logger.ts";
import { Maintenance } from "./generated/maintenance.ts";
import { Kv } from "./kv.ts";

const UNAVAILABLE = new RpcError(Code.Unavailable, "error reading from server: EOF");
const key = bytes("k");
const found = encodeRangeResponse({ count: 1 });

/** Returns or throws the given responses in order, then repeats the last for every further call. */
function inSequence(...responses: (unknown | Uint8Array)[]): Responder {
  let index = 0;
  return () => {
    const response = responses[Math.min(index++, responses.length - 1)];
    if (response instanceof Uint8Array) return response;
    throw response;
  };
}

interface Setup {
  engine: CallEngine;
  kv: Kv;
  clock: SkippingClock;
}

function connect(connections: FakeConnection[], options: Partial<ClientOptions> = {}): Setup {
  const clock = new SkippingClock();
  let next = 0;
  const engine = dial({
    endpoints: connections.map((_, i) => `127.0.0.1:${i + 1}`),
    clock,
    random: new SimRandom(1),
    connect: () => connections[next++]!,
    ...options,
  });
  return { engine, kv: new Kv(engine), clock };
}

test("a read is retried on another member when the first fails", async () => {
  const gone = new FakeConnection(inSequence(UNAVAILABLE));
  const alive = new FakeConnection(inSequence(found));
  const { kv } = connect([gone, alive]);
  assert.equal((await kv.range({ key })).count, 1);
  assert.deepEqual([gone.calls.length, alive.calls.length], [1, 1]);
});

test("setEndpoints keeps the connections to endpoints that remain", async () => {
  const [first, second, third] = [1, 2, 3].map(() => new FakeConnection(inSequence(found)));
  const { engine, kv } = connect([first!, second!], {
    connect: ({ text }) => [first!, second!, third!][Number(text.slice(-1)) - 1]!,
  });
  engine.setEndpoints(["127.0.0.1:2", "127.0.0.1:3"]);
  for (let n = 0; n < 4; n++) await kv.range({ key });
  const calls = [first, second, third].map((connection) => connection!.calls.length);
  assert.deepEqual([engine.endpoints.length, calls], [2, [0, 2, 2]]);
});

test("a write that may have been applied is not retried", async () => {
  const gone = new FakeConnection(inSequence(UNAVAILABLE));
  const alive = new FakeConnection(inSequence(encodePutResponse({})));
  const { kv } = connect([gone, alive]);
  await assert.rejects(kv.put({ key }), (error) => error === UNAVAILABLE);
  assert.equal(alive.calls.length, 0);
});

test("a write that no server has processed is retried", async () => {
  const unprocessed = new Unprocessed(UNAVAILABLE);
  const connection = new FakeConnection(inSequence(unprocessed, encodePutResponse({})));
  await connect([connection]).kv.put({ key });
  assert.equal(connection.calls.length, 2);
});

test("a write authenticated by certificate is retried when the auth revision changes", async () => {
  const staleAuth = new RpcError(Code.InvalidArgument, Errors.AuthOldRevision.message);
  const responses = [...Array(20).fill(staleAuth), encodePutResponse({})];
  const connection = new FakeConnection(inSequence(...responses));
  await connect([connection]).kv.put({ key });
  assert.equal(connection.calls.length, 21);
  const fixed = new FakeConnection(inSequence(...responses));
  const { kv } = connect([fixed], { token: "given" });
  await assert.rejects(kv.put({ key }), (error) => error === staleAuth);
});

test("a call that a learner rejects is retried on another member, if there is one", async () => {
  const learner = new FakeConnection(inSequence(Errors.NotSupportedForLearner));
  const voter = new FakeConnection(inSequence(encodePutResponse({})));
  await connect([learner, voter]).kv.put({ key });
  assert.deepEqual([learner.calls.length, voter.calls.length], [1, 1]);
  const rejected = connect([learner]).kv.put({ key });
  await assert.rejects(rejected, (error) => error === Errors.NotSupportedForLearner);
  assert.equal(learner.calls.length, 2);
});

test("a transaction counts as a read only if all its operations are reads", async () => {
  const range = { requestRange: { key } };
  const newConnection = (): FakeConnection =>
    new FakeConnection(inSequence(UNAVAILABLE, encodeTxnResponse({})));
  const reads = newConnection();
  await connect([reads]).kv.txn({ success: [range], failure: [range] });
  assert.equal(reads.calls.length, 2);
  const writes = newConnection();
  const request = { success: [range, { requestPut: { key } }] };
  await assert.rejects(connect([writes]).kv.txn(request));
  assert.equal(writes.calls.length, 1);
});

test("errors other than Unavailable are not retried", async () => {
  for (const error of [Errors.EmptyKey, Errors.Compacted, Errors.PermissionDenied]) {
    const connection = new FakeConnection(inSequence(error));
    await assert.rejects(connect([connection]).kv.range({ key }), (e) => e === error);
    assert.equal(connection.calls.length, 1);
  }
});

test("a read fails at its deadline or after a hundred attempts", async () => {
  const timed = connect([new FakeConnection(inSequence(UNAVAILABLE))]);
  const startMs = timed.clock.monotonicMs();
  await assert.rejects(
    timed.kv.range({ key }, { timeoutMs: 500 }),
    (error) => error === CONTEXT_DEADLINE_EXCEEDED,
  );
  assert.ok(timed.clock.monotonicMs() - startMs <= 501);
  const endless = new FakeConnection(inSequence(UNAVAILABLE));
  await assert.rejects(connect([endless]).kv.range({ key }), (error) => error === UNAVAILABLE);
  assert.equal(endless.calls.length, 100);
});

test("without a connection a call waits until its deadline", async () => {
  const down = new FakeConnection(inSequence(found), { isUp: false });
  const { kv } = connect([down]);
  await assert.rejects(
    kv.put({ key }, { timeoutMs: 1000 }),
    (e) => e === CONTEXT_DEADLINE_EXCEEDED,
  );
  assert.equal(down.calls.length, 0);
  const waiting = kv.range({ key });
  down.become("ready");
  assert.equal((await waiting).count, 1);
});

test("a call fails at its connect timeout when no member is reachable", async () => {
  const down = new FakeConnection(inSequence(found), { isUp: false });
  const { engine, kv, clock } = connect([down]);
  const startMs = clock.monotonicMs();
  const isUnreachable = (error: unknown): boolean =>
    error instanceof RpcError && error.code === Code.Unavailable;
  for (const options of [{ connectTimeoutMs: 1000 }, { connectTimeoutMs: 1000, timeoutMs: 5000 }]) {
    await assert.rejects(kv.put({ key }, options), isUnreachable);
    await assert.rejects(kv.range({ key }, options), isUnreachable);
    await assert.rejects(new Maintenance(engine).snapshot(options).next(), isUnreachable);
  }
  assert.ok(clock.monotonicMs() - startMs <= 6 * 1001);
  assert.equal(down.calls.length, 0);
  await assert.rejects(
    kv.put({ key }, { connectTimeoutMs: 1000, timeoutMs: 500 }),
    (error) => error === CONTEXT_DEADLINE_EXCEEDED,
  );
});

test("a call with a connect timeout is not retried when its member stays unreachable", async () => {
  const connection = new FakeConnection(() => {
    connection.become("connecting");
    throw new Unprocessed(UNAVAILABLE);
  });
  const { kv } = connect([connection]);
  await assert.rejects(
    kv.put({ key }, { connectTimeoutMs: 1000 }),
    (error) => error instanceof RpcError && error.code === Code.Unavailable,
  );
  assert.equal(connection.calls.length, 1);
});

test("a waiting call can be canceled", async () => {
  const { kv } = connect([new FakeConnection(inSequence(found), { isUp: false })]);
  const controller = new AbortController();
  const call = kv.range({ key }, { signal: controller.signal });
  controller.abort();
  await assert.rejects(call, (error) => (error as RpcError).message === "context canceled");
});

test("a DeadlineExceeded from the server looks like the client's own timeout", async () => {
  const respond = inSequence(new RpcError(Code.DeadlineExceeded, "context deadline exceeded"));
  const { kv } = connect([new FakeConnection(respond)]);
  await assert.rejects(
    kv.range({ key }, { timeoutMs: 500 }),
    (e) => e === CONTEXT_DEADLINE_EXCEEDED,
  );
});

test("calls are distributed over ready members, and dead members cause no delay", async () => {
  const first = new FakeConnection(inSequence(found));
  const dead = new FakeConnection(inSequence(found), { isUp: false });
  const second = new FakeConnection(inSequence(found));
  const { kv } = connect([first, dead, second]);
  for (let i = 0; i < 6; i++) await kv.range({ key });
  assert.deepEqual([first.calls.length, dead.calls.length, second.calls.length], [3, 0, 3]);
});

/** A server with authentication whose tokens are valid until it restarts. */
class AuthServer {
  tokens = 0;
  valid = "";
  readonly connection = new FakeConnection((call) => this.#respond(call), {
    stream: (call) => this.#messages(call),
  });

  *#messages(call: FakeCall): Generator<Uint8Array> {
    yield this.#respond(call);
  }

  #respond({ path, message, options }: FakeCall): Uint8Array {
    if (path.endsWith("/Authenticate")) {
      const { name, password } = decodeAuthenticateRequest(message);
      if (name !== "root" || password !== "pw") throw Errors.AuthFailed;
      this.valid = `token-${++this.tokens}`;
      return encodeAuthenticateResponse({ token: this.valid });
    }
    const { token } = options.metadata ?? {};
    if (token === undefined) throw Errors.UserEmpty;
    if (token !== this.valid) throw Errors.InvalidAuthToken;
    return found;
  }
}

test("the client authenticates by password and renews an invalid token", async () => {
  const server = new AuthServer();
  const { kv } = connect([server.connection], { username: "root", password: "pw" });
  await kv.range({ key });
  await kv.range({ key });
  assert.equal(server.tokens, 1);
  server.valid = "";
  await kv.put({ key }).catch(() => assert.fail("the rejected write was not retried"));
  assert.equal(server.tokens, 2);
});

test("a stream authenticates before it opens, and again when its token has expired", async () => {
  const server = new AuthServer();
  const { engine } = connect([server.connection], { username: "root", password: "pw" });
  const maintenance = new Maintenance(engine);
  const read = async (): Promise<number> => {
    let count = 0;
    for await (const _ of maintenance.snapshot()) count++;
    return count;
  };
  assert.equal(await read(), 1);
  assert.equal(server.tokens, 1);
  server.valid = "";
  assert.equal(await read(), 1);
  assert.equal(server.tokens, 2);
  // A client without credentials gets the server's error.
  const anonymous = connect([new AuthServer().connection]).engine;
  await assert.rejects(new Maintenance(anonymous).snapshot().next(), { message: /name is empty/ });
});

test("a wrong password fails the call with the server's error", async () => {
  const server = new AuthServer();
  const { engine } = connect([server.connection], { username: "root", password: "no" });
  await assert.rejects(engine.authenticate(), (error) => error === Errors.AuthFailed);
});

test("concurrent calls share one new token", async () => {
  const server = new AuthServer();
  const { kv } = connect([server.connection], { username: "root", password: "pw" });
  await Promise.all([kv.range({ key }), kv.range({ key }), kv.range({ key })]);
  assert.equal(server.tokens, 1);
});

test("a client with a password works on a cluster without authentication", async () => {
  const connection = new FakeConnection(({ path }) => {
    if (path.endsWith("/Authenticate")) throw Errors.AuthNotEnabled;
    return found;
  });
  const { engine, kv } = connect([connection], { username: "root", password: "pw" });
  await engine.authenticate();
  assert.equal((await kv.range({ key })).count, 1);
});

test("a call sends the fixed token and the API version", async () => {
  const connection = new FakeConnection(inSequence(found));
  const { kv } = connect([connection], { token: "jwt" });
  await kv.range({ key }, { requireLeader: true });
  assert.deepEqual(connection.calls[0]?.options.metadata, {
    "client-api-version": "3.7",
    token: "jwt",
    hasleader: "true",
  });
});

test("only a client with health checks retries authentication during an election", async () => {
  for (const healthChecks of [true, false]) {
    const token = encodeAuthenticateResponse({ token: "t" });
    const logins = inSequence(Errors.LeaderChanged, UNAVAILABLE, token);
    const connection = new FakeConnection((call) => {
      if (call.path.endsWith("/Authenticate")) return logins(call);
      if (call.options.metadata?.["token"] !== "t") throw Errors.InvalidAuthToken;
      return found;
    });
    const { kv, engine } = connect([connection], { username: "u", password: "p", healthChecks });
    const read = kv.range({ key });
    if (healthChecks) assert.equal((await read).count, 1);
    else await assert.rejects(read, (error) => error === Errors.LeaderChanged);
    engine.close();
  }
});

test("failed attempts are logged with number, method and error", async () => {
  const lines: unknown[] = [];
  const log: Logger = { ...silentLogger, warn: (message, fields) => lines.push([message, fields]) };
  const connection = new FakeConnection(inSequence(Errors.EmptyKey));
  connection.addresses = {
    remoteAddress: "127.0.0.1",
    remotePort: 1,
    localAddress: "127.0.0.1",
    localPort: 4000,
  };
  const { kv } = connect([connection], { onFailure: failureLogger(log, ["127.0.0.1:1"]) });
  await assert.rejects(kv.range({ key }));
  assert.deepEqual(lines, [
    [
      "retrying of unary invoker failed",
      {
        target: "etcd-endpoints:///127.0.0.1:1",
        peer: "Peer{Addr: '127.0.0.1:1', LocalAddr: '127.0.0.1:4000', AuthInfo: 'insecure'}",
        method: "/etcdserverpb.KV/Range",
        attempt: 0,
        error: "rpc error: code = InvalidArgument desc = etcdserver: key is not provided",
      },
    ],
  ]);
});

test("creating a client without endpoints throws", () => {
  assert.throws(
    () => connect([]),
    (error) => error === NO_AVAILABLE_ENDPOINTS,
  );
});

test("closing the client fails both waiting calls and later calls", async () => {
  const { engine, kv } = connect([new FakeConnection(inSequence(found), { isUp: false })]);
  const waiting = assert.rejects(kv.range({ key }), CLIENT_IS_CLOSING);
  await new Promise((resolve) => setImmediate(resolve));
  engine.close();
  await waiting;
  await assert.rejects(kv.range({ key }), CLIENT_IS_CLOSING);
});
