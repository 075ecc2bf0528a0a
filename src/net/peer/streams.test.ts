// Tests failures of the streams between members.

import assert from "node:assert/strict";
import { type AddressInfo, connect, createServer, type Server, Socket } from "node:net";
import { after, afterEach, test } from "node:test";
import {
  closeNodes,
  introduce,
  type Node,
  portOf,
  RecordingLog,
  startNode,
} from "../../../test/support/net/peers.ts";
import { freePort } from "../../../test/support/ports.ts";
import { atIntervals, until } from "../../../test/support/until.ts";
import { type Message, MessageType, newMessage } from "../../wire/generated/messages/raft.ts";

const A = 0xan;
const B = 0xbn;

const servers: Server[] = [];

afterEach(closeNodes);
after(() => {
  for (const server of servers) server.close();
});

function message(from: Node, to: bigint, fields: Partial<Message> = {}): Message {
  const ids = { type: MessageType.MsgHeartbeat, from: from.id, to };
  return { ...newMessage(), ...ids, term: 1, ...fields };
}

/** Starts a fake peer whose responses the test controls. */
async function fakePeer(onSocket: (socket: Socket) => void): Promise<string> {
  const sockets = new Set<Socket>();
  const server = createServer((socket) => {
    sockets.add(socket);
    socket.on("error", () => {});
    onSocket(socket);
  });
  servers.push(server);
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  after(() => {
    for (const socket of sockets) socket.destroy();
  });
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

/** Calls back with the head of each request. */
function onHead(socket: Socket, callback: (head: string) => void): void {
  let text = "";
  socket.on("data", (chunk) => {
    text += chunk.toString("latin1");
    const end = text.indexOf("\r\n\r\n");
    if (end < 0) return;
    callback(text.slice(0, end));
    text = text.slice(end + 4);
  });
}

/** Returns a promise that resolves once `hit` has been called `count` times. */
function countdown(count: number): { readonly promise: Promise<void>; readonly hit: () => void } {
  let remaining = count;
  let resolve!: () => void;
  const promise = new Promise<void>((go) => {
    resolve = go;
  });
  const hit = (): void => {
    if (--remaining === 0) resolve();
  };
  return { promise, hit };
}

test("the request for a stream has etcd's headers", async () => {
  const heads: string[] = [];
  const both = countdown(2);
  const url = await fakePeer((socket) =>
    onHead(socket, (head) => {
      if (!head.startsWith("GET /raft/stream/")) return;
      heads.push(head);
      both.hit();
    }),
  );
  const a = await startNode(0xfedcba9876543210n);
  a.transport.addPeer(B, [url]);
  await both.promise;
  const msgapp = heads.find((head) => head.startsWith("GET /raft/stream/msgapp/"));
  assert.deepEqual(msgapp?.split("\r\n"), [
    "GET /raft/stream/msgapp/fedcba9876543210 HTTP/1.1",
    `Host: ${new URL(url).host}`,
    "X-Server-From: fedcba9876543210",
    "X-Server-Version: 3.7.5",
    "X-Min-Cluster-Version: 3.0.0",
    "X-Etcd-Cluster-ID: abcdef0123456789",
    `X-PeerURLs: ${a.url}`,
    "X-Raft-To: b",
  ]);
});

test("status 410 notifies this member once of its removal", async () => {
  const b = await startNode(B, { configureHandlers: ({ removedIds }) => removedIds.add(A) });
  const a = await startNode(A);
  a.transport.addPeer(B, [b.url]);
  await a.handlers.until(() => a.handlers.removedCount > 0);
  assert.equal(a.handlers.removedCount, 1);
});

test("status 403 for a POST notifies this member of its removal", async () => {
  const b = await startNode(B, { configureHandlers: ({ removedIds }) => removedIds.add(A) });
  const a = await startNode(A);
  a.transport.addRemote(B, [b.url]);
  a.transport.send([message(a, B)]);
  await a.handlers.until(() => a.handlers.removedCount === 1);
  assert.deepEqual(b.handlers.messages, []);
});

test("a stream from an incompatible cluster or version is not read, and the reason is logged", async () => {
  const log = new RecordingLog();
  const a = await startNode(A, { log });
  const b = await startNode(B, { clusterId: 1n });
  introduce(a, b);
  await log.until("request sent was ignored by remote peer due to cluster ID mismatch");
  await log.until("request cluster ID mismatch");
  const old = await startNode(0xcn, {
    configureHandlers: (handlers) => (handlers.version = "2.3.0"),
  });
  introduce(a, old);
  await log.until("failed version compatibility check");
  a.transport.send([message(a, B), message(a, old.id)]);
  await a.handlers.until(() => a.handlers.unreachableIds.length >= 2);
  assert.deepEqual([b.handlers.messages, old.handlers.messages], [[], []]);
});

test("a sender that is not in the membership yet is answered by POST", async () => {
  const b = await startNode(B);
  const a = await startNode(A);
  // B does not know A and rejects the streams, but it has learned A's address.
  a.transport.addPeer(B, [b.url]);
  a.transport.send([message(a, B)]);
  await b.handlers.until(() => b.handlers.messages.length > 0);
  b.transport.send([message(b, A)]);
  await a.handlers.until(() => a.handlers.messages.length > 0);
});

test("a peer that restarts is redialed", async () => {
  const log = new RecordingLog();
  const a = await startNode(A, { log });
  const first = await startNode(B, {}, await freePort());
  introduce(a, first);
  await log.until("peer became active");
  first.transport.close();
  await log.until("lost TCP streaming connection with remote peer");
  const second = await startNode(B, {}, portOf(first));
  introduce(a, second);
  second.transport.send([message(second, A)]);
  await a.handlers.until(() => a.handlers.messages.length > 0);
});

test("a peer whose process has exited is reported as refusing connections", async () => {
  const log = new RecordingLog();
  const a = await startNode(A, { log });
  const b = await startNode(B);
  introduce(a, b);
  await log.until("peer became active");
  assert.deepEqual(a.handlers.refusedIds, []);
  b.transport.close();
  await a.handlers.until(() => a.handlers.refusedIds.length > 0);
  assert.equal(a.handlers.refusedIds[0], B);
});

test("a peer that has exited is not dialed for each message, and its own dial ends the backoff", async (t) => {
  const log = new RecordingLog();
  const a = await startNode(A, { log, timeouts: { redialMs: 3_600_000 } });
  const port = await freePort();
  a.transport.addPeer(B, [`http://127.0.0.1:${port}`]);
  await a.handlers.until(() => a.handlers.refusedIds.length === 2);
  const dials = t.mock.method(Socket.prototype, "connect");
  a.transport.send([message(a, B)]);
  assert.equal(dials.mock.callCount(), 0);
  assert.deepEqual(a.handlers.unreachableIds, [B]);

  const b = await startNode(B, {}, port);
  b.transport.addPeer(A, [a.url]);
  const streams = () => log.lines.filter((line) => line.message.startsWith("established"));
  await until(() => streams().length === 4);
  a.transport.send([message(a, B)]);
  await b.handlers.until(() => b.handlers.messages.length === 1);
});

test("a peer that still listens at one of its URLs is not reported as refusing connections", async () => {
  const again = countdown(6);
  const url = await fakePeer((socket) => {
    again.hit();
    socket.destroy();
  });
  const a = await startNode(A, { timeouts: { redialMs: 1 } });
  a.transport.addPeer(B, ["http://127.0.0.1:1", url]);
  await again.promise;
  assert.deepEqual(a.handlers.refusedIds, []);
});

test("unreachable URLs are skipped", async () => {
  const b = await startNode(B);
  const a = await startNode(A);
  b.transport.addPeer(A, [a.url]);
  a.transport.addPeer(B, ["http://127.0.0.1:1", b.url]);
  // A message that arrives shows that the streams are established.
  const send = (): void => {
    if (b.handlers.messages.length > 0) return;
    a.transport.send([message(a, B)]);
    setImmediate(send);
  };
  send();
  await b.handlers.until(() => b.handlers.messages.length > 0);
  b.transport.send([message(b, A)]);
  await a.handlers.until(() => a.handlers.messages.length > 0);
});

test("a peer that accepts a connection but sends nothing is redialed", async () => {
  const again = countdown(6);
  const url = await fakePeer((socket) => onHead(socket, again.hit));
  const a = await startNode(A, { timeouts: { readMs: 30, redialMs: 1 } });
  a.transport.addPeer(B, [url]);
  await again.promise;
  assert.equal(a.transport.activeSinceMs(B), undefined);
});

test("a peer whose error response never ends is redialed", async () => {
  const again = countdown(6);
  const url = await fakePeer((socket) =>
    onHead(socket, (head) => {
      if (!head.includes("/raft/stream/")) return;
      again.hit();
      socket.write("HTTP/1.1 503 Busy\r\nX-Server-Version: 3.7.0\r\n\r\n");
      const timer = setInterval(() => socket.write("x"), 1);
      socket.on("close", () => clearInterval(timer));
    }),
  );
  const a = await startNode(A, { timeouts: { readMs: 100, redialMs: 1 } });
  a.transport.addPeer(B, [url]);
  await again.promise;
  assert.equal(a.transport.activeSinceMs(B), undefined);
});

test("a stream that becomes silent is closed", async (t) => {
  const log = new RecordingLog();
  const url = await fakePeer((socket) =>
    onHead(socket, () => {
      const head =
        "HTTP/1.1 200 OK\r\nX-Server-Version: 3.7.5\r\nTransfer-Encoding: chunked\r\n\r\n";
      socket.write(head);
    }),
  );
  // A short read timeout could expire before the stream is established, so shorten it afterward.
  const readMs = 1_000_000;
  const setTimeout = t.mock.method(Socket.prototype, "setTimeout");
  const a = await startNode(A, { log, timeouts: { readMs } });
  a.transport.addPeer(B, [url]);
  await until(() => log.lines.filter(({ message }) => /^established TCP/.test(message)).length > 1);
  assert.ok(log.has("peer became active"));
  for (const socket of setTimeout.mock.calls.map((call) => call.this as Socket)) {
    if (socket.timeout === readMs) socket.setTimeout(1);
  }
  await log.until("lost TCP streaming connection with remote peer");
  const lost = log.lines.find((line) => line.message.startsWith("lost TCP"));
  assert.equal(lost?.fields["error"], "i/o timeout");
});

for (const [name, body] of [
  ["malformed chunks", "zz\r\n"],
  ["malformed frames", "9\r\n\xff\xff\xff\xff\xff\xff\xff\xff\xff\r\n"],
] as const) {
  test(`a stream with ${name} is closed, and the member keeps running`, async () => {
    const log = new RecordingLog();
    const url = await fakePeer((socket) =>
      onHead(socket, () => {
        const head =
          "HTTP/1.1 200 OK\r\nX-Server-Version: 3.7.5\r\nTransfer-Encoding: chunked\r\n\r\n";
        socket.write(head + body, "latin1");
      }),
    );
    const a = await startNode(A, { log });
    a.transport.addPeer(B, [url]);
    await log.until("lost TCP streaming connection with remote peer");
    assert.deepEqual(a.handlers.messages, []);
  });
}

test("no streams are opened to a peer too old for them", async () => {
  const log = new RecordingLog();
  const requests = countdown(3);
  const url = await fakePeer((socket) =>
    onHead(socket, () => {
      requests.hit();
      socket.write("HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
    }),
  );
  const a = await startNode(A, { log, timeouts: { redialMs: 1 } });
  a.transport.addPeer(B, [url]);
  await requests.promise;
  assert.equal(log.has("established TCP streaming connection"), false);
});

test("a peer that does not read is disconnected, and the lost messages are reported", async () => {
  const log = new RecordingLog();
  const a = await startNode(A, { log, timeouts: { readMs: 60, writeMs: 60 } });
  a.transport.addPeer(B, ["http://127.0.0.1:1"]);
  const socket = connect(portOf(a), "127.0.0.1");
  socket.on("error", () => {});
  socket.pause();
  socket.write(
    "GET /raft/stream/msgapp/b HTTP/1.1\r\nHost: x\r\nX-Server-From: b\r\n" +
      "X-Server-Version: 3.7.5\r\nX-Min-Cluster-Version: 3.0.0\r\n" +
      "X-Etcd-Cluster-ID: abcdef0123456789\r\nX-Raft-To: a\r\n\r\n",
  );
  await log.until("established TCP streaming connection");
  a.handlers.unreachableIds.length = 0;
  const data = new Uint8Array(1 << 20);
  for (let index = 1; index <= 100; index++) {
    const entries = [{ type: 0, term: 1, index, data } as const];
    const numbers = { type: MessageType.MsgApp, logTerm: 1, index: index - 1 };
    a.transport.send([message(a, B, { ...numbers, entries })]);
  }
  // With 64 MiB queued, the transport drops further messages immediately.
  assert.ok(a.handlers.unreachableIds.length > 0);
  assert.ok(log.has("dropped internal Raft message since sending buffer is full"));
  // After the write timeout, it closes the stream.
  await log.until("lost TCP streaming connection with remote peer");
  socket.destroy();
});

test("a new stream replaces the previous one", async () => {
  const log = new RecordingLog();
  const a = await startNode(A, { log });
  const b = await startNode(B);
  introduce(a, b);
  await log.until("established TCP streaming connection");
  const again = await startNode(B);
  again.transport.addPeer(A, [a.url]);
  await log.until("closed TCP streaming connection with remote peer");
});

test("a removed peer's connections are closed, and it can be added again", async () => {
  const a = await startNode(A);
  const b = await startNode(B);
  introduce(a, b);
  a.transport.send([message(a, B, { commit: 1 })]);
  await b.handlers.until(() => b.handlers.messages.length > 0);
  a.transport.removePeer(B);
  assert.equal(a.transport.activeSinceMs(B), undefined);
  a.transport.send([message(a, B, { commit: 2 })]);
  a.transport.addPeer(B, [b.url]);
  const seen = (): boolean => b.handlers.messages.some(({ commit }) => commit === 3);
  const send = (): void => {
    if (seen()) return;
    a.transport.send([message(a, B, { commit: 3 })]);
    setImmediate(send);
  };
  send();
  await b.handlers.until(seen);
  assert.ok(!b.handlers.messages.some(({ commit }) => commit === 2));
});

test("a peer with working streams becomes active again after a POST fails late", async () => {
  const timeouts = { dialMs: 1000, readMs: 1000 };
  const [a, b] = [await startNode(A, { timeouts }), await startNode(B, { timeouts })];
  const proxyUrl = await fakePeer((socket) =>
    socket.once("data", (head: Buffer) => {
      // The POST gets no response, so it times out after the streams have been established.
      if (head.toString("latin1").startsWith("POST")) return;
      const upstream = connect(portOf(b), "127.0.0.1").on("error", () => socket.destroy());
      upstream.write(head);
      socket.pipe(upstream).pipe(socket);
    }),
  );
  introduce(a, { ...b, url: proxyUrl });
  a.transport.send([message(a, B)]);
  await a.handlers.until(() => a.handlers.unreachableIds.length > 0);
  await until(() => a.transport.activeSinceMs(B) !== undefined, atIntervals);
});
