// Fuzz targets for protobuf and its JSON mapping. Both are differential: Quorate has several
// decoders for the same message, and a request that one validates and another rejects would throw
// after commit.

import assert from "node:assert/strict";
import { hasTooManyTxnElements, parseWatchRequest } from "../../src/wire/element-limits.ts";
import {
  decodeInternalRaftRequest,
  encodeInternalRaftRequest,
  InternalRaftRequest_DESCRIPTOR,
} from "../../src/wire/generated/messages/raft-internal.ts";
import {
  decodeDeleteRangeRequest,
  decodePutRequest,
  decodeRangeRequest,
  PutRequest_DESCRIPTOR,
  RangeRequest_DESCRIPTOR,
} from "../../src/wire/generated/messages/rpc-kv.ts";
import {
  encodeTxnRequest,
  TxnRequest_DESCRIPTOR,
} from "../../src/wire/generated/messages/rpc-txn.ts";
import { WatchRequest_DESCRIPTOR } from "../../src/wire/generated/messages/rpc-watch.ts";
import { Proposal, readProposal } from "../../src/wire/internal-raft-request.ts";
import { JsonMessageReader } from "../../src/wire/json/message-reader.ts";
import { JsonError } from "../../src/wire/json/scanner.ts";
import { toJson } from "../../src/wire/json/to-json.ts";
import {
  DeleteView,
  PutView,
  RangeView,
  viewDelete,
  viewPut,
  viewRange,
} from "../../src/wire/kv-requests.ts";
import type { MessageDescriptor } from "../../src/wire/protobuf/descriptor.ts";
import { decodeMessage, encodeMessage } from "../../src/wire/protobuf/message-codec.ts";
import { ProtoError } from "../../src/wire/protobuf/reader.ts";
import { chunksOf, type FuzzTarget, tryParse, withSelector } from "./target.ts";

const key = Buffer.from("key");
const PUT = { key, value: Buffer.from("value"), lease: -7n, prevKv: true };
const RANGE = { key, rangeEnd: key, limit: 500, revision: 2 ** 40, keysOnly: true };
const TXN = {
  compare: [{ key, modRevision: 5 }],
  success: [{ requestPut: PUT }, { requestTxn: { failure: [{ requestDeleteRange: { key } }] } }],
  failure: [{ requestRange: RANGE }],
};
const EXAMPLES: readonly (readonly [MessageDescriptor, unknown])[] = [
  [PutRequest_DESCRIPTOR, PUT],
  [RangeRequest_DESCRIPTOR, RANGE],
  [TxnRequest_DESCRIPTOR, TXN],
  [WatchRequest_DESCRIPTOR, { createRequest: { key, filters: [0, 1], startRevision: 3 } }],
  [InternalRaftRequest_DESCRIPTOR, { header: { username: "ü" }, authUserAdd: { name: "a\n" } }],
];

/** Checks a zero-copy reader of the request path against the generated decoder. */
function checkView<View extends object>(
  input: Uint8Array,
  view: View,
  read: (bytes: Uint8Array, start: number, end: number, out: View) => void,
  decode: (bytes: Uint8Array) => object,
): void {
  const message = tryParse(ProtoError, () => decode(input));
  const fields = tryParse(ProtoError, () => {
    read(input, 0, input.length, view);
    return view as Record<string, number>;
  });
  assert.equal(fields === undefined, message === undefined, `${read.name} accepts other inputs`);
  if (message === undefined || fields === undefined) return;
  for (const [name, expected] of Object.entries(message)) {
    const actual: unknown =
      expected instanceof Uint8Array
        ? input.subarray(fields[`${name}Start`], fields[`${name}End`])
        : fields[name];
    assert.deepEqual(actual, expected, `${read.name} disagrees on ${name}`);
  }
}

/** Input: an encoded message, which is decoded as each of several types. */
export const protobuf: FuzzTarget = {
  seeds: () => [
    ...EXAMPLES.map(([descriptor, example]) => encodeMessage(descriptor, example)),
    encodeInternalRaftRequest({ header: { username: "root", authRevision: 3 }, txn: TXN }),
    encodeTxnRequest({}),
  ],
  run(buffer) {
    const input = new Uint8Array(buffer);
    checkView(input, new PutView(), viewPut, decodePutRequest);
    checkView(input, new RangeView(), viewRange, decodeRangeRequest);
    checkView(input, new DeleteView(), viewDelete, decodeDeleteRangeRequest);
    tryParse(ProtoError, () => hasTooManyTxnElements(input, 0, input.length, 4));
    tryParse(ProtoError, () => parseWatchRequest(input));
    tryParse(ProtoError, () => readProposal(input, new Proposal()));
    tryParse(ProtoError, () => JSON.parse(toJson(TxnRequest_DESCRIPTOR, input)));

    const generated = tryParse(ProtoError, () => decodeInternalRaftRequest(input));
    const generic = tryParse(ProtoError, () =>
      decodeMessage(InternalRaftRequest_DESCRIPTOR, input),
    );
    assert.deepEqual(generic, generated);
    if (generated === undefined) return;
    const encoded = encodeInternalRaftRequest(generated);
    assert.deepEqual(encodeInternalRaftRequest(decodeInternalRaftRequest(encoded)), encoded);
  },
};

/** Returns the first JSON value in `chunks` as protobuf, or undefined if there is no valid one. */
function readJson(descriptor: MessageDescriptor, chunks: Uint8Array[]): Uint8Array | undefined {
  const reader = new JsonMessageReader(descriptor);
  return tryParse(JsonError, () => {
    for (const chunk of chunks) {
      reader.push(chunk, 0, chunk.length);
      if (reader.isDone) break;
    }
    return reader.isDone || reader.finish() ? new Uint8Array(reader.takeMessage()) : undefined;
  });
}

/** Input: a byte that selects the message type and a chunk size, then JSON text. */
export const json: FuzzTarget = {
  seeds: () => [
    ...EXAMPLES.map(([descriptor, example], index) =>
      withSelector(index, toJson(descriptor, encodeMessage(descriptor, example))),
    ),
    withSelector(1, '{"limit":1.5e3,"sort_order":"ASCEND","x":[null,{"\\ud83d\\ude00":true}]}'),
  ],
  run(input) {
    const selector = input[0] ?? 0;
    const [descriptor] = EXAMPLES[selector % EXAMPLES.length]!;
    const text = input.subarray(1);
    const encoded = readJson(descriptor, chunksOf(text, 0));
    const chunked = readJson(descriptor, chunksOf(text, 1 + (selector >> 4)));
    assert.deepEqual(chunked, encoded, "the result depends on chunk boundaries");
    // Well-formed JSON can still exceed the protobuf decoder's nesting limit.
    if (!encoded || !tryParse(ProtoError, () => decodeMessage(descriptor, encoded))) return;
    const printed = toJson(descriptor, encoded);
    const reread = readJson(descriptor, [Buffer.from(printed)]);
    assert.ok(reread, `our own output is rejected: ${printed}`);
    assert.deepEqual(JSON.parse(toJson(descriptor, reread)), JSON.parse(printed));
  },
};
