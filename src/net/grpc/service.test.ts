import assert from "node:assert/strict";
import { type ClientHttp2Session, connect } from "node:http2";
import { after, before, test } from "node:test";
import { gzipSync } from "node:zlib";
import { grpcHeaders, message, RawClient } from "../../../test/support/net/raw-client.ts";
import { TestServer } from "../../../test/support/net/test-server.ts";
import { Code } from "../../wire/status.ts";
import { ErrorCode, FrameType } from "../http2/frames.ts";
import { CODE_COUNT } from "./metrics.ts";

const MAX_MESSAGE_BYTES = 100_000;
const target = new TestServer({ limits: { maxMessageBytes: MAX_MESSAGE_BYTES } });
let address = "";
let session: ClientHttp2Session;

before(async () => {
  address = await target.listen();
  session = connect(`http://${address}`);
});

after(async () => {
  session.close();
  await target.close();
});

interface Received {
  readonly head: Record<string, unknown>;
  readonly trailers: Record<string, unknown>;
  readonly body: Buffer;
}

interface Request {
  readonly path: string;
  readonly headers?: Record<string, string>;
  /** Each chunk is written separately. */
  readonly chunks?: readonly Uint8Array[];
}

/** Makes a call with an independent implementation of HTTP/2. */
function call(request: Request): Promise<Received> {
  return new Promise((resolve, reject) => {
    const stream = session.request({
      ":method": "POST",
      ":path": request.path,
      "content-type": "application/grpc",
      te: "trailers",
      ...request.headers,
    });
    let head: Record<string, unknown> = {};
    let trailers: Record<string, unknown> = {};
    const body: Buffer[] = [];
    stream.on("response", (fields) => {
      head = fields;
    });
    stream.on("trailers", (fields) => {
      trailers = fields;
    });
    stream.on("data", (chunk: Buffer) => body.push(chunk));
    stream.on("error", reject);
    stream.on("close", () => resolve({ head, trailers, body: Buffer.concat(body) }));
    for (const chunk of request.chunks ?? []) stream.write(chunk);
    stream.end();
  });
}

/** Returns "code message" of a response with or without a body. */
function status(response: Received): string {
  const fields = { ...response.head, ...response.trailers };
  return `${fields["grpc-status"]} ${decodeURIComponent(String(fields["grpc-message"] ?? ""))}`;
}

test("a unary response has headers, a message and trailers", async () => {
  const response = await call({ path: "/test.T/Echo", chunks: [message(Buffer.from("hello"))] });
  assert.equal(response.head[":status"], 200);
  assert.equal(response.head["content-type"], "application/grpc");
  assert.deepEqual(response.body, message(Buffer.from("hello")));
  assert.equal(response.trailers["grpc-status"], "0");
});

test("an empty message is delivered", async () => {
  const response = await call({ path: "/test.T/Echo", chunks: [message(Buffer.alloc(0))] });
  assert.deepEqual(response.body, message(Buffer.alloc(0)));
});

test("a request message may arrive in chunks of any size", async () => {
  const body = Buffer.from("a message that is cut");
  const whole = message(body);
  for (let cut = 1; cut < whole.length; cut += 3) {
    const chunks = [whole.subarray(0, cut), whole.subarray(cut)];
    const response = await call({ path: "/test.T/Echo", chunks });
    assert.deepEqual(response.body, whole, `cut at ${cut}`);
  }
});

test("large messages pass in both directions", async () => {
  const body = Buffer.alloc(MAX_MESSAGE_BYTES, 0x62);
  const response = await call({ path: "/test.T/Echo", chunks: [message(body)] });
  assert.equal(response.trailers["grpc-status"], "0");
  assert.ok(response.body.equals(message(body)));
});

test("a response of any size arrives as one message", async () => {
  for (const [count, sizeBytes] of [
    [1, 1],
    [3, 70],
    [200, 90_000],
  ] as const) {
    const body = Buffer.alloc(sizeBytes, 0x63);
    body[0] = count; // The handler repeats the body this many times.
    const response = await call({ path: "/test.T/Pieces", chunks: [message(body)] });
    const whole = Buffer.concat(Array.from({ length: count }, () => body));
    assert.equal(response.trailers["grpc-status"], "0");
    assert.ok(response.body.equals(message(whole)), `${count} chunks of ${sizeBytes}`);
  }
});

