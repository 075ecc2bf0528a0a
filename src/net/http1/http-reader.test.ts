import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { assertWithSmallLimits } from "../../../test/support/property.ts";
import { HttpParseError, HttpReader } from "./http-reader.ts";

/** Parses the packets and returns the hook calls. */
function read(packets: readonly Uint8Array[]): string[] {
  const events: string[] = [];
  let body = "";
  const reader = new HttpReader({
    onHead(firstLine, headers) {
      events.push(firstLine, JSON.stringify(headers));
      return "no-body";
    },
    onBody(bytes) {
      body += Buffer.from(bytes).toString("latin1");
    },
    onEnd() {
      events.push(body);
      body = "";
      reader.next();
    },
  });
  try {
    for (const packet of packets) {
      const borrowed = Uint8Array.from(packet);
      reader.receiveBorrowed(borrowed);
      borrowed.fill(0);
    }
  } catch (error) {
    if (!(error instanceof HttpParseError)) throw error;
    events.push(error.message);
  }
  return events;
}

function cut(text: string, places: readonly number[]): Uint8Array[] {
  const bytes = Buffer.from(text, "latin1");
  const ends = [...places.map((place) => place % (bytes.length + 1)), bytes.length];
  ends.sort((a, b) => a - b);
  return ends.map((end, at) => bytes.subarray(ends[at - 1] ?? 0, end));
}

const messages = [
  "GET / HTTP/1.1\r\nHost: x\r\nA: 1\r\na: 2\r\n\r\n",
  "GET /lf HTTP/1.1\nHost:x\n\n",
  "POST / HTTP/1.1\r\nContent-Length: 5\r\n\r\n12345\r\n",
  "POST / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n" +
    "3;x=y\r\nabc\r\n0A\r\n0123456789\r\n0\r\nt: u\r\n\r\n",
];

test("parsing does not depend on packet boundaries", () => {
  const places = fc.array(fc.nat());
  assertWithSmallLimits(
    fc.property(fc.array(fc.constantFrom(...messages)), places, (several, where) => {
      const text = several.join("");
      const expected = several.flatMap((one) => read([Buffer.from(one)]));
      assert.deepEqual(read(cut(text, where)), expected);
    }),
  );
  assert.deepEqual(read([Buffer.from(messages[3]!)]).at(-1), "abc0123456789");
});

test("arbitrary input throws nothing but HttpParseError", () => {
  const fragments = fc.constantFrom(
    "GET / HTTP/1.1",
    "\r\n",
    "\n",
    ":",
    "a",
    "0",
    "f",
    " ",
    "\u0000",
    "\xff",
  );
  const heads = fc.constantFrom("", ...messages.map((one) => one.slice(0, -1)));
  assertWithSmallLimits(
    fc.property(heads, fc.array(fragments), fc.array(fc.nat()), (head, rest, where) => {
      const text = head + rest.join("");
      assert.deepEqual(read(cut(text, where)), read([Buffer.from(text, "latin1")]));
    }),
  );
});
