// Checks that the hand-written hot-path codecs agree with the generated codecs.

import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { Errors } from "./errors.ts";
import { decodeKeyValue, encodeKeyValue } from "./generated/messages/kv.ts";
import {
  decodeInternalRaftRequest,
  encodeInternalRaftRequest,
} from "./generated/messages/raft-internal.ts";
import { decodeResponseHeader, encodeResponseHeader } from "./generated/messages/rpc.ts";
import {
  decodeDeleteRangeRequest,
  decodePutRequest,
  decodeRangeRequest,
  encodeDeleteRangeRequest,
  encodePutRequest,
  encodeRangeRequest,
  encodeRangeResponse,
} from "./generated/messages/rpc-kv.ts";
import {
  Proposal,
  RequestField,
  readProposal,
  sizeOfProposal,
  writeProposal,
} from "./internal-raft-request.ts";
import { KeyValueView, sizeKeyValueOf, viewKeyValue, writeKeyValueOf } from "./key-value.ts";
import { DeleteView, PutView, RangeView, viewDelete, viewPut, viewRange } from "./kv-requests.ts";
import { HeaderTemplate, sizeRangeResponse, writeRangeResponse } from "./kv-responses.ts";
import { ProtoError } from "./protobuf/reader.ts";
import { Code } from "./status.ts";

const MAX_LOW_48 = 2 ** 48 - 1;
const int64 = fc.oneof(
  fc.nat(200),
  fc.integer({ min: Number.MIN_SAFE_INTEGER, max: Number.MAX_SAFE_INTEGER }),
);
const counter = fc.oneof(fc.nat(200), fc.nat(2 ** 31 - 1), fc.maxSafeNat());
const lease = fc.oneof(fc.constant(0n), fc.bigInt(-(2n ** 63n), 2n ** 63n - 1n));
const idLow48 = fc.oneof(
  fc.nat(300),
  fc.maxSafeNat().map((value) => value % (MAX_LOW_48 + 1)),
);

/** Surrounds `body` with other bytes, like a request in a read buffer. */
function embed(body: Uint8Array, pad: number): Uint8Array {
  const padded = new Uint8Array(body.length + 2 * pad).fill(0x0a);
  padded.set(body, pad);
  return padded;
}

test("viewPut agrees with decodePutRequest", () => {
  const out = new PutView();
  const request = fc.record({
    key: fc.uint8Array({ maxLength: 200 }),
    value: fc.uint8Array({ maxLength: 200 }),
    lease,
    prevKv: fc.boolean(),
    ignoreValue: fc.boolean(),
    ignoreLease: fc.boolean(),
  });
  fc.assert(
    fc.property(request, fc.nat(5), (init, pad) => {
      const bytes = embed(encodePutRequest(init), pad);
      viewPut(bytes, pad, bytes.length - pad, out);
      assert.deepEqual(bytes.slice(out.keyStart, out.keyEnd), init.key);
      assert.deepEqual(bytes.slice(out.valueStart, out.valueEnd), init.value);
      const { lease, prevKv, ignoreValue, ignoreLease } = out;
      const { key: _key, value: _value, ...rest } = init;
      assert.deepEqual({ lease, prevKv, ignoreValue, ignoreLease }, rest);
    }),
  );
});

test("viewRange agrees with decodeRangeRequest", () => {
  const out = new RangeView();
  const request = fc.record({
    key: fc.uint8Array({ maxLength: 20 }),
    rangeEnd: fc.uint8Array({ maxLength: 20 }),
    limit: int64,
    revision: int64,
    sortOrder: fc.constantFrom(0 as const, 1 as const, 2 as const),
    sortTarget: fc.constantFrom(0 as const, 3 as const, 4 as const),
    serializable: fc.boolean(),
    keysOnly: fc.boolean(),
    countOnly: fc.boolean(),
    minModRevision: int64,
    maxModRevision: int64,
    minCreateRevision: int64,
    maxCreateRevision: int64,
  });
  fc.assert(
    fc.property(request, fc.nat(5), (init, pad) => {
      const bytes = embed(encodeRangeRequest(init), pad);
      viewRange(bytes, pad, bytes.length - pad, out);
      const { keyStart, keyEnd, rangeEndStart, rangeEndEnd, ...rest } = out;
      const key = bytes.slice(keyStart, keyEnd);
      const rangeEnd = bytes.slice(rangeEndStart, rangeEndEnd);
      assert.deepEqual({ key, rangeEnd, ...rest }, { ...init });
    }),
  );
});

test("viewDelete agrees with decodeDeleteRangeRequest", () => {
  const out = new DeleteView();
  const request = fc.record({
    key: fc.uint8Array({ maxLength: 20 }),
    rangeEnd: fc.uint8Array({ maxLength: 20 }),
    prevKv: fc.boolean(),
  });
  fc.assert(
    fc.property(request, fc.nat(5), (init, pad) => {
      const bytes = embed(encodeDeleteRangeRequest(init), pad);
      viewDelete(bytes, pad, bytes.length - pad, out);
      const key = bytes.slice(out.keyStart, out.keyEnd);
      const rangeEnd = bytes.slice(out.rangeEndStart, out.rangeEndEnd);
      assert.deepEqual({ key, rangeEnd, prevKv: out.prevKv }, { ...init });
    }),
  );
});

