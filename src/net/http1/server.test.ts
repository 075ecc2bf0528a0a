// Tests the HTTP/1.1 server: protocol upgrades, browser access rules, timeouts and fairness.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer, type Socket } from "node:net";
import { type TestContext, test } from "node:test";
import { SteppedClock } from "../../../test/support/manual-clock.ts";
import { FakeClientSocket, FakeListener } from "../../../test/support/net/fake-socket.ts";
import { TextClient } from "../../../test/support/net/text-client.ts";
import { until } from "../../../test/support/until.ts";
import { silentLogger } from "../../base/log.ts";
import { createJobQueues, SLICE_MS } from "../../io/job-queue.ts";
import { SharedBudget } from "../../io/shared-budget.ts";
import { stallMeter } from "../../io/stall-meter.ts";
import type { HttpExchange } from "./exchange.ts";
import { Http1Server } from "./server.ts";
import { type AccessRules, WebRequests } from "./web-requests.ts";

/** The server-side sockets of all connections. */
const accepted: Socket[] = [];

/** The paths of all "plain" requests, which are those that the gateway does not handle. */
const handled: string[] = [];
/** Input received by /v3/slow, which takes a whole time slice per chunk. */
let slowBytes = 0;
/** True if the last plain request was handled in a step that `stallMeter` measures. */
let isMeasured = false;

const clock = new SteppedClock();
const budget = new SharedBudget(clock, 64 << 20);

/** Connects a client to a server whose gateway responds with the request's body. */
async function connect(
  t: TestContext,
  access: Partial<AccessRules> = {},
): Promise<TextClient & { readonly server: Http1Server }> {
  const requests = new WebRequests({
    clock,
    log: silentLogger,
    access: { cors: [], hostWhitelist: ["*"], ...access },
    handler: ({ path, mayBeDnsRebinding }) => {
      handled.push(path);
      const { count } = stallMeter.stepSeconds;
      stallMeter.run(() => {});
      // A nested step is not counted.
      isMeasured = stallMeter.stepSeconds.count === count;
      return {
        status: 200,
        headers: [],
        body: `plain ${path}${mayBeDnsRebinding ? " redacted" : ""}`,
      };
    },
    gateway: {
      handle(exchange) {
        if (!exchange.url.startsWith("/v3/")) return false;
        if (exchange.url === "/v3/silent") return true;
        if (exchange.url === "/v3/slow") {
          exchange.body = {
            onData(bytes) {
              slowBytes += bytes.length;
              clock.advance(SLICE_MS);
            },
            onEnd: () => exchange.end(),
            onClosed() {},
          };
          return true;
        }
        exchange.body = {
          onData(bytes) {
            if (!exchange.hasResponseBegun) exchange.begin(200, []);
            exchange.write([bytes]);
          },
          onEnd: () => exchange.end(),
          onClosed() {},
        };
        return true;
      },
      acceptsWebSocket: ({ url }) => url.startsWith("/v3/"),
      handleWebSocket: (exchange) => exchange.hijack().socket.end("HTTP/1.1 101 Yes\r\n\r\n"),
    },
  });
  const server = new Http1Server(clock, budget, (exchange) => requests.handle(exchange));
  const listener = createServer((socket) => {
    accepted.push(socket);
    server.accept(socket);
  }).listen(0, "127.0.0.1");
  await once(listener, "listening");
  const isAccepted = once(listener, "connection");
  const client = new TextClient(listener.address() as { port: number });
  await isAccepted;
  t.after(() => {
    client.destroy();
    server.destroy();
    listener.close();
  });
  return Object.assign(client, { server });
}

/** Advances the clock and sweeps the server's connections. */
function pass(server: Http1Server, ms: number): void {
  for (let passed = 0; passed < ms; passed += 1000) {
    clock.advance(1000);
    server.sweep(clock.monotonicMs());
  }
}

const HOUR_MS = 3_600_000;
const H2C = "Connection: Upgrade, HTTP2-Settings\r\nUpgrade: h2c\r\nHTTP2-Settings: AAEAAEAA\r\n";
const WEBSOCKET = "Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Key: a\r\n";

