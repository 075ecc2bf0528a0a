import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { assertUntilCovered } from "../../../test/support/property.ts";
import { GeneratorJob, Job } from "../../base/job.ts";
import { txnCostBytes } from "../../state/accounting/quota.ts";
import { Errors } from "../../wire/errors.ts";
import type { DeleteRangeRequest } from "../../wire/generated/messages/rpc-kv.ts";
import {
  decodeTxnRequest,
  encodeTxnRequest,
  type RequestOp,
  type RequestOpInit,
  type TxnRequest,
} from "../../wire/generated/messages/rpc-txn.ts";
import { MAX_TOTAL_TXN_OPS, TxnCheck } from "./txn-check.ts";

const bytes = (text: string): Uint8Array => Buffer.from(text, "latin1");
const put = (key: string): RequestOpInit => ({
  requestPut: { key: bytes(key), value: bytes("v") },
});
const remove = (key: string, end = ""): RequestOpInit => ({
  requestDeleteRange: { key: bytes(key), rangeEnd: bytes(end) },
});
const nested = (success: RequestOpInit[], failure: RequestOpInit[] = []): RequestOpInit => ({
  requestTxn: { success, failure },
});

function run(request: Uint8Array, maxOps: number): TxnCheck {
  return Job.runSync(TxnCheck.run(request, 0, request.length, maxOps));
}

function check(success: RequestOpInit[], failure: RequestOpInit[] = [], maxOps = 128): unknown {
  return run(encodeTxnRequest({ success, failure }), maxOps).error;
}

test("a branch may put a key only once, but its deletes may overlap", () => {
  assert.equal(check([put("a"), put("b")]), null);
  assert.equal(check([put("a"), put("a")]), Errors.DuplicateKey);
  assert.equal(check([put("a")], [put("a")]), null);
  assert.equal(check([remove("a", "z"), remove("b")]), null);
});

test("a branch may not put and delete the same key", () => {
  assert.equal(check([put("b"), remove("a", "c")]), Errors.DuplicateKey);
  assert.equal(check([put("c"), remove("a", "c")]), null);
  assert.equal(check([put("z"), remove("a", "\0")]), Errors.DuplicateKey);
  assert.equal(check([put("a"), remove("a")]), Errors.DuplicateKey);
  assert.equal(check([put("a\0"), remove("a")]), null);
});

test("a nested transaction conflicts with its parent, but its two branches do not conflict", () => {
  assert.equal(check([nested([put("a")], [put("a")])]), null);
  assert.equal(check([nested([put("a")]), put("a")]), Errors.DuplicateKey);
  assert.equal(check([nested([put("a")]), nested([], [put("a")])]), Errors.DuplicateKey);
  assert.equal(check([nested([remove("a", "z")]), put("b")]), Errors.DuplicateKey);
  assert.equal(check([remove("a", "z"), nested([put("b")])]), Errors.DuplicateKey);
});

test("the number of operations is limited, including nested operations", () => {
  assert.equal(check([put("a"), put("b"), put("c")], [], 2), Errors.TooManyOps);
  assert.equal(check([nested([put("a"), put("b")])], [], 2), Errors.TooManyOps);
  assert.equal(check([nested([put("a")])], [], 2), null);
});

test("an empty operation or an empty key is rejected", () => {
  assert.equal(check([{}]), Errors.KeyNotFound);
  assert.equal(check([put("")]), Errors.EmptyKey);
  assert.equal(check([nested([remove("")])]), Errors.EmptyKey);
});

