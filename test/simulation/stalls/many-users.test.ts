// There can be tens of thousands of users and roles, so no request may visit all of them in one
// event-loop iteration.

import assert from "node:assert/strict";
import { test } from "node:test";
import { PermissionType } from "../../../src/wire/generated/messages/auth.ts";
import {
  decodeAuthRoleGetResponse,
  decodeAuthRoleListResponse,
  encodeAuthRoleDeleteRequest,
  encodeAuthRoleGetRequest,
  encodeAuthUserGetRequest,
} from "../../../src/wire/generated/messages/rpc-auth.ts";
import { Paths } from "../../../src/wire/generated/services.ts";
import { FakeUnary } from "../../support/fake-call.ts";
import { bytes } from "../features/auth.ts";
import { startMemberWithAuth } from "../test-cluster.ts";

const USERS = 20_000;
const PERMISSIONS = 2000;
/** A slice has up to eight steps. */
const MAX_PUTS_PER_ITERATION = 8 * 400;
const MIN_LIST_ITERATIONS = 5;
const LIMIT_MS = 60_000;
const { Auth } = Paths;

test("deleting a role with many users, and listing users, are done in slices", () => {
  const authMember = startMemberWithAuth();
  const { world, member } = authMember.served;
  const { authStore: accounts, records } = member.state;
  accounts.addRole("common");
  const key = (at: number): string => `key ${String(at).padStart(5, "0")}`;
  for (let at = 0; at < PERMISSIONS; at++) {
    const permission = { permType: PermissionType.READ, key: bytes(key(at)), rangeEnd: bytes("") };
    accounts.grantPermission("common", permission);
  }
  const names = Array.from({ length: USERS }, (_, at) => `u${(at * 7919) % USERS}`);
  for (const name of names) {
    accounts.addUser({ name, password: "", hashedPassword: "", options: { noPassword: true } });
    accounts.grantRole(name, "common");
  }
  let stored = 0;
  const put = records.put.bind(records);
  records.put = (bucket, name, value) => {
    stored++;
    put(bucket, name, value);
  };
  let iterations = 0;
  const invoke = (path: string, request: Uint8Array = new Uint8Array(0)): Uint8Array => {
    authMember.logIn("root", "root-password");
    const call = authMember.served.call(path, request, new FakeUnary(authMember.metadata("root")));
    iterations = 0;
    const poll = (): boolean => {
      assert.ok(stored <= MAX_PUTS_PER_ITERATION, `${path}: ${stored} records in one iteration`);
      stored = 0;
      iterations++;
      return call.isDone;
    };
    assert.ok(world.runUntil(poll, LIMIT_MS));
    return call.response!;
  };
  const users = decodeAuthRoleListResponse(invoke(Auth.UserList)).roles;
  assert.deepEqual(users, [...names, "ann", "root"].sort());
  assert.ok(
    iterations > MIN_LIST_ITERATIONS,
    `the list was sorted and sent in only ${iterations} iterations`,
  );
  const common = invoke(Auth.RoleGet, encodeAuthRoleGetRequest({ role: "common" }));
  assert.deepEqual(
    decodeAuthRoleGetResponse(common).perm.map((one) => Buffer.from(one.key).toString()),
    Array.from({ length: PERMISSIONS }, (_, at) => key(at)),
  );
  invoke(Auth.RoleDelete, encodeAuthRoleDeleteRequest({ role: "common" }));
  assert.ok(iterations > USERS / MAX_PUTS_PER_ITERATION);
  assert.ok(names.every((name) => accounts.user(name)!.roles.length === 0));
  const ann = invoke(Auth.UserGet, encodeAuthUserGetRequest({ name: "ann" }));
  assert.deepEqual(decodeAuthRoleListResponse(ann).roles, ["ann"]);
});
