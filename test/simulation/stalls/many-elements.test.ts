// A 1 MB request can contain hundreds of thousands of empty elements. Decoding them would block the
// event loop for about 250 ms, so the member must reject the request before decoding it.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Errors } from "../../../src/wire/errors.ts";
import { encodeMemberAddRequest } from "../../../src/wire/generated/messages/rpc-cluster.ts";
import {
  encodeTxnRequest,
  type RequestOpInit,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { encodeWatchRequest } from "../../../src/wire/generated/messages/rpc-watch.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { ProtoError, Reader } from "../../../src/wire/protobuf/reader.ts";
import { FakeStream } from "../../support/fake-call.ts";
import { startMemberWithAuth } from "../test-cluster.ts";

const COUNT = 500_000;
const MAX_DECODED = 50_000;

test("a request with too many elements is rejected before they are decoded", () => {
  const authMember = startMemberWithAuth();
  let read = 0;
  const { enter, int32, string } = Reader.prototype;
  Reader.prototype.enter = function () {
    read++;
    return enter.call(this);
  };
  Reader.prototype.int32 = function () {
    read++;
    return int32.call(this);
  };
  Reader.prototype.string = function () {
    read++;
    return string.call(this);
  };
  const assertFewDecoded = (what: string, send: () => void): void => {
    read = 0;
    send();
    assert.ok(read <= MAX_DECODED, `${what}: ${read} elements`);
  };
  const many = <T>(element: T): T[] => new Array<T>(COUNT).fill(element);
  const nested = (success: RequestOpInit[]): Uint8Array =>
    encodeTxnRequest({ success: [{ requestTxn: { success } }] });
  try {
    const txns = [
      encodeTxnRequest({ success: many({}) }),
      encodeTxnRequest({ compare: many({}) }),
      nested(many({})),
    ];
    for (const txn of txns) {
      assertFewDecoded("transaction", () => {
        assert.equal(authMember.callForError("ann", Paths.KV.Txn, txn), Errors.TooManyOps.message);
      });
    }
    const watch = encodeWatchRequest({ createRequest: { key: Buffer.of(97), filters: many(0) } });
    assertFewDecoded("filters", () => {
      const stream = authMember.served.open(Paths.Watch.Watch, new FakeStream(() => {}));
      assert.throws(() => stream.onMessage(watch, 0, watch.length), ProtoError);
    });
    const urls = encodeMemberAddRequest({ peerURLs: many("") });
    assertFewDecoded("URLs", () => {
      const rejection = authMember.callForError("root", Paths.Cluster.MemberAdd, urls);
      assert.equal(rejection, Errors.MemberBadURLs.message);
    });
  } finally {
    Object.assign(Reader.prototype, { enter, int32, string });
  }
});
