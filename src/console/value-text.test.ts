import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { kubernetesValue } from "../../test/support/kubernetes-value.ts";
import { diffWithContext } from "./diff.ts";
import { formatDate, formatTimestamp } from "./format.ts";
import {
  availableFormats,
  editableText,
  formatKey,
  formatRange,
  formatValue,
  indentJson,
  isKubernetesSecret,
  parseKey,
} from "./value-text.ts";

test("the most readable format of each kind of value comes first", () => {
  const formatsOfText = (text: string) => availableFormats(Buffer.from(text));
  assert.deepEqual(formatsOfText("plain: text"), ["Text", "Hex"]);
  assert.deepEqual(formatsOfText(' {"a": 1}'), ["JSON", "YAML", "Text", "Hex"]);
  assert.deepEqual(formatsOfText('{"a": '), ["Text", "Hex"]);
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

test("only values that survive a round trip through a textarea are editable", () => {
  for (const text of ["", "a\nü"]) assert.equal(editableText(Buffer.from(text)), text);
  for (const value of [Buffer.from("a\r\n"), Buffer.from("a\0"), Uint8Array.of(255)]) {
    assert.equal(editableText(value), undefined);
  }
});

test("a range is formatted as a key, a prefix or an interval", () => {
  assert.equal(formatRange("a", ""), "a");
  assert.equal(formatRange("a/", "a0"), "a/*");
  assert.equal(formatRange("a", "c"), "[a, c)");
  assert.equal(formatRange("a", "\0"), "[a, end)");
  assert.equal(formatRange("\0", "\0"), "all keys");
});
