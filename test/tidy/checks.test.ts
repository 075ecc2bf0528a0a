// Tests that the checks can fail: the strings here contain violations next to allowed code.

import assert from "node:assert/strict";
import { test } from "node:test";
import { checkBans, checkLockFile, checkText } from "./bans.ts";
import { checkCycles, checkImports, importsOf } from "./layers.ts";
import { checkFileNames, checkPage, checkSteps } from "./pages.ts";
import { checkExports, checkGenerated } from "./rooms.ts";
import { checkSizes } from "./sizes.ts";
import { sourceFile, type Violation } from "./source-file.ts";

function lines(violations: readonly Violation[]): number[] {
  return violations.map((one) => one.line);
}

const bans = (path: string, text: string) => lines(checkBans(sourceFile(path, text)));
const imports = (path: string, text: string) => lines(checkImports(sourceFile(path, text)));

test("comments and strings are not code", () => {
  const text = [
    "const a = 'x // y'; // comment {",
    "const b = `outer $" + "{ {c: `inner $" + "{d}`} } tail`; /* { */",
    "const e = /[/]{\"'`/g; const f = a / b / c;",
    'const g = "\\"{";',
  ].join("\n");
  const { code } = sourceFile("src/base/a.ts", text);
  assert.equal(code.length, text.length);
  assert.equal(code.split("{").length, code.split("}").length);
  for (const hidden of ["comment", "x //", "outer", "inner", "tail"])
    assert.ok(!code.includes(hidden));
  for (const kept of ["const b", "c:", "d  }", "f = a / b / c", "const g"]) {
    assert.ok(code.includes(kept), kept);
  }
});

test("imports of every form are found", () => {
  const text = [
    'import a from "./a.ts";',
    "import {",
    "  b,",
    '} from "./b.ts";',
    'import type { C } from "./c.ts";',
    'import "./d.ts";',
    'const e = await import("./e.ts");',
    'export type { F } from "./f.ts";',
    'const text = "import x from y";',
    'export const not = from("./not.ts");',
  ].join("\n");
  const found = importsOf(sourceFile("src/base/x.ts", text));
  assert.deepEqual(
    found.map(({ specifier, typeOnly }) => `${specifier}${typeOnly ? " type" : ""}`),
    ["./a.ts", "./b.ts", "./c.ts type", "./d.ts", "./e.ts", "./f.ts type"],
  );
});

const allowed: readonly (readonly [string, string])[] = [
  ["src/wire/a.ts", "../base/b.ts"],
  ["src/wire/generated/messages/a.ts", "../protobuf/b.ts"],
  ["src/storage/backend.ts", "./bolt/db.ts"],
  ["src/storage/bolt/db.ts", "./page.ts"],
  ["src/state/apply.ts", "../storage/backend.ts"],
  ["src/state/mvcc/a.ts", "../b.ts"],
  ["src/api/kv.ts", "../server/member.ts"],
  ["src/client/a.ts", "../net/grpc-client.ts"],
  ["src/daemon/start.ts", "../net/server.ts"],
  ["src/raft/raft.test.ts", "../simulation/world.ts"],
  ["src/daemon/config/config-file.ts", "yaml"],
  ["src/state/x.test.ts", "fast-check"],
];

for (const [path, target] of allowed) {
  test(`${path} may import ${target}`, () => {
    assert.deepEqual(imports(path, `import { x } from "${target}";`), []);
  });
}

const forbidden: readonly (readonly [string, string])[] = [
  ["src/base/a.ts", "../wire/b.ts"],
  ["src/raft/a.ts", "../io/io.ts"],
  ["src/raft/a.ts", "../net/server.ts"],
  ["src/storage/bolt/db.ts", "../backend.ts"],
  ["src/storage/bolt/db.ts", "../../wire/errors.ts"],
  ["src/state/a.ts", "../raft/raft.ts"],
  ["src/state/a.ts", "../io/io.ts"],
  ["src/api/kv.ts", "../net/server.ts"],
  ["src/net/server.ts", "../api/kv.ts"],
  ["src/server/a.ts", "../api/kv.ts"],
  ["src/wire/a.ts", "../base/b.js"],
  ["src/wire/a.ts", "../base/b"],
  ["src/wire/a.ts", "../base/b.test.ts"],
  ["src/wire/a.ts", "../simulation/world.ts"],
  ["src/wire/a.ts", "../other/b.ts"],
  ["src/wire/a.ts", "yaml"],
  ["src/cmd/etcd/a.ts", "express"],
];

