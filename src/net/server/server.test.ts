import assert from "node:assert/strict";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { request } from "node:http";
import { connect as connectHttp2 } from "node:http2";
import { connect } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, before, type TestContext, test } from "node:test";
import { connect as connectTls } from "node:tls";
import { CertificateAuthority } from "../../../test/support/net/authority.ts";
import {
  frame,
  grpcHeaders,
  headerBlock,
  message,
  RawClient,
} from "../../../test/support/net/raw-client.ts";
import { TestServer } from "../../../test/support/net/test-server.ts";
import { freePort } from "../../../test/support/ports.ts";
import { readUint32 } from "../../base/big-endian.ts";
import type { HttpExchange } from "../http1/exchange.ts";
import { ErrorCode, Flag, FrameType, PREFACE } from "../http2/frames.ts";
import { DRAIN_PING_TIMEOUT_MS, MAX_HEADER_LIST_BYTES, TICK_MS } from "../limits.ts";
import { generateCert, type PemPair } from "../tls/self-cert.ts";
import { bindAll } from "./listener.ts";
import type { ClientServerOptions } from "./server.ts";

let directory = "";
const day = 86_400_000;
const first = makeCert("first");

before(() => {
  directory = mkdtempSync(join(tmpdir(), "quorate-net-"));
});

after(() => rmSync(directory, { recursive: true }));

function makeCert(commonName: string): PemPair {
  const notBeforeMs = Date.now() - day;
  const hosts = ["127.0.0.1", "localhost", "::1"];
  return generateCert({ hosts, notBeforeMs, notAfterMs: notBeforeMs + 3 * day, commonName });
}

function writeCert(pair: PemPair): { certFile: string; keyFile: string } {
  const files = { certFile: join(directory, "cert.pem"), keyFile: join(directory, "key.pem") };
  writeFileSync(files.certFile, pair.cert);
  writeFileSync(files.keyFile, pair.key);
  return files;
}

/** Starts a server that is closed when the test ends. */
function serve(t: TestContext, options: Partial<ClientServerOptions> = {}): TestServer {
  const target = new TestServer(options);
  t.after(() => target.close());
  return target;
}

interface Reply {
  readonly status: number;
  readonly headers: Record<string, string | string[] | undefined>;
  readonly body: string;
}

function requestHttp1(
  address: string,
  path: string,
  headers: Record<string, string> = {},
  method = "GET",
  body = "",
): Promise<Reply> {
  const colon = address.lastIndexOf(":");
  const [host, port] = [address.slice(0, colon), address.slice(colon + 1)];
  return new Promise((resolve, reject) => {
    const sent = request({ host, port, path, method, headers, agent: false }, (response) => {
      let text = "";
      response.setEncoding("latin1");
      response.on("data", (chunk) => {
        text += chunk;
      });
      response.on("end", () =>
        resolve({ status: response.statusCode!, headers: response.headers, body: text }),
      );
    });
    sent.on("error", reject);
    sent.end(body);
  });
}

/** Sends one request over HTTP/2. */
function requestHttp2(
  url: string,
  path: string,
  ca?: string,
  method = "GET",
  body = "",
): Promise<Reply> {
  return new Promise((resolve, reject) => {
    const session = connectHttp2(url, ca === undefined ? {} : { ca });
    session.on("error", reject);
    const stream = session.request(
      { ":path": path, ":method": method },
      { endStream: body === "" },
    );
    let headers: Record<string, string | string[] | undefined> = {};
    let text = "";
    stream.on("response", (fields) => {
      headers = fields as typeof headers;
    });
    stream.setEncoding("latin1");
    stream.on("data", (chunk) => {
      text += chunk;
    });
    stream.on("error", reject);
    stream.on("end", () => {
      session.close();
      resolve({ status: Number(headers[":status"]), headers, body: text });
    });
    if (body !== "") stream.end(body);
  });
}

test("one port serves HTTP/1.1, HTTP/2 and gRPC", async (t) => {
  const target = serve(t);
  const address = await target.listen();
  const plain = await requestHttp1(address, "/health?x=1");
  assert.equal(plain.status, 200);
  assert.equal(plain.body, '{"health":"true"}');
  assert.equal(plain.headers["content-type"], "application/json");
  assert.equal(plain.headers["access-control-allow-origin"], "*");
  const missing = await requestHttp1(address, "/nothing");
  assert.equal(missing.status, 404);
  assert.equal(missing.body, "404 page not found\n");
  assert.equal(missing.headers["content-length"], "19");
  assert.equal(missing.headers["keep-alive"], undefined);
  const http2 = await requestHttp2(`http://${address}`, "/health");
  assert.equal(http2.status, 200);
  assert.equal(http2.body, '{"health":"true"}');
  const missing2 = await requestHttp2(
    `http://${address}`,
    "/nothing",
    undefined,
    "POST",
    "x".repeat(1000),
  );
  assert.equal(missing2.status, 404);
  assert.equal(missing2.body, "404 page not found\n");
});

