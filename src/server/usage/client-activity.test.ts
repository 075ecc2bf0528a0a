import assert from "node:assert/strict";
import { test } from "node:test";
import { latin1 } from "../../base/latin1.ts";
import { ClientInfo } from "../../wire/rpc.ts";
import { ClientActivity, MAX_CLIENTS, MAX_COSTLY_REQUESTS } from "./client-activity.ts";

const SLOW_MS = 300;
const newActivity = (): ClientActivity => new ClientActivity({ wallMs: () => 0 }, SLOW_MS);

test("clients beyond the limit share a row until idle clients are evicted", () => {
  const activity = newActivity();
  for (let i = 0; i < MAX_CLIENTS; i++) activity.beginRead(new ClientInfo(`idle-${i}:1`, ""), "");
  const late = new ClientInfo("late:1", "");
  activity.beginRead(late, "");
  assert.equal(activity.readers().length, MAX_CLIENTS + 1);
  activity.evictIdle();
  assert.equal(activity.readers().length, MAX_CLIENTS + 1);
  activity.evictIdle();
  activity.beginRead(late, "");
  assert.deepEqual(
    activity.readers().map(({ client }) => client?.address),
    ["late", undefined],
  );
});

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