test("an error has a code and a percent-encoded text, and no body", async () => {
  const response = await call({ path: "/test.T/Fail", chunks: [message(Buffer.from("x"))] });
  assert.equal(response.head["grpc-message"], "etcdserver: n%C3%B6 100%25");
  assert.equal(status(response), "5 etcdserver: nö 100%");
  assert.equal(response.body.length, 0);
});

test("unknown services and unknown methods have different errors", async () => {
  const texts: Record<string, string> = {
    "/test.T/Nope": "12 unknown method Nope for service test.T",
    "/no.Such/Echo": "12 unknown service no.Such",
    "/a/b/c": "12 unknown service a/b",
    "/nonsense": '12 malformed method name: "/nonsense"',
  };
  for (const [path, text] of Object.entries(texts)) {
    assert.equal(status(await call({ path, chunks: [message(Buffer.alloc(1))] })), text);
  }
});

test("only the exact path reaches a method (CVE-2026-33186)", async () => {
  const client = new RawClient(address).handshake();
  for (const [at, path] of ["test.T/Echo", "//test.T/Echo", "/test.T/%45cho"].entries()) {
    client.call(2 * at + 1, path, Buffer.from("hello"));
    assert.equal((await client.response(2 * at + 1)).fields.get("grpc-status"), "12", path);
  }
  client.destroy();
});

test("a call from a web page is served only if --cors lists its origin", async (t) => {
  const statusFrom = async (cors: readonly string[], origin: string): Promise<unknown> => {
    const server = new TestServer({ access: { cors, hostWhitelist: [] } });
    t.after(() => server.close());
    const client = new RawClient(await server.listen()).handshake();
    const headers = [...grpcHeaders("/test.T/Echo"), ["origin", origin] as const];
    client.send(client.headers(1, headers), client.data(1, message(Buffer.from("hello")), true));
    const { fields } = await client.response(1);
    client.destroy();
    return fields.get("grpc-status");
  };
  assert.equal(await statusFrom([], "http://localhost:3000"), "7");
  assert.equal(await statusFrom(["https://app.example:443"], "https://evil.example"), "7");
  assert.equal(await statusFrom(["https://app.example:443"], "https://app.example"), "0");
});

test("a wrong content type on a gRPC path gets status 415", async () => {
  for (const type of ["text/plain", "application/grpcx", "application/json"]) {
    const response = await call({ path: "/test.T/Echo", headers: { "content-type": type } });
    assert.equal(response.head[":status"], 415);
    assert.equal(status(response), `3 invalid gRPC request content-type "${type}"`);
  }
  for (const type of ["application/grpc+proto", "application/grpc; charset=utf-8"]) {
    const chunks = [message(Buffer.from("x"))];
    const response = await call({
      path: "/test.T/Echo",
      headers: { "content-type": type },
      chunks,
    });
    assert.equal(status(response), "0 ");
  }
});

test("a method other than POST gets status 405", async () => {
  const response = await call({ path: "/test.T/Echo", headers: { ":method": "PUT" } });
  assert.equal(response.head[":status"], 405);
  const text = '13 Received a HEADERS frame with :method "PUT" which should be POST';
  assert.equal(status(response), text);
});

test("an oversized message is rejected as soon as its length prefix arrives", async () => {
  const prefix = message(Buffer.alloc(MAX_MESSAGE_BYTES + 1)).subarray(0, 100);
  const response = await call({ path: "/test.T/Echo", chunks: [prefix] });
  const text = "8 grpc: received message larger than max (100001 vs. 100000)";
  assert.equal(status(response), text);
});

test("gzip is the only supported compression of requests", async () => {
  const body = Buffer.from("squeeze ".repeat(100));
  const gzip = { "grpc-encoding": "gzip" };
  const path = "/test.T/Echo";
  // The second argument of `message` is gRPC's compressed flag.
  const good = await call({ path, headers: gzip, chunks: [message(gzipSync(body), 1)] });
  assert.deepEqual(good.body, message(body));
  // A client that announces an encoding may still send plain messages.
  const plain = await call({ path, headers: gzip, chunks: [message(body)] });
  assert.deepEqual(plain.body, message(body));
  const snappy = { "grpc-encoding": "snappy" };
  const unknown = await call({ path, headers: snappy, chunks: [message(body, 1)] });
  const text = '12 grpc: Decompressor is not installed for grpc-encoding "snappy"';
  assert.equal(status(unknown), text);
  const undeclared = await call({ path, chunks: [message(gzipSync(body), 1)] });
  assert.equal(status(undeclared), "13 grpc: compressed flag set with identity or empty encoding");
  const broken = await call({ path, headers: gzip, chunks: [message(body, 1)] });
  assert.match(status(broken), /^13 grpc: failed to decompress the message: /);
  const badFlag = await call({ path, chunks: [message(body, 2)] });
  assert.equal(status(badFlag), "13 grpc: received unexpected payload format 2");
});