test("an offer of h2c is ignored: Java's HttpClient sends one with every request", async (t) => {
  const client = await connect(t);
  client.send(`GET /health HTTP/1.1\r\nHost: x\r\n${H2C}\r\n`);
  assert.match(await client.until("plain /health"), /^HTTP\/1.1 200 OK\r\n/);
  client.send(`POST /v3/kv/put HTTP/1.1\r\nHost: x\r\n${H2C}Content-Length: 4\r\n\r\nbody`);
  await client.until("\r\nbody\r\n0\r\n\r\n");
  client.send(`POST /v3/kv/put HTTP/1.1\r\nHost: x\r\n${H2C}Transfer-Encoding: chunked\r\n\r\n`);
  client.send("5\r\nparts\r\n0\r\n\r\n");
  await client.until("\r\nparts\r\n0\r\n\r\n");
});

test("the time of a plain request is measured", async (t) => {
  const client = await connect(t);
  client.send("GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n");
  await client.until("plain /metrics");
  assert.equal(isMeasured, true);
});

test("a WebSocket is accepted only on paths of the gateway", async (t) => {
  const client = await connect(t);
  client.send(`GET /health HTTP/1.1\r\nHost: x\r\n${WEBSOCKET}\r\n`);
  await client.until("plain /health");
  client.send(`GET /v3/watch HTTP/1.1\r\nHost: x\r\n${WEBSOCKET}\r\n`);
  await client.until("HTTP/1.1 101 ");
});

test("a WebSocket with an unknown Host is rejected like any request (DNS rebinding)", async (t) => {
  for (const head of ["GET /v3/watch", "POST /v3/kv/range", "GET /health"]) {
    const client = await connect(t, { hostWhitelist: ["good.example"] });
    const more = head.startsWith("GET /v3") ? WEBSOCKET : "";
    client.send(`${head} HTTP/1.1\r\nHost: evil.example\r\n${more}\r\n`);
    assert.match(await client.until("CVE-2018-5702"), /^HTTP\/1.1 421 Misdirected Request\r\n/);
  }
});

// Each case: the browser's headers, and whether it is allowed by default and with a --cors list.
const BROWSER = "User-Agent: Mozilla/5.0\r\n";
const evil = "Origin: http://evil.example\r\n";
const pages: readonly (readonly [string, boolean, boolean])[] = [
  ["", true, true],
  [evil, false, false],
  ["Origin: null\r\n", false, false],
  [`${evil}Sec-Fetch-Site: cross-site\r\n`, false, false],
  ["Sec-Fetch-Site: cross-site\r\nSec-Fetch-Mode: no-cors\r\n", false, false],
  ["Sec-Fetch-Site: cross-site\r\nSec-Fetch-Mode: navigate\r\n", true, true],
  ["Origin: https://good.example\r\n", false, true],
  ["Origin: https://good.example:8443\r\n", false, false],
  ["Origin: http://x:1\r\n", true, true],
  ["Origin: http://x:3000\r\n", true, false],
  ["Origin: http://localhost:3000\r\n", true, false],
  ["Origin: chrome-extension://abcdef\r\nSec-Fetch-Site: cross-site\r\n", true, false],
  // A proxy has changed the Host.
  ["Origin: https://ui.example\r\nSec-Fetch-Site: same-origin\r\n", true, true],
];

for (const [at, [headers, byDefault, byList]] of pages.entries()) {
  test(`only pages allowed by --cors are served: case ${at + 1}`, async (t) => {
    for (const cors of [[], ["https://good.example:443"], ["*"]]) {
      const isAllowed = cors[0] === "*" || (cors.length === 0 ? byDefault : byList);
      const socket = await connect(t, { cors });
      socket.send(`GET /v3/watch HTTP/1.1\r\nHost: x:1\r\n${BROWSER}${headers}${WEBSOCKET}\r\n`);
      assert.match(await socket.untilClosed(), isAllowed ? /^HTTP\/1.1 101 / : /^HTTP\/1.1 403 /);
      const client = await connect(t, { cors });
      const head = "POST /v3/kv/put HTTP/1.1\r\nHost: x:1\r\nConnection: close\r\n";
      client.send(`${head}${headers}Content-Length: 4\r\n\r\nbody`);
      const response = await client.untilClosed();
      assert.match(
        response,
        isAllowed ? /^HTTP\/1.1 200 [\s\S]*body/ : /^HTTP\/1.1 403 [\s\S]*--cors/,
      );
    }
  });
}

