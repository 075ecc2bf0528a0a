import assert from "node:assert/strict";
import { test } from "node:test";
import { ClientHello } from "./client-hello.ts";

/**
 * Returns a ClientHello with a body of `bytes` bytes, split into records of at most `recordBytes`.
 */
function hello(bytes: number, recordBytes: number): Buffer {
  const message = Buffer.alloc(bytes + 4);
  message.writeUInt32BE((1 << 24) + bytes);
  const records: Buffer[] = [];
  for (let at = 0; at < message.length; at += recordBytes) {
    const fragment = message.subarray(at, at + recordBytes);
    records.push(Buffer.from([0x16, 3, 1, fragment.length >> 8, fragment.length & 0xff]), fragment);
  }
  return Buffer.concat(records);
}

function inspectHello(...packets: Buffer[]): string {
  const hello = new ClientHello();
  let state = "partial";
  for (const packet of packets) {
    assert.equal(state, "partial");
    state = hello.push(packet);
  }
  assert.deepEqual(hello.bytes, Buffer.concat(packets));
  return state;
}

test("a ClientHello is complete at its last byte, in one record or several", () => {
  for (const recordBytes of [16_384, 100, 3]) {
    const bytes = hello(500, recordBytes);
    for (const end of [0, 1, 5, 8, 300, bytes.length - 1]) {
      assert.equal(inspectHello(bytes.subarray(0, end)), "partial", `${end} of ${bytes.length}`);
    }
    assert.equal(inspectHello(bytes), "complete");
    const packets = Array.from(bytes, (byte) => Buffer.from([byte]));
    assert.equal(inspectHello(...packets.slice(0, -1)), "partial");
    assert.equal(inspectHello(...packets), "complete");
    assert.equal(inspectHello(Buffer.concat([bytes, Buffer.from("more")])), "complete");
  }
});

test("input that is not a ClientHello is rejected", () => {
  assert.equal(inspectHello(Buffer.from("GET / HTTP/1.1\r\n")), "invalid");
  assert.equal(inspectHello(hello(40_000, 16_384)), "invalid");
  assert.equal(inspectHello(hello(10_000, 1)), "invalid", "record headers exceed the size limit");
  // A ServerHello, and an empty record.
  assert.equal(inspectHello(Buffer.from([0x16, 3, 1, 0, 4, 2, 0, 0, 0])), "invalid");
  assert.equal(inspectHello(Buffer.from([0x16, 3, 1, 0, 0, 0x16, 3, 1, 0, 0])), "invalid");
});
