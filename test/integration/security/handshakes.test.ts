// A flood of TLS connections must not slow down other clients (GHSA-6vch-q96h-7gc3): silent
// connections are closed, and only one expensive handshake runs at a time.

import assert from "node:assert/strict";
import { connect, type Socket } from "node:net";
import { type TestContext, test } from "node:test";
import { type Handshake, HandshakeQueue } from "../../../src/net/tls/handshake-queue.ts";
import { SteppedClock } from "../../support/manual-clock.ts";
import { CertificateAuthority } from "../../support/net/authority.ts";
import { TestServer } from "../../support/net/test-server.ts";
import { temporaryDirectory } from "../../support/temporary-directory.ts";

const root = temporaryDirectory("handshakes");

const FLOOD = 50;
const HOUR_MS = 3_600_000;

/** Returns the most handshakes that start in one event-loop iteration while many are queued. */
async function longestBurst(): Promise<number> {
  const queue = new HandshakeQueue(new SteppedClock());
  let started = 0;
  const steps = { begin: () => started++, reject() {} };
  for (let count = 0; count < FLOOD; count++) {
    queue.markReady(queue.add({ remoteAddress: "10.0.0.1" } as Socket, steps));
  }
  let longest = started;
  while (started < FLOOD) {
    const before = started;
    await new Promise((resolve) => setImmediate(resolve));
    longest = Math.max(longest, started - before);
  }
  return longest;
}

/** Returns how many silent connections are still open after an hour. */
async function silentAfterAnHour(t: TestContext): Promise<number> {
  const target = new TestServer({ tls: new CertificateAuthority(root).issue("server") });
  const address = await target.listen("https://127.0.0.1:0");
  const sockets = Array.from({ length: FLOOD }, () =>
    connect(Number(address.split(":")[1]), "127.0.0.1"),
  );
  t.after(() => {
    for (const socket of sockets) socket.destroy();
    return target.close();
  });
  let closed = 0;
  for (const socket of sockets) socket.on("error", () => {}).on("close", () => closed++);
  await target.until(() => target.server.connectionCount === FLOOD);
  target.clock.advance(HOUR_MS);
  // The clients see the closed connections only in a later event-loop iteration.
  for (let iteration = 0; iteration < 1000 && closed < FLOOD; iteration++) {
    await new Promise((resolve) => setImmediate(resolve));
  }
  return target.server.connectionCount;
}

test("handshakes start one at a time, and silent connections time out", async (t) => {
  assert.equal(await longestBurst(), 1);
  assert.equal(await silentAfterAnHour(t), 0);
});

test("the check detects a mutant that starts all handshakes concurrently", async (t) => {
  t.mock.method(HandshakeQueue.prototype, "markReady", (handshake: Handshake) => {
    handshake.steps.begin();
  });
  assert.equal(await longestBurst(), FLOOD);
});

test("the check detects a mutant that never times out", async (t) => {
  const add = HandshakeQueue.prototype.add;
  t.mock.method(HandshakeQueue.prototype, "add", function (this: HandshakeQueue, socket, steps) {
    return add.call(this, socket, { ...steps, reject() {} });
  } satisfies typeof add);
  assert.equal(await silentAfterAnHour(t), FLOOD);
});
