import assert from "node:assert/strict";
import { isIP } from "node:net";
import { test } from "node:test";
import packet from "dns-packet";
import fc from "fast-check";
import { SEED } from "../../test/support/seed.ts";
import { type DnsRecords, readResponse } from "./dns-message.ts";

const name = "a.test.";
const DATA = { A: "10.0.0.1", AAAA: "fd00::1", PTR: "b.test", SRV: { port: 1, target: "b.test" } };

function responseOf(type: keyof DnsRecords, count: number): Buffer {
  const answers = Array(count).fill({ name, type, data: DATA[type] });
  return packet.encode({ type: "response", id: 7, questions: [{ name, type }], answers });
}

function read(message: Buffer, type: keyof DnsRecords) {
  const response = readResponse(message, { id: 7, name, type });
  return typeof response === "string" ? undefined : response;
}

test("no corrupted response throws, or yields an address that is none", () => {
  const types = fc.constantFrom("A", "AAAA", "PTR", "SRV");
  const changes = fc.array(fc.tuple(fc.nat(140), fc.oneof(fc.nat(255), fc.constant(0xc0))));
  const property = fc.property(types, changes, fc.nat(200), (type, bytes, length) => {
    const message = responseOf(type, 3).subarray(0, length);
    for (const [at, byte] of bytes) message[at] = byte;
    const records = read(message, type)?.records ?? [];
    return !type.startsWith("A") || records.every((address) => isIP(address as string) !== 0);
  });
  fc.assert(property, { seed: SEED, numRuns: 2000 });
});

test("the records before a cut are kept, and the one that is cut off is not", () => {
  const { records, isMalformed } = read(responseOf("A", 2).subarray(0, -1), "A")!;
  assert.deepEqual({ records, isMalformed }, { records: ["10.0.0.1"], isMalformed: true });
});

test("the work for a response is limited, both in records and in pointers", () => {
  const { records, isMalformed } = read(responseOf("SRV", 1500), "SRV")!;
  assert.deepEqual([records.length, isMalformed], [128, false]);

  // Each record's name points to the one before it, and the first to the question.
  const head = responseOf("A", 0);
  const fields = responseOf("A", 1).subarray(-14);
  const chain = Array.from({ length: 20 }, (_, index) => [
    Buffer.of(0xc0, index === 0 ? 12 : head.length + 16 * (index - 1)),
    fields,
  ]);
  head.writeUInt16BE(chain.length, 6);
  assert.equal(read(Buffer.concat([head, ...chain.flat()]), "A")!.records.length, 10);
});
