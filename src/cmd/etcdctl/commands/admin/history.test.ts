// The times that `etcdctl history` shows. test/compat/history.test.ts covers the events.

import assert from "node:assert/strict";
import { test } from "node:test";
import { run } from "../../../../../test/support/fake-etcdctl.ts";
import { bytes } from "../../../../client/rpc/bytes.ts";
import {
  decodeRevisionAtRequest,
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