for (const [path, target] of forbidden) {
  test(`${path} may not import ${target}`, () => {
    assert.deepEqual(imports(path, `// one\nimport { x } from "${target}";`), [2]);
    assert.deepEqual(imports(path, `\n\nconst x = import("${target}");`), [3]);
  });
}

test("import cycles are found, those of types only between folders", () => {
  const file = (name: string, text: string) => sourceFile(`src/base/${name}.ts`, text);
  const loop = [
    file("a", 'import { b } from "./b.ts";'),
    file("b", 'import { c } from "./c.ts";'),
    file("c", 'import { a } from "./a.ts";'),
  ];
  const found = checkCycles(loop);
  assert.equal(found.length, 1);
  assert.match(found[0]!.what, /src\/base\/a\.ts, src\/base\/b\.ts, src\/base\/c\.ts/);
  loop[2] = file("c", 'import type { A } from "./a.ts";');
  assert.deepEqual(checkCycles(loop), []);
  loop.push(file("room/d", 'import type { A } from "../a.ts";'));
  loop[1] = file("b", 'import { c } from "./c.ts";\nimport type { D } from "./room/d.ts";');
  assert.equal(checkCycles(loop).length, 1);
});

test("the length of lines is limited, except for texts that cannot be wrapped", () => {
  const size = (path: string, text: string) => checkSizes(sourceFile(path, text)).length;
  assert.equal(size("src/base/a.ts", `const a = ${"b + ".repeat(30)}c;`), 1);
  assert.equal(size("src/base/a.ts", `// ${"word ".repeat(30)}`), 1);
  assert.equal(size("src/base/a.ts", `  "${"x".repeat(120)}",`), 0);
  assert.equal(size("src/wire/generated/messages/a.ts", "a();\n".repeat(9000)), 0);
});

test("generated code outside its folder is found, and other code inside it", () => {
  const generated = "// Generated by a script. Do not edit.\n";
  const what = (path: string, text: string) => checkGenerated([sourceFile(path, text)]).length;
  assert.equal(what("src/wire/generated/messages/a.ts", generated), 0);
  assert.equal(what("src/wire/a.ts", "// Reads a.\n"), 0);
  assert.equal(what("src/wire/a.ts", generated), 1);
  assert.equal(what("src/wire/generated/a.ts", "// Reads a.\n"), 1);
});

test("an export that no other file uses is found", () => {
  const files = [
    sourceFile("src/a.ts", "export const one = 1;\nexport function two() {}\n"),
    sourceFile("src/b.ts", 'import { one } from "./a.ts"; // not two\n'),
    sourceFile("src/c.ts", "function two() {}\n"),
  ];
  assert.deepEqual(lines(checkExports(files)), [2]);
});

const doors = [
  "const t = Date.now();",
  "const t = new Date();",
  "performance.now();",
  "setTimeout(f, 1);",
  "setImmediate(f);",
  "queueMicrotask(f);",
  "const r = Math.random();",
  "const r = crypto.randomBytes(8);",
  'import { randomUUID } from "node:crypto";',
  'import { readFileSync } from "node:fs";',
  'import { readFile } from "node:fs/promises";',
  'import net from "net";',
  'const tls = await import("node:tls");',
  'import { exec } from "node:child_process";',
];

for (const text of doors) {
  test(`direct access to the system is found: ${text}`, () => {
    assert.deepEqual(bans("src/api/a.ts", `// a\n${text}`), [2]);
    assert.deepEqual(bans("src/io/a.ts", text), []);
    assert.deepEqual(bans("src/net/a.ts", text), []);
    assert.deepEqual(bans("src/api/a.test.ts", text), []);
  });
}

test("similar words are not taken for access to the system", () => {
  const texts = [
    "clock.setTimeout(f);",
    "// Date.now()",
    'const a = "new Date()";',
    "x = { Date: 1 }",
  ];
  for (const text of texts) assert.deepEqual(bans("src/api/a.ts", text), []);
});

test("asynchronous code in synchronous folders is found", () => {
  for (const text of ["async function f() {}", "await g();", "const p: Promise<void> = h();"]) {
    for (const path of ["src/raft/a.ts", "src/state/b/a.ts", "src/storage/bolt/a.ts"]) {
      assert.deepEqual(bans(path, text), [1]);
    }
    assert.deepEqual(bans("src/storage/wal/a.ts", text), []);
  }
});

test("anonymous exports and re-exports are found", () => {
  for (const text of [
    "export default 1;",
    'export * from "./b.ts";',
    'export { a } from "./b.ts";',
  ]) {
    assert.deepEqual(bans("src/base/a.ts", text), [1]);
  }
  assert.deepEqual(bans("src/base/a.ts", "export { a, b };"), []);
  assert.deepEqual(bans("src/base/a.ts", "const r = new WeakRef(x);"), [1]);
});

