import assert from "node:assert/strict";
import { test } from "node:test";
import { bytes } from "../../../test/model/applied-state.ts";
import { AuthFixture } from "../../../test/model/auth-fixture.ts";
import { Errors } from "../../wire/errors.ts";
import { encodeAuthUserAddRequest } from "../../wire/generated/messages/rpc-auth.ts";
import {
  encodeDeleteRangeRequest,
  encodeRangeRequest,
} from "../../wire/generated/messages/rpc-kv.ts";
import type { RequestOpInit } from "../../wire/generated/messages/rpc-txn.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";

const { PermissionDenied, UserEmpty, UserNotFound, AuthOldRevision } = Errors;

/** ann may read and write [a, b), read c and write d. */
function withAnn(): AuthFixture {
  const s = new AuthFixture();
  s.user("ann", "rw a b", "r c", "w d");
  for (const key of ["a1", "c", "d", "secret"]) s.put(key, "old");
  s.enable();
  return s.as("ann");
}

test("a user can access exactly the keys that the roles allow", () => {
  const s = withAnn();
  assert.equal(s.put("a1").error, null);
  assert.equal(s.put("d").error, null);
  assert.equal(s.put("c").error, PermissionDenied);
  assert.equal(s.put("d", "", { prevKv: true }).error, PermissionDenied);
  const read = (key: string, rangeEnd = ""): unknown => {
    const request = encodeRangeRequest({ key: bytes(key), rangeEnd: bytes(rangeEnd) });
    return s.apply(RequestField.Range, request).error;
  };
  assert.equal(read("c"), null);
  assert.equal(read("a", "b"), null);
  assert.equal(read("a", "b\0"), PermissionDenied);
  assert.equal(read("a", "\0"), PermissionDenied);
  const deleteError = (prevKv: boolean): unknown => {
    const request = encodeDeleteRangeRequest({ key: bytes("d"), prevKv });
    return s.apply(RequestField.DeleteRange, request).error;
  };
  assert.equal(deleteError(/* prevKv */ true), PermissionDenied);
  assert.equal(deleteError(/* prevKv */ false), null);
});

test("a request with no user, an unknown user or an old auth revision is rejected", () => {
  const s = withAnn();
  const { revision } = s.state.authStore;
  s.authInfo = { username: "", authRevision: 0 };
  assert.equal(s.put("a1").error, UserEmpty);
  s.authInfo = { username: "bo", authRevision: revision };
  assert.equal(s.put("a1").error, PermissionDenied);
  s.as("root").permit("ann", "rw z");
  for (const username of ["ann", "root"]) {
    s.authInfo = { username, authRevision: revision };
    assert.equal(s.put("a1").error, AuthOldRevision);
  }
  assert.equal(s.as("ann").put("z").error, null);
});

test("only administrators can change users, and this is checked before alarms", () => {
  const s = withAnn();
  const add = (): unknown =>
    s.apply(RequestField.AuthUserAdd, encodeAuthUserAddRequest({ name: "eve" })).error;
  assert.equal(add(), PermissionDenied);
  assert.equal(s.as("bo").apply(RequestField.AuthDisable).error, UserNotFound);
  assert.equal(s.as("").apply(RequestField.AuthDisable).error, UserEmpty);
  assert.equal(s.as("root").apply(RequestField.AuthDisable).error, null);
  assert.equal(s.state.authStore.user("eve"), undefined);
});

const put = (options = {}): RequestOpInit => ({ requestPut: { key: bytes("k"), ...options } });
/** Every way in which a transaction can access a key, and the permissions that it needs. */
const cases: readonly { readonly op: RequestOpInit; readonly needs: readonly string[] }[] = [
  { op: { requestRange: { key: bytes("k") } }, needs: ["r"] },
  { op: put(), needs: ["w"] },
  { op: put({ prevKv: true }), needs: ["r", "w"] },
  { op: { requestDeleteRange: { key: bytes("k") } }, needs: ["w"] },
  { op: { requestDeleteRange: { key: bytes("k"), prevKv: true } }, needs: ["r", "w"] },
  { op: { requestTxn: { compare: [{ key: bytes("k") }] } }, needs: ["r"] },
];
const nestings: readonly ((op: RequestOpInit) => RequestOpInit)[] = [
  (op) => op,
  (op) => ({ requestTxn: { success: [op] } }),
  (op) => ({ requestTxn: { failure: [{ requestTxn: { failure: [op] } }] } }),
];

