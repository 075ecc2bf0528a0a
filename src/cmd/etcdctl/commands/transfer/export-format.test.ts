import assert from "node:assert/strict";
import { test } from "node:test";
import { gzipSync } from "node:zlib";
import { latin1, latin1Bytes } from "../../../../base/latin1.ts";
import { bytes } from "../../../../client/rpc/bytes.ts";
import { toBytes } from "../../../common/console.ts";
import { endLine, headerLine, keyLines, parseExport } from "./export-format.ts";

/** As written before exports had the field "encoding". */
const HEADER = '{"format":"quorate-export","version":1,"prefix":"/a/","revision":7}\n';
const FILE = `${HEADER.replace('"prefix', '"encoding":"✓ UTF-8",$&')}{"key":"/a/é","value":"x\\r\\n\\ufeff"}
{"keyBase64":"L2Ev/w==","valueBase64":"AA==","lease":"00000000000000ff"}
{"end":true,"keys":2}
`;
const KEYS = ["/a/\xc3\xa9=x\r\n\xef\xbb\xbf@0", "/a/\xff=\0@255"];

/** Feeds the file in chunks of three bytes, which split characters and line breaks. */
async function keysOf(file: string | Uint8Array): Promise<string[]> {
  const all = Buffer.from(file);
  async function* chunks(): AsyncGenerator<Uint8Array> {
    for (let at = 0; at < all.length; at += 3) yield all.subarray(at, at + 3);
  }
  const keys: string[] = [];
  for await (const line of parseExport(chunks())) {
    if (line.kind === "key") keys.push(`${latin1(line.key)}=${latin1(line.value)}@${line.lease}`);
  }
  return keys;
}

test("text stays readable, and other bytes are written in base64", () => {
  const written = toBytes([
    headerLine({ prefix: bytes("/a/"), revision: 7 }),
    keyLines([
      { key: bytes("/a/é"), value: bytes("x\r\n\ufeff"), lease: 0n },
      { key: latin1Bytes("/a/\xff"), value: Uint8Array.of(0), lease: 255n },
    ]),
    endLine(2),
  ]);
  assert.equal(Buffer.from(written).toString(), FILE);
});

test("each ASCII character is written as JSON.stringify writes it, or in base64", () => {
  for (let code = 0; code < 128; code++) {
    const value = String.fromCharCode(code);
    const isText = /[ -~\t\n\r]/.test(value);
    const fields = isText ? { value } : { valueBase64: btoa(value) };
    const written = toBytes(keyLines([{ key: bytes("k"), value: bytes(value), lease: 0n }]));
    assert.equal(latin1(written), `${JSON.stringify({ key: "k", ...fields })}\n`);
  }
});

test("a file gives the same keys however an editor has saved it", async () => {
  for (const file of [
    FILE,
    FILE.trimEnd(),
    FILE.replace(/.*\n/, HEADER),
    FILE.replace("✓", "\\u2713"),
    // The rest of this file arrives after the part that is held back.
    FILE.replace("\n", "\n".repeat(5000)),
    FILE.replaceAll("\n", "\r\n"),
    FILE.replaceAll("\n", "\r"),
    `\n${FILE.replaceAll("\n", " \n\t\n\n")}`,
    `\ufeff${FILE}`,
    Buffer.from(`\ufeff${FILE}`, "utf16le"),
  ]) {
    assert.deepEqual(await keysOf(file), KEYS);
  }
});

test("a file that is cut off at any byte is rejected", async () => {
  const file = Buffer.from(FILE.trimEnd());
  for (let length = 0; length < file.length; length++) {
    await assert.rejects(keysOf(file.subarray(0, length)), /line \d: .*(truncated|empty|UTF-8)/);
  }
});

test("a malformed line is rejected with its number and the reason", async () => {
  for (const [line, reason] of [
    ['{"key":"/a/b","value":"1",}', /syntax error/],
    ['["/a/b"]', /not a complete JSON object/],
    ['{"key":"/a/b","vaule":"1"}', /unknown field "vaule"/],
    ['{"key":"/a/b"}', /exactly one of "value" and "valueBase64"/],
    ['{"key":"/a/b","value":"","valueBase64":""}', /exactly one of/],
    ['{"key":"/a/b","value":1}', /"value" must be a string/],
    ['{"key":"/a/b","valueBase64":"a b"}', /not valid base64/],
    ['{"key":"/a/b","value":"\\udc80"}', /unpaired surrogate/],
    ['{"key":"/a/b","value":"\xe9"}', /invalid UTF-8/],
    ['{"key":"/a/b","value":"","lease":7}', /"lease" must be/],
    ['{"key":"/b","value":""}', /not under the file's prefix/],
    ['{"end":false}', /must be true/],
  ] as const) {
    const file = latin1Bytes(`${HEADER}\n${line}\n${endLine(1)}`.replaceAll("\n", "\r\n"));
    await assert.rejects(keysOf(file), new RegExp(`line 3: .*${reason.source}`));
  }
  await assert.rejects(keysOf(FILE + FILE), /line 5: text follows/);
  await assert.rejects(keysOf(FILE.replace(/.*\n/, "")), /line 1: expected the first line/);
  await assert.rejects(keysOf(FILE.replace(":1,", ":2,")), /line 1: .*only files with "version":1/);
});

test("a file that has passed through a code page is rejected", async () => {
  const labels = ["ibm866", "windows-1251", "windows-1252", "shift_jis", "gbk"];
  const decoded = labels.map((label) => new TextDecoder(label).decode(Buffer.from(FILE)));
  for (const text of [...decoded, FILE.replace(/[✓é]/g, "?")]) {
    const saved = Buffer.from(`\ufeff${text}`, "utf16le");
    await assert.rejects(keysOf(saved), /line 1: the file has been converted to another/, text);
  }
});

test("the error names the kind of a file that is not an export", async () => {
  const objects = FILE.trimEnd()
    .split("\n")
    .map((line) => JSON.parse(line));
  const indented = (value: unknown): string => JSON.stringify(value, null, 2);
  const get = { header: { revision: 7 }, kvs: [] };
  for (const [file, reason] of [
    [objects.map(indented).join("\n"), /indented.*jq -c \. /],
    [indented(objects), /JSON array/],
    [FILE.replaceAll("\n", " "), /lost its line breaks/],
    [`Last login: today\n${FILE}`, /other text precedes/],
    [indented([{ key: "a", flags: 0, value: "" }]), /consul kv export/],
    [JSON.stringify(get), /get -w json/],
    [indented(get), /get -w json/],
    ["/a/b\nvalue\n", /not an export/],
    [gzipSync(FILE), /compressed.*gunzip/],
    [Buffer.from(`${"00".repeat(16)}edda0ced02000000`, "hex"), /a snapshot/],
    ["age-encryption.org/v1\n", /encrypted/],
    [Buffer.from(FILE, "utf16le"), /UTF-16 without/],
  ] as const) {
    await assert.rejects(keysOf(file), reason);
  }
});
