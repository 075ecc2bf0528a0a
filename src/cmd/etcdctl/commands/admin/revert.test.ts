// How `etcdctl revert` verifies old values if the members run etcd, which has no checksums,
// and how it finds the revision for a time if clocks disagree.

import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { run } from "../../../../../test/support/fake-etcdctl.ts";
import { bytes } from "../../../../client/rpc/bytes.ts";
import {
  type ChangesResponseInit,
  decodeRevisionAtRequest,
  encodeChangesResponse,
  encodeHealthReport,
  encodeRevisionAtResponse,
} from "../../../../wire/generated/messages/quorate.ts";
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
      const responses = [{ responseTxn: { succeeded: true, responses: [{ responsePut: {} }] } }];
      return encodeTxnResponse({ header: {}, succeeded: true, responses });
    },
    *stream({ message }) {
      if (decodeRangeRequest(message).revision !== TARGET_REVISION) {
        yield encodeRangeStreamResponse({ rangeResponse: { header: {} } });
        return;
      }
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

/**
 * Plans a revert against members whose clocks are off by `skewsMs`. The keys were deleted, in
 * `CURRENT_REVISION`, 90 s ago. Returns all output.
 */
async function planWithSkews(skewsMs: readonly number[], ...flags: string[]): Promise<string> {
  const endpoints = skewsMs.map((_, at) => `m${at}:1`);
  const words = ["revert", "/", "--dry-run", `--endpoints=${endpoints}`, ...flags];
  const { out, err } = await run(words, {
    byEndpoint: (endpoint) => ({
      respond({ path, message }) {
        const nowUnixMs = Date.now() + skewsMs[Number(/m(\d)/.exec(endpoint)![1])]!;
        if (path === Paths.Admin.Status) return encodeHealthReport({ unixMs: nowUnixMs });
        if (path !== Paths.Admin.RevisionAt)
          return encodeRangeResponse({ header: { revision: CURRENT_REVISION } });
        const { unixMs, ageMs } = decodeRevisionAtRequest(message);
        const isBefore = (ageMs || nowUnixMs - unixMs) > 90_000;
        const revision = isBefore ? TARGET_REVISION : CURRENT_REVISION;
        return encodeRevisionAtResponse({ revision, nextRevision: revision, nowUnixMs });
      },
    }),
    *stream() {},
  });
  return out + err;
}

/** Real time must not pass, because revert rejects a member that responds slowly. */
function stopClock(t: TestContext): void {
  t.mock.timers.enable({ apis: ["Date"], now: Date.now() });
}

const twoMinutesAgo = (): string => `--to-time=${new Date(Date.now() - 120_000).toISOString()}`;

test("a duration selects the right revision, whatever the clocks say", async (t) => {
  stopClock(t);
  assert.match(await planWithSkews([-600_000, 600_000], "--to-time=2m"), /to revision 2,/);
});

test("for a timestamp, a member whose clock is wrong is ignored", async (t) => {
  stopClock(t);
  const output = await planWithSkews([0, -60_000], twoMinutesAgo());
  assert.match(output, /to revision 2,/);
  assert.match(output, /m1:1 is not included: its clock is \w+ behind this host's/);
});

test("a time is rejected if it depends on clocks that all differ from the client's", async (t) => {
  stopClock(t);
  assert.match(await planWithSkews([-60_000], twoMinutesAgo()), /the timestamp is ambiguous/);
  const fromBackups = await planWithSkews([60_000], "--to-time=2m", "--backup-dir=/backups");
  assert.match(fromBackups, /clock is \w+ ahead of this host's; use --to-revision/);
});

test("a delayed request does not select a revision from after the requested time", async (t) => {
  stopClock(t);
  const { err } = await run(["revert", "/", "--dry-run", "--to-time=2m"], {
    respond({ path, message }) {
      if (path === Paths.Admin.Status) return encodeHealthReport({ unixMs: Date.now() });
      if (path !== Paths.Admin.RevisionAt)
        return encodeRangeResponse({ header: { revision: CURRENT_REVISION } });
      t.mock.timers.tick(4000);
      const nowUnixMs = Date.now();
      const sampleUnixMs = nowUnixMs - decodeRevisionAtRequest(message).ageMs;
      return encodeRevisionAtResponse({ revision: TARGET_REVISION, sampleUnixMs, nowUnixMs });
    },
    *stream() {},
  });
  assert.match(err, /responded too slowly/);
});

/** Reverts to a time. Each member has one pair of `samples`: the revisions before and after it. */
async function revertBetween(
  samples: readonly (readonly [number, number])[],
  changes: ChangesResponseInit,
  ...flags: string[]
) {
  const endpoints = samples.map((_, at) => `m${at}:1`);
  const words = ["revert", "/", "--to-time=2m", "--yes", `--endpoints=${endpoints}`, ...flags];
  return run(words, {
    byEndpoint: (endpoint) => ({
      respond({ path }) {
        const nowUnixMs = Date.now();
        if (path === Paths.Admin.Status) return encodeHealthReport({ unixMs: nowUnixMs });
        if (path === Paths.Admin.Changes) return encodeChangesResponse(changes);
        if (path !== Paths.Admin.RevisionAt)
          return encodeRangeResponse({ header: { revision: 99 } });
        const [revision, nextRevision] = samples[endpoints.indexOf(endpoint)]!;
        const unixMs = nowUnixMs - 120_000;
        const times = { unixMs, sampleUnixMs: unixMs - 4000, nextSampleUnixMs: unixMs + 6000 };
        return encodeRevisionAtResponse({ ...times, revision, nextRevision, nowUnixMs });
      },
    }),
    *stream() {},
  });
}

const putAt = (revision: number, key: string) => ({ revision, puts: 1, firstKey: bytes(key) });

test("an ambiguous time stops the revert, which names the candidates", async (t) => {
  stopClock(t);
  const deletion = { revision: 14, deletes: 2, firstKey: bytes("/a") };
  const changes = [deletion, putAt(12, "/good\n"), putAt(10, "/old")];
  // The first member was lagging, and saw no write around that time.
  const samples = [
    [10, 10],
    [10, 20],
  ] as const;
  const { code, out, err } = await revertBetween(samples, { changes });
  assert.equal(code, 1);
  assert.match(out, /^"2m" means .*, 2m ago\.\n$/);
  const expected = String.raw`Instead of --to-time, pass one of these:
  --to-revision=10  before these changes
  --to-revision=12  after the put of "/good\n"
  --to-revision=14  after 0 puts and 2 deletes, starting at "/a"
`;
  assert.ok(err.startsWith(expected), err);
  assert.match(
    err,
    /10, sampled 4s earlier, and revision 20, sampled 6s later.*no member runs with/,
  );
});

test("a time is exact if only other keys changed between the samples", async (t) => {
  stopClock(t);
  const [mine, other] = ["/pods/shop/a", "/pods/web/a"];
  for (const [list, isExact] of [
    [{}, true],
    [{ changes: [putAt(10, mine)], more: true }, true],
    [{ changes: [putAt(12, other)] }, true],
    [{ changes: [putAt(12, mine)] }, false],
    [{ changes: [{ ...putAt(12, other), puts: 2 }] }, false],
    [{ changes: [putAt(12, other)], more: true }, false],
    [{ compactRevision: 11 }, false],
  ] as const) {
    const { out, err } = await revertBetween([[10, 20]], list, "--kubernetes-namespace=shop");
    assert.match(out + err, isExact ? /to revision 10,/ : /is ambiguous/, JSON.stringify(list));
  }
});