test("OPTIONS is answered, and origins and hosts are checked", async (t) => {
  const access = { cors: ["http://good.example"], hostWhitelist: ["127.0.0.1", "etcd.example"] };
  const target = serve(t, { access });
  const address = await target.listen();
  const options = await requestHttp1(
    address,
    "/anything",
    { origin: "http://good.example" },
    "OPTIONS",
  );
  assert.equal(options.status, 200);
  assert.equal(options.headers["access-control-allow-origin"], "http://good.example");
  const other = await requestHttp1(address, "/health", { origin: "http://bad.example" });
  assert.equal(other.headers["access-control-allow-origin"], undefined);
  assert.equal(other.status, 403);
  assert.match(other.body, /--cors=http:\/\/bad\.example:80 /);
  assert.equal((await requestHttp1(address, "/health", { host: "etcd.example:2379" })).status, 200);
  const refused = await requestHttp1(address, "/health", { host: "evil.example" });
  assert.equal(refused.status, 421);
  assert.match(refused.body, /--host-whitelist "evil.example"/);
});

test("the gateway gets requests first, can stream, and gets upgrades", async (t) => {
  const target = serve(t, {
    gateway: {
      handle(exchange) {
        if (exchange.url !== "/v3/echo") return false;
        exchange.body = {
          onData(bytes) {
            if (!exchange.hasResponseBegun) exchange.begin(200, []);
            exchange.write([bytes]);
          },
          onEnd() {
            exchange.write([Buffer.from("!")]);
            exchange.end();
          },
          onClosed() {},
        };
        return true;
      },
      acceptsWebSocket: ({ url }) => url === "/v3/watch",
      handleWebSocket(exchange) {
        exchange
          .hijack()
          .socket.end(
            "HTTP/1.1 101 Switching Protocols\r\nUpgrade: x\r\nConnection: Upgrade\r\n\r\nhello",
          );
      },
    },
  });
  const address = await target.listen();
  assert.equal((await requestHttp1(address, "/v3/echo", {}, "POST", "body")).body, "body!");
  const large = "z".repeat(500_000);
  const over2 = await requestHttp2(`http://${address}`, "/v3/echo", undefined, "POST", large);
  assert.equal(over2.body.length, 500_001);
  assert.equal(await raw(address, upgrade("/v3/watch")), "101 hello");
  assert.match(await raw(address, upgrade("/v3/other")), /^404/);
});

test("a request that HTTP/1.1 cannot express resets its stream", async (t) => {
  const target = serve(t);
  const client = new RawClient(await target.listen()).handshake();
  const get = (...more: [string, string][]): [string, string][] => [
    [":method", "GET"],
    [":scheme", "http"],
    ...more,
  ];
  client.send(client.headers(1, get([":path", "/a b"]), /* isEnd */ true));
  client.send(client.headers(3, get([":path", "/health"], ["x", "\u0001"]), /* isEnd */ true));
  client.send(
    client.headers(5, [[":method", "B D"], ...get([":path", "/"]).slice(1)], /* isEnd */ true),
  );
  client.send(
    client.headers(
      7,
      [
        [":method", "CONNECT"],
        [":authority", "x"],
      ],
      /* isEnd */ true,
    ),
  );
  for (const id of [1, 3, 5]) assert.equal(await client.resetCode(id), ErrorCode.ProtocolError);
  assert.equal(await client.resetCode(7), ErrorCode.ProtocolError);
  client.send(client.headers(9, get([":path", "/health"]), /* isEnd */ true));
  const { body, fields } = await client.response(9);
  assert.equal(body.toString(), '{"health":"true"}');
  assert.equal(fields.get("content-length"), "17");
});