test("a transaction needs the permissions of all its operations, in both branches at any depth", () => {
  for (const { op, needs } of cases) {
    for (const nest of nestings) {
      for (const granted of ["r", "w", "rw"]) {
        const s = new AuthFixture();
        s.user("ann", `${granted} k`);
        s.enable();
        s.as("ann");
        const isAllowed = needs.every((access) => granted.includes(access));
        for (const branch of ["success", "failure"]) {
          const { error } = s.txn({ [branch]: [nest(op)] });
          const message = `${JSON.stringify(nest(op))} in ${branch} with ${granted}`;
          assert.equal(error, isAllowed ? null : PermissionDenied, message);
        }
      }
    }
  }
});

test("attaching to or revoking a lease needs write permission for all its keys", () => {
  const s = withAnn();
  s.as("root");
  s.grant(1n);
  s.grant(2n);
  s.put("secret", "", { lease: 1n });
  s.as("ann");
  const attach = { requestPut: { key: bytes("a1"), lease: 1n } };
  assert.equal(s.put("a1", "", { lease: 1n }).error, PermissionDenied);
  assert.equal(s.txn({ success: [attach] }).error, PermissionDenied);
  assert.equal(s.txn({ failure: [{ requestTxn: { failure: [attach] } }] }).error, PermissionDenied);
  assert.equal(s.revoke(1n).error, PermissionDenied);
  // ann may use her own lease until another user attaches a key to it.
  for (const key of ["a1", "a2", "a3"]) assert.equal(s.put(key, "", { lease: 2n }).error, null);
  s.as("root").put("secret", "", { lease: 2n });
  s.as("ann");
  assert.equal(s.put("a4", "", { lease: 2n }).error, PermissionDenied);
  assert.equal(s.revoke(2n).error, PermissionDenied);
  assert.equal(s.as("root").revoke(2n).error, null);
});

test("when users alternate in attaching keys to a lease, only the new keys are checked", () => {
  const s = withAnn();
  s.as("root").user("bo", "rw a b", "rw x");
  s.as("ann").grant(1n);
  const count = 500;
  for (let at = 0; at < count; at++) s.put(`a${at}`, "", { lease: 1n });
  const { index } = s.state.mvcc;
  const keyOf = index.keyOf.bind(index);
  let lookups = 0;
  index.keyOf = (slot) => {
    lookups++;
    return keyOf(slot);
  };
  const put = (user: string, key: string): unknown => s.as(user).put(key, "", { lease: 1n }).error;
  assert.equal(put("bo", "a"), null);
  assert.ok(lookups >= count);
  lookups = 0;
  for (let at = 0; at < 20; at++) {
    assert.equal(put("ann", `aa${at}`), null);
    assert.equal(put("bo", `ab${at}`), null);
  }
  assert.equal(put("bo", "x"), null);
  for (let at = 0; at < 20; at++) assert.equal(put("ann", "a"), PermissionDenied);
  assert.ok(lookups < count, `${lookups} keys`);
  // The key that ann may not write is gone.
  s.as("bo").delete("x");
  assert.equal(put("ann", "a"), null);
});

test("revoking a lease needs the current auth revision except for root, as in etcd", () => {
  const s = withAnn();
  s.grant(1n);
  s.put("a1", "", { lease: 1n });
  const before = s.authInfo;
  s.as("root").permit("ann", "rw z");
  s.authInfo = before;
  assert.equal(s.revoke(1n).error, AuthOldRevision);
  s.authInfo = { username: "root", authRevision: before.authRevision };
  assert.equal(s.revoke(1n).error, null);
});

test("a member with no waiting client reaches the same authorization decision", () => {
  const s = new AuthFixture({ isAwaited: () => false });
  s.user("ann", "rw a");
  s.enable();
  s.as("ann");
  assert.equal(
    s.txn({ success: [put(), { requestRange: { key: bytes("b") } }] }).error,
    PermissionDenied,
  );
  assert.equal(s.state.mvcc.currentRevision, 1);
});
