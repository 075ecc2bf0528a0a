import assert from "node:assert/strict";
import { test } from "node:test";
import { startSingleMember } from "../../../test/simulation/test-cluster.ts";
import {
  decodeAuthStatusResponse,
  encodeAuthenticateRequest,
  encodeAuthRoleAddRequest,
  encodeAuthUserAddRequest,
} from "../../wire/generated/messages/rpc-auth.ts";
import { Paths } from "../../wire/generated/services.ts";
import { Code } from "../../wire/status.ts";

test("Authenticate returns etcd's exact error while authentication is disabled", () => {
  const request = encodeAuthenticateRequest({ name: "root", password: "x" });
  const error = startSingleMember().invokeForError(Paths.Auth.Authenticate, request);
  // Clients continue without a token only if the message is exactly this one.
  assert.equal(error, `${Code.FailedPrecondition} etcdserver: authentication is not enabled`);
});

test("a name long enough to crash etcd members is rejected before it is proposed", () => {
  const server = startSingleMember();
  const name = "x".repeat(32_769);
  const { appliedIndex } = server.member.status;
  for (const [path, request] of [
    [Paths.Auth.RoleAdd, encodeAuthRoleAddRequest({ name })],
    [Paths.Auth.UserAdd, encodeAuthUserAddRequest({ name, options: { noPassword: true } })],
  ] as const) {
    assert.match(server.invokeForError(path, request), /request is too large/);
  }
  assert.equal(server.member.status.appliedIndex, appliedIndex);
});

test("AuthStatus returns the auth revision", () => {
  const empty = new Uint8Array(0);
  const status = startSingleMember().invoke(Paths.Auth.AuthStatus, empty, decodeAuthStatusResponse);
  assert.equal(status.enabled, false);
  assert.equal(status.authRevision, 1);
  assert.equal(status.header?.revision, 1);
});
