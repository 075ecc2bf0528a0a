// Prefix quotas count only writes that were applied, and leak nothing to unauthorized users.
// `fixture.put` and `fixture.callForError` return the error message, or "" on success.

import assert from "node:assert/strict";
import { test } from "node:test";
import {
  decodeHealthReport,
  decodeQuotasResponse,
  type Problem,
} from "../../../src/wire/generated/messages/quorate.ts";
import {
  CompareResult,
  CompareTarget,
  encodeTxnRequest,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { encodeLockRequest } from "../../../src/wire/generated/messages/v3lock.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import type { AuthFeature } from "../../simulation/features/auth.ts";
import { bytes } from "../../simulation/features/auth.ts";
import { startMemberWithAuth } from "../../simulation/test-cluster.ts";

const { KV, Lock } = Paths;
const DENIED = "etcdserver: permission denied";
const KEYS = 100;

/** Encodes a transaction that puts `key` only if "a/leader" exists. No test creates that key. */
const conditionalPut = (key: string, value = ""): Uint8Array =>
  encodeTxnRequest({
    compare: [
      { key: bytes("a/leader"), target: CompareTarget.VERSION, result: CompareResult.GREATER },
    ],
    success: [{ requestPut: { key: bytes(key), value: bytes(value) } }],
  });

/** Sets a quota of "BYTES:KEYS" on the prefix "a/q/". The user mallory has no permissions. */
function memberWithQuota(limits: string): AuthFeature {
  const fixture = startMemberWithAuth();
  fixture.addUser("mallory", "mallory-password", /* range */ undefined, /* by */ "root");
  fixture.logIn("mallory", "mallory-password");
  assert.equal(fixture.put("root", "quorate.io/quotas/a/q/", { value: bytes(limits) }), "");
  return fixture;
}

test("transactions whose comparison fails consume no quota", () => {
  for (const limits of [`:${KEYS}`, "10K"]) {
    const fixture = memberWithQuota(limits);
    for (let i = 0; i < KEYS + 1; i++) {
      fixture.mustCall("ann", KV.Txn, conditionalPut(`a/q/${i}`, "v".repeat(200)));
    }
    assert.equal(fixture.put("ann", "a/q/real"), "");
  }
});

test("an unauthorized user's rejected puts consume no quota", () => {
  const fixture = memberWithQuota(`:${KEYS}`);
  for (let i = 0; i < KEYS + 1; i++) assert.equal(fixture.put("mallory", `a/q/${i}`), DENIED);
  assert.equal(fixture.put("ann", "a/q/real"), "");
});

test("an exhausted quota reveals neither keys nor sizes to an unauthorized user", () => {
  const fixture = memberWithQuota("1K:1");
  assert.equal(fixture.put("ann", "a/q/secret", { value: new Uint8Array(500) }), "");
  assert.match(fixture.put("ann", "a/q/other"), /exceeded: 1 of 1 keys/);
  for (const key of ["a/q/secret", "a/q/other"]) {
    for (const size of [1, 500, 5000]) {
      assert.equal(fixture.put("mallory", key, { value: new Uint8Array(size) }), DENIED);
      const txn = conditionalPut(key, "v".repeat(size));
      assert.equal(fixture.callForError("mallory", KV.Txn, txn), DENIED);
      // A large transaction takes a different path, which checks its keys incrementally.
      const large = conditionalPut(key, "v".repeat(20_000 + size));
      assert.equal(fixture.callForError("mallory", KV.Txn, large), DENIED);
    }
  }
  const lock = encodeLockRequest({ name: bytes("a/q") });
  assert.equal(fixture.callForError("mallory", Lock.Lock, lock), DENIED);
  assert.match(
    fixture.callForError("ann", KV.Txn, conditionalPut("a/q/more")),
    /exceeded: 1 of 1 keys/,
  );
  const large = conditionalPut("a/q/secret", "v".repeat(20_000));
  assert.match(fixture.callForError("ann", KV.Txn, large), /exceeded: \d+ of 1024 bytes/);
});

test("a full quota is a problem for everyone, but only administrators see its prefix", () => {
  const fixture = memberWithQuota(":1");
  assert.equal(fixture.put("ann", "a/q/secret"), "");
  const reportFor = (user: string) => {
    const call = fixture.call(user, Paths.Admin.Status);
    return decodeHealthReport(call.response!);
  };
  assert.match(reportFor("root").problems[0]!.summary, /^prefix quota a\/q\/ is 100% full/);
  const scraped = fixture.served.member.additions.health.scrapedReport("unauthenticated")!;
  for (const { problems, prefixQuotas } of [reportFor("mallory"), scraped]) {
    assert.deepEqual(
      [problems.map(({ code }) => code), prefixQuotas],
      [["prefix-quota", "no-backups"], []],
    );
    const [{ summary, details }] = problems as [Problem];
    assert.doesNotMatch(`${summary} ${details}`, /a\/q|1 of 1/);
  }
});

test("a lock is granted under a full quota", () => {
  const fixture = memberWithQuota(":0");
  fixture.mustCall("ann", Lock.Lock, encodeLockRequest({ name: bytes("a/q/claim") }));
});

test("a user sees the quotas of their own prefixes, and no others", () => {
  const fixture = memberWithQuota(":5");
  for (const prefix of ["", "z/"])
    assert.equal(fixture.put("root", `quorate.io/quotas/${prefix}`, { value: bytes(":1") }), "");
  fixture.addUser("part", "password", ["a/q/1", "a/q/2"], "root");
  fixture.logIn("part", "password");
  assert.equal(fixture.put("ann", "a/q/job"), "");
  const quotasOf = (user: string): string[] =>
    decodeQuotasResponse(fixture.call(user, Paths.Admin.Quotas).response!).quotas.map(
      ({ prefix, keys }) => `${Buffer.from(prefix)}=${keys}`,
    );
  assert.deepEqual(quotasOf("ann"), ["a/q/=1"]);
  assert.deepEqual([quotasOf("part"), quotasOf("mallory")], [[], []]);
  assert.equal(quotasOf("root").length, 3);
  assert.equal(fixture.callForError("", Paths.Admin.Quotas), "etcdserver: user name is empty");
});
