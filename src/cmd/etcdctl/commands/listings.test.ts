import assert from "node:assert/strict";
import { test } from "node:test";
import { run } from "../../../../test/support/fake-etcdctl.ts";
import {
  encodeDeleteRangeResponse,
  encodeRangeResponse,
} from "../../../wire/generated/messages/rpc-kv.ts";

const header = { revision: 7 };
/** Together, they fill the output buffer several times. */
const kvs = Array.from({ length: 300 }, (_, index) => ({
  key: Buffer.from(`key${index}`),
  value: Buffer.alloc(index * 5, String(index)),
  version: index,
}));

test("-w protobuf prints a long listing as the server encoded it", async () => {
  const responses = {
    get: encodeRangeResponse({ header, kvs, more: true, count: 400 }),
    del: encodeDeleteRangeResponse({ header, deleted: 300, prevKvs: kvs }),
  };
  for (const [command, response] of Object.entries(responses)) {
    const { writes } = await run([command, "k", "-w", "protobuf"], { respond: () => response });
    assert.ok(Buffer.concat(writes).equals(response), command);
  }
});

test("a long listing has every pair in order", async () => {
  const { out } = await run(["get", "k"], { respond: () => encodeRangeResponse({ header, kvs }) });
  assert.equal(out, kvs.map(({ key, value }) => `${key}\n${value}\n`).join(""));
});

test("nothing is printed if the last pair is malformed", async () => {
  // The key's length exceeds the pair's.
  const response = encodeRangeResponse({ header, kvs: [...kvs, Uint8Array.of(10, 5)] });
  const { out, err } = await run(["get", "k"], { respond: () => response });
  assert.equal(out, "");
  assert.match(err, /cannot parse invalid wire-format data/);
});