test("a page under a public name that the member does not know is rejected (DNS rebinding)", async (t) => {
  // The port in Host is never the one that the server listens on, as behind a port mapping.
  const request = async (
    host: string,
    access: Partial<AccessRules> = {},
    origin = `http://${host}:2379`,
  ): Promise<string> => {
    const client = await connect(t, access);
    client.send(`POST /v3/kv/range HTTP/1.1\r\nHost: ${host}:2379\r\nConnection: close\r\n`);
    client.send(`Origin: ${origin}\r\nContent-Length: 0\r\n\r\n`);
    return (await client.untilClosed()).split(" ", 2)[1]!;
  };
  for (const host of ["evil.example", "evil.example.", "etcd.svc.evil.example", "evilsvc.com"]) {
    assert.equal(await request(host), "403", host);
  }
  // The page was loaded from another port while the name still resolved to the attacker.
  assert.equal(await request("evil.example", {}, "http://evil.example"), "403");
  assert.equal(await request("evil.example", {}, "http://evil.example:8080"), "403");
  assert.equal(await request("known.example", { hostWhitelist: ["known.example"] }), "200");
  assert.equal(await request("known.example", { cors: ["http://known.example:2379"] }), "200");
  assert.equal(await request("n1.example", { ownHostnames: ["n1.example"] }), "200");
  const proxied = "\r\nX-Forwarded-Proto: https";
  assert.equal(await request("ingress.example", {}, `https://ingress.example${proxied}`), "200");
  assert.equal(await request("evil.example", {}, `http://evil.example:2379${proxied}`), "403");
  assert.equal(await request("evil.example", {}, "https://evil.example:2379"), "403");
  const addresses = ["127.0.0.1", "localhost", "10.0.0.1", "[::1]", "[fd00::1]"];
  const names = [
    "etcd",
    "etcd.infra.svc",
    "etcd-0.etcd.infra.svc.cluster.local",
    "n1.ec2.internal",
  ];
  for (const host of [...addresses, ...names]) assert.equal(await request(host), "200", host);
});

test("the Origin of a WebSocket counts only if a browser sent it", async (t) => {
  const open = async (origin: string, headers: string): Promise<string> => {
    const client = await connect(t);
    const host = `etcd.example:${accepted.at(-1)!.localPort}`;
    client.send(`GET /v3/watch HTTP/1.1\r\nHost: ${host}\r\nOrigin: ${origin}\r\n${headers}`);
    client.send(`${WEBSOCKET}\r\n`);
    return (await client.untilClosed()).split(" ", 2)[1]!;
  };
  for (const origin of ["http://etcd.example:2379", "http://made-up.example"]) {
    assert.equal(await open(origin, ""), "101");
    assert.equal(await open(origin, "User-Agent: Go-http-client/1.1\r\n"), "101");
    assert.equal(await open(origin, BROWSER), "403");
    assert.equal(await open(origin, "User-Agent: custom\r\nAccept-Language: en\r\n"), "403");
  }
});

test("a GET that might be a DNS rebinding attack is served, but marked for redaction", async (t) => {
  const isRedacted = async (host: string, headers: string): Promise<boolean> => {
    const client = await connect(t);
    client.send(`GET /metrics HTTP/1.1\r\nHost: ${host}\r\nConnection: close\r\n${headers}\r\n`);
    const response = await client.untilClosed();
    assert.match(response, /^HTTP\/1.1 200 /);
    return response.includes("redacted");
  };
  const language = "Accept-Language: en\r\n";
  assert.equal(await isRedacted("evil.example", language), true);
  assert.equal(await isRedacted("10.0.0.1", language), false);
  assert.equal(await isRedacted("etcd.example", "User-Agent: Prometheus/3.0\r\n"), false);
  // The headers of Node's fetch.
  assert.equal(await isRedacted("etcd.example", `${language}Sec-Fetch-Mode: cors\r\n`), false);
});

