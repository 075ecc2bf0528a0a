import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import {
  bestInput,
  INPUT_FORMATS,
  insertExactly,
  parseInput,
  toInput,
  type ValueInput,
} from "./value-input.ts";

test("any bytes survive the editor's field in every format that accepts them", () => {
  const parts = ["\r", "\n", "\t", " ", "\\", "r", "x0d", "\0", "\xff", "\xc3\xbc", "\xef\xbb\xbf"];
  const values = fc.oneof(
    fc.string({ unit: fc.constantFrom(...parts) }),
    fc.uint8Array({ maxLength: 40 }).map((bytes) => Buffer.from(bytes).toString("latin1")),
  );
  const property = fc.property(values, (value) => {
    for (const format of INPUT_FORMATS) {
      const input = toInput(value, format);
      if (input === undefined) assert.match(format, /text/i);
      // A textarea normalizes line endings.
      else assert.equal(parseInput({ format, text: input.text.replace(/\r\n?/g, "\n") }), value);
    }
  });
  fc.assert(property, { seed: 1, numRuns: 2000 });
});

test("the editor opens a value in the most readable format", () => {
  assert.deepEqual(bestInput("a\\\n\xc3\xbc"), { format: "Text", text: "a\\\nü" });
  assert.deepEqual(bestInput("a\r\n"), { format: "CRLF text", text: "a\n" });
  assert.deepEqual(bestInput("a\r\n\n"), { format: "Escaped", text: "a\\r\n\n" });
  assert.deepEqual(bestInput("\0\xff"), { format: "Hex", text: "00 ff" });
});

test("pasted carriage returns are kept, and so is the text around them", () => {
  const paste = (input: ValueInput, at: number, text: string) => {
    const result = insertExactly(input, { start: at, end: at + 1 }, text);
    return [result.input.format, parseInput(result.input), result.input.text.slice(result.cursor)];
  };
  const pasted = "ü\r\n";
  assert.deepEqual(paste({ format: "Text", text: "\\-z" }, 1, pasted), [
    "CRLF text",
    "\\\xc3\xbc\r\nz",
    "z",
  ]);
  assert.deepEqual(paste({ format: "Text", text: "-\n\\" }, 0, pasted), [
    "Escaped",
    "\xc3\xbc\r\n\n\\",
    "\n\\\\",
  ]);
  assert.deepEqual(paste({ format: "CRLF text", text: "-\nz" }, 0, "\r"), [
    "Escaped",
    "\r\r\nz",
    "\\r\nz",
  ]);
  assert.deepEqual(paste({ format: "Escaped", text: "-\\t" }, 0, "\r"), ["Escaped", "\r\t", "\\t"]);
});

test("malformed input is rejected instead of being guessed at", () => {
  for (const [format, text] of [
    ["Escaped", "C:\\dir"],
    ["Escaped", "\\x1"],
    ["Hex", "abc"],
    ["Hex", "0x"],
    ["Base64", "a"],
    ["Base64", "a-b_"],
  ] as const) {
    assert.ok(parseInput({ format, text }) instanceof Error, text);
  }
});
