import assert from "node:assert/strict";
import { test } from "node:test";
import { type FakeSetup, plainErrors, run } from "../../../../../test/support/fake-etcdctl.ts";
import {
  decodeThrottleAddRequest,
  encodeThrottleResponse,
} from "../../../../wire/generated/messages/quorate.ts";
import { Code, RpcError } from "../../../../wire/status.ts";

const throttles = [
  {
    selector: { user: "shop" },
    writesPerSecond: 10,
    readsPerSecond: -1,
    expiresInMs: 600_000,
    rejected: 3,
  },
  {
    selector: { address: "10.0.0.7", agent: "it's $(evil)\x1b" },
    readsPerSecond: 2,
    expiresInMs: -1,
  },
];
const cluster: FakeSetup = {
  respond: ({ path }) =>
    path.includes("/Throttle") ? encodeThrottleResponse({ throttles }) : new Uint8Array(0),
};

test("a throttle expires after one hour by default", async () => {
  const requestOf = async (...words: string[]) => {
    const { calls } = await run(["throttle", "add", ...words], cluster);
    return decodeThrottleAddRequest(
      calls.find(({ path }) => path.endsWith("ThrottleAdd"))!.message,
    );
  };
  assert.deepEqual(await requestOf("cn=a=b", "address=::1", "--rate=5"), {
    selector: { user: "", certificateName: "a=b", address: "::1", agent: "" },
    writesPerSecond: 5,
    block: false,
    durationMs: 3_600_000,
    readsPerSecond: 0,
    blockReads: false,
  });
  assert.equal((await requestOf("user=a", "--read-rate=2")).readsPerSecond, 2);
  assert.equal((await requestOf("user=a", "--block-reads")).blockReads, true);
  assert.equal((await requestOf("user=a", "--block", "--for=10m")).durationMs, 600_000);
  assert.equal((await requestOf("user=a", "--block", "--forever")).durationMs, -1);
});

test("throttle rejects ambiguous arguments before it sends anything", async () => {
  for (const line of [
    "add --block",
    "add shop --block",
    "add user= --block",
    "add user=a user=b --block",
    "add user=a",
    "add user=a --rate=1 --block",
    "add user=a --read-rate=1 --block-reads",
    "add user=a --rate=1 --read-rate=0",
    "add user=a --block --for=0",
    "add user=a --block --for=1m --forever",
    "remove",
  ]) {
    const { code, calls } = await run(["throttle", ...line.split(" ")], cluster);
    assert.deepEqual([code, calls.length], [128, 0], line);
  }
});

test("throttle list sums the rejections of all endpoints, and quotes selectors for the shell", async () => {
  const { out } = await run(["throttle", "list", "--endpoints=a:1,b:2"], cluster);
  assert.match(out, /CLIENT\W+WRITE LIMIT\W+READ LIMIT\W+EXPIRES IN\W+REJECTED/);
  assert.match(out, /user=shop\W+10\/s\W+10 ?m(in)?\W+6\b/);
  assert.ok(out.includes("address=10.0.0.7 agent='it'\\''s $(evil)?'"), out);
  assert.match(out, /blocked\W+2\/s\W+never/);
  const json = await run(["throttle", "list", "-w", "json"], cluster);
  assert.equal(JSON.parse(json.out).throttles.length, 2);
});

test("throttle commands work when the first endpoint is down", async () => {
  const byEndpoint = (endpoint: string): FakeSetup => ({
    ...cluster,
    isUp: endpoint.includes("b"),
  });
  for (const line of ["add user=a --block", "list", "remove user=a"]) {
    const ran = await run(["throttle", "--endpoints=a:1,b:2", ...line.split(" ")], { byEndpoint });
    assert.equal(ran.code, 0, ran.err);
    assert.match(ran.out, /user=shop/);
  }
});

test("throttle remove fails if the server has no such throttle", async () => {
  const respond = (): never => {
    throw new RpcError(Code.NotFound, "etcdserver: no throttle has the selector cn=x");
  };
  const ran = await run(["throttle", "remove", "cn=x"], { respond });
  assert.equal(ran.code, 1);
  assert.match(plainErrors(ran), /no throttle has the selector cn=x/);
});
