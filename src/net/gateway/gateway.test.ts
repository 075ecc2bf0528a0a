// Tests the gateway behind a real HTTP server, with stub methods. Expected bytes were recorded from
// etcd.

import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { after, before, test } from "node:test";
import { atIntervals, until } from "../../../test/support/until.ts";
import { silentLogger } from "../../base/log.ts";
import type { Clock, Timer } from "../../io/io.ts";
import { createJobQueues, type JobQueues } from "../../io/job-queue.ts";
import { SharedBudget } from "../../io/shared-budget.ts";
import { Errors } from "../../wire/errors.ts";
import {
  decodePutRequest,
  encodePutResponse,
  encodeRangeResponse,
  type PutRequest,
} from "../../wire/generated/messages/rpc-kv.ts";
import {
  decodeLeaseKeepAliveRequest,
  encodeLeaseKeepAliveResponse,
} from "../../wire/generated/messages/rpc-lease.ts";
import { encodeSnapshotResponse } from "../../wire/generated/messages/rpc-maintenance.ts";
import {
  decodeWatchRequest,
  encodeWatchResponse,
} from "../../wire/generated/messages/rpc-watch.ts";
import { METHODS, Paths } from "../../wire/generated/services.ts";
import { ProtoError } from "../../wire/protobuf/reader.ts";
import type { Method, MethodTable, StreamCall, UnaryCall } from "../../wire/rpc.ts";
import { Code, RpcError } from "../../wire/status.ts";
import { CODE_COUNT, GrpcMetrics } from "../grpc/metrics.ts";
import { Http1Server } from "../http1/server.ts";
import { WebRequests } from "../http1/web-requests.ts";
import { gatewayRoutes, JsonGateway } from "./gateway.ts";
import { gatewayMetadata, parseGatewayTimeout } from "./http-output.ts";

const header = { clusterId: 2n ** 64n - 1n, memberId: 7n, revision: 2, raftTerm: 3 };
const HEADER_JSON =
  '{"cluster_id":"18446744073709551615", "member_id":"7", "revision":"2", "raft_term":"3"}';
const HEADER_COMPACT = HEADER_JSON.replaceAll(", ", ",");

function sendBytes(call: UnaryCall, bytes: Uint8Array): void {
  const at = call.reserve(bytes.length);
  call.buffer.set(bytes, at);
  call.send();
}

function streamBytes(call: StreamCall, bytes: Uint8Array): void {
  const at = call.reserve(bytes.length);
  call.buffer.set(bytes, at);
  call.sendMessage();
}

class TestClock implements Clock {
  readonly jobs: JobQueues = createJobQueues(this);
  readonly tasks: { delayMs: number; task: () => void; isCancelled: boolean }[] = [];

  monotonicMs(): number {
    return 0;
  }

  wallMs(): number {
    return 0;
  }

  after(delayMs: number, task: () => void): Timer {
    const entry = { delayMs, task, isCancelled: false };
    this.tasks.push(entry);
    return {
      cancel: () => {
        entry.isCancelled = true;
      },
    };
  }

  setImmediate(task: () => void): void {
    setImmediate(task);
  }
}

const clock = new TestClock();
const log: string[] = [];
let onLog = (): void => {};
let lastPut: PutRequest | undefined;
let lastMetadata: { authorization?: string | undefined } = {};
let watchCall: StreamCall | undefined;

function note(text: string): void {
  log.push(text);
  onLog();
}

/** Resolves when a stub method has passed `text` to `note`. */
function noted(text: string): Promise<void> {
  return new Promise((resolve) => {
    onLog = () => {
      if (log.includes(text)) resolve();
    };
    onLog();
  });
}

const put: Method = {
  kind: "unary",
  handle: (call, bytes, start, end) => {
    lastPut = decodePutRequest(bytes, start, end);
    const names = ["token", "authorization", "hasleader", "grpcgateway-user-agent"];
    lastMetadata = Object.fromEntries(names.map((name) => [name, call.metadata(name)]));
    assert.equal(call.transport, "gateway");
    assert.match(call.remoteAddress, /^127\.0\.0\.1:\d+$/);
    if (lastPut.key.length === 0) call.fail(Errors.EmptyKey);
    else sendBytes(call, encodePutResponse({ header }));
  },
};

const range: Method = {
  kind: "unary",
  handle: (call) => {
    note(`range ${call.isCanceled}`);
    setImmediate(() => {
      const kvs = [{ key: new Uint8Array(9), lease: -1n }];
      sendBytes(call, encodeRangeResponse({ header, kvs, count: 1 }));
    });
  },
};

const failing = (error: RpcError): Method => ({
  kind: "unary",
  handle: (call) => call.fail(error),
});

