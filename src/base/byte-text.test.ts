import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { bytesOf, byteText } from "./byte-text.ts";

test("arbitrary bytes survive a round trip through a string", () => {
  fc.assert(
    fc.property(fc.uint8Array(), (bytes) => {
      assert.deepEqual([...bytesOf(byteText(bytes))], [...bytes]);
    }),
  );
});

test("valid UTF-8 decodes normally, even next to invalid bytes", () => {
  const valid = "aé\ufffd💀";
  assert.equal(byteText(Buffer.from(valid)), valid);
  assert.deepEqual(Buffer.from(bytesOf(valid)), Buffer.from(valid));
  const mixed = byteText(Buffer.concat([Buffer.from(valid), Buffer.of(0xff), Buffer.from("z")]));
  assert.equal(mixed, `${valid}\udcffz`);
});

test("a byte order mark is part of the text", () => {
  assert.equal(byteText(Buffer.from("\ufeffroot")), "\ufeffroot");
});
