// HTTP requests that prepare a transcript and are not recorded:
//
//     do: post /v3/maintenance/alarm '{"action":"ACTIVATE","alarm":"CORRUPT"}'
//     do: put-until-rejected fill 200000          puts values of this size until one is rejected

import { setTimeout as sleep } from "node:timers/promises";
import { request } from "./raw-http.ts";

const TIMEOUT_MS = 5000;
/** Gives the backend time to commit, so that the number of puts is the same each time. */
const PAUSE_MS = 250;
const MAX_PUTS = 40;

async function post(port: number, path: string, body: string): Promise<number> {
  const options = { port, method: "POST", path, headers: [], body, timeoutMs: TIMEOUT_MS };
  return (await request(options)).status;
}

export async function prepareHttp(
  port: number,
  verb: string,
  [first = "", second = ""]: readonly string[],
): Promise<void> {
  if (verb === "post") {
    const status = await post(port, first, second);
    if (status !== 200) throw new Error(`do: post ${first} returned ${status}`);
    return;
  }
  const value = Buffer.alloc(Number(second), "z").toString("base64");
  const body = JSON.stringify({ key: Buffer.from(first).toString("base64"), value });
  for (let puts = 0; puts < MAX_PUTS; puts++) {
    if ((await post(port, "/v3/kv/put", body)) !== 200) return;
    await sleep(PAUSE_MS);
  }
  throw new Error(`do: none of ${MAX_PUTS} puts was rejected`);
}