test("a web page cannot hide its Origin by exceeding the header list limit", async (t) => {
  const target = serve(t, { access: { cors: [], hostWhitelist: [] } });
  const client = new RawClient(await target.listen()).handshake();
  const statusOf = async (
    id: number,
    path: string,
    accept: string,
  ): Promise<string | undefined> => {
    const block = headerBlock([
      [":method", "POST"],
      [":scheme", "http"],
      [":path", path],
      ["accept", accept],
      ["content-type", "text/plain"],
      ["origin", "https://evil.example"],
    ]);
    const half = block.length >> 1;
    client.send(frame(FrameType.Headers, Flag.EndStream, id, block.subarray(0, half)));
    client.send(frame(FrameType.Continuation, Flag.EndHeaders, id, block.subarray(half)));
    return (await client.response(id)).fields.get(":status");
  };
  assert.equal(await statusOf(1, "/health", "*"), "403");
  const half = MAX_HEADER_LIST_BYTES / 2 - 130;
  assert.equal(await statusOf(3, `/health?${"x".repeat(half)}`, "*".repeat(half)), "431");
});

test("pending requests on one connection do not block other clients", async (t) => {
  const waiting: HttpExchange[] = [];
  const gateway = {
    handle(exchange: HttpExchange): boolean {
      if (exchange.url === "/wait") waiting.push(exchange);
      return exchange.url === "/wait";
    },
  };
  const target = serve(t, { gateway });
  const address = await target.listen();
  const client = new RawClient(address).handshake();
  const fields: [string, string][] = [
    [":method", "GET"],
    [":scheme", "http"],
    [":path", "/wait"],
  ];
  const count = 10_000;
  for (let at = 0; at < count; at++)
    client.send(client.headers(2 * at + 1, fields, /* isEnd */ true));
  await target.until(() => waiting.length === count);
  assert.equal((await requestHttp2(`http://${address}`, "/health")).status, 200);
  for (const exchange of waiting) exchange.respond(200, [], "done");
  await client.frame(FrameType.Data, 2 * count - 1);
});

function upgrade(path: string): string {
  return `GET ${path} HTTP/1.1\r\nHost: x\r\nConnection: Upgrade, close\r\nUpgrade: websocket\r\n\r\n`;
}

/** Sends `bytes` and returns "status body" of the response, or "closed". */
function raw(address: string, bytes: string | Uint8Array): Promise<string> {
  return new Promise((resolve) => {
    const colon = address.lastIndexOf(":");
    const socket = connect(Number(address.slice(colon + 1)), address.slice(0, colon));
    let text = "";
    socket.setEncoding("latin1");
    socket.on("data", (chunk) => {
      text += chunk;
    });
    socket.on("error", () => {});
    socket.on("close", () => {
      const match = /^HTTP\/1.1 (\d+)[\s\S]*?\r\n\r\n([\s\S]*)$/.exec(text);
      resolve(match === null ? "closed" : `${match[1]} ${match[2]}`);
    });
    socket.write(bytes);
  });
}

test("a connection with an unknown protocol is closed, bad HTTP/1.1 gets 400", async (t) => {
  const target = serve(t);
  const address = await target.listen();
  assert.equal(await raw(address, "INVALID CONNECTION PREFACE\r\n\r\n"), "closed");
  assert.equal(await raw(address, "PRI * HTTP/2.0\r\n\r\nXX\r\n\r\n"), "closed");
  assert.equal(await raw(address, Buffer.from([0x16, 3, 1, 0, 1, 0])), "closed");
  assert.match(await raw(address, "GET /health HTTP/1.1\r\nbad header\r\n\r\n"), /^400/);
});

test("the preface may arrive byte by byte", async (t) => {
  const target = serve(t);
  const address = await target.listen();
  const client = new RawClient(address);
  client.socket.setNoDelay(true);
  for (const byte of Buffer.concat([PREFACE, frame(FrameType.Settings, 0, 0)])) {
    client.send(Buffer.from([byte]));
    await new Promise((resolve) => setImmediate(resolve));
  }
  client.call(1, "/test.T/Echo", Buffer.from("x"));
  assert.deepEqual((await client.response(1)).body, message(Buffer.from("x")));
});

