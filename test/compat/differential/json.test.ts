// Sends the same random bodies to both JSON gateways. Responses and errors must match exactly.

import fc from "fast-check";
import { testBoth } from "./both.ts";
import { type JsonCall, jsonCalls } from "./json-requests.ts";

const CALLS = 1500;

testBoth(
  `${CALLS} random JSON bodies get the same responses`,
  async ({ stock, ours, compare }, seed) => {
    for (const one of fc.sample(jsonCalls, { seed, numRuns: CALLS })) {
      const expected = await ask(stock.endpoint, one);
      const actual = await ask(ours.endpoint, one);
      if (!compare(`${one.path} ${one.body}`, expected, actual)) return;
    }
  },
);

async function ask(endpoint: string, { path, body }: JsonCall): Promise<string> {
  const response = await fetch(`http://${endpoint}${path}`, { method: "POST", body });
  // Go's library randomly adds spaces or U+00A0 after commas and colons, depending on the build.
  const text = (await response.text()).replace(/[ \u00a0]/g, "");
  return `${response.status} ${text.replace(/"(cluster_id|member_id|raft_term)":"\d+",?/g, "")}`;
}
