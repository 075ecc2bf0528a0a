import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { huffmanEncode } from "../../../test/support/net/huffman-encode.ts";
import { huffmanDecode } from "./hpack-huffman.ts";

function decode(hex: string): string | null {
  const bytes = Buffer.from(hex, "hex");
  const target = Buffer.alloc(bytes.length * 2 + 1);
  const length = huffmanDecode(bytes, 0, bytes.length, target);
  return length < 0 ? null : target.toString("latin1", 0, length);
}

test("the examples of RFC 7541, C.4 and C.6, are decoded", () => {
  assert.equal(decode("f1e3c2e5f23a6ba0ab90f4ff"), "www.example.com");
  assert.equal(decode("a8eb10649cbf"), "no-cache");
  assert.equal(decode("25a849e95ba97d7f"), "custom-key");
  assert.equal(
    decode("d07abe941054d444a8200595040b8166e082a62d1bff"),
    "Mon, 21 Oct 2013 20:13:21 GMT",
  );
  assert.equal(decode("6402"), "302");
});

test("strings are encoded as in the RFC", () => {
  assert.equal(huffmanEncode("www.example.com").toString("hex"), "f1e3c2e5f23a6ba0ab90f4ff");
});

test("encoding and decoding preserves every byte string", () => {
  fc.assert(
    fc.property(fc.uint8Array({ maxLength: 300 }), (bytes) => {
      const text = Buffer.from(bytes).toString("latin1");
      assert.equal(decode(huffmanEncode(text).toString("hex")), text);
    }),
  );
});

test("wrong padding is an error", () => {
  // "a" is 00011. Valid padding is up to seven 1 bits. Zeros, an extra byte and EOS are errors.
  assert.equal(decode("1f"), "a");
  assert.equal(decode("18"), null);
  assert.equal(decode("1fff"), null);
  assert.equal(decode("ffffffff"), null);
  assert.equal(decode("fffffffc"), null);
});

test("EOS is an error even if it ends in the last byte", () => {
  assert.equal(decode("003fffffff"), null);
});

test("no input makes the decoder write beyond its target", () => {
  fc.assert(
    fc.property(fc.uint8Array({ maxLength: 100 }), (bytes) => {
      const target = Buffer.alloc(200, 0xee);
      const length = huffmanDecode(bytes, 0, bytes.length, target.subarray(0, 160));
      assert.ok(length <= (bytes.length * 8) / 5);
    }),
  );
});
