// Tests snapshot transfers between members, including their failure modes.

import assert from "node:assert/strict";
import { once } from "node:events";
import { type AddressInfo, createServer, type Socket } from "node:net";
import { afterEach, test } from "node:test";
import {
  closeNodes,
  introduce,
  type Node,
  peerHeaders,
  RecordingLog,
  rawRequest,
  sendBytes,
  startNode,
} from "../../../test/support/net/peers.ts";
import { atIntervals, until } from "../../../test/support/until.ts";
import type { SnapshotSource } from "../../io/io.ts";
import {
  type Message,
  MessageType,
  newMessage,
  newSnapshot,
} from "../../wire/generated/messages/raft.ts";
import { encodeRaftMessage } from "./raft-message.ts";
import { writeLength } from "./stream-codecs.ts";

const A = 0xan;
const B = 0xbn;

afterEach(closeNodes);

function snapshot(from: bigint, to: bigint): Message {
  const metadata = {
    index: 77,
    term: 3,
    confState: {
      voters: [A, B],
      learners: [],
      votersOutgoing: [],
      learnersNext: [],
      autoLeave: false,
    },
  };
  const data = Buffer.from('{"version":2}');
  return {
    ...newMessage(),
    type: MessageType.MsgSnap,
    from,
    to,
    term: 3,
    snapshot: { ...newSnapshot(), data, metadata },
  };
}

class Database implements SnapshotSource {
  readonly sizeBytes: number;
  readonly failAt: number;
  closedCount = 0;
  readonly largestRead: { bytes: number } = { bytes: 0 };

  constructor(sizeBytes: number, failAt: number = Number.POSITIVE_INFINITY) {
    this.sizeBytes = sizeBytes;
    this.failAt = failAt;
  }

  read(position: number, target: Uint8Array): number {
    if (position >= this.failAt) throw new Error("input/output error");
    const count = Math.min(target.length, this.sizeBytes - position);
    for (let at = 0; at < count; at++) target[at] = (position + at) % 251;
    this.largestRead.bytes = Math.max(this.largestRead.bytes, count);
    return count;
  }

  prefetch(_position: number, _lengthBytes: number, done: () => void): void {
    setImmediate(done);
  }

  close(): void {
    this.closedCount++;
  }

  get sum(): number {
    let sum = 0;
    for (let at = 0; at < this.sizeBytes; at++) sum = (sum * 31 + (at % 251)) >>> 0;
    return sum;
  }
}

/** The body of the request, as etcd sends it. */
function body(message: Message, database: Uint8Array): Uint8Array {
  const envelope = encodeRaftMessage(message);
  const bytes = new Uint8Array(8 + envelope.length + database.length);
  writeLength(bytes, 0, envelope.length);
  bytes.set(envelope, 8);
  bytes.set(database, 8 + envelope.length);
  return bytes;
}

const post = (to: Node, bytes: Uint8Array) =>
  rawRequest(to, "/raft/snapshot", { method: "POST", headers: peerHeaders(A), body: bytes });

test("a database is streamed in chunks and arrives intact", async () => {
  const [a, b] = [await startNode(A), await startNode(B)];
  introduce(a, b);
  const database = new Database(5_000_003);
  a.transport.sendSnapshot(snapshot(A, B), database, a.handlers.onSent);
  await a.handlers.until(() => a.handlers.sent.length > 0);
  assert.deepEqual(a.handlers.sent, [true]);
  const { sink } = b.handlers;
  assert.deepEqual([sink.bytes, sink.checksum, sink.hasEnded], [5_000_003, database.sum, true]);
  assert.equal(sink.message?.snapshot?.metadata?.index, 77);
  assert.deepEqual(sink.message?.snapshot?.metadata?.confState?.voters, [A, B]);
  assert.equal(Buffer.from(sink.message!.snapshot!.data).toString(), '{"version":2}');
  assert.equal(database.closedCount, 1);
  assert.ok(database.largestRead.bytes <= 1 << 20);
  assert.deepEqual(b.handlers.messages, []);
});

test("a peer becomes active again if a failed snapshot is not retried", async () => {
  const log = new RecordingLog();
  const timeouts = { readMs: 1000 };
  const [a, b] = [await startNode(A, { timeouts, log }), await startNode(B, { timeouts })];
  introduce(a, b);
  const streams = () => log.lines.filter(({ message }) => message.startsWith("established TCP"));
  await until(() => streams().length >= 4);
  b.handlers.sink.endError = new Error("no space left on device");
  a.transport.sendSnapshot(snapshot(A, B), new Database(10), a.handlers.onSent);
  await a.handlers.until(() => a.handlers.sent.length > 0);
  assert.equal(a.transport.activeSinceMs(B), undefined);
  await until(() => a.transport.activeSinceMs(B) !== undefined, atIntervals);
});

