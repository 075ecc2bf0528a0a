import assert from "node:assert/strict";
import { test } from "node:test";
import { RecordingLog } from "../../../test/support/net/peers.ts";
import { lookupHost } from "../../net/resolver.ts";
import { compareUrls, withRetries } from "./initial-cluster.ts";

test("URLs match across IPv6 spellings and through any address of a name", async () => {
  const resolve = async (host: string) =>
    host === "both.test" ? ["fd00::1", "10.0.0.1"] : lookupHost(host);
  const same = (a: string, b: string) => compareUrls(a.split(","), b.split(","), resolve);
  assert.equal(await same("http://[fd00::1]:1", "http://[FD00:0:0:0:0:0:0:1]:1"), true);
  assert.equal(await same("http://10.0.0.1:1", "http://both.test:1"), true);
  assert.equal(await same("http://both.test:1", "http://[fd00::1]:1"), true);
  assert.equal(
    await same("http://both.test:1,http://10.0.0.1:1", "http://10.0.0.1:1,http://10.0.0.2:1"),
    'resolved urls: "http://[fd00::1]:1" != "http://10.0.0.2:1"',
  );
});

test("failed DNS lookups are retried for 30 seconds", async () => {
  let nowMs = 0;
  const clock = {
    monotonicMs: () => nowMs,
    after(delayMs: number, task: () => void) {
      nowMs += delayMs;
      task();
      return { cancel() {} };
    },
  };
  const lookup = async (host: string) => {
    if (host === "late.test" && nowMs >= 12_000) return ["10.0.0.1"];
    throw new Error("no such host");
  };
  const log = new RecordingLog();
  const resolve = withRetries(lookup, log, clock);
  assert.deepEqual(await resolve("late.test"), ["10.0.0.1"]);
  assert.ok(log.has("failed to resolve URL Host"));
  await assert.rejects(resolve("never.test"), /no such host/);
  assert.equal(nowMs, 30_000);
});
