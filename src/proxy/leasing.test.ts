import assert from "node:assert/strict";
import { test } from "node:test";
import { RecentRevocations } from "./leasing.ts";

test("a revoked key is forgotten after the backoff, even if it is never read again", () => {
  const revocations = new RecentRevocations();
  for (let second = 0; second < 100; second++) {
    revocations.add("contended", 1000 * second);
    revocations.add(`key-${second}`, 1000 * second);
  }
  assert.equal(revocations.size, 3);
  const isRecent = (name: string): boolean => revocations.has(name, 99_000);
  assert.deepEqual(["contended", "key-98", "key-97"].map(isRecent), [true, true, false]);
});