test("a gzip bomb is stopped at the message limit", async () => {
  const bomb = gzipSync(Buffer.alloc(MAX_MESSAGE_BYTES * 500));
  assert.ok(bomb.length < MAX_MESSAGE_BYTES);
  const headers = { "grpc-encoding": "gzip" };
  const response = await call({ path: "/test.T/Echo", headers, chunks: [message(bomb, 1)] });
  const text = "8 grpc: received message after decompression larger than max 100000";
  assert.equal(status(response), text);
});

test("gzip bombs in one frame share the message limit", async () => {
  const headers = { "grpc-encoding": "gzip" };
  const one = message(gzipSync(Buffer.alloc(MAX_MESSAGE_BYTES * 0.4)), 1);
  const path = "/test.T/Bidi";
  const two = await call({ path, headers, chunks: [Buffer.concat([one, one])] });
  assert.equal(status(two), "0 ");
  const three = await call({ path, headers, chunks: [Buffer.concat([one, one, one])] });
  const text = "8 grpc: received message after decompression larger than max 100000";
  assert.equal(status(three), text);
});

test("a unary call that ends without a message fails", async () => {
  assert.equal(status(await call({ path: "/test.T/Echo" })), "2 EOF");
  const half = message(Buffer.alloc(10)).subarray(0, 9);
  assert.equal(status(await call({ path: "/test.T/Echo", chunks: [half] })), "13 unexpected EOF");
});

test("malformed timeouts are rejected, and calls fail when their timeout expires", async () => {
  const path = "/test.T/Hold";
  const chunks = [message(Buffer.from("x"))];
  const malformed = await call({ path, headers: { "grpc-timeout": "5x" }, chunks });
  assert.equal(malformed.head[":status"], 400);
  const text = 'transport: timeout unit is not recognized: "5x"';
  assert.equal(status(malformed), `13 malformed grpc-timeout: ${text}`);
  const zero = await call({ path, headers: { "grpc-timeout": "0m" }, chunks });
  assert.equal(status(zero), "4 context deadline exceeded");

  const held = target.held.length;
  let isDone = false;
  const pending = call({ path, headers: { "grpc-timeout": "5S" }, chunks });
  void pending.then(() => {
    isDone = true;
  });
  await target.until(() => target.held.length > held);
  target.clock.advance(4900);
  const one = target.held.at(-1)!;
  assert.equal(one.isCanceled, false);
  target.clock.advance(200);
  assert.equal(one.isCanceled, true);
  assert.equal(status(await pending), "4 context deadline exceeded");
  assert.equal(isDone, true);
  // A response after the deadline is dropped.
  one.reserve(10);
  one.send();
  one.fail(lateError());
});

function lateError(): never {
  return { code: 2, message: "too late" } as never;
}

test("a handler can read the call's metadata and addresses", async () => {
  const held = target.held.length;
  const headers = { token: "secret", hasleader: "true", "client-api-version": "3.7" };
  const path = "/test.T/Hold";
  const pending = call({ path, headers, chunks: [message(Buffer.from("x"))] });
  await target.until(() => target.held.length > held);
  const one = target.held.at(-1)!;
  assert.equal(one.metadata("token"), "secret");
  assert.equal(one.metadata("hasleader"), "true");
  assert.equal(one.metadata(":authority"), address);
  assert.equal(one.metadata("content-type"), undefined);
  assert.equal(one.metadata("absent"), undefined);
  assert.match(one.remoteAddress, /^127\.0\.0\.1:\d+$/);
  assert.equal(one.transport, "grpc");
  const at = one.reserve(1);
  one.buffer[at] = 0x79;
  one.send();
  target.server.flush();
  assert.deepEqual((await pending).body, message(Buffer.from("y")));
});

test("asynchronous responses are sent without an explicit flush", async () => {
  const held = target.held.length;
  const pending = call({ path: "/test.T/Hold", chunks: [message(Buffer.from("x"))] });
  await target.until(() => target.held.length > held);
  target.held.at(-1)!.reserve(0);
  target.held.at(-1)!.send();
  assert.equal(status(await pending), "0 ");
});

