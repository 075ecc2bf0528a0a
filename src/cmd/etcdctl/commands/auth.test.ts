import assert from "node:assert/strict";
import { test } from "node:test";
import { run } from "../../../../test/support/fake-etcdctl.ts";
import { bytes } from "../../../client/rpc/bytes.ts";
import { Errors } from "../../../wire/errors.ts";
import { PermissionType } from "../../../wire/generated/messages/auth.ts";
import {
  decodeAuthRoleGetRequest,
  decodeAuthUserGetRequest,
  encodeAuthRoleGetResponse,
  encodeAuthStatusResponse,
  encodeAuthUserGetResponse,
} from "../../../wire/generated/messages/rpc-auth.ts";
import { encodeStatusResponse } from "../../../wire/generated/messages/rpc-maintenance.ts";

const { READ, WRITE, READWRITE } = PermissionType;
const permission = (permType: PermissionType, key: string, rangeEnd = "") => ({
  permType,
  key: bytes(key),
  rangeEnd: bytes(rangeEnd),
});
const ROLES: Readonly<Record<string, ReturnType<typeof permission>[]>> = {
  app: [permission(READWRITE, "a", "b"), permission(READ, "b", "c")],
  more: [permission(READ, "c", "d"), permission(WRITE, "x")],
};
const USERS: Readonly<Record<string, string[]>> = { ann: ["app", "more"], op: ["root"], new: [] };

async function can(words: string, enabled = true): Promise<string> {
  const { code, out, err } = await run(["auth", "can", ...words.split(" ")], {
    respond({ path, message }) {
      if (path.endsWith("/Status")) return encodeStatusResponse({ version: "3.7.0" });
      if (path.endsWith("/AuthStatus")) return encodeAuthStatusResponse({ enabled });
      if (path.endsWith("/RoleGet")) {
        return encodeAuthRoleGetResponse({ perm: ROLES[decodeAuthRoleGetRequest(message).role]! });
      }
      const roles = USERS[decodeAuthUserGetRequest(message).name];
      if (roles === undefined) throw Errors.UserNotFound;
      return encodeAuthUserGetResponse({ roles });
    },
  });
  return `${code} ${out === "" ? err.trim().split("\n").at(-1) : out.trim()}`;
}

test("auth can prints which role allows a request, or what is missing", async () => {
  const responses = {
    "ann put a1": "0 yes: the role app may write [a, b)",
    "ann get b": "0 yes: the role app may read [b, c)",
    "ann get a d": "0 yes: the roles of ann together allow it to read the range",
    "ann del b": "1 no: ann has the roles app, more and may not write b",
    "ann watch a --from-key": "1 no: ann has the roles app, more and may not read [a, <open ended>",
    "ann put x": "0 yes: the role more may write x",
    "ann defrag": "1 no: the method requires the role root",
    "ann member-list": "0 yes: any authenticated user may call the method",
    "ann KV/Txn": "0 yes: any authenticated user may call the method",
    "op member-add": "0 yes: op has the role root",
    "new get a": "1 no: new has no roles and may not read a",
    "new auth-status": "0 yes: the method requires no permissions",
    "bo get a": "1 Error: etcdserver: user name not found",
    "ann fly a": "128 Error: unknown method fly",
    "ann put": "128 Error: put needs a key",
  };
  for (const [words, response] of Object.entries(responses))
    assert.equal(await can(words), response);
  assert.equal(await can("bo put a", /* enabled */ false), "0 yes: authentication is not enabled");
});
