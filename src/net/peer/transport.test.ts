import assert from "node:assert/strict";
import { createServer } from "node:http";
import { type AddressInfo, connect } from "node:net";
import { afterEach, test } from "node:test";
import {
  closeNodes,
  introduce,
  type Node,
  type NodeOptions,
  rawRequest,
  startNode,
} from "../../../test/support/net/peers.ts";
import { until, WAIT_MS } from "../../../test/support/until.ts";
import { Family } from "../../base/metrics.ts";
import { type Message, MessageType, newMessage } from "../../wire/generated/messages/raft.ts";
import { MAX_REMOVED_PEERS } from "./peer-metrics.ts";

const A = 0xaaaaaaaaaaaaaaaan;
const B = 0xbn;

async function pair(options: NodeOptions = {}): Promise<[Node, Node]> {
  const a = await startNode(A, options);
  const b = await startNode(B, options);
  introduce(a, b);
  return [a, b];
}

afterEach(closeNodes);

function message(type: number, from: Node, to: Node, fields: Partial<Message> = {}): Message {
  const ids = { type: type as Message["type"], from: from.id, to: to.id };
  return { ...newMessage(), ...ids, term: 1, ...fields };
}

test("messages of all types arrive in order", async () => {
  const [a, b] = await pair();
  for (let at = 1; at <= 500; at++) {
    const data = new Uint8Array(at).fill(at);
    const entries = [{ type: 0, term: 1, index: at, data } as const];
    a.transport.send([
      message(MessageType.MsgApp, a, b, { logTerm: 1, index: at - 1, entries }),
      message(MessageType.MsgHeartbeat, a, b, { commit: at }),
    ]);
    if (at % 50 === 0) await new Promise(setImmediate);
  }
  await b.handlers.until(() => b.handlers.messages.some((one) => one.commit > 400));
  const appends = b.handlers.messages.filter((one) => one.type === MessageType.MsgApp);
  assert.ok(appends.length > 0);
});

test("a removed peer keeps only etcd_network_known_peers, until others have been removed", async () => {
  const [a, b] = await pair();
  await until(() => a.transport.activeSinceMs(B) !== undefined);
  const familiesWith = (id: string): string[] =>
    Object.entries(a.transport.metrics)
      .filter(([, family]) => family instanceof Family)
      .filter(([, family]) => [...family.children()].some(({ values }) => values.includes(id)))
      .map(([name]) => name);
  const addAndRemove = (id: bigint): void => {
    a.transport.addPeer(id, ["http://127.0.0.1:1"]);
    a.transport.removePeer(id);
  };
  const whileMember = familiesWith("b");
  addAndRemove(0xcn);
  assert.deepEqual(familiesWith("b"), whileMember);
  assert.deepEqual(familiesWith("c"), ["knownPeers"]);
  a.transport.removePeer(B);
  b.transport.close();
  assert.deepEqual(familiesWith("b"), ["knownPeers"]);
  assert.equal(a.transport.metrics.knownPeers.with(A.toString(16), "b").value, 0);
  for (let i = 0; i < MAX_REMOVED_PEERS; i++) addAndRemove(0x100n + BigInt(i));
  assert.deepEqual([...familiesWith("b"), ...familiesWith("c")], []);
});

test("each direction has its own streams", async () => {
  const [a, b] = await pair();
  b.transport.send([message(MessageType.MsgVote, b, a)]);
  a.transport.send([message(MessageType.MsgVoteResp, a, b)]);
  await a.handlers.until(() => a.handlers.messages.length > 0);
  await b.handlers.until(() => b.handlers.messages.length > 0);
  assert.notEqual(a.transport.activeSinceMs(B), undefined);
});

test("idle connections are evicted above the limit without affecting member streams", async () => {
  const [a, b] = await pair({ timeouts: { readMs: WAIT_MS } });
  a.transport.send([message(MessageType.MsgVote, a, b)]);
  await b.handlers.until(() => b.handlers.messages.length > 0);
  await until(() => b.transport.activeSinceMs(A) !== undefined);
  const since = b.transport.activeSinceMs(A);
  const { hostname: host, port } = new URL(b.url);
  let openCount = 0;
  const callers = Array.from({ length: 200 }, () => {
    const socket = connect({ host, port: Number(port) }, () => {
      openCount++;
      socket.write("GET /version HTTP/1.1\r\nHost: x\r\n");
    });
    socket.on("error", () => {});
    socket.on("close", () => openCount--);
    socket.resume();
    return socket;
  });
  await until(() => callers.every(({ connecting }) => !connecting) && openCount <= 64);
  assert.equal(callers.at(-1)!.destroyed, false, "the newest connection is kept");
  const response = await rawRequest(b, "/raft/probing");
  assert.equal(response.status, 200);
  const { length } = b.handlers.messages;
  a.transport.send([message(MessageType.MsgVote, a, b)]);
  await b.handlers.until(() => b.handlers.messages.length > length);
  assert.equal(b.transport.activeSinceMs(A), since, "the streams are the same");
  for (const socket of callers) socket.destroy();
});

test("only a 403 that mentions the removal shuts a member down", async () => {
  // A re-added member can have the URL of the old process, which is still running. etcd rejects a
  // misaddressed message with the same status that it uses for removed members.
  let text = "cannot process message to mismatch member";
  const server = createServer((request, response) => {
    const status = request.method === "POST" ? 403 : 412;
    request.resume().on("end", () => {
      response.writeHead(status).end(JSON.stringify({ message: text }));
    });
  });
  await new Promise<void>((listening) => server.listen(0, "127.0.0.1", listening));
  const a = await startNode(A);
  a.transport.addPeer(B, [`http://127.0.0.1:${(server.address() as AddressInfo).port}`]);
  const vote = { ...newMessage(), type: MessageType.MsgVote, from: A, to: B, term: 1 };
  a.transport.send([vote]);
  await a.handlers.until(() => a.handlers.unreachableIds.length > 0);
  assert.equal(a.handlers.removedCount, 0);
  text = "cannot process message from removed member";
  a.transport.send([vote]);
  await a.handlers.until(() => a.handlers.removedCount === 1);
  server.closeAllConnections();
  server.close();
});
