// Runs all cases of h2spec, an independent HTTP/2 conformance suite, in strict mode against our
// server. h2spec/go.mod pins its version.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { test } from "node:test";
import { silentLogger } from "../../src/base/log.ts";
import { NodeClock } from "../../src/io/node-clock.ts";
import { ClientServer } from "../../src/net/server/server.ts";
import { stockBinaries } from "../../tools/stock.ts";

const TESTS = 146;
/** h2spec opens one stream more than the limit, so a low limit keeps the test fast. */
const MAX_STREAMS = 100;
const RUN_TIMEOUT_MS = 600_000;

/** Returns what the program printed, whatever its exit status. */
function run(program: string, args: readonly string[]): Promise<string> {
  return new Promise((resolve) => {
    execFile(program, args, { timeout: RUN_TIMEOUT_MS }, (_error, stdout) => resolve(stdout));
  });
}

test("the server passes h2spec --strict", async () => {
  const program = stockBinaries("h2spec")["h2spec"]!;
  const server = new ClientServer({
    clock: new NodeClock(),
    log: silentLogger,
    methods: new Map(),
    http: () => undefined,
    limits: { maxConcurrentStreams: MAX_STREAMS },
  });
  await server.listen(["http://127.0.0.1:0"]);
  const port = server.addresses[0]!.split(":")[1]!;
  const output = await run(program, ["--strict", "-h", "127.0.0.1", "-p", port, "-o", "30"]);
  await server.close(0);
  const summary = `${TESTS} tests, ${TESTS} passed, 0 skipped, 0 failed`;
  assert.ok(output.includes(summary), output.slice(output.indexOf("Failures")));
});
