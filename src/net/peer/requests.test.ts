// Tests that the peer port's response statuses match etcd's.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import { type Node, peerHeaders, rawRequest, startNode } from "../../../test/support/net/peers.ts";
import { type Message, MessageType, newMessage } from "../../wire/generated/messages/raft.ts";
import { encodeRaftMessage } from "./raft-message.ts";

const SELF = 0xf1n;
const OTHER = 0xf2n;
const REMOVED = 0xf3n;

let node: Node;
before(async () => {
  node = await startNode(SELF, {
    configureHandlers: ({ removedIds }) => removedIds.add(REMOVED),
  });
});
after(() => node.transport.close());

function message(fields: Partial<Message>): Uint8Array {
  return encodeRaftMessage({
    ...newMessage(),
    type: MessageType.MsgHeartbeat,
    from: OTHER,
    to: SELF,
    ...fields,
  });
}

function post(body: Uint8Array, changes: Record<string, string> = {}) {
  return rawRequest(node, "/raft", { method: "POST", headers: peerHeaders(OTHER, changes), body });
}

const stream = (path: string, changes: Record<string, string> = {}) =>
  rawRequest(node, path, { headers: peerHeaders(OTHER, { "X-Raft-To": "f1", ...changes }) });

test("a message by POST is accepted with 204 and the cluster's id", async () => {
  const before = node.handlers.messages.length;
  const response = await post(message({ commit: 5 }));
  assert.deepEqual([response.status, response.body], [204, ""]);
  assert.equal(response.headers["x-etcd-cluster-id"], "abcdef0123456789");
  assert.equal(node.handlers.messages.length, before + 1);
  assert.equal(node.handlers.messages.at(-1)!.commit, 5);
});

test("a message from a removed member gets 403, one for another member 412", async () => {
  const removed = await post(message({ from: REMOVED }));
  assert.equal(removed.status, 403);
  assert.equal(removed.body, '{"message":"cannot process message from removed member"}');
  assert.equal(removed.headers["content-type"], "application/json");
  const mismatch = await post(message({ to: 0x99n }));
  assert.deepEqual([mismatch.status, mismatch.body], [412, "to field mismatch\n"]);
});

test("the peer port rejects browser requests", async () => {
  const headers = { Origin: "http://evil.example" };
  for (const path of ["/members", "/members/promote/f1", "/raft", "/version"]) {
    assert.equal((await rawRequest(node, path, { method: "POST", headers })).status, 403);
  }
});

test("a body that is not a message gets 400", async () => {
  const response = await post(Uint8Array.of(0xff));
  assert.deepEqual([response.status, response.body], [400, "error unmarshalling raft message\n"]);
});

test("a wrong HTTP method gets 405 with an Allow header", async () => {
  const get = await rawRequest(node, "/raft", { headers: peerHeaders(OTHER) });
  assert.deepEqual(
    [get.status, get.headers.allow, get.body],
    [405, "POST", "Method Not Allowed\n"],
  );
  const put = await rawRequest(node, "/raft/stream/message/f2", { method: "POST" });
  assert.deepEqual([put.status, put.headers.allow], [405, "GET"]);
  const snapshot = await rawRequest(node, "/raft/snapshot");
  assert.deepEqual([snapshot.status, snapshot.headers.allow], [405, "POST"]);
  // The server checks the method of all other requests.
  await rawRequest(node, "/leases", { method: "PUT" });
  assert.equal(node.handlers.requests.at(-1)!.method, "PUT");
});

test("a request from another cluster gets 412 on all paths", async () => {
  const wrong = { "X-Etcd-Cluster-ID": "1" };
  const snapshot = { method: "POST", headers: peerHeaders(OTHER, wrong), body: "" };
  for (const response of [
    await post(message({}), wrong),
    await stream("/raft/stream/msgapp/f2", wrong),
    await rawRequest(node, "/raft/snapshot", snapshot),
  ]) {
    assert.deepEqual([response.status, response.body], [412, "cluster ID mismatch\n"]);
    assert.equal(response.headers["x-etcd-cluster-id"], "abcdef0123456789");
  }
});

const versions: readonly [string, Record<string, string>, boolean][] = [
  ["the same version", {}, true],
  ["an older minor version", { "X-Server-Version": "3.6.17" }, true],
  ["a newer minor version", { "X-Server-Version": "3.8.0-alpha.0" }, true],
  ["the oldest supported version", { "X-Server-Version": "3.0.0" }, true],
  ["an older major version", { "X-Server-Version": "2.3.8" }, false],
  ["an empty version", { "X-Server-Version": "" }, false],
  ["an invalid version", { "X-Server-Version": "three" }, false],
  ["a newer minimum version", { "X-Min-Cluster-Version": "3.8.0" }, false],
];

for (const [name, changes, isAccepted] of versions) {
  test(`a message from a peer with ${name} ${isAccepted ? "is accepted" : "gets 412"}`, async () => {
    const response = await post(message({}), changes);
    if (isAccepted) assert.equal(response.status, 204);
    else assert.deepEqual([response.status, response.body], [412, "incompatible version\n"]);
  });
}

test("a stream for a removed member gets 410", async () => {
  const response = await stream("/raft/stream/message/f3");
  assert.deepEqual([response.status, response.body], [410, "removed member\n"]);
  assert.equal(response.headers["x-server-version"], "3.7.5");
});

test("a stream for an unknown member gets 404", async () => {
  const response = await stream("/raft/stream/message/77");
  assert.deepEqual([response.status, response.body], [404, "error sender not found\n"]);
});

test("a stream of an unknown kind or without an id gets 404", async () => {
  const kind = await stream("/raft/stream/other/f2");
  assert.deepEqual([kind.status, kind.body], [404, "invalid path\n"]);
  const id = await stream("/raft/stream/message/xyz");
  assert.deepEqual([id.status, id.body], [404, "invalid from\n"]);
});

test("a stream request addressed to another member gets 412", async () => {
  node.transport.addPeer(0xf4n, ["http://127.0.0.1:1"]);
  const response = await stream("/raft/stream/message/f4", { "X-Raft-To": "99" });
  assert.deepEqual([response.status, response.body], [412, "to field mismatch\n"]);
  node.transport.removePeer(0xf4n);
});

test("a probe returns the health and the time", async () => {
  const response = await rawRequest(node, "/raft/probing");
  const { OK: isOk, Now: now } = JSON.parse(response.body) as { OK: boolean; Now: string };
  assert.equal(isOk, true);
  assert.ok(Math.abs(Date.parse(now) - Date.now()) < 60_000);
});

test("other paths are passed to the server with body and headers", async () => {
  node.handlers.response = {
    status: 200,
    headers: { "x-etcd-cluster-id": "1" },
    body: Buffer.from("yes"),
  };
  const path = "/members/promote/1?x=1";
  const response = await rawRequest(node, path, {
    method: "POST",
    body: "abc",
    headers: { Authorization: "t" },
  });
  assert.deepEqual([response.status, response.body], [200, "yes"]);
  const received = node.handlers.requests.at(-1)!;
  assert.deepEqual([received.method, received.path], ["POST", "/members/promote/1?x=1"]);
  assert.equal(Buffer.from(received.body!).toString(), "abc");
  assert.equal(received.headers?.["authorization"], "t");
});

test("unknown paths under /raft get 404", async () => {
  const response = await rawRequest(node, "/raft/else");
  assert.deepEqual([response.status, response.body], [404, "404 page not found\n"]);
});