const undecodable: Method = {
  kind: "unary",
  handle() {
    throw new ProtoError("too deep");
  },
};

const keepAlive: Method = {
  kind: "bidi-stream",
  open: (call) => ({
    onMessage: (bytes, start, end) => {
      const { id } = decodeLeaseKeepAliveRequest(bytes, start, end);
      streamBytes(call, encodeLeaseKeepAliveResponse({ header, id, ttl: 5 }));
    },
    onEnd: () => call.end(),
    onCancel: () => note("keepalive cancelled"),
  }),
};

const watch: Method = {
  kind: "bidi-stream",
  open: (call) => {
    watchCall = call;
    note("watch opened");
    return {
      onMessage: (bytes, start, end) => {
        const { createRequest, cancelRequest } = decodeWatchRequest(bytes, start, end);
        if (createRequest !== undefined) {
          const watchId = createRequest.watchId;
          streamBytes(call, encodeWatchResponse({ header, watchId, created: true }));
        } else if (cancelRequest !== undefined) {
          call.fail(Errors.WatchCanceled);
        }
      },
      onEnd: () => note("watch half closed"),
      onCancel: () => note(`watch cancelled ${call.isCanceled}`),
    };
  },
};

const snapshot: Method = {
  kind: "server-stream",
  handle: (call) => {
    streamBytes(call, encodeSnapshotResponse({ remainingBytes: 3, blob: Uint8Array.of(1, 2) }));
    call.whenDrained(0, () => {
      streamBytes(call, encodeSnapshotResponse({ blob: Uint8Array.of(3) }));
      call.end();
    });
    return { onCancel: () => note("snapshot cancelled") };
  },
};

const observe: Method = {
  kind: "server-stream",
  handle: (call) => {
    call.fail(new RpcError(Code.Unknown, 'a "<quoted>" text'));
    return { onCancel: () => note("observe cancelled") };
  },
};

/** A response whose first field is truncated. Handlers pass on bytes from peers and from disk. */
const MALFORMED = Uint8Array.of(0x0a, 0x7f);
const malformedUnary: Method = {
  kind: "unary",
  handle: (call) => void setImmediate(() => sendBytes(call, MALFORMED)),
};

const methods: MethodTable = new Map<string, Method>([
  [Paths.KV.Put, put],
  [Paths.Admin.Events, malformedUnary],
  [Paths.KV.Range, range],
  [Paths.KV.Compact, failing(Errors.Compacted)],
  [Paths.Auth.UserList, failing(Errors.InvalidAuthToken)],
  [Paths.Lease.LeaseGrant, failing(Errors.NotSupportedForLearner)],
  [Paths.KV.DeleteRange, undecodable],
  [Paths.Lease.LeaseKeepAlive, keepAlive],
  [Paths.Watch.Watch, watch],
  [Paths.Maintenance.Snapshot, snapshot],
  [Paths.Election.Observe, observe],
]);

const metrics = new GrpcMetrics(methods);
const limits = { maxMessageBytes: 1000 };
const budget = new SharedBudget(clock, 1 << 20);
let hasOldClients = false;
const gateway = new JsonGateway({
  hasOldClients: () => hasOldClients,
  clock,
  log: silentLogger,
  methods,
  metrics,
  limits,
  budget,
});
const requests = new WebRequests({
  clock,
  log: silentLogger,
  gateway,
  access: { cors: null, hostWhitelist: [] },
  handler: () => ({ status: 418, headers: [], body: "" }),
});
const http = new Http1Server(clock, budget, (exchange) => requests.handle(exchange));
const server = createServer((socket) => http.accept(socket));

before(() => new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve)));

after(() => {
  http.destroy();
  server.close();
});

/** A client that sends and receives plain bytes. */
class RawClient {
  readonly socket: Socket;
  #received: Buffer = Buffer.alloc(0);
  #isEnded = false;
  #wake = (): void => {};

  constructor() {
    this.socket = connect((server.address() as AddressInfo).port, "127.0.0.1");
    this.socket.on("data", (chunk) => {
      this.#received = Buffer.concat([this.#received, chunk]);
      this.#wake();
    });
    this.socket.on("close", () => {
      this.#isEnded = true;
      this.#wake();
    });
    this.socket.on("error", () => {});
  }

  send(data: string | Uint8Array): void {
    this.socket.write(data);
  }