test("TLS works with and without ALPN, and plaintext is rejected with Go's error", async (t) => {
  let rejectedCount = 0;
  const target = serve(t, { tls: writeCert(first), onRejected: () => rejectedCount++ });
  const address = await target.listen("https://127.0.0.1:0");
  const reply = await requestHttp2(`https://${address}`, "/health", first.cert);
  assert.equal(reply.body, '{"health":"true"}');
  for (const alpn of [["http/1.1"], []]) {
    const text = await overTls(address, alpn, "GET /health HTTP/1.0\r\n\r\n");
    assert.match(text, /"health":"true"/);
  }
  assert.equal(await raw(address, "GET /health HTTP/1.0\r\n\r\n"), "closed");
  await target.until(() => target.warnings.length === 1);
  const [warning] = target.warnings;
  assert.equal(warning!.message, "rejected connection on client endpoint");
  const fields = warning!.fields as { error: string };
  assert.equal(fields.error, "tls: first record does not look like a TLS handshake");
  await assert.rejects(requestHttp2(`https://${address}`, "/health"), /self.signed/);
  // Node's client disconnects without an alert, which is only logged at debug level.
  await target.until(() => rejectedCount === 2);
  assert.equal(target.warnings.length, 1);
  await target.until(() => target.server.connectionCount === 0);
});

function overTls(address: string, alpn: string[], text: string): Promise<string> {
  const colon = address.lastIndexOf(":");
  return new Promise((resolve, reject) => {
    const socket = connectTls({
      host: address.slice(0, colon),
      port: Number(address.slice(colon + 1)),
      ca: first.cert,
      ...(alpn.length === 0 ? {} : { ALPNProtocols: alpn }),
    });
    let received = "";
    socket.on("data", (chunk) => {
      received += chunk;
    });
    socket.on("error", reject);
    socket.on("close", () => resolve(received));
    socket.write(text);
  });
}

test("http and https URLs can share a port", async (t) => {
  const target = serve(t, { tls: writeCert(first) });
  const port = await freePort();
  await target.server.listen([`http://127.0.0.1:${port}`, `https://127.0.0.1:${port}`]);
  assert.deepEqual(target.server.addresses, [`127.0.0.1:${port}`]);
  assert.equal((await requestHttp1(`127.0.0.1:${port}`, "/health")).status, 200);
  assert.equal(
    (await requestHttp2(`https://127.0.0.1:${port}`, "/health", first.cert)).status,
    200,
  );
  assert.equal((await requestHttp2(`http://127.0.0.1:${port}`, "/health")).status, 200);
});

test("clients that connect to a bound address wait until the server serves it", async (t) => {
  for (const scheme of ["http", "https"]) {
    const target = serve(t, { tls: writeCert(first) });
    const [listener] = await bindAll([`${scheme}://127.0.0.1:0`]);
    const address = listener!.address;
    const ca = scheme === "https" ? first.cert : undefined;
    const reply = requestHttp2(`${scheme}://${address}`, "/health", ca);
    const gone = connect(Number(address.split(":")[1]), "127.0.0.1", () => gone.destroy());
    await target.until(() => listener!.waitingCount === 1 && gone.closed);
    target.server.serve([listener!]);
    assert.equal((await reply).status, 200);
    assert.equal(listener!.waitingCount, 0);
  }
});

test("waiting clients are disconnected when the address is closed", async (t) => {
  const target = serve(t);
  const [listener] = await bindAll(["http://127.0.0.1:0"]);
  const reply = raw(listener!.address, "GET /health HTTP/1.0\r\n\r\n");
  await target.until(() => listener!.waitingCount === 1);
  listener!.close();
  assert.equal(await reply, "closed");
});

test("a changed certificate is used at the next handshake, an incomplete pair is not", async (t) => {
  const files = writeCert(first);
  const target = serve(t, { tls: files });
  const address = await target.listen("https://127.0.0.1:0");
  assert.equal(await certificateOf(address), "first");
  const second = makeCert("second");
  writeFileSync(files.certFile, second.cert);
  assert.equal(await certificateOf(address), "first");
  assert.ok(target.warnings.some((one) => one.message === "failed to create peer certificate"));
  writeFileSync(files.keyFile, second.key);
  assert.equal(await certificateOf(address), "second");
});

function certificateOf(address: string): Promise<string> {
  const colon = address.lastIndexOf(":");
  return new Promise((resolve, reject) => {
    const options = { host: address.slice(0, colon), port: Number(address.slice(colon + 1)) };
    const socket = connectTls({ ...options, rejectUnauthorized: false }, () => {
      resolve(String(socket.getPeerCertificate().subject.CN));
      socket.destroy();
    });
    socket.on("error", reject);
  });
}

