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
import { bytes, GuardedMember } from "../../integration/auth/guarded-member.ts";
import { FakeUnary } from "../watch/fake-call.ts";

const USERS = 20_000;
const PERMISSIONS = 2000;
/** A slice has up to eight steps. */
const STORED_MAX = 8 * 400;
const LIST_TURNS_MIN = 5;
const LIMIT_MS = 60_000;
const { Auth } = Paths;

test("deleting a role with many users, and listing users, are done in slices", () => {
  const guarded = new GuardedMember();
  const { world, member } = guarded.served;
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
  let turns = 0;
  const ask = (path: string, request: Uint8Array = new Uint8Array(0)): Uint8Array => {
    guarded.logIn("root", "root-password");
    const call = guarded.served.call(path, request, new FakeUnary(guarded.metadata("root")));
    turns = 0;
    const look = (): boolean => {
      assert.ok(stored <= STORED_MAX, `${path}: ${stored} records in one iteration`);
      stored = 0;
      turns++;
      return call.isDone;
    };
    assert.ok(world.runUntil(look, LIMIT_MS));
    return call.response!;
  };
  const users = decodeAuthRoleListResponse(ask(Auth.UserList)).roles;
  assert.deepEqual(users, [...names, "ann", "root"].sort());
  assert.ok(turns > LIST_TURNS_MIN, `the list was sorted and sent in only ${turns} iterations`);
  const common = ask(Auth.RoleGet, encodeAuthRoleGetRequest({ role: "common" }));
  assert.deepEqual(
    decodeAuthRoleGetResponse(common).perm.map((one) => Buffer.from(one.key).toString()),
    Array.from({ length: PERMISSIONS }, (_, at) => key(at)),
  );
  ask(Auth.RoleDelete, encodeAuthRoleDeleteRequest({ role: "common" }));
  assert.ok(turns > USERS / STORED_MAX);
  assert.ok(names.every((name) => accounts.user(name)!.roles.length === 0));
  const ann = ask(Auth.UserGet, encodeAuthUserGetRequest({ name: "ann" }));
  assert.deepEqual(decodeAuthRoleListResponse(ann).roles, ["ann"]);
});