test("a pipelined WebSocket upgrade waits for the previous request", async (t) => {
  const client = await connect(t);
  client.send("POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n");
  client.send(`123456789GET /v3/watch HTTP/1.1\r\nHost: x\r\n${WEBSOCKET}\r\n`);
  assert.match(await client.untilClosed(), /123456789\r\n0\r\n\r\nHTTP\/1.1 101 /);
});

test("the time limit applies to the head of a request, not to its body", async (t) => {
  const slow = await connect(t);
  slow.send("POST /v3/lease/keepalive HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n");
  slow.send("5\r\nfirst\r\n");
  await slow.until("first\r\n");
  pass(slow.server, HOUR_MS);
  slow.send("6\r\nsecond\r\n0\r\n\r\n");
  await slow.until("second\r\n0\r\n\r\n");
  const stuck = await connect(t);
  const socket = accepted.at(-1)!;
  stuck.send("POST /v3/lease/keepalive HTTP/1.1\r\nHost: x\r\n");
  await until(() => socket.bytesRead > 0);
  pass(stuck.server, 30_000);
  assert.match(await stuck.untilClosed(), /^HTTP\/1.1 408 /);
  const idle = await connect(t);
  pass(idle.server, HOUR_MS);
  assert.equal(await idle.untilClosed(), "");
});

test("a client that does not read its response is disconnected, an idle watch is not", async (t) => {
  const quiet = await connect(t);
  const stuck = await connect(t);
  const socket = accepted.at(-1)!;
  const head = "POST /v3/watch HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n";
  quiet.send(`${head}5\r\nfirst\r\n`);
  await quiet.until("first\r\n");
  stuck.pause();
  // The response echoes the request, which exceeds the socket buffers on both ends.
  const chunk = Buffer.concat([
    Buffer.from("100000\r\n"),
    Buffer.alloc(1 << 20),
    Buffer.from("\r\n"),
  ]);
  stuck.send(head);
  for (let count = 0; count < 30; count++) stuck.send(chunk);
  await until(() => socket.writableLength > 1 << 20);
  await until(() => {
    pass(stuck.server, 1000);
    return socket.destroyed;
  });
  pass(quiet.server, HOUR_MS);
  quiet.send("4\r\nnews\r\n0\r\n\r\n");
  await quiet.until("news\r\n0\r\n\r\n");
});

test("a client that does not read is evicted when the budget is full", async (t) => {
  const stuck = await connect(t);
  const socket = accepted.at(-1)!;
  socket.cork();
  const part = "x".repeat(1 << 20);
  stuck.send("POST /v3/watch HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n");
  while (!socket.destroyed) {
    stuck.send(`${part.length.toString(16)}\r\n${part}\r\n`);
    await new Promise((resolve) => setImmediate(resolve));
  }
  assert.equal(budget.evictionCount, 1);
  await until(() => budget.usedBytes === 0);
  const other = await connect(t);
  other.send("GET /health HTTP/1.1\r\nHost: x\r\n\r\n");
  await other.until("plain /health");
});

test("requests pipelined after a watch are not parsed and cannot hide a disconnect", async (t) => {
  const client = await connect(t);
  const socket = accepted.at(-1)!;
  handled.length = 0;
  const get = "GET /health HTTP/1.1\r\nHost: x\r\n\r\n";
  client.send(`GET /v3/silent HTTP/1.1\r\nHost: x\r\n\r\n${get.repeat(100_000)}`);
  await until(() => socket.isPaused());
  client.destroy();
  await until(() => {
    pass(client.server, 1000);
    return socket.destroyed;
  });
  assert.ok(socket.bytesRead < 500_000, `${socket.bytesRead} bytes read`);
  assert.deepEqual(handled, []);
});

test("legacy health checks may use bare LF line endings and absolute URLs", async (t) => {
  const heads: Readonly<Record<string, string>> = {
    "GET /health HTTP/1.1\nHost: x\nConnection: close\n\n": "/health",
    "GET /health HTTP/1.0\n\n": "/health",
    "GET http://10.0.0.1:2379/health HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n": "/health",
    "GET HTTP://x?a HTTP/1.0\r\n\r\n": "/",
  };
  for (const [head, path] of Object.entries(heads)) {
    const client = await connect(t);
    client.send(head);
    assert.match(await client.untilClosed(), new RegExp(`^HTTP/1.. 200 OK[^]*plain ${path}$`));
  }
  const listed = await connect(t, { hostWhitelist: ["x"] });
  listed.send("GET http://evil.example/health HTTP/1.1\r\nHost: x\r\n\r\n");
  assert.match(await listed.until("CVE-2018-5702"), /^HTTP\/1.1 421 /, "the URL's host counts");
});