test("the versions and cipher suites of TLS can be limited", async (t) => {
  const files = writeCert(first);
  const cipherSuites = ["TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384"];
  const target = serve(t, { tls: { ...files, maxVersion: "TLS1.2", cipherSuites } });
  const address = await target.listen("https://127.0.0.1:0");
  const colon = address.lastIndexOf(":");
  const names = await new Promise<string>((resolve, reject) => {
    const options = { host: address.slice(0, colon), port: Number(address.slice(colon + 1)) };
    const socket = connectTls({ ...options, rejectUnauthorized: false }, () => {
      resolve(`${socket.getProtocol()} ${socket.getCipher().standardName}`);
      socket.destroy();
    });
    socket.on("error", reject);
  });
  assert.equal(names, "TLSv1.2 TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384");
  await target.close();
  const wrong = { ...files, cipherSuites: ["TLS_MADE_UP"] };
  assert.throws(() => new TestServer({ tls: wrong }), /unexpected TLS cipher suite "TLS_MADE_UP"/);
  assert.throws(
    () => new TestServer({ tls: { ...files, minVersion: "TLS1.1" } }),
    /unexpected TLS version/,
  );
});

test("a Unix socket is served, and a stale socket file is replaced", async (t) => {
  const path = join(directory, "etcd.sock");
  writeFileSync(path, "");
  const target = serve(t);
  await target.server.listen([`unix://${path}`]);
  assert.deepEqual(target.server.addresses, [path]);
  const body = await new Promise((resolve) => {
    request({ socketPath: path, path: "/health", agent: false }, (response) => {
      response.on("data", (chunk) => resolve(String(chunk)));
    }).end();
  });
  assert.equal(body, '{"health":"true"}');
});

test("unixs: Unix socket clients present certificates", async (t) => {
  const authority = new CertificateAuthority(directory);
  const tls = { ...authority.issue("server"), trustedCaFile: authority.certFile };
  const target = serve(t, { tls });
  const path = await target.listen(`unixs://${directory}/secure.sock`);
  const getHealth = (own: object): Promise<string> =>
    new Promise((resolve) => {
      const servername = "";
      const where = { path, ca: authority.cert, checkServerIdentity: () => undefined, servername };
      const socket = connectTls({ ...where, ...own });
      let received = "";
      socket.on("data", (chunk) => {
        received += chunk;
      });
      socket.on("error", () => socket.destroy());
      socket.on("close", () => resolve(received));
      socket.write("GET /health HTTP/1.0\r\n\r\n");
    });
  assert.match(await getHealth(authority.issue("client")), /"health":"true"/);
  assert.equal(await getHealth({}), "");
});

test("a port in use and invalid URLs get Go's errors", async (t) => {
  const target = serve(t);
  const address = await target.listen();
  const second = serve(t);
  await assert.rejects(second.listen(`http://${address}`), {
    message: `listen tcp ${address}: bind: address already in use`,
    code: "EADDRINUSE",
  });
  await assert.rejects(
    second.server.listen(["http://127.0.0.1:0", `http://${address}`]),
    /address already in use/,
  );
  assert.deepEqual(second.server.addresses, [], "all or nothing");
  await assert.rejects(second.listen("https://127.0.0.1:0"), /TLS key\/cert must be provided/);
  await assert.rejects(second.listen("ftp://127.0.0.1:0"), /URL scheme must be http/);
});

test("a port can serve only gRPC or only HTTP", async (t) => {
  const grpc = serve(t, { traffic: "grpc" });
  const grpcAddress = await grpc.listen();
  assert.equal(await raw(grpcAddress, "GET /health HTTP/1.0\r\n\r\n"), "closed");
  assert.equal((await requestHttp2(`http://${grpcAddress}`, "/health")).status, 415);
  await grpc.close();
  const http = serve(t, { traffic: "http" });
  const client = new RawClient(await http.listen()).handshake();
  client.call(1, "/test.T/Echo", Buffer.from("x"));
  const { fields } = await client.response(1);
  assert.equal(fields.get("grpc-status"), "14", "Unavailable lets the client try another endpoint");
  assert.match(fields.get("grpc-message")!, /^this address serves HTTP only/);
});

function lastStreamIds(client: RawClient): number[] {
  return client.framesOf(FrameType.GoAway, 0).map(({ payload }) => readUint32(payload, 0));
}

