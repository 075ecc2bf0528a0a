// HTTP requests that prepare a transcript and are not recorded:
//
//     do: post /v3/maintenance/alarm '{"action":"ACTIVATE","alarm":"CORRUPT"}'
//     do: put-until-rejected fill 200000          puts values of this size until one is rejected

import { atIntervals, until } from "../../support/until.ts";
import { type HttpResponse, request } from "./raw-http.ts";

const TIMEOUT_MS = 5000;
const MAX_PUTS = 40;

function post(port: number, path: string, body: string): Promise<HttpResponse> {
  const options = { port, method: "POST", path, headers: [], body, timeoutMs: TIMEOUT_MS };
  return request(options);
}

async function databaseSizeBytes(port: number): Promise<number> {
  const { body } = await post(port, "/v3/maintenance/status", "{}");
  return Number(JSON.parse(body.toString()).dbSize);
}

export async function prepareHttp(
  port: number,
  verb: string,
  [first = "", second = ""]: readonly string[],
): Promise<void> {
  if (verb === "post") {
    const { status } = await post(port, first, second);
    if (status !== 200) throw new Error(`do: post ${first} returned ${status}`);
    return;
  }
  const valueBytes = Number(second);
  const value = Buffer.alloc(valueBytes, "z").toString("base64");
  const body = JSON.stringify({ key: Buffer.from(first).toString("base64"), value });
  for (let puts = 1; puts <= MAX_PUTS; puts++) {
    if ((await post(port, "/v3/kv/put", body)).status !== 200) return;
    // The quota counts a value only after the backend has committed it.
    await until(async () => (await databaseSizeBytes(port)) > puts * valueBytes, atIntervals);
  }
  throw new Error(`do: none of ${MAX_PUTS} puts was rejected`);
}
