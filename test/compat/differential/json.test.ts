// Sends the same random bodies to both JSON gateways. Responses and errors must match exactly.

import fc from "fast-check";
import { type JsonCall, jsonCalls } from "./json-requests.ts";
import { testBoth } from "./server-pair.ts";

const CALLS = 1500;

testBoth(
  `${CALLS} random JSON bodies get the same responses`,
  async ({ stock, ours, compare }, seed) => {
    for (const call of fc.sample(jsonCalls, { seed, numRuns: CALLS })) {
      const expected = await post(stock.endpoint, call);
      const actual = await post(ours.endpoint, call);
      if (!compare(`${call.path} ${call.body}`, expected, actual)) return;
    }
  },
);

async function post(endpoint: string, { path, body }: JsonCall): Promise<string> {
  const response = await fetch(`http://${endpoint}${path}`, { method: "POST", body });
  // Go's library randomly adds spaces or U+00A0 after commas and colons, depending on the build.
  const text = (await response.text()).replace(/[ \u00a0]/g, "");
  return `${response.status} ${text.replace(/"(cluster_id|member_id|raft_term)":"\d+",?/g, "")}`;
}
