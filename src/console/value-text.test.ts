import assert from "node:assert/strict";
import { test } from "node:test";
import fc from "fast-check";
import { kubernetesValue } from "../../test/support/kubernetes-value.ts";
import { differences } from "./differences.ts";
import { dayText, momentText } from "./figures.ts";
import {
  formsOf,
  indentJson,
  isKubernetesSecret,
  keyText,
  showValue,
  typedKey,
} from "./value-text.ts";

test("each kind of value begins with its most readable form", () => {
  const formsOfText = (text: string) => formsOf(Buffer.from(text));
  assert.deepEqual(formsOfText("plain: text"), ["Text", "Hex"]);
  assert.deepEqual(formsOfText(' {"a": 1}'), ["JSON", "YAML", "Text", "Hex"]);
  assert.deepEqual(formsOfText('{"a": '), ["Text", "Hex"]);
  assert.deepEqual(formsOf(Uint8Array.of(255, 0, 1)), ["Hex"]);
  const pod = kubernetesValue({ apiVersion: "v1", kind: "Pod", name: "a", fields: {} });
  assert.deepEqual(formsOf(pod), ["YAML", "JSON", "Hex"]);
  assert.match(showValue(pod, "YAML"), /^apiVersion: v1\nkind: Pod\nmetadata:\n {2}name: a\n/);
});

test("Kubernetes Secrets are recognized in both storage formats", () => {
  for (const kind of ["Secret", "ConfigMap"]) {
    const object = { apiVersion: "v1", kind, name: "a", fields: {} };
    assert.equal(isKubernetesSecret(kubernetesValue(object)), kind === "Secret");
    assert.equal(isKubernetesSecret(Buffer.from(JSON.stringify(object))), kind === "Secret");
  }
  for (const text of ["", "null", "Secret"]) assert.ok(!isKubernetesSecret(Buffer.from(text)));
});

test("JSON is broken into lines, and nothing else changes", () => {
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

test("a dump of bytes has offsets and characters", () => {
  const dump = showValue(Buffer.from("0123456789abcdef\x00<b>"), "Hex");
  assert.equal(
    dump,
    "000000  30 31 32 33 34 35 36 37 38 39 61 62 63 64 65 66  0123456789abcdef\n" +
      "000010  00 3c 62 3e                                      .<b>",
  );
});

test("a key is shown so that it can be read and typed again", () => {
  assert.equal(keyText("a\x00\\\xff"), "a\\x00\\\\\\xff".replace("\\\\", "\\x5c"));
  assert.equal(keyText("\xc3\xbc/\xe2\x80\xae"), "ü/\\u{202e}");
  assert.equal(keyText("<script>"), "<script>");
  const bytes = fc.uint8Array({ maxLength: 12 }).map((key) => Buffer.from(key).toString("latin1"));
  const texts = fc.string().map((key) => Buffer.from(key).toString("latin1"));
  fc.assert(
    fc.property(fc.oneof(bytes, texts), (key) => assert.equal(typedKey(keyText(key)), key)),
  );
});

test("differences have the changed lines and some around them", () => {
  const lines = Array.from({ length: 20 }, (_, at) => `line ${at}`);
  const after = lines.with(10, "other");
  const shown = differences(lines.join("\n"), after.join("\n"))!;
  assert.deepEqual(
    shown.map(({ sign, text }) => `${sign} ${text}`),
    [
      ...["… 7 equal lines", "  line 7", "  line 8", "  line 9", "- line 10", "+ other"],
      ...["  line 11", "  line 12", "  line 13", "… 6 equal lines"],
    ],
  );
});

test("moments have only what is needed", () => {
  const now = new Date(2026, 11, 23, 12, 0).getTime();
  assert.equal(momentText(new Date(2026, 11, 23, 9, 5).getTime(), now), "09:05");
  assert.equal(momentText(new Date(2026, 11, 22, 9, 5).getTime(), now), "Dec 22, 09:05");
  assert.equal(dayText(new Date(2027, 0, 15).getTime(), now), "Jan 15, 2027");
});
