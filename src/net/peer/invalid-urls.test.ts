// Peer URLs come from the replicated membership. etcd accepts some invalid URLs, and other versions
// accept more. The transport must keep running with any of them.

import assert from "node:assert/strict";
import { afterEach, test } from "node:test";
import {
  closeNodes,
  type NodeOptions,
  RecordingLog,
  startNode,
} from "../../../test/support/net/peers.ts";
import { MessageType, newMessage } from "../../wire/generated/messages/raft.ts";
import { peerAddress } from "./dial.ts";

const A = 0xan;
const B = 0xbn;
const SHORT_TIMEOUTS = { redialMs: 5, probeMs: 5 };

const UNUSABLE: readonly (readonly string[])[] = [
  ["http://10.0.0.4:238000"],
  ["http://127.0.0.1:99999"],
  ["http://127.0.0.1:"],
  ["https://127.0.0.1:1"],
  ["http://:"],
  [],
  [""],
  ["bad", "ftp://a:1", "http://a:1/path", "http://%ff:1", `http://${"x".repeat(300)}:1`],
  ["unix:", "unix:///does/not/exist"],
];

afterEach(closeNodes);

test("a peer with unusable URLs is not reached, and other peers are not affected", async () => {
  const log = new RecordingLog();
  const a = await startNode(A, { log, timeouts: SHORT_TIMEOUTS });
  const b = await startNode(B, { timeouts: SHORT_TIMEOUTS });
  b.transport.addPeer(A, [a.url]);
  const unusablePeers = UNUSABLE.map((urls, at) => ({ id: BigInt(100 + at), urls }));
  for (const { id, urls } of unusablePeers) a.transport.addPeer(id, urls);
  a.transport.addPeer(B, []);
  const message = { ...newMessage(), type: MessageType.MsgVote, from: A, to: 100n, term: 1 };
  a.transport.send(unusablePeers.map(({ id }) => ({ ...message, to: id })));
  await a.handlers.until(() =>
    unusablePeers.every(({ id }) => a.handlers.unreachableIds.includes(id)),
  );
  for (const urls of UNUSABLE) a.transport.updatePeer(B, urls);
  const database = { sizeBytes: 1, prefetch() {}, read: () => 1, close() {} };
  a.transport.sendSnapshot({ ...message, type: MessageType.MsgSnap }, database, a.handlers.onSent);
  await a.handlers.until(() => a.handlers.sent.length > 0);
  assert.deepEqual(a.handlers.sent, [false]);
  assert.ok(log.has("peer cannot be reached at its URL"));

  // With a correct URL the peer is reached.
  a.transport.updatePeer(B, [b.url]);
  await log.until("established TCP streaming connection with remote peer");
  a.transport.send([{ ...message, to: B }]);
  await b.handlers.until(() => b.handlers.messages.length > 0);
  // A member without URLs has not refused a connection, so its process may still be alive.
  const withoutUrl = unusablePeers.find(({ urls }) => urls.length === 0)!;
  assert.ok(!a.handlers.refusedIds.includes(withoutUrl.id));
});

test("a URL resolves to the address that Go's dialer would use", () => {
  const parts = (url: string): unknown[] => {
    const { host, port, text, isSecure, invalidReason } = peerAddress(url);
    return [host, port, text, isSecure, invalidReason];
  };
  assert.deepEqual(parts("http://[::1]:2380"), ["::1", 2380, "[::1]:2380", false, null]);
  assert.deepEqual(parts(" HTTPS://u:p@a:1?b "), ["a", 1, "a:1", true, null]);
  assert.deepEqual(parts("http://a:"), ["a", 80, "a:80", false, null]);
  assert.deepEqual(parts("https://a:"), ["a", 443, "a:443", true, null]);
  const invalidReason = "dial tcp: address 238000: invalid port";
  assert.deepEqual(parts("http://10.0.0.4:238000"), [
    "10.0.0.4",
    238000,
    "10.0.0.4:238000",
    false,
    invalidReason,
  ]);
  assert.equal(peerAddress("unix://run/a.sock").socketPath, "run/a.sock");
  assert.notEqual(peerAddress("http://a:1/b").invalidReason, null);
});

test("a member whose own URLs are unusual still reaches the others", async () => {
  const urls = ["unix:\u65e5\u672c", "http://a:1\r\nX: y", "\u010a"];
  const log = new RecordingLog();
  const configureHandlers: NodeOptions["configureHandlers"] = (handlers) => {
    handlers.urls = urls;
  };
  const a = await startNode(A, { log, timeouts: SHORT_TIMEOUTS, configureHandlers });
  const b = await startNode(B, { timeouts: SHORT_TIMEOUTS });
  a.transport.addPeer(B, [b.url]);
  const message = { ...newMessage(), type: MessageType.MsgVote, from: A, to: B, term: 1 };
  // The message goes by POST, because B does not dial A. Then A opens a stream from B.
  a.transport.send([message]);
  await b.handlers.until(() => b.handlers.messages.length > 0);
  b.transport.addPeer(A, [a.url]);
  await log.until("established TCP streaming connection with remote peer");
});

test("above the limit on remotes (peers outside the membership), the oldest is evicted", async () => {
  const a = await startNode(A);
  const b = await startNode(B);
  const message = { ...newMessage(), type: MessageType.MsgVote, from: A, to: B };
  const isSent = (term: number): boolean => b.handlers.messages.some((one) => one.term === term);
  a.transport.addRemote(B, [b.url]);
  a.transport.send([{ ...message, term: 1 }]);
  await b.handlers.until(() => isSent(1));
  for (let id = 1n; id <= 64n; id++) a.transport.addRemote(1000n + id, ["http://127.0.0.1:1"]);
  a.transport.send([{ ...message, term: 2 }]);
  a.transport.addRemote(B, [b.url]);
  a.transport.send([{ ...message, term: 3 }]);
  await b.handlers.until(() => isSent(3));
  assert.ok(!isSent(2));
});
