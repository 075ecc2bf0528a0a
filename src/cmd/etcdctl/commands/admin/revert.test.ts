// How `etcdctl revert` verifies old values if the members run etcd, which has no checksums.

import assert from "node:assert/strict";
import { test } from "node:test";
import { run } from "../../../../../test/support/fake-etcdctl.ts";
import { bytes } from "../../../../client/rpc/bytes.ts";
import {
  decodeRangeRequest,
  encodeRangeResponse,
} from "../../../../wire/generated/messages/rpc-kv.ts";
import {
  encodeRangeStreamResponse,
  encodeTxnResponse,
} from "../../../../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../../wire/generated/services.ts";
import { Code, RpcError } from "../../../../wire/status.ts";

const [TARGET_REVISION, CURRENT_REVISION] = [2, 3];

/** Restores a deleted key. `reads` has the member ID and the value for each read of the old key. */
async function revert(endpoints: string, reads: [memberId: bigint, value: string][]) {
  const words = [
    "revert",
    "/",
    `--to-revision=${TARGET_REVISION}`,
    "--yes",
    `--endpoints=${endpoints}`,
  ];
  const { err, calls } = await run(words, {
    respond({ path }) {
      if (path === Paths.KV.Range)
        return encodeRangeResponse({ header: { revision: CURRENT_REVISION } });
      if (path !== Paths.KV.Txn) throw new RpcError(Code.Unimplemented, "unknown service");
      return encodeTxnResponse({ responses: [{ responseTxn: { succeeded: true } }] });
    },
    *stream({ message }) {
      if (decodeRangeRequest(message).revision !== TARGET_REVISION) return;
      const [memberId, value] = reads.shift()!;
      const kvs = [{ key: bytes("/a"), value: bytes(value) }];
      yield encodeRangeStreamResponse({ rangeResponse: { header: { memberId }, kvs } });
    },
  });
  return { err, hasWritten: calls.some(({ path }) => path === Paths.KV.Txn) };
}

test("revert writes a value on which two etcd members agree", async () => {
  const { err, hasWritten } = await revert("a:1,b:1", [
    [1n, "v"],
    [1n, "v"],
    [2n, "v"],
    [2n, "v"],
  ]);
  assert.ok(hasWritten, err);
});

test("revert writes nothing without two etcd members that agree", async () => {
  for (const [error, result] of [
    [/cannot be verified: etcd has no checksums/, await revert("a:1", [[1n, "v"]])],
    [
      /cannot be verified/,
      await revert("a:1,alias:1", [
        [1n, "v"],
        [1n, "v"],
        [1n, "v"],
      ]),
    ],
    [
      /a:1 and b:1 have different keys/,
      await revert("a:1,b:1", [
        [1n, "w"],
        [1n, "w"],
        [2n, "v"],
      ]),
    ],
  ] as const) {
    assert.match(result.err, error);
    assert.equal(result.hasWritten, false);
  }
});
