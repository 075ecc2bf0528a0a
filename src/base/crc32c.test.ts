import assert from "node:assert/strict";
import { describe, it } from "node:test";
import fc from "fast-check";
import { assertWithSmallLimits } from "../../test/support/property.ts";
import { Crc32c, crc32c } from "./crc32c.ts";

const latin1 = (text: string): Uint8Array => Buffer.from(text, "latin1");

/** Bit-by-bit reference implementation. */
function referenceCrc(bytes: Uint8Array): number {
  let crc = 0xffffffff;
  for (const byte of bytes) {
    crc ^= byte;
    for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ ((crc & 1) === 1 ? 0x82f63b78 : 0);
  }
  return ~crc >>> 0;
}

describe("crc32c", () => {
  it("matches the RFC 3720 test vectors and the standard check value", () => {
    assert.equal(crc32c(latin1("123456789")), 0xe3069283);
    assert.equal(crc32c(new Uint8Array(32)), 0x8a9136aa);
    assert.equal(crc32c(new Uint8Array(32).fill(255)), 0x62a8ab43);
    assert.equal(crc32c(Uint8Array.from({ length: 32 }, (_, i) => i)), 0x46dd794e);
    assert.equal(crc32c(new Uint8Array(0)), 0);
  });

  it("matches the reference implementation on any range, whole or in chunks", () => {
    const property = fc.property(
      fc.uint8Array({ maxLength: 100 }),
      fc.nat(100),
      fc.nat(100),
      (bytes, from, length) => {
        const start = Math.min(from, bytes.length);
        const end = Math.min(start + length, bytes.length);
        const expected = referenceCrc(bytes.subarray(start, end));
        assert.equal(crc32c(bytes, start, end), expected);
        const middle = (start + end) >> 1;
        assert.equal(crc32c(bytes, middle, end, crc32c(bytes, start, middle)), expected);
      },
    );
    assertWithSmallLimits(property, { numRuns: 300 });
  });
});

it("Crc32c matches the reference implementation for ranges of alternating arrays", () => {
  const array = fc.uint8Array({ minLength: 120, maxLength: 120 }).map((bytes) => bytes.subarray(3));
  const ranges = fc.array(fc.tuple(fc.nat(1), fc.nat(17), fc.nat(100)));
  assertWithSmallLimits(
    fc.property(fc.tuple(array, array), ranges, (arrays, ranges) => {
      const crc = new Crc32c();
      const parts = ranges.map(([index, start, length]) => {
        crc.update(arrays[index]!, start, start + length);
        return arrays[index]!.subarray(start, start + length);
      });
      assert.equal(crc.value, referenceCrc(Buffer.concat(parts)));
    }),
  );
});

it("Crc32c gives the same result for inputs that it collects and for those that it does not", () => {
  const bytes = Uint8Array.from({ length: 200_000 }, (_, i) => (i * i + 7 * i) % 251);
  const crc = new Crc32c();
  let end = 0;
  for (let count = 0; end < 190_000; count++)
    crc.update(bytes, end, (end += count % 100 === 99 ? 5000 : (count * 37) % 1500));
  assert.equal(crc.value, referenceCrc(bytes.subarray(0, end)));
});

it("the 16-byte fast path matches byte-by-byte computation", () => {
  const bytes = Uint8Array.from({ length: 700 }, (_, i) => (i * i + 7 * i) % 251).subarray(3);
  let expected = 99;
  for (let end = 6; end <= bytes.length; end++) {
    expected = crc32c(bytes, end - 1, end, expected);
    assert.equal(crc32c(bytes, 5, end, 99), expected, `up to ${end}`);
  }
});
