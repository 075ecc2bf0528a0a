import assert from "node:assert/strict";
import { type TestContext, test } from "node:test";
import { inspect } from "node:util";
import fc from "fast-check";
import type { MemberApi } from "../../../test/simulation/member-api.ts";
import { startSingleMember } from "../../../test/simulation/test-cluster.ts";
import { SEED } from "../../../test/support/seed.ts";
import { Errors } from "../../wire/errors.ts";
import { encodePutRequest } from "../../wire/generated/messages/rpc-kv.ts";
import {
  CompareResult,
  decodeTxnRequest,
  decodeTxnResponse,
  encodeCompactionRequest,
  encodeTxnRequest,
  type RequestOpInit,
} from "../../wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../wire/generated/services.ts";

const key = Buffer.from("k");
const readAt = (revision: number) => ({ requestRange: { key, revision } });
const write = { requestPut: { key, value: Buffer.from("new") } };

/** The key's value is "2" at revision 2, and so on up to revision 5. */
function startWithKey(): MemberApi {
  const api = startSingleMember();
  for (const value of "2345")
    api.complete(Paths.KV.Put, encodePutRequest({ key, value: Buffer.from(value) }));
  return api;
}

function mixedMember(t: TestContext): MemberApi {
  const api = startWithKey();
  const { peerStatus } = api.member.cluster;
  t.mock.getter(Object.getPrototypeOf(peerStatus), "mayHaveEtcdPeer", function (this: unknown) {
    return this === peerStatus;
  });
  return api;
}

test("a write that reads an unavailable revision has no effect, even where reads are skipped", (t) => {
  const api = mixedMember(t);
  api.complete(Paths.KV.Compact, encodeCompactionRequest({ revision: 3 }));
  const proposals = t.mock.method(api.member.admission.chain, "throttleAndWrite");
  const errors = [1000, 2, -1].map((revision) => {
    const success = [write, { requestTxn: { success: [readAt(revision)] } }];
    return api.complete(Paths.KV.Txn, encodeTxnRequest({ success })).error;
  });
  assert.deepEqual(errors, [Errors.FutureRev, Errors.Compacted, Errors.Compacted]);
  assert.equal(api.member.status.revision, 5);
  for (const { arguments: args } of proposals.mock.calls)
    assert.doesNotMatch(inspect(decodeTxnRequest(args[2]), { depth: null }), / revision: [^0]/);
});

test("an unavailable revision fails a transaction exactly as it does without etcd members", (t) => {
  const [mixed, plain] = [mixedMember(t), startWithKey()];
  const leaf = fc.constantFrom(readAt(0), readAt(3), readAt(1e6));
  const txnOf = (op: fc.Arbitrary<RequestOpInit>) =>
    fc.record({
      // The key's version is never 0.
      compare: fc.subarray([
        { key, version: 0 },
        { key, result: CompareResult.GREATER },
      ]),
      success: fc.array(op, { maxLength: 2 }),
      failure: fc.array(op, { maxLength: 2 }),
    });
  const nested = txnOf(leaf).map((requestTxn) => ({ requestTxn }));
  fc.assert(
    fc.property(txnOf(fc.oneof(leaf, nested, nested, nested)), ({ compare, success, failure }) => {
      const txn = { compare, success: [...success, write], failure: [write, ...failure] };
      const [actual, expected] = [mixed, plain].map((api) => {
        const { error, response } = api.complete(Paths.KV.Txn, encodeTxnRequest(txn));
        const { succeeded, responses } = decodeTxnResponse(response ?? new Uint8Array(0));
        return { error, succeeded, responses, revision: api.member.status.revision };
      });
      assert.deepEqual(actual, expected);
    }),
    { seed: SEED, numRuns: 200 },
  );
});

test("an available revision is read, although the log entry does not name it", (t) => {
  const api = mixedMember(t);
  const proposals = t.mock.method(api.member.admission.chain, "throttleAndWrite");
  const nested = { compare: [{ key, version: 99 }], success: [readAt(2)], failure: [readAt(3)] };
  const success = [{ requestTxn: nested }, write, readAt(4), readAt(0)];
  const { responses } = api.invoke(Paths.KV.Txn, encodeTxnRequest({ success }), decodeTxnResponse);
  const ranges = [responses[0]!.responseTxn!.responses[0]!, ...responses.slice(2)];
  const values = ranges.map(({ responseRange }) => `${Buffer.from(responseRange!.kvs[0]!.value)}`);
  assert.deepEqual(values, ["3", "4", "new"]);
  const proposed = decodeTxnRequest(proposals.mock.calls[0]!.arguments[2]);
  assert.equal(proposed.success[2]!.requestRange!.revision, 0);
});

test("if a compaction overtakes the transaction, the error says that it may have been applied", (t) => {
  const api = mixedMember(t);
  api.call(Paths.KV.Compact, encodeCompactionRequest({ revision: 5 }));
  const { error } = api.complete(Paths.KV.Txn, encodeTxnRequest({ success: [write, readAt(2)] }));
  assert.match(error!.message, /may have been applied.*has been compacted/);
  assert.equal(api.member.status.revision, 6);
});