test("the hand-written readers accept and reject the same input as the generated decoders", () => {
  const put = new PutView();
  const range = new RangeView();
  const deletion = new DeleteView();
  const fails = (run: () => void): boolean => {
    try {
      run();
      return false;
    } catch (error) {
      assert.ok(error instanceof ProtoError);
      return true;
    }
  };
  fc.assert(
    fc.property(fc.uint8Array({ maxLength: 16 }), (bytes) => {
      assert.equal(
        fails(() => viewPut(bytes, 0, bytes.length, put)),
        fails(() => decodePutRequest(bytes)),
      );
      assert.equal(
        fails(() => viewRange(bytes, 0, bytes.length, range)),
        fails(() => decodeRangeRequest(bytes)),
      );
      assert.equal(
        fails(() => viewDelete(bytes, 0, bytes.length, deletion)),
        fails(() => decodeDeleteRangeRequest(bytes)),
      );
      fails(() => readProposal(bytes, new Proposal()));
      fails(() => viewKeyValue(bytes, 0, bytes.length, new KeyValueView()));
    }),
    { numRuns: 2000 },
  );
});

test("a reused view keeps nothing of the previous message", () => {
  const put = new PutView();
  const full = encodePutRequest({ key: Uint8Array.of(1), value: Uint8Array.of(2), lease: 5n });
  viewPut(full, 0, full.length, put);
  viewPut(full, 0, 0, put);
  assert.deepEqual(put, new PutView());
  const range = new RangeView();
  const other = encodeRangeRequest({ key: Uint8Array.of(1), limit: 3, maxModRevision: 9 });
  viewRange(other, 0, other.length, range);
  viewRange(other, 0, 0, range);
  assert.deepEqual(range, new RangeView());
});

test("writeKeyValueOf agrees with encodeKeyValue", () => {
  const parts = fc.record({
    key: fc.uint8Array({ maxLength: 200 }),
    createRevision: counter,
    modRevision: counter,
    version: counter,
    value: fc.uint8Array({ maxLength: 300 }),
    lease,
  });
  fc.assert(
    fc.property(parts, fc.nat(5), (kv, pad) => {
      const { createRevision, modRevision, version } = kv;
      const expected = encodeKeyValue(kv);
      const size = sizeKeyValueOf(
        kv.key.length,
        createRevision,
        modRevision,
        version,
        kv.value.length,
        kv.lease,
      );
      assert.equal(size, expected.length);
      const target = new Uint8Array(size + 2 * pad);
      const end = writeKeyValueOf(
        target,
        pad,
        embed(kv.key, pad),
        pad,
        pad + kv.key.length,
        createRevision,
        modRevision,
        version,
        embed(kv.value, pad),
        pad,
        pad + kv.value.length,
        kv.lease,
      );
      assert.equal(end, pad + size);
      assert.deepEqual(target.slice(pad, end), expected);
      const view = new KeyValueView();
      viewKeyValue(target, pad, end, view);
      assert.deepEqual(target.slice(view.keyStart, view.keyEnd), kv.key);
      assert.deepEqual(target.slice(view.valueStart, view.valueEnd), kv.value);
      assert.deepEqual(
        [view.createRevision, view.modRevision, view.version, view.lease],
        [createRevision, modRevision, version, kv.lease],
      );
      assert.deepEqual(decodeKeyValue(expected).lease, kv.lease);
    }),
  );
});

test("writeProposal agrees with encodeInternalRaftRequest", () => {
  const put = encodePutRequest({ key: Uint8Array.of(1, 2), value: new Uint8Array(100) });
  fc.assert(
    fc.property(
      fc.nat(0xffff),
      idLow48,
      fc.boolean(),
      fc.option(fc.string({ minLength: 1, maxLength: 20 }), { nil: "" }),
      counter,
      fc.nat(5),
      (high, low, isAuth, username, authRevision, pad) => {
        const id = (BigInt(high) << 48n) | BigInt(low);
        const field = isAuth ? RequestField.AuthUserAdd : RequestField.Put;
        // Our header always contains the ID, even if it is zero. Real member IDs are never zero.
        fc.pre(id !== 0n);
        const expected = encodeInternalRaftRequest({
          header: { id, username, authRevision },
          ...(isAuth ? { authUserAdd: put } : { put }),
        });
        const size = sizeOfProposal(high, low, field, put.length, username, authRevision);
        assert.equal(size, expected.length);
        const target = new Uint8Array(size + pad);
        const source = embed(put, pad);
        const to = pad + put.length;
        const end = writeProposal(
          target,
          pad,
          high,
          low,
          field,
          source,
          pad,
          to,
          username,
          authRevision,
        );
        assert.equal(end, pad + size);
        assert.deepEqual(target.slice(pad), expected);
        const out = new Proposal();
        readProposal(target, out, pad, end);
        assert.deepEqual(target.slice(out.start, out.end), put);
        assert.deepEqual(
          [out.idHigh, out.idLow48, out.field, out.username, out.authRevision],
          [high, low, field, username, authRevision],
        );
      },
    ),
  );
});