test("the total number of operations is limited regardless of nesting", () => {
  const list = (count: number, prefix = ""): RequestOpInit[] =>
    Array.from({ length: count }, (_, at) => put(`${prefix}${at}`));
  const groups = Array.from({ length: 100 }, (_, group) => nested(list(99, `${group} `)));
  assert.equal(check(groups, [], 1000), null);
  assert.equal(check([...groups, put("one more")], [], 1000), Errors.TooManyOps);
  assert.equal(check(list(MAX_TOTAL_TXN_OPS), list(MAX_TOTAL_TXN_OPS), MAX_TOTAL_TXN_OPS), null);
  // The operator may allow more.
  assert.equal(check(list(MAX_TOTAL_TXN_OPS + 1), [], MAX_TOTAL_TXN_OPS + 1), null);
  assert.equal(check(list(MAX_TOTAL_TXN_OPS + 1), [], MAX_TOTAL_TXN_OPS), Errors.TooManyOps);
  // Each nesting level adds to the cost of all operations inside it.
  const deep = (levels: number, ops: RequestOpInit[]): RequestOpInit[] =>
    levels === 0 ? ops : [nested(deep(levels - 1, ops))];
  assert.equal(check(deep(100, list(20))), null);
  assert.equal(check(deep(3, list(9000)), [], 9003), null);
  assert.equal(check(deep(100, list(2000)), [], 9000), Errors.TooManyOps);
});

/** A naive reference implementation of etcd's rules: every put is compared with every change. */
const Reference = {
  error({ compare, success, failure }: TxnRequest, maxOps: number): unknown {
    const count = Math.max(compare.length, success.length, failure.length);
    if (count > maxOps) return Errors.TooManyOps;
    if (compare.some(({ key }) => key.length === 0)) return Errors.EmptyKey;
    for (const op of [...success, ...failure]) {
      const { requestRange, requestPut, requestDeleteRange, requestTxn } = op;
      const operation = requestRange ?? requestPut ?? requestDeleteRange;
      if (operation === undefined && requestTxn === undefined) return Errors.KeyNotFound;
      if (operation?.key.length === 0) return Errors.EmptyKey;
      const error = requestTxn && Reference.error(requestTxn, maxOps - count);
      if (error) return error;
    }
    return null;
  },

  /** The changes of a branch, or null if two of them conflict. */
  changes(ops: readonly RequestOp[]): { puts: string[]; deletes: DeleteRangeRequest[] } | null {
    const deletes = ops.flatMap((op) => op.requestDeleteRange ?? []);
    const puts: string[] = [];
    const conflicts = (key: string): boolean =>
      puts.includes(key) || deletes.some((operation) => covers(operation, key));
    for (const { requestTxn } of ops) {
      if (requestTxn === undefined) continue;
      const [successChanges, failureChanges] = [requestTxn.success, requestTxn.failure].map(
        Reference.changes,
      );
      if (!successChanges || !failureChanges) return null;
      const both = [...successChanges.puts, ...failureChanges.puts];
      if (both.some(conflicts)) return null;
      puts.push(...both);
      deletes.push(...successChanges.deletes, ...failureChanges.deletes);
    }
    for (const { requestPut } of ops) {
      if (requestPut === undefined) continue;
      const key = Buffer.from(requestPut.key).toString("latin1");
      if (conflicts(key)) return null;
      puts.push(key);
    }
    return { puts, deletes };
  },
};

function covers({ key, rangeEnd }: DeleteRangeRequest, put: string): boolean {
  const [from, to] = [key, rangeEnd].map((part) => Buffer.from(part).toString("latin1"));
  if (to === "") return put === from;
  return put >= from! && (to === "\0" || put < to!);
}

const key = fc.constantFrom("", "a", "a", "b", "b", "c", "d", "e", "f", "g").map(bytes);
const end = fc.constantFrom("", "", "\0", "b", "c", "g").map(bytes);
const { ops } = fc.letrec<{ ops: RequestOpInit[]; op: RequestOpInit }>((tie) => ({
  op: fc.oneof(
    { maxDepth: 4, depthSize: "large" },
    { weight: 3, arbitrary: fc.record({ requestPut: fc.record({ key }) }) },
    { weight: 2, arbitrary: fc.record({ requestDeleteRange: fc.record({ key, rangeEnd: end }) }) },
    {
      weight: 1,
      arbitrary: fc.constantFrom<RequestOpInit>({}, { requestRange: { key: bytes("a") } }),
    },
    {
      weight: 6,
      arbitrary: fc.record({ requestTxn: fc.record({ success: tie("ops"), failure: tie("ops") }) }),
    },
  ),
  ops: fc.array(tie("op"), { maxLength: 3 }),
}));

