import assert from "node:assert/strict";
import { test } from "node:test";
import { type FakeSetup, plainErrors, run } from "../../../../../test/support/fake-etcdctl.ts";
import { bytes } from "../../../../client/rpc/bytes.ts";
import {
  encodeHealthReport,
  encodeQuotasResponse,
  encodeUsageResponse,
} from "../../../../wire/generated/messages/quorate.ts";
import { encodeDeleteRangeResponse } from "../../../../wire/generated/messages/rpc-kv.ts";

const header = { clusterId: 1n, memberId: 1n, revision: 5, raftTerm: 2 };

/** Fakes two members. With `isOtherEtcd`, the second runs etcd and so lacks the admin API. */
function cluster(isOtherEtcd = false): FakeSetup {
  const responses: Record<string, () => Uint8Array> = {
    Usage: () => encodeUsageResponse({ prefixes: [{ keys: 3, liveBytes: 500 }] }),
    Put: () => new Uint8Array(0),
    DeleteRange: () => encodeDeleteRangeResponse({ header, deleted: 0 }),
    Status: () =>
      encodeHealthReport({
        header,
        members: [
          { id: 1n, name: "m1", clientUrls: ["http://c:1"], reachable: true, report: {} },
          {
            id: 2n,
            name: "m2",
            clientUrls: ["http://c:2"],
            reachable: true,
            report: isOtherEtcd ? undefined : {},
          },
          { id: 3n, name: "" },
        ],
      }),
    Quotas: () => {
      return encodeQuotasResponse({
        header,
        quotas: [
          { prefix: bytes("/a/"), maxBytes: 2000, maxKeys: -1, bytes: 500, keys: 3 },
          { prefix: bytes("/b"), problem: "the prefix must end with a slash" },
        ],
      });
    },
  };
  return { respond: ({ path }) => responses[path.split("/").at(-1)!]!() };
}

const isPut = ({ path }: { path: string }): boolean => path === "/etcdserverpb.KV/Put";

test("quota list shows the quotas, and why some are not enforced", async () => {
  const { out } = await run(["quota", "list"], cluster());
  assert.equal(
    out,
    `PREFIX  SIZE   SIZE LIMIT  KEYS  KEY LIMIT  STATUS
/a/     500 B  2.0 kB      3     -          enforced
/b      0 B    -           0     -          not enforced: the prefix must end with a slash
`,
  );
  const table = (await run(["quota", "list", "-w", "table"], cluster())).out;
  assert.match(table, /│ +\/a\/ │ +500 B │ +2\.0 kB │ +3 │ +- │/);
});

test("quota set puts a key and warns of members that do not enforce it", async () => {
  const ours = await run(["quota", "set", "/a/", "2K:10"], cluster());
  assert.deepEqual([ours.out, ours.err, ours.code], ["OK\n", "", 0]);
  assert.equal(ours.calls.filter(isPut).length, 1);
  const mixed = await run(["quota", "set", "/a/", ":10"], cluster(/* isOtherEtcd */ true));
  assert.equal(mixed.out, "OK\n");
  assert.match(mixed.err, /^warning: member m2: it is not Quorate and does not enforce quotas\n$/m);
  assert.doesNotMatch(mixed.err, /member m1/);
  const contacted = new Set(mixed.options.flatMap(({ endpoints }) => endpoints));
  assert.deepEqual([...contacted], ["127.0.0.1:2379"], "credentials went to a reported URL");
});

test("quota set asks before it sets a quota that is already exceeded", async () => {
  for (const limits of ["200", ":2"]) {
    const ran = await run(["quota", "set", "/a/", limits], cluster());
    assert.deepEqual([ran.code, ran.calls.some(isPut)], [1, false]);
    assert.match(ran.err, /^\/a\/ already has 3 keys and 500 B/);
    const confirmed = await run(["quota", "set", "/a/", limits, "--yes"], cluster());
    assert.deepEqual([confirmed.code, confirmed.calls.some(isPut)], [0, true]);
  }
});

test("quota set rejects an invalid quota without sending a request", async () => {
  for (const words of [["/a/", "much"], ["/a", "1K"], ["/a/"], ["/a/", "1", "2"]]) {
    const ran = await run(["quota", "set", ...words], cluster());
    assert.equal(ran.code, 128, words.join(" "));
    assert.deepEqual(ran.calls, []);
  }
});

test("quota remove reports a quota that does not exist", async () => {
  const ran = await run(["quota", "remove", "/a/"], cluster());
  assert.equal(ran.code, 1);
  assert.match(plainErrors(ran), /\/a\/ has no quota/);
});
