// Regression tests for vulnerabilities in etcd's security advisories. Each advisory has an attack
// that must fail, and mutants (injected bugs) under which the attack must succeed. The mutants
// prove that the attack really exercises the check.

import assert from "node:assert/strict";
import type { Logger } from "../../../src/base/log.ts";
import { Authentication } from "../../../src/server/auth/authentication.ts";
import { Passwords } from "../../../src/server/auth/passwords.ts";
import { Authorizer } from "../../../src/state/auth/authorizer.ts";
import { PermissionChecker } from "../../../src/state/auth/permissions.ts";
import { PermissionType } from "../../../src/wire/generated/messages/auth.ts";
import {
  encodeAuthUserAddRequest,
  encodeAuthUserChangePasswordRequest,
} from "../../../src/wire/generated/messages/rpc-auth.ts";
import { encodeMemberPromoteRequest } from "../../../src/wire/generated/messages/rpc-cluster.ts";
import type { PutRequestInit } from "../../../src/wire/generated/messages/rpc-kv.ts";
import { encodeLeaseGrantRequest } from "../../../src/wire/generated/messages/rpc-lease.ts";
import {
  encodeTxnRequest,
  type RequestOpInit,
} from "../../../src/wire/generated/messages/rpc-txn.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { METHOD_DECLARATIONS } from "../../../src/wire/method-policy.ts";
import { RpcError } from "../../../src/wire/status.ts";
import { OpField, TxnCursor, TxnPart } from "../../../src/wire/txn-cursor.ts";
import type { AuthFeature } from "../../simulation/features/auth.ts";
import { bytes } from "../../simulation/features/auth.ts";
import { replace } from "../../simulation/mutants/replace.ts";
import { startMemberWithAuth } from "../../simulation/test-cluster.ts";

interface Advisory {
  readonly name: string;
  /** Runs the attack, and throws if the attack succeeds. */
  readonly attempt: () => void;
  /** Each function injects a bug and returns a function that removes it. */
  readonly mutants: Readonly<Record<string, () => () => void>>;
}

const DENIED = "etcdserver: permission denied";

function txn(fixture: AuthFeature, user: string, op: RequestOpInit): string {
  return fixture.callForError(user, Paths.KV.Txn, encodeTxnRequest({ success: [op] }));
}

const put = (key: string, rest: PutRequestInit = {}): RequestOpInit => ({
  requestPut: { key: bytes(key), ...rest },
});
const nested = (op: RequestOpInit): RequestOpInit => ({ requestTxn: { failure: [op] } });

/** Injects a bug that lets anyone call the method. */
function unprotect(path: string): () => () => void {
  return () => {
    const declaration = METHOD_DECLARATIONS[path]!;
    const { permission } = declaration;
    Object.assign(declaration, { permission: "anyone" });
    return () => void Object.assign(declaration, { permission });
  };
}