test("a reused Proposal does not keep the previous entry's user", () => {
  const out = new Proposal();
  const first = encodeInternalRaftRequest({
    header: { id: 1n, username: "root", authRevision: 4 },
    txn: {},
  });
  readProposal(first, out);
  assert.deepEqual([out.field, out.end - out.start], [RequestField.Txn, 0]);
  readProposal(encodeInternalRaftRequest({}), out);
  assert.deepEqual(out, new Proposal());
});

test("the legacy request ID in field 1 is read, and takes precedence over the header", () => {
  const out = new Proposal();
  const id = (0xabcdn << 48n) | 0x123456789abcn;
  for (const header of [undefined, { id: 7n }]) {
    const entry = encodeInternalRaftRequest({ id, header, leaseRevoke: { id: 5n } });
    readProposal(entry, out);
    assert.deepEqual([out.idHigh, out.idLow48], [0xabcd, 0x123456789abc]);
    assert.equal(out.field, RequestField.LeaseRevoke);
  }
  readProposal(encodeInternalRaftRequest({ id: 0n, header: { id: 7n }, range: {} }), out);
  assert.equal(out.idLow48, 7);
});

test("an entry with two requests is malformed; an unknown request is reported by number", () => {
  const out = new Proposal();
  const put = encodeInternalRaftRequest({ header: { id: 1n }, put: {}, txn: {} });
  assert.throws(() => readProposal(put, out), ProtoError);
  // field 77, length-delimited, one byte
  readProposal(Uint8Array.of(0xea, 0x04, 0x01, 0xff), out);
  assert.deepEqual([out.field, out.end - out.start], [77, 1]);
  // An unknown field next to a known request is ignored, in either order.
  const known = encodeInternalRaftRequest({ leaseRevoke: { id: 5n } });
  for (const entry of [
    [0xea, 0x04, 0x01, 0xff, ...known],
    [...known, 0xea, 0x04, 0x01, 0xff],
  ]) {
    readProposal(Uint8Array.from(entry), out);
    assert.deepEqual([out.field, out.end - out.start], [RequestField.LeaseRevoke, 2]);
  }
});

test("RequestField matches the field numbers in the schema", () => {
  for (const [name, number] of Object.entries(RequestField)) {
    if (name === "None" || name === "V2") continue;
    const property = name.charAt(0).toLowerCase() + name.slice(1);
    const entry = encodeInternalRaftRequest({ [property]: {} });
    const out = new Proposal();
    readProposal(entry, out);
    assert.equal(out.field, number, name);
    const decoded = decodeInternalRaftRequest(entry) as unknown as Record<string, unknown>;
    assert.notEqual(decoded[property], undefined, name);
  }
});

test("responses written with a HeaderTemplate agree with the generated encoders", () => {
  const uint64 = fc.bigInt(0n, 2n ** 64n - 1n);
  const record = fc.uint8Array({ maxLength: 200 });
  fc.assert(
    fc.property(
      fc.tuple(uint64, uint64, counter, counter),
      fc.array(record, { maxLength: 5 }),
      fc.boolean(),
      counter,
      ([clusterId, memberId, revision, raftTerm], kvs, more, count) => {
        const template = new HeaderTemplate(clusterId, memberId);
        const header = encodeResponseHeader({ clusterId, memberId, revision, raftTerm });
        assert.deepEqual(template.encode(revision, raftTerm), header);
        assert.equal(decodeResponseHeader(header).memberId, memberId);

        const columns = {
          buffers: kvs.map((kv) => embed(kv, 3)),
          starts: kvs.map(() => 3),
          ends: kvs.map((kv) => 3 + kv.length),
          count: kvs.length,
        };
        const expected = encodeRangeResponse({ header, kvs, more, count });
        const size = sizeRangeResponse(template, revision, raftTerm, columns, more, count);
        assert.equal(size, expected.length);
        const target = new Uint8Array(size + 1);
        writeRangeResponse(target, 1, template, revision, raftTerm, columns, more, count);
        assert.deepEqual(target.slice(1), expected);
      },
    ),
  );
});

test("there are 63 errors with eleven codes, each with the right prefix", () => {
  const all = Object.values(Errors);
  assert.equal(all.length, 63);
  assert.equal(new Set(all.map(({ message }) => message)).size, 63);
  assert.equal(new Set(all.map(({ code }) => code)).size, 11);
  assert.ok(all.every(({ message }) => message.startsWith("etcdserver: ")));
  assert.deepEqual(
    { ...Errors.Compacted },
    {
      code: Code.OutOfRange,
      message: "etcdserver: mvcc: required revision has been compacted",
    },
  );
});
