import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { Deframer } from "./deframer.ts";

function framed(message: Uint8Array): Buffer {
  const prefix = Buffer.alloc(5);
  prefix.writeUInt32BE(message.length, 1);
  return Buffer.concat([prefix, message]);
}

test("messages survive any split of a reused input buffer, whenever they are allocated", () => {
  const anyMessages = fc.array(fc.uint8Array({ maxLength: 40, size: "max" }));
  const anyReads = fc.array(fc.tuple(fc.integer({ min: 1, max: 60 }), fc.boolean()), {
    minLength: 1,
  });
  const property = fc.property(anyMessages, anyReads, fc.nat(40), (messages, reads, eagerBytes) => {
    const input = Buffer.concat(messages.map(framed));
    const deframer = new Deframer(40, eagerBytes);
    const received: Uint8Array[] = [];
    for (let at = 0, turn = 0; at < input.length; turn++) {
      const [sizeBytes, allocates] = reads[turn % reads.length]!;
      const chunk = input.subarray(at, at + sizeBytes);
      deframer.push(chunk, (message) => received.push(message));
      chunk.fill(0xff);
      if (allocates && deframer.pendingBytes > 0) deframer.allocate();
      at += sizeBytes;
    }
    assert.deepEqual(received, messages);
  });
  fc.assert(property, { seed: 1 });
});
