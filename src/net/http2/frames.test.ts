import assert from "node:assert/strict";
import { test } from "node:test";
import { ErrorCode, errorName } from "./frames.ts";

test("error codes have the names of RFC 9113", () => {
  assert.deepEqual(Object.values(ErrorCode).map(errorName), [
    "NO_ERROR",
    "PROTOCOL_ERROR",
    "INTERNAL_ERROR",
    "FLOW_CONTROL_ERROR",
    "SETTINGS_TIMEOUT",
    "STREAM_CLOSED",
    "FRAME_SIZE_ERROR",
    "REFUSED_STREAM",
    "CANCEL",
    "COMPRESSION_ERROR",
    "CONNECT_ERROR",
    "ENHANCE_YOUR_CALM",
    "INADEQUATE_SECURITY",
    "HTTP_1_1_REQUIRED",
  ]);
  assert.equal(errorName(99), "99");
});
