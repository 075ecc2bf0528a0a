import assert from "node:assert/strict";
import { test } from "node:test";
import { bytes } from "../../../test/model/applied-state.ts";
import { AuthFixture } from "../../../test/model/auth-fixture.ts";
import { Job } from "../../base/job.ts";
import { silentLogger } from "../../base/log.ts";
import { AuthKey, Bucket } from "../../storage/schema.ts";
import { Errors } from "../../wire/errors.ts";
import { encodeUser, PermissionType } from "../../wire/generated/messages/auth.ts";
import { encodeInternalAuthenticateRequest } from "../../wire/generated/messages/raft-internal.ts";
import {
  encodeAuthRoleAddRequest,
  encodeAuthRoleDeleteRequest,
  encodeAuthRoleRevokePermissionRequest,
  encodeAuthUserAddRequest,
  encodeAuthUserChangePasswordRequest,
  encodeAuthUserDeleteRequest,
  encodeAuthUserGrantRoleRequest,
  encodeAuthUserRevokeRoleRequest,
} from "../../wire/generated/messages/rpc-auth.ts";
import { RequestField } from "../../wire/internal-raft-request.ts";
import { AuthStore, NO_PASSWORD_USER_ERROR } from "./auth-store.ts";

const hex = (value: Uint8Array | undefined): string => Buffer.from(value!).toString("hex");
const named = (name: string) => ({ name });

test("users and roles are stored as in etcd", () => {
  const s = new AuthFixture();
  const { store } = s;
  const hashedPassword = Buffer.from("$2a$").toString("base64");
  s.apply(RequestField.AuthUserAdd, encodeAuthUserAddRequest({ name: "ann", hashedPassword }));
  // The name, the password, and an empty but present options message.
  assert.equal(hex(store.get(Bucket.authUsers, bytes("ann"))), "0a03616e6e1204243261242200");
  const options = { noPassword: true };
  s.apply(RequestField.AuthUserAdd, encodeAuthUserAddRequest({ name: "bo", options }));
  assert.equal(hex(store.get(Bucket.authUsers, bytes("bo"))), "0a02626f22020801");
  s.apply(RequestField.AuthRoleAdd, encodeAuthRoleAddRequest(named("r")));
  // Grant role "r" read and write access to [b, c), and read access to a.
  s.permit("r", "rw b c");
  s.permit("r", "r a");
  assert.equal(
    hex(store.get(Bucket.authRoles, bytes("r"))),
    "0a01721203120161120808021201621a0163",
  );
  assert.equal(hex(store.get(Bucket.auth, AuthKey.revision)), "0000000000000006");
  assert.equal(store.get(Bucket.auth, AuthKey.enabled), undefined);
  assert.deepEqual(s.restarted().state.authStore.userNames, ["ann", "bo"]);
});

test("each change increments the auth revision, except enabling and repeated grants", () => {
  const s = new AuthFixture();
  const revision = (): number => s.state.authStore.revision;
  assert.equal(revision(), 1);
  assert.equal(s.apply(RequestField.AuthEnable).error, Errors.RootUserNotExist);
  s.apply(RequestField.AuthUserAdd, encodeAuthUserAddRequest(named("root")));
  assert.equal(s.apply(RequestField.AuthEnable).error, Errors.RootRoleNotExist);
  assert.equal(revision(), 2);
  // The role itself need not exist.
  assert.equal(s.grantRole("root", "root").error, null);
  assert.equal(s.grantRole("root", "root").error, null);
  assert.equal(s.apply(RequestField.AuthEnable).error, null);
  assert.equal(revision(), 3);
  assert.equal(s.as("root").apply(RequestField.AuthEnable).error, null);
  assert.equal(s.apply(RequestField.AuthDisable).error, null);
  assert.equal(s.apply(RequestField.AuthDisable).error, null);
  assert.equal(revision(), 4);
  assert.equal(s.state.authStore.isEnabled, false);
});

