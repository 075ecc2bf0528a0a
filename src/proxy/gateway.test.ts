import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { type AddressInfo, connect, createServer, Socket } from "node:net";
import { test } from "node:test";
import { RecordingLog } from "../../test/support/net/peers.ts";
import { systemResolver } from "../net/resolver.ts";
import { Gateway } from "./gateway.ts";

test("an unresponsive member is deactivated, even if its client has given up", async (t) => {
  // A lookup that never completes stands in for a host that drops packets.
  const dialed = new Promise<void>((resolve) => {
    t.mock.method(systemResolver(), "lookupHostOrStale", () => new Promise(() => resolve()));
  });
  const keepAlive = t.mock.method(Socket.prototype, "setKeepAlive");
  const member = createServer((socket) => socket.end("hello")).listen(0, "127.0.0.1");
  await once(member, "listening");
  const log = new RecordingLog();
  const { port: memberPort } = member.address() as AddressInfo;
  const endpoints = [{ url: "lost.test:1" }, { url: `127.0.0.1:${memberPort}` }];
  const gateway = new Gateway({ endpoints, retryDelayMs: 60_000, log });
  t.after(() => {
    gateway.close();
    member.close();
  });
  const port = await gateway.listen("127.0.0.1:0");
  const impatient = connect(port, "127.0.0.1");
  await Promise.all([dialed, once(impatient, "connect")]);
  impatient.resetAndDestroy();
  await log.until("deactivated endpoint");
  for (let n = 0; n < 2; n++) {
    assert.equal(String(await once(connect(port, "127.0.0.1"), "data")), "hello");
  }
  assert.ok(keepAlive.mock.calls.some((call) => call.arguments[0] === true));
});

test("slow clients that have half-closed each get their whole response", async (t) => {
  const responses = [randomBytes(12 << 20), randomBytes(12 << 20)];
  const member = createServer({ allowHalfOpen: true }, (socket) => {
    socket.once("data", ([index]) => socket.end(responses[index!]!));
  }).listen(0, "127.0.0.1");
  await once(member, "listening");
  const endpoints = [{ url: `127.0.0.1:${(member.address() as AddressInfo).port}` }];
  const gateway = new Gateway({ endpoints, retryDelayMs: 60_000, log: new RecordingLog() });
  t.after(() => {
    gateway.close();
    member.close();
  });
  const port = await gateway.listen("127.0.0.1:0");
  const download = async (expected: Buffer, index: number): Promise<void> => {
    const chunks: Buffer[] = [];
    for await (const chunk of connect(port, "127.0.0.1").end(Uint8Array.of(index))) {
      chunks.push(chunk);
      await new Promise((resolve) => setTimeout(resolve, 1));
    }
    assert.ok(Buffer.concat(chunks).equals(expected));
  };
  await Promise.all(responses.map(download));
});
