import assert from "node:assert/strict";
import { test } from "node:test";
import { AuthMember } from "../../../test/integration/auth/auth-member.ts";
import { FakeStream } from "../../../test/simulation/watch/fake-call.ts";
import { METHOD_PERMISSIONS } from "../../server/admission/method-permissions.ts";
import { Errors } from "../../wire/errors.ts";
import { METHODS, Paths } from "../../wire/generated/services.ts";
import type { RpcError } from "../../wire/status.ts";

test("every method has a row in method-permissions.ts", () => {
  const missing = [...METHODS.keys()].filter((path) => !METHOD_PERMISSIONS.has(path));
  assert.deepEqual(missing, []);
});

test("every method has a handler in its service in src/api/", () => {
  const { methods } = new AuthMember().served;
  const missing = [...METHODS.keys()].filter((path) => !methods.has(path));
  assert.deepEqual(missing, []);
});

/** Users may call these methods only for themselves, and the test's request names another user. */
const SELF_ONLY_METHODS: ReadonlySet<string> = new Set([Paths.Auth.UserGet, Paths.Auth.RoleGet]);

/** Calls a method with an empty request and returns its error. */
function callForError(guarded: AuthMember, user: string, path: string): RpcError | undefined {
  if (METHODS.get(path)!.kind === "unary") return guarded.call(user, path).error;
  const call = new FakeStream(() => {}, guarded.metadata(user));
  guarded.served.listen(path, new Uint8Array(0), call);
  guarded.run(100);
  return call.error;
}

test("anonymous callers cannot call user methods, and users cannot call admin methods", () => {
  const guarded = new AuthMember();
  for (const [path, right] of METHOD_PERMISSIONS) {
    // These streams are authorized per message, which the last test covers.
    if (right === "messages") continue;
    const [anonymous, user] = ["", "ann"].map((name) => callForError(guarded, name, path));
    assert.equal(anonymous?.message === Errors.UserEmpty.message, right !== "anyone", path);
    assert.equal(
      user === Errors.PermissionDenied,
      right === "admin" || SELF_ONLY_METHODS.has(path),
      path,
    );
  }
});

test("an invalid token is rejected by all methods that require authentication", () => {
  const guarded = new AuthMember();
  guarded.metadata = () => ({ authorization: "Bearer abcdefghijklmnop.12" });
  for (const [path, right] of METHOD_PERMISSIONS) {
    if (right === "messages") continue;
    const error = callForError(guarded, "", path);
    assert.equal(error?.message === Errors.InvalidAuthToken.message, right !== "anyone", path);
  }
});

test("streams that open without authentication check permissions on each message", () => {
  const guarded = new AuthMember();
  const { responses } = guarded.watch("", { key: Buffer.from("a") });
  assert.equal(responses[0]!.canceled, true);
  assert.match(responses[0]!.cancelReason, /code = InvalidArgument desc = .* user name is empty$/);
  const call = new FakeStream(() => {});
  guarded.served.open(Paths.Lease.LeaseKeepAlive, call).onMessage(Uint8Array.of(8, 1), 0, 2);
  guarded.run(100);
  assert.equal(call.error, Errors.UserEmpty);
});
