import assert from "node:assert/strict";
import { test } from "node:test";
import { bytes } from "../../../src/client/rpc/bytes.ts";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { enterKeyQueue } from "./writes.ts";

test("writers keep waiting while their queue advances, and proceed when it stalls", async () => {
  const clock = new ManualClock();
  const engine = { clock };
  const started: number[] = [];
  const writers = [0, 1, 2].map(async (n) => {
    const end = await enterKeyQueue(engine, bytes("k"), undefined);
    started.push(n);
    return end;
  });
  const pass = async (ms: number): Promise<void> => {
    clock.advance(ms);
    await new Promise(setImmediate);
  };
  await pass(1500);
  (await writers[0]!)();
  await pass(1500);
  assert.deepEqual(started, [0, 1], "the third writer must still be waiting after 3 s");
  await pass(600);
  assert.deepEqual(started, [0, 1, 2], "the third writer must proceed when the second stalls");
});