test("each change is logged with etcd's message and without passwords", () => {
  const lines: string[] = [];
  const info = (message: string, fields = {}): void => {
    lines.push(`${message} ${JSON.stringify(fields)}`);
  };
  const authStore = new AuthStore(new AuthFixture().store, { ...silentLogger, info });
  authStore.addUser({ name: "root", password: "", options: undefined, hashedPassword: "AAAA" });
  authStore.grantRole("root", "root");
  authStore.enable();
  authStore.enable();
  authStore.addRole("r");
  const [key, rangeEnd] = [bytes("a"), bytes("b")];
  authStore.grantPermission("r", { permType: PermissionType.READWRITE, key, rangeEnd });
  authStore.revokePermission({ role: "r", key, rangeEnd });
  authStore.changePassword({ name: "root", password: "", hashedPassword: "AAAA" });
  authStore.disable();
  authStore.revokeRole("root", "root");
  Job.runSync(authStore.deleteRole("r") as Job);
  authStore.deleteUser("root");
  assert.deepEqual(lines, [
    'added a user {"user-name":"root"}',
    'granted a role to a user {"user-name":"root","user-roles":["root"],"added-role-name":"root"}',
    "enabled authentication {}",
    "authentication is already enabled; ignored auth enable request {}",
    'created a role {"role-name":"r"}',
    "granted/updated a permission to a user " +
      '{"user-name":"r","permission-name":"READWRITE","key":"a","range-end":"b"}',
    'revoked a permission on range {"role-name":"r","key":"a","range-end":"b"}',
    'changed a password of a user {"user-name":"root","user-roles":["root"]}',
    "disabled authentication {}",
    "revoked a role from a user " +
      '{"user-name":"root","old-user-roles":["root"],"new-user-roles":[],"revoked-role-name":"root"}',
    'deleted a role {"role-name":"r"}',
    'deleted a user {"user-name":"root","user-roles":[]}',
  ]);
});

test("rejected changes return etcd's errors and have no effect", () => {
  const s = new AuthFixture();
  s.user("ann", "r a");
  const { revision } = s.state.authStore;
  const rejected = [
    [RequestField.AuthUserAdd, encodeAuthUserAddRequest(named("")), Errors.UserEmpty],
    [RequestField.AuthUserAdd, encodeAuthUserAddRequest(named("ann")), Errors.UserAlreadyExist],
    [
      RequestField.AuthUserAdd,
      encodeAuthUserAddRequest({ name: "x", hashedPassword: "a-_=" }),
      NO_PASSWORD_USER_ERROR,
    ],
    [RequestField.AuthUserDelete, encodeAuthUserDeleteRequest(named("x")), Errors.UserNotFound],
    [
      RequestField.AuthUserChangePassword,
      encodeAuthUserChangePasswordRequest(named("x")),
      Errors.UserNotFound,
    ],
    [
      RequestField.AuthUserRevokeRole,
      encodeAuthUserRevokeRoleRequest({ name: "ann", role: "x" }),
      Errors.RoleNotGranted,
    ],
    [RequestField.AuthRoleAdd, encodeAuthRoleAddRequest(named("")), Errors.RoleEmpty],
    [RequestField.AuthRoleAdd, encodeAuthRoleAddRequest(named("ann")), Errors.RoleAlreadyExist],
    [RequestField.AuthRoleDelete, encodeAuthRoleDeleteRequest({ role: "x" }), Errors.RoleNotFound],
    [
      RequestField.AuthRoleRevokePermission,
      encodeAuthRoleRevokePermissionRequest({ role: "ann", key: bytes("a"), rangeEnd: bytes("b") }),
      Errors.PermissionNotGranted,
    ],
    [RequestField.AuthRoleGrantPermission, new Uint8Array(0), Errors.PermissionNotGiven],
  ] as const;
  for (const [field, request, error] of rejected)
    assert.equal(s.apply(field, request).error, error);
  assert.equal(s.permit("ann", "r b a").error, Errors.InvalidAuthMgmt);
  assert.equal(s.permit("x", "r a b").error, Errors.RoleNotFound);
  assert.equal(s.grantRole("ann", "x").error, Errors.RoleNotFound);
  assert.equal(s.grantRole("x", "ann").error, Errors.UserNotFound);
  assert.equal(s.state.authStore.revision, revision);
});

