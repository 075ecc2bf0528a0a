// Tests `Network.request` over all URL schemes.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { type AddressInfo, createServer, type Server } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import {
  type Node,
  portOf,
  RecordingHandlers,
  startNode,
} from "../../../test/support/net/peers.ts";
import { freePort } from "../../../test/support/ports.ts";
import { WAIT_MS } from "../../../test/support/until.ts";
import { silentLogger } from "../../base/log.ts";
import type { PeerRequest, PeerResponse } from "../../io/io.ts";
import { NodeClock } from "../../io/node-clock.ts";
import type { PeerError } from "../../io/peer-error.ts";
import { bindAll } from "../server/listener.ts";
import { PeerTransport } from "./transport.ts";

const closing: (() => void)[] = [];
after(() => {
  for (const close of closing) close();
});

async function start(): Promise<Node> {
  const node = await startNode(0x1n);
  closing.push(() => node.transport.close());
  return node;
}

/** Makes a transport that does not know its own id yet, like a joining member. */
function joiningTransport(): PeerTransport {
  const deps = { clock: new NodeClock(), log: silentLogger, listeners: [] };
  const transport = new PeerTransport(deps);
  closing.push(() => transport.close());
  return transport;
}

function sendRequest(
  from: PeerTransport,
  url: string,
  request: PeerRequest,
): Promise<PeerResponse | PeerError> {
  return new Promise((resolve) => from.request(url, { timeoutMs: WAIT_MS, ...request }, resolve));
}

test("a response has its status, headers and body", async () => {
  const node = await start();
  node.handlers.response = {
    status: 418,
    headers: { "x-etcd-cluster-id": "7b" },
    body: Buffer.from("short and stout"),
  };
  const response = await sendRequest(joiningTransport(), node.url, {
    method: "GET",
    path: "/members",
  });
  assert.ok(!(response instanceof Error));
  assert.equal(response.status, 418);
  assert.equal(response.headers["x-etcd-cluster-id"], "7b");
  assert.equal(Buffer.from(response.body).toString(), "short and stout");
});

test("a GET may have a body", async () => {
  const node = await start();
  const body = Buffer.from('{"revision":5}');
  const request = { method: "GET", path: "/members/hashkv", body } as const;
  await sendRequest(joiningTransport(), node.url, request);
  const received = node.handlers.requests[0]!;
  assert.equal(received.method, "GET");
  assert.equal(Buffer.from(received.body!).toString(), '{"revision":5}');
});

test("requests work sequentially and concurrently", async () => {
  const node = await start();
  const from = joiningTransport();
  for (let at = 0; at < 5; at++) {
    const response = await sendRequest(from, node.url, { method: "GET", path: `/one/${at}` });
    assert.ok(!(response instanceof Error));
  }
  const all = Array.from({ length: 30 }, (_, at) =>
    sendRequest(from, node.url, {
      method: "POST",
      path: `/many/${at}`,
      body: Buffer.alloc(1000, at),
    }),
  );
  for (const response of await Promise.all(all)) assert.ok(!(response instanceof Error));
  assert.equal(node.handlers.requests.length, 35);
});

test("if no server listens, the error has Go's text", async () => {
  const response = await sendRequest(joiningTransport(), "http://127.0.0.1:1", {
    method: "GET",
    path: "/version",
  });
  assert.ok(response instanceof Error);
  assert.equal(response.message, "dial tcp 127.0.0.1:1: connect: connection refused");
  assert.equal(response.kind, "refused");
});

test("an invalid peer URL produces an error", async () => {
  const response = await sendRequest(joiningTransport(), "ftp://x", {
    method: "GET",
    path: "/version",
  });
  assert.ok(response instanceof Error);
  assert.equal(response.kind, "local");
});

test("a request to an unresponsive peer fails exactly once", async () => {
  const server: Server = createServer((socket) => socket.on("error", () => {}));
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  closing.push(() => server.close());
  const request = { method: "GET", path: "/version", timeoutMs: 20 } as const;
  const { port } = server.address() as AddressInfo;
  const response = await sendRequest(joiningTransport(), `http://127.0.0.1:${port}`, request);
  assert.ok(response instanceof Error);
  assert.equal(response.message, "i/o timeout");
  assert.equal(response.kind, "timeout");
});

for (const [scheme, reply, kind] of [
  ["http", "", "network"],
  ["http", "SSH-2.0\r\n", "invalid-response"],
  ["http", "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\nshort", "network"],
  ["https", "", "network"],
  ["https", "HTTP/1.1 400 Bad Request\r\n\r\n", "tls"],
]) {
  test(`the reply ${JSON.stringify(reply)} over ${scheme} is an error of kind ${kind}`, async () => {
    const server = createServer((socket) =>
      socket.on("error", () => {}).once("data", () => socket.end(reply!)),
    );
    await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
    closing.push(() => server.close());
    const url = `${scheme}://127.0.0.1:${(server.address() as AddressInfo).port}`;
    const response = await sendRequest(joiningTransport(), url, { method: "GET", path: "/" });
    assert.ok(response instanceof Error);
    assert.equal(response.kind, kind);
  });
}

for (const [framing, reply] of [
  ["is chunked", "Transfer-Encoding: chunked\r\n\r\n1\r\no\r\n1\r\nk\r\n0\r\n\r\n"],
  ["ends with the connection", "\r\nok"],
]) {
  test(`a body that ${framing} is read after an informational response`, async () => {
    const text = `HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK\r\n${reply}`;
    const server = createServer((socket) =>
      socket.on("error", () => {}).once("data", () => socket.end(text)),
    );
    await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
    closing.push(() => server.close());
    const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
    const response = await sendRequest(joiningTransport(), url, { method: "GET", path: "/" });
    assert.ok(!(response instanceof Error));
    assert.deepEqual([response.status, Buffer.from(response.body).toString()], [200, "ok"]);
  });
}

test("a server may restart between two requests", async () => {
  const from = joiningTransport();
  const first = await startNode(0x1n, {}, await freePort());
  assert.ok(!((await sendRequest(from, first.url, { method: "GET", path: "/" })) instanceof Error));
  first.transport.close();
  const second = await startNode(0x1n, {}, portOf(first));
  closing.push(() => second.transport.close());
  assert.ok(
    !((await sendRequest(from, second.url, { method: "GET", path: "/" })) instanceof Error),
  );
});

test("requests work over a Unix socket", async () => {
  const folder = mkdtempSync(join(tmpdir(), "quorate-ask-"));
  closing.push(() => rmSync(folder, { recursive: true }));
  const url = `unix://${join(folder, "peer")}`;
  const listeners = await bindAll([url]);
  const transport = new PeerTransport({ clock: new NodeClock(), log: silentLogger, listeners });
  closing.push(() => transport.close());
  const handlers = new RecordingHandlers(0x1n, 0x2n);
  handlers.response = { status: 200, headers: {}, body: Buffer.from("hello") };
  transport.listen(handlers);
  const response = await sendRequest(joiningTransport(), url, { method: "GET", path: "/version" });
  assert.ok(!(response instanceof Error));
  assert.equal(Buffer.from(response.body).toString(), "hello");
});
