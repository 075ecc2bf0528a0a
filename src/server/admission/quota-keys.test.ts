import assert from "node:assert/strict";
import { test } from "node:test";
import { parseQuota } from "./quota-keys.ts";

test("a quota limits bytes, keys or both", () => {
  const none = Number.POSITIVE_INFINITY;
  const limits = (text: string) => {
    const quota = parseQuota("/a/", text);
    assert.ok(!(quota instanceof Error), text);
    return [quota.prefix, quota.maxBytes, quota.maxKeys];
  };
  assert.deepEqual(limits("200M:50000"), ["/a/", 200 * 1024 ** 2, 50_000]);
  assert.deepEqual(limits(":10"), ["/a/", none, 10]);
  assert.deepEqual(limits("1K"), ["/a/", 1024, none]);
  assert.deepEqual(limits("0:0"), ["/a/", 0, 0]);
});

test("an invalid quota is rejected with the reason", () => {
  for (const text of ["", ":", "3X", "-1", "1M:x", "1:2:3", "1.5G", "9".repeat(16)]) {
    const expected = new Error("the quota must be BYTES[K|M|G][:KEYS] or :KEYS");
    assert.deepEqual(parseQuota("/a/", text), expected, text);
  }
  for (const prefix of ["", "/a"]) {
    assert.deepEqual(parseQuota(prefix, "1"), new Error("the prefix must end with a slash"));
  }
});
