import assert from "node:assert/strict";
import { test } from "node:test";
import { CONTEXT_DEADLINE_EXCEEDED } from "../../net/grpc/client-errors.ts";
import { Errors } from "../../wire/errors.ts";
import { Code, isError, RpcError } from "../../wire/status.ts";
import { codeName, statusText } from "../../wire/status-text.ts";
import { errorText } from "./error-text.ts";

test("each status code has its name", () => {
  assert.deepEqual(Object.values(Code).map(codeName), Object.keys(Code));
});

test("etcd's own errors print only their message, and other errors include their code", () => {
  assert.equal(errorText(Errors.EmptyKey), "etcdserver: key is not provided");
  assert.equal(
    errorText(new RpcError(Code.Unknown, Errors.MemberNotFound.message)),
    Errors.MemberNotFound.message,
  );
  assert.equal(errorText(CONTEXT_DEADLINE_EXCEEDED), "context deadline exceeded");
  assert.equal(
    errorText(new RpcError(Code.Unimplemented, "unknown method")),
    "rpc error: code = Unimplemented desc = unknown method",
  );
  // etcd's client does not recognize six of the 63 server errors.
  assert.equal(
    errorText(Errors.PermissionNotGiven),
    "rpc error: code = InvalidArgument desc = etcdserver: permission not given",
  );
  assert.equal(errorText(new Error("plain")), "plain");
  assert.equal(errorText("text"), "text");
});

test("errors from a server are compared by their text", () => {
  const copy = new RpcError(Code.NotFound, Errors.LeaseNotFound.message);
  assert.ok(isError(copy, Errors.LeaseNotFound));
  assert.ok(!isError(copy, Errors.MemberNotFound));
  assert.ok(!isError(new Error(Errors.LeaseNotFound.message), Errors.LeaseNotFound));
  assert.equal(statusText(copy), `rpc error: code = NotFound desc = ${copy.message}`);
});