test("closing sends two GOAWAYs, lets calls finish, and then closes the connections", async (t) => {
  const target = serve(t);
  const address = await target.listen();
  const client = new RawClient(address).handshake();
  client.call(1, "/test.T/Hold", Buffer.from("x"));
  await target.until(() => target.held.length === 1);
  const closed = target.server.close(60_000);
  const ping = await client.frame(FrameType.Ping, 0);
  assert.deepEqual(lastStreamIds(client), [0x7fff_ffff]);
  // A request that crossed the GOAWAY is still served.
  client.call(3, "/test.T/Hold", Buffer.from("x"));
  await target.until(() => target.held.length === 2);
  client.send(frame(FrameType.Ping, Flag.Ack, 0, ping!.payload));
  await client.until(() => lastStreamIds(client).length === 2);
  assert.deepEqual(lastStreamIds(client), [0x7fff_ffff, 3]);
  client.send(client.headers(5, grpcHeaders("/test.T/Hold")));
  assert.equal(await client.resetCode(5), ErrorCode.RefusedStream);
  for (const call of target.held) {
    call.reserve(0);
    call.send();
  }
  await client.closed();
  assert.equal(client.framesOf(FrameType.Headers, 1).length, 2);
  assert.equal(client.framesOf(FrameType.Headers, 3).length, 2);
  await target.until(() => target.server.connectionCount === 0);
  target.clock.advance(100);
  await closed;
  await assert.rejects(requestHttp1(address, "/health"), /ECONNREFUSED/);
});

test("shedding ends open calls, and admits only HTTP/1.1 and exempt connections", async (t) => {
  const target = serve(t);
  const address = await target.listen();
  const client = new RawClient(address).handshake();
  client.call(1, "/test.T/Hold", Buffer.from("x"));
  await target.until(() => target.held.length === 1);
  target.server.startShedding(/let-me-in/);
  await client.until(() => lastStreamIds(client).length > 0);
  target.clock.advance(1000);
  await client.closed();
  assert.ok(target.held[0]!.isCanceled);

  const rejected = new RawClient(address).handshake();
  await rejected.closed();
  assert.deepEqual(rejected.frames, [], "a client that gets SETTINGS considers the member ready");
  assert.equal((await requestHttp1(address, "/health")).status, 200);
  const exempt = new RawClient(address);
  exempt.send(
    PREFACE,
    frame(FrameType.Settings, 0, 0),
    frame(0xff, 0, 0, Buffer.from("let-me-in")),
  );
  await exempt.until(() => exempt.frames.length > 0);
  exempt.destroy();

  target.server.stopShedding();
  assert.equal((await requestHttp2(`http://${address}`, "/health")).status, 200);
});

test("closing does not wait longer than the grace period", async (t) => {
  const target = serve(t);
  const address = await target.listen();
  const client = new RawClient(address).handshake();
  client.call(1, "/test.T/Hold", Buffer.from("x"));
  const idle = connect(Number(address.split(":")[1]), "127.0.0.1");
  idle.on("error", () => {});
  await target.until(() => target.held.length === 1 && target.server.connectionCount === 2);
  let isClosed = false;
  const closed = target.server.close(5000).then(() => {
    isClosed = true;
  });
  for (let at = 0; at < DRAIN_PING_TIMEOUT_MS + 2 * TICK_MS; at += TICK_MS)
    target.clock.advance(TICK_MS);
  await client.until(() => lastStreamIds(client).length === 2);
  assert.deepEqual(lastStreamIds(client), [0x7fff_ffff, 1], "sent even if the PING is unanswered");
  target.clock.advance(3000);
  assert.equal(isClosed, false);
  await target.until(() => {
    target.clock.advance(500);
    return isClosed;
  });
  await closed;
  assert.ok(target.held[0]!.isCanceled);
  client.destroy();
  idle.destroy();
});

test("the server pings an idle client and closes the connection if it stays silent", async (t) => {
  const target = serve(t, {
    limits: { keepaliveIntervalMs: 10_000, keepaliveTimeoutMs: 3000 },
  });
  const address = await target.listen();
  const client = new RawClient(address).handshake();
  await client.frame(FrameType.Settings, 0);
  const step = (ms: number): void => {
    for (let at = 0; at < ms; at += TICK_MS) target.clock.advance(TICK_MS);
  };
  step(9000);
  assert.equal(client.framesOf(FrameType.Ping, 0).length, 0);
  step(2000);
  const ping = await client.frame(FrameType.Ping, 0);
  client.send(frame(FrameType.Ping, Flag.Ack, 0, ping!.payload));
  client.call(1, "/test.T/Echo", Buffer.from("x"));
  await client.frame(FrameType.Data, 1);
  step(9000);
  assert.equal(client.isClosed, false);
  step(5000);
  await client.closed();
});