test("a server stream sends all its messages and then its status", async () => {
  const response = await call({ path: "/test.T/Count", chunks: [message(Buffer.from([3]))] });
  const expected = [0, 1, 2].map((one) => message(Buffer.from([one])));
  assert.deepEqual(response.body, Buffer.concat(expected));
  assert.equal(response.trailers["grpc-status"], "0");
  const none = await call({ path: "/test.T/Count", chunks: [message(Buffer.from([0]))] });
  assert.equal(none.body.length, 0);
  assert.equal(status(none), "0 ");
});

test("a bidirectional stream opens, reassembles fragmented messages, and ends", async () => {
  target.events.length = 0;
  const two = Buffer.concat([message(Buffer.from("one")), message(Buffer.from("three"))]);
  const chunks = [two, two.subarray(0, 6), two.subarray(6)];
  const response = await call({ path: "/test.T/Bidi", chunks });
  assert.deepEqual(response.body, Buffer.concat([two, two]));
  const messages = ["message 3", "message 5", "message 3", "message 5"];
  assert.deepEqual(target.events, ["open", ...messages, "end"]);
});

test("a bidirectional stream can carry more than its first window", async () => {
  const chunks = Array.from({ length: 30 }, () => message(Buffer.alloc(10_000, 0x63)));
  const response = await call({ path: "/test.T/Bidi", chunks });
  assert.equal(response.body.length, 30 * 10_005);
});

test("RST_STREAM cancels streams and unary calls", async () => {
  target.events.length = 0;
  const held = target.held.length;
  const client = new RawClient(address).handshake();
  client.call(1, "/test.T/Hold", Buffer.from("x"));
  client.send(client.headers(3, grpcHeaders("/test.T/Bidi")));
  client.send(client.data(3, message(Buffer.from("x"))));
  await target.until(() => target.held.length > held && target.events.length === 2);
  client.send(client.reset(1, ErrorCode.Cancel), client.reset(3, ErrorCode.Cancel));
  await target.until(() => target.held.at(-1)!.isCanceled && target.events.length === 3);
  assert.deepEqual(target.events, ["open", "message 1", "cancel"]);
  // Output on a canceled stream is dropped.
  target.streams.at(-1)!.reserve(1);
  target.streams.at(-1)!.sendMessage();
  target.streams.at(-1)!.end();
  client.destroy();
});

test("a lost connection cancels its calls", async () => {
  const client = new RawClient(address).handshake();
  const held = target.held.length;
  client.call(1, "/test.T/Hold", Buffer.from("x"));
  await target.until(() => target.held.length > held);
  client.destroy();
  await target.until(() => target.held.at(-1)!.isCanceled);
});

test("responses from one iteration are sent in order in one write", async () => {
  const client = new RawClient(address).handshake();
  const requests: Buffer[] = [];
  for (let id = 1; id < 20; id += 2) {
    requests.push(client.headers(id, grpcHeaders("/test.T/Echo")));
    requests.push(client.data(id, message(Buffer.from([id])), /* isEnd */ true));
  }
  client.send(...requests);
  await client.until(
    () => client.frames.filter(({ type }) => type === FrameType.Data).length === 10,
  );
  const order = client.frames
    .filter(({ type }) => type === FrameType.Data)
    .map(({ streamId }) => streamId);
  assert.deepEqual(order, [1, 3, 5, 7, 9, 11, 13, 15, 17, 19]);
  client.destroy();
});

test("messages and status codes are counted by method", () => {
  const metrics = target.grpcMetrics;
  const index = metrics.methods.findIndex(({ method }) => method === "Fail");
  assert.equal(metrics.methods[index]!.service, "test.T");
  assert.equal(metrics.methods[index]!.type, "unary");
  assert.equal(metrics.started[index], 1);
  assert.equal(metrics.messagesReceived[index], 1);
  assert.equal(metrics.messagesSent[index], 0);
  assert.equal(metrics.handled[index * CODE_COUNT + Code.NotFound], 1);
  const bidi = metrics.methods.findIndex(({ method }) => method === "Bidi");
  assert.equal(metrics.methods[bidi]!.type, "bidi_stream");
  assert.equal(metrics.messagesReceived[bidi], 39);
  assert.equal(metrics.messagesSent[bidi], 39);
  assert.equal(metrics.handled[bidi * CODE_COUNT + Code.Canceled], 1, "one call was canceled");
  assert.ok(metrics.receivedBytes.value > MAX_MESSAGE_BYTES);
  assert.ok(metrics.sentBytes.value > MAX_MESSAGE_BYTES);
});

test("none of the calls above has ended a connection with an error", () => {
  assert.equal(
    target.server.goAwayCounts.reduce((sum, count) => sum + count),
    0,
  );
});