test("the last root user cannot be removed while authentication is enabled", () => {
  const s = new AuthFixture();
  s.enable();
  s.as("root").apply(RequestField.AuthRoleAdd, encodeAuthRoleAddRequest(named("root")));
  for (const [field, request] of [
    [RequestField.AuthUserDelete, encodeAuthUserDeleteRequest(named("root"))],
    [RequestField.AuthRoleDelete, encodeAuthRoleDeleteRequest({ role: "root" })],
    [
      RequestField.AuthUserRevokeRole,
      encodeAuthUserRevokeRoleRequest({ name: "root", role: "root" }),
    ],
  ] as const) {
    assert.equal(s.apply(field, request).error, Errors.InvalidAuthMgmt);
  }
  assert.equal(s.state.authStore.isRoot("root"), true);
});

test("a deleted role is removed from its users, even after a restart", () => {
  const s = new AuthFixture();
  s.user("ann", "r a");
  s.user("bo");
  s.grantRole("bo", "ann");
  s.apply(RequestField.AuthRoleDelete, encodeAuthRoleDeleteRequest({ role: "ann" }));
  for (const { authStore } of [s.state, s.restarted().state]) {
    assert.deepEqual(authStore.user("ann")!.roles, []);
    assert.deepEqual(authStore.user("bo")!.roles, []);
    assert.deepEqual(authStore.roleNames, []);
  }
});

test("if several permissions have the same key, a grant changes only the first", () => {
  const s = new AuthFixture();
  s.user("ann", "r a", "r a b");
  s.permit("ann", "w a b");
  const permissions = () =>
    s.state.authStore
      .role("ann")!
      .permissions.map(({ permType, rangeEnd }) => `${permType}${rangeEnd}`);
  const { READ, WRITE } = PermissionType;
  assert.deepEqual(permissions(), [`${READ}`, `${READ}b`, `${WRITE}b`]);
  s.permit("ann", "w a");
  assert.deepEqual(permissions(), [`${WRITE}`, `${READ}b`, `${WRITE}b`]);
});

test("a role's merged ranges are cached until that role changes", () => {
  const s = new AuthFixture();
  s.user("ann", "rw a b", "r b c");
  const keys = () => s.state.authStore.role("ann")!.keysFor("read");
  const before = keys();
  assert.equal(before.endOfRangeContaining("a"), "c");
  s.user("bo", "r x");
  s.grantRole("bo", "ann");
  assert.equal(keys(), before);
  s.permit("ann", "r c d");
  assert.equal(keys().endOfRangeContaining("a"), "d");
});

test("the listener is notified of logins and of changes that invalidate tokens", () => {
  const s = new AuthFixture();
  const events: string[] = [];
  s.state.authStore.listener = {
    loggedOut: (token) => events.push(`revoked ${token}`),
    loggedIn: (name, token) => events.push(`${name} ${token}`),
    userChanged: (name) => events.push(`${name} changed`),
    allUsersChanged: () => events.push("all changed"),
    permissionsReduced: () => {},
  };
  const logIn = (name: string, simpleToken: string) => {
    const request = encodeInternalAuthenticateRequest({ name, simpleToken });
    return s.apply(RequestField.Authenticate, request).error;
  };
  s.user("ann");
  assert.equal(logIn("ann", "abc"), Errors.AuthNotEnabled);
  s.enable();
  assert.equal(logIn("bo", "abc"), Errors.AuthFailed);
  assert.equal(logIn("ann", "abc"), null);
  const index = s.state.appliedIndex;
  assert.equal(logIn("ann", ""), null);
  s.as("root");
  const changed = encodeAuthUserChangePasswordRequest({ name: "ann", hashedPassword: "AAAA" });
  s.apply(RequestField.AuthUserChangePassword, changed);
  s.as("root").apply(RequestField.AuthUserDelete, encodeAuthUserDeleteRequest(named("ann")));
  s.as("root").apply(RequestField.AuthDisable);
  const expected = [`ann abc.${index - 1}`, "ann ", "ann changed", "ann changed", "all changed"];
  assert.deepEqual(events, expected);
});

test("names are limited to the length of a database key", () => {
  const s = new AuthFixture();
  const add = (name: string) => [
    s.apply(RequestField.AuthUserAdd, encodeAuthUserAddRequest(named(name))).error,
    s.apply(RequestField.AuthRoleAdd, encodeAuthRoleAddRequest(named(name))).error,
  ];
  assert.deepEqual(add("x".repeat(32_768)), [null, null]);
  // Counted in bytes.
  const { RequestTooLarge } = Errors;
  assert.deepEqual(add("\u00e9".repeat(16_385)), [RequestTooLarge, RequestTooLarge]);
});

