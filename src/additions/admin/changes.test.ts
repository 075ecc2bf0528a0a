import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { startMemberWithAuth, startSingleMember } from "../../../test/simulation/test-cluster.ts";
import { overrideLimits } from "../../../test/support/override-limits.ts";
import { latin1Bytes } from "../../base/latin1.ts";
import { listChanges } from "../../state/mvcc/range-history.ts";
import { Errors } from "../../wire/errors.ts";
import {
  decodeChangesResponse,
  encodeChangesRequest,
} from "../../wire/generated/messages/quorate.ts";
import {
  decodeDeleteRangeResponse,
  encodeDeleteRangeRequest,
  encodePutRequest,
} from "../../wire/generated/messages/rpc-kv.ts";
import { encodeCompactionRequest } from "../../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../wire/generated/services.ts";

const RANGE = { key: latin1Bytes("b"), rangeEnd: latin1Bytes("f") };

test("the listed changes match the writes, even if a compaction interrupts the scan", () => {
  overrideLimits({ MAX_SCANNED_KEYS_PER_STEP: 2, MAX_SCANNED_NODES_PER_STEP: 2 });
  const writes = fc.array(fc.constantFrom(..."abbcdef", "delete"), {
    minLength: 30,
    maxLength: 40,
  });
  const small = fc.integer({ min: 1, max: 20 });
  const property = fc.property(
    writes,
    small,
    small,
    fc.boolean(),
    (keys, limit, stepCount, deletesOnly) => {
      const api = startSingleMember();
      const { mvcc } = api.member;
      const put = (key: string) =>
        api.complete(Paths.KV.Put, encodePutRequest({ key: latin1Bytes(key) }));
      const expected: number[][] = [];
      for (const key of keys) {
        if (key === "delete") {
          const { deleted } = api.invoke(
            Paths.KV.DeleteRange,
            encodeDeleteRangeRequest(RANGE),
            decodeDeleteRangeResponse,
          );
          if (deleted > 0) expected.unshift([mvcc.currentRevision, 0, deleted]);
        } else {
          put(key);
          if (!deletesOnly && key >= "b" && key < "f")
            expected.unshift([mvcc.currentRevision, 1, 0]);
        }
      }
      const counts = (row: Record<"revision" | "puts" | "deletes", number>) => [
        row.revision,
        row.puts,
        row.deletes,
      ];
      const request = encodeChangesRequest({ ...RANGE, limit, deletesOnly });
      const { changes, more } = api.invoke(Paths.Admin.Changes, request, decodeChangesResponse);
      assert.deepEqual(
        [changes.map(counts), more],
        [expected.slice(0, limit), expected.length > limit],
      );

      const upTo = mvcc.currentRevision;
      const scan = listChanges(mvcc, { from: "b", to: "f", upTo, limit, deletesOnly });
      let step = scan.next();
      for (let count = 1; !step.done; count++, step = scan.next()) {
        if (count !== stepCount) continue;
        api.complete(
          Paths.KV.Compact,
          encodeCompactionRequest({ revision: Math.max(1, upTo - 8), physical: true }),
        );
        // These writes reuse the slots and nodes that the compaction has freed.
        for (const key of "xyxybcbc") put(key);
      }
      const retained = expected.filter(([revision]) => revision! > mvcc.compactRevision);
      assert.deepEqual(step.value.map(counts), retained.slice(0, limit));
    },
  );
  fc.assert(property, { numRuns: 15 });
});

test("listing changes requires permission to read the range", () => {
  const member = startMemberWithAuth();
  member.addUser("reader", "words", ["b", "f"], "root");
  member.logIn("reader", "words");
  member.mustCall("reader", Paths.Admin.Changes, encodeChangesRequest(RANGE));
  const wider = encodeChangesRequest({ ...RANGE, rangeEnd: latin1Bytes("g") });
  assert.equal(
    member.callForError("reader", Paths.Admin.Changes, wider),
    Errors.PermissionDenied.message,
  );
});