const LARGER_THAN_SOCKET_BUFFERS_BYTES = 16 << 20;

function trickle(socket: Socket, text: string): void {
  const timer = setInterval(() => socket.write(text), 5);
  socket.on("close", () => clearInterval(timer));
}

const BAD_RECEIVERS: readonly [name: string, sizeBytes: number, (socket: Socket) => void][] = [
  ["never responds", 10, () => {}],
  ["closes the connection", 10, (socket) => socket.end()],
  ["speaks another protocol", 10, (socket) => socket.write("SSH-2.0\r\n")],
  ["never ends its body", 10, (socket) => trickle(socket, "HTTP/1.1 200 OK\r\n\r\n")],
  [
    "reads nothing, and never ends its informational responses",
    LARGER_THAN_SOCKET_BUFFERS_BYTES,
    (socket) => trickle(socket.pause(), "HTTP/1.1 100 Continue\r\n\r\n"),
  ],
  [
    "reports success without reading",
    LARGER_THAN_SOCKET_BUFFERS_BYTES,
    (socket) => socket.pause().write("HTTP/1.1 204 No Content\r\n\r\n"),
  ],
];

for (const [name, sizeBytes, respond] of BAD_RECEIVERS) {
  test(`a snapshot fails if the receiver ${name}`, async (t) => {
    const server = createServer((socket) => {
      t.after(() => socket.destroy());
      socket.on("error", () => {});
      socket.once("data", (bytes) => {
        if (bytes.includes("POST /raft/snapshot")) respond(socket);
      });
    });
    t.after(() => server.close());
    await once(server.listen(0, "127.0.0.1"), "listening");
    const a = await startNode(A, { timeouts: { snapshotMs: 200 } });
    a.transport.addPeer(B, [`http://127.0.0.1:${(server.address() as AddressInfo).port}`]);
    const database = new Database(sizeBytes);
    a.transport.sendSnapshot(snapshot(A, B), database, a.handlers.onSent);
    await a.handlers.until(() => a.handlers.sent.length > 0);
    assert.deepEqual([a.handlers.sent, database.closedCount], [[false], 1]);
  });
}

test("an empty database arrives", async () => {
  const [a, b] = [await startNode(A), await startNode(B)];
  introduce(a, b);
  a.transport.sendSnapshot(snapshot(A, B), new Database(0), a.handlers.onSent);
  await a.handlers.until(() => a.handlers.sent.length > 0);
  assert.deepEqual(a.handlers.sent, [true]);
  assert.deepEqual([b.handlers.sink.bytes, b.handlers.sink.hasEnded], [0, true]);
});

test("the receiver discards a partial snapshot if the sender's read fails", async () => {
  const [a, b] = [await startNode(A), await startNode(B)];
  introduce(a, b);
  const database = new Database(2_000_000, 1_000_000);
  a.transport.sendSnapshot(snapshot(A, B), database, a.handlers.onSent);
  await a.handlers.until(() => a.handlers.sent.length > 0);
  assert.deepEqual(a.handlers.sent, [false]);
  assert.ok(a.handlers.unreachableIds.includes(B));
  assert.equal(database.closedCount, 1);
  await b.handlers.until(() => b.handlers.sink.aborted !== undefined);
  assert.equal(b.handlers.sink.hasEnded, false);
});

for (const [name, change] of [
  ["during the transfer", (node: Node) => (node.handlers.sink.writeError = new Error("full"))],
  ["at the end of the transfer", (node: Node) => (node.handlers.sink.endError = new Error("full"))],
] as const) {
  test(`a receiver whose disk fails ${name} responds with 500`, async () => {
    const [a, b] = [await startNode(A), await startNode(B)];
    introduce(a, b);
    change(b);
    a.transport.sendSnapshot(snapshot(A, B), new Database(3_000_000), a.handlers.onSent);
    await a.handlers.until(() => a.handlers.sent.length > 0);
    assert.deepEqual(a.handlers.sent, [false]);
    const response = await post(b, body(snapshot(A, B), new Uint8Array(10)));
    assert.equal(response.status, 500);
    assert.equal(response.body, "failed to save KV snapshot (full)\n");
  });
}

