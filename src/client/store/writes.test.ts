import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { bytes } from "../rpc/bytes.ts";
import { takeTurn } from "./writes.ts";

test("writers keep waiting while their queue advances, and proceed when it stalls", async () => {
  const clock = new ManualClock();
  const caller = { clock };
  const begun: number[] = [];
  const turns = [0, 1, 2].map(async (n) => {
    const end = await takeTurn(caller, bytes("k"), undefined);
    begun.push(n);
    return end;
  });
  const pass = async (ms: number): Promise<void> => {
    clock.pass(ms);
    await new Promise(setImmediate);
  };
  await pass(1500);
  (await turns[0]!)();
  await pass(1500);
  assert.deepEqual(begun, [0, 1], "the third writer must still be waiting after 3 s");
  await pass(600);
  assert.deepEqual(begun, [0, 1, 2], "the third writer must proceed when the second stalls");
});
