// A read at a past revision keeps automatic compaction from removing it for five minutes. Only a
// permitted read at an existing revision may have that effect.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  encodePutRequest,
  encodeRangeRequest,
} from "../../../src/wire/generated/messages/rpc-kv.ts";
import { encodeTxnRequest } from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { type AuthFeature, bytes } from "../../simulation/features/auth.ts";
import { startMemberWithAuth } from "../../simulation/test-cluster.ts";
import { FakeStream } from "../../support/fake-call.ts";

type Read = (member: AuthFeature, key: Uint8Array, revision: number) => void;

const READS: Record<string, Read> = {
  Range(member, key, revision) {
    member.call("ann", Paths.KV.Range, encodeRangeRequest({ key, revision }));
  },
  RangeStream(member, key, revision) {
    const request = encodeRangeRequest({ key, revision });
    const call = new FakeStream(() => {}, member.metadata("ann"));
    member.served.callServerStream(Paths.KV.RangeStream, request, call);
    member.run(100);
  },
  "read-only Txn"(member, key, revision) {
    const success = [{ requestRange: { key, revision } }];
    member.call("ann", Paths.KV.Txn, encodeTxnRequest({ success }));
  },
  "Txn with a put"(member, key, revision) {
    const success = [{ requestRange: { key, revision } }, { requestPut: { key } }];
    member.call("ann", Paths.KV.Txn, encodeTxnRequest({ success }));
  },
};

/** Asserts what the member tells a leader that is about to compact. */
function assertNeeds({ served }: AuthFeature, revision: number): void {
  assert.equal(served.member.maintenance.scheduler.needs.report().neededRevision, revision);
}

for (const [name, read] of Object.entries(READS)) {
  test(`a ${name} protects its revision only if it is permitted and the revision exists`, () => {
    const member = startMemberWithAuth();
    member.mustCall("ann", Paths.KV.Put, encodePutRequest({ key: bytes("a") }));
    member.mustCall("ann", Paths.KV.Put, encodePutRequest({ key: bytes("a") }));
    // Let both writes leave the window, while keeping the token in use.
    for (let minute = 0; minute < 6; minute++) {
      member.run(60_000);
      READS["Range"]!(member, bytes("a"), 0);
    }
    read(member, bytes("a"), 2 ** 60);
    assertNeeds(member, 3);
    read(member, bytes("forbidden"), 1);
    assertNeeds(member, 3);
    read(member, bytes("a"), 2);
    assertNeeds(member, 2);
  });
}
