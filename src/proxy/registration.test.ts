import assert from "node:assert/strict";
import { test } from "node:test";
import { FakeCluster } from "../../test/support/fake-cluster.ts";
import { silentLogger } from "../base/log.ts";
import { Errors } from "../wire/errors.ts";
import { Registration } from "./registration.ts";

test("a failed registration releases its lease before the next attempt", async (t) => {
  const cluster = new FakeCluster();
  const client = cluster.client();
  t.after(() => client.close());
  cluster.fail("Put", Errors.NoSpace, { isApplied: false });
  const options = { prefix: "proxies", address: "a:2", ttlSeconds: 60, log: silentLogger };
  void new Registration(client.engine, options).run();
  await cluster.until(() => cluster.keys.has("proxies/a:2"));
  assert.equal(cluster.calls.filter((name) => name === "Put").length, 2);
  assert.deepEqual([...cluster.leases.keys()], [cluster.keys.get("proxies/a:2")!.lease]);
});