test("malformed and ambiguous requests are rejected", async (t) => {
  const post = "POST /health HTTP/1.1\r\nHost: x\r\n";
  const statuses: Readonly<Record<string, number>> = {
    "GET /health\r\n\r\n": 400,
    "GET /a b HTTP/1.1\r\nHost: x\r\n\r\n": 400,
    "GET /health HTTP/1.1\r\n\r\n": 400,
    "GET /health HTTP/1.1\r\nHost: x\r\nHost: y\r\n\r\n": 400,
    "GET /health HTTP/1.1\r\nHost: x\r\n folded: y\r\n\r\n": 400,
    "GET /health HTTP/1.1\r\nHost: x\r\nname : y\r\n\r\n": 400,
    "GET /health HTTP/1.1\r\nHost: x\r\na: \u0001\r\n\r\n": 400,
    "GET /health HTTP/2.0\r\nHost: x\r\n\r\n": 505,
    [`${post}Content-Length: -1\r\n\r\n`]: 400,
    [`${post}Content-Length: 1\r\nContent-Length: 2\r\n\r\n`]: 400,
    [`${post}Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n`]: 400,
    [`${post}Transfer-Encoding: gzip, chunked\r\n\r\n`]: 501,
    [`${post}Transfer-Encoding: \vchunked\r\n\r\n0\r\n\r\n`]: 400,
    [`${post}Transfer-Encoding: \xa0chunked\r\n\r\n0\r\n\r\n`]: 501,
    [`${post}Transfer-Encoding: chunked\r\n\r\n\xa01\r\nx\r\n`]: 400,
    [`${post}Transfer-Encoding: chunked\r\n\r\n1;a\rb\r\nx\r\n`]: 400,
    [`${post}Transfer-Encoding: chunked\r\n\r\n1\nx\r\n`]: 400,
    [`${post}Transfer-Encoding: chunked\r\n\r\n0x1\r\nx\r\n`]: 400,
    [`${post}Transfer-Encoding: chunked\r\n\r\n1\r\nxx\r\n`]: 400,
    [`${post}a: ${"b".repeat(70_000)}\r\n\r\n`]: 431,
    [`${post}${"a: b\r\n".repeat(1000)}\r\n`]: 431,
  };
  for (const [text, status] of Object.entries(statuses)) {
    const client = await connect(t);
    client.send(Buffer.from(text, "latin1"));
    const response = await client.untilClosed();
    assert.ok(response.startsWith(`HTTP/1.1 ${status} `), `${text.slice(0, 100)}: ${response}`);
  }
});

test("expensive input is parsed one chunk per event-loop iteration", async (t) => {
  const client = await connect(t);
  client.send("POST /v3/slow HTTP/1.1\r\nHost: x\r\nContent-Length: 64000\r\n\r\n");
  let before = 0;
  let maxPerIteration = 0;
  const sample = (): void => {
    maxPerIteration = Math.max(maxPerIteration, slowBytes - before);
    before = slowBytes;
    if (slowBytes < 64_000) setImmediate(sample);
  };
  sample();
  client.send("x".repeat(64_000));
  await client.until("HTTP/1.1 200 OK");
  assert.ok(maxPerIteration < 40_000, `${maxPerIteration} bytes in one iteration`);
});

test("pipelined requests are handled in order, one per event-loop iteration", async (t) => {
  const client = await connect(t);
  const paths = Array.from({ length: 200 }, (_, at) => `/${at}/`);
  handled.length = 0;
  let maxPerIteration = 0;
  let before = 0;
  const sample = (): void => {
    maxPerIteration = Math.max(maxPerIteration, handled.length - before);
    before = handled.length;
    if (before < paths.length) setImmediate(sample);
  };
  sample();
  client.send(paths.map((path) => `GET ${path} HTTP/1.1\r\nHost: x\r\n\r\n`).join(""));
  await client.until(`plain ${paths.at(-1)}`);
  assert.deepEqual(handled, paths);
  assert.ok(maxPerIteration <= 2, `${maxPerIteration} in one iteration`);
});