test("the receiver discards a partial snapshot if the sender disconnects", async () => {
  const b = await startNode(B);
  const bytes = body(snapshot(A, B), new Uint8Array(100_000));
  const head = Object.entries(peerHeaders(A)).map(([name, value]) => `${name}: ${value}\r\n`);
  const begin = `POST /raft/snapshot HTTP/1.1\r\nHost: x\r\n${head.join("")}`;
  const length = `Content-Length: ${bytes.length + 5}\r\n\r\n`;
  await sendBytes(b, Buffer.concat([Buffer.from(begin + length), bytes]), /* disconnect */ true);
  await b.handlers.until(() => b.handlers.sink.aborted !== undefined);
  assert.equal(b.handlers.sink.hasEnded, false);
});

test("the receiver discards a partial snapshot if the sender stalls", async () => {
  const b = await startNode(B, { timeouts: { readMs: 50 } });
  const bytes = body(snapshot(A, B), new Uint8Array(1000));
  const head = Object.entries(peerHeaders(A)).map(([name, value]) => `${name}: ${value}\r\n`);
  const begin = `POST /raft/snapshot HTTP/1.1\r\nHost: x\r\n${head.join("")}`;
  const chunk = `Transfer-Encoding: chunked\r\n\r\n${bytes.length.toString(16)}\r\n`;
  const disconnect = await sendBytes(
    b,
    Buffer.concat([Buffer.from(begin + chunk), bytes]),
    /* disconnect */ false,
  );
  await b.handlers.until(() => b.handlers.sink.aborted !== undefined);
  assert.equal(b.handlers.sink.hasEnded, false);
  disconnect();
});

test("a snapshot without a message, or with one of another type, gets 400", async () => {
  const b = await startNode(B);
  const other = { ...newMessage(), type: MessageType.MsgApp, from: A, to: B };
  const wrong = await post(b, body(other, new Uint8Array(0)));
  assert.deepEqual([wrong.status, wrong.body], [400, "wrong raft message type\n"]);
  const short = await post(b, Uint8Array.of(0, 0, 0));
  assert.equal(short.status, 400);
  assert.match(short.body, /^failed to decode raft message \(/);
  const huge = new Uint8Array(8);
  writeLength(huge, 0, 2 ** 40);
  const response = await post(b, huge);
  assert.equal(response.status, 400);
  assert.equal(response.body, "failed to decode raft message (rafthttp: error limit exceeded)\n");
});

test("a snapshot from a removed member or addressed to another member is rejected", async () => {
  const b = await startNode(B, { configureHandlers: ({ removedIds }) => removedIds.add(0xcn) });
  const database = new Uint8Array(300_000);
  const removed = await post(b, body(snapshot(0xcn, B), database));
  assert.equal(removed.status, 403);
  assert.equal(removed.body, '{"message":"cannot process message from removed member"}');
  const mismatch = await post(b, body(snapshot(A, 0x99n), database));
  assert.deepEqual([mismatch.status, mismatch.body], [412, "to field mismatch\n"]);
  assert.equal(b.handlers.sink.message, undefined);
});

test("a snapshot for an unknown member is reported as failed, and its source is closed", async () => {
  const a = await startNode(A);
  const database = new Database(10);
  a.transport.sendSnapshot(snapshot(A, B), database, a.handlers.onSent);
  assert.deepEqual(a.handlers.sent, [false]);
  assert.equal(database.closedCount, 1);
});

test("if the peer is removed, the transfer is aborted, reported and closed", async () => {
  const [a, b] = [await startNode(A), await startNode(B)];
  introduce(a, b);
  const database = new Database(50_000_000);
  a.transport.sendSnapshot(snapshot(A, B), database, a.handlers.onSent);
  await b.handlers.until(() => b.handlers.sink.message !== undefined);
  a.transport.removePeer(B);
  assert.deepEqual(a.handlers.sent, [false]);
  assert.equal(database.closedCount, 1);
});

test("sent and received snapshots are counted", async () => {
  const [a, b] = [await startNode(A), await startNode(B)];
  introduce(a, b);
  a.transport.sendSnapshot(snapshot(A, B), new Database(1000), a.handlers.onSent);
  await a.handlers.until(() => a.handlers.sent.length > 0);
  const sent = a.transport.metrics;
  assert.equal(sent.snapshotsSent.with("b").value, 1);
  assert.equal(sent.snapshotsSending.with("b").value, 0);
  assert.equal(sent.snapshotSendSeconds.with("b").count, 1);
  const received = b.transport.metrics;
  assert.equal(received.snapshotsReceived.with("a").value, 1);
  assert.equal(received.snapshotsReceiving.with("a").value, 0);
  assert.equal(received.snapshotReceiveSeconds.with("a").count, 1);
  await post(b, Uint8Array.of(1));
  assert.equal(received.snapshotReceiveFailures.with("0").value, 1);
});
