import assert from "node:assert/strict";
import { test } from "node:test";
import { ManualClock } from "../../../test/support/manual-clock.ts";
import { bytes } from "../rpc/bytes.ts";
import { takeTurn } from "./writes.ts";

test("writers wait for as long as their line moves", async () => {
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
  assert.deepEqual(begun, [0, 1], "the last one has waited for three seconds");
  await pass(600);
  assert.deepEqual(begun, [0, 1, 2], "the second one does not end");
});
