import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { parse } from "yaml";
import { kubernetesValue } from "../../test/support/kubernetes-value.ts";
import { diffValues, diffWithContext } from "./diff.ts";
import { formatDate, formatTimestamp } from "./format.ts";
import {
  availableFormats,
  decodeUrlKey,
  encodeUrlKey,
  formatKey,
  formatRange,
  formatValue,
  indentJson,
  isKubernetesSecret,
  parseKey,
} from "./value-text.ts";

test("the most readable format of each kind of value comes first", () => {
  const formatsOfText = (text: string) => availableFormats(Buffer.from(text));
  assert.deepEqual(formatsOfText("plain: text"), ["Text", "Escaped", "Hex"]);
  assert.deepEqual(formatsOfText("line\r\n"), ["Escaped", "Text", "Hex"]);
  assert.deepEqual(formatsOfText(' {"a": 1}'), ["JSON", "YAML", "Text", "Escaped", "Hex"]);
  assert.deepEqual(formatsOfText('{"a": '), ["Text", "Escaped", "Hex"]);
  assert.deepEqual(availableFormats(Uint8Array.of(255, 0, 1)), ["Hex"]);
  const pod = kubernetesValue({ apiVersion: "v1", kind: "Pod", name: "a", fields: {} });
  assert.deepEqual(availableFormats(pod), ["YAML", "JSON", "Hex"]);
  assert.match(formatValue(pod, "YAML"), /^apiVersion: v1\nkind: Pod\nmetadata:\n {2}name: a\n/);
});

test("Kubernetes Secrets are recognized in both storage formats", () => {
  for (const kind of ["Secret", "ConfigMap"]) {
    const object = { apiVersion: "v1", kind, name: "a", fields: {} };
    assert.equal(isKubernetesSecret(kubernetesValue(object)), kind === "Secret");
    assert.equal(isKubernetesSecret(Buffer.from(JSON.stringify(object))), kind === "Secret");
  }
  for (const text of ["", "null", "Secret"]) assert.ok(!isKubernetesSecret(Buffer.from(text)));
});

test("indenting JSON changes only whitespace", () => {
  const text = '{"id":12345678901234567890,"a":[ ],"b":{"x":"{,}\\"","x":1.0},"c":[1,[]]}';
  assert.equal(
    indentJson(text),
    `{
  "id": 12345678901234567890,
  "a": [],
  "b": {
    "x": "{,}\\"",
    "x": 1.0
  },
  "c": [
    1,
    []
  ]
}`,
  );
  fc.assert(
    fc.property(fc.jsonValue(), (value) => {
      const json = JSON.stringify(value);
      assert.equal(indentJson(json), JSON.stringify(value, null, 2));
    }),
  );
});

test("a hex dump shows offsets, bytes and printable characters", () => {
  const dump = formatValue(Buffer.from("0123456789abcdef\x00<b>"), "Hex");
  assert.equal(
    dump,
    "000000  30 31 32 33 34 35 36 37 38 39 61 62 63 64 65 66  0123456789abcdef\n" +
      "000010  00 3c 62 3e                                      .<b>",
  );
});

test("formatted keys are escaped and parse back to the same bytes", () => {
  assert.equal(formatKey("a\x00\\\xff"), "a\\x00\\\\\\xff".replace("\\\\", "\\x5c"));
  assert.equal(formatKey("\xc3\xbc/\xe2\x80\xae"), "ü/\\u{202e}");
  assert.equal(formatKey("<script>"), "<script>");
  assert.equal(formatKey(" a b  c\xc2\xa0d "), String.raw`\x20a b\x20\x20c\u{a0}d\x20`);
  const bytes = fc.uint8Array({ maxLength: 12 }).map((key) => Buffer.from(key).toString("latin1"));
  const texts = fc.string().map((key) => Buffer.from(key).toString("latin1"));
  fc.assert(
    fc.property(fc.oneof(bytes, texts), (key) => assert.equal(parseKey(formatKey(key)), key)),
  );
});

test("a diff shows the changed lines with three lines of context", () => {
  const lines = Array.from({ length: 20 }, (_, i) => `line ${i}`);
  const after = lines.with(10, "other");
  const shown = diffWithContext(lines.join("\n"), after.join("\n"))!;
  assert.deepEqual(
    shown.map(({ sign, text }) => `${sign} ${text}`),
    [
      "… 7 unchanged lines",
      "  line 7",
      "  line 8",
      "  line 9",
      "- line 10",
      "+ other",
      "  line 11",
      "  line 12",
      "  line 13",
      "… 6 unchanged lines",
    ],
  );
});