test("random transactions get the same result as the reference implementation", () => {
  const seen = new Map<unknown, number>();
  const property = fc.property(
    ops,
    ops,
    fc.integer({ min: 2, max: 12 }),
    (success, failure, max) => {
      const request = decodeTxnRequest(encodeTxnRequest({ success, failure }));
      const isConflictFree = [success, failure].every((_, at) =>
        Reference.changes(at === 0 ? request.success : request.failure),
      );
      const expected =
        Reference.error(request, max) ?? (isConflictFree ? null : Errors.DuplicateKey);
      seen.set(expected, (seen.get(expected) ?? 0) + 1);
      const canonical = encodeTxnRequest(request);
      // The branches in the opposite order are another encoding of the same request.
      const swapped = Buffer.concat([encodeTxnRequest({ failure }), encodeTxnRequest({ success })]);
      for (const encoded of [canonical, swapped]) {
        const { error, body, costBytes } = run(encoded, max);
        assert.equal(error, expected);
        if (error !== null) continue;
        assert.deepEqual([...body], [...canonical]);
        assert.equal(costBytes, txnCostBytes(canonical, 0, canonical.length));
      }
    },
  );
  assertUntilCovered(property, {
    numRuns: 1500,
    isCovered: () => seen.size === 5 && Math.min(...seen.values()) > 20,
  });
});

test("any encoding has the result of its canonical form, or is malformed", () => {
  const seen = new Set<string>();
  const edit = fc.record({ at: fc.nat(), byte: fc.constantFrom(0, 2, 10, 18, 26, 34, 42, 128) });
  const property = fc.property(ops, fc.array(edit, { maxLength: 2 }), (success, edits) => {
    const compare = [{ key: bytes("a"), version: 1 }];
    const encoded = encodeTxnRequest({ compare, success: [...success, put("x")] });
    for (const { at, byte } of edits) encoded[at % encoded.length] = byte;
    let canonical: Uint8Array;
    try {
      canonical = encodeTxnRequest(decodeTxnRequest(encoded));
    } catch {
      seen.add("malformed");
      assert.throws(() => run(encoded, 128), { name: "ProtoError" });
      return;
    }
    const { error, body } = run(encoded, 128);
    assert.equal(error, run(canonical, 128).error);
    if (error !== null) return;
    assert.deepEqual([...body], [...canonical]);
    seen.add(Buffer.compare(encoded, canonical) === 0 ? "canonical" : "converted");
  });
  assertUntilCovered(property, { numRuns: 3000, isCovered: () => seen.size === 3 });
});

test("two nested transactions in one operation are merged before they are checked", () => {
  const half = encodeTxnRequest({ success: [nested([put("a")])] }).subarray(2);
  const request = Uint8Array.of(0x12, 2 * half.length, ...half, ...half);
  assert.equal(run(request, 128).error, Errors.DuplicateKey);
});

test("a large transaction is checked in many steps", () => {
  const success = Array.from({ length: 50 }, (_, group) =>
    nested(Array.from({ length: 70 }, (_, at) => put(`${group} ${at}`))),
  );
  const request = encodeTxnRequest({ success: [nested(success)] });
  const job = new GeneratorJob(TxnCheck.run(request, 0, request.length, 128));
  let steps = 1;
  while (!job.step()) steps++;
  assert.ok(steps > 10, `${steps} steps`);
  assert.equal(Buffer.compare(job.result.body, request), 0);
});
