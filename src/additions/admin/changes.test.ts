import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { startMemberWithAuth, startSingleMember } from "../../../test/simulation/test-cluster.ts";
import { overrideLimits } from "../../../test/support/override-limits.ts";
import { latin1, latin1Bytes } from "../../base/latin1.ts";
import { listChanges, listDeletedKeys } from "../../state/mvcc/range-history.ts";
import { Errors } from "../../wire/errors.ts";
import {
  type DeletedKey,
  decodeChangesResponse,
  decodeDeletedKeysResponse,
  encodeChangesRequest,
  encodeDeletedKeysRequest,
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

test("pages list each deleted key once, and none that exists or is outside the range", () => {
  overrideLimits({ MAX_SCANNED_KEYS_PER_STEP: 2, MAX_DELETED_KEY_BYTES: 3 });
  const name = fc.constantFrom(..."abcdef");
  const writes = fc.array(fc.tuple(name, fc.option(name, { freq: 2 })), {
    minLength: 25,
    maxLength: 40,
  });
  const property = fc.property(writes, fc.integer({ min: 1, max: 4 }), (steps, limit) => {
    const api = startSingleMember();
    const { mvcc } = api.member;
    const put = (key: string) =>
      api.complete(Paths.KV.Put, encodePutRequest({ key: latin1Bytes(key) }));
    /** The revision of each key's deletion, or 0 while it exists. */
    const model = new Map<string, number>();
    for (const [key, end] of steps) {
      if (end === null || end <= key) {
        put(key);
        model.set(key, 0);
        continue;
      }
      const range = { key: latin1Bytes(key), rangeEnd: latin1Bytes(end) };
      api.complete(Paths.KV.DeleteRange, encodeDeleteRangeRequest(range));
      for (const [other, revision] of model) {
        if (revision === 0 && key <= other && other < end) model.set(other, mvcc.currentRevision);
      }
    }
    const expected = [...model]
      .filter(([key, revision]) => revision > 0 && "b" <= key && key < "f")
      .map(([key, revision]) => ({ key, revision }))
      .sort((a, b) => b.revision - a.revision || (a.key < b.key ? -1 : 1));
    const list = (after: Partial<DeletedKey> | undefined) => {
      const request = encodeDeletedKeysRequest({ ...RANGE, limit, after });
      return api.invoke(Paths.Admin.DeletedKeys, request, decodeDeletedKeysResponse);
    };
    const listed: DeletedKey[] = [];
    do {
      const { keys, count } = list(listed.at(-1));
      assert.equal(count, expected.length - listed.length);
      assert.equal(keys.length, Math.min(count, limit, 3));
      listed.push(...keys);
    } while (listed.length < expected.length);
    assert.deepEqual(
      listed.map(({ key, revision }) => ({ key: latin1(key), revision })),
      expected,
    );
    for (const outside of ["", "z"]) {
      assert.equal(list({ key: latin1Bytes(outside), revision: 999 }).count, expected.length);
    }

    const scan = listDeletedKeys(mvcc, {
      from: "b",
      to: "f",
      after: undefined,
      limit: 9,
      maxKeyBytes: 9,
    });
    let step = scan.next();
    const revision = Math.max(1, mvcc.currentRevision - 3);
    api.complete(Paths.KV.Compact, encodeCompactionRequest({ revision, physical: true }));
    // These writes reuse the slots that the compaction has freed.
    for (const key of "wxyz") put(key);
    while (!step.done) step = scan.next();
    const keys = expected.filter((deletion) => deletion.revision > revision);
    assert.deepEqual(step.value, { keys, count: keys.length });
  });
  fc.assert(property, { numRuns: 15 });
});

test("listing changes or deleted keys requires permission to read the range", () => {
  const member = startMemberWithAuth();
  member.addUser("reader", "words", ["b", "f"], "root");
  member.logIn("reader", "words");
  for (const [path, encode] of [
    [Paths.Admin.Changes, encodeChangesRequest],
    [Paths.Admin.DeletedKeys, encodeDeletedKeysRequest],
  ] as const) {
    for (const serializable of [false, true]) {
      member.mustCall("reader", path, encode({ ...RANGE, serializable }));
      const wider = encode({ ...RANGE, serializable, rangeEnd: latin1Bytes("g") });
      assert.equal(member.callForError("reader", path, wider), Errors.PermissionDenied.message);
    }
  }
});
