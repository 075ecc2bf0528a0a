import assert from "node:assert/strict";
import { test } from "node:test";
import { latin1 } from "../../base/latin1.ts";
import { ClientInfo } from "../../wire/rpc.ts";
import { ClientActivity, MAX_COSTLY_REQUESTS } from "./client-activity.ts";
import { ClientTable } from "./client-table.ts";

const SLOW_MS = 300;
const newActivity = (): ClientActivity =>
  new ClientActivity(new ClientTable(), { wallMs: () => 0 }, SLOW_MS);

test("the pages of a list form one group, and only the most recent groups are kept", () => {
  const activity = newActivity();
  const origin = new ClientInfo("host:1", "");
  const read = (key: string, rangeEnd: string, durationMs: number): void => {
    const bounds = { key, rangeEnd };
    activity.finishRead(origin, { method: "Range", bounds, keys: 1, bytes: 1, durationMs });
  };
  read("a/", "a0", SLOW_MS);
  assert.deepEqual(activity.costlyRequests(), []);
  read("a/", "a0", 500);
  read("a/page2", "a0", 400);
  assert.deepEqual(
    activity.costlyRequests().map((row) => [latin1(row.key), row.count, row.maxDurationUs]),
    [["a/", 2, 500_000]],
  );
  for (let i = 0; i < MAX_COSTLY_REQUESTS; i++) read(`b${i}`, "", 400);
  assert.equal(activity.costlyRequests().length, MAX_COSTLY_REQUESTS);
  assert.equal(latin1(activity.costlyRequests().at(-1)!.key), "b0");
});
