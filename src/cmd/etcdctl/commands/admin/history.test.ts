// The times and commands that `etcdctl history` shows. test/compat/history.test.ts has the rest.

import assert from "node:assert/strict";
import { test } from "node:test";
import { run } from "../../../../../test/support/fake-etcdctl.ts";
import { bytes } from "../../../../client/rpc/bytes.ts";
import {
  decodeChangesRequest,
  decodeDeletedKeysRequest,
  decodeRevisionAtRequest,
  encodeChangesResponse,
  encodeDeletedKeysResponse,
  encodeRevisionAtResponse,
} from "../../../../wire/generated/messages/quorate.ts";
import {
  decodeRangeRequest,
  encodeRangeResponse,
} from "../../../../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../../../wire/generated/services.ts";

const NOON_MS = Date.parse("2026-01-31T12:00:00Z");

test("a change is dated by the samples around it, unless the member has not seen it", async () => {
  const history = (...flags: string[]) =>
    run(["history", "k", "--limit=4", ...flags], {
      // Every revision up to 9 has written the key. The member has samples at revisions 6 and 8.
      respond({ path, message }) {
        if (path === Paths.KV.Range) {
          const modRevision = decodeRangeRequest(message).revision;
          const kvs = [{ modRevision, version: modRevision, value: bytes("v") }];
          return encodeRangeResponse({ header: { revision: 9 }, kvs });
        }
        return encodeRevisionAtResponse(
          decodeRevisionAtRequest(message).revision > 6
            ? {
                revision: 6,
                sampleUnixMs: NOON_MS,
                nextRevision: 8,
                nextSampleUnixMs: NOON_MS + 10_000,
              }
            : { nextRevision: 6, nextSampleUnixMs: NOON_MS },
        );
      },
    });
  assert.deepEqual((await history()).out.split("\n"), [
    "REVISION  TIME                         EVENT    LEASE  VALUE",
    "9         -                            updated  -      v",
    "8         2026-01-31T12:00:05Z ±5s     updated  -      v",
    "7         2026-01-31T12:00:05Z ±5s     updated  -      v",
    "6         before 2026-01-31T12:00:00Z  updated  -      v",
    "",
    "To list earlier changes, use --rev=5 or a higher --limit.",
    "",
  ]);
  const { after, before } = JSON.parse((await history("-w=json")).out).events[1];
  assert.deepEqual([after, before], ["2026-01-31T12:00:00.000Z", "2026-01-31T12:00:10.000Z"]);
});

test("the printed command undoes a whole burst of deletions, even beyond --limit", async () => {
  // One key was deleted at revision 10, and an hour later, 150 more at every second revision.
  const deletions = Array.from({ length: 151 }, (_, at) => {
    const afterUnixMs = at === 0 ? NOON_MS - 3600_000 : NOON_MS + 1000 * at;
    const time = { afterUnixMs, beforeUnixMs: afterUnixMs + 1000 };
    return { revision: 10 + 2 * at, deletes: 1, time, firstKey: bytes("/registry/pods/a/b") };
  }).reverse();
  const { out } = await run(["history", "--prefix", "/registry/", "--deletes"], {
    respond({ message }) {
      const { revision, limit } = decodeChangesRequest(message);
      const found = deletions.filter((row) => revision === 0 || row.revision <= revision);
      const changes = found.slice(0, limit || 1000);
      return encodeChangesResponse({ changes, more: changes.length < found.length });
    },
  });
  assert.deepEqual(out.match(/^To undo.*\n.*/gm), [
    "To undo 150 deletions at revisions 12 to 310, and any later ones:\n  etcdctl revert /registry/ --to-revision 11 --only restore",
  ]);
  assert.match(out, /--kubernetes-namespace/);
});

test("the printed command undoes all of a revision that both put and deleted keys", async () => {
  const { out } = await run(["history", "--prefix", "/a/"], {
    respond: () => encodeChangesResponse({ changes: [{ revision: 7, puts: 1, deletes: 1 }] }),
  });
  assert.match(out, /revision 7 and later:\n {2}etcdctl revert \/a\/ --to-revision 6\n/);
});

test("deleted keys are read in pages up to --limit, and the rest is counted", async () => {
  const all = [9, 8, 7, 6, 5].map((revision) => ({ revision, key: bytes(`/a/${revision}`) }));
  const list = (limit: number) =>
    run(["history", "--prefix", "--deleted-keys", "/a/", `--limit=${limit}`], {
      respond({ message }) {
        const request = decodeDeletedKeysRequest(message);
        const rest = all.filter(({ revision }) => revision < (request.after?.revision ?? 99));
        const keys = rest.slice(0, Math.min(request.limit || 2, 2));
        return encodeDeletedKeysResponse({ keys, count: rest.length });
      },
    });
  assert.match((await list(3)).out, /\/a\/7\n\n5 deleted keys .* latest 3 are listed.\nTo list/);
  assert.match((await list(0)).out, /\/a\/5\n\n5 deleted keys still in history.\n$/);
});
