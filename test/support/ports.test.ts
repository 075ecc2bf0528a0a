import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:net";
import { test } from "node:test";
import { consecutivePorts, freePort } from "./ports.ts";

test("each port is returned only once, and ports in use are skipped", async (t) => {
  const first = await freePort();
  const other = createServer().listen(first + 3, "127.0.0.1");
  t.after(() => other.close());
  await once(other, "listening");
  const ports = await Promise.all([freePort(), consecutivePorts(2), freePort()]);
  assert.deepEqual(ports, [first + 1, first + 4, first + 6]);
  // The listener on the block's first port reserves it against other test processes.
  const intruder = createServer().listen(first - 1);
  const [error] = await once(intruder, "error");
  assert.equal(error.code, "EADDRINUSE");
});
