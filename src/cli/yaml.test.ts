import assert from "node:assert/strict";
import { test } from "node:test";
import { parseYaml } from "./yaml.ts";
import { yamlValue } from "./yaml-node.ts";

const valueIn = (bytes: Uint8Array): unknown => yamlValue(parseYaml(bytes));

const FILE = "# settings\ndata-dir: /données\ngroup:\n  name: n1\n";
const SETTINGS = { "data-dir": "/données", group: { name: "n1" } };

test("line ends and encodings do not change the settings", () => {
  for (const end of ["\n", "\r\n", "\r", "\r\r\n", "\u0085", "\u2028", "\u2029"]) {
    for (const text of [FILE.replaceAll("\n", end), FILE.replace("\n", end)]) {
      const utf16 = (): Buffer => Buffer.from(`\ufeff${text}`, "utf16le");
      const files = [Buffer.from(text), Buffer.from(`\ufeff${text}`), utf16(), utf16().swap16()];
      for (const file of files) assert.deepEqual(valueIn(file), SETTINGS, file.toString("hex"));
    }
  }
  assert.deepEqual(valueIn(Buffer.from("\ufeff  a: 1\n  b: 2\n")), { a: 1, b: 2 });
});

test("a file in another encoding is rejected instead of misread", () => {
  assert.throws(() => valueIn(Buffer.from(FILE, "utf16le")), /control characters are not allowed/);
  assert.throws(() => valueIn(Buffer.from(FILE, "latin1")), /not valid UTF-8/);
});

test("a scalar is a number exactly if it is one in Go", () => {
  const numbers = {
    "0o777": 511,
    "0777": 511,
    "-0X1f": -31,
    "0B11": 3,
    "089": 89,
    "1_0": 10,
    "1e3": 1000,
  };
  for (const [text, value] of Object.entries(numbers)) {
    assert.equal(valueIn(Buffer.from(text)), value, text);
    assert.equal(valueIn(Buffer.from(`"${text}"`)), text);
  }
  for (const text of [
    "1:30",
    "2026-01-31",
    ".",
    "e1",
    "_1",
    "0x",
    "0o8",
    "12e3456",
    "1.2.3",
    `0x${"f".repeat(17)}`,
  ])
    assert.equal(valueIn(Buffer.from(text)), text);
});

test("a merge overrides the keys before it, and its first map wins", () => {
  const file = "x: &x { a: 1, b: 1 }\nz: { a: 0, <<: [*x, { a: 2, c: 2 }], b: 3 }";
  assert.deepEqual(valueIn(Buffer.from(file)), { x: { a: 1, b: 1 }, z: { a: 1, b: 3, c: 2 } });
});

test("layouts that the specification forbids mean what they do in Go", () => {
  for (const [text, a] of [
    ['a: "x\ny"', "x y"],
    ["a:\t'x\n\ty'# note", "x y"],
    ["a: [\nx,\n# note\n'y\nz'\n]", ["x", "y z"]],
    ["a:\n  - &one {\nk: x\n# note\n}\n  - *one", [{ k: "x" }, { k: "x" }]],
  ] as const) {
    assert.deepEqual(valueIn(Buffer.from(`${text}\nb: |\n  1\n`)), { a, b: "1\n" }, text);
  }
  assert.deepEqual(valueIn(Buffer.from("a: >\n  x\n  y")), { a: "x y" });
});

test("values have their key's line and their text, and errors have a line", () => {
  assert.deepEqual(parseYaml(Buffer.from("# note\na:\n  - 'x\n\ny'\n  - 007\n")), {
    kind: "map",
    line: 2,
    entries: new Map([
      [
        "a",
        {
          kind: "list",
          line: 2,
          items: [
            { kind: "scalar", line: 3, value: "x\ny", text: "x\ny" },
            { kind: "scalar", line: 6, value: 7, text: "007" },
          ],
        },
      ],
    ]),
  });
  for (const [text, error] of [
    ["a: 1\na: 2", /line 2: Map keys must be unique/],
    ["a: 1\nb: *", /line 2: .* must be in quotes/],
    ["a: 1\nb: *.example.com", /line 2: .* must be in quotes/],
    ["a: 1\nb:\u00a02\nc: 3", /line 2: .*no-break space/],
    ["a: &a [*a]", /line 1: unknown anchor/],
    [
      Array.from({ length: 40 }, (_, n) => `k${n}: &k${n} [${n && `*k${n - 1}, *k${n - 1}`}]`).join(
        "\n",
      ),
      /excessive aliasing/,
    ],
    // Go would silently drop everything after the first line.
    [" a: 1\nb: 2", /line 2: /],
  ] as const) {
    assert.throws(() => parseYaml(Buffer.from(text), { uniqueKeys: true }), error, text);
  }
});
