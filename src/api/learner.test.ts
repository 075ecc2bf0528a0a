import assert from "node:assert/strict";
import { test } from "node:test";
import { addStandby } from "../../test/simulation/restoring.ts";
import { TestCluster } from "../../test/simulation/test-cluster.ts";
import { Errors } from "../wire/errors.ts";
import { encodeRangeRequest } from "../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../wire/generated/services.ts";
import { Code } from "../wire/status.ts";

test("a learner rejects a request with the code of its cluster's version", () => {
  const cluster = TestCluster.started({ size: 1 });
  addStandby(cluster, 2);
  // A Put reads the same bytes as its key.
  const request = encodeRangeRequest({ key: Buffer.from("a") });
  for (const [version, code] of [
    ["3.7.0", Code.FailedPrecondition],
    ["3.5.0", Code.Unavailable],
  ] as const) {
    for (const { state } of cluster.running) state.members.setClusterVersion(version);
    for (const path of [Paths.KV.Range, Paths.KV.Put]) {
      const { error } = cluster.api(2).call(path, request);
      assert.deepEqual(
        [error?.code, error?.message],
        [code, Errors.NotSupportedForLearner.message],
      );
    }
  }
});