  /** Returns all bytes so far, once `isEnough` accepts them or the connection is closed. */
  async until(isEnough: (received: Buffer) => boolean): Promise<Buffer> {
    const isOver = (): boolean => isEnough(this.#received) || this.#isEnded;
    const next = (): Promise<void> =>
      new Promise((resolve) => {
        this.#wake = resolve;
      });
    await until(isOver, { next, what: `${isEnough}` });
    return this.#received;
  }

  async untilText(text: string): Promise<string> {
    return (await this.until((bytes) => bytes.includes(text))).toString();
  }

  async untilClosed(): Promise<string> {
    return (await this.until(() => false)).toString();
  }

  destroy(): void {
    this.socket.destroy();
  }
}

/** One request on its own connection; the date is masked. */
async function roundTrip(line: string, body: string | Uint8Array, headers = ""): Promise<string> {
  const client = new RawClient();
  const length = Buffer.byteLength(body);
  client.send(`${line} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n${headers}`);
  client.send(`Content-Length: ${length}\r\n\r\n`);
  client.send(body);
  const response = await client.untilClosed();
  return response.replace(/\r\nDate: [^\r]*/, "\r\nDate: now");
}

function response(status: string, headers: readonly string[], body: string): string {
  return [`HTTP/1.1 ${status}`, ...headers, "", body].join("\r\n");
}

const JSON_TYPE = "Content-Type: application/json";
const METADATA = "Grpc-Metadata-Content-Type: application/grpc";
const CHUNKED = ["Date: now", "Connection: close", "Transfer-Encoding: chunked"];

/** The last headers of a response of known length, in Go's order. */
function tail(sizeBytes: number): string[] {
  return ["Date: now", `Content-Length: ${sizeBytes}`, "Connection: close"];
}

function errorResponse(status: string, json: string, more: readonly string[] = []): string {
  return response(status, [JSON_TYPE, ...more, ...tail(Buffer.byteLength(json))], json);
}

/** Encodes the lines as HTTP/1.1 chunks, followed by the terminating chunk. */
function chunks(...lines: string[]): string {
  const parts = lines.map(
    (line) => `${(Buffer.byteLength(line) + 1).toString(16)}\r\n${line}\n\r\n`,
  );
  return `${parts.join("")}0\r\n\r\n`;
}

test("every method has a route in method-policy.ts, except those that etcd's gateway lacks", () => {
  const routed = new Set([...gatewayRoutes.values()].map(({ path }) => path));
  const withoutRoute = [...METHODS.keys()].filter((path) => !routed.has(path));
  assert.deepEqual(withoutRoute, [Paths.Health.Check, Paths.Health.Watch, Paths.KV.RangeStream]);
});

test("a unary response has etcd's headers in etcd's order", async () => {
  const body = '{"key":"Zm9v", "value":"YmFy", "lease":"-5"}';
  const expected = `{"header":${HEADER_JSON}}`;
  assert.equal(
    await roundTrip("POST /v3/kv/put", body),
    response("200 OK", [JSON_TYPE, METADATA, ...tail(expected.length)], expected),
  );
  assert.equal(Buffer.from(lastPut!.value).toString(), "bar");
  assert.equal(lastPut!.lease, -5n);
});

test("asynchronous responses, the /v3beta prefix and query strings are supported", async () => {
  for (const path of [
    "/v3/kv/range",
    "/v3beta/kv/range",
    "/v3/kv/range?key=eA",
    "/v3/kv/r%61nge",
  ]) {
    const response = await roundTrip(`POST ${path}`, "{}");
    const kv = '{"key":"AAAAAAAAAAAA", "lease":"-1"}';
    assert.ok(response.endsWith(`{"header":${HEADER_JSON}, "kvs":[${kv}], "count":"1"}`), response);
  }
});

test("connections stay open, without a Connection header", async () => {
  const client = new RawClient();
  const request = "POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 12\r\n\r\n";
  client.send(`${request}{"key":"AA"}${request}{"key":"AA"}`);
  const received = await client.until(
    (bytes) => bytes.toString().split('"raft_term"').length === 3,
  );
  assert.doesNotMatch(received.toString(), /connection|keep-alive/i);
  client.destroy();
});

test("an error has the HTTP status of its code, and a JSON body", async () => {
  const empty = '{"code":3, "message":"etcdserver: key is not provided"}';
  assert.equal(await roundTrip("POST /v3/kv/put", "{}"), errorResponse("400 Bad Request", empty));
  assert.equal(await roundTrip("POST /v3/kv/put", ""), errorResponse("400 Bad Request", empty));
  const compacted =
    '{"code":11, "message":"etcdserver: mvcc: required revision has been compacted"}';
  assert.equal(
    await roundTrip("POST /v3/kv/compaction", "{}"),
    errorResponse("400 Bad Request", compacted),
  );
  assert.equal(
    await roundTrip("POST /v3/auth/user/list", "{}"),
    errorResponse("401 Unauthorized", '{"code":16, "message":"etcdserver: invalid auth token"}', [
      "Www-Authenticate: etcdserver: invalid auth token",
    ]),
  );
});

test("a message that the method cannot decode fails only its own call", async () => {
  const text = '{"code":13, "message":"grpc: error unmarshalling request: too deep"}';
  const expected = errorResponse("500 Internal Server Error", text);
  assert.equal(await roundTrip("POST /v3/kv/deleterange", "{}"), expected);
});

test("unknown paths and wrong HTTP methods get etcd's errors", async () => {
  const missing = errorResponse("404 Not Found", '{"code":5, "message":"Not Found"}');
  const wrong = errorResponse("501 Not Implemented", '{"code":12, "message":"Method Not Allowed"}');
  for (const path of ["/v3/nosuch", "/v3/kv", "/v3/kv/range/", "/v3/KV/range", "/v3/%zz"]) {
    assert.equal(await roundTrip(`POST ${path}`, "{}"), missing, path);
  }
  assert.equal(await roundTrip("GET /v3/kv/put", ""), wrong);
  assert.equal(await roundTrip("PUT /v3/kv/put", "{}"), wrong);
  const head = await roundTrip("HEAD /v3/kv/put", "");
  assert.deepEqual(head.split("\r\n").sort(), wrong.replace(/\{.*/, "").split("\r\n").sort());
  for (const path of ["/", "/v3", "/v4/kv/range", "/v3alpha/kv/range", "/etcdserverpb.KV/Range"]) {
    assert.match(await roundTrip(`POST ${path}`, "{}"), /^HTTP\/1.1 418 /, path);
  }
  assert.match(
    await roundTrip("POST /v3/kv/txn", "{}"),
    /^HTTP\/1.1 501 .*\{"code":12, "message":"unknown method Txn for service etcdserverpb.KV"\}$/s,
  );
  assert.match(
    await roundTrip("POST /v3/lock/lock", "{}"),
    /^HTTP\/1.1 501 .*\{"code":12, "message":"unknown service v3lockpb.Lock"\}$/s,
  );
});

test("bodies that are not messages get etcd's errors", async () => {
  const expectations: readonly (readonly [string, string | Uint8Array])[] = [
    ["unexpected EOF", "{"],
    ["invalid character 'o' in literal null (expecting 'u')", "nonsense"],
    ["proto:\u00a0syntax error (line 1:1): unexpected token [", "[]"],
    ['proto:\u00a0(line 1:8): invalid value for bytes field key: \\"!!!\\"', '{"key":"!!!"}'],
    [
      "proto:\u00a0syntax error (line 1:8): invalid UTF-8 in string",
      Uint8Array.from([...Buffer.from('{"key":"Zm9v'), 0xff, 0x22, 0x7d]),
    ],
    ["unexpected EOF", Uint8Array.from([...Buffer.from('{"key":"'), 0xff])],
  ];
  for (const [message, body] of expectations) {
    assert.equal(
      await roundTrip("POST /v3/kv/put", body),
      errorResponse("400 Bad Request", `{"code":3, "message":"${message}"}`),
    );
  }
  const response = await roundTrip("POST /v3/kv/put", '{"key":"AA"} trailing');
  assert.match(response, /^HTTP\/1.1 200 /);
});

test("requests above the size limit are rejected", async () => {
  const long = (bytes: number): string => `{"key":"${"A".repeat(bytes)}"}`;
  assert.match(await roundTrip("POST /v3/kv/put", long(1320)), /^HTTP\/1.1 200 /);
  assert.equal(
    await roundTrip("POST /v3/kv/put", long(1332)),
    errorResponse(
      "429 Too Many Requests",
      '{"code":8, "message":"grpc: received message larger than max (1002 vs. 1000)"}',
    ),
  );
  const client = new RawClient();
  client.send("POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000\r\n\r\n");
  client.send(long(5000));
  const response = await client.untilClosed();
  assert.match(response, /^HTTP\/1.1 429 .*\r\nConnection: close\r\n.*larger than max/s);
});

test("request headers become metadata", async () => {
  const headers =
    "Authorization: abc\r\nGrpc-Metadata-Token: t\r\n" +
    "Grpc-Metadata-Hasleader: true\r\nUser-Agent: u\r\n";
  await roundTrip("POST /v3/kv/put", '{"key":"AA"}', headers);
  assert.deepEqual(lastMetadata, {
    token: "t",
    authorization: "abc",
    hasleader: "true",
    "grpcgateway-user-agent": "u",
  });
  assert.equal(gatewayMetadata({ token: "x" }, "token"), undefined);
  assert.equal(gatewayMetadata({ "grpc-metadata-authorization": "x" }, "authorization"), "x");
});

test("a stream sends one response for each value in the body", async () => {
  const result = (id: number): string =>
    `{"result":{"header":${HEADER_COMPACT},"ID":"${id}","TTL":"5"}}`;
  const expected = response(
    "200 OK",
    [JSON_TYPE, METADATA, ...CHUNKED],
    chunks(result(7), result(8)),
  );
  // The gateway ignores everything after a malformed value.
  for (const body of ['{"ID":7}{"ID":"8"}', '{"ID":7}\n{"ID":8} x {"ID":9}']) {
    assert.equal(await roundTrip("POST /v3/lease/keepalive", body), expected);
  }
});

test("after a stream has ended, the connection serves the next request", async () => {
  const client = new RawClient();
  const head = "POST /v3/lease/keepalive HTTP/1.1\r\nHost: x\r\nContent-Length: 8\r\n\r\n";
  for (let i = 0; i < 2; i++) {
    client.send(head);
    client.send('{"ID":7}');
    const received = await client.until(
      (bytes) => bytes.toString().split("\r\n0\r\n\r\n").length === i + 2,
    );
    assert.doesNotMatch(received.toString(), /connection|keep-alive/i);
  }
  client.destroy();
});

test("a stream responds while its request is still open, and ends on disconnect", async () => {
  log.length = 0;
  const client = new RawClient();
  const chunk = (text: string): string => `${text.length.toString(16)}\r\n${text}\r\n`;
  client.send("POST /v3/watch HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n");
  await noted("watch opened");
  client.send(chunk('{"create_request":{"watch_id":'));
  client.send(chunk('"7","key":"AA"}}'));
  const first = await client.untilText('"created":true}}');
  assert.match(first, /^HTTP\/1.1 200 OK\r\n/);
  assert.ok(
    first.includes(`{"result":{"header":${HEADER_COMPACT},"watch_id":"7","created":true}}`),
  );
  client.send(chunk('{"create_request":{"watch_id":8}}'));
  await client.untilText('"watch_id":"8"');
  assert.ok(!log.includes("watch half closed"));
  client.send("0\r\n\r\n");
  await noted("watch half closed");
  assert.equal(watchCall!.isCanceled, false);
  client.destroy();
  await noted("watch cancelled true");
});

test("shutdown sends one error to each open stream", async () => {
  log.length = 0;
  const client = new RawClient();
  const body = '{"create_request":{"key":"AA"}}';
  const head = "POST /v3/watch HTTP/1.1\r\nHost: x\r\nConnection: close\r\n";
  client.send(`${head}Content-Length: ${body.length}\r\n\r\n${body}`);
  await client.untilText('"created":true}}');
  gateway.abortAll();
  gateway.abortAll();
  const all = await client.untilClosed();
  const last = '{"error":{"code":14,"message":"error reading from server: EOF"}}\n';
  assert.equal(all.split(last).length, 2);
  assert.ok(all.endsWith(`${last}\r\n0\r\n\r\n`));
  assert.ok(log.includes("watch cancelled true"));
});

test("a stream's error is the HTTP status before the first response, and the last chunk after it", async () => {
  log.length = 0;
  const early = '{"error":{"code":2,"message":"a \\"\\u003cquoted\\u003e\\" text"}}';
  assert.equal(
    await roundTrip("POST /v3/election/observe", "{}"),
    response("500 Internal Server Error", [JSON_TYPE, ...CHUNKED], chunks(early)),
  );
  const late = await roundTrip("POST /v3/watch", '{"create_request":{}}{"cancel_request":{}}');
  const created = `{"result":{"header":${HEADER_COMPACT},"created":true}}`;
  const canceled = '{"error":{"code":1,"message":"etcdserver: watch canceled"}}';
  assert.equal(
    late,
    response("200 OK", [JSON_TYPE, METADATA, ...CHUNKED], chunks(created, canceled)),
  );
  assert.ok(
    !log.some((line) => line.includes("cancelled")),
    "a method that ends its call is not canceled",
  );
});

test("a learner's rejection is Unavailable, so that Patroni tries another member", async () => {
  const status =
    /^HTTP\/1.1 503 .*"code":14, ?"message":"etcdserver: rpc not supported for learner"/s;
  assert.match(await roundTrip("POST /v3/lease/grant", "{}"), status);
  log.length = 0;
  const stream = roundTrip("POST /v3/watch", "");
  await noted("watch opened");
  watchCall!.fail(Errors.NotSupportedForLearner);
  assert.match(await stream, status);
});

test("a cluster from etcd 3.5 keeps that version's errors", async (t) => {
  hasOldClients = true;
  t.after(() => (hasOldClients = false));
  const text = '"etcdserver: key is not provided"';
  const unary = `{"error":${text},"code":3,"message":${text}}`;
  assert.equal(await roundTrip("POST /v3/kv/put", "{}"), errorResponse("400 Bad Request", unary));
  const stream =
    '{"error":{"grpc_code":1,"http_code":408,"code":1,"message":"etcdserver: watch canceled",' +
    '"http_status":"Request Timeout"}}';
  const requests = '{"create_request":{}}{"cancel_request":{}}';
  assert.ok((await roundTrip("POST /v3/watch", requests)).endsWith(chunks(stream)));
  assert.match(await roundTrip("GET /v3/kv/put", ""), /^HTTP\/1.1 405 .*\nMethod Not Allowed\n$/s);
  assert.match(await roundTrip("POST /v3/nosuch", ""), /^HTTP\/1.1 404 .*\nNot Found\n$/s);

  for (const [path, request, expected] of [
    ["/v3/kv/put", "{}", unary],
    ["/v3/watch", requests, stream],
  ] as const) {
    const [client] = await openSocket(path);
    client.send(clientFrame(1, request));
    await client.untilClosed();
    assert.deepEqual(framesOf(await client.until(() => true)).at(-2), [1, expected]);
  }
});

test("only a cluster from etcd 3.5 accepts wrapped base64, and null as a request", async (t) => {
  const wrapped = '{"key":"YQ==\\n"}';
  assert.match(await roundTrip("POST /v3/kv/put", wrapped), /^HTTP\/1.1 400 /);
  assert.match(await roundTrip("POST /v3/kv/range", "null"), /^HTTP\/1.1 400 /);
  hasOldClients = true;
  t.after(() => (hasOldClients = false));
  assert.match(await roundTrip("POST /v3/kv/put", wrapped), /^HTTP\/1.1 200 /);
  assert.equal(Buffer.from(lastPut!.key).toString(), "a");
  assert.match(await roundTrip("POST /v3/kv/range", "null"), /^HTTP\/1.1 200 /);
  assert.match(await roundTrip("POST /v3/kv/range", '"null"'), /^HTTP\/1.1 400 /);
});

test("a stream with a single request sends all of its responses", async () => {
  log.length = 0;
  assert.equal(
    await roundTrip("POST /v3/maintenance/snapshot", ""),
    response(
      "200 OK",
      [JSON_TYPE, METADATA, ...CHUNKED],
      chunks('{"result":{"remaining_bytes":"3","blob":"AQI="}}', '{"result":{"blob":"Aw=="}}'),
    ),
  );
  assert.match(await roundTrip("POST /v3/maintenance/snapshot", "{"), /^HTTP\/1.1 400 .*EOF/s);
  assert.deepEqual(log, []);
});

test("a call fails when its timeout expires", async () => {
  assert.equal(parseGatewayTimeout("5S"), 5000);
  assert.equal(parseGatewayTimeout("-3m"), -3);
  assert.equal(parseGatewayTimeout("250u"), 0.25);
  assert.equal(
    await roundTrip("POST /v3/kv/range", "{}", "Grpc-Timeout: bad\r\n"),
    errorResponse("400 Bad Request", '{"code":3, "message":"invalid grpc-timeout: bad"}'),
  );
  log.length = 0;
  clock.tasks.length = 0;
  const response = roundTrip("POST /v3/watch", '{"create_request":{}}', "Grpc-Timeout: 500m\r\n");
  await noted("watch half closed");
  assert.deepEqual(
    clock.tasks.map(({ delayMs, isCancelled }) => [delayMs, isCancelled]),
    [[500, false]],
  );
  clock.tasks[0]!.task();
  assert.ok(log.includes("watch cancelled true"));
  assert.ok(
    (await response).includes('{"error":{"code":4,"message":"context deadline exceeded"}}\n'),
  );
  clock.tasks.length = 0;
  await roundTrip("POST /v3/kv/put", '{"key":"AA"}', "Grpc-Timeout: 1H\r\n");
  assert.equal(clock.tasks[0]!.isCancelled, true);
});

test("calls are counted like gRPC calls", async () => {
  const methodIndex = metrics.indexByPath.get(Paths.KV.Put)!;
  const numbers = (): number[] => [
    metrics.started[methodIndex]!,
    metrics.messagesReceived[methodIndex]!,
    metrics.messagesSent[methodIndex]!,
    metrics.handled[methodIndex * CODE_COUNT + Code.OK]!,
    metrics.handled[methodIndex * CODE_COUNT + Code.InvalidArgument]!,
  ];
  const before = numbers();
  await roundTrip("POST /v3/kv/put", '{"key":"AA"}');
  await roundTrip("POST /v3/kv/put", "{}");
  await roundTrip("POST /v3/kv/put", "no message for the method");
  assert.deepEqual(
    numbers().map((number, at) => number - before[at]!),
    [2, 2, 1, 1, 1],
  );
  const streams = metrics.indexByPath.get(Paths.Lease.LeaseKeepAlive)!;
  const started = metrics.started[streams]!;
  await roundTrip("POST /v3/lease/keepalive", '{"ID":7}{"ID":8}');
  assert.equal(metrics.started[streams], started + 1);
  assert.ok(metrics.messagesSent[streams]! >= 2);
});

// ---- WebSocket --------------------------------------------------------------------------------

/** Encodes a masked frame. Opcodes: 0 continuation, 1 text, 8 close, 9 ping, 10 pong. */
function clientFrame(opcode: number, payload: string | Uint8Array, isFinal = true): Buffer {
  const body = Buffer.from(payload as string);
  const mask = Uint8Array.of(1, 2, 3, 4);
  const head = Buffer.alloc(body.length < 126 ? 2 : 4);
  head[0] = (isFinal ? 0x80 : 0) | opcode;
  head[1] = 0x80 | Math.min(body.length, 126);
  if (body.length >= 126) head.writeUInt16BE(body.length, 2);
  return Buffer.concat([head, mask, body.map((byte, i) => byte ^ mask[i & 3]!)]);
}

async function openSocket(path: string, headers = ""): Promise<[RawClient, string]> {
  const client = new RawClient();
  client.send(
    `GET ${path} HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n` +
      `Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n${headers}\r\n`,
  );
  return [client, await client.untilText("\r\n\r\n")];
}

/** Decodes the server's frames as [opcode, payload]. Only text frames are not hex-encoded. */
function framesOf(received: Buffer): [number, string][] {
  const frames: [number, string][] = [];
  let at = received.indexOf("\r\n\r\n") + 4;
  while (at + 2 <= received.length) {
    let length = received[at + 1]!;
    let start = at + 2;
    if (length === 126) {
      length = received.readUInt16BE(start);
      start += 2;
    }
    if (start + length > received.length) break;
    const isText = (received[at]! & 0x0f) === 1;
    const payload = received.subarray(start, start + length);
    frames.push([received[at]! & 0x0f, payload.toString(isText ? "utf8" : "hex")]);
    at = start + length;
  }
  return frames;
}

test("WebSocket: a watch sends each message in a frame, and pings are answered", async () => {
  log.length = 0;
  const [client, head] = await openSocket("/v3/watch");
  const accept = createHash("sha1")
    .update("dGhlIHNhbXBsZSBub25jZQ==258EAFA5-E914-47DA-95CA-C5AB0DC85B11")
    .digest("base64");
  assert.ok(head.startsWith("HTTP/1.1 101 Switching Protocols\r\n"));
  assert.ok(head.includes(`\r\nSec-WebSocket-Accept: ${accept}\r\n`));
  client.send(clientFrame(1, '{"create_request":', /* isFinal */ false));
  client.send(clientFrame(9, "hi"));
  client.send(clientFrame(0, `{"watch_id":3,"key":"${"A".repeat(200)}"}}`));
  const created = `{"result":{"header":${HEADER_COMPACT},"watch_id":"3","created":true}}`;
  const received = await client.until((bytes) => framesOf(bytes).length === 2);
  assert.deepEqual(framesOf(received), [
    [10, "6869"],
    [1, created],
  ]);
  client.send(clientFrame(8, Uint8Array.of(3, 232))); // close code 1000
  await noted("watch cancelled true");
  await client.untilClosed();
});

test("WebSocket: a unary call ends with its response, and the sub-protocol may carry the token", async () => {
  const [client, head] = await openSocket(
    "/v3/kv/put",
    "Sec-WebSocket-Protocol: Bearer, tok.1\r\n",
  );
  assert.ok(head.includes("\r\nSec-WebSocket-Protocol: Bearer\r\n"));
  client.send(clientFrame(1, '{"key":"AA"}'));
  await client.untilClosed();
  assert.deepEqual(framesOf(await client.until(() => true)), [
    [1, `{"header":${HEADER_JSON}}`],
    [8, "03e8"], // close code 1000: normal closure
  ]);
  assert.equal(lastMetadata.authorization, "Bearer tok.1");
});

test("WebSocket: invalid JSON, malformed frames and bad handshakes are rejected", async () => {
  const [client] = await openSocket("/v3/kv/put");
  client.send(clientFrame(1, "nonsense"));
  await client.untilClosed();
  const [first] = framesOf(await client.until(() => true));
  assert.match(first![1], /^\{"code":3, "message":"invalid character 'o' in literal null/);

  const broken: readonly Uint8Array[] = [
    Uint8Array.of(0x81, 0x01, 0x61), // not masked
    clientFrame(3, "x"), // unknown opcode
    clientFrame(0, "x"), // continuation without a first fragment
    clientFrame(9, "x", /* isFinal */ false), // a fragmented ping
    Uint8Array.of(0xc1, 0x80, 0, 0, 0, 0), // a reserved bit
  ];
  for (const bytes of broken) {
    log.length = 0;
    const [bad] = await openSocket("/v3/watch");
    bad.send(bytes);
    await noted("watch cancelled true");
    await bad.untilClosed();
    assert.deepEqual(framesOf(await bad.until(() => true)), [[8, "03ea"]]); // 1002: protocol error
  }
  const [unknownPath] = await openSocket("/v3/nosuch");
  await unknownPath.untilClosed();
  assert.deepEqual(framesOf(await unknownPath.until(() => true))[0], [
    1,
    '{"code":5, "message":"Not Found"}',
  ]);
  const [, refused] = await openSocket("/v3/watch", "Sec-WebSocket-Version: 12\r\n");
  assert.match(refused, /^HTTP\/1.1 400 /);
});

test("WebSocket: each message in a packet is handled in its own event-loop iteration", async () => {
  const [client] = await openSocket("/v3/lease/keepalive");
  const methodIndex = metrics.indexByPath.get(Paths.Lease.LeaseKeepAlive)!;
  const handled = (): number => metrics.messagesReceived[methodIndex]!;
  let before = handled();
  const end = before + 300;
  let maxPerIteration = 0;
  const sample = (): void => {
    maxPerIteration = Math.max(maxPerIteration, handled() - before);
    before = handled();
    if (before < end) setImmediate(sample);
  };
  sample();
  client.send(Buffer.concat(Array.from({ length: 300 }, () => clientFrame(1, '{"ID":7}'))));
  await client.until((received) => framesOf(received).length === 300);
  assert.ok(maxPerIteration <= 2, `${maxPerIteration} in one iteration`);
  client.socket.destroy();
});

test("WebSocket: a partial message is charged to the budget until it is parsed", async () => {
  await until(() => budget.usedBytes === 0, { ...atIntervals, what: "the end of other calls" });
  const [client] = await openSocket("/v3/lease/keepalive");
  client.send(clientFrame(1, " ".repeat(1000), /* isFinal */ false));
  // The open call itself counts as long-lived memory.
  const chargedBytes = (): number => budget.usedBytes - budget.longLivedBytes;
  await until(() => chargedBytes() > 1000, { ...atIntervals, what: "a charge" });
  client.send(clientFrame(0, '{"ID":7}'));
  await client.until((received) => framesOf(received).length === 1);
  await until(() => chargedBytes() < 1000, { ...atIntervals, what: "no charge" });
  client.socket.destroy();
});

test("WebSocket: a message with many values is parsed in time slices", async (t) => {
  limits.maxMessageBytes = 100_000;
  t.after(() => {
    limits.maxMessageBytes = 1000;
  });
  const [client] = await openSocket("/v3/watch");
  const methodIndex = metrics.indexByPath.get(Paths.Watch.Watch)!;
  const handled = (): number => metrics.messagesReceived[methodIndex]!;
  let before = handled();
  const end = before + 100_000;
  let maxPerIteration = 0;
  const sample = (): void => {
    maxPerIteration = Math.max(maxPerIteration, handled() - before);
    before = handled();
    if (before < end) setImmediate(sample);
  };
  sample();
  for (let part = 0; part < 4; part++) {
    client.send(clientFrame(part === 0 ? 1 : 0, "{}".repeat(25_000), part === 3));
  }
  await until(() => handled() === end, { ...atIntervals, what: "all values" });
  assert.ok(maxPerIteration < 80_000, `${maxPerIteration} in one iteration`);
  client.socket.destroy();
});

test("WebSocket: a message with thousands of fragments closes the connection", async () => {
  const [client] = await openSocket("/v3/watch");
  client.send(clientFrame(1, "{", /* isFinal */ false));
  client.send(
    Buffer.concat(Array.from({ length: 5000 }, () => clientFrame(0, "", /* isFinal */ false))),
  );
  await client.untilClosed();
  assert.deepEqual(framesOf(await client.until(() => true)), [[8, "03f0"]]); // 1008: policy violation
});

test("a malformed response fails only its call", async () => {
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/v3`;
  const unary = await fetch(`${url}/admin/events`, { method: "POST", body: "{}" });
  assert.equal(unary.status, 500);
  assert.match(await unary.text(), /malformed response/);

  const stream = await fetch(`${url}/watch`, { method: "POST", body: '{"create_request":{}}' });
  streamBytes(watchCall!, MALFORMED);
  await assert.rejects(stream.text());
});
