import assert from "node:assert/strict";
import { test } from "node:test";
import { run } from "../../../../../test/support/fake-etcdctl.ts";
import {
  encodeSnapshotResponse,
  encodeStatusResponse,
} from "../../../../wire/generated/messages/rpc-maintenance.ts";
import { Paths } from "../../../../wire/generated/services.ts";
import { Code, RpcError } from "../../../../wire/status.ts";

for (const [quota, dbSizeQuota, quotaBytes] of [
  ["its quota", 1000, 1000],
  ["an unreported default quota", 0, 2 ** 31],
] as const) {
  test(`du abandons the snapshot of an etcd before its file grows to ${quota}`, async () => {
    let [dbSize, nowMs] = [quotaBytes - 100, 0];
    const { code, err } = await run(["du"], {
      time: { sleep: async () => {}, nowMs: () => (nowMs += 100) },
      respond({ path }) {
        if (path !== Paths.Maintenance.Status) throw new RpcError(Code.Unimplemented, "unknown");
        dbSize += 10;
        return encodeStatusResponse({ header: {}, dbSize, dbSizeQuota });
      },
      *stream() {
        for (let count = 0; count < 100; count++)
          yield encodeSnapshotResponse({ blob: Buffer.of(0) });
      },
    });
    assert.equal(code, 1);
    assert.match(err, /reads its whole database.*growing toward its quota/s);
    assert.ok(dbSize < quotaBytes);
  });
}
