import assert from "node:assert/strict";
import { test } from "node:test";
import { startMemberWithAuth, TestCluster } from "../../../test/simulation/test-cluster.ts";
import { FakeUnary } from "../../../test/support/fake-call.ts";
import { DEFAULT_AUTH } from "../../server/options.ts";
import { Errors } from "../../wire/errors.ts";
import { decodeLogoutResponse } from "../../wire/generated/messages/quorate.ts";
import { encodeRangeRequest } from "../../wire/generated/messages/rpc-kv.ts";
import { Paths } from "../../wire/generated/services.ts";

const READ = encodeRangeRequest({ key: Buffer.from("a"), serializable: true });

function startCluster() {
  const cluster = TestCluster.started({ size: 3, auth: true });
  const readError = (number: number, token: string) =>
    cluster.api(number).complete(Paths.KV.Range, READ, new FakeUnary({ token })).error;
  const logIn = () => cluster.auth.logIn("ann", "ann-password");
  const [otherToken, token] = [logIn(), logIn()];
  return { cluster, readError, token, otherToken };
}

test("a logout revokes its token on every member, and no other token", () => {
  const { cluster, readError, token, otherToken } = startCluster();
  const { response } = cluster.auth.call("ann", Paths.Admin.Logout);
  assert.equal(decodeLogoutResponse(response!).revoked, true);
  assert.ok(cluster.awaitApplied());
  for (const number of [1, 2, 3]) {
    assert.equal(readError(number, token), Errors.InvalidAuthToken);
    assert.equal(readError(number, otherToken), undefined);
  }
});

test("without a quorum, a logout fails but revokes the token on its own member", () => {
  const { cluster, readError, token } = startCluster();
  for (const number of [2, 3]) cluster.crash(number);
  assert.notEqual(cluster.auth.call("ann", Paths.Admin.Logout).error, undefined);
  assert.equal(readError(1, token), Errors.InvalidAuthToken);
});

test("a logout does not claim to have revoked a JWT", () => {
  const tokens = { method: "HS256", privateKey: Buffer.from("secret"), ttlMs: 60_000 };
  const member = startMemberWithAuth({ auth: { ...DEFAULT_AUTH, tokens } });
  const { response } = member.call("ann", Paths.Admin.Logout);
  assert.equal(decodeLogoutResponse(response!).revoked, false);
});