test("type escapes are found", () => {
  for (const text of ["a as any;", "let a: any;", "f<any>(b);", "let a: Map<string, any>;"]) {
    assert.deepEqual(bans("src/base/a.ts", text), [1], text);
    assert.deepEqual(bans("test/a.ts", text), [1], text);
  }
  for (const text of ["const any = 1;", "list.any(x);", "// as any", "f(any);"]) {
    assert.deepEqual(bans("src/base/a.ts", text), [], text);
  }
});

test("skipped tests are found", () => {
  const words = ["only", "skip", "todo"];
  for (const word of words) {
    assert.deepEqual(bans("src/base/a.test.ts", `test.${word}("a", () => {});`), [1]);
    assert.deepEqual(bans("test/a.test.ts", `test("a", { ${word}: true }, () => {});`), [1]);
  }
  assert.deepEqual(bans("test/a.test.ts", "list.skip(3); const x = { skip };"), []);
});

test("leftover notes, suppressions and local paths are found", () => {
  const home = ["/ho", "me/someone/x"].join("");
  for (const text of [`// TO${"DO"}: later`, `// @ts-ig${"nore"}`, `const a = "${home}";`]) {
    assert.deepEqual(lines(checkText({ path: "docs/a.md", text: `\n${text}` })), [2]);
  }
  const text = ["/v3/kv/range ../wo", "rk/x autodo methodology"].join("");
  assert.deepEqual(checkText({ path: "docs/a.md", text }), []);
});

test("missing files and symbols in a page are found", () => {
  const tree = { paths: new Set(["src/raft", "src/raft/log.ts"]), words: new Set(["newRaft"]) };
  const faults = (text: string) => checkPage("docs/a.md", text, tree).map(({ what }) => what);
  assert.deepEqual(faults("`raft/log.ts`, `raft/log`, `newRaft`, `npm run x`, `a/b`"), []);
  assert.deepEqual(faults("```\n`raft/gone.ts`\n```\n"), []);
  assert.deepEqual(faults("`raft/gone.ts`"), ["raft/gone.ts does not exist"]);
  assert.deepEqual(faults("`src/raft/`, `raft/log/`"), ["raft/log/ does not exist"]);
  assert.deepEqual(faults("`oldRaft()`"), ["oldRaft is not in the sources"]);
});

test("missing files in comments are found", () => {
  const faults = (text: string) =>
    checkFileNames(sourceFile("src/a.ts", text), ["src/raft/log.ts"]).map(({ what }) => what);
  assert.deepEqual(faults('// See log.ts and raft/log.ts.\nimport "./gone.ts";'), []);
  assert.deepEqual(faults("f();\n/** See raft/raft.ts. */"), ["raft/raft.ts does not exist"]);
  assert.deepEqual(faults("// See a.ts"), ["a.ts is this file"]);
});

test("wrong functions in the steps of a page are found", () => {
  const text =
    "class Log {\n  readonly #cut = () => 1;\n  append(): void {}\n}\nfunction step() {}";
  const textOf = (name: string) => (name === "raft/log.ts" ? text : undefined);
  const faults = (functions: string, file = "raft/log.ts") =>
    checkSteps("docs/a.md", `| 1 | what | ${functions} | \`${file}\` |`, textOf).length;
  assert.equal(faults("`Log.append`, `Log.#cut`, `step`"), 0);
  assert.equal(faults("`Log.gone`, `Wal.append`, `walk`"), 3);
  assert.equal(faults("`Log.gone`", "docs/b.md"), 0);
});

test("host names in the lock file are found", () => {
  const text = '{\n  "resolved": "https://registry.example/x"\n}';
  assert.ok(checkLockFile("package-lock.json", text).length > 0);
  assert.deepEqual(checkLockFile("package-lock.json", '{ "integrity": "sha512-x" }'), []);
});

test("a call that takes any number of arguments gets no spread list", () => {
  for (const text of [
    "Math.max(0, ...a)",
    "b.push(\n...a.map((x) => f(x)))",
    "String.fromCharCode(...a)",
  ]) {
    assert.equal(bans("src/base/a.ts", text).length, 1, text);
    assert.deepEqual(bans("src/base/a.test.ts", text), [], text);
  }
  for (const text of ["b.push([...a])", "f(...a)", "b.push({ ...a })", "b.push(f(...a))"]) {
    assert.deepEqual(bans("src/base/a.ts", text), [], text);
  }
});
