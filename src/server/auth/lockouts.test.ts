import assert from "node:assert/strict";
import { test } from "node:test";
import { Lockouts, MAX_TRACKED_CLIENTS } from "./lockouts.ts";

test("a client is listed while it is rejected repeatedly, even during a flood of logins", () => {
  let nowMs = 0;
  const lockouts = new Lockouts({ monotonicMs: () => nowMs });
  const client = { user: "", certificateName: "app", address: "10.0.0.21", agent: "" };
  const rejectAfter = (waitMs: number): number[] => {
    nowMs += waitMs;
    lockouts.onRejected("certificate", client, "expired");
    for (let n = 0; n <= MAX_TRACKED_CLIENTS; n++) {
      lockouts.onRejected("password", { ...client, user: `${n}` }, "wrong password");
    }
    return lockouts.list().map(({ rejections }) => rejections);
  };
  assert.deepEqual([0, 3000, 3000, 144_000].map(rejectAfter), [[], [], [3], [4]]);
  nowMs += 151_000;
  assert.deepEqual([lockouts.list(), rejectAfter(0)], [[], []]);
});
