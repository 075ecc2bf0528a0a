import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { bytes, text } from "./bytes.ts";
import { NO_UPPER_BOUND, prefixEnd } from "./key-range.ts";

test("prefixEnd increments the last byte that is not 0xff", () => {
  assert.equal(text(prefixEnd(bytes("foo"))), "fop");
  assert.deepEqual(prefixEnd(Uint8Array.of(1, 0xff)), Uint8Array.of(2));
  assert.deepEqual(prefixEnd(Uint8Array.of(0xff, 0xff)), NO_UPPER_BOUND);
  assert.deepEqual(prefixEnd(bytes("")), NO_UPPER_BOUND);
});

test("prefixEnd does not modify a prefix that is a Buffer", () => {
  const prefix = Buffer.from("foo");
  assert.deepEqual(Buffer.from(prefixEnd(prefix)), Buffer.from("fop"));
  assert.equal(prefix.toString(), "foo");
});

test("a key is in a prefix's range if and only if it starts with the prefix", () => {
  fc.assert(
    fc.property(fc.uint8Array({ minLength: 1, maxLength: 3 }), fc.uint8Array(), (prefix, key) => {
      const end = prefixEnd(prefix);
      const isBelow = end === NO_UPPER_BOUND || Buffer.compare(key, end) < 0;
      const isInside = Buffer.compare(key, prefix) >= 0 && isBelow;
      const begins = Buffer.compare(key.subarray(0, prefix.length), prefix) === 0;
      assert.equal(isInside, begins && key.length >= prefix.length);
    }),
  );
});
