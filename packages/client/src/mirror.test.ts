import assert from "node:assert/strict";
import { test } from "node:test";
import { Errors } from "../../../src/wire/errors.ts";
import { FakeCluster } from "../../../test/support/fake-cluster.ts";
import { until } from "../../../test/support/until.ts";

test("a mirror keeps retrying when both its watch and its reload fail", async () => {
  const cluster = new FakeCluster();
  cluster.put("a", "1");
  cluster.fail("Watch", Errors.PermissionDenied, { isApplied: false });
  cluster.onCall = (name) => {
    if (name !== "Watch") return;
    cluster.onCall = () => {};
    for (let n = 0; n < 3; n++)
      cluster.fail("Range", Errors.PermissionDenied, { isApplied: false });
  };
  using mirror = await cluster.store().mirror("a");
  const errors: string[] = [];
  mirror.on("error", (error) => {
    errors.push(String(error));
    assert.ok(mirror.staleMs >= 0);
    assert.equal(mirror.get("a"), "1");
    cluster.put("a", "2");
  });
  await until(() => mirror.get("a") === "2" && mirror.staleMs === 0);
  // The same error is reported only once.
  assert.equal(errors.length, 2);
  cluster.put("a", "3");
  await until(() => mirror.get("a") === "3");
});
