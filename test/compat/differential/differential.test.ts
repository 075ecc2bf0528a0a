// Sends the same sequence of random calls to both servers, with etcd as the reference. They must
// return the same bytes and errors, and end up with the same watch history.

import assert from "node:assert/strict";
import fc from "fast-check";
import { testBoth } from "./both.ts";
import { history } from "./history.ts";
import { calls } from "./requests.ts";
import { ask, hex } from "./responses.ts";

const CALLS = 1500;

testBoth(`${CALLS} random calls get the same responses`, async ({ stock, ours, compare }, seed) => {
  for (const one of fc.sample(calls, { seed, numRuns: CALLS })) {
    const expected = await ask(stock.client.engine, one);
    const actual = await ask(ours.client.engine, one);
    const input = `${one.path} ${hex(one.message)}`;
    if (!compare(input, expected, actual)) return;
  }
  assert.deepEqual(await history(ours.client), await history(stock.client));
});
