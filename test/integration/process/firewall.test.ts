// A firewall can admit the clients and reject the member's own host. A member that probed its own
// ports would then report a failure although it serves every client.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { SystemClock } from "../../../src/io/system-clock.ts";
import { freePort } from "../../support/ports.ts";
import { InProcessMember } from "../security/in-process-member.ts";

/** Timers of at least `LONG_TIMER_MS` start the periodic checks, and run this much faster. */
const SPEEDUP = 1000;
const LONG_TIMER_MS = 30_000;

test("a single member without new clients opens no connection in five minutes", async (t) => {
  const folder = mkdtempSync(join(tmpdir(), "quorate-firewall-"));
  const client = `http://127.0.0.1:${await freePort()}`;
  const peer = `http://127.0.0.1:${await freePort()}`;
  const { after } = SystemClock.prototype;
  t.mock.method(
    SystemClock.prototype,
    "after",
    function (this: SystemClock, delayMs: number, task: () => void) {
      return after.call(this, delayMs < LONG_TIMER_MS ? delayMs : delayMs / SPEEDUP, task);
    },
  );
  const connect = t.mock.method(Socket.prototype, "connect");
  const member = await InProcessMember.start([
    `--data-dir=${join(folder, "data")}`,
    `--listen-peer-urls=${peer}`,
    `--listen-client-urls=${client}`,
    `--advertise-client-urls=${client}`,
  ]);
  t.after(async () => {
    await member.stop();
    rmSync(folder, { recursive: true });
  });
  await new Promise<void>((resolve) => new SystemClock().after(5 * 60_000, resolve));
  assert.deepEqual(
    connect.mock.calls.map((call) => call.arguments[0]),
    [],
  );
});