test("1,000 requests from one network do not delay a request from another", async () => {
  let nowMs = 0;
  const order: string[] = [];
  const eventLoop = { monotonicMs: () => nowMs++, setImmediate };
  const requests = new WebRequests({
    clock: { ...eventLoop, jobs: createJobQueues(eventLoop) },
    log: silentLogger,
    gateway: undefined,
    access: { cors: null, hostWhitelist: [] },
    handler: () => ({ status: 200, headers: [], body: "" }),
  });
  const request = (network: string): void => {
    const exchange = { method: "GET", url: "/metrics", headers: {}, network };
    const clientInfo = { remoteAddress: network };
    const respond = (): void => void order.push(network);
    const whole = { ...exchange, clientInfo, respond } as unknown as HttpExchange;
    requests.handle(whole);
    whole.body.onEnd();
  };
  for (let count = 0; count < 1000; count++) request("10.0.0.1");
  request("10.0.0.2");
  await until(() => order.length > 1);
  assert.deepEqual(order.slice(0, 2), ["10.0.0.1", "10.0.0.2"]);
  assert.ok(order.length < 20, `${order.length} responses in one iteration`);
});

test("thousands of simultaneous requests block the thread for only one slice", async (t) => {
  const client = await connect(t);
  const fakeListener = new FakeListener("http://127.0.0.1:0");
  fakeListener.listener.serve(silentLogger, (socket) => client.server.accept(socket));
  // A request takes a millisecond.
  const { monotonicMs } = clock;
  let nowMs = monotonicMs.call(clock);
  t.mock.method(clock, "monotonicMs", () => nowMs++);
  const attackers = Array.from({ length: 1000 }, () => fakeListener.connect());
  const isAnswered = ({ responseBytes }: FakeClientSocket): boolean => responseBytes > 0;
  const body = Buffer.from("POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx");
  for (const attacker of attackers) attacker.push(body);
  await new Promise((resolve) => setImmediate(resolve));
  assert.ok(attackers.filter(isAnswered).length < 50);
  await until(() => attackers.every(isAnswered));
  for (const attacker of attackers) attacker.destroy();
});

test("a paused body may be resumed after its client has disconnected", async () => {
  const server = new Http1Server(clock, budget, (exchange) => {
    exchange.body = {
      onData: () => exchange.pause(),
      onEnd() {},
      onClosed: () => exchange.resume(),
    };
  });
  const attacker = new FakeClientSocket();
  server.accept(attacker as unknown as Socket);
  await attacker.send([
    Buffer.from("POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"),
    Buffer.from("1\r\na\r\n1\r\nb\r\n1\r\nc\r\n"),
  ]);
  attacker.destroy();
  await once(attacker, "close");
});

test("the socket stays paused while input is pending, even after resume or the next request", async () => {
  const post = "POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1000000000\r\n\r\n";
  const get = `GET / HTTP/1.1\r\nHost: x\r\nFiller: ${"x".repeat(4000)}\r\n\r\n`;
  for (const [first, repeated] of [
    [post, "x".repeat(4000)],
    [get, get],
  ] as const) {
    const attacker = new FakeClientSocket();
    let readBytes = 0;
    let aheadBytes = 0;
    const read = (bytes: number): void => {
      readBytes += bytes;
      aheadBytes = Math.max(aheadBytes, attacker.consumedBytes - readBytes);
      clock.advance(SLICE_MS);
    };
    const server = new Http1Server(clock, budget, (exchange) => {
      const onData = ({ length }: Uint8Array): void => {
        read(length);
        exchange.pause();
        setImmediate(() => exchange.resume());
      };
      exchange.body = { onData, onEnd: () => exchange.end(), onClosed() {} };
      read(first.length);
    });
    server.accept(attacker as unknown as Socket);
    await attacker.send([Buffer.from(first), ...Array(100).fill(Buffer.from(repeated.repeat(8)))]);
    attacker.destroy();
    assert.ok(aheadBytes < 300_000, `${aheadBytes} bytes were buffered`);
    assert.ok(readBytes > 2_000_000, `${readBytes} bytes were read`);
  }
});
