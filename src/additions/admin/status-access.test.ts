import assert from "node:assert/strict";
import { test } from "node:test";
import { TestCluster } from "../../../test/simulation/test-cluster.ts";
import { Errors } from "../../wire/errors.ts";
import { Paths } from "../../wire/generated/services.ts";

/** etcdctl's default for --command-timeout. */
const CLIENT_TIMEOUT_MS = 5000;

for (const survivor of ["leader", "follower"]) {
  test(`just after a quorum loss, the ${survivor} reports its status without a login`, () => {
    const cluster = TestCluster.started({ size: 3, auth: true });
    const leader = cluster.numberOf(cluster.leader!);
    const at = survivor === "leader" ? leader : (leader % 3) + 1;
    assert.ok(cluster.awaitApplied());
    assert.equal(cluster.api(at).complete(Paths.Admin.Status).error, Errors.UserEmpty);
    for (const other of [1, 2, 3]) if (other !== at) cluster.kill(other);
    const call = cluster.api(at).call(Paths.Admin.Status);
    assert.ok(cluster.world.runUntil(() => call.isDone, CLIENT_TIMEOUT_MS));
    assert.equal(call.error?.message, undefined);
  });
}
