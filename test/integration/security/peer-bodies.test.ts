// Unauthenticated request bodies on the peer port must not exhaust a member's memory.

import assert from "node:assert/strict";
import { connect } from "node:net";
import { after, before, test } from "node:test";
import { MAX_PEER_REQUEST_BYTES, RequestBodies } from "../../../src/net/peer/http-bodies.ts";
import { type Node, portOf, rawRequest, startNode } from "../../support/net/peers.ts";

const MIB = 1024 * 1024;
/** Far above what any request needs, and quick to send. */
const MAX_SENT_BYTES = 64 * MIB;

let node: Node;
before(async () => {
  node = await startNode(0xf1n);
});
after(() => node.transport.close());

/** Sends an endless body to `path`. Returns the bytes sent before the member disconnected. */
function flood(path: string): Promise<number> {
  return new Promise((resolve) => {
    const socket = connect(portOf(node), "127.0.0.1");
    const chunk = `${MIB.toString(16)}\r\n${"x".repeat(MIB)}\r\n`;
    let sentBytes = 0;
    const send = (): void => {
      if (sentBytes >= MAX_SENT_BYTES || socket.destroyed) {
        socket.destroy();
        return;
      }
      sentBytes += MIB;
      socket.write(chunk, () => setImmediate(send));
    };
    socket.resume();
    socket.on("error", () => socket.destroy());
    socket.on("close", () => resolve(sentBytes));
    socket.write(`POST ${path} HTTP/1.1\r\nHost: m\r\nTransfer-Encoding: chunked\r\n\r\n`);
    send();
  });
}

test("an oversized body is rejected, and an endless one is disconnected", async () => {
  const body = "x".repeat(MAX_PEER_REQUEST_BYTES + 1);
  const response = await rawRequest(node, "/leases", { method: "POST", body });
  assert.deepEqual([response.status, response.headers.connection], [400, "close"]);
  for (const path of ["/leases", "/leases/internal", "/members/hashkv"]) {
    const sentBytes = await flood(path);
    assert.ok(sentBytes < MAX_SENT_BYTES, `${path} accepted ${sentBytes} bytes`);
  }
});

test("the check detects a mutant without a limit", async (t) => {
  const { read } = RequestBodies.prototype;
  t.mock.method(
    RequestBodies.prototype,
    "read",
    function (this: RequestBodies, ...args: Parameters<typeof read>) {
      const [exchange, , done] = args;
      read.call(this, exchange, Number.POSITIVE_INFINITY, done);
    },
  );
  assert.equal(await flood("/leases"), MAX_SENT_BYTES);
});
