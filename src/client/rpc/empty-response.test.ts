import assert from "node:assert/strict";
import { test } from "node:test";
import { run } from "../../../test/support/fake-etcdctl.ts";
import { MemberListResponse_DESCRIPTOR } from "../../wire/generated/descriptors/rpc-cluster.ts";
import { encodeMessage } from "../../wire/protobuf/message-codec.ts";

const empty = { omitsHeader: true, stream: () => [new Uint8Array(0)] };

for (const line of [
  "get k",
  "get k --stream",
  "put k v",
  "del k",
  "compaction 5",
  "lease grant 5",
  "lease list",
  "lease timetolive 1",
  "member list",
  "endpoint status",
  "endpoint health",
  "user list",
  "du",
  "top",
  "quota list",
  "throttle list",
]) {
  test(`etcdctl ${line} fails on an empty response`, async () => {
    const { code, err } = await run(line.split(" "), empty);
    assert.notEqual(code, 0);
    assert.match(err, /the server's response has no header/);
  });
}

test("an empty health report is UNKNOWN", async () => {
  const { code, out } = await run(["status"], empty);
  assert.equal(code, 3);
  assert.match(out, /^UNKNOWN/);
});

test("etcd's responses without a header are accepted", async () => {
  assert.equal((await run(["defrag"], empty)).code, 0);
  assert.equal((await run(["alarm", "list"], empty)).code, 0);
  const proxied = encodeMessage(MemberListResponse_DESCRIPTOR, { members: [{ name: "proxy" }] });
  const { code, out } = await run(["member", "list"], { respond: () => proxied });
  assert.equal(code, 0);
  assert.match(out, /proxy/);
});
