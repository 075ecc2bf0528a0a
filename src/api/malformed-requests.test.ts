// Every method must reject malformed requests. If one reached the Raft log, it could crash-loop the
// members that apply it.

import assert from "node:assert/strict";
import { test } from "node:test";
import { startSingleMember } from "../../test/simulation/test-cluster.ts";
import { decodePutResponse, encodePutRequest } from "../wire/generated/messages/rpc-kv.ts";
import { ProtoError } from "../wire/protobuf/reader.ts";
import { Code } from "../wire/status.ts";

const MALFORMED: readonly (readonly [string, Uint8Array])[] = [
  ["a truncated varint", Uint8Array.of(0x08)],
  ["an 11-byte varint", Uint8Array.of(0x08, ...Array<number>(10).fill(0xff), 1)],
  ["an overflowing varint", Uint8Array.of(0x08, ...Array<number>(9).fill(0xff), 2)],
  ["a truncated bytes field", Uint8Array.of(0x0a, 5, 1)],
  ["a group", Uint8Array.of(0x0b)],
  ["field number zero", Uint8Array.of(0x00, 1)],
  ["a truncated unknown field", Uint8Array.of(0xba, 0x3e, 9)],
];

for (const [what, message] of MALFORMED) {
  test(`all unary methods reject ${what}`, () => {
    const server = startSingleMember();
    for (const [path, method] of server.methods) {
      if (method.kind !== "unary") continue;
      let rejection: string;
      try {
        rejection = server.invokeForError(path, message);
      } catch (error) {
        // The transport converts this error to a response.
        assert.ok(error instanceof ProtoError, `${path}: ${error}`);
        continue;
      }
      assert.match(rejection, new RegExp(`^${Code.Internal} .*unmarshalling`), path);
    }
    const put = encodePutRequest({ key: Buffer.from("k") });
    const { header } = server.invoke("/etcdserverpb.KV/Put", put, decodePutResponse);
    assert.equal(header?.revision, 2);
  });
}