test("timestamps omit the current date, and dates the current year", () => {
  const now = new Date(2026, 11, 23, 12, 0).getTime();
  assert.equal(formatTimestamp(new Date(2026, 11, 23, 9, 5).getTime(), now), "09:05:00");
  assert.equal(formatTimestamp(new Date(2026, 11, 22, 9, 5).getTime(), now), "Dec 22, 09:05:00");
  assert.equal(formatDate(new Date(2027, 0, 15).getTime(), now), "Jan 15, 2027");
});

test("the YAML view keeps numbers, the order of keys and duplicate keys", () => {
  const yamlOf = (json: string) => formatValue(Buffer.from(json), "YAML");
  assert.equal(
    yamlOf('{"b":0.10000000000000000001,"1":[1e400,-0,12345678901234567890],"b":"1.0"}'),
    'b: 0.10000000000000000001\n"1":\n  - 1e400\n  - -0\n  - 12345678901234567890\nb: "1.0"\n',
  );
  const property = fc.property(fc.jsonValue(), (value) => {
    const json = JSON.stringify([value]);
    assert.equal(JSON.stringify(parse(yamlOf(json))), json);
  });
  fc.assert(property, { seed: 1, numRuns: 300 });
});

function changedLines(before: string, after: string): string[] {
  const diff = diffValues(Buffer.from(before), Buffer.from(after));
  if (diff.kind !== "changed") return [diff.kind];
  return diff.lines.filter(({ sign }) => sign !== " ").map(({ sign, text }) => sign + text);
}

test("a diff makes whitespace visible, and compares text as text", () => {
  assert.deepEqual(changedLines("", ""), ["unchanged"]);
  assert.deepEqual(changedLines('{"a":1}', '{"a":1}\n'), ['-{"a":1}', '+{"a":1}\\n']);
  assert.deepEqual(changedLines("[1]", "[\t1]"), ["-[1]", "+[\\t1]"]);
  assert.deepEqual(changedLines("secret\n", "secret\r\n"), ["-secret", "+secret\\r"]);
  assert.deepEqual(changedLines("secret", "secret "), ["-secret", "+secret\\x20"]);
  assert.deepEqual(changedLines('{"a":1,}', '{"a":1}'), ['-{"a":1,}', '+{"a":1}']);
  assert.deepEqual(changedLines("", '{"a":1}'), ['+{"a":1}']);
  assert.deepEqual(changedLines('{"a":1,"b":2}', '{"a":1,"b":3}'), ['-  "b": 2', '+  "b": 3']);
});

test("different values never get a diff whose two sides look the same", () => {
  const unit = fc.constantFrom("[", "]", "1", " ", "\n", "\r", "\t", "\\", "n", "\0", "\ufeff");
  const values = fc.string({ unit, maxLength: 4 });
  const property = fc.property(values, values, (before, after) => {
    fc.pre(before !== after);
    const lines = changedLines(before, after);
    const side = (sign: string) =>
      lines.filter((line) => line[0] === sign).map((line) => line.slice(1));
    // A line that has moved is the same on both sides, but then there is context between them.
    const diff = diffValues(Buffer.from(before), Buffer.from(after));
    assert.ok(diff.kind === "changed" && lines.length > 0);
    if (diff.lines.length === lines.length) assert.notDeepEqual(side("-"), side("+"));
  });
  fc.assert(property, { seed: 1, numRuns: 2000 });
});

test("a range is formatted as a key, a prefix or an interval", () => {
  assert.equal(formatRange("a", ""), "a");
  assert.equal(formatRange("a/", "a0"), "a/*");
  assert.equal(formatRange("a", "c"), "[a, c)");
  assert.equal(formatRange("a", "\0"), "[a, end)");
  assert.equal(formatRange("\0", "\0"), "all keys");
});

test("a key survives a URL, and a typed name means its UTF-8", () => {
  const everyByte = String.fromCharCode(...Array.from({ length: 256 }, (_, byte) => byte));
  assert.equal(
    decodeUrlKey(new URL(`http://h/#${encodeUrlKey(everyByte)}`).hash.slice(1)),
    everyByte,
  );
  for (const typed of ["/鍵/é%", "/%E9%8D%B5/%c3%a9%"]) {
    assert.equal(decodeUrlKey(typed), Buffer.from("/鍵/é%").toString("latin1"));
  }
});