test("a login entry for a user without a password yields no token", () => {
  const s = new AuthFixture();
  const { authStore } = s.state;
  const request = encodeAuthUserAddRequest({ name: "bo", options: { noPassword: true } });
  s.apply(RequestField.AuthUserAdd, request);
  authStore.isEnabled = true;
  assert.equal(authStore.logIn("bo", "token"), Errors.AuthFailed);
});

test("the state's checksum covers permissions and the auth revision, but not passwords", () => {
  const checksumOf = (hashedPassword: string, ...grants: string[]): number => {
    const s = new AuthFixture();
    s.apply(RequestField.AuthUserAdd, encodeAuthUserAddRequest({ name: "root", hashedPassword }));
    s.apply(
      RequestField.AuthUserGrantRole,
      encodeAuthUserGrantRoleRequest({ user: "root", role: "root" }),
    );
    s.apply(RequestField.AuthRoleAdd, encodeAuthRoleAddRequest(named("r")));
    for (const grant of grants) s.permit("r", grant);
    s.apply(RequestField.AuthEnable, new Uint8Array(0));
    assert.equal(s.restarted().state.checksum, s.state.checksum);
    return s.state.checksum;
  };
  const checksum = checksumOf("aaaa", "r a");
  assert.equal(checksumOf("bbbb", "r a"), checksum);
  assert.notEqual(checksumOf("aaaa", "rw a"), checksum);
  assert.notEqual(checksumOf("aaaa", "r a", "r a"), checksum);
});

test("a name with a byte order mark is another name, even after a restart", () => {
  const s = new AuthFixture();
  for (const name of ["root", "\ufeffroot"]) {
    s.apply(RequestField.AuthUserAdd, encodeAuthUserAddRequest(named(name)));
    s.apply(RequestField.AuthRoleAdd, encodeAuthRoleAddRequest(named(name)));
    s.grantRole(name, name);
  }
  const { authStore } = s.restarted().state;
  for (const name of ["root", "\ufeffroot"]) assert.deepEqual(authStore.user(name)!.roles, [name]);
  assert.deepEqual(authStore.roleNames, ["root", "\ufeffroot"]);
});

test("names from etcd 3.5 that are not UTF-8 keep their bytes, and match no valid name", () => {
  const s = new AuthFixture();
  const name = Uint8Array.of(0x6d, 0xfc);
  const stored = (...roles: Uint8Array[]) => encodeUser({ name, roles });
  s.apply(RequestField.AuthRoleAdd, encodeAuthRoleAddRequest(named("r")));
  s.store.put(Bucket.authUsers, name, stored(bytes("r"), Uint8Array.of(0xfc)));
  const authStore = new AuthStore(s.store);
  for (const _ of authStore.restore());
  assert.equal(authStore.user("m\ufffd"), undefined);
  Job.runSync(authStore.deleteRole("r") as Job);
  assert.equal(hex(s.store.get(Bucket.authUsers, name)), hex(stored(Uint8Array.of(0xfc))));
});

test("deleting a role rewrites only the users that have it, even after a restart", () => {
  const s = new AuthFixture();
  const { authStore } = s.state;
  for (const role of ["rare", "common"]) authStore.addRole(role);
  for (let at = 0; at < 2000; at++) {
    const options = { noPassword: true };
    authStore.addUser({ name: `u${at}`, password: "", hashedPassword: "", options });
    authStore.grantRole(`u${at}`, "common");
  }
  for (const name of ["u1", "u2", "u3", "u4"]) authStore.grantRole(name, "rare");
  authStore.revokeRole("u3", "rare");
  authStore.deleteUser("u4");
  for (const store of [s.restarted().state.authStore, authStore]) {
    const job = store.deleteRole("rare") as Job;
    assert.ok(job.step(), "the deletion took more than one step");
    for (const name of ["u1", "u2", "u3"]) assert.deepEqual(store.user(name)!.roles, ["common"]);
    assert.ok(!store.hasRole("u1", "rare") && store.hasRole("u1", "common"));
  }
});