export const advisories: readonly Advisory[] = [
  {
    name: "CVE-2026-33413: methods that skip authorization",
    attempt() {
      const fixture = startMemberWithAuth();
      const promote = encodeMemberPromoteRequest({ id: 1n });
      assert.equal(fixture.callForError("ann", Paths.Cluster.MemberPromote, promote), DENIED);
      assert.equal(fixture.callForError("ann", Paths.Cluster.MemberList), "");
      assert.equal(
        fixture.callForError("", Paths.Cluster.MemberList),
        "etcdserver: user name is empty",
      );
      // The same request over the peer port.
      let status = 0;
      fixture.served.member.peerRequests.handle(
        { method: "POST", path: "/members/promote/1" },
        (response) => {
          status = response.status;
        },
      );
      fixture.run(2000);
      assert.equal(status, 500);
    },
    mutants: {
      "a cluster method were unprotected": unprotect(Paths.Cluster.MemberPromote),
      "MemberList were unprotected": unprotect(Paths.Cluster.MemberList),
      "peer requests needed no token": () =>
        replace(Authentication.prototype, "checkAdminCall", () => () => null),
    },
  },
  {
    name: "CVE-2026-33343: a nested transaction bypasses RBAC",
    attempt() {
      const fixture = startMemberWithAuth();
      assert.equal(txn(fixture, "ann", nested(put("secret"))), DENIED);
      assert.equal(txn(fixture, "ann", nested(nested(put("secret")))), DENIED);
      assert.equal(txn(fixture, "ann", nested({ requestRange: { key: bytes("secret") } })), DENIED);
    },
    mutants: {
      "nested transactions were not checked": () =>
        replace(TxnCursor.prototype, "nextLeaf", () => {
          return function (this: TxnCursor): boolean {
            while (this.next() !== TxnPart.End) {
              if (this.part === TxnPart.Compare || this.readOp() !== OpField.Txn) return true;
            }
            return false;
          };
        }),
    },
  },
  {
    name: "CVE-2026-44283: a put in a transaction reads the old value and takes over a lease",
    attempt() {
      const fixture = startMemberWithAuth();
      const { state } = fixture.served.member;
      fixture.mustCall(
        "root",
        Paths.Lease.LeaseGrant,
        encodeLeaseGrantRequest({ id: 7n, ttl: 600 }),
      );
      assert.equal(fixture.put("root", "secret", { lease: 7n }), "");
      for (const op of [put("a", { lease: 7n }), nested(put("a", { lease: 7n }))]) {
        assert.equal(txn(fixture, "ann", op), DENIED);
      }
      assert.equal(state.leases.find(7n)!.keySlots.size, 1);
      // A user with only write permission must not see the old value.
      fixture.permit("ann", PermissionType.WRITE, ["a", "b"]);
      fixture.logIn("ann", "ann-password");
      assert.equal(txn(fixture, "ann", put("a")), "");
      assert.equal(txn(fixture, "ann", put("a", { prevKv: true })), DENIED);
      assert.equal(txn(fixture, "ann", nested(put("a", { prevKv: true }))), DENIED);
    },
    mutants: {
      "the lease's keys were not checked": () =>
        replace(Authorizer.prototype, "checkAttach", () => () => null),
      "a put needed only write permission": () =>
        replace(PermissionChecker.prototype, "checkKeyBytes", (checkKeyBytes) => {
          return function (this: PermissionChecker, who, access, ...rest) {
            return access === "read" ? null : checkKeyBytes.call(this, who, access, ...rest);
          };
        }),
    },
  },
  {
    name: "GHSA-xg4h-6gfc-h4m8: permission for one key allows watching all keys after it",
    attempt() {
      const fixture = startMemberWithAuth();
      for (const rangeEnd of ["\0", "z"]) {
        const create = { key: bytes("a"), rangeEnd: bytes(rangeEnd) };
        const [response] = fixture.watch("ann", create).responses;
        assert.equal(response!.canceled, true);
        assert.ok(response!.cancelReason.endsWith(DENIED));
      }
      const [allowed] = fixture.watch("ann", { key: bytes("a") }).responses;
      assert.equal(allowed!.canceled, false);
    },
    mutants: {
      "an open-ended range were treated as a single key": () =>
        replace(PermissionChecker.prototype, "checkKeys", (checkKeys) => {
          return function (this: PermissionChecker, who, access, key, rangeEnd) {
            return checkKeys.call(this, who, access, key, rangeEnd === "\0" ? "" : rangeEnd);
          };
        }),
    },
  },
  {
    name: "nested transactions bypass the quota",
    attempt() {
      const quotaBackendBytes = 1 << 20;
      const fixture = startMemberWithAuth({ quotaBackendBytes });
      const large = put("a", { value: new Uint8Array(quotaBackendBytes) });
      assert.match(txn(fixture, "ann", large), /database space exceeded$/);
      assert.match(txn(fixture, "ann", { requestTxn: { failure: [large] } }), /space exceeded$/);
      assert.equal(fixture.served.member.status.revision, 1);
    },
    mutants: {
      "nested operations had no cost": () =>
        replace(TxnCursor.prototype, "enter", (enter) => {
          return function (this: TxnCursor): void {
            // Only the cost estimate is affected. It sees the nested transaction as empty.
            if (new Error().stack!.includes("txnCostBytes")) this.end = this.start;
            enter.call(this);
          };
        }),
    },
  },
  {
    name: "CVE-2021-28235: passwords and tokens in logs",
    attempt() {
      const lines: string[] = [];
      const record = (...parts: unknown[]): void => void lines.push(JSON.stringify(parts));
      const log: Logger = {
        debug: record,
        info: record,
        warn: record,
        error: record,
        named: () => log,
      };
      const fixture = startMemberWithAuth({}, log);
      const token = fixture.logIn("ann", "ann-password");
      fixture.logIn("ann", "wrong-password");
      const change = { name: "ann", password: "new-password" };
      fixture.mustCall(
        "root",
        Paths.Auth.UserChangePassword,
        encodeAuthUserChangePasswordRequest(change),
      );
      // The server must not keep a password for a user created with `noPassword`, either.
      const add = { name: "bo", password: "no-password", options: { noPassword: true } };
      fixture.mustCall("root", Paths.Auth.UserAdd, encodeAuthUserAddRequest(add));
      const entries = fixture.entries.map((entry) => Buffer.from(entry).toString("latin1"));
      assert.ok(entries.some((entry) => entry.includes("bo")));
      for (const text of [...entries, ...lines]) {
        assert.doesNotMatch(text, /-password/);
        assert.ok(!text.includes(Buffer.from("new-password").toString("base64")));
        assert.ok(!text.includes(token));
      }
    },
    mutants: {
      "the raft log held passwords instead of hashes": () =>
        replace(Authentication.prototype, "hashPassword", () => (_call, password, done) => {
          done(Buffer.from(password).toString("base64"));
        }),
      "a failed login returned the password": () =>
        replace(Passwords.prototype, "check", (check) => {
          return function (this: Passwords, username, password, host, done) {
            check.call(this, username, password, host, (error) => {
              done(error && new RpcError(error.code, `${password} is wrong`));
            });
          };
        }),
    },
  },
];
