// Sends the same sequence of random calls to both servers, with etcd as the reference. They must
// return the same bytes and errors, and end up with the same watch history.

import assert from "node:assert/strict";
import fc from "fast-check";
import { history } from "./history.ts";
import { calls } from "./requests.ts";
import { describeCall, hex } from "./responses.ts";
import { testBoth } from "./server-pair.ts";

const CALLS = 1500;

testBoth(`${CALLS} random calls get the same responses`, async ({ stock, ours, compare }, seed) => {
  for (const call of fc.sample(calls, { seed, numRuns: CALLS })) {
    const expected = await describeCall(stock.client.engine, call);
    const actual = await describeCall(ours.client.engine, call);
    const input = `${call.path} ${hex(call.message)}`;
    if (!compare(input, expected, actual)) return;
  }
  assert.deepEqual(await history(ours.client), await history(stock.client));
});
